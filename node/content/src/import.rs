//! Imports a byte stream that can be read only once. A tar archive is split at the start and end of the data of each
//! large member, so that two archives with a common layer share its chunks. Among small members the hash of a header
//! decides where it is split. A new member then changes one chunk, and does not shift all later ones.

use std::io;

use starling_types::Digest;

use crate::list::{CHUNK, Chunk, Kind, List, MAX_CHUNKS};
use crate::member::{BLOCK, padding};
use crate::{ContentError, Store, digest};

/// Minimum size of a member that gets its own chunks, in bytes.
pub(crate) const MIN_SPLIT_SIZE: u64 = 64 << 10;
/// Mean distance between two boundaries among small members, in bytes.
const SPACING: u64 = 128 << 10;
/// The distance doubles after this number of boundaries, so that the largest volumes stay within [`MAX_CHUNKS`].
const BOUNDARIES_PER_SPACING: u32 = 50_000;
/// Minimum size of a chunk that ends at such a boundary, in bytes. Many members can have equal headers.
const MIN_CHUNK: usize = 16 << 10;

/// Writes a stream to a store. Dropping an unfinished import removes the chunks that nothing else refers to.
#[derive(Debug)]
pub struct Import {
    store: Store,
    splitter: Splitter,
    chunks: Vec<Chunk>,
}

impl Import {
    /// Starts an import of approximately `about` bytes. Fails if there is no space for them.
    pub fn begin(store: &Store, about: u64) -> Result<Self, ContentError> {
        store.reserve(about)?;
        Ok(Self {
            store: store.clone(),
            splitter: Splitter::default(),
            chunks: Vec::new(),
        })
    }

    /// Starts an import whose caller decides where chunks end.
    pub(crate) fn manual(store: &Store) -> Self {
        Self {
            store: store.clone(),
            splitter: Splitter {
                at: Position::Unstructured,
                ..Splitter::default()
            },
            chunks: Vec::new(),
        }
    }

    /// Appends bytes to the stream.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        let mut full = Vec::new();
        self.splitter.push(bytes, &mut full);
        full.into_iter()
            .try_for_each(|chunk| self.append_bytes(&chunk))
    }

    /// Ends the stream, and returns the content's name and list.
    pub fn finish(mut self) -> Result<(Digest, List), ContentError> {
        self.cut()?;
        let list = List {
            kind: Kind::File,
            head: 0,
            chunks: self.chunks.clone(),
        };
        let bytes = list.to_bytes();
        let name = List::name_of(&bytes);
        self.store.begin(name, &bytes)?;
        Ok((name, list))
    }

    pub(crate) fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    /// The number of bytes in the current chunk.
    pub(crate) const fn buffered(&self) -> usize {
        self.splitter.buffer.len()
    }

    /// Appends the header of a member with `size` bytes of data, and ends the chunk if the header is a boundary.
    pub(crate) fn begin_member(&mut self, header: &[u8], size: u64) -> Result<(), ContentError> {
        self.push(header)?;
        if self.splitter.is_boundary(digest(header), size) {
            self.cut()?;
        }
        Ok(())
    }

    /// Ends the current chunk.
    pub(crate) fn cut(&mut self) -> Result<(), ContentError> {
        let rest = std::mem::take(&mut self.splitter.buffer);
        if rest.is_empty() {
            Ok(())
        } else {
            self.append_bytes(&rest)
        }
    }

    /// Appends bytes as one chunk. A chunk that is already stored takes no additional space.
    pub(crate) fn append_bytes(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        let chunk = Chunk {
            hash: digest(bytes),
            len: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
        };
        self.append(chunk)?;
        self.store.put(chunk.hash, bytes)
    }

    /// Appends `len` zeros as chunks of their own.
    pub(crate) fn append_zeros(&mut self, len: u64) -> Result<(), ContentError> {
        let (whole, rest) = (len / CHUNK as u64, (len % CHUNK as u64) as usize);
        if whole > 0 {
            self.append_bytes(&vec![0; CHUNK])?;
            let zeros = self.chunks[self.chunks.len() - 1];
            (1..whole).try_for_each(|_| self.append(zeros))?;
        }
        if rest == 0 {
            Ok(())
        } else {
            self.append_bytes(&vec![0; rest])
        }
    }

    /// Appends a chunk by reference.
    pub(crate) fn append(&mut self, chunk: Chunk) -> Result<(), ContentError> {
        if self.chunks.len() >= MAX_CHUNKS {
            return Err(ContentError::unfit("stream", "too large (maximum 400 GiB)"));
        }
        self.store.add_import_ref(chunk);
        self.chunks.push(chunk);
        Ok(())
    }
}

impl io::Write for Import {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        for chunk in &self.chunks {
            self.store.release_import_ref(chunk.hash);
        }
    }
}

/// Splits a stream into chunks.
#[derive(Debug, Default)]
struct Splitter {
    buffer: Vec<u8>,
    at: Position,
    /// The number of boundaries among small members so far.
    boundaries: u32,
}

/// The position of the next byte in a tar archive.
#[derive(Debug)]
enum Position {
    /// In a member's header, with the number of header bytes at the end of the buffer.
    Header(usize),
    /// In a member's data.
    Data {
        /// The remaining bytes.
        left: u64,
        /// The size of the data.
        size: u64,
    },
    /// In the padding, with the remaining bytes.
    Padding(usize),
    /// The stream is not parsed as an archive, and is split by size only.
    Unstructured,
}

impl Default for Position {
    fn default() -> Self {
        Self::Header(0)
    }
}

impl Splitter {
    /// Consumes bytes and appends completed chunks to `full`.
    fn push(&mut self, mut bytes: &[u8], full: &mut Vec<Vec<u8>>) {
        while !bytes.is_empty() {
            let room = CHUNK - self.buffer.len();
            let until = match self.at {
                Position::Header(have) => BLOCK - have,
                Position::Data { left, .. } => usize::try_from(left).unwrap_or(usize::MAX),
                Position::Padding(left) => left,
                Position::Unstructured => room,
            };
            let count = bytes.len().min(room).min(until);
            let (part, rest) = bytes.split_at(count);
            bytes = rest;
            self.buffer.extend_from_slice(part);
            let cut = self.advance(count);
            if cut || self.buffer.len() >= CHUNK {
                full.extend(
                    Some(std::mem::take(&mut self.buffer)).filter(|chunk| !chunk.is_empty()),
                );
            }
        }
    }

    /// Whether a chunk ends after a header with this hash. The probability is proportional to the member's size.
    fn is_boundary(&mut self, header: Digest, size: u64) -> bool {
        let spacing = SPACING << (self.boundaries / BOUNDARIES_PER_SPACING).min(4);
        let [a, b, c, ..] = header.0;
        let draw = u64::from(u32::from_le_bytes([a, b, c, 0])) % spacing;
        let is_boundary =
            self.buffer.len() >= MIN_CHUNK && draw < size.saturating_add(BLOCK as u64);
        self.boundaries += u32::from(is_boundary);
        is_boundary
    }

    /// Advances by `count` bytes. Returns whether a chunk ends there.
    fn advance(&mut self, count: usize) -> bool {
        match &mut self.at {
            Position::Unstructured => false,
            Position::Header(have) => {
                *have += count;
                if *have < BLOCK {
                    return false;
                }
                // A header that spans two chunks cannot be parsed, so the rest of the stream is split by size.
                let header = self
                    .buffer
                    .len()
                    .checked_sub(BLOCK)
                    .map(|at| &self.buffer[at..]);
                let Some((header, size)) = header.zip(header.and_then(size_of_member)) else {
                    self.at = Position::Unstructured;
                    return false;
                };
                let hash = digest(header);
                self.at = match size {
                    0 => Position::Header(0),
                    _ => Position::Data { left: size, size },
                };
                size >= MIN_SPLIT_SIZE || self.is_boundary(hash, size)
            }
            Position::Data { left, size } => {
                *left -= count as u64;
                if *left > 0 {
                    return false;
                }
                let size = *size;
                self.at = match padding(size).len() {
                    0 => Position::Header(0),
                    padding => Position::Padding(padding),
                };
                size >= MIN_SPLIT_SIZE
            }
            Position::Padding(left) => {
                *left -= count;
                if *left == 0 {
                    self.at = Position::Header(0);
                }
                false
            }
        }
    }
}

/// Parses the member size from a tar header. Returns `None` if the block is not a header.
fn size_of_member(header: &[u8]) -> Option<u64> {
    if header.iter().all(|byte| *byte == 0) {
        return Some(0);
    }
    if header.get(257..262)? != b"ustar" {
        return None;
    }
    let size = header.get(124..136)?;
    if let [0x80, rest @ ..] = size {
        // Base-256 encoding, for sizes of 8 GiB and more.
        let low = rest.last_chunk::<8>()?;
        return Some(u64::from_be_bytes(*low));
    }
    let digits = std::str::from_utf8(size).ok()?;
    u64::from_str_radix(digits.trim_matches(['\0', ' ']), 8).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(name: &str, data: &[u8]) -> Vec<u8> {
        let mut header = vec![0; BLOCK];
        header[..name.len()].copy_from_slice(name.as_bytes());
        header[124..135].copy_from_slice(format!("{:011o}", data.len()).as_bytes());
        header[257..262].copy_from_slice(b"ustar");
        header.extend_from_slice(data);
        header.resize(header.len().next_multiple_of(BLOCK), 0);
        header
    }

    fn cut(bytes: &[u8], step: usize) -> Vec<Vec<u8>> {
        let mut splitter = Splitter::default();
        let mut full = Vec::new();
        for part in bytes.chunks(step) {
            splitter.push(part, &mut full);
        }
        full.push(splitter.buffer);
        full.retain(|chunk| !chunk.is_empty());
        full
    }

    #[test]
    fn layer_shared_by_two_archives_is_stored_once() {
        let layer: Vec<u8> = (0..2_500_000u32)
            .map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[0])
            .collect();
        let one = [
            member("a", b"small"),
            member("layer", &layer),
            vec![0; 1024],
        ]
        .concat();
        let two = [
            member("another", &[1; 700]),
            member("layer", &layer),
            member("z", b"z"),
        ]
        .concat();
        let (one, two) = (cut(&one, 4096), cut(&two, 1000));
        let shared = one
            .iter()
            .filter(|chunk| two.contains(chunk))
            .map(Vec::len)
            .sum::<usize>();
        assert_eq!(shared, layer.len());
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        let mut names = Vec::new();
        for chunks in [&one, &two] {
            let mut import = Import::begin(&store, 3_000_000).unwrap();
            for chunk in chunks {
                import.push(chunk).unwrap();
            }
            names.push(import.finish().unwrap().0);
        }
        assert!(names.iter().all(|name| store.is_whole(*name)));
        let small = 4 * BLOCK + 5 * BLOCK;
        assert!(
            store.fill().0 < (layer.len() + small + 2048) as u64,
            "{:?}",
            store.fill()
        );
        // An abandoned import leaves only the chunks that other contents refer to.
        let before = store.fill().0;
        let mut import = Import::begin(&store, 100).unwrap();
        import.push(&vec![9; CHUNK + 1]).unwrap();
        import.push(&one[0]).unwrap();
        assert!(store.fill().0 > before);
        drop(import);
        assert_eq!(store.fill().0, before);
        assert!(names.iter().all(|name| store.is_whole(*name)));
    }

    #[test]
    fn a_new_small_member_changes_few_chunks() {
        let members = (0..3_000).map(|n| member(&format!("m{n}"), &[n as u8; 4_000]));
        let before = members.collect::<Vec<_>>().concat();
        let after = [member("new", &[1; 3_000]), before.clone()].concat();
        let known = cut(&before, 4096);
        let chunks = cut(&after, 4096);
        let new = chunks.iter().filter(|chunk| !known.contains(chunk));
        assert!(new.map(Vec::len).sum::<usize>() <= CHUNK);
    }

    proptest! {
        #[test]
        fn splitting_preserves_any_stream(
            bytes in prop::collection::vec(any::<u8>(), 0..5000),
            sizes in prop::collection::vec(0usize..200_000, 0..4),
            step in 1usize..100_000,
            archive: bool,
        ) {
            let mut stream = Vec::new();
            if archive {
                for size in sizes {
                    stream.extend(member("m", &vec![7; size]));
                }
            }
            stream.extend(bytes);
            let chunks = cut(&stream, step);
            prop_assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK));
            prop_assert_eq!(&chunks, &cut(&stream, 1 + stream.len()));
            prop_assert!(chunks.concat() == stream);
        }
    }
}
