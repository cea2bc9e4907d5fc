//! Export and import of named volumes as archives. Data passes through a helper container that mounts the volume and is
//! never started, so the daemon needs no access to Docker's directories. For Podman, see [`podman_volumes`].

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, DownloadFromContainerOptions, ListVolumesOptions,
    RemoveContainerOptions, RemoveImageOptions, RemoveVolumeOptions, UploadToContainerOptions,
};
use bollard::{body_full, body_try_stream};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::{Notify, OwnedMutexGuard, mpsc};
use tokio::time::sleep;

use super::Containers;
use super::client::{RuntimeClient, describe_error, is_missing, request_failed};
use super::podman_volumes;
use super::transfer::TRANSFER_IDLE_TIMEOUT;
use crate::RuntimeError;

/// The top-level directory of a volume archive.
pub const VOLUME_ROOT: &str = "volume";
/// The empty image of helper containers.
const EMPTY_IMAGE: (&str, &str) = ("starling-volume", "empty");
/// Size of the zero trailer of a tar archive. An empty archive consists only of the trailer.
pub(super) const TRAILER_SIZE: usize = 1024;
/// Maximum time for the runtime to read a whole archive.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Number of retries for removing a volume that is still in use, and the delay between them.
const REMOVAL_TRIES: u32 = 20;
const REMOVAL_RETRY_DELAY: Duration = Duration::from_millis(250);

/// A helper container that mounts a volume. It is removed on drop.
struct VolumeHelper {
    client: Arc<RuntimeClient>,
    container: String,
    /// Serializes transfers, since each one saturates the disk.
    guard: Option<OwnedMutexGuard<()>>,
}

fn helper_name(node: &str, is_second: bool) -> String {
    format!(
        "starling-volume-{node:.12}{}",
        if is_second { "-target" } else { "" }
    )
}

impl VolumeHelper {
    async fn open(
        client: Arc<RuntimeClient>,
        (volume, node): (&str, &str),
        guard: Option<OwnedMutexGuard<()>>,
    ) -> Result<Self, Error> {
        let helper = Self {
            // A second helper runs under the lock of the first.
            container: helper_name(node, guard.is_none()),
            client,
            guard,
        };
        // Remove any helper left by an earlier daemon.
        remove(&helper.client, &helper.container).await;
        let docker = &helper.client.docker;
        let (repository, tag) = EMPTY_IMAGE;
        let options = CreateImageOptions {
            from_src: Some("-".to_owned()),
            repo: Some(repository.to_owned()),
            tag: Some(tag.to_owned()),
            ..CreateImageOptions::default()
        };
        let nothing = body_full(vec![0; TRAILER_SIZE].into());
        let made = docker.create_image(Some(options), Some(nothing), None);
        made.try_collect::<Vec<_>>().await?;
        let options = CreateContainerOptions {
            name: Some(helper.container.clone()),
            ..CreateContainerOptions::default()
        };
        let body = ContainerCreateBody {
            image: Some(format!("{repository}:{tag}")),
            cmd: Some(vec!["never".to_owned()]),
            host_config: Some(HostConfig {
                binds: Some(vec![format!("{volume}:/{VOLUME_ROOT}")]),
                ..HostConfig::default()
            }),
            labels: Some(HashMap::from([(
                "starling.volume".to_owned(),
                volume.to_owned(),
            )])),
            ..ContainerCreateBody::default()
        };
        docker.create_container(Some(options), body).await?;
        Ok(helper)
    }

    async fn upload(
        &self,
        options: UploadToContainerOptions,
        archive: BoxStream<'static, Result<Vec<u8>, std::io::Error>>,
    ) -> Result<(), RuntimeError> {
        let moved = Arc::new(Notify::new());
        let moves = Arc::clone(&moved);
        let archive = archive.inspect(move |_| moves.notify_one());
        let archive = body_try_stream(archive.map_ok(bytes::Bytes::from));
        // The runtime responds only after it has received the whole archive.
        let docker = self.client.docker.clone().with_timeout(TRANSFER_TIMEOUT);
        let taken = docker.upload_to_container(&self.container, Some(options), archive);
        let mut taken = std::pin::pin!(taken);
        loop {
            tokio::select! {
                taken = &mut taken => return taken.map_err(request_failed),
                () = moved.notified() => {}
                () = sleep(TRANSFER_IDLE_TIMEOUT) => {
                    return Err(RuntimeError::WriteTimeout(TRANSFER_IDLE_TIMEOUT));
                }
            }
        }
    }
}

impl Drop for VolumeHelper {
    fn drop(&mut self) {
        let (client, container) = (
            Arc::clone(&self.client),
            std::mem::take(&mut self.container),
        );
        let guard = self.guard.take();
        starling_spawn::spawn(async move {
            remove(&client, &container).await;
            let (repository, tag) = EMPTY_IMAGE;
            let image = format!("{repository}:{tag}");
            // If another node's helper uses the image, that node removes it.
            let removed = client
                .docker
                .remove_image(&image, None::<RemoveImageOptions>, None);
            let _ = removed.await;
            drop(guard);
        });
    }
}

async fn remove(client: &RuntimeClient, container: &str) {
    let options = RemoveContainerOptions {
        force: true,
        ..RemoveContainerOptions::default()
    };
    match client
        .docker
        .remove_container(container, Some(options))
        .await
    {
        Err(error) if !is_missing(&error) => {
            tracing::warn!(%container, "cannot remove volume helper container: {}", describe_error(&error));
        }
        _ => {}
    }
}

/// Counts the trailing zeros received so far, up to the size of the archive trailer.
pub(super) fn zeros(before: usize, piece: &[u8]) -> usize {
    let new = piece.iter().rev().take_while(|byte| **byte == 0).count();
    let all = if new == piece.len() {
        before + new
    } else {
        new
    };
    all.min(TRAILER_SIZE)
}

impl Containers {
    /// The runtime client. Returns `None` if the node has never had a runtime, and an error if it has become
    /// unreachable.
    pub(super) fn volume_client(&self) -> Result<Option<Arc<RuntimeClient>>, RuntimeError> {
        match self.shared.client.borrow().clone() {
            Some(client) => Ok(Some(client)),
            None if self.shared.has_connected.load(Ordering::Relaxed) => {
                Err(self.shared.unavailable())
            }
            None => Ok(None),
        }
    }

    async fn open_helper(&self, volume: &str) -> Result<VolumeHelper, RuntimeError> {
        let client = self.volume_client()?;
        let client = client.ok_or_else(|| self.shared.unavailable())?;
        let guard = Arc::clone(&self.shared.volumes).lock_owned().await;
        let helper = VolumeHelper::open(client, (volume, &self.shared.node), Some(guard)).await;
        helper.map_err(request_failed)
    }

    /// Removes the helper containers that a killed daemon has left. They keep their volumes in use.
    pub async fn remove_volume_helpers(&self) -> Result<(), RuntimeError> {
        let client = self.volume_client()?;
        let client = client.ok_or_else(|| self.shared.unavailable())?;
        let _guard = self.shared.volumes.lock().await;
        for is_second in [false, true] {
            remove(&client, &helper_name(&self.shared.node, is_second)).await;
        }
        Ok(())
    }

    /// The mount point of a volume, which may not be readable. Returns `None` if the volume does not exist. Fails if
    /// the container runtime does not respond.
    pub async fn volume_mountpoint(&self, name: &str) -> Result<Option<PathBuf>, RuntimeError> {
        let Some(client) = self.volume_client()? else {
            return Ok(None);
        };
        match client.docker.inspect_volume(name).await {
            Ok(volume) => Ok(Some(volume.mountpoint.into())),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(request_failed(error)),
        }
    }

    /// Whether a volume's data is in its directory even while no container uses it. That is not so for NFS, bind and
    /// plugin volumes, which the container runtime mounts on demand.
    pub async fn is_plain_volume(&self, name: &str) -> Result<bool, RuntimeError> {
        let client = self.volume_client()?;
        let client = client.ok_or_else(|| self.shared.unavailable())?;
        let volume = client.docker.inspect_volume(name).await;
        let volume = volume.map_err(request_failed)?;
        Ok(volume.driver == "local" && volume.options.is_empty())
    }

    /// The names of the container runtime's volumes.
    pub async fn volume_names(&self) -> Result<Vec<String>, RuntimeError> {
        let Some(client) = self.volume_client()? else {
            return Ok(Vec::new());
        };
        let listed = client.docker.list_volumes(None::<ListVolumesOptions>).await;
        let volumes = listed.map_err(request_failed)?.volumes;
        Ok(volumes.into_iter().flatten().map(|v| v.name).collect())
    }

    /// Gives a volume another name that is not in use. Runtimes cannot rename, so the data is copied. After an error
    /// the volume is unchanged.
    pub async fn rename_volume(&self, from: &str, to: &str) -> Result<(), RuntimeError> {
        // The deletion would fail only after all data has been copied.
        if let Some(user) = self.foreign_user(from).await {
            return Err(RuntimeError::VolumeInUse(user));
        }
        let renamed = match self.duplicate_volume(from, to).await {
            Ok(()) => self.delete_volume_soon(from).await,
            failed => failed,
        };
        if renamed.is_err()
            && let Err(error) = self.delete_volume_soon(to).await
        {
            tracing::warn!(volume = to, %error, "cannot remove incomplete volume");
        }
        renamed
    }

    /// Removes a volume as soon as the containers that were just using it are gone.
    pub async fn delete_volume_soon(&self, name: &str) -> Result<(), RuntimeError> {
        for _ in 0..REMOVAL_TRIES {
            if self.delete_volume(name).await.is_ok() {
                return Ok(());
            }
            sleep(REMOVAL_RETRY_DELAY).await;
        }
        self.delete_volume(name).await
    }

    async fn duplicate_volume(&self, from: &str, to: &str) -> Result<(), RuntimeError> {
        let source = self.open_helper(from).await?;
        let target =
            VolumeHelper::open(Arc::clone(&source.client), (to, &self.shared.node), None).await;
        let target = target.map_err(request_failed)?;
        if source.client.is_podman() {
            let from = self.podman_directory(from).await?;
            let to = self.podman_directory(to).await?;
            let copied = podman_volumes::copy(&from, &to).await;
            return copied.map_err(RuntimeError::VolumeDirectory);
        }
        let docker = source.client.docker.clone().with_timeout(TRANSFER_TIMEOUT);
        let path = format!("/{VOLUME_ROOT}");
        let download = Some(DownloadFromContainerOptions { path });
        let archive = docker.download_from_container(&source.container, download);
        let archive = body_try_stream(archive.map_err(std::io::Error::other));
        let upload = Some(UploadToContainerOptions {
            path: "/".to_owned(),
            ..UploadToContainerOptions::default()
        });
        let copied = docker.upload_to_container(&target.container, upload, archive);
        copied.await.map_err(request_failed)
    }

    /// Deletes a volume and its data, if it exists. Fails while a container uses it.
    pub async fn delete_volume(&self, name: &str) -> Result<(), RuntimeError> {
        let Some(client) = self.volume_client()? else {
            return Ok(());
        };
        let removed = client
            .docker
            .remove_volume(name, None::<RemoveVolumeOptions>);
        match removed.await {
            Err(error) if !is_missing(&error) => {
                let user = self.foreign_user(name).await;
                Err(user.map_or_else(|| request_failed(error), RuntimeError::VolumeInUse))
            }
            _ => Ok(()),
        }
    }

    /// The name of another tool's container that has a volume, even if it is stopped.
    async fn foreign_user(&self, volume: &str) -> Option<String> {
        let mut others = self.foreign_containers().await.into_iter().flatten();
        let user = others.find(|other| other.mounts.iter().any(|mount| mount.source == volume));
        user.map(|user| user.name)
    }

    /// Exports a volume as a stream of archive chunks.
    pub fn volume_archive(&self, name: &str) -> BoxStream<'static, Result<Vec<u8>, RuntimeError>> {
        let (containers, name) = (self.clone(), name.to_owned());
        let (pieces, taken) = mpsc::channel(4);
        starling_spawn::spawn(async move {
            let helper = match containers.open_helper(&name).await {
                Ok(helper) => helper,
                Err(problem) => return drop(pieces.send(Err(problem)).await),
            };
            if helper.client.is_podman() {
                return drop(pieces.send(Err(RuntimeError::PodmanVolumeHidden)).await);
            }
            let options = DownloadFromContainerOptions {
                path: format!("/{VOLUME_ROOT}"),
            };
            let docker = helper
                .client
                .docker
                .clone()
                .with_timeout(TRANSFER_IDLE_TIMEOUT);
            let mut stream =
                std::pin::pin!(docker.download_from_container(&helper.container, Some(options)));
            let mut ends = 0;
            while let Some(piece) = stream.next().await {
                if let Ok(piece) = &piece {
                    ends = zeros(ends, piece);
                }
                let piece = piece.map(|bytes| bytes.to_vec());
                let piece = piece.map_err(request_failed);
                if pieces.send(piece).await.is_err() {
                    return;
                }
            }
            if ends < TRAILER_SIZE {
                // The runtime truncates the archive if a file shrinks while it is read.
                let _ = pieces.send(Err(RuntimeError::VolumeChanged)).await;
            }
        });
        let next = |mut taken: mpsc::Receiver<_>| async move {
            taken.recv().await.map(|piece| (piece, taken))
        };
        futures::stream::unfold(taken, next).boxed()
    }

    /// Unpacks an archive into a new or empty volume.
    pub async fn unpack_volume(
        &self,
        name: &str,
        archive: BoxStream<'static, Result<Vec<u8>, std::io::Error>>,
    ) -> Result<(), RuntimeError> {
        let helper = self.open_helper(name).await?;
        if !helper.client.is_podman() {
            let options = UploadToContainerOptions {
                path: "/".to_owned(),
                ..UploadToContainerOptions::default()
            };
            return helper.upload(options, archive).await;
        }
        let directory = self.podman_directory(name).await?;
        let options = UploadToContainerOptions {
            path: format!("/{VOLUME_ROOT}"),
            // By default, Podman gives all files to the container's user.
            copy_uidgid: Some("false".to_owned()),
            ..UploadToContainerOptions::default()
        };
        helper.upload(options, archive).await?;
        podman_volumes::lift_archive_root(&directory).map_err(RuntimeError::VolumeDirectory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_trailer_is_detected_for_any_chunk_size() {
        let mut archive = vec![7; 100];
        archive.resize(100 + TRAILER_SIZE, 0);
        for size in [1, 3, 512, 5000] {
            let ends = archive.chunks(size).fold(0, zeros);
            assert_eq!(ends, TRAILER_SIZE, "{size}");
            let ends = archive[..800].chunks(size).fold(0, zeros);
            assert_eq!(ends, 700, "{size}");
        }
        assert_eq!(zeros(TRAILER_SIZE, &[1]), 0);
    }
}
