//! The registries of images, and their credentials. A runtime is never logged in, so each pull request carries credentials. They are
//! a secret of the project, or are read from the files of `docker login` for every pull. The crate `docker_credential` reads the same files, but has no
//! timeout for credential helpers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use data_encoding::BASE64;
use futures::future::BoxFuture;
use serde::Deserialize;
use starling_outbound::registry::{Credentials, Registry};
use starling_sorted::SortedMap;
use starling_wire::JobId;
use starling_wire::container::ImageName;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::client::{RuntimeClient, StartError};

/// The default registry, as `docker login` writes it.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";
/// The host that serves the images of Docker Hub.
const DOCKER_HUB_API: &str = "registry-1.docker.io";
/// The directories in which Docker and Podman look for the CA certificates of a registry, below its host.
const CA_DIRECTORIES: [&str; 2] = ["/etc/docker/certs.d", "/etc/containers/certs.d"];
/// The user name by which a credential helper marks its secret as an identity token.
const TOKEN_USER: &str = "<token>";
/// Maximum run time of a credential helper.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// A user name and a password.
pub type Login = (String, String);

/// The credentials that projects store as secrets.
pub trait Logins: Send + Sync {
    /// Those for an image of a job that is placed on this node.
    fn login<'a>(&'a self, image: &'a str, job: JobId) -> BoxFuture<'a, Option<Login>>;
}

impl std::fmt::Debug for dyn Logins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logins")
    }
}

/// The credentials of `login`, or else those of this node.
pub(super) async fn choose(
    named: Option<&Path>,
    image: &str,
    login: Option<Login>,
) -> Result<Option<DockerCredentials>, String> {
    match login {
        Some((user, password)) => Ok(Some(of(registry(image), &user, &password, ""))),
        None => credentials(named, image).await,
    }
}

/// The relevant fields of the Docker CLI's `config.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Config {
    auths: SortedMap<String, Auth>,
    creds_store: String,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Auth {
    /// `USER:PASSWORD` in base 64.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// The response of a credential helper.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Secret {
    username: String,
    secret: String,
}

/// Docker's configuration directory: `named` if given, otherwise that of this process's user.
fn config_dir(named: Option<&Path>) -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    named
        .map(Path::to_owned)
        .or_else(|| variable("DOCKER_CONFIG").map(PathBuf::from))
        .or_else(|| {
            // A system service has no HOME.
            let home = variable("HOME").map(PathBuf::from);
            let is_root = || rustix::process::geteuid().is_root();
            let home = home.or_else(|| is_root().then(|| "/root".into()))?;
            Some(home.join(".docker"))
        })
}

/// The credentials for an image's registry, or `None` if this node is not logged in there. The error is a message for
/// users.
async fn credentials(
    named: Option<&Path>,
    image: &str,
) -> Result<Option<DockerCredentials>, String> {
    let Some(path) = config_dir(named).map(|dir| dir.join("config.json")) else {
        return Ok(None);
    };
    let text = match tokio::fs::read(&path).await {
        Ok(text) => text,
        Err(_) if named.is_none() => return Ok(None),
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    let config: Config =
        serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let registry = registry(image);
    let helper = config
        .cred_helpers
        .get(registry)
        .unwrap_or(&config.creds_store);
    if !helper.is_empty() {
        return query_helper(helper, registry).await;
    }
    let auth = config
        .auths
        .iter()
        .find(|(name, _)| host(name) == host(registry));
    Ok(auth.and_then(|(_, auth)| auth.credentials(registry)))
}

/// The registry of an image, as `docker login` writes it.
pub(super) fn registry(image: &str) -> &str {
    starling_wire::registry_host(image).unwrap_or(DOCKER_HUB)
}

/// A repository, as requests to its registry name it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Repository<'a> {
    pub(super) host: &'a str,
    pub(super) path: String,
}

/// The repository of an image.
pub(super) fn repository(image: &str) -> Repository<'_> {
    let name = ImageName::of(image).path;
    if let Some(host) = starling_wire::registry_host(name) {
        let path = name[host.len() + 1..].to_owned();
        return Repository { host, path };
    }
    let path = name
        .trim_start_matches("index.docker.io/")
        .trim_start_matches("docker.io/");
    let prefix = if path.contains('/') { "" } else { "library/" };
    Repository {
        host: DOCKER_HUB_API,
        path: format!("{prefix}{path}"),
    }
}

/// The registry at `host`, with the exceptions from TLS and the certificates that the runtime has for it.
pub(super) fn direct(
    client: &RuntimeClient,
    host: &str,
    credentials: Option<DockerCredentials>,
) -> Registry {
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    let is_loopback = name == "localhost"
        || name
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback());
    let credentials = credentials.and_then(|login| match login.identitytoken {
        Some(token) => Some(Credentials::IdentityToken(token)),
        None => Some(Credentials::Password {
            user: login.username?,
            password: login.password.unwrap_or_default(),
        }),
    });
    Registry {
        host: host.to_owned(),
        credentials,
        allows_http: is_loopback
            || client
                .insecure_registries
                .iter()
                .any(|insecure| insecure == host),
        ca_directories: CA_DIRECTORIES
            .map(|parent| Path::new(parent).join(host))
            .into(),
    }
}

/// Whether the runtime's error shows that the registry has refused the credentials.
fn lacks_login(error: &str) -> bool {
    error.contains("no basic auth credentials") || error.contains("unauthorized")
}

/// Whether the runtime's error shows that the registry works, and refuses or lacks the image.
pub(super) fn is_denial(error: &str) -> bool {
    let denials = ["denied", "manifest unknown", "not found"];
    lacks_login(error) || denials.iter().any(|denial| error.contains(denial))
}

/// The runtime passes on the registry's error code, or else the HTTP status.
pub(super) fn is_rate_limit(error: &str) -> bool {
    error
        .to_ascii_lowercase()
        .replace(' ', "")
        .contains("toomanyrequests")
}

/// Adds a remedy to a registry's refusal of credentials.
pub(super) fn explain(error: StartError, image: &str) -> StartError {
    match error {
        StartError::Refused(text) if lacks_login(&text) => {
            StartError::Refused(format!("{text}; {}", login_remedy(image)))
        }
        other => other,
    }
}

pub(super) fn login_remedy(image: &str) -> String {
    let secret = starling_wire::secrets::registry_secret(image);
    format!("store a valid USER:PASSWORD with `starling secret set PROJECT/{secret}`")
}

/// A registry's host name. Older Docker versions stored full URLs.
fn host(registry: &str) -> &str {
    let rest = registry
        .split_once("://")
        .map_or(registry, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

impl Auth {
    fn credentials(&self, registry: &str) -> Option<DockerCredentials> {
        let text = BASE64.decode(self.auth.trim().as_bytes()).ok();
        let text = text.and_then(|text| String::from_utf8(text).ok());
        let pair = text.as_deref().and_then(|text| text.split_once(':'));
        let (user, password) = pair.unwrap_or((&self.username, &self.password));
        let known = !user.is_empty() || !self.identitytoken.is_empty();
        known.then(|| of(registry, user, password, &self.identitytoken))
    }
}

fn of(registry: &str, user: &str, password: &str, token: &str) -> DockerCredentials {
    let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    DockerCredentials {
        username: some(user),
        password: some(password),
        identitytoken: some(token),
        serveraddress: some(registry),
        ..DockerCredentials::default()
    }
}

/// Queries a credential helper.
async fn query_helper(helper: &str, registry: &str) -> Result<Option<DockerCredentials>, String> {
    let program = format!("docker-credential-{helper}");
    let failed = |error: std::io::Error| format!("`{program}`: {error}");
    let mut child = Command::new(&program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(registry.as_bytes()).await.map_err(failed)?;
    }
    let answer = timeout(HELPER_TIMEOUT, child.wait_with_output()).await;
    let answer = answer.map_err(|_| format!("credential helper `{program}` timed out"))?;
    let answer = answer.map_err(failed)?;
    if !answer.status.success() {
        // The helper has no credentials for this registry.
        return Ok(None);
    }
    let secret: Secret = serde_json::from_slice(&answer.stdout)
        .map_err(|error| format!("invalid response from credential helper `{program}`: {error}"))?;
    Ok(Some(match &secret.username[..] {
        TOKEN_USER => of(registry, "", "", &secret.secret),
        user => of(registry, user, &secret.secret, ""),
    }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_is_parsed_from_the_image_name() {
        for (image, name) in [
            ("alpine", DOCKER_HUB),
            ("team/web:1", DOCKER_HUB),
            ("docker.io/team/web", DOCKER_HUB),
            ("ghcr.io/team/web:1", "ghcr.io"),
            ("registry:5000/web", "registry:5000"),
            ("localhost/web", "localhost"),
        ] {
            assert_eq!(registry(image), name, "{image}");
        }
    }

    #[test]
    fn a_repository_has_one_name_at_its_registry() {
        for (image, host, path) in [
            ("alpine:3", DOCKER_HUB_API, "library/alpine"),
            (
                "docker.io/library/alpine@sha256:1",
                DOCKER_HUB_API,
                "library/alpine",
            ),
            ("index.docker.io/team/web", DOCKER_HUB_API, "team/web"),
            ("registry:5000/web:1", "registry:5000", "web"),
        ] {
            let path = path.to_owned();
            assert_eq!(repository(image), Repository { host, path });
        }
    }

    #[test]
    fn both_forms_of_a_rate_limit_are_recognised() {
        assert!(is_rate_limit(
            "toomanyrequests: You have reached your pull rate limit"
        ));
        assert!(is_rate_limit("unexpected status: 429 Too Many Requests"));
        assert!(!is_rate_limit("manifest unknown"));
    }

    #[tokio::test]
    async fn credentials_are_found_only_for_logged_in_registries() {
        let dir = tempfile::tempdir().unwrap();
        let auth = BASE64.encode(b"ann:se:cret");
        let text = format!(
            r#"{{"auths": {{"https://ghcr.io/v2/": {{"auth": "{auth}"}}, "{DOCKER_HUB}": {{"identitytoken": "t"}},
                "empty.example": {{}}}}, "credHelpers": {{"away.example": "of-a-test-that-is-not-there"}}}}"#
        );
        std::fs::write(dir.path().join("config.json"), text).unwrap();
        let of = async |image: &str| credentials(Some(dir.path()), image).await;
        let ann = of("ghcr.io/team/web").await.unwrap().unwrap();
        assert_eq!(ann.username.as_deref(), Some("ann"));
        assert_eq!(ann.password.as_deref(), Some("se:cret"));
        let hub = of("alpine").await.unwrap().unwrap();
        assert_eq!(hub.identitytoken.as_deref(), Some("t"));
        for image in ["empty.example/a", "other.example/a"] {
            assert!(of(image).await.unwrap().is_none(), "{image}");
        }
        let error = of("away.example/a").await.unwrap_err();
        assert!(error.contains("docker-credential-of-a-test"), "{error}");
        let nowhere = dir.path().join("nowhere");
        assert!(
            credentials(Some(&nowhere), "a")
                .await
                .unwrap_err()
                .contains("config.json")
        );
    }
}
