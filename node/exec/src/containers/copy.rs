//! Copies files into and out of containers through the runtime, so the image needs no program for it.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use bollard::errors::Error;
use bollard::query_parameters::{
    ContainerArchiveInfoOptions, DownloadFromContainerOptions, UploadToContainerOptions,
};
use bollard::{Docker, body_try_stream};
use bytes::Bytes;
use futures::StreamExt;
use starling_content::copy::{ChunkReader, PathKind, Target, rewrite};
use starling_runner::inside::{CommandOutput, Dialogue, Typed};
use starling_runner::runner::Key;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Containers;
use super::client::{is_missing, request_failed};
use super::transfer::TRANSFER_IDLE_TIMEOUT;
use super::volumes::{TRAILER_SIZE, TRANSFER_TIMEOUT, zeros};
use crate::{CommandError, FileCopy, InsideError, RuntimeError};

/// Maximum size of a chunk, in bytes.
const CHUNK_SIZE: usize = 64 << 10;
/// Maximum time for a client to accept a chunk. Docker locks the container until its archive has been read.
const CLIENT_TIMEOUT: Duration = Duration::from_mins(1);
/// Disk space that an upload leaves free on the node, in bytes.
const DISK_RESERVE: u64 = 256 << 20;
/// Maximum size of a container's list of users, in bytes.
const MAX_USER_LIST: usize = 1 << 20;
/// The bits of a Go `FileMode` for a directory, and for all kinds other than a regular file.
const MODE_DIRECTORY: u32 = 1 << 31;
const MODE_KINDS: u32 = 0x8f28_0000;
/// The mounts of every container that are not on a disk.
const KERNEL_MOUNTS: [&str; 3] = ["/dev", "/proc", "/sys"];

impl Containers {
    /// Makes a copy into or out of a task's main container. An upload is first stored in `spool_dir`, because a runtime
    /// deletes a file before it has received the new one.
    pub(crate) async fn copy(
        &self,
        key: Key,
        copy: FileCopy,
        dialogue: Dialogue,
        spool_dir: &Path,
    ) -> Result<(), CommandError> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or(CommandError::EngineUnavailable)?;
        let name = self.shared.main_name(key);
        let inspected = client.docker.inspect_container(&name, None).await;
        let inspected = inspected.map_err(request_failed)?;
        let host = inspected.host_config.unwrap_or_default();
        let mut in_memory = Vec::from_iter(KERNEL_MOUNTS.map(str::to_owned));
        in_memory.extend(host.tmpfs.unwrap_or_default().into_keys());
        in_memory.retain(|_| !client.is_podman());
        let files = Files {
            docker: client.docker.clone(),
            container: name,
            user: inspected
                .config
                .and_then(|config| config.user)
                .unwrap_or_default(),
            in_memory,
        };
        match copy {
            FileCopy::Upload { path, name } => {
                files
                    .receive(&path, name.as_deref(), dialogue.input, spool_dir)
                    .await
            }
            FileCopy::Download { path, follows_link } => {
                files.send(&path, follows_link, dialogue.output).await
            }
        }
    }
}

/// The files of one container.
struct Files {
    docker: Docker,
    container: String,
    /// `USER`, `USER:GROUP` or nothing.
    user: String,
    /// The mounts that the runtime does not see.
    in_memory: Vec<String>,
}

impl Files {
    /// Fails if the runtime does not see this absolute path as the container does.
    fn check_visible(&self, path: &Path) -> Result<(), CommandError> {
        let mount = self.in_memory.iter().find(|mount| path.starts_with(mount));
        mount.map_or(Ok(()), |mount| Err(CommandError::InMemory(mount.clone())))
    }

    /// The kind of file at a path, and the target if it is a symbolic link.
    async fn stat(&self, path: &Path) -> Result<(PathKind, Option<PathBuf>), CommandError> {
        self.check_visible(path)?;
        let options = ContainerArchiveInfoOptions { path: text(path) };
        let stat = match self
            .docker
            .get_container_archive_info(&self.container, Some(options))
            .await
        {
            Err(error) if is_missing(&error) => return Ok((PathKind::Missing, None)),
            // The response to a `HEAD` request has no message.
            Err(Error::DockerResponseServerError { .. }) => {
                return Err(CommandError::UnreadablePath(text(path)));
            }
            stat => stat.map_err(request_failed)?,
        };
        let kind = match stat.file_mode & MODE_KINDS {
            0 => PathKind::File,
            MODE_DIRECTORY => PathKind::Directory,
            _ => PathKind::Special,
        };
        let is_link = kind == PathKind::Special && !stat.link_target.is_empty();
        Ok((kind, is_link.then(|| path.with_file_name(stat.link_target))))
    }

    /// Like [`Self::stat`], but follows a link, and returns the path at which it ends.
    async fn resolve(&self, path: PathBuf) -> Result<(PathKind, PathBuf), CommandError> {
        match self.stat(&path).await? {
            (_, Some(target)) => Ok((self.stat(&target).await?.0, target)),
            (kind, None) => Ok((kind, path)),
        }
    }

    /// The chunks of the archive of a path. The last item is an error if the archive is incomplete.
    fn archive(
        &self,
        path: &Path,
    ) -> impl futures::Stream<Item = Result<Bytes, CommandError>> + Send + use<> {
        let options = DownloadFromContainerOptions { path: text(path) };
        let chunks = self
            .docker
            .download_from_container(&self.container, Some(options))
            .boxed();
        futures::stream::try_unfold((chunks, 0), |(mut chunks, trailer)| async move {
            let chunk = timeout(TRANSFER_IDLE_TIMEOUT, chunks.next()).await;
            match chunk.map_err(|_| RuntimeError::ReadTimeout(TRANSFER_IDLE_TIMEOUT))? {
                Some(chunk) => {
                    let chunk = chunk.map_err(request_failed)?;
                    let trailer = zeros(trailer, &chunk);
                    Ok(Some((chunk, (chunks, trailer))))
                }
                None if trailer < TRAILER_SIZE => Err(CommandError::SourceChanged),
                None => Ok(None),
            }
        })
    }

    async fn send(
        &self,
        source: &str,
        follows_link: bool,
        to: mpsc::Sender<CommandOutput>,
    ) -> Result<(), CommandError> {
        let path = Path::new("/").join(source);
        let (kind, path) = match follows_link {
            true => self.resolve(path).await?,
            false => (self.stat(&path).await?.0, path),
        };
        if kind == PathKind::Missing {
            return Err(CommandError::NoSuchPath(text(&path)));
        }
        let mut archive = pin!(self.archive(&path));
        while let Some(bytes) = archive.next().await {
            for chunk in bytes?.chunks(CHUNK_SIZE) {
                let sent = to.send_timeout(CommandOutput::Out(chunk.to_vec()), CLIENT_TIMEOUT);
                sent.await.map_err(|_| InsideError::Disconnected)?;
            }
        }
        Ok(())
    }

    async fn receive(
        self,
        destination: &str,
        name: Option<&str>,
        mut input: mpsc::Receiver<Typed>,
        spool_dir: &Path,
    ) -> Result<(), CommandError> {
        let (kind, destination) = self.resolve(Path::new("/").join(destination)).await?;
        let target = Target::new(&destination, kind, name)?;
        let (directory, path) = (target.directory.clone(), target.path());
        if self.resolve(directory.clone()).await?.0 != PathKind::Directory {
            return Err(CommandError::NoSuchPath(text(&directory)));
        }
        let replaces_file = self.stat(&path).await?.0 == PathKind::File;
        let (owner, mut spool) = (self.owner().await?, Spool::new(spool_dir)?);
        let stored = starling_spawn::spawn_blocking(move || {
            let mut archive = ChunkReader::new(|| match input.blocking_recv() {
                Some(Typed::Bytes(bytes)) => Ok(Some(bytes)),
                Some(Typed::End) => Ok(None),
                Some(Typed::Size(_)) | None => Err(io::ErrorKind::ConnectionAborted.into()),
            });
            let written = rewrite(
                &mut archive,
                &target,
                owner,
                &mut BufWriter::with_capacity(CHUNK_SIZE, &mut spool),
            );
            written.map(|()| spool)
        });
        let new = stored
            .await
            .map_err(|error| CommandError::Spool(error.into()))??;
        let old = match replaces_file {
            true => Some(self.save(&path, spool_dir).await?),
            false => None,
        };
        // In a task of its own, so that a client that disconnects now leaves no partial file.
        let unpacked = starling_spawn::spawn(async move {
            let unpacked = self.unpack(new, &directory).await;
            if let Some(old) = old.filter(|_| unpacked.is_err())
                && let Err(error) = self.unpack(old, &directory).await
            {
                tracing::warn!(%error, path = %path.display(), "cannot restore a file after a failed copy");
            }
            unpacked
        });
        unpacked
            .await
            .map_err(|error| CommandError::Spool(error.into()))?
    }

    /// Stores the archive of a path on the node.
    async fn save(&self, path: &Path, spool_dir: &Path) -> Result<Spool, CommandError> {
        let (mut spool, mut archive) = (Spool::new(spool_dir)?, pin!(self.archive(path)));
        while let Some(bytes) = archive.next().await {
            let bytes = bytes?;
            let written =
                starling_spawn::spawn_blocking(move || spool.write_all(&bytes).map(|()| spool));
            let written = written.await.map_err(io::Error::from).flatten();
            spool = written.map_err(CommandError::Spool)?;
        }
        Ok(spool)
    }

    async fn unpack(&self, Spool(mut file): Spool, directory: &Path) -> Result<(), CommandError> {
        file.rewind().map_err(CommandError::Spool)?;
        let chunks =
            futures::stream::try_unfold(tokio::fs::File::from(file), |mut file| async move {
                let mut chunk = Vec::with_capacity(16 * CHUNK_SIZE);
                let count = file.read_buf(&mut chunk).await?;
                Ok((count > 0).then(|| (Bytes::from(chunk), file)))
            });
        let options = UploadToContainerOptions {
            path: text(directory),
            no_overwrite_dir_non_dir: Some("true".to_owned()),
            ..UploadToContainerOptions::default()
        };
        let docker = self.docker.clone().with_timeout(TRANSFER_TIMEOUT);
        let unpacked =
            docker.upload_to_container(&self.container, Some(options), body_try_stream(chunks));
        Ok(unpacked.await.map_err(request_failed)?)
    }

    /// The user and group ID of the container's user. Docker's own lookup fails for numbers.
    async fn owner(&self) -> Result<(u32, u32), CommandError> {
        if self.user.is_empty() {
            return Ok((0, 0));
        }
        Ok(owner(
            &self.user,
            &self.list("/etc/passwd").await?,
            &self.list("/etc/group").await?,
        ))
    }

    /// The list of users or groups; empty if the image has none.
    async fn list(&self, path: &str) -> Result<String, CommandError> {
        let (PathKind::File, path) = self.resolve(path.into()).await? else {
            return Ok(String::new());
        };
        let (mut archive, mut chunks) = (Vec::new(), pin!(self.archive(&path)));
        while archive.len() < MAX_USER_LIST
            && let Some(bytes) = chunks.next().await
        {
            archive.extend(bytes?);
        }
        let (mut archive, mut list) = (tar::Archive::new(&archive[..]), Vec::new());
        if let Some(mut file) = archive.entries().into_iter().flatten().flatten().next() {
            // The start of a longer list is better than none.
            let _ = Read::read_to_end(&mut file, &mut list);
        }
        Ok(String::from_utf8_lossy(&list).into_owned())
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// The IDs of `USER` or `USER:GROUP`, given the contents of `/etc/passwd` and `/etc/group`.
fn owner(user: &str, users: &str, groups: &str) -> (u32, u32) {
    let field = |list: &str, key: &str, index: usize| {
        let mut rows = list.lines().map(|line| Vec::from_iter(line.split(':')));
        let row = rows.find(|row| row.first() == Some(&key) || row.get(2) == Some(&key))?;
        row.get(index)?.parse().ok()
    };
    let id = |list, key: &str| key.parse().ok().or_else(|| field(list, key, 2));
    let (user, gid) = match user.split_once(':') {
        Some((user, group)) => (user, id(groups, group)),
        None => (user, field(users, user, 3)),
    };
    (id(users, user).unwrap_or(0), gid.unwrap_or(0))
}

/// A file without a name, which does not fill its disk.
struct Spool(File);

impl Spool {
    fn new(directory: &Path) -> Result<Self, CommandError> {
        tempfile::tempfile_in(directory)
            .map(Self)
            .map_err(CommandError::Spool)
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let disk = rustix::fs::fstatvfs(&self.0)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < DISK_RESERVE {
            return Err(io::Error::other(
                "the disk of the node's data directory is nearly full",
            ));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_the_user_of_the_container() {
        let (users, groups) = ("root:x:0:0::/:/bin/sh\nwww:x:33:34::/:\n", "staff:x:50:\n");
        for (user, ids) in [
            ("www", (33, 34)),
            ("33", (33, 34)),
            ("7", (7, 0)),
            ("7:8", (7, 8)),
            ("www:staff", (33, 50)),
        ] {
            assert_eq!(owner(user, users, groups), ids, "{user}");
        }
    }
}
