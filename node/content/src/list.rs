//! The chunk list of a content, and its encoding.

use starling_types::Digest;

use crate::ContentError;

/// The size of a chunk in bytes, unless it is the last of a file.
pub const CHUNK: usize = 1 << 20;
/// Maximum number of chunks in a content.
pub const MAX_CHUNKS: usize = 400_000;
/// Maximum size of an encoded list, in bytes.
pub const MAX_LIST: usize = HEAD + MAX_CHUNKS * LINE;

/// The first bytes of an encoded list.
const MAGIC: [u8; 3] = *b"S1\n";
/// Size of the header: magic, kind and the number of chunks in the listing.
const HEAD: usize = 8;
/// Size of one entry: a chunk's hash and length.
const LINE: usize = 36;
/// Domain separation for list hashes, so that a chunk cannot be mistaken for a list.
const CONTEXT: &str = "starling 2026-11 list of chunks";

/// The type of a content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The bytes of one file.
    File,
    /// A directory: its listing, then the data of its files in listing order. Each file starts a new chunk.
    Folder,
}

/// A part of a content, at most [`CHUNK`] bytes long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The hash of the chunk's data.
    pub hash: Digest,
    /// The length in bytes.
    pub len: u32,
}

/// The chunks that make up a content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List {
    /// Whether the content is a file or a directory.
    pub kind: Kind,
    /// Number of leading chunks that hold the directory listing.
    pub head: u32,
    /// The chunks, in order.
    pub chunks: Vec<Chunk>,
}

/// The hash of a chunk's bytes.
pub fn digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

impl List {
    /// Encodes the list in the form that nodes store and exchange.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD + LINE * self.chunks.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.push(match self.kind {
            Kind::File => 0,
            Kind::Folder => 1,
        });
        bytes.extend_from_slice(&self.head.to_be_bytes());
        for chunk in &self.chunks {
            bytes.extend_from_slice(&chunk.hash.0);
            bytes.extend_from_slice(&chunk.len.to_be_bytes());
        }
        bytes
    }

    /// Computes a content's name from its encoded list.
    pub fn name_of(bytes: &[u8]) -> Digest {
        let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
        hasher.update(bytes);
        Digest(*hasher.finalize().as_bytes())
    }

    /// The name of the content.
    pub fn name(&self) -> Digest {
        Self::name_of(&self.to_bytes())
    }

    /// Decodes and validates an untrusted list.
    pub fn read(bytes: &[u8]) -> Result<Self, ContentError> {
        Self::parse(bytes).ok_or(ContentError::Corrupt("the chunk list"))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (head, lines) = bytes.split_at_checked(HEAD)?;
        let (kind, head) = match head.strip_prefix(&MAGIC)? {
            [0, a, b, c, d] => (Kind::File, [*a, *b, *c, *d]),
            [1, a, b, c, d] => (Kind::Folder, [*a, *b, *c, *d]),
            _ => return None,
        };
        let head = u32::from_be_bytes(head);
        if lines.len() % LINE != 0 || lines.len() / LINE > MAX_CHUNKS {
            return None;
        }
        let chunks = lines.as_chunks::<LINE>().0.iter().map(|line| {
            let (hash, len) = line.split_first_chunk::<32>()?;
            let len = u32::from_be_bytes(*len.first_chunk::<4>()?);
            (1..=CHUNK as u32).contains(&len).then_some(Chunk {
                hash: Digest(*hash),
                len,
            })
        });
        let chunks = chunks.collect::<Option<Vec<_>>>()?;
        let fits = match kind {
            Kind::File => head == 0,
            Kind::Folder => head > 0 && head as usize <= chunks.len(),
        };
        fits.then_some(Self { kind, head, chunks })
    }

    /// Total size of the files, in bytes.
    pub fn size(&self) -> u64 {
        sum(&self.chunks[self.head as usize..])
    }

    /// Total size of all chunks including the listing, in bytes.
    pub fn bytes(&self) -> u64 {
        sum(&self.chunks)
    }
}

fn sum(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|chunk| u64::from(chunk.len)).sum()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn list_encoding_round_trips(
            lens in prop::collection::vec(1..=CHUNK as u32, 1..40),
            directory: bool,
            head in 1u32..4,
        ) {
            let chunks: Vec<_> = lens
                .iter()
                .map(|len| Chunk { hash: digest(&len.to_be_bytes()), len: *len })
                .collect();
            let head = if directory { head.min(chunks.len() as u32) } else { 0 };
            let kind = if directory { Kind::Folder } else { Kind::File };
            let list = List { kind, head, chunks };
            let bytes = list.to_bytes();
            prop_assert_eq!(&List::read(&bytes).unwrap(), &list);
            prop_assert_eq!(List::name_of(&bytes), list.name());
            prop_assert_ne!(List::name_of(&bytes), digest(&bytes));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            let _ = List::read(&bytes);
            let mut framed = b"S1\n\x01\0\0\0\x01".to_vec();
            framed.extend(&bytes);
            if let Ok(list) = List::read(&framed) {
                prop_assert_eq!(list.to_bytes(), framed);
            }
        }
    }

    #[test]
    fn malformed_lists_are_rejected() {
        let list = List {
            kind: Kind::Folder,
            head: 1,
            chunks: vec![Chunk {
                hash: digest(b"x"),
                len: 1,
            }],
        };
        let good = list.to_bytes();
        assert!(List::read(&good).is_ok());
        for (at, to) in [
            (0, b'X'),
            (3, 2),
            (7, 0),
            (7, 2),
            (HEAD + 35, 0),
            (HEAD + 32, 1),
        ] {
            let mut bad = good.clone();
            bad[at] = to;
            assert!(List::read(&bad).is_err(), "{at}");
        }
        assert!(List::read(&good[..good.len() - 1]).is_err());
        assert_eq!((list.size(), list.bytes()), (0, 1));
    }
}
