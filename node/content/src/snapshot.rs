//! A point-in-time copy of a directory tree that is in use.
//!
//! The tree is read in passes, and each pass reads only the files that may have changed since the previous one. The
//! snapshot is consistent if nothing wrote to the tree during the last pass, or if that pass found no change. The
//! caller stops the writers for that pass only, and has the archive written after they have resumed.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use starling_types::Digest;

use crate::changes::{Changes, GRANULARITY, Stamp};
use crate::extents::Extents;
use crate::member::{Attributes, END, Member, padding};
use crate::staging::{IdleFiles, Staged, Staging, check};
use crate::walk::{Found, Inode, reopen, walk};
use crate::{ContentError, Import, List, Store};

/// Maximum number of files, directories and links. Each takes about 300 bytes of memory.
pub(crate) const MAX_MEMBERS: usize = 4_000_000;
/// A file that has changed this recently is expected to change again.
const BUSY_PERIOD: Duration = Duration::from_mins(10);

/// How an archive represents the holes of sparse files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holes {
    /// As GNU sparse members.
    Keep,
    /// As zeros, because container runtimes reject sparse members. The store keeps one chunk of zeros.
    Fill,
}

/// The result of one pass. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pass {
    /// Nothing has changed since the previous pass.
    Unchanged,
    /// Files were read, and no concurrent write was seen.
    Updated,
    /// Something wrote to the tree during the pass.
    Disturbed,
}

/// An unfinished copy of a directory tree. Dropping it releases all temporary storage.
#[derive(Debug)]
pub struct Snapshot {
    store: Store,
    root: PathBuf,
    /// The name of the root in the archive.
    top: &'static str,
    holes: Holes,
    changes: Changes,
    staging: Staging,
    /// In archive order.
    paths: Vec<(PathBuf, Inode)>,
    /// By inode, so that a renamed file is not copied again.
    nodes: HashMap<Inode, Node>,
    passes: u32,
}

#[derive(Debug)]
struct Node {
    stamp: Stamp,
    /// Whether an equal stamp proves that nothing has changed.
    is_reliable: bool,
    /// The last pass that found it.
    pass: u32,
    /// Whether it is a file with several names.
    has_links: bool,
    attributes: Attributes,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Directory,
    Symlink(Vec<u8>),
    File(Staged),
}

/// Makes the headers of one archive, in its order.
struct Headers {
    top: &'static str,
    holes: Holes,
    /// The first names of the files that have several.
    first_names: HashMap<Inode, PathBuf>,
}

impl Headers {
    /// The header of the next member, and the size of its data if it is a regular file.
    fn next(
        &mut self,
        path: &Path,
        inode: Inode,
        node: &Node,
    ) -> io::Result<(Vec<u8>, Option<u64>)> {
        let name = Path::new(self.top).join(path);
        let header = |member: Member<'_>| node.attributes.header(&name, member);
        let staged = match &node.body {
            Body::Directory => return Ok((header(Member::Directory)?, None)),
            Body::Symlink(target) => return Ok((header(Member::Symlink(target))?, None)),
            Body::File(staged) => staged,
        };
        if let Some(first) = self.first_names.get(&inode) {
            return Ok((header(Member::HardLink(first))?, None));
        }
        if node.has_links {
            self.first_names.insert(inode, name.clone());
        }
        let extents = match self.holes {
            Holes::Keep => staged.extents.clone(),
            Holes::Fill => Extents::dense(staged.extents.len),
        };
        Ok((header(Member::File(&extents))?, Some(extents.bytes())))
    }
}

impl Snapshot {
    /// Starts an empty snapshot of `root`, which its archive calls `top`. Setting `cancelled` makes a call that is in progress fail promptly.
    pub fn new(
        store: &Store,
        root: &Path,
        top: &'static str,
        holes: Holes,
        cancelled: Arc<AtomicBool>,
    ) -> Result<Self, ContentError> {
        let open = || {
            Ok(Self {
                changes: Changes::of(File::open(root)?)?,
                staging: Staging::new(store, File::open(root)?, holes, cancelled)?,
                store: store.clone(),
                root: root.to_owned(),
                top,
                holes,
                paths: Vec::new(),
                nodes: HashMap::new(),
                passes: 0,
            })
        };
        open().map_err(|error| ContentError::from_io("read", root, error))
    }

    /// Call this before the first pass. Unless the files are stored, the snapshot ends with [`Self::stream`].
    pub const fn set_idle_files(&mut self, idle: IdleFiles) {
        self.staging.idle = idle;
    }

    /// Reads what has changed since the previous pass. With `is_frozen`, writers are waiting, so work that only
    /// shortens later passes is skipped.
    pub fn update(&mut self, is_frozen: bool) -> Result<Pass, ContentError> {
        let root = self.root.clone();
        if !is_frozen {
            self.staging.release_retired();
        }
        let begun = self.changes.begin_pass();
        begun.map_err(|error| ContentError::io("flush", &root, error))?;
        self.passes += 1;
        let start = SystemTime::now();
        let (mut paths, mut pass) = (Vec::new(), Pass::Unchanged);
        self.staging.is_drafting = self.passes == 1 && self.staging.idle == IdleFiles::Stored;
        let mut headers = self.headers();
        let is_complete = walk(&root, &mut |found| {
            check(&self.staging.cancelled)?;
            if paths.len() >= MAX_MEMBERS {
                let problem = format!("too many files (maximum {MAX_MEMBERS})");
                return Err(ContentError::unfit(&root, problem).into());
            }
            pass = pass.max(self.visit(found, start, is_frozen)?);
            if self.staging.is_drafting {
                self.add_to_draft(found, &mut headers)?;
            }
            paths.push((found.path.to_owned(), found.inode()));
            Ok(())
        })?;
        self.staging.close_draft()?;
        if !is_complete {
            pass = Pass::Disturbed;
        } else if paths != self.paths {
            pass = pass.max(Pass::Updated);
        }
        self.paths = paths;
        if !is_frozen {
            self.nodes.retain(|_, node| node.pass == self.passes);
        }
        Ok(pass)
    }

    fn headers(&self) -> Headers {
        Headers {
            top: self.top,
            holes: self.holes,
            first_names: HashMap::new(),
        }
    }

    fn add_to_draft(&mut self, found: &Found<'_>, headers: &mut Headers) -> io::Result<()> {
        let Some(node) = self.nodes.get_mut(&found.inode()) else {
            return Ok(());
        };
        let (header, size) = headers.next(found.path, found.inode(), node)?;
        let data = match &mut node.body {
            Body::File(staged) if size.is_some() => Some(staged),
            _ => None,
        };
        Ok(self
            .staging
            .add_to_draft(&header, size.unwrap_or(0), data)?)
    }

    fn visit(&mut self, found: &Found<'_>, start: SystemTime, is_frozen: bool) -> io::Result<Pass> {
        let (meta, stamp) = (&found.meta, Stamp::of(&found.meta));
        if let Some(node) = self.nodes.get_mut(&found.inode()) {
            // Another name of a file that this pass has read, or a file that moved ahead of the traversal.
            let is_known = node.pass == self.passes;
            if is_known && node.stamp != stamp {
                return Ok(Pass::Disturbed);
            }
            if is_known || (node.is_reliable && node.stamp == stamp) {
                node.pass = self.passes;
                return Ok(Pass::Unchanged);
            }
        }
        let file = (!meta.is_symlink()).then(|| found.open()).transpose()?;
        let mut is_reliable = stamp.is_older(GRANULARITY, start);
        let body = match &file {
            None => Body::Symlink(found.target()?),
            Some(_) if meta.is_dir() => Body::Directory,
            Some(file) => {
                is_reliable = self.changes.is_reliable(file, meta, !is_frozen)?;
                let previous = match self.nodes.remove(&found.inode()).map(|node| node.body) {
                    Some(Body::File(staged)) => Some(staged),
                    _ => None,
                };
                let is_busy = !is_reliable || !stamp.is_older(BUSY_PERIOD, start);
                Body::File(
                    self.staging
                        .read(file, meta.len(), (is_busy, is_reliable), previous)?,
                )
            }
        };
        let node = Node {
            attributes: Attributes::of(meta, file.as_ref())?,
            pass: self.passes,
            has_links: meta.is_file() && meta.nlink() > 1,
            stamp,
            is_reliable,
            body,
        };
        self.nodes.insert(found.inode(), node);
        let after = file.map(|file| file.metadata()).transpose()?;
        let is_disturbed = after.is_some_and(|after| Stamp::of(&after) != stamp)
            || (start < stamp.ctime && stamp.ctime <= SystemTime::now());
        Ok(if is_disturbed {
            Pass::Disturbed
        } else {
            Pass::Updated
        })
    }

    /// Writes the state of the last pass to the store, as a tar archive.
    pub fn finish(mut self) -> Result<(Digest, List), ContentError> {
        self.staging.release_retired();
        let mut archive = Import::manual(&self.store);
        let mut draft = self.staging.draft_reader();
        self.write(
            &mut archive,
            |to, header, size| Ok(to.begin_member(header, size)?),
            |_, _, staged, to| self.staging.write(staged, &mut draft, to),
        )?;
        archive.finish()
    }

    /// Writes the same archive without the store. The cause of an error has the kind `ResourceBusy` if a file that was
    /// left in place has changed.
    pub fn stream<W: Write>(mut self, mut to: W) -> Result<(), ContentError> {
        self.staging.release_retired();
        let begin = |to: &mut W, header: &[u8], _| to.write_all(header);
        self.write(&mut to, begin, |(path, inode), node, staged, to| {
            if !staged.is_in_place() {
                return self.staging.stream(staged, None, to);
            }
            let changed = || {
                io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    "it has changed since the snapshot",
                )
            };
            let verify = |file: &File| {
                let meta = file.metadata()?;
                ((meta.dev(), meta.ino()) == *inode && Stamp::of(&meta) == node.stamp)
                    .then_some(())
                    .ok_or_else(changed)
            };
            let file = reopen(&self.root, path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => changed(),
                _ => error,
            })?;
            verify(&file)?;
            self.staging.stream(staged, Some(&file), to)?;
            verify(&file)
        })
    }

    /// Writes an archive. `begin` writes each header, given the size of the data, and `data` writes the data of each file.
    fn write<W: Write>(
        &self,
        to: &mut W,
        begin: impl Fn(&mut W, &[u8], u64) -> io::Result<()>,
        mut data: impl FnMut(&(PathBuf, Inode), &Node, &Staged, &mut W) -> io::Result<()>,
    ) -> Result<(), ContentError> {
        let mut headers = self.headers();
        for found @ (path, inode) in &self.paths {
            let Some(node) = self.nodes.get(inode) else {
                continue;
            };
            let written = check(&self.staging.cancelled).and_then(|()| {
                let (header, size) = headers.next(path, *inode, node)?;
                begin(to, &header, size.unwrap_or(0))?;
                if let (Some(size), Body::File(staged)) = (size, &node.body) {
                    data(found, node, staged, to)?;
                    to.write_all(padding(size))?;
                }
                Ok(())
            });
            written.map_err(|error| ContentError::from_io("pack", self.root.join(path), error))?;
        }
        to.write_all(&END)
            .and_then(|()| to.flush())
            .map_err(|error| ContentError::from_io("pack", &self.root, error))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn a_stream_equals_the_stored_archive_and_detects_a_change_in_place() {
        let [dir, cache] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for (name, len) in [("small", 10), ("medium", 100_000), ("large", 3 << 20)] {
            std::fs::write(
                dir.path().join(name),
                Vec::from_iter((0..len).map(|at| (at % 251) as u8)),
            )
            .unwrap();
        }
        let sparse = File::create(dir.path().join("sparse")).unwrap();
        sparse.write_all_at(b"middle", 5 << 20).unwrap();
        sparse.set_len(9 << 20).unwrap();
        let snapshot = |bound, holes, idle| {
            let store = Store::open(&cache.path().join(format!("{bound}")), bound).unwrap();
            let mut snapshot =
                Snapshot::new(&store, dir.path(), "v", holes, Arc::default()).unwrap();
            snapshot.set_idle_files(idle);
            snapshot.update(false).unwrap();
            // The files are too new to count as idle.
            for (path, inode) in snapshot.paths.iter().filter(|_| idle == IdleFiles::InPlace) {
                if let Body::File(staged) = &mut snapshot.nodes.get_mut(inode).unwrap().body {
                    let file = reopen(dir.path(), path).unwrap();
                    *staged = snapshot
                        .staging
                        .read(&file, staged.extents.len, (false, true), None)
                        .unwrap();
                }
            }
            (store, snapshot)
        };
        for holes in [Holes::Keep, Holes::Fill] {
            let (store, stored) = snapshot(1 << 30, holes, IdleFiles::Stored);
            let expected = Vec::from_iter(
                stored
                    .finish()
                    .unwrap()
                    .1
                    .chunks
                    .iter()
                    .flat_map(|it| store.get(it.hash).unwrap()),
            );
            for idle in [IdleFiles::InPlace, IdleFiles::Copied] {
                let mut bytes = Vec::new();
                snapshot(0, holes, idle).1.stream(&mut bytes).unwrap();
                assert!(bytes == expected, "{holes:?} {idle:?}");
            }
        }
        let [in_place, copied] =
            [IdleFiles::InPlace, IdleFiles::Copied].map(|it| snapshot(0, Holes::Keep, it).1);
        sparse.set_len(10 << 20).unwrap();
        let error = in_place.stream(io::sink()).unwrap_err();
        assert!(
            matches!(error, ContentError::Io { source, .. } if source.kind() == io::ErrorKind::ResourceBusy)
        );
        copied.stream(io::sink()).unwrap();
    }
}
