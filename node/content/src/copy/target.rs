//! The path rules of a copy: where each member of its archive belongs.

use std::ffi::OsString;
use std::fs::Metadata;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use tar::EntryType;

use super::{is_empty, source_name};
use crate::ContentError;
use crate::extents::Extents;
use crate::member::{Attributes, Member, Xattrs};
use crate::normalize::{MemberPaths, attributes, each_entry, printable};

pub(super) const SPECIAL: &str = "it is neither a file nor a directory; use `-` for a tar stream, or `starling exec` for other data";

/// The kind of file at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathKind {
    Missing,
    Directory,
    File,
    Special,
}

impl PathKind {
    pub(super) fn of(meta: &Metadata) -> Self {
        match meta {
            _ if meta.is_dir() => Self::Directory,
            _ if meta.is_file() => Self::File,
            _ => Self::Special,
        }
    }
}

/// The place of a copy.
#[derive(Clone, Debug)]
pub struct Target {
    /// The directory in which the copy is made. It must exist.
    pub directory: PathBuf,
    /// The copy's name in it. Empty if it receives the contents of the source.
    name: PathBuf,
    /// Whether the archive has a top member, which gets that name.
    has_top: bool,
    /// The kind that the source must have.
    required: Option<PathKind>,
}

type Visit<'a> = dyn FnMut(&Path, Attributes, Member<'_>, &mut dyn Read) -> io::Result<()> + 'a;

impl Target {
    /// `kind` is that of `destination`, whose symbolic links are resolved. `name` is that of the source.
    pub fn new(
        destination: &Path,
        kind: PathKind,
        name: Option<&str>,
    ) -> Result<Self, ContentError> {
        let unfit = |problem| Err(ContentError::unfit(destination, problem));
        if name.is_some_and(|name| source_name(name) != Some(name)) {
            return unfit("the name of the source is invalid");
        }
        let text = destination.to_string_lossy();
        let required = match kind {
            PathKind::Special => return unfit(SPECIAL),
            PathKind::File if name.is_none() => {
                return unfit("it is a file, but the source is a directory");
            }
            PathKind::File => Some(PathKind::File),
            PathKind::Missing if text.ends_with('/') || text.ends_with("/.") => {
                Some(PathKind::Directory)
            }
            PathKind::Missing | PathKind::Directory => None,
        };
        let (directory, own_name) = match destination.parent().zip(destination.file_name()) {
            _ if kind == PathKind::Directory => (destination, name.unwrap_or_default().into()),
            Some((parent, name)) if is_empty(parent) => (Path::new("."), name.into()),
            Some((parent, name)) => (parent, name.into()),
            None => return unfit("no such directory"),
        };
        Ok(Self {
            directory: directory.to_owned(),
            name: own_name,
            has_top: name.is_some(),
            required,
        })
    }

    /// The path of the copy.
    pub fn path(&self) -> PathBuf {
        self.directory.join(&self.name).components().collect()
    }

    /// The path of a member below [`Self::directory`]. `top` is the name of the archive's top member, once it is known.
    fn rebase(&self, path: &Path, top: &mut Option<OsString>) -> io::Result<PathBuf> {
        let outside = || io::Error::other("its path or link target leaves the destination");
        let mut names = path.components().filter_map(|part| match part {
            Component::Normal(name) => Some(Ok(name)),
            Component::CurDir | Component::RootDir => None,
            Component::ParentDir | Component::Prefix(_) => Some(Err(outside())),
        });
        if self.has_top {
            let first = names.next().ok_or_else(outside)??;
            if top.get_or_insert_with(|| first.to_owned()) != first {
                return Err(outside());
            }
        }
        self.name.iter().map(Ok).chain(names).collect()
    }

    /// Visits the files, directories and links of an archive, with their paths below [`Self::directory`] and their data.
    /// They lose their set-ID bits and extended attributes. Returns all paths.
    pub(super) fn each_member(
        &self,
        from: &mut dyn Read,
        visit: &mut Visit<'_>,
    ) -> Result<MemberPaths, ContentError> {
        let (mut paths, mut top) = (MemberPaths::default(), None);
        let mut mismatch = None;
        let read = each_entry(from, &mut |entry, path| {
            let path = self.rebase(path, &mut top)?;
            let (link, extents) = (
                entry.link_name()?.unwrap_or_default().into_owned(),
                Extents::dense(entry.size()),
            );
            let linked;
            let member = match entry.header().entry_type() {
                EntryType::Directory if is_empty(&path) => return Ok(()),
                _ if is_empty(&path) => return Err(io::Error::other("it must be a directory")),
                EntryType::Directory => Member::Directory,
                EntryType::Symlink => Member::Symlink(link.as_os_str().as_encoded_bytes()),
                EntryType::Link => {
                    linked = self.rebase(&link, &mut top)?;
                    Member::HardLink(&linked)
                }
                EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                    Member::File(&extents)
                }
                EntryType::Fifo | EntryType::Char | EntryType::Block => return Ok(()),
                _ => return Err(io::Error::other("its type is not supported")),
            };
            let is_directory = path != self.name || matches!(member, Member::Directory);
            mismatch = match self.required {
                Some(PathKind::File) if is_directory => {
                    Some("it is a file, but the source is a directory")
                }
                Some(PathKind::Directory) if !is_directory => Some("no such directory"),
                _ => None,
            };
            mismatch.map_or(Ok(()), |problem| Err(io::Error::other(problem)))?;
            paths.add(&path, member)?;
            let attributes = attributes(entry)?;
            let attributes = Attributes {
                mode: attributes.mode & 0o1777,
                xattrs: Xattrs::default(),
                ..attributes
            };
            visit(&path, attributes, member, entry)
        });
        let problem = match (mismatch, read) {
            (Some(problem), _) => problem.to_owned(),
            (None, Err(error)) => format!("cannot unpack the archive: {}", printable(&error)),
            (None, Ok(_)) if self.has_top && paths.is_empty() => {
                "the source is neither a file nor a directory".to_owned()
            }
            (None, Ok(_)) => return Ok(paths),
        };
        Err(ContentError::unfit(self.path(), problem))
    }
}
