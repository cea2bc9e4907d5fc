//! Content on disk: lists and chunks, each in a file named by its hash.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use starling_sorted::SortedSet;
use starling_types::Digest;

use crate::ContentError;
use crate::index::Index;
use crate::list::{Chunk, List, MAX_LIST, digest};

const LISTS: &str = "lists";
const CHUNKS: &str = "chunks";
/// Files that are being written.
const PART: &str = "part";
/// Disk space that is left free for the node's own records, in bytes.
const DISK_RESERVE: u64 = 64 << 20;

/// The content store of one node. Clones share the same store.
#[derive(Clone, Debug)]
pub struct Store {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    bound: u64,
    /// Returns the free space of a directory's file system, in bytes.
    left: fn(&Path) -> io::Result<u64>,
    index: Mutex<Index>,
    next_part: AtomicU64,
    /// Locked while an assembled file is created or removed.
    whole: Mutex<()>,
    /// Whether task directories can be overlay mounts.
    can_mount: AtomicBool,
}

/// A guard that protects a content from eviction until it is dropped.
#[derive(Debug)]
pub struct Hold {
    shared: Arc<Shared>,
    name: Digest,
    is_transient: bool,
    /// Whether the content is removed with its last hold.
    is_excerpt: bool,
}

impl Hold {
    /// The name of the content.
    pub const fn name(&self) -> Digest {
        self.name
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut index = self.shared.index();
        index.hold(self.name, false);
        if (self.is_excerpt && !index.is_held(self.name)) || index.is_garbage(self.name) {
            self.shared.remove(&mut index, self.name);
        } else if self.is_transient {
            index.expire(self.name, SystemTime::now());
        }
    }
}

impl Shared {
    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    fn list_path(&self, name: Digest) -> PathBuf {
        self.dir.join(LISTS).join(name.to_string())
    }

    fn chunk_path(&self, hash: Digest) -> PathBuf {
        let name = hash.to_string();
        self.dir.join(CHUNKS).join(&name[..2]).join(&name)
    }

    fn part_path(&self) -> PathBuf {
        let number = self.next_part.fetch_add(1, Ordering::Relaxed);
        self.dir.join(PART).join(number.to_string())
    }

    /// Writes a file atomically.
    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), ContentError> {
        let part = self.part_path();
        let written = File::create(&part).and_then(|mut file| file.write_all(bytes));
        let moved = written.and_then(|()| match fs::rename(&part, path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(path.parent().unwrap_or(&self.dir))?;
                fs::rename(&part, path)
            }
            other => other,
        });
        moved.map_err(|error| {
            let _ = fs::remove_file(&part);
            ContentError::io("write", path, error)
        })
    }

    /// Evicts unused contents until `needs` more bytes fit within the size limit and on the disk.
    fn evict_for(&self, index: &mut Index, needs: u64) -> Result<(), ContentError> {
        let left = (self.left)(&self.dir)
            .map_err(|error| ContentError::io("read the free space of", &self.dir, error))?;
        let mut free = left.saturating_sub(DISK_RESERVE);
        loop {
            let fits = index.bytes + needs <= self.bound;
            if fits && needs <= free {
                return Ok(());
            }
            let Some(name) = index.eviction_candidate(SystemTime::now()) else {
                return Err(match fits {
                    true => ContentError::DiskFull { needs, free },
                    false => ContentError::Full {
                        needs,
                        used: index.bytes,
                        bound: self.bound,
                    },
                });
            };
            let before = index.bytes;
            self.remove(index, name);
            // The file system may report freed space with a delay.
            free += before - index.bytes;
        }
    }

    fn remove(&self, index: &mut Index, name: Digest) {
        // Remove the list first: unreferenced chunks are deleted at the next start.
        let _ = fs::remove_file(self.list_path(name));
        for hash in index.remove(name) {
            let _ = fs::remove_file(self.chunk_path(hash));
        }
    }
}

fn free_disk_space(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

impl Store {
    /// Opens the store in `dir`, creating the directory if needed. `bound` limits the total size of chunks, in bytes.
    pub fn open(dir: &Path, bound: u64) -> Result<Self, ContentError> {
        Self::open_on(dir, bound, free_disk_space)
    }

    fn open_on(
        dir: &Path,
        bound: u64,
        left: fn(&Path) -> io::Result<u64>,
    ) -> Result<Self, ContentError> {
        let shared = Shared {
            dir: dir.to_owned(),
            bound,
            left,
            index: Mutex::default(),
            next_part: AtomicU64::new(0),
            whole: Mutex::default(),
            can_mount: AtomicBool::new(crate::overlay::is_supported()),
        };
        let _ = fs::remove_dir_all(dir.join(PART));
        for part in [LISTS, CHUNKS, PART] {
            let path = dir.join(part);
            fs::create_dir_all(&path).map_err(|error| ContentError::io("create", &path, error))?;
        }
        let store = Self {
            shared: Arc::new(shared),
        };
        store.load_index()?;
        Ok(store)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.shared.dir
    }

    pub(crate) fn can_mount(&self) -> &AtomicBool {
        &self.shared.can_mount
    }

    pub(crate) fn lock_assembled(&self) -> MutexGuard<'_, ()> {
        self.shared.whole.lock()
    }

    /// Builds the index from the disk. Deletes corrupt lists, truncated chunks and unreferenced chunks.
    fn load_index(&self) -> Result<(), ContentError> {
        let shared = &*self.shared;
        let mut index = shared.index();
        let lists = shared.dir.join(LISTS);
        let read = |error| ContentError::io("read", &lists, error);
        for entry in fs::read_dir(&lists).map_err(read)?.flatten() {
            let name = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            let bytes = fs::read(entry.path()).unwrap_or_default();
            let list = List::read(&bytes).ok();
            match (name, list) {
                (Some(name), Some(list)) if List::name_of(&bytes) == name => {
                    let used = entry.metadata().and_then(|meta| meta.modified());
                    let used = used.unwrap_or(SystemTime::UNIX_EPOCH);
                    index.add(name, Arc::new(list), used, |_| false);
                }
                _ => drop(fs::remove_file(entry.path())),
            }
        }
        let directories = fs::read_dir(shared.dir.join(CHUNKS)).map_err(read)?;
        for directory in directories.flatten() {
            for entry in fs::read_dir(directory.path())
                .into_iter()
                .flatten()
                .flatten()
            {
                let hash = entry
                    .file_name()
                    .to_str()
                    .and_then(|name| name.parse().ok());
                let known = hash.and_then(|hash: Digest| index.chunk(hash));
                let len = entry.metadata().map_or(0, |meta| meta.len());
                match (hash, known) {
                    (Some(hash), Some((wanted, _))) if u64::from(wanted) == len => {
                        index.set_stored(hash, true);
                    }
                    _ => drop(fs::remove_file(entry.path())),
                }
            }
        }
        // The size limit may have been lowered since the last start.
        let _ = shared.evict_for(&mut index, 0);
        Ok(())
    }

    /// Stores a content's list and returns the missing chunks. Fails if there is no space for them.
    pub fn begin(&self, name: Digest, bytes: &[u8]) -> Result<Vec<Chunk>, ContentError> {
        if bytes.len() > MAX_LIST || List::name_of(bytes) != name {
            return Err(ContentError::Corrupt("the chunk list"));
        }
        let list = List::read(bytes)?;
        let shared = &*self.shared;
        let mut index = shared.index();
        let now = SystemTime::now();
        if index.list(name).is_none() {
            shared.write(&shared.list_path(name), bytes)?;
            index.add(name, Arc::new(list), now, |_| false);
        }
        self.touch(&mut index, name);
        let missing = index.missing(name);
        let needs = missing.iter().map(|chunk| u64::from(chunk.len)).sum();
        if let Err(error) = shared.evict_for(&mut index, needs) {
            if !missing.is_empty() {
                shared.remove(&mut index, name);
            }
            return Err(error);
        }
        Ok(missing)
    }

    /// Evicts contents until `bytes` more bytes fit.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), ContentError> {
        let shared = &*self.shared;
        shared.evict_for(&mut shared.index(), bytes)
    }

    /// Registers a chunk of an import, whose list is not known yet, so that `put` accepts it.
    pub(crate) fn add_import_ref(&self, chunk: Chunk) {
        self.shared.index().add_import_ref(chunk);
    }

    /// Releases an import's reference to a chunk, and deletes the chunk if that was the last reference.
    pub(crate) fn release_import_ref(&self, hash: Digest) {
        let mut index = self.shared.index();
        if let Some(gone) = index.release_import_ref(hash) {
            let _ = fs::remove_file(self.shared.chunk_path(gone));
        }
    }

    /// Verifies and stores a chunk of a content whose list is stored.
    pub fn put(&self, hash: Digest, bytes: &[u8]) -> Result<(), ContentError> {
        let shared = &*self.shared;
        match shared.index().chunk(hash) {
            None => return Err(ContentError::Stray),
            Some((_, true)) => return Ok(()),
            Some((len, false)) if len as usize != bytes.len() => {
                return Err(ContentError::Corrupt("a chunk"));
            }
            Some(_) => {}
        }
        if digest(bytes) != hash {
            return Err(ContentError::Corrupt("a chunk"));
        }
        shared.evict_for(&mut shared.index(), bytes.len() as u64)?;
        shared.write(&shared.chunk_path(hash), bytes)?;
        let mut index = shared.index();
        match index.chunk(hash) {
            Some(_) => index.set_stored(hash, true),
            // The content was removed in the meantime.
            None => drop(fs::remove_file(shared.chunk_path(hash))),
        }
        Ok(())
    }

    /// Reads up to `limit` bytes of a chunk from `offset`. Only a read from the start verifies the chunk as [`Store::get`]
    /// does, so that sending a chunk in small parts hashes it once. The receiver must verify the whole.
    pub fn get_part(
        &self,
        hash: Digest,
        offset: u32,
        limit: usize,
    ) -> Result<Vec<u8>, ContentError> {
        if offset == 0 {
            let mut bytes = self.get(hash)?;
            bytes.truncate(limit);
            return Ok(bytes);
        }
        let path = self.shared.chunk_path(hash);
        let limit = limit.min(crate::CHUNK);
        let mut bytes = Vec::with_capacity(limit);
        let read = File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset.into()))?;
            file.take(limit as u64).read_to_end(&mut bytes)
        });
        read.map_err(|error| ContentError::io("read", &path, error))?;
        Ok(bytes)
    }

    /// Reads and verifies a chunk. A corrupt chunk is deleted and counts as missing from then on.
    pub fn get(&self, hash: Digest) -> Result<Vec<u8>, ContentError> {
        let shared = &*self.shared;
        let is_stored = shared
            .index()
            .chunk(hash)
            .is_some_and(|(_, is_stored)| is_stored);
        if !is_stored {
            return Err(ContentError::Missing(hash.short()));
        }
        let path = shared.chunk_path(hash);
        let bytes = fs::read(&path).map_err(|error| ContentError::io("read", &path, error));
        match bytes {
            Ok(bytes) if digest(&bytes) == hash => Ok(bytes),
            failed => {
                let mut index = shared.index();
                if index.chunk(hash).is_some_and(|(_, is_stored)| is_stored) {
                    let _ = fs::remove_file(&path);
                    index.set_stored(hash, false);
                }
                drop(index);
                failed?;
                Err(ContentError::Corrupt("a chunk on this node's disk"))
            }
        }
    }

    /// Returns a content's list, if it is stored.
    pub fn list(&self, name: Digest) -> Option<Arc<List>> {
        self.shared.index().list(name)
    }

    /// Whether all chunks of a content are stored.
    pub fn is_whole(&self, name: Digest) -> bool {
        self.shared.index().is_whole(name)
    }

    /// Whether a content is held, pinned, retained or was used recently, as opposed to being merely cached.
    pub fn is_in_use(&self, name: Digest) -> bool {
        self.shared.index().is_in_use(name, SystemTime::now())
    }

    /// Returns the missing chunks of a content.
    pub fn missing(&self, name: Digest) -> Vec<Chunk> {
        self.shared.index().missing(name)
    }

    /// Whether a chunk is stored.
    pub fn has(&self, hash: Digest) -> bool {
        self.shared
            .index()
            .chunk(hash)
            .is_some_and(|(_, is_stored)| is_stored)
    }

    /// Protects a content from eviction if its list is stored, and updates its last-use time.
    pub fn hold(&self, name: Digest) -> Hold {
        let mut index = self.shared.index();
        index.hold(name, true);
        self.touch(&mut index, name);
        Hold {
            shared: Arc::clone(&self.shared),
            name,
            is_transient: false,
            is_excerpt: false,
        }
    }

    /// Registers some chunks of a content as a content of their own, so that they can be fetched without the rest. The
    /// excerpt exists only while it is held. Its name differs from that of any stored list.
    pub fn excerpt(&self, list: List) -> Hold {
        let name = digest(&list.to_bytes());
        let mut index = self.shared.index();
        index.add(name, Arc::new(list), SystemTime::now(), |_| false);
        index.hold(name, true);
        Hold {
            shared: Arc::clone(&self.shared),
            name,
            is_transient: false,
            is_excerpt: true,
        }
    }

    /// As [`Store::hold`], but afterwards the content can be evicted at once unless it is pinned or held.
    pub fn hold_transient(&self, name: Digest) -> Hold {
        let mut hold = self.hold(name);
        hold.is_transient = true;
        hold
    }

    /// Creates a file without a name on the store's disk. It does not count against the bound.
    pub fn temporary_file(&self) -> io::Result<File> {
        let path = self.shared.part_path();
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        fs::remove_file(path).map(|()| file)
    }

    /// Whether the store's disk has that many bytes free, beyond the node's reserve.
    pub fn has_disk_space(&self, bytes: u64) -> bool {
        let left = (self.shared.left)(&self.shared.dir);
        left.is_ok_and(|left| left.saturating_sub(DISK_RESERVE) >= bytes)
    }

    /// Replaces the set of contents that jobs need. Pinned contents are not evicted.
    pub fn pin(&self, names: SortedSet<Digest>) {
        self.shared.index().pin(names);
    }

    /// Replaces the set of contents that are evicted only after all others.
    pub fn retain(&self, names: SortedSet<Digest>) {
        self.shared.index().retained = names;
    }

    /// Removes a content immediately.
    pub fn remove(&self, name: Digest) {
        let mut index = self.shared.index();
        self.shared.remove(&mut index, name);
    }

    /// Removes a content with its last hold, unless it is pinned or is used again.
    pub fn discard(&self, name: Digest) {
        let mut index = self.shared.index();
        index.set_discarded(name, true);
        if index.is_garbage(name) {
            self.shared.remove(&mut index, name);
        }
    }

    /// Whether a content is among those of the last call of [`Store::pin`].
    pub fn is_pinned(&self, name: Digest) -> bool {
        self.shared.index().is_pinned(name)
    }

    /// Evicts unused contents while the store is larger than the free space of its disk. Tasks write to that disk too, and
    /// cannot evict anything.
    pub fn leave_space(&self) {
        let shared = &*self.shared;
        let Ok(mut free) = (shared.left)(&shared.dir) else {
            return;
        };
        let mut index = shared.index();
        while index.bytes > free
            && let Some(name) = index.eviction_candidate(SystemTime::now())
            && !index.retained.contains(&name)
        {
            let before = index.bytes;
            shared.remove(&mut index, name);
            free += before - index.bytes;
        }
    }

    /// Returns the total size of the stored chunks and the size limit, in bytes.
    pub fn fill(&self) -> (u64, u64) {
        (self.shared.index().bytes, self.shared.bound)
    }

    /// Flushes the store to disk, so that everything stored so far survives a power failure.
    pub fn sync(&self) -> Result<(), ContentError> {
        let dir = &self.shared.dir;
        let failed = |error: io::Error| ContentError::io("sync", dir, error);
        let directory = File::open(dir).map_err(failed)?;
        rustix::fs::syncfs(&directory).map_err(|error| failed(error.into()))
    }

    /// Flushes one content to disk. Unlike [`Self::sync`], it does not wait for other programs' writes.
    pub fn flush(&self, name: Digest) -> Result<(), ContentError> {
        let shared = &*self.shared;
        let list = self.list(name);
        let chunks = list.iter().flat_map(|list| &list.chunks);
        let mut paths = SortedSet::new();
        for file in chunks
            .map(|chunk| shared.chunk_path(chunk.hash))
            .chain([shared.list_path(name)])
        {
            let ancestors = file
                .ancestors()
                .take_while(|it| it.starts_with(&shared.dir));
            paths.extend(ancestors.map(Path::to_owned));
        }
        paths.iter().try_for_each(|path| {
            let flushed = File::open(path).and_then(|file| file.sync_all());
            flushed.map_err(|error| ContentError::io("sync", path, error))
        })
    }

    fn touch(&self, index: &mut Index, name: Digest) {
        let now = SystemTime::now();
        index.used(name, now);
        index.set_discarded(name, false);
        // The list's mtime persists the last-use time. If setting it fails, the content may be evicted earlier.
        if let Ok(file) = File::options()
            .append(true)
            .open(self.shared.list_path(name))
        {
            let _ = file.set_modified(now);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::CHUNK;
    use crate::pack::{Packed, pack};

    fn packed(dir: &Path, name: &str, bytes: &[u8]) -> Packed {
        fs::write(dir.join(name), bytes).unwrap();
        pack(&dir.join(name)).unwrap()
    }

    fn put(store: &Store, packed: &Packed) -> Result<usize, ContentError> {
        let missing = store.begin(packed.name(), &packed.list.to_bytes())?;
        for chunk in &missing {
            let at = packed.list.chunks.iter().position(|c| c == chunk).unwrap();
            store.put(chunk.hash, &packed.chunk(at)?)?;
        }
        Ok(missing.len())
    }

    /// Moves the last-use time `hours` into the past.
    fn age(store: &Store, packed: &Packed, hours: u64) {
        let then = SystemTime::now() - Duration::from_secs(hours * 3600);
        store.shared.index().used(packed.name(), then);
    }

    #[test]
    fn a_chunk_is_read_in_parts_and_verified_with_the_first() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        let file = packed(files.path(), "file", b"0123456789");
        put(&store, &file).unwrap();
        let hash = file.list.chunks[0].hash;
        for (offset, part) in [(0, "0123"), (4, "4567"), (8, "89"), (u32::MAX, "")] {
            assert_eq!(store.get_part(hash, offset, 4).unwrap(), part.as_bytes());
        }
        fs::write(store.shared.chunk_path(hash), "012345678x").unwrap();
        assert!(store.get_part(hash, 0, 4).is_err() && !store.has(hash));
        assert!(store.get_part(hash, 4, 4).is_err());
    }

    #[test]
    fn shared_chunks_are_stored_once_and_survive_a_restart() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut bytes = vec![1; CHUNK];
        bytes.extend(vec![2; CHUNK]);
        let one = packed(files.path(), "one", &bytes);
        bytes.extend(b"more");
        let two = packed(files.path(), "two", &bytes);
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        assert_eq!(put(&store, &one).unwrap(), 2);
        assert_eq!(put(&store, &two).unwrap(), 1);
        assert_eq!(store.fill().0, 2 * CHUNK as u64 + 4);
        store.sync().unwrap();
        // An unreferenced chunk and a truncated one.
        let stray = store.shared.chunk_path(digest(b"stray"));
        fs::create_dir_all(stray.parent().unwrap()).unwrap();
        fs::write(&stray, "stray").unwrap();
        let short = store.shared.chunk_path(two.list.chunks[2].hash);
        fs::write(&short, "mo").unwrap();
        let again = Store::open(dir.path(), 1 << 30).unwrap();
        assert!(again.is_whole(one.name()) && !again.is_whole(two.name()));
        assert_eq!(again.missing(two.name()), [two.list.chunks[2]]);
        assert!(!stray.exists() && !short.exists());
        assert_eq!(put(&again, &two).unwrap(), 1);
        again.remove(one.name());
        assert!(again.is_whole(two.name()));
        again.remove(two.name());
        assert_eq!(again.fill().0, 0);
    }

    #[test]
    fn corrupt_chunks_are_rejected_on_write_and_deleted_on_read() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let one = packed(files.path(), "one", b"right");
        let store = Store::open(dir.path(), 1 << 20).unwrap();
        let [chunk] = store.begin(one.name(), &one.list.to_bytes()).unwrap()[..] else {
            panic!("one chunk");
        };
        assert!(matches!(
            store.put(chunk.hash, b"wrong"),
            Err(ContentError::Corrupt(_))
        ));
        assert!(matches!(
            store.put(digest(b"x"), b"x"),
            Err(ContentError::Stray)
        ));
        assert!(!store.is_whole(one.name()));
        store.put(chunk.hash, b"right").unwrap();
        assert_eq!(store.get(chunk.hash).unwrap(), b"right");
        fs::write(store.shared.chunk_path(chunk.hash), b"spoil").unwrap();
        assert!(matches!(
            store.get(chunk.hash),
            Err(ContentError::Corrupt(_))
        ));
        assert_eq!(store.missing(one.name()), [chunk]);
        assert_eq!(put(&store, &one).unwrap(), 1);
        assert!(store.is_whole(one.name()));
        let mut list = one.list.to_bytes();
        list[9] ^= 1;
        assert!(store.begin(one.name(), &list).is_err());
    }

    #[test]
    fn content_is_evicted_after_the_clock_is_set_back() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let [a, b] = [1, 2].map(|n| packed(files.path(), &n.to_string(), &[n; 600]));
        let store = Store::open(dir.path(), 1000).unwrap();
        put(&store, &a).unwrap();
        assert!(matches!(put(&store, &b), Err(ContentError::Full { .. })));
        let ahead = SystemTime::now() + Duration::from_secs(3600);
        store.shared.index().used(a.name(), ahead);
        put(&store, &b).unwrap();
        assert!(store.list(a.name()).is_none());
    }

    #[test]
    fn eviction_enforces_the_limit_and_skips_pinned_and_held_content() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let contents = [1, 2, 3, 4].map(|n| packed(files.path(), &n.to_string(), &[n; 400]));
        let [a, b, c, d] = &contents;
        let store = Store::open(dir.path(), 1000).unwrap();
        put(&store, a).unwrap();
        put(&store, b).unwrap();
        // Both were used too recently to be evicted.
        assert!(matches!(put(&store, c), Err(ContentError::Full { .. })));
        assert!(store.list(c.name()).is_none());
        age(&store, a, 2);
        age(&store, b, 1);
        store.pin([a.name()].into());
        put(&store, c).unwrap();
        assert!(store.is_whole(a.name()) && store.list(b.name()).is_none());
        age(&store, c, 1);
        let hold = store.hold(c.name());
        age(&store, c, 1);
        assert!(matches!(put(&store, d), Err(ContentError::Full { .. })));
        drop(hold);
        put(&store, d).unwrap();
        assert!(store.list(c.name()).is_none() && store.is_whole(a.name()));
        assert!(store.fill().0 <= 1000);
        let huge = packed(files.path(), "huge", &[9; 2000]);
        assert!(put(&store, &huge).is_err());
    }

    #[test]
    fn retained_content_is_evicted_last_and_an_excerpt_ends_with_its_holds() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b, c] = [1, 2, 3].map(|n| crate::pack_bytes(vec![n; 400]));
        let store = Store::open(dir.path(), 1000).unwrap();
        for (content, hours) in [(&a, 2), (&b, 1)] {
            put(&store, content).unwrap();
            age(&store, content, hours);
        }
        store.retain([a.name()].into());
        let [one, two, of_a] = [&c, &c, &a].map(|it| store.excerpt(it.list.clone()));
        store.put(c.list.chunks[0].hash, &[3; 400]).unwrap();
        drop((one, of_a));
        assert!(store.is_whole(two.name()) && store.is_whole(a.name()));
        drop(two);
        assert_eq!(store.fill().0, 400);
    }

    #[test]
    fn discarded_content_is_removed_once_nothing_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        let contents = [1, 2, 3, 4].map(|n| crate::pack_bytes(vec![n; 400]));
        for content in &contents {
            put(&store, content).unwrap();
        }
        let [unused, held, pinned, reused] = contents.map(|content| content.name());
        let holds = [store.hold(held), store.hold(reused)];
        store.pin([pinned].into());
        for name in [unused, held, pinned, reused] {
            store.discard(name);
        }
        assert!(!store.is_whole(unused) && store.is_whole(held));
        drop(store.hold(reused));
        drop(holds);
        assert!(!store.is_whole(held) && store.is_whole(pinned) && store.is_whole(reused));
    }

    #[test]
    fn unused_content_takes_at_most_half_of_the_available_space() {
        let dir = tempfile::tempdir().unwrap();
        let contents = [1, 2, 3, 4].map(|n| crate::pack_bytes(vec![n; 400]));
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        for content in &contents {
            put(&store, content).unwrap();
        }
        // A task has filled the disk. Opening evicts nothing, because the contents are recent.
        let store = Store::open_on(dir.path(), 1 << 30, |_| Ok(100)).unwrap();
        for (content, hours) in contents.iter().zip([4, 3, 2, 1]) {
            age(&store, content, hours);
        }
        store.pin([contents[0].name()].into());
        store.leave_space();
        let kept = contents.map(|content| store.is_whole(content.name()));
        assert_eq!(kept, [true, false, false, true]);
    }

    /// Free space of a simulated disk that has 1000 bytes beyond the reserve.
    fn small_disk(dir: &Path) -> io::Result<u64> {
        let mut used = 0;
        for directory in fs::read_dir(dir.join(CHUNKS))?.flatten() {
            for chunk in fs::read_dir(directory.path())?.flatten() {
                used += chunk.metadata()?.len();
            }
        }
        Ok(DISK_RESERVE + 1000 - used)
    }

    #[test]
    fn unused_content_is_evicted_when_the_disk_is_full() {
        let (dir, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let contents = [1, 2, 3].map(|n| packed(files.path(), &n.to_string(), &[n; 400]));
        let [a, b, c] = &contents;
        let store = Store::open_on(dir.path(), 1 << 30, small_disk).unwrap();
        put(&store, a).unwrap();
        put(&store, b).unwrap();
        let error = put(&store, c).unwrap_err();
        assert!(error.is_disk_full(), "{error}");
        age(&store, a, 1);
        put(&store, c).unwrap();
        assert!(store.list(a.name()).is_none() && store.is_whole(b.name()));
        // Space that was free at the start of a transfer may be taken by the time a chunk arrives.
        let late = packed(files.path(), "late", &[9; 150]);
        let [chunk] = store.begin(late.name(), &late.list.to_bytes()).unwrap()[..] else {
            panic!("one chunk");
        };
        let other = store.shared.chunk_path(digest(b"other"));
        fs::create_dir_all(other.parent().unwrap()).unwrap();
        fs::write(&other, [0; 100]).unwrap();
        let error = store.put(chunk.hash, &[9; 150]).unwrap_err();
        assert!(error.is_disk_full(), "{error}");
        age(&store, b, 1);
        store.put(chunk.hash, &[9; 150]).unwrap();
        assert!(store.is_whole(late.name()) && store.list(b.name()).is_none());
    }
}
