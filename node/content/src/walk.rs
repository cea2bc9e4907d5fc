//! Traversal of a directory tree that another process may be changing. Every step is relative to an open directory and
//! follows no symbolic link, so a task cannot redirect it to files outside its volume.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, openat, readlinkat};
use rustix::io::Errno;

use crate::ContentError;

/// Maximum nesting of directories. Each level holds a file descriptor.
const MAX_DEPTH: usize = 256;

/// Device and inode number.
pub(crate) type Inode = (u64, u64);

/// A directory, regular file or symbolic link.
pub(crate) struct Found<'a> {
    /// Relative to the root, and empty for the root itself.
    pub(crate) path: &'a Path,
    pub(crate) meta: Metadata,
    parent: &'a File,
    name: &'a OsStr,
}

impl Found<'_> {
    pub(crate) fn inode(&self) -> Inode {
        (self.meta.dev(), self.meta.ino())
    }

    /// Opens a file or directory. Fails with `NotFound` if it has been removed or replaced.
    pub(crate) fn open(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = open(self.parent, self.name, flags)?;
        let meta = file.metadata()?;
        if (meta.dev(), meta.ino()) != self.inode() || meta.file_type() != self.meta.file_type() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(file)
    }

    /// The target of a symbolic link.
    pub(crate) fn target(&self) -> io::Result<Vec<u8>> {
        match readlinkat(self.parent, self.name, Vec::new()) {
            Err(Errno::INVAL) => Err(io::ErrorKind::NotFound.into()),
            target => Ok(target?.into_bytes()),
        }
    }
}

fn open(parent: &File, name: &OsStr, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(parent, name, flags, Mode::empty()) {
        // A symbolic link or a socket has replaced it.
        Err(Errno::LOOP | Errno::NXIO) => Err(io::ErrorKind::NotFound.into()),
        file => Ok(file?.into()),
    }
}

/// Opens a file that an earlier traversal has found.
pub(crate) fn reopen(root: &Path, path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
    path.iter()
        .try_fold(File::open(root)?, |parent, name| open(&parent, name, flags))
}

/// Visits `root` and everything below it in name order, each directory before its entries. Sockets, pipes and devices
/// are skipped. Returns false if an entry disappeared during the traversal.
pub(crate) fn walk(
    root: &Path,
    visit: &mut dyn FnMut(&Found<'_>) -> io::Result<()>,
) -> Result<bool, ContentError> {
    let top = File::open(root).map_err(|error| ContentError::io("read", root, error))?;
    walk_from(root, &top, OsStr::new("."), visit)
}

/// Like [`walk`], but `root` may also be a file, or a symbolic link, which is not followed.
pub(crate) fn walk_any(
    root: &Path,
    visit: &mut dyn FnMut(&Found<'_>) -> io::Result<()>,
) -> Result<bool, ContentError> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    // The working directory may be closed to this user, and an absolute path does not need it.
    let start = if root.is_absolute() { "/" } else { "." };
    let start = rustix::fs::open(start, flags, Mode::empty());
    let start = start.map_err(|error| ContentError::io("read", root, error.into()))?;
    walk_from(root, &start.into(), root.as_os_str(), visit)
}

fn walk_from(
    root: &Path,
    parent: &File,
    name: &OsStr,
    visit: &mut dyn FnMut(&Found<'_>) -> io::Result<()>,
) -> Result<bool, ContentError> {
    let mut walk = Walk {
        root,
        visit,
        is_complete: true,
    };
    walk.entry(parent, name, Path::new(""), 0)?;
    Ok(walk.is_complete)
}

pub(crate) type Walker =
    fn(&Path, &mut dyn FnMut(&Found<'_>) -> io::Result<()>) -> Result<bool, ContentError>;

struct Walk<'a> {
    root: &'a Path,
    visit: &'a mut dyn FnMut(&Found<'_>) -> io::Result<()>,
    is_complete: bool,
}

impl Walk<'_> {
    fn entry(
        &mut self,
        parent: &File,
        name: &OsStr,
        path: &Path,
        depth: usize,
    ) -> Result<(), ContentError> {
        if depth > MAX_DEPTH {
            let problem = format!("directories are nested too deeply (maximum {MAX_DEPTH} levels)");
            return Err(ContentError::unfit(self.root.join(path), problem));
        }
        match self.visit(parent, name, path) {
            Ok(None) => {}
            Ok(Some((directory, names))) => {
                for name in &names {
                    let name = OsStr::from_bytes(name);
                    self.entry(&directory, name, &path.join(name), depth + 1)?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound && depth > 0 => {
                self.is_complete = false;
            }
            Err(error) => {
                let path = self.root.join(path);
                return Err(ContentError::from_io(
                    "read",
                    path.components().as_path(),
                    error,
                ));
            }
        }
        Ok(())
    }

    /// Visits one entry. For a directory, returns it with the names of its entries.
    fn visit(
        &mut self,
        parent: &File,
        name: &OsStr,
        path: &Path,
    ) -> io::Result<Option<(File, Vec<Vec<u8>>)>> {
        let found = Found {
            meta: open(parent, name, OFlags::PATH)?.metadata()?,
            path,
            parent,
            name,
        };
        if found.meta.is_dir() || found.meta.is_file() || found.meta.is_symlink() {
            (self.visit)(&found)?;
        }
        if !found.meta.is_dir() {
            return Ok(None);
        }
        let directory = found.open()?;
        let mut names = Vec::new();
        for entry in Dir::read_from(&directory)? {
            names.push(entry?.file_name().to_bytes().to_vec());
        }
        names.retain(|name| name != b"." && name != b"..");
        names.sort_unstable();
        Ok(Some((directory, names)))
    }
}
