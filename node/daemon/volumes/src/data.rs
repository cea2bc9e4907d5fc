//! The data of volumes on this node: a directory for processes, and a volume of the container runtime. Either may be
//! missing. An anonymous volume is stored under another name than the cluster has for it.

mod incomplete;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use parking_lot::{Mutex, MutexGuard};
use starling_engine::{VolumeCheck, VolumeContent};
use starling_exec::Executors;
use starling_sorted::SortedMap;
use starling_wire::{Digest, NodeId, VolumePart};
use tokio::sync::watch;
use tokio::time::timeout;

use super::dirs::{NewStamp, VolumeDirs, inspect};

/// Maximum number of files counted for a volume's size. With more, the size is unknown.
const COUNTED: usize = 20_000;
/// Maximum time for the container runtime to list its volumes. A requesting node waits two seconds.
const LIST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum time for the check of a volume.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// Access to the volumes on this node.
#[derive(Clone, Debug)]
pub struct VolumeData {
    directories: VolumeDirs,
    executors: Executors,
    /// The outgoing copies, by volume and target node.
    transfers: Arc<Mutex<SortedMap<(String, NodeId), Progress>>>,
    /// The content of the last capture, by volume and by whether it is the container runtime's.
    captures: Arc<Mutex<SortedMap<(String, bool), Digest>>>,
    /// The container volumes whose filling was interrupted.
    incomplete: Arc<tokio::sync::Mutex<BTreeSet<String>>>,
}

/// The progress of an outgoing copy.
#[derive(Clone, Debug)]
pub struct Progress {
    state: watch::Sender<TransferState>,
    cancelled: watch::Sender<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferState {
    /// Bytes transferred.
    pub received: u64,
    /// Total bytes, or 0 if not yet known.
    pub total: u64,
    /// The result, once the transfer has finished.
    pub ended: Option<Result<(), String>>,
}

impl Progress {
    pub(crate) fn received(&self, received: u64, total: u64) {
        self.state
            .send_modify(|state| (state.received, state.total) = (received, total));
    }

    pub fn end(&self, problem: Option<String>) {
        let ended = problem.map_or(Ok(()), Err);
        self.state.send_modify(|state| state.ended = Some(ended));
    }

    pub fn cancel(&self) {
        self.cancelled.send_replace(true);
    }

    /// Waits until the transfer is cancelled.
    pub async fn cancelled(&self) {
        let mut cancelled = self.cancelled.subscribe();
        // Cannot fail, because `self` owns the sender.
        let _ = cancelled.wait_for(|cancelled| *cancelled).await;
    }

    pub fn follow(&self) -> watch::Receiver<TransferState> {
        self.state.subscribe()
    }
}

impl VolumeData {
    pub fn new(directories: VolumeDirs, executors: Executors) -> Self {
        Self {
            incomplete: Arc::new(directories.marked().into()),
            directories,
            executors,
            transfers: Arc::default(),
            captures: Arc::default(),
        }
    }

    /// Records the newest capture of a volume. Returns the content that it supersedes.
    pub(crate) fn note_capture(&self, volume: &str, part: &VolumePart) -> Option<Digest> {
        let key = (volume.to_owned(), part.in_engine);
        let previous = self.captures.lock().insert(key, part.content);
        previous.filter(|previous| *previous != part.content)
    }

    fn transfers(&self) -> MutexGuard<'_, SortedMap<(String, NodeId), Progress>> {
        self.transfers.lock()
    }

    /// Registers an outgoing copy.
    pub fn begin(&self, volumes: &[String], to: NodeId) -> Progress {
        let transfer = Progress {
            state: watch::Sender::default(),
            cancelled: watch::Sender::default(),
        };
        let mut transfers = self.transfers();
        transfers.retain(|_, transfer| transfer.state.borrow().ended.is_none());
        transfers.extend(
            volumes
                .iter()
                .map(|name| ((name.clone(), to), transfer.clone())),
        );
        transfer
    }

    /// Aborts the copies of a volume that are in progress.
    pub fn cancel(&self, volume: &str) {
        let transfers = self.transfers();
        let transfers = transfers.iter().filter(|((name, _), _)| name == volume);
        transfers.for_each(|(_, transfer)| transfer.cancel());
    }

    pub(crate) fn stored_name(&self, name: &str) -> String {
        self.executors.containers().stored_name(name)
    }

    /// Like [`Self::stored_name`], for a volume that is about to get other data.
    fn name_to_fill(&self, name: &str) -> Result<String, String> {
        let expected = self.executors.containers().expect_data(name);
        expected.map_err(|error| error.to_string())?;
        Ok(self.stored_name(name))
    }

    /// Inspects the directory or container volume with this name.
    pub(crate) async fn check(&self, name: &str, in_engine: bool, stamp: NewStamp) -> VolumeCheck {
        let found = timeout(CHECK_TIMEOUT, self.find(name, in_engine, stamp)).await;
        let found = found.unwrap_or_else(|_| Err("the check timed out".to_owned()));
        VolumeCheck::new(name.to_owned(), in_engine, found)
    }

    async fn find(
        &self,
        name: &str,
        in_engine: bool,
        stamp: NewStamp,
    ) -> Result<Option<VolumeContent>, String> {
        let name = &self.stored_name(name);
        if !in_engine {
            let directory = self.directories.path(name);
            return blocking(move || {
                inspect(&directory, stamp)
                    .map_err(|error| format!("{}: {error}", directory.display()))
            })
            .await;
        }
        let containers = self.executors.containers();
        if containers.engine().is_none() {
            return Err("no container runtime is available".to_owned());
        }
        self.delete_if_incomplete(name).await?;
        let Some(directory) = containers
            .volume_mountpoint(name)
            .await
            .map_err(|error| error.to_string())?
        else {
            return Ok(None);
        };
        let mut found = None;
        if containers
            .is_plain_volume(name)
            .await
            .map_err(|error| error.to_string())?
        {
            found = blocking(move || Ok(inspect(&directory, stamp).ok().flatten())).await?;
        }
        // The container runtime's directories may be invisible or unreadable for this daemon.
        Ok(found.or(Some(VolumeContent::new(None, false))))
    }

    /// The names of all volume directories and container volumes on this node.
    pub async fn names(&self) -> Result<BTreeSet<String>, String> {
        let directories = self.directories.clone();
        let mut names = blocking(move || directories.names()).await?;
        // An unresponsive container runtime must not hide the directories.
        let in_engine = timeout(LIST_TIMEOUT, self.executors.containers().volume_names()).await;
        names.extend(in_engine.into_iter().flatten().flatten());
        let mut rows = self.executors.containers().anonymous_rows();
        rows.retain(|row| names.contains(&self.stored_name(row)));
        names.extend(rows);
        Ok(names)
    }

    pub(crate) async fn mark_diverged(&self, aside: &str) -> Result<(), String> {
        let (directories, aside) = (self.directories.clone(), aside.to_owned());
        blocking(move || {
            directories
                .mark_diverged(&aside)
                .map_err(|error| error.to_string())
        })
        .await
    }

    /// Whether a leftover has writes from a time when other data counted, or when its copy was overdue.
    pub async fn has_diverged(&self, leftover: &str) -> Result<bool, String> {
        let (directories, leftover) = (self.directories.clone(), leftover.to_owned());
        blocking(move || Ok(directories.has_diverged(&leftover))).await
    }

    /// Whether the directory or container volume exists and may have files.
    pub async fn has_data(&self, name: &str) -> Result<bool, String> {
        let name = &self.stored_name(name);
        let mut found = vec![self.find(name, false, None).await?];
        if self
            .executors
            .containers()
            .volume_mountpoint(name)
            .await
            .map_err(|error| error.to_string())?
            .is_some()
        {
            found.push(self.find(name, true, None).await?);
        }
        Ok(found.iter().flatten().any(|found| !found.is_empty))
    }

    /// Frees a volume's name. Returns the name under which its data is kept, unless it had none.
    pub(crate) async fn set_aside(
        &self,
        name: &str,
        aside: &str,
    ) -> Result<Option<String>, String> {
        if !self.has_data(name).await? {
            return self.discard(name).await.map(|()| None);
        }
        let aside = self.free_name(aside).await?;
        self.rename(name, &aside).await.map(|()| Some(aside))
    }

    /// Renames the directory and the container volume. `to` must be unused.
    pub async fn rename(&self, from: &str, to: &str) -> Result<(), String> {
        let (from, to) = (&self.stored_name(from), &self.name_to_fill(to)?);
        let containers = self.executors.containers();
        if containers
            .volume_mountpoint(from)
            .await
            .map_err(|error| error.to_string())?
            .is_some()
        {
            self.fill(to, from, containers.rename_volume(from, to))
                .await?;
        }
        let (directories, from, to) = (self.directories.clone(), from.to_owned(), to.to_owned());
        blocking(move || directories.rename(&from, &to)).await
    }

    /// Deletes the directory and the container volume, where they exist.
    pub async fn discard(&self, name: &str) -> Result<(), String> {
        let name = &self.stored_name(name);
        // The container volume first, because the runtime may refuse.
        self.executors
            .containers()
            .delete_volume_soon(name)
            .await
            .map_err(|error| error.to_string())?;
        let (directories, name) = (self.directories.clone(), name.to_owned());
        blocking(move || directories.remove(&name)).await
    }

    /// Deletes a leftover with its warning.
    pub async fn discard_leftover(&self, name: &str) -> Result<(), String> {
        self.discard(name).await?;
        let (directories, name) = (self.directories.clone(), name.to_owned());
        blocking(move || {
            directories.unmark(&name);
            Ok(())
        })
        .await
    }

    /// The current or latest copy of a volume to a node.
    pub fn transfer(&self, volume: &str, to: NodeId) -> Option<Progress> {
        self.transfers().get(&(volume.to_owned(), to)).cloned()
    }

    /// The directory of a process volume, if it exists.
    pub(crate) fn directory(&self, name: &str) -> Option<PathBuf> {
        Some(self.directories.path(&self.stored_name(name))).filter(|directory| directory.is_dir())
    }

    /// The approximate size of a volume in bytes, if it can be counted quickly.
    pub async fn size(&self, name: &str) -> Option<u64> {
        self.count_bytes(name, COUNTED).await
    }

    /// Like [`Self::size`], for any number of files.
    pub(crate) async fn exact_size(&self, name: &str) -> Option<u64> {
        self.count_bytes(name, usize::MAX).await
    }

    async fn count_bytes(&self, name: &str, mut left: usize) -> Option<u64> {
        let name = &self.stored_name(name);
        let engine_folder = self.executors.containers().volume_mountpoint(name).await;
        let directories = [self.directory(name), engine_folder.ok()?];
        let counted = starling_spawn::spawn_blocking(move || {
            let sizes = directories.into_iter().flatten();
            sizes.map(|directory| bytes_in(&directory, &mut left)).sum()
        });
        counted.await.ok()?
    }

    /// Deletes a volume and its data. The error is a message for users.
    pub async fn remove(&self, name: &str) -> Result<(), String> {
        let name = &self.stored_name(name);
        let containers = self.executors.containers();
        let in_engine = containers
            .volume_mountpoint(name)
            .await
            .map_err(|error| error.to_string())?
            .is_some();
        if !in_engine && !self.directories.path(name).exists() && containers.engine().is_none() {
            return Err(
                "it has no directory on this node, and no container runtime is available to check"
                    .to_owned(),
            );
        }
        self.discard(name).await
    }

    /// Replaces a process volume with an archive's data. The previous data is renamed to `aside`.
    pub(crate) async fn replace_dir(
        &self,
        name: &str,
        aside: &str,
        archive: impl Read + Send + 'static,
    ) -> Result<(), String> {
        let (directories, name, aside) = (
            self.directories.clone(),
            self.stored_name(name),
            aside.to_owned(),
        );
        blocking(move || directories.replace(&name, &aside, archive)).await
    }

    /// Replaces a container volume in the same way. Runtimes cannot rename volumes, so the previous data is copied.
    pub(crate) async fn replace_in_engine(
        &self,
        name: &str,
        aside: &str,
        archive: BoxStream<'static, io::Result<Vec<u8>>>,
    ) -> Result<(), String> {
        let (name, containers) = (&self.name_to_fill(name)?, self.executors.containers());
        let mut previous = None;
        match self.find(name, true, None).await? {
            Some(found) if found.is_empty => containers
                .delete_volume_soon(name)
                .await
                .map_err(|error| error.to_string())?,
            Some(_) => {
                let aside = previous.insert(self.free_name(aside).await?);
                self.fill(aside, name, containers.rename_volume(name, aside))
                    .await?;
            }
            None => {}
        }
        let Err(error) = self
            .fill(name, "", containers.unpack_volume(name, archive))
            .await
        else {
            return Ok(());
        };
        let Some(previous) = previous else {
            return Err(error);
        };
        let undo = async {
            self.delete_if_incomplete(name).await?;
            self.fill(name, &previous, containers.rename_volume(&previous, name))
                .await
        };
        Err(match undo.await {
            Ok(()) => error,
            Err(_) => format!("{error}; its previous data is the leftover {previous}"),
        })
    }

    /// This name, with a numeric suffix if a directory or container volume already uses it.
    async fn free_name(&self, name: &str) -> Result<String, String> {
        let numbered = (2..100).map(|number| format!("{name}.{number}"));
        for name in std::iter::once(name.to_owned()).chain(numbered) {
            let in_engine = self
                .executors
                .containers()
                .volume_mountpoint(&name)
                .await
                .map_err(|error| error.to_string())?;
            if in_engine.is_none() && !self.directories.path(&name).exists() {
                return Ok(name);
            }
        }
        Err(format!("too many volumes are named {name}; remove some"))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = starling_spawn::spawn_blocking(work).await;
    done.map_err(|error| error.to_string())?
}

/// The total size of the files in a directory. `None` if it is unreadable or has more than `left` entries.
fn bytes_in(directory: &Path, left: &mut usize) -> Option<u64> {
    let mut open: Vec<PathBuf> = vec![directory.to_owned()];
    let mut bytes = 0;
    while let Some(next) = open.pop() {
        let entries = match fs::read_dir(&next) {
            // A task has deleted it meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound && next != directory => continue,
            entries => entries.ok()?,
        };
        for entry in entries {
            let entry = entry.ok()?;
            *left = left.checked_sub(1)?;
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => open.push(entry.path()),
                Ok(meta) if meta.is_file() => bytes += meta.len(),
                _ => {}
            }
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_unknown_with_too_many_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b"), "four").unwrap();
        assert_eq!(bytes_in(dir.path(), &mut 2), Some(4));
        assert_eq!(bytes_in(dir.path(), &mut 1), None);
        assert_eq!(bytes_in(&dir.path().join("none"), &mut 1), None);
    }
}
