//! Credentials for private registries. A runtime is never logged in, so each pull request carries credentials. They are
//! a secret of the project, or are read from the files of `docker login` for every pull. The crate `docker_credential` reads the same files, but has no
//! timeout for credential helpers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use super::client::StartError;
use bollard::auth::DockerCredentials;
use data_encoding::BASE64;
use futures::future::BoxFuture;
use serde::Deserialize;
use starling_sorted::SortedMap;
use starling_wire::JobId;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

/// The default registry, as `docker login` writes it.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";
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

/// Adds a remedy to a registry's refusal of credentials.
pub(super) fn explain(error: StartError, image: &str) -> StartError {
    match error {
        StartError::Refused(text)
            if ["no basic auth credentials", "unauthorized"]
                .iter()
                .any(|it| text.contains(it)) =>
        {
            let secret = starling_wire::secrets::registry_secret(image);
            StartError::Refused(format!(
                "{text}; store a valid USER:PASSWORD with `starling secret set PROJECT/{secret}`"
            ))
        }
        other => other,
    }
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
