//! Gives a process volume to an isolated project.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, Gid, Uid, chownat};
use rustix::io::Errno;

use crate::containers::mounts::{MAX_DEPTH, open, path_of};

/// Makes `user` the owner of a volume's files, and closes its directory to other users. An earlier task may still
/// change the volume, so no symbolic link in it is followed.
pub(super) fn take_over(volume: &Path, user: u32) -> io::Result<()> {
    let top = File::open(volume)?;
    let meta = top.metadata()?;
    if meta.uid() != user {
        give(&top, (meta.uid(), user), 0)?;
    }
    top.set_permissions(Permissions::from_mode(meta.mode() & 0o7770))
}

fn give(entry: &File, (before, user): (u32, u32), depth: usize) -> io::Result<()> {
    let meta = entry.metadata()?;
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "directories are nested more than {MAX_DEPTH} deep"
        )));
    }
    if meta.is_dir() {
        for child in fs::read_dir(path_of(entry))? {
            match open(entry, child?.file_name()) {
                Err(Errno::NOENT) => {}
                child => give(&child?, (before, user), depth + 1)?,
            }
        }
    } else if meta.nlink() > 1 && meta.uid() != before {
        // It may be a hard link to a file of the node.
        return Ok(());
    }
    // After the children, so that an interrupted run is repeated.
    let (uid, gid) = (Uid::from_raw(user), Gid::from_raw(user));
    Ok(chownat(
        entry,
        "",
        Some(uid),
        Some(gid),
        AtFlags::EMPTY_PATH,
    )?)
}
