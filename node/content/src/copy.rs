//! The two ends of `starling cp`, which exchange a tar archive and follow the path rules of `docker cp`.
//!
//! The archive of a source that has a [name](source_name) consists of one top member and the members below it. Any other
//! archive has the contents of a directory.

mod extract;
mod target;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::io::{self, Cursor, Read, Write};
use std::path::Path;

use crate::ContentError;
use crate::archive::archive_with;
use crate::member::{Attributes, END, Member, padding};
use crate::walk::walk_any;
pub use extract::extract;
pub use target::{PathKind, Target};

/// The name that a source gets in a directory. `None` if it stands for the contents of a directory, as `DIR/.` does.
pub fn source_name(source: &str) -> Option<&str> {
    let name = source.trim_end_matches('/').rsplit('/').next();
    name.filter(|name| !["", ".", ".."].contains(name))
}

/// Writes the archive of a file, a directory or a symbolic link.
pub fn pack(source: &str, follows_link: bool, to: &mut dyn Write) -> Result<(), ContentError> {
    let unreadable = |error| ContentError::io("read", source, error);
    let path = match follows_link {
        true => std::fs::canonicalize(source).map_err(unreadable)?,
        false => source.into(),
    };
    let meta = path.symlink_metadata().map_err(unreadable)?;
    if PathKind::of(&meta) == PathKind::Special && !meta.is_symlink() {
        return Err(ContentError::unfit(source, target::SPECIAL));
    }
    archive_with(walk_any, &path, source_name(source).unwrap_or("."), to)
}

/// Rewrites an archive so that a container runtime can unpack it in the directory of `target`, with the user and group
/// ID `owner`.
pub fn rewrite(
    from: &mut dyn Read,
    target: &Target,
    owner: (u32, u32),
    to: &mut dyn Write,
) -> Result<(), ContentError> {
    target.each_member(from, &mut |path, attributes, member, data| {
        let attributes = Attributes {
            uid: owner.0.into(),
            gid: owner.1.into(),
            ..attributes
        };
        to.write_all(&attributes.header(path, member)?)?;
        match member {
            Member::File(_) => io::copy(data, to).and_then(|len| to.write_all(padding(len))),
            _ => Ok(()),
        }
    })?;
    let finished = to.write_all(&END).and_then(|()| to.flush());
    finished.map_err(|error| ContentError::io("copy to", target.path(), error))
}

/// Reads the chunks that a function returns, until that returns `None`.
pub struct ChunkReader<F> {
    next: Option<F>,
    chunk: Cursor<Vec<u8>>,
}

impl<F: FnMut() -> io::Result<Option<Vec<u8>>>> ChunkReader<F> {
    pub fn new(next: F) -> Self {
        Self {
            next: Some(next),
            chunk: Cursor::default(),
        }
    }
}

impl<F: FnMut() -> io::Result<Option<Vec<u8>>>> Read for ChunkReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.chunk.read(buffer)?;
            let Some(next) = self
                .next
                .as_mut()
                .filter(|_| count == 0 && !buffer.is_empty())
            else {
                return Ok(count);
            };
            match next()? {
                Some(chunk) => self.chunk = Cursor::new(chunk),
                None => self.next = None,
            }
        }
    }
}

fn is_empty(path: &Path) -> bool {
    path.as_os_str().is_empty()
}
