//! Packs files and directories as content. The data is read once to compute the hashes, and again for the chunks that
//! the receiver lacks.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use starling_sorted::{SortedMap, SortedSet};
use starling_spec::content::DEFAULT_MODE;
use starling_types::Digest;

use crate::expand::expand;
use crate::glob::Pattern;
use crate::items::MAX_ITEM_ENTRIES;
use crate::list::{CHUNK, Chunk, Kind, List, MAX_CHUNKS, digest};
use crate::listing::{self, Entry, Node};
use crate::{ContentError, MAX_ENTRIES, MAX_LISTING, Store, beneath};

/// A content and the location of its data.
#[derive(Debug)]
pub struct Packed {
    /// The chunk list.
    pub list: List,
    /// The permissions, if the content is a file.
    pub mode: u32,
    /// The directory that `files` are relative to.
    base: PathBuf,
    /// `None` if all data is in memory.
    root: Option<File>,
    /// Whether the user selected `files`, which may then be symbolic links.
    is_selection: bool,
    /// The chunks of a directory's listing, or all chunks if `root` is `None`.
    memory: Vec<Vec<u8>>,
    files: Vec<String>,
    /// The file index and byte offset of each chunk after the listing.
    origins: Vec<(u32, u64)>,
}

/// Packs a file or directory. `path` itself may be a symbolic link. Links inside a directory are preserved, and a link
/// that points outside it is an error.
pub fn pack(path: &Path) -> Result<Packed, ContentError> {
    let real = path
        .canonicalize()
        .map_err(|error| ContentError::io("read", path, error))?;
    let meta = fs::metadata(&real).map_err(|error| ContentError::io("read", path, error))?;
    if meta.is_dir() {
        let entries = walk(&real, &|_| true)?;
        return directory(&real, entries);
    }
    if !meta.is_file() {
        return Err(ContentError::unfit(path, "not a regular file or directory"));
    }
    let parent = real.parent().unwrap_or_else(|| Path::new("/"));
    let name = real.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| ContentError::unfit(path, "the name is not valid UTF-8"))?;
    let mut packed = Packed::begin(parent, Kind::File, meta.permissions().mode() & 0o777)?;
    packed.add(name.to_owned())?;
    Ok(packed)
}

/// Packs bytes as a file.
pub fn pack_bytes(bytes: Vec<u8>) -> Packed {
    let mut packed = Packed::empty(Kind::File, DEFAULT_MODE);
    packed.add_bytes(&bytes);
    packed
}

/// Packs a directory that has these files, each with its relative path, permissions and data.
pub fn pack_files(files: &[(String, u32, Vec<u8>)]) -> Result<Packed, ContentError> {
    let mut all = SortedMap::new();
    for (path, mode, bytes) in files {
        let parts: Vec<&str> = path.split('/').collect();
        for end in 1..parts.len() {
            all.entry(parts[..end].to_vec())
                .or_insert((Node::Folder(0o755), &[][..]));
        }
        if all
            .insert(parts, (Node::File(*mode, bytes.len() as u64), bytes))
            .is_some()
        {
            return Err(ContentError::unfit(path, "the path is listed twice"));
        }
    }
    let entry = |(parts, (node, _)): (&Vec<&str>, &(Node, _))| Entry {
        path: parts.join("/"),
        node: node.clone(),
    };
    let mut packed = Packed::empty(Kind::Folder, 0);
    packed.add_listing(&all.iter().map(entry).collect::<Vec<_>>())?;
    all.values().for_each(|(_, bytes)| packed.add_bytes(bytes));
    Ok(packed)
}

/// Packs the files of a directory that match one of the patterns, with their parent directories. All symbolic links are
/// omitted.
pub fn pack_matching(root: &Path, patterns: &[Pattern]) -> Result<Packed, ContentError> {
    let wanted = |path: &str| patterns.iter().any(|pattern| pattern.matches(path));
    let mut entries = walk(root, &wanted)?;
    entries.retain(|entry| !matches!(entry.node, Node::Link(_)));
    // Omit directories that contain no matching file.
    let mut kept: Vec<Entry> = Vec::new();
    for entry in entries.into_iter().rev() {
        let leads = |to: &Entry| {
            to.path
                .strip_prefix(entry.path.as_str())
                .is_some_and(|rest| rest.starts_with('/'))
        };
        if !matches!(entry.node, Node::Folder(_)) || kept.last().is_some_and(leads) {
            kept.push(entry);
        }
    }
    kept.reverse();
    directory(root, kept)
}

/// The paths of the regular files in a directory tree, in order. Empty if the tree cannot be listed.
pub(crate) fn file_names(root: &Path) -> Vec<String> {
    let entries = walk(root, &|_| true).unwrap_or_default().into_iter();
    let files = entries.filter(|entry| matches!(entry.node, Node::File(..)));
    files.map(|entry| entry.path).collect()
}

/// Packs the files that match a glob pattern as the items of a job, and returns their number. A relative pattern starts
/// at `beside`. Symbolic links are followed.
pub fn pack_glob(beside: &Path, glob: &str) -> Result<(Packed, u32), ContentError> {
    let (root, entries) = expand(beside, glob)?;
    let mut packed = Packed::begin(&root, Kind::Folder, 0)?;
    packed.is_selection = true;
    let packed = with_entries(packed, entries)?;
    let count = packed.files.len() as u32;
    Ok((packed, count))
}

fn directory(root: &Path, entries: Vec<Entry>) -> Result<Packed, ContentError> {
    with_entries(Packed::begin(root, Kind::Folder, 0)?, entries)
}

fn with_entries(mut packed: Packed, entries: Vec<Entry>) -> Result<Packed, ContentError> {
    packed.add_listing(&entries)?;
    for entry in entries {
        if let Node::File(_, size) = entry.node {
            let path = packed.base.join(&entry.path);
            if packed.add(entry.path)? != size {
                return Err(ContentError::unfit(
                    path,
                    "the file changed while it was being read",
                ));
            }
        }
    }
    Ok(packed)
}

/// Lists a directory tree, each entry after its parent. Only files that satisfy `wanted` are included.
fn walk(root: &Path, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<Entry>, ContentError> {
    let mut entries = Vec::new();
    let mut open = vec![String::new()];
    while let Some(directory) = open.pop() {
        let at = root.join(&directory);
        let read = |error| ContentError::io("read", &at, error);
        let mut names = Vec::new();
        for found in fs::read_dir(&at).map_err(read)? {
            let name = found.map_err(read)?.file_name();
            let name = name.to_str().ok_or_else(|| {
                ContentError::unfit(at.join(&name), "the name is not valid UTF-8")
            })?;
            names.push(name.to_owned());
        }
        names.sort_unstable();
        for name in names {
            let path = match directory.as_str() {
                "" => name,
                directory => format!("{directory}/{name}"),
            };
            let on_disk = root.join(&path);
            let read = |error| ContentError::io("read", &on_disk, error);
            let meta = fs::symlink_metadata(&on_disk).map_err(read)?;
            let mode = meta.permissions().mode() & 0o777;
            let node = if meta.is_dir() {
                open.push(path.clone());
                Node::Folder(mode)
            } else if !wanted(&path) {
                continue;
            } else if meta.is_file() {
                Node::File(mode, meta.len())
            } else if meta.is_symlink() {
                let target = fs::read_link(&on_disk).map_err(read)?;
                let target = target.to_str().ok_or_else(|| {
                    ContentError::unfit(&on_disk, "the symbolic link's target is not valid UTF-8")
                })?;
                Node::Link(target.to_owned())
            } else {
                // Sockets, pipes and devices have no data to transfer.
                continue;
            };
            if entries.len() >= MAX_ENTRIES {
                return Err(ContentError::unfit(
                    root,
                    format!("too many files, directories and links (maximum {MAX_ENTRIES})"),
                ));
            }
            entries.push(Entry { path, node });
        }
    }
    entries.sort_unstable_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
    Ok(entries)
}

impl Packed {
    pub(crate) fn is_empty_directory(&self) -> bool {
        self.list.kind == Kind::Folder && self.files.is_empty()
    }

    fn begin(base: &Path, kind: Kind, mode: u32) -> Result<Self, ContentError> {
        let root = File::open(base).map_err(|error| ContentError::io("open", base, error))?;
        Ok(Self {
            base: base.to_owned(),
            root: Some(root),
            ..Self::empty(kind, mode)
        })
    }

    const fn empty(kind: Kind, mode: u32) -> Self {
        Self {
            list: List {
                kind,
                head: 0,
                chunks: Vec::new(),
            },
            mode,
            base: PathBuf::new(),
            root: None,
            is_selection: false,
            memory: Vec::new(),
            files: Vec::new(),
            origins: Vec::new(),
        }
    }

    /// Adds chunks that stay in memory. They must precede all others.
    fn add_bytes(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(CHUNK) {
            self.list.chunks.push(Chunk {
                hash: digest(part),
                len: part.len() as u32,
            });
            self.memory.push(part.to_vec());
        }
    }

    /// Checks and adds the listing of a directory.
    fn add_listing(&mut self, entries: &[Entry]) -> Result<(), ContentError> {
        let checked = match self.is_selection {
            true => listing::check_at_most(entries, MAX_ITEM_ENTRIES),
            false => listing::check(entries),
        };
        checked.map_err(|error| match error {
            ContentError::Unfit { path, problem } => {
                ContentError::unfit(self.base.join(path), problem)
            }
            other => other,
        })?;
        let bytes = listing::to_bytes(entries);
        if bytes.len() > MAX_LISTING {
            return Err(ContentError::unfit(
                &self.base,
                "the directory listing is too large (maximum 16 MiB); use fewer or shorter paths",
            ));
        }
        self.add_bytes(&bytes);
        self.list.head = self.list.chunks.len() as u32;
        Ok(())
    }

    /// The name of the content.
    pub fn name(&self) -> Digest {
        self.list.name()
    }

    /// Writes the list and all missing chunks to a store.
    pub fn keep_in(&self, store: &Store) -> Result<(), ContentError> {
        let missing = store.begin(self.name(), &self.list.to_bytes())?;
        let missing: SortedSet<Digest> = missing.iter().map(|chunk| chunk.hash).collect();
        for (at, chunk) in self.list.chunks.iter().enumerate() {
            if missing.contains(&chunk.hash) {
                store.put(chunk.hash, &self.chunk(at)?)?;
            }
        }
        Ok(())
    }

    fn open(&self, path: &str) -> io::Result<File> {
        if self.is_selection {
            return File::open(self.base.join(path));
        }
        let root = self.root.as_ref().ok_or(io::ErrorKind::NotFound)?;
        beneath::open(root, path)
    }

    /// Adds a file's chunks, and returns its size.
    fn add(&mut self, path: String) -> Result<u64, ContentError> {
        let on_disk = self.base.join(&path);
        let read = |error| ContentError::io("read", &on_disk, error);
        let mut file = self.open(&path).map_err(read)?;
        let index = self.files.len() as u32;
        self.files.push(path);
        let mut buffer = vec![0; CHUNK];
        let mut offset = 0;
        loop {
            let count = fill(&mut file, &mut buffer).map_err(read)?;
            if count == 0 {
                return Ok(offset);
            }
            if self.list.chunks.len() >= MAX_CHUNKS {
                return Err(ContentError::unfit(
                    &self.base,
                    "too large (maximum 400 GiB)",
                ));
            }
            self.list.chunks.push(Chunk {
                hash: digest(&buffer[..count]),
                len: count as u32,
            });
            self.origins.push((index, offset));
            offset += count as u64;
            if count < CHUNK {
                return Ok(offset);
            }
        }
    }

    /// Reads the chunk at index `at` of the list. Fails if the file has changed since it was packed.
    pub fn chunk(&self, at: usize) -> Result<Vec<u8>, ContentError> {
        let chunk = self.list.chunks.get(at);
        let chunk = chunk.ok_or(ContentError::Corrupt("the chunk list"))?;
        if let Some(part) = self.memory.get(at) {
            return Ok(part.clone());
        }
        let (file, offset) = self.origins[at - self.memory.len()];
        let path = &self.files[file as usize];
        let mut bytes = vec![0; chunk.len as usize];
        self.open(path)
            .and_then(|file| file.read_exact_at(&mut bytes, offset))
            .map_err(|error| ContentError::io("read", self.base.join(path), error))?;
        if digest(&bytes) != chunk.hash {
            let path = self.base.join(path);
            return Err(ContentError::unfit(
                path,
                "the file changed while it was being read",
            ));
        }
        Ok(bytes)
    }
}

/// Reads until the buffer is full or the end of the file is reached.
fn fill(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
