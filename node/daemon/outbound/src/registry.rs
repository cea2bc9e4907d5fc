//! Asks an image registry for the digest of a manifest, by the OCI distribution protocol.
//!
//! The request is a `HEAD`, because Docker Hub counts each `GET` of a manifest against its limit of pulls.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use http_auth::ChallengeRef;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::{Client, HttpError, connect, is_https};

/// Maximum duration of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests for a manifest. Each redirect and each challenge causes another one.
const MAX_REQUESTS: usize = 8;
/// Maximum size of a manifest or a token, in bytes.
const MAX_BODY: usize = 4 << 20;
/// The types of manifest that container runtimes accept. A registry converts or refuses a manifest of any other type.
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json";
const DIGEST_HEADER: &str = "docker-content-digest";

/// A registry, and the way to reach it.
#[derive(Default)]
pub struct Registry {
    /// Its host name, with an optional port.
    pub host: String,
    pub credentials: Option<Credentials>,
    /// Whether plain HTTP is tried if HTTPS fails.
    pub allows_http: bool,
    /// Directories with CA certificates that are trusted in addition to the system's.
    pub ca_directories: Vec<PathBuf>,
}

/// The result of a login.
pub enum Credentials {
    Password {
        user: String,
        password: String,
    },
    /// An OAuth 2 refresh token.
    IdentityToken(String),
}

/// Why a registry gave no digest.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("the registry is unreachable: {0}")]
    Unreachable(#[from] HttpError),
    /// Most registries respond in the same way for a repository that does not exist.
    #[error("the registry has no such repository, or refuses access to it")]
    Denied,
    #[error("the registry has no such image")]
    NotFound,
    #[error("the registry has reported its rate limit")]
    RateLimited,
    #[error("the registry responded with status {0}")]
    Status(StatusCode),
    #[error("the registry sent an invalid {0}")]
    Invalid(&'static str),
}

/// Token servers use either name, or both.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl Registry {
    /// The digest of the manifest that `reference`, a tag or a digest, has in a repository.
    pub async fn digest(&self, repository: &str, reference: &str) -> Result<String, RegistryError> {
        match self.digest_by("https", repository, reference).await {
            Err(RegistryError::Unreachable(_)) if self.allows_http => {
                self.digest_by("http", repository, reference).await
            }
            result => result,
        }
    }

    async fn digest_by(
        &self,
        scheme: &str,
        repository: &str,
        reference: &str,
    ) -> Result<String, RegistryError> {
        let host = &self.host;
        let first = parse(&format!(
            "{scheme}://{host}/v2/{repository}/manifests/{reference}"
        ))?;
        let mut url = first.clone();
        let mut method = Method::HEAD;
        let mut authorization = None;
        for _ in 0..MAX_REQUESTS {
            let request = Request::builder()
                .method(&method)
                .uri(&url)
                .header(ACCEPT, MANIFEST_TYPES);
            let response = self
                .send(request, authorization.as_deref(), String::new())
                .await?;
            if response.status().is_redirection() {
                let next = redirect(&url, &response)?;
                authorization.take_if(|_| !has_same_origin(&url, &next));
                url = next;
            } else if response.status() == StatusCode::UNAUTHORIZED && authorization.is_none() {
                // The target of a redirect must not get the credentials of this registry.
                let credentials = self
                    .credentials
                    .as_ref()
                    .filter(|_| has_same_origin(&url, &first));
                authorization = Some(
                    self.authorize(&url, &response, repository, credentials)
                        .await?,
                );
            } else {
                check_status(&response)?;
                if method == Method::GET {
                    return Ok(format!(
                        "sha256:{}",
                        HEXLOWER.encode(&Sha256::digest(response.body()))
                    ));
                }
                match header(&response, DIGEST_HEADER) {
                    Some(digest) if is_digest(digest) => return Ok(digest.to_owned()),
                    Some(_) => return Err(RegistryError::Invalid("digest")),
                    // The header is optional for older registries.
                    None => method = Method::GET,
                }
            }
        }
        Err(RegistryError::Invalid("chain of redirects"))
    }

    /// The `Authorization` value that meets the challenge in a response from `url`.
    async fn authorize(
        &self,
        url: &Uri,
        response: &Response<Bytes>,
        repository: &str,
        credentials: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let text = header(response, WWW_AUTHENTICATE.as_str()).ok_or(RegistryError::Denied)?;
        let challenges =
            http_auth::parse_challenges(text).map_err(|_| RegistryError::Invalid("challenge"))?;
        let is_bearer =
            |challenge: &&ChallengeRef<'_>| challenge.scheme.eq_ignore_ascii_case("bearer");
        let Some(challenge) = challenges.iter().find(is_bearer) else {
            return credentials
                .and_then(Credentials::basic)
                .ok_or(RegistryError::Denied);
        };
        let realm = parameter(challenge, "realm").ok_or(RegistryError::Invalid("challenge"))?;
        if is_https(url) && !is_https(&parse(&realm)?) {
            return Err(RegistryError::Invalid(
                "challenge, whose token server lacks TLS",
            ));
        }
        let mut form = format!("scope={}", escape(&format!("repository:{repository}:pull")));
        if let Some(service) = parameter(challenge, "service") {
            form += &format!("&service={}", escape(&service));
        }
        Ok(format!(
            "Bearer {}",
            self.token(&realm, form, credentials).await?
        ))
    }

    async fn token(
        &self,
        realm: &str,
        form: String,
        credentials: Option<&Credentials>,
    ) -> Result<String, RegistryError> {
        let response = if let Some(Credentials::IdentityToken(token)) = credentials {
            let request =
                Request::post(realm).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            let form = format!(
                "{form}&grant_type=refresh_token&client_id=starling&refresh_token={}",
                escape(token)
            );
            self.send(request, None, form).await?
        } else {
            let separator = if realm.contains('?') { '&' } else { '?' };
            let request = Request::get(format!("{realm}{separator}{form}"));
            let authorization = credentials.and_then(Credentials::basic);
            self.send(request, authorization.as_deref(), String::new())
                .await?
        };
        check_status(&response)?;
        let tokens = serde_json::from_slice::<TokenResponse>(response.body()).ok();
        let token = tokens.and_then(|tokens| tokens.token.or(tokens.access_token));
        token.ok_or(RegistryError::Invalid("token"))
    }

    async fn send(
        &self,
        mut request: hyper::http::request::Builder,
        authorization: Option<&str>,
        body: String,
    ) -> Result<Response<Bytes>, HttpError> {
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let directories = self.ca_directories.clone();
        let client = Client {
            tls: Box::new(move || connect::tls_with(&directories)),
            ..Client::new(TIMEOUT)
        };
        client.send(request.body(body.into())?, MAX_BODY).await
    }
}

impl Credentials {
    fn basic(&self) -> Option<String> {
        let Self::Password { user, password } = self else {
            return None;
        };
        Some(format!(
            "Basic {}",
            BASE64.encode(format!("{user}:{password}").as_bytes())
        ))
    }
}

fn check_status(response: &Response<Bytes>) -> Result<(), RegistryError> {
    match response.status() {
        StatusCode::OK => Ok(()),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(RegistryError::Denied),
        StatusCode::NOT_FOUND => Err(RegistryError::NotFound),
        StatusCode::TOO_MANY_REQUESTS => Err(RegistryError::RateLimited),
        status => Err(RegistryError::Status(status)),
    }
}

/// The target of a redirect from `url`. It must not drop TLS.
fn redirect(url: &Uri, response: &Response<Bytes>) -> Result<Uri, RegistryError> {
    let invalid = || RegistryError::Invalid("redirect");
    let location = header(response, LOCATION.as_str()).ok_or_else(invalid)?;
    let mut parts = parse(location)?.into_parts();
    if parts.authority.is_none() {
        parts.scheme = url.scheme().cloned();
        parts.authority = url.authority().cloned();
    }
    let next = Uri::from_parts(parts).ok();
    next.filter(|next| is_https(next) || !is_https(url))
        .ok_or_else(invalid)
}

fn has_same_origin(one: &Uri, other: &Uri) -> bool {
    one.scheme() == other.scheme() && one.authority() == other.authority()
}

fn is_digest(text: &str) -> bool {
    text.split_once(':').is_some_and(|(algorithm, hash)| {
        ["sha256", "sha512"].contains(&algorithm)
            && hash.len() >= 64
            && HEXLOWER.decode(hash.as_bytes()).is_ok()
    })
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn parameter(challenge: &ChallengeRef<'_>, name: &str) -> Option<String> {
    let mut parameters = challenge.params.iter();
    let (_, value) = parameters.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value.to_unescaped())
}

fn parse(url: &str) -> Result<Uri, HttpError> {
    url.parse().map_err(|_| HttpError::InvalidUrl)
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
