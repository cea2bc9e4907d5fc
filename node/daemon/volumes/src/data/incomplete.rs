//! Container volumes that are being filled. Runtimes cannot rename a volume, so a marker file on disk stands for a
//! temporary name, and the next daemon deletes a volume that has one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use starling_exec::RuntimeError;

use super::{VolumeData, blocking};
use crate::dirs::VolumeDirs;

const PREFIX: &str = ".incomplete-";
/// Delay before a failed deletion is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl VolumeDirs {
    fn marker(&self, volume: &str) -> PathBuf {
        self.path(&format!("{PREFIX}{volume}"))
    }

    pub(super) fn marked(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.path("")).into_iter().flatten().flatten();
        entries
            .filter_map(|it| Some(it.file_name().to_str()?.strip_prefix(PREFIX)?.to_owned()))
            .collect()
    }

    /// With `None`, removes the marker.
    fn set_marker(&self, volume: &str, source: Option<&str>) -> io::Result<()> {
        self.make_root()?;
        match source {
            Some(source) => {
                let mut file = File::create(self.marker(volume))?;
                file.write_all(source.as_bytes())?;
                file.sync_all()?;
            }
            None => fs::remove_file(self.marker(volume))?,
        }
        File::open(self.path(""))?.sync_all()
    }
}

impl VolumeData {
    async fn set_marker(&self, volume: &str, source: Option<&str>) -> Result<(), String> {
        let (directories, volume, source) = (
            self.directories.clone(),
            volume.to_owned(),
            source.map(str::to_owned),
        );
        blocking(move || {
            let set = directories.set_marker(&volume, source.as_deref());
            set.map_err(|error| format!("{}: {error}", directories.marker(&volume).display()))
        })
        .await
    }

    /// Runs `work`, which creates a volume, and last deletes the volume `source` unless that is empty. After an error the
    /// new volume is deleted, at once or before its next check.
    pub(super) async fn fill(
        &self,
        volume: &str,
        source: &str,
        work: impl Future<Output = Result<(), RuntimeError>>,
    ) -> Result<(), String> {
        self.set_marker(volume, Some(source)).await?;
        let Err(error) = work.await else {
            return self.set_marker(volume, None).await;
        };
        self.incomplete.lock().await.insert(volume.to_owned());
        Err(match self.delete_if_incomplete(volume).await {
            Ok(()) => error.to_string(),
            Err(second) => format!("{error}; {second}"),
        })
    }

    pub(super) async fn delete_if_incomplete(&self, volume: &str) -> Result<(), String> {
        let mut incomplete = self.incomplete.lock().await;
        if !incomplete.contains(volume) {
            return Ok(());
        }
        let (containers, marker) = (self.executors.containers(), self.directories.marker(volume));
        let source = match tokio::fs::read_to_string(&marker).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read.map_err(|error| format!("{}: {error}", marker.display()))?),
        };
        if let Some(source) = source {
            let delete = async {
                containers.remove_volume_helpers().await?;
                // A copy whose source is gone was complete.
                if source.is_empty() || containers.volume_mountpoint(&source).await?.is_some() {
                    tracing::warn!(volume, "deleting an incomplete volume");
                    containers.delete_volume_soon(volume).await?;
                }
                Ok::<_, RuntimeError>(())
            };
            delete.await.map_err(|error| {
                format!("volume {volume} is incomplete, and cannot be deleted: {error}")
            })?;
            self.set_marker(volume, None).await?;
        }
        incomplete.remove(volume);
        Ok(())
    }

    /// Deletes the volumes that the previous daemon has left incomplete, as soon as the container runtime responds.
    pub async fn delete_incomplete(self) {
        let all = self.incomplete.lock().await.clone();
        for volume in all {
            while self.delete_if_incomplete(&volume).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
