//! The in-memory index of a store's files.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use starling_sorted::{SortedMap, SortedSet};
use starling_types::Digest;

use crate::list::{Chunk, List};

/// A content is not evicted for this long after its last use, so that an upload is still present when its job arrives.
const EVICTION_DELAY: Duration = Duration::from_secs(600);

/// A content whose list is stored.
#[derive(Debug)]
struct ListEntry {
    list: Arc<List>,
    used: SystemTime,
    /// Number of missing chunks, counting repeated chunks each time.
    missing: usize,
    /// Number of active holds.
    holds: u32,
    /// Whether it is removed as soon as it is neither held nor pinned.
    is_discarded: bool,
}

/// A chunk that a stored list or an import refers to.
#[derive(Debug)]
struct ChunkEntry {
    len: u32,
    /// The contents that contain the chunk, once per occurrence.
    of: Vec<Digest>,
    /// Number of references from running imports, whose lists are not known yet.
    import_refs: u32,
    is_stored: bool,
}

/// The contents and chunks of a store.
#[derive(Debug, Default)]
pub(crate) struct Index {
    lists: SortedMap<Digest, ListEntry>,
    pieces: HashMap<Digest, ChunkEntry>,
    /// Total size of the stored chunks, in bytes.
    pub(crate) bytes: u64,
    /// Contents that jobs need.
    pinned: SortedSet<Digest>,
    /// Contents that are evicted last.
    pub(crate) retained: SortedSet<Digest>,
}

/// Whether `used` is at least `least` before `now`. A time that far in the future also counts, because it means that
/// the clock was set back.
pub(crate) fn is_idle(used: SystemTime, now: SystemTime, least: Duration) -> bool {
    match now.duration_since(used) {
        Ok(age) => age >= least,
        Err(ahead) => ahead.duration() >= least,
    }
}

impl Index {
    /// Adds a list. `is_stored` reports whether a chunk is already on disk. Returns false if the list was already
    /// indexed.
    pub(crate) fn add(
        &mut self,
        name: Digest,
        list: Arc<List>,
        used: SystemTime,
        is_stored: impl Fn(&Chunk) -> bool,
    ) -> bool {
        if let Some(entry) = self.lists.get_mut(&name) {
            entry.used = entry.used.max(used);
            return false;
        }
        let mut missing = 0;
        for chunk in &list.chunks {
            let bytes = &mut self.bytes;
            let piece = self.pieces.entry(chunk.hash).or_insert_with(|| {
                let is_stored = is_stored(chunk);
                *bytes += if is_stored { u64::from(chunk.len) } else { 0 };
                ChunkEntry {
                    len: chunk.len,
                    of: Vec::new(),
                    import_refs: 0,
                    is_stored,
                }
            });
            piece.of.push(name);
            missing += usize::from(!piece.is_stored);
        }
        let entry = ListEntry {
            list,
            used,
            missing,
            holds: 0,
            is_discarded: false,
        };
        self.lists.insert(name, entry);
        true
    }

    pub(crate) fn list(&self, name: Digest) -> Option<Arc<List>> {
        self.lists.get(&name).map(|entry| Arc::clone(&entry.list))
    }

    pub(crate) fn is_whole(&self, name: Digest) -> bool {
        self.lists
            .get(&name)
            .is_some_and(|entry| entry.missing == 0)
    }

    /// The missing chunks of a content, without duplicates.
    pub(crate) fn missing(&self, name: Digest) -> Vec<Chunk> {
        let Some(entry) = self.lists.get(&name).filter(|entry| entry.missing > 0) else {
            return Vec::new();
        };
        let mut seen = SortedSet::new();
        let lacks = |chunk: &&Chunk| self.pieces.get(&chunk.hash).is_none_or(|p| !p.is_stored);
        let chunks = entry.list.chunks.iter().filter(lacks);
        chunks
            .filter(|chunk| seen.insert(chunk.hash))
            .copied()
            .collect()
    }

    /// The length of a referenced chunk, and whether it is stored.
    pub(crate) fn chunk(&self, hash: Digest) -> Option<(u32, bool)> {
        self.pieces
            .get(&hash)
            .map(|piece| (piece.len, piece.is_stored))
    }

    /// Records that a chunk was stored or was found to be corrupt.
    pub(crate) fn set_stored(&mut self, hash: Digest, is_stored: bool) {
        let Some(piece) = self
            .pieces
            .get_mut(&hash)
            .filter(|piece| piece.is_stored != is_stored)
        else {
            return;
        };
        piece.is_stored = is_stored;
        let len = u64::from(piece.len);
        self.bytes = if is_stored {
            self.bytes + len
        } else {
            self.bytes - len
        };
        for name in &piece.of {
            if let Some(entry) = self.lists.get_mut(name) {
                entry.missing = if is_stored {
                    entry.missing - 1
                } else {
                    entry.missing + 1
                };
            }
        }
    }

    pub(crate) fn used(&mut self, name: Digest, now: SystemTime) {
        if let Some(entry) = self.lists.get_mut(&name) {
            entry.used = now;
        }
    }

    /// Ends the period after its last use in which a content is not evicted.
    pub(crate) fn expire(&mut self, name: Digest, now: SystemTime) {
        self.used(name, now.checked_sub(EVICTION_DELAY).unwrap_or(now));
    }

    pub(crate) fn set_discarded(&mut self, name: Digest, is_discarded: bool) {
        if let Some(entry) = self.lists.get_mut(&name) {
            entry.is_discarded = is_discarded;
        }
    }

    /// Whether a content was discarded, and nothing needs it any more.
    pub(crate) fn is_garbage(&self, name: Digest) -> bool {
        let entry = self.lists.get(&name);
        entry.is_some_and(|entry| entry.is_discarded && entry.holds == 0) && !self.is_pinned(name)
    }

    pub(crate) fn is_pinned(&self, name: Digest) -> bool {
        self.pinned.contains(&name)
    }

    pub(crate) fn hold(&mut self, name: Digest, more: bool) {
        if let Some(entry) = self.lists.get_mut(&name) {
            entry.holds = if more {
                entry.holds + 1
            } else {
                entry.holds.saturating_sub(1)
            };
        }
    }

    pub(crate) fn is_held(&self, name: Digest) -> bool {
        self.lists.get(&name).is_some_and(|entry| entry.holds > 0)
    }

    pub(crate) fn pin(&mut self, pinned: SortedSet<Digest>) {
        self.pinned = pinned;
    }

    fn is_evictable(&self, name: &Digest, entry: &ListEntry, now: SystemTime) -> bool {
        entry.holds == 0 && !self.pinned.contains(name) && is_idle(entry.used, now, EVICTION_DELAY)
    }

    pub(crate) fn is_in_use(&self, name: Digest, now: SystemTime) -> bool {
        let entry = self.lists.get(&name);
        entry.is_some_and(|it| !self.is_evictable(&name, it, now) || self.retained.contains(&name))
    }

    /// The least recently used content that is idle and neither held nor pinned.
    pub(crate) fn eviction_candidate(&self, now: SystemTime) -> Option<Digest> {
        let lists = self.lists.iter();
        let idle = lists.filter(|(name, entry)| self.is_evictable(name, entry, now));
        idle.min_by_key(|(name, entry)| (self.retained.contains(name), entry.used))
            .map(|(name, _)| *name)
    }

    /// Removes a content. Returns the stored chunks that are no longer referenced.
    pub(crate) fn remove(&mut self, name: Digest) -> Vec<Digest> {
        let Some(entry) = self.lists.remove(&name) else {
            return Vec::new();
        };
        let mut gone = Vec::new();
        for chunk in &entry.list.chunks {
            if let Some(piece) = self.pieces.get_mut(&chunk.hash) {
                piece.of.retain(|other| *other != name);
            }
            gone.extend(self.remove_unused(chunk.hash));
        }
        gone
    }

    /// Adds an import's reference to a chunk.
    pub(crate) fn add_import_ref(&mut self, chunk: Chunk) {
        let piece = self.pieces.entry(chunk.hash).or_insert_with(|| ChunkEntry {
            len: chunk.len,
            of: Vec::new(),
            import_refs: 0,
            is_stored: false,
        });
        piece.import_refs += 1;
    }

    /// Releases an import's reference. Returns the chunk if it is stored and no longer referenced.
    pub(crate) fn release_import_ref(&mut self, hash: Digest) -> Option<Digest> {
        if let Some(piece) = self.pieces.get_mut(&hash) {
            piece.import_refs = piece.import_refs.saturating_sub(1);
        }
        self.remove_unused(hash)
    }

    /// Removes a chunk if it is unreferenced. Returns the chunk if its file must be deleted.
    fn remove_unused(&mut self, hash: Digest) -> Option<Digest> {
        let piece = self.pieces.get(&hash)?;
        if !piece.of.is_empty() || piece.import_refs > 0 {
            return None;
        }
        let is_stored = piece.is_stored;
        if is_stored {
            self.bytes -= u64::from(piece.len);
        }
        self.pieces.remove(&hash);
        is_stored.then_some(hash)
    }
}
