//! The files of a directory content, each with its own chunks. Files can therefore be compared, merged and downloaded
//! one by one.

use std::io;
use std::path::Path;

use starling_sorted::SortedMap;
use starling_types::Digest;

use crate::extents::Extents;
use crate::listing::{self, Entry, Node};
use crate::member::{Attributes, END, Member, padding};
use crate::{CHUNK, Chunk, ContentError, Kind, List, MAX_LISTING, Store, digest};

/// A part of a content that is named by its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The chunk list.
    List(Digest),
    /// A chunk.
    Chunk(Digest),
}

impl Part {
    /// Whether `bytes` are this part.
    pub fn matches(self, bytes: &[u8]) -> bool {
        match self {
            Self::List(name) => List::name_of(bytes) == name,
            Self::Chunk(hash) => digest(bytes) == hash,
        }
    }

    /// Reads the part from a store.
    pub fn read(self, store: &Store) -> Result<Vec<u8>, ContentError> {
        match self {
            Self::List(name) => (store.list(name).map(|list| list.to_bytes()))
                .ok_or_else(|| ContentError::Missing(name.short())),
            Self::Chunk(hash) => store.get(hash),
        }
    }
}

/// A regular file in a directory content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeFile {
    /// The path, relative to the directory.
    pub path: String,
    /// The permissions.
    pub mode: u32,
    /// The file's data.
    pub chunks: Vec<Chunk>,
}

impl TreeFile {
    /// The size in bytes.
    pub fn size(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.len)).sum()
    }

    /// The bytes that precede and follow the file's data in a tar archive. `mtime` is in seconds since 1970.
    pub fn tar_frame(&self, mtime: u64) -> io::Result<(Vec<u8>, &'static [u8])> {
        let attributes = Attributes {
            mode: self.mode,
            mtime,
            ..Attributes::default()
        };
        let extents = Extents::dense(self.size());
        let header = attributes.header(Path::new(&self.path), Member::File(&extents))?;
        Ok((header, padding(self.size())))
    }
}

/// The last bytes of a tar archive.
pub const TAR_END: &[u8] = &END;

/// Lists the regular files of the directory content `name`. `read` must verify the parts that it returns, and `invalid`
/// converts the error for a malformed content.
pub async fn read_tree<E, F: Future<Output = Result<Vec<u8>, E>>>(
    name: Digest,
    read: impl Fn(Part) -> F,
    invalid: fn(ContentError) -> E,
) -> Result<Vec<TreeFile>, E> {
    let corrupt = || invalid(ContentError::Corrupt("the directory listing"));
    let list = List::read(&read(Part::List(name)).await?).map_err(invalid)?;
    let (head, mut rest) = list.chunks.split_at(list.head as usize);
    if list.bytes() - list.size() > MAX_LISTING as u64 {
        return Err(corrupt());
    }
    let mut bytes = Vec::new();
    for chunk in head {
        bytes.extend(read(Part::Chunk(chunk.hash)).await?);
    }
    let mut files = Vec::new();
    for Entry { path, node } in listing::read(&bytes).map_err(invalid)? {
        let Node::File(mode, size) = node else {
            continue;
        };
        let count = usize::try_from(size.div_ceil(CHUNK as u64)).unwrap_or(usize::MAX);
        let chunks = rest.split_off(..count).ok_or_else(corrupt)?.to_vec();
        let file = TreeFile { path, mode, chunks };
        if file.size() != size {
            return Err(corrupt());
        }
        files.push(file);
    }
    Ok(files)
}

/// Two tasks have different files with one path, or a file where the other has a directory.
#[derive(Debug, thiserror::Error)]
#[error("tasks {first} and {second} have different output files named `{}`", path.escape_debug())]
pub struct Collision {
    /// The path.
    pub path: String,
    /// Index of the task that has the path.
    pub first: u32,
    /// Index of the task whose file was not added.
    pub second: u32,
}

/// The output files of several tasks in one directory.
#[derive(Debug, Default)]
pub struct Merge {
    /// Each file with the index of its task.
    files: SortedMap<String, (TreeFile, u32)>,
}

impl Merge {
    /// Adds a file of the task `index`. Returns false if a file with this path and data is already present.
    pub fn add(&mut self, file: &TreeFile, index: u32) -> Result<bool, Collision> {
        let path = file.path.as_str();
        let known = self.files.get(path);
        if known.is_some_and(|(known, _)| known.chunks == file.chunks) {
            return Ok(false);
        }
        // `0` follows `/`, so the range has the paths below this one.
        let below = self.files.range(format!("{path}/")..format!("{path}0"));
        let parents = path.match_indices('/').map(|(at, _)| &path[..at]);
        let mut others = parents
            .chain([path])
            .filter_map(|path| Some((path, self.files.get(path)?.1)))
            .chain(below.map(|(_, (_, first))| (path, *first)));
        if let Some((path, first)) = others.next() {
            return Err(Collision {
                path: path.to_owned(),
                first,
                second: index,
            });
        }
        self.files.insert(path.to_owned(), (file.clone(), index));
        Ok(true)
    }

    /// Stores the directory as a content, and returns its name and size. The files' chunks must be in the store.
    pub fn keep_in(self, store: &Store) -> Result<(Digest, u64), ContentError> {
        let members = self.files.into_iter().map(|(path, (file, _))| {
            let node = Node::File(file.mode, file.size());
            (path, (node, file.chunks))
        });
        assemble(members.collect(), store)
    }
}

/// The entries of a directory by path, each with its chunks. Parent directories may be omitted.
pub(crate) type Members = SortedMap<String, (Node, Vec<Chunk>)>;

/// Stores the list and the listing of a directory. The name equals that of [`pack`](crate::pack()) for the same files.
pub(crate) fn assemble(mut members: Members, store: &Store) -> Result<(Digest, u64), ContentError> {
    for path in members.keys().cloned().collect::<Vec<_>>() {
        for (at, _) in path.match_indices('/') {
            let parent = members.entry(path[..at].to_owned());
            parent.or_insert_with(|| (Node::Folder(0o755), Vec::new()));
        }
    }
    let mut members: Vec<_> = members.into_iter().collect();
    members.sort_unstable_by(|(a, _), (b, _)| a.split('/').cmp(b.split('/')));
    let (entries, data): (Vec<Entry>, Vec<Vec<Chunk>>) = members
        .into_iter()
        .map(|(path, (node, chunks))| (Entry { path, node }, chunks))
        .unzip();
    listing::check(&entries)?;
    let bytes = listing::to_bytes(&entries);
    if bytes.len() > MAX_LISTING {
        let problem = "the directory listing is too large (maximum 16 MiB)";
        return Err(ContentError::unfit(".", problem));
    }
    let head = bytes.chunks(CHUNK).map(|part| Chunk {
        hash: digest(part),
        len: part.len() as u32,
    });
    let list = List {
        kind: Kind::Folder,
        head: head.len() as u32,
        chunks: head.chain(data.into_iter().flatten()).collect(),
    };
    let name = list.name();
    store.begin(name, &list.to_bytes())?;
    for part in bytes.chunks(CHUNK) {
        store.put(digest(part), part)?;
    }
    Ok((name, list.size()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::pack_files;

    /// Stores a directory, and reads its files back.
    pub(crate) fn tree(store: &Store, files: &[(&str, &[u8])]) -> (Digest, Vec<TreeFile>) {
        let files = files.iter();
        let files = files.map(|(path, data)| ((*path).to_owned(), 0o640, data.to_vec()));
        let packed = pack_files(&files.collect::<Vec<_>>()).unwrap();
        packed.keep_in(store).unwrap();
        let read = |part: Part| std::future::ready(part.read(store));
        let tree = std::pin::pin!(read_tree(packed.name(), read, |error| error));
        let Poll::Ready(files) = tree.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("the store is not asynchronous");
        };
        (packed.name(), files.unwrap())
    }

    #[test]
    fn merging_joins_directories_and_reports_collisions() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        let large = vec![7; CHUNK + 1];
        let all: [(&str, &[u8]); 4] = [("a/1", &large), ("a.b", b""), ("a/2", b"2"), ("z", b"z")];
        let mut merge = Merge::default();
        for (index, files) in [(0, &all[..3]), (1, &all[2..])] {
            for file in tree(&store, files).1 {
                let is_repeated = index == 1 && file.path == "a/2";
                assert_eq!(merge.add(&file, index).unwrap(), !is_repeated);
            }
        }
        for (path, at, first) in [("a/2", "a/2", 0), ("a", "a", 0), ("z/x", "z", 1)] {
            let files = tree(&store, &[(path, b"other")]).1;
            let collision = merge.add(&files[0], 2).unwrap_err();
            assert_eq!((&*collision.path, collision.first), (at, first));
        }
        let (name, size) = merge.keep_in(&store).unwrap();
        assert!(store.is_whole(name));
        assert_eq!((name, size), (tree(&store, &all).0, CHUNK as u64 + 3));
    }
}
