//! Copies and fills Podman's volumes in their directories.
//!
//! Podman's archives differ from Docker's. A download gives all files to root. An upload to `/` of a container that is
//! not running ignores its mounts, so the data would be deleted with the container.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::Containers;
use super::volumes::VOLUME_ROOT;
use crate::RuntimeError;

impl Containers {
    pub(super) async fn podman_directory(&self, volume: &str) -> Result<PathBuf, RuntimeError> {
        let directory = self.readable_volume(volume).await;
        directory.ok_or(RuntimeError::PodmanVolumeHidden)
    }
}

/// Copies all files of a volume, with their metadata, into an empty one.
pub(super) async fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(from.join(".")).arg(to);
    let output = cp.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let first = errors.lines().next();
    Err(io::Error::other(
        first.map_or_else(|| output.status.to_string(), str::to_owned),
    ))
}

/// Replaces a volume's directory by its only entry, the top-level directory of an unpacked archive. That keeps the owner
/// and mode of the archive's root.
pub(super) fn lift_archive_root(directory: &Path) -> io::Result<()> {
    let unpacked = directory.join(VOLUME_ROOT);
    // A symbolic link would make any directory of the machine the volume.
    if !fs::symlink_metadata(&unpacked)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let beside = directory.with_file_name(VOLUME_ROOT);
    fs::rename(unpacked, &beside)?;
    fs::rename(beside, directory)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn the_root_of_an_archive_becomes_the_volume() {
        let volume = tempfile::tempdir().unwrap();
        let data = volume.path().join("_data");
        fs::create_dir_all(data.join("volume/volume")).unwrap();
        fs::write(data.join("volume/volume/table"), "rows").unwrap();
        fs::set_permissions(data.join("volume"), fs::Permissions::from_mode(0o710)).unwrap();

        lift_archive_root(&data).unwrap();
        assert_eq!(
            fs::read_to_string(data.join("volume/table")).unwrap(),
            "rows"
        );
        assert_eq!(
            fs::metadata(&data).unwrap().permissions().mode() & 0o777,
            0o710
        );
    }

    #[test]
    fn a_link_does_not_become_the_volume() {
        let volume = tempfile::tempdir().unwrap();
        let data = volume.path().join("_data");
        fs::create_dir(&data).unwrap();
        symlink(volume.path(), data.join("volume")).unwrap();

        assert!(lift_archive_root(&data).is_err());
        assert!(fs::symlink_metadata(&data).unwrap().is_dir());
    }
}
