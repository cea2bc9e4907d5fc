//! The archive as the first pass of a snapshot finds it, without the data of large files.
//!
//! It is split like the final archive, so the store already has most of its chunks from the previous snapshot. Keeping
//! small files in the draft therefore writes only those that have changed.

use crate::member::padding;
use crate::{ContentError, Import, Store};

/// Where the data of a file begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    chunk: usize,
    offset: usize,
}

#[derive(Debug)]
pub(crate) struct Draft {
    store: Store,
    archive: Import,
}

impl Draft {
    pub(crate) fn new(store: &Store) -> Self {
        Self {
            store: store.clone(),
            archive: Import::manual(store),
        }
    }

    /// Appends a member whose data, which may be empty, shares chunks with its neighbours.
    pub(crate) fn add_small(
        &mut self,
        header: &[u8],
        data: &[u8],
    ) -> Result<Position, ContentError> {
        self.archive.begin_member(header, data.len() as u64)?;
        let position = Position {
            chunk: self.archive.chunks().len(),
            offset: self.archive.buffered(),
        };
        self.archive.push(data)?;
        self.archive.push(padding(data.len() as u64))?;
        Ok(position)
    }

    /// Appends a member whose `size` bytes of data have chunks of their own.
    pub(crate) fn add_large(&mut self, header: &[u8], size: u64) -> Result<(), ContentError> {
        self.archive.begin_member(header, size)?;
        self.archive.cut()?;
        self.archive.push(padding(size))
    }

    /// Stores the last chunk. Only then can all files be read.
    pub(crate) fn close(&mut self) -> Result<(), ContentError> {
        self.archive.cut()
    }

    pub(crate) const fn reader(&self) -> DraftReader<'_> {
        DraftReader {
            draft: self,
            number: None,
            chunk: Vec::new(),
        }
    }
}

/// Reads files from a draft, and keeps the chunk that it has read last.
pub(crate) struct DraftReader<'a> {
    draft: &'a Draft,
    number: Option<usize>,
    chunk: Vec<u8>,
}

impl DraftReader<'_> {
    /// Appends the `len` bytes at a position to an archive.
    pub(crate) fn copy(
        &mut self,
        mut at: Position,
        mut len: usize,
        to: &mut Import,
    ) -> Result<(), ContentError> {
        while len > 0 {
            if self.number != Some(at.chunk) {
                let chunk = self.draft.archive.chunks().get(at.chunk);
                let chunk = chunk.ok_or(ContentError::Corrupt("an unfinished snapshot"))?;
                self.chunk = self.draft.store.get(chunk.hash)?;
                self.number = Some(at.chunk);
            }
            let rest = &self.chunk[at.offset..];
            let part = &rest[..len.min(rest.len())];
            to.push(part)?;
            len -= part.len();
            at = Position {
                chunk: at.chunk + 1,
                offset: 0,
            };
        }
        Ok(())
    }
}
