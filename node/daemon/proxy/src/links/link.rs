//! The frames of a link. Each has a length of four bytes and its data. Two special lengths end one direction of a
//! connection, and the link is idle again once both have ended.

use std::future::poll_fn;
use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown, sockopt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_wire::{NodeId, codec};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::tls::peer_of;
use crate::endpoint::Key;

/// The length that closes a direction, like a FIN, and the one that aborts the connection.
const END: u32 = 0;
const ABORT: u32 = u32::MAX;
/// The first and the largest size of the input buffer, in bytes. The second is also the maximum of a frame that is sent.
const BUFFER_SIZE: (usize, usize) = (2 << 10, 128 << 10);
/// Maximum size of a request or a response, in bytes.
const MAX_MESSAGE: usize = 4 << 10;
/// Maximum number of bytes and time for the rest of an aborted connection. Beyond them, a new link is cheaper.
const MAX_DISCARDED: usize = 256 << 10;
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts the signs of life from a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heard(Arc<AtomicU64>);

impl Heard {
    pub(super) fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The part of a link by which other tasks can close it.
pub(super) struct Socket {
    stream: TcpStream,
    /// The placement on the other node that the link is connected to.
    pub(super) target: Mutex<Option<Key>>,
}

impl Socket {
    /// Fails all reads and writes, and discards the bytes that are not delivered yet.
    pub(super) fn abort(&self) {
        // These fail only if the connection has already failed.
        let _ = sockopt::set_socket_linger(&self.stream, Some(Duration::ZERO));
        let _ = shutdown(&self.stream, Shutdown::Both);
    }

    fn poll_read(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_read_ready(cx))?;
            let mut count = None;
            let read = self.stream.try_io(Interest::READABLE, || {
                let read = *count.insert(rustix::io::read(&self.stream, &mut *buffer)?);
                // A short read has emptied the socket. Clearing the readiness now saves a system call.
                match 0 < read && read < buffer.len() {
                    true => Err(io::ErrorKind::WouldBlock.into()),
                    false => Ok(()),
                }
            });
            match (count, read) {
                (Some(count), _) => return Poll::Ready(Ok(count)),
                (None, Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (None, _) => {}
            }
        }
    }
}

impl io::Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.stream.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads and writes the bytes of the present connection.
pub(crate) struct Link {
    tls: rustls::Connection,
    pub(super) socket: Arc<Socket>,
    pub(super) heard: Heard,
    /// Bytes from the socket. Without this buffer, rustls would make a system call for each 4 KiB.
    input: Vec<u8>,
    /// The part of `input` that rustls has yet to read.
    unread: std::ops::Range<usize>,
    /// The received part of the next frame's length.
    header: ([u8; 4], usize),
    /// The unread bytes of the present frame.
    remaining: usize,
    /// The length with which the other side has ended.
    received_end: Option<u32>,
    has_sent_end: bool,
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the link was closed")
}

impl Link {
    /// Performs the handshake, and returns the node at the other end.
    pub(super) async fn new(
        stream: TcpStream,
        mut tls: rustls::Connection,
    ) -> io::Result<(Box<Self>, NodeId)> {
        crate::service::tune(&stream);
        // A write waits until the previous one is flushed.
        tls.set_buffer_limit(None);
        let target = Mutex::default();
        let mut link = Box::new(Self {
            tls,
            socket: Arc::new(Socket { stream, target }),
            heard: Heard::default(),
            input: vec![0; BUFFER_SIZE.0],
            unread: 0..0,
            header: ([0; 4], 0),
            remaining: 0,
            received_end: None,
            has_sent_end: false,
        });
        link.flush().await?;
        while link.tls.is_handshaking() {
            poll_fn(|cx| link.poll_decrypt(cx)).await?;
            link.flush().await?;
        }
        let node = peer_of(&link.tls).ok_or(io::ErrorKind::InvalidData)?;
        Ok((link, node))
    }

    /// Gives rustls more input.
    fn poll_decrypt(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            if self.unread.end == self.input.len() && self.input.len() < BUFFER_SIZE.1 {
                self.input = vec![0; 2 * self.input.len()];
            }
            self.unread = 0..ready!(self.socket.poll_read(cx, &mut self.input))?;
            if self.unread.is_empty() {
                return Poll::Ready(Err(closed()));
            }
            self.heard.note();
        }
        match self.tls.read_tls(&mut &self.input[self.unread.clone()])? {
            0 => return Poll::Ready(Err(closed())),
            count => self.unread.start += count,
        }
        let processed = self.tls.process_new_packets();
        Poll::Ready(processed.map(drop).map_err(io::Error::other))
    }

    /// Passes the next decrypted bytes to `take`, which returns how many it has used.
    fn poll_plain(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&[u8]) -> usize,
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut reader = self.tls.reader();
            match reader.fill_buf() {
                Ok([]) => return Poll::Ready(Err(closed())),
                Ok(bytes) => {
                    let count = take(bytes);
                    reader.consume(count);
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.poll_decrypt(cx))?
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    /// Waits until a frame has unread bytes, or the other side has ended.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.remaining == 0 && self.received_end.is_none() {
            let (mut header, filled) = self.header;
            let count = ready!(self.poll_plain(cx, |bytes| {
                let count = bytes.len().min(header.len() - filled);
                header[filled..filled + count].copy_from_slice(&bytes[..count]);
                count
            }))?;
            self.header = (header, (filled + count) % header.len());
            match u32::from_be_bytes(header) {
                _ if self.header.1 > 0 => {}
                end @ (END | ABORT) => self.received_end = Some(end),
                length => self.remaining = length as usize,
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads a part of one frame. Returns 0 at the end.
    fn poll_part(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_frame(cx))?;
        match self.received_end {
            Some(END) => return Poll::Ready(Ok(0)),
            Some(_) => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            None => {}
        }
        let most = self.remaining.min(buffer.remaining());
        let count = ready!(self.poll_plain(cx, |bytes| {
            let count = bytes.len().min(most);
            buffer.put_slice(&bytes[..count]);
            count
        }))?;
        self.remaining -= count;
        Poll::Ready(Ok(count))
    }

    fn push(&mut self, length: u32, data: &[u8]) -> io::Result<()> {
        let header = length.to_be_bytes();
        let parts = [IoSlice::new(&header), IoSlice::new(data)];
        self.tls.writer().write_vectored(&parts).map(drop)
    }

    fn push_end(&mut self, end: u32) -> io::Result<()> {
        match std::mem::replace(&mut self.has_sent_end, true) {
            true => Ok(()),
            false => self.push(end, &[]),
        }
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.write_all(&codec::encode(message)).await?;
        self.flush().await
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        poll_fn(|cx| self.poll_frame(cx)).await?;
        if !(1..=MAX_MESSAGE).contains(&self.remaining) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = vec![0; self.remaining];
        self.read_exact(&mut message).await?;
        codec::decode_shared(&message, MAX_MESSAGE).map_err(io::Error::other)
    }

    /// Makes the link idle, if both sides have ended the connection.
    pub(super) fn try_finish(&mut self) -> bool {
        let is_over = self.has_sent_end && self.received_end.is_some() && !self.tls.wants_write();
        if is_over {
            (self.has_sent_end, self.received_end) = (false, None);
            if self.unread.is_empty() && self.input.len() > BUFFER_SIZE.0 {
                (self.input, self.unread) = (vec![0; BUFFER_SIZE.0], 0..0);
            }
        }
        is_over
    }

    /// Aborts the connection unless it has ended, and makes the link idle. Returns false if the link must be closed.
    pub(super) async fn finish(&mut self) -> bool {
        if self.try_finish() {
            return true;
        }
        if self.push_end(ABORT).is_err() {
            return false;
        }
        let discard = async {
            self.flush().await?;
            tokio::io::copy(
                &mut (&mut *self).take(MAX_DISCARDED as u64),
                &mut tokio::io::sink(),
            )
            .await
        };
        let _ = timeout(FINISH_TIMEOUT, discard).await;
        self.try_finish()
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut count = ready!(self.poll_part(cx, buffer))?;
        // Fewer and larger writes follow. The next call reports an error again.
        while count > 0 && buffer.remaining() > 0 && (self.remaining > 0 || !self.unread.is_empty())
        {
            count = match self.poll_part(cx, buffer) {
                Poll::Ready(Ok(count)) => count,
                _ => 0,
            };
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        if self.has_sent_end {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let data = &data[..data.len().min(BUFFER_SIZE.1)];
        if !data.is_empty() {
            self.push(data.len() as u32, data)?;
        }
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { tls, socket, .. } = self.get_mut();
        while tls.wants_write() {
            ready!(socket.stream.poll_write_ready(cx))?;
            match tls.write_tls(&mut &**socket) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.push_end(END)?;
        self.poll_flush(cx)
    }
}
