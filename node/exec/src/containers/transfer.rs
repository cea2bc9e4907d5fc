//! Export and import of images as archives, for transfers between nodes.

use std::time::Duration;

use bollard::models::{ImageConfig, ImageInspect};
use bollard::query_parameters::{ExportImageOptions, ImportImageOptions, InspectImageOptions};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use starling_wire::TaskId;
use tokio::time::timeout;

use super::client::{is_missing, request_failed};
use super::image::full_name;
use super::provenance::Provenance;
use super::{Containers, image};
use crate::RuntimeError;

/// Maximum time without progress while the runtime reads or writes an image or a volume.
pub(super) const TRANSFER_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Fetches images from other nodes.
pub trait ImageSource: Send + Sync + std::fmt::Debug {
    /// Loads an image into this node's container runtime. Returns false if no reachable node has it. Dropping the
    /// future cancels the transfer.
    fn bring<'a>(&'a self, image: &'a str, task: TaskId) -> BoxFuture<'a, Result<bool, String>>;

    /// Like [`ImageSource::bring`], for the image with this ID. `name` is used in events only.
    fn bring_by_id<'a>(
        &'a self,
        name: &'a str,
        id: &'a str,
        task: TaskId,
    ) -> BoxFuture<'a, Result<bool, String>> {
        let _ = name;
        self.bring(id, task)
    }
}

/// An image in a container runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageFacts {
    /// Its name with its tag.
    pub name: String,
    /// Its ID in this runtime: the digest of its configuration or of its manifest, depending on the image store.
    pub id: String,
    /// Its layers and command, in a form that is identical in every runtime.
    pub made_of: String,
    /// Its OCI architecture name.
    pub arch: String,
    /// Approximate size in bytes.
    pub bytes: u64,
    /// Whether no registry is known to have it for other architectures.
    pub local: bool,
}

impl ImageFacts {
    pub(super) fn new(name: String, image: ImageInspect, provenance: &Provenance) -> Option<Self> {
        Some(Self {
            name,
            made_of: made_of(&image),
            local: *provenance == Provenance::Local || has_one_platform(&image),
            id: image.id?,
            arch: image.architecture.unwrap_or_default(),
            bytes: image
                .size
                .and_then(|size| u64::try_from(size).ok())
                .unwrap_or(0),
        })
    }
}

/// Whether the containerd image store has a single manifest under the image's name, instead of an index.
fn has_one_platform(image: &ImageInspect) -> bool {
    let kind = image
        .descriptor
        .as_ref()
        .and_then(|it| it.media_type.as_deref());
    kind.is_some_and(|kind| kind.contains(".manifest.v"))
}

/// A description that distinguishes images with the same name.
pub(super) fn made_of(image: &ImageInspect) -> String {
    let layers = image.root_fs.as_ref();
    let layers = layers.and_then(|layers| layers.layers.as_deref());
    let config = image.config.as_ref();
    let list = |get: fn(&ImageConfig) -> &Option<Vec<String>>| {
        config.and_then(|config| get(config).as_deref())
    };
    let user = config.and_then(|config| config.user.as_deref());
    // One runtime omits a value that another reports as empty.
    format!(
        "{:?}",
        (
            image.architecture.as_deref().unwrap_or_default(),
            layers.unwrap_or_default(),
            list(|config| &config.entrypoint).unwrap_or_default(),
            list(|config| &config.cmd).unwrap_or_default(),
            list(|config| &config.env).unwrap_or_default(),
            user.unwrap_or_default(),
        )
    )
}

impl Containers {
    /// Sets the source from which missing images are fetched.
    pub fn bring_by(&self, source: std::sync::Arc<dyn ImageSource>) {
        // Only the first call has an effect.
        let _ = self.shared.source.set(source);
    }

    /// Inspects an image. Returns `None` if the image is missing or no container runtime is connected.
    pub async fn inspect_image(&self, name: &str) -> Result<Option<ImageFacts>, RuntimeError> {
        let Some(client) = self.shared.client.borrow().clone() else {
            return Ok(None);
        };
        let name = full_name(name);
        match client
            .docker
            .inspect_image(&name, None::<InspectImageOptions>)
            .await
        {
            Ok(image) => {
                let provenance = self.shared.digests.provenance(client.store, &name, &image);
                Ok(ImageFacts::new(name, image, &provenance))
            }
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(request_failed(error)),
        }
    }

    /// Untags an image, and deletes it if it has no other tag and is unused.
    pub async fn delete_image(&self, name: &str) -> Result<(), RuntimeError> {
        let Some(client) = self.shared.client.borrow().clone() else {
            return Err(self.shared.unavailable());
        };
        let removed = image::remove(&client, &full_name(name)).await;
        removed.map_err(request_failed)
    }

    /// Exports an image as a stream of archive chunks.
    pub fn image_archive(&self, name: &str) -> BoxStream<'static, Result<Vec<u8>, RuntimeError>> {
        let Some(client) = self.shared.client.borrow().clone() else {
            let none = futures::stream::iter([Err(self.shared.unavailable())]);
            return none.boxed();
        };
        let name = full_name(name);
        let (pieces, taken) = tokio::sync::mpsc::channel(4);
        starling_spawn::spawn(async move {
            let docker = client.docker.clone().with_timeout(TRANSFER_IDLE_TIMEOUT);
            let mut stream = std::pin::pin!(docker.export_image(&name, None::<ExportImageOptions>));
            while let Some(piece) = stream.next().await {
                let piece = piece.map(|bytes| bytes.to_vec());
                let piece = piece.map_err(request_failed);
                if pieces.send(piece).await.is_err() {
                    return;
                }
            }
        });
        let next = |mut taken: tokio::sync::mpsc::Receiver<_>| async move {
            taken.recv().await.map(|piece| (piece, taken))
        };
        futures::stream::unfold(taken, next).boxed()
    }

    /// Loads an image archive into the container runtime.
    pub async fn import_image(
        &self,
        archive: BoxStream<'static, Result<Vec<u8>, std::io::Error>>,
    ) -> Result<(), RuntimeError> {
        let Some(client) = self.shared.client.borrow().clone() else {
            return Err(self.shared.unavailable());
        };
        let options = ImportImageOptions {
            quiet: true,
            ..ImportImageOptions::default()
        };
        let archive = archive.map_ok(bytes::Bytes::from);
        let docker = client.docker.clone().with_timeout(TRANSFER_IDLE_TIMEOUT);
        let mut responses = std::pin::pin!(docker.import_image_stream(options, archive, None));
        loop {
            match timeout(TRANSFER_IDLE_TIMEOUT, responses.next()).await {
                Err(_) => {
                    return Err(RuntimeError::ReadTimeout(TRANSFER_IDLE_TIMEOUT));
                }
                Ok(None) => return Ok(()),
                Ok(Some(Err(error))) => return Err(request_failed(error)),
                Ok(Some(Ok(_))) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bollard::models::ImageInspectRootFs;

    #[test]
    fn a_digest_alone_does_not_show_that_a_registry_has_other_architectures() {
        let is_local = |kind: &str, provenance: &Provenance| {
            let json = format!(
                r#"{{"Id": "sha256:1", "Descriptor": {{"mediaType": "application/{kind}+json"}}}}"#
            );
            let image = serde_json::from_str(&json).expect("it is valid");
            ImageFacts::new("a:1".into(), image, provenance).is_some_and(|facts| facts.local)
        };
        let pulled = Provenance::Registry("a@sha256:1".into());
        assert!(!is_local("vnd.oci.image.index.v1", &pulled));
        assert!(!is_local(
            "vnd.docker.distribution.manifest.list.v2",
            &pulled
        ));
        assert!(is_local("vnd.oci.image.manifest.v1", &pulled));
        assert!(is_local("vnd.oci.image.index.v1", &Provenance::Local));
    }

    #[test]
    fn an_image_is_recognized_across_runtimes_with_different_ids() {
        let image = |id: &str, cmd: Option<Vec<String>>, layer: &str| ImageInspect {
            id: Some(id.into()),
            root_fs: Some(ImageInspectRootFs {
                typ: "layers".into(),
                layers: Some(vec![layer.into()]),
            }),
            config: Some(ImageConfig {
                cmd,
                env: Some(vec!["PATH=/bin".into()]),
                ..ImageConfig::default()
            }),
            ..ImageInspect::default()
        };
        let facts =
            |image| ImageFacts::new("a:1".into(), image, &Provenance::Local).expect("it has an id");
        let one = facts(image("sha256:config", None, "sha256:1"));
        let same = facts(image("sha256:manifest", Some(Vec::new()), "sha256:1"));
        assert_eq!(one.made_of, same.made_of);
        for other in [
            image("sha256:config", None, "sha256:2"),
            image("sha256:config", Some(vec!["sh".into()]), "sha256:1"),
        ] {
            assert_ne!(one.made_of, facts(other).made_of);
        }
    }
}
