//! A sequence of chunks that is downloaded with one request at a time. A request carries at most 256 KiB per round trip,
//! so a fast or long link needs several sequences in parallel.

use std::collections::VecDeque;

use starling_content::{Chunk, ContentError};
use starling_peer::content::ContentRequest;
use starling_wire::NodeId;
use tokio::task::{JoinError, JoinSet};

use super::Contents;
use super::fetch::{HolderError, next};
use super::serve::MAX_CHUNKS_PER_REQUEST;

/// Maximum number of concurrent chunk writes per stream.
const WRITES: usize = 4;

/// A sequence of chunks to download.
#[derive(Default)]
pub(crate) struct ChunkStream {
    /// The chunks not yet received.
    queue: VecDeque<Chunk>,
    /// The received part of the first chunk.
    buffer: Vec<u8>,
    writes: JoinSet<Result<(), ContentError>>,
    /// Number of chunks verified and stored.
    stored: u64,
}

impl ChunkStream {
    /// Whether all chunks have been received.
    pub(crate) fn is_complete(&self) -> bool {
        self.queue.is_empty()
    }

    /// If this stream is complete, takes the next chunks of `pending` that cover `bytes` bytes.
    pub(crate) fn refill(&mut self, pending: &mut VecDeque<Chunk>, bytes: u32) {
        if self.is_complete() {
            let count = covering(pending, bytes.into());
            self.queue.extend(pending.drain(..count));
        }
    }

    /// The number of chunks stored since the last call.
    pub(crate) fn stored(&mut self) -> u64 {
        std::mem::take(&mut self.stored)
    }

    /// Waits until all received chunks are written.
    pub(crate) async fn settle(&mut self) -> Result<(), HolderError> {
        while let Some(written) = self.writes.join_next().await {
            self.written(written)?;
        }
        Ok(())
    }

    fn written(
        &mut self,
        written: Result<Result<(), ContentError>, JoinError>,
    ) -> Result<(), HolderError> {
        written.map_err(|error| HolderError::Holder(error.to_string()))??;
        self.stored += 1;
        Ok(())
    }

    /// Buffers received bytes and writes each completed chunk.
    async fn take(&mut self, contents: &Contents, piece: Vec<u8>) -> Result<(), HolderError> {
        let first = self.queue.front().filter(|_| self.buffer.is_empty());
        if first.is_some_and(|chunk| chunk.len as usize == piece.len()) {
            return self.write_first(contents, piece).await;
        }
        let mut piece = &piece[..];
        while !piece.is_empty() {
            let Some(chunk) = self.queue.front().copied() else {
                return Err(HolderError::Holder(
                    "the peer sent more data than requested".to_owned(),
                ));
            };
            let len = chunk.len as usize;
            let missing = len - self.buffer.len();
            let part = piece.split_off(..piece.len().min(missing));
            self.buffer.reserve_exact(missing);
            self.buffer.extend_from_slice(part.unwrap_or_default());
            if self.buffer.len() == len {
                let bytes = std::mem::take(&mut self.buffer);
                self.write_first(contents, bytes).await?;
            }
        }
        Ok(())
    }

    /// Verifies and writes the first chunk of the queue in the background.
    async fn write_first(
        &mut self,
        contents: &Contents,
        bytes: Vec<u8>,
    ) -> Result<(), HolderError> {
        if self.writes.len() >= WRITES
            && let Some(written) = self.writes.join_next().await
        {
            self.written(written)?;
        }
        if let Some(chunk) = self.queue.pop_front() {
            let store = contents.store().clone();
            self.writes
                .spawn_blocking(move || store.put(chunk.hash, &bytes));
        }
        Ok(())
    }
}

/// The number of chunks that cover the first `bytes` bytes, up to the limit of one request.
fn covering(chunks: &VecDeque<Chunk>, bytes: u64) -> usize {
    let mut covered = 0;
    let is_needed = |chunk: &&Chunk| {
        let is_needed = covered < bytes;
        covered += u64::from(chunk.len);
        is_needed
    };
    let chunks = chunks.iter().take(MAX_CHUNKS_PER_REQUEST);
    chunks.take_while(is_needed).count()
}

impl Contents {
    /// Requests up to `most` bytes of a stream and stores them. Returns the number of bytes received.
    pub(crate) async fn request_chunks(
        &self,
        holder: NodeId,
        stream: &mut ChunkStream,
        most: u32,
    ) -> Result<usize, HolderError> {
        let count = covering(&stream.queue, u64::from(most) + stream.buffer.len() as u64);
        let chunks = stream.queue.iter().take(count);
        let request = ContentRequest::Chunks {
            hashes: chunks.map(|chunk| chunk.hash).collect(),
            skip: u32::try_from(stream.buffer.len()).unwrap_or(0),
            most,
        };
        let mut answer = self.ask(holder, request).await?;
        let mut received = 0;
        while let Some(piece) = next(&mut answer).await? {
            received += piece.len();
            stream.take(self, piece).await?;
        }
        Ok(received)
    }
}
