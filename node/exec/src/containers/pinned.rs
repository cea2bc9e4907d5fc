//! Finding and fetching the exact image that a version of a job records, whatever its tag names by now.

use std::collections::BTreeSet;

use bollard::models::ImageInspect;
use bollard::query_parameters::ListImagesOptions;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Container, ImageId, JobId, Pull, StaticHash, TaskId};

use super::client::{RuntimeClient, StartError, request_failed};
use super::image::{add_tag, ensure, find, full_name, image_runs, pull};
use super::provenance::Provenance;
use super::transfer::{ImageFacts, made_of};
use super::{Containers, Shared};
use crate::RuntimeError;

/// The properties of an image that decide which of several images with one name a job runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDetails {
    /// See [`ImageId::fingerprint`].
    pub fingerprint: String,
    /// See [`ImageId::repo_digest`].
    pub repo_digest: String,
    /// The digest that the runtime lists, if no registry has confirmed it.
    pub unconfirmed_digest: String,
    /// When the image was built, in RFC 3339 format; empty if unknown.
    pub created: String,
    /// When the image was last tagged in this runtime, in RFC 3339 format; empty if unknown.
    pub tagged: String,
    /// Whether this node fetched the image for a task, as opposed to a user building, loading or pulling it.
    pub cached: bool,
    /// The paths at which the image declares volumes.
    pub volumes: Vec<String>,
}

/// The images that the versions of jobs record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedImages {
    /// Those that a start or a rollback can need. The node keeps the ones that it has, unless it evicts them.
    pub all: Vec<ImageId>,
    /// The IDs of those that are never evicted.
    pub needed: BTreeSet<String>,
}

/// Why [`Containers::prefetch`] did not get an image.
#[derive(Debug, thiserror::Error)]
pub enum PrefetchError {
    /// No container runtime is currently reachable on this node.
    #[error("the container runtime is unreachable")]
    NoEngine,
    /// No node sent the image, or the container runtime refused it.
    #[error("{0}")]
    Unavailable(String),
}

impl Containers {
    /// Looks up an image by name. Returns `None` if the container runtime lacks it or does not respond.
    pub async fn image_details(&self, name: &str) -> Option<(ImageFacts, ImageDetails)> {
        let client = self.shared.client.borrow().clone()?;
        let name = full_name(name);
        let image = find(&client, &name).await.ok()??;
        let provenance = self.shared.digests.provenance(client.store, &name, &image);
        let details = ImageDetails {
            fingerprint: fingerprint(&image),
            repo_digest: provenance.repo_digest(),
            unconfirmed_digest: match &provenance {
                Provenance::Unconfirmed(digest) => digest.clone(),
                Provenance::Registry(_) | Provenance::Local => String::new(),
            },
            created: image.created.clone().unwrap_or_default(),
            tagged: self.shared.own_tags.tagged_at(&image).await,
            cached: self.shared.image_cache.contains(&name, &image),
            volumes: declared_volumes(&image),
        };
        Some((ImageFacts::new(name, image, &provenance)?, details))
    }

    /// Tags the recorded images that the runtime has, and evicts unused ones while the cache or the disk is too full.
    pub async fn keep_images(&self, recorded: &RecordedImages) -> Result<(), RuntimeError> {
        let shared = &self.shared;
        shared.image_cache.set_needed(recorded.needed.clone());
        let Some(client) = shared.client.borrow().clone() else {
            return Ok(());
        };
        let images = client.docker.list_images(None::<ListImagesOptions>).await;
        let images = images.map_err(request_failed)?;
        shared
            .own_tags
            .update(&client, &images, &recorded.all)
            .await;
        shared.image_cache.update_sizes(&images);
        shared.trim_images(&client).await;
        Ok(())
    }

    /// Copies a job's recorded image from another node, unless it is here already or a task could pull it from a registry.
    pub async fn prefetch(&self, container: &Container, job: JobId) -> Result<(), PrefetchError> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or(PrefetchError::NoEngine)?;
        let is_irreplaceable =
            |id: &ImageId| id.repo_digest.is_empty() || container.pull == Pull::Never;
        if !for_arch(container, &client.facts.arch).is_some_and(is_irreplaceable) {
            return Ok(());
        }
        let mut from_peers = container.clone();
        from_peers.pull = Pull::Never;
        self.fetch_image(&from_peers, job).await
    }

    /// Gives an image a further name, unless that is in use.
    pub async fn add_image_name(&self, image: &str, name: &str) -> Result<(), RuntimeError> {
        let (client, name) = (self.shared.client.borrow().clone(), full_name(name));
        let client = client.ok_or_else(|| self.shared.unavailable())?;
        if self.inspect_image(&name).await?.is_none() {
            add_tag(&client, image, &name)
                .await
                .map_err(request_failed)?;
        }
        Ok(())
    }

    /// Gets a container's image as the start of a task would.
    pub async fn fetch_image(
        &self,
        container: &Container,
        job: JobId,
    ) -> Result<(), PrefetchError> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or(PrefetchError::NoEngine)?;
        match ensure(&self.shared, &client, container, TaskId { job, index: 0 }).await {
            Ok(_) => Ok(()),
            Err(StartError::Unreachable(_)) => Err(PrefetchError::NoEngine),
            Err(StartError::Refused(reason)) => Err(PrefetchError::Unavailable(reason)),
        }
    }
}

/// The paths at which an image declares volumes, sorted.
pub(super) fn declared_volumes(image: &ImageInspect) -> Vec<String> {
    let config = image.config.as_ref();
    let mut paths = config.and_then(|it| it.volumes.clone()).unwrap_or_default();
    paths.sort_unstable();
    paths
}

/// Hash of everything in an image that affects its containers. Jobs store it, so the input must never change.
pub(super) fn fingerprint(image: &ImageInspect) -> String {
    let config = image.config.clone().unwrap_or_default();
    let health = config.healthcheck.unwrap_or_default();
    let timing = [
        health.interval,
        health.timeout,
        health.retries,
        health.start_period,
    ];
    // One runtime omits a value that another reports as empty.
    let parts = (
        made_of(image),
        config.working_dir.unwrap_or_default(),
        config.stop_signal.unwrap_or_default(),
        declared_volumes(image),
        SortedSet::from_iter(config.exposed_ports.unwrap_or_default()),
        SortedMap::from_iter(config.labels.unwrap_or_default()),
        health.test.unwrap_or_default(),
        timing.map(Option::unwrap_or_default),
    );
    HEXLOWER.encode(&StaticHash::of(&starling_wire::encode(&parts)).0)
}

/// The recorded image for a runtime's architecture. A native image is preferred to one that the CPU can also run.
pub(super) fn for_arch<'a>(container: &'a Container, arch: &str) -> Option<&'a ImageId> {
    let ids = container.resolved.ids.iter();
    let runnable = ids.filter(|id| image_runs(&id.arch, arch));
    runnable.max_by_key(|id| id.arch == arch)
}

fn is_same_image(image: &ImageInspect, wanted: &ImageId) -> bool {
    image.id.as_ref() == Some(&wanted.id) || fingerprint(image) == wanted.fingerprint
}

/// The recorded image, and the reference by which the runtime knows it: `name` if that still fits, else its ID.
pub(super) async fn locate(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    wanted: &ImageId,
) -> Result<Option<(String, ImageInspect)>, StartError> {
    let at = async |reference: &str| {
        let image = find(client, reference).await?;
        let image = image.filter(|image| is_same_image(image, wanted));
        Ok::<_, StartError>(image.map(|image| (reference.to_owned(), image)))
    };
    for reference in [name, &wanted.id] {
        if let Some(found) = at(reference).await? {
            return Ok(Some(found));
        }
    }
    // A runtime with another kind of image store knows the image by another ID.
    if let Some((_, image)) = at(&shared.own_tags.tag(wanted)).await? {
        return Ok(image.id.clone().map(|id| (id, image)));
    }
    let all = client.docker.list_images(None::<ListImagesOptions>).await;
    for image in all.map_err(|error| StartError::of("listing images: ", &error))? {
        if let Some(found) = at(&image.id).await? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Fetches the recorded image from another node, or else from its registry if the pull policy allows that.
pub(super) async fn fetch(
    shared: &Shared,
    client: &RuntimeClient,
    (name, wanted): (&str, &ImageId),
    policy: Pull,
    task: TaskId,
) -> Result<(), StartError> {
    let mut problems = Vec::new();
    if let Some(source) = shared.source.get() {
        let _permit = shared.pulls.acquire().await;
        let copied = source.bring_by_id(name, &wanted.id, task).await;
        problems.extend(copied.err());
    }
    let mut found = locate(shared, client, name, wanted).await?;
    if found.is_none() && policy != Pull::Never {
        // Pulling by name must not take the tag from an image that a user put here.
        let reference = match &*wanted.repo_digest {
            "" => find(client, name).await?.is_none().then_some(name),
            digest => Some(digest),
        };
        if let Some(reference) = reference {
            match pull(shared, client, reference, task).await {
                Ok(()) => found = locate(shared, client, name, wanted).await?,
                Err(StartError::Refused(problem)) => problems.push(problem),
                Err(silence) => return Err(silence),
            }
        }
    }
    let Some((reference, image)) = found else {
        if problems.is_empty() {
            problems.push("no reachable node has it".to_owned());
        }
        return Err(StartError::Refused(format!(
            "image {name} ({}) is not on this node: {}; `starling apply` deploys the image that has this name now",
            short(&wanted.id),
            problems.join("; ")
        )));
    };
    // After a pull, the tag stays with the earlier image, which a version without a recorded ID needs for a rollback.
    let is_tagged = reference == name
        || (!wanted.node.is_empty() && tag(shared, client, name, &reference).await?);
    let key = if is_tagged { name } else { &reference };
    shared.image_cache.record(key, &image);
    shared.trim_images(client).await;
    Ok(())
}

/// Gives a fetched image its name, unless a user has given that name to another image. Returns whether it did.
async fn tag(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    id: &str,
) -> Result<bool, StartError> {
    let current = find(client, name).await?;
    let is_free = current.is_none_or(|image| shared.image_cache.contains(name, &image));
    if !is_free {
        return Ok(false);
    }
    let tagged = add_tag(client, id, name).await;
    tagged.map_err(|error| StartError::of(&format!("tagging image {name}: "), &error))?;
    Ok(true)
}

/// An image ID as `docker images` shows it.
fn short(id: &str) -> &str {
    let hex = id.trim_start_matches("sha256:");
    hex.get(..12).unwrap_or(hex)
}

#[cfg(test)]
mod tests {
    use bollard::models::ImageConfig;

    use super::*;

    #[test]
    fn the_fingerprint_covers_the_configuration_but_not_the_id() {
        let image = |id: &str, config| ImageInspect {
            id: Some(id.into()),
            config: Some(config),
            ..ImageInspect::default()
        };
        let plain = fingerprint(&image("sha256:config", ImageConfig::default()));
        let empty = ImageConfig {
            working_dir: Some(String::new()),
            labels: Some([].into()),
            volumes: Some(Vec::new()),
            ..ImageConfig::default()
        };
        assert_eq!(fingerprint(&image("sha256:manifest", empty)), plain);
        let changes: [fn(&mut ImageConfig); 4] = [
            |config| config.working_dir = Some("/app".into()),
            |config| config.labels = Some([("version".into(), "2".into())].into()),
            |config| config.volumes = Some(vec!["/db".into()]),
            |config| config.env = Some(vec!["A=1".into()]),
        ];
        for change in changes {
            let mut config = ImageConfig::default();
            change(&mut config);
            assert_ne!(fingerprint(&image("sha256:config", config)), plain);
        }
    }

    #[test]
    fn a_node_runs_the_image_for_its_architecture() {
        let mut container = Container::default();
        for arch in ["amd64", "386", "arm"] {
            let mut id = ImageId::default();
            arch.clone_into(&mut id.arch);
            container.resolved.ids.push(id);
        }
        let chosen = |arch| for_arch(&container, arch).map(|id| id.arch.as_str());
        assert_eq!(chosen("amd64"), Some("amd64"));
        assert_eq!(chosen("arm64"), Some("arm"));
        assert_eq!(chosen("riscv64"), None);
    }
}
