//! Finds the image that a tag has in its registry. No local tag moves.

use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_outbound::registry::RegistryError;
use starling_sorted::SortedMap;
use starling_wire::ImageId;
use starling_wire::container::ImageName;
use tokio::time::{Instant, timeout};

use super::Containers;
use super::client::{ImageStore, RuntimeClient, StartError};
use super::image::{Layers, find, full_name, pull_with};
use super::pinned::fingerprint;
use super::registries::{self, Login};

/// Maximum time for the runtime to resolve a tag.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without lookups after a registry has reported its rate limit.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(30 * 60);

/// The image to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The image with this tag on the node.
    Local,
    /// The registry's image, without downloading layers.
    Check,
    /// The registry's image, with its layers.
    Pull,
}

/// The result of a [`Lookup`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Latest {
    /// `NAME@sha256:DIGEST` in the registry, if known.
    pub repo_digest: String,
    /// `None` if the node lacks the image.
    pub image: Option<ImageId>,
}

/// The failure of a [`Lookup`].
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("the container runtime is unreachable")]
    NoRuntime,
    #[error("the registry has reported its rate limit, and is not asked for 30 minutes")]
    RateLimited,
    #[error("the registry did not respond")]
    Timeout,
    /// The registry lacks the image, or refuses access to it.
    #[error("{0}")]
    NotInRegistry(String),
    #[error("{0}")]
    Refused(String),
}

impl From<StartError> for LookupError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Refused(text) if registries::is_rate_limit(&text) => Self::RateLimited,
            StartError::Refused(text) => Self::Refused(text),
            StartError::Unreachable(_) => Self::NoRuntime,
        }
    }
}

impl LookupError {
    fn of(error: &RegistryError, image: &str) -> Self {
        match error {
            RegistryError::RateLimited => Self::RateLimited,
            RegistryError::NotFound => Self::NotInRegistry(error.to_string()),
            RegistryError::Denied => Self::NotInRegistry(format!(
                "{error}; check the name, or {}",
                registries::login_remedy(image)
            )),
            _ => Self::Refused(error.to_string()),
        }
    }
}

/// The registries that have reported their rate limit, each with the end of its pause.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<SortedMap<String, Instant>>);

impl Pauses {
    /// Whether the registry of an image is paused.
    pub(super) fn is_paused(&self, image: &str) -> bool {
        let mut pauses = self.0.lock();
        pauses.retain(|_, end| Instant::now() < *end);
        pauses.contains_key(registries::registry(image))
    }

    pub(super) fn begin(&self, image: &str) {
        let registry = registries::registry(image).to_owned();
        self.0
            .lock()
            .insert(registry, Instant::now() + RATE_LIMIT_PAUSE);
    }
}

/// The digest of an image in its registry.
///
/// Docker may know a way that the daemon lacks, such as a mirror, a proxy or a client certificate. It is asked only
/// second, because it downloads the manifest, which counts against a rate limit. Podman has no such request.
async fn remote_digest(
    client: &RuntimeClient,
    name: &str,
    credentials: Option<DockerCredentials>,
) -> Result<String, LookupError> {
    let parts = ImageName::of(name);
    let reference = parts.digest.or(parts.tag).unwrap_or_default();
    let repository = registries::repository(name);
    let registry = registries::direct(client, repository.host, credentials.clone());
    let error = match registry.digest(&repository.path, reference).await {
        Ok(digest) => return Ok(digest),
        Err(error) => error,
    };
    if client.store == ImageStore::Podman || matches!(error, RegistryError::RateLimited) {
        return Err(LookupError::of(&error, name));
    }
    let found = timeout(
        LOOKUP_TIMEOUT,
        client.docker.inspect_registry_image(name, credentials),
    )
    .await;
    match (found, &error) {
        (Ok(Ok(found)), _) => Ok(found.descriptor.digest.unwrap_or_default()),
        (Ok(Err(own)), RegistryError::Unreachable(_)) => {
            Err(registries::explain(StartError::of("", &own), name).into())
        }
        (Err(_), RegistryError::Unreachable(_)) => Err(LookupError::Timeout),
        _ => Err(LookupError::of(&error, name)),
    }
}

fn describe(repo_digest: String, image: Option<&ImageInspect>) -> Latest {
    let image = image.map(|image| ImageId {
        arch: image.architecture.clone().unwrap_or_default(),
        id: image.id.clone().unwrap_or_default(),
        fingerprint: fingerprint(image),
        repo_digest: repo_digest.clone(),
        ..ImageId::default()
    });
    Latest { repo_digest, image }
}

impl Containers {
    pub async fn latest_image(
        &self,
        name: &str,
        lookup: Lookup,
        login: Option<Login>,
    ) -> Result<Latest, LookupError> {
        let client = self.shared.client.borrow().clone();
        let (client, name) = (client.ok_or(LookupError::NoRuntime)?, full_name(name));
        let layers = match lookup {
            Lookup::Local => {
                let image = find(&client, &name).await?;
                let digest = image.as_ref().map(|image| {
                    self.shared
                        .digests
                        .provenance(client.store, &name, image)
                        .repo_digest()
                });
                return Ok(describe(digest.unwrap_or_default(), image.as_ref()));
            }
            Lookup::Check => Layers::Cancel,
            Lookup::Pull => Layers::Download,
        };
        if self.shared.pauses.is_paused(&name) {
            return Err(LookupError::RateLimited);
        }
        let found = self.ask_registry(&client, &name, login, layers).await;
        if matches!(found, Err(LookupError::RateLimited)) {
            self.shared.pauses.begin(&name);
        }
        found
    }

    async fn ask_registry(
        &self,
        client: &RuntimeClient,
        name: &str,
        login: Option<Login>,
        layers: Layers,
    ) -> Result<Latest, LookupError> {
        let shared = &self.shared;
        let credentials = registries::choose(shared.docker_config.as_deref(), name, login.clone());
        let credentials = credentials.await.map_err(LookupError::Refused)?;
        let digest = remote_digest(client, name, credentials).await?;
        let reference = format!("{}@{digest}", ImageName::of(name).path);
        shared.digests.confirm(&reference);
        if let Some(image) = find(client, &reference).await? {
            return Ok(describe(reference, Some(&image)));
        }
        // The digest of an index also changes with the images of other architectures, so only a pull shows a change.
        let known = client
            .docker
            .list_images(None::<bollard::query_parameters::ListImagesOptions>)
            .await;
        let known = known.map_err(|error| StartError::of("listing images: ", &error))?;
        pull_with(shared, client, &reference, login, layers).await?;
        let latest = find(client, &reference).await?;
        let is_new =
            |image: &&ImageInspect| known.iter().all(|it| Some(&it.id) != image.id.as_ref());
        if let Some(image) = latest.as_ref().filter(is_new) {
            shared
                .image_cache
                .record(image.id.as_deref().unwrap_or_default(), image);
        }
        Ok(describe(reference, latest.as_ref()))
    }

    /// Sets the source of the credentials that projects store.
    pub fn log_in_by(&self, logins: std::sync::Weak<dyn registries::Logins>) {
        // A second call changes nothing.
        let _ = self.shared.logins.set(logins);
    }
}
