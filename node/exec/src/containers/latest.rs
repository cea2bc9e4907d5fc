//! Finds the image that a tag has in its registry, through the container runtime. No local tag moves.

use std::time::Duration;

use bollard::models::ImageInspect;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_wire::ImageId;
use tokio::time::{Instant, timeout};

use super::Containers;
use super::client::{RuntimeClient, StartError};
use super::image::{Layers, find, full_name, pull_with};
use super::pinned::fingerprint;
use super::registries::{self, Login};

/// Maximum time for a registry to resolve a tag.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without lookups after a registry has reported its rate limit.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(30 * 60);
/// Interval at which the disk space of the runtime is checked.
pub const EVICTION_INTERVAL: Duration = Duration::from_secs(30);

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
    #[error("{0}")]
    Refused(String),
}

impl From<StartError> for LookupError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Refused(text) if is_rate_limit(&text) => Self::RateLimited,
            StartError::Refused(text) => Self::Refused(text),
            StartError::Unreachable(_) => Self::NoRuntime,
        }
    }
}

/// The runtime passes on the registry's error code, or else the HTTP status.
fn is_rate_limit(error: &str) -> bool {
    error
        .to_ascii_lowercase()
        .replace(' ', "")
        .contains("toomanyrequests")
}

/// The registries that have reported their rate limit, each with the end of its pause.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<SortedMap<String, Instant>>);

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
                let digest = image.as_ref().and_then(super::transfer::registry_digest);
                return Ok(describe(
                    digest.cloned().unwrap_or_default(),
                    image.as_ref(),
                ));
            }
            Lookup::Check => Layers::Cancel,
            Lookup::Pull => Layers::Download,
        };
        let (pauses, registry) = (&self.shared.pauses.0, registries::registry(&name));
        pauses.lock().retain(|_, end| Instant::now() < *end);
        if pauses.lock().contains_key(registry) {
            return Err(LookupError::RateLimited);
        }
        let found = self.ask_registry(&client, &name, login, layers).await;
        if matches!(found, Err(LookupError::RateLimited)) {
            pauses
                .lock()
                .insert(registry.to_owned(), Instant::now() + RATE_LIMIT_PAUSE);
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
        let found = timeout(
            LOOKUP_TIMEOUT,
            client.docker.inspect_registry_image(name, credentials),
        );
        let found = found.await.map_err(|_| LookupError::Timeout)?;
        let digest = found
            .map_err(|error| registries::explain(StartError::of("", &error), name))?
            .descriptor
            .digest;
        let repository = name.rsplit_once(':').map_or(name, |it| it.0);
        let reference = format!("{repository}@{}", digest.unwrap_or_default());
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

    /// Evicts unused images while the disk is nearly full. Those with an ID in `needed` stay.
    pub async fn evict_images(&self, needed: std::collections::BTreeSet<String>) {
        self.shared.image_cache.set_needed(needed);
        let client = self.shared.client.borrow().clone();
        if let Some(client) = client {
            self.shared.image_cache.trim(&client).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_rate_limit_are_recognised() {
        let is_limit = |text: &str| {
            matches!(
                StartError::Refused(text.into()).into(),
                LookupError::RateLimited
            )
        };
        assert!(is_limit(
            "toomanyrequests: You have reached your pull rate limit"
        ));
        assert!(is_limit("unexpected status: 429 Too Many Requests"));
        assert!(!is_limit("manifest unknown"));
    }
}
