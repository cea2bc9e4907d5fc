//! Unpacks a copy on this machine.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{CWD, Mode, renameat};

use super::{PathKind, Target, is_empty};
use crate::member::{Attributes, Member};
use crate::normalize::MemberPaths;
use crate::{ContentError, beneath};

/// Unpacks the archive of the source `name` at `destination`, and follows no symbolic link below it. Nothing changes
/// until `from` has ended without an error. Each file is then replaced atomically.
pub fn extract(
    from: &mut dyn Read,
    destination: &str,
    name: Option<&str>,
) -> Result<(), ContentError> {
    let target = locate(Path::new(destination), name)?;
    let directory = &target.directory;
    let unwritable = |error| ContentError::io("write to", directory, error);
    let root = File::open(directory).map_err(unwritable)?;
    let staging = tempfile::Builder::new()
        .prefix(".starling-cp-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(directory);
    let staging = staging.map_err(|error| unwritable(error.kind().into()))?;
    // Staged files are numbered, so no path of the archive is used before all have been checked.
    let (mut files, mut directories) = (HashMap::<PathBuf, PathBuf>::new(), Vec::new());
    let paths = target.each_member(from, &mut |path, attributes, member, data| {
        let staged = staging.path().join(files.len().to_string());
        match member {
            Member::Directory => {
                directories.push((path.to_owned(), attributes));
                return Ok(());
            }
            Member::Symlink(link) => symlink(OsStr::from_bytes(link), &staged)?,
            Member::HardLink(first) => {
                fs::hard_link(files.get(first).ok_or(io::ErrorKind::NotFound)?, &staged)?;
            }
            Member::File(_) => {
                let mut file = File::create_new(&staged)?;
                io::copy(data, &mut file)?;
                apply(&attributes, &file)?;
            }
        }
        files.insert(path.to_owned(), staged);
        Ok(())
    })?;
    let existing = existing_paths(directory, &paths)?;
    directories.retain(|(path, _)| !existing.contains(&**path));
    let open = |path: &Path| beneath::walk(&root, path.iter(), Some(Mode::from_raw_mode(0o755)));
    let failed = |path: &Path, error| ContentError::io("create", directory.join(path), error);
    for (path, staged) in &files {
        let moved = open(path.parent().unwrap_or(path)).and_then(|parent| {
            Ok(renameat(
                CWD,
                staged,
                parent,
                path.file_name().unwrap_or_default(),
            )?)
        });
        moved.map_err(|error| failed(path, error))?;
    }
    // Innermost first and after their files, because a directory may be read-only.
    for (path, attributes) in directories.iter().rev() {
        let created = open(path).and_then(|directory| apply(attributes, &directory.into()));
        created.map_err(|error| failed(path, error))?;
    }
    Ok(())
}

fn locate(destination: &Path, name: Option<&str>) -> Result<Target, ContentError> {
    let failed = |error| ContentError::io("write to", destination, error);
    match fs::metadata(destination).map(|meta| PathKind::of(&meta)) {
        Ok(PathKind::File) if destination.is_symlink() => Target::new(
            &destination.canonicalize().map_err(failed)?,
            PathKind::File,
            name,
        ),
        Ok(kind) => Target::new(destination, kind, name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Target::new(destination, PathKind::Missing, name)
        }
        Err(error) => Err(failed(error)),
    }
}

/// The paths that exist in `directory`. Fails if one of them cannot be replaced or merged.
fn existing_paths<'a>(
    directory: &Path,
    paths: &'a MemberPaths,
) -> Result<HashSet<&'a Path>, ContentError> {
    let mut existing = HashSet::new();
    for (path, is_directory) in paths.iter().filter(|(path, _)| !is_empty(path)) {
        let full_path = directory.join(path);
        let Ok(meta) = full_path.symlink_metadata() else {
            continue;
        };
        let problem = match (is_directory, meta.is_dir()) {
            (true, false) => "it is not a directory, but the source has one there",
            (false, _) if !meta.is_file() && !meta.is_symlink() => {
                "it is not a file, but the source has one there"
            }
            _ => {
                existing.insert(path);
                continue;
            }
        };
        return Err(ContentError::unfit(full_path, problem));
    }
    Ok(existing)
}

fn apply(attributes: &Attributes, file: &File) -> io::Result<()> {
    let modified = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(attributes.mtime));
    modified.map_or(Ok(()), |time| file.set_modified(time))?;
    match file.set_permissions(Permissions::from_mode(attributes.mode)) {
        // FAT and some network file systems have no modes.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}
