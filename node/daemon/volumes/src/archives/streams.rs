//! Adapters between an import's blocking threads and the rest of the daemon.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

/// Reads content and counts its bytes. Dropping the other reference to the counter cancels the reading.
pub(super) struct Counted(Box<dyn Read + Send>, Arc<AtomicU64>);

impl Counted {
    pub(super) fn new(input: impl Read + Send + 'static) -> (Self, Arc<AtomicU64>) {
        let count = Arc::default();
        (Self(Box::new(input), Arc::clone(&count)), count)
    }
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if Arc::strong_count(&self.1) == 1 {
            return Err(io::Error::other("the import was cancelled"));
        }
        let count = self.0.read(buffer)?;
        self.1.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// Sends each write to a channel.
pub(super) struct PieceWriter(pub(super) mpsc::Sender<io::Result<Vec<u8>>>);

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(bytes.to_vec()));
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads from a channel. The second field is the current piece.
pub struct PieceReader(mpsc::Receiver<io::Result<Vec<u8>>>, io::Cursor<Vec<u8>>);

impl PieceReader {
    pub fn new(pieces: mpsc::Receiver<io::Result<Vec<u8>>>) -> Self {
        Self(pieces, io::Cursor::default())
    }
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.1.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            match self.0.blocking_recv() {
                Some(piece) => self.1 = io::Cursor::new(piece?),
                None => return Ok(0),
            }
        }
    }
}
