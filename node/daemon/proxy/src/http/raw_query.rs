//! Admits `"`, `<` and `>` in the query of an HTTP/1 request. Scripts send them unencoded, and hyper refuses them.
//!
//! They are masked on their way to the parser, and percent-encoded afterwards. Masking changes no length, so even a
//! mistake about where a request begins cannot change the framing.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use hyper::Uri;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const MASK: u8 = b'~';

/// The state that a connection shares with its requests.
#[derive(Default)]
pub(crate) struct RawQueries {
    is_between_requests: AtomicBool,
    /// The position in the query and the value of each masked byte. The limit of a request's head bounds it.
    masked: Mutex<Vec<(usize, u8)>>,
}

impl RawQueries {
    /// Declares that the next bytes begin a request.
    pub(crate) fn expect_request(&self) {
        self.is_between_requests.store(true, Ordering::Relaxed);
    }

    /// Encodes the bytes that were masked in this URI.
    pub(crate) fn restore(&self, uri: &mut Uri) {
        let Some(query) = uri.query() else { return };
        let mut masked = self.masked.lock();
        if masked.is_empty()
            || masked
                .iter()
                .any(|it| query.as_bytes().get(it.0) != Some(&MASK))
        {
            return;
        }
        let (mut target, mut from) = (format!("{}?", uri.path()), 0);
        for (at, byte) in std::mem::take(&mut *masked) {
            target += &format!("{}%{byte:02X}", &query[from..at]);
            from = at + 1;
        }
        // A target that has become too long is refused for its path.
        *uri = (target + &query[from..])
            .parse()
            .unwrap_or_else(|_| Uri::from_static("*"));
    }
}

/// The place in a request line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    Method,
    Space,
    Path,
    Query(usize),
    Elsewhere,
}

/// A client's stream.
pub(crate) struct Masking<S> {
    stream: S,
    at: At,
    queries: Arc<RawQueries>,
}

impl<S> Masking<S> {
    pub(crate) const fn new(stream: S, queries: Arc<RawQueries>) -> Self {
        Self {
            stream,
            at: At::Method,
            queries,
        }
    }

    fn mask(&mut self, bytes: &mut [u8]) {
        if !bytes.is_empty()
            && self
                .queries
                .is_between_requests
                .swap(false, Ordering::Relaxed)
        {
            self.at = At::Method;
        }
        for byte in bytes {
            self.at = match (self.at, *byte) {
                (At::Elsewhere, _) => return,
                (At::Method, b'A'..=b'Z') => At::Method,
                (At::Method, b' ') => At::Space,
                (At::Space, b'/') => At::Path,
                (At::Method | At::Space, _) | (_, ..=b' ' | b'#') => At::Elsewhere,
                (At::Path, b'?') => At::Query(0),
                (At::Path, _) => At::Path,
                (At::Query(at), b'"' | b'<' | b'>') => {
                    let mut masked = self.queries.masked.lock();
                    if masked.last().is_some_and(|it| it.0 >= at) {
                        masked.clear();
                    }
                    masked.push((at, std::mem::replace(byte, MASK)));
                    At::Query(at + 1)
                }
                (At::Query(at), _) => At::Query(at + 1),
            };
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Masking<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.mask(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Masking<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
