//! Streams that fail when their connection closes. The multiplexer notifies its streams when the peer or an error
//! closes the connection, but not when this side does, so a reader would otherwise wait forever. That includes
//! libp2p's relay, which would leave the other half of a circuit open.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{AsyncRead, AsyncWrite, FutureExt};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent, StreamMuxerExt};
use tokio::sync::watch;

/// Owned by a connection's handler or multiplexer. Dropping it ends the connection's streams.
#[derive(Debug)]
pub(crate) struct ConnectionGuard(watch::Sender<()>);

impl Default for ConnectionGuard {
    fn default() -> Self {
        Self(watch::Sender::new(()))
    }
}

impl ConnectionGuard {
    /// Whether any attached stream still exists.
    pub(crate) fn is_used(&self) -> bool {
        self.0.receiver_count() > 0
    }

    /// Ties a stream to this connection.
    pub(crate) fn attach<S>(&self, inner: S) -> Stream<S> {
        let mut guard = self.0.subscribe();
        let gone = async move { while guard.changed().await.is_ok() {} };
        Stream {
            inner,
            gone: Some(gone.boxed()),
        }
    }
}

/// A multiplexer that guards all its streams, including those that libp2p's own protocols open.
pub(crate) struct GuardedMuxer<M> {
    inner: M,
    guard: ConnectionGuard,
}

impl<M> GuardedMuxer<M> {
    pub(crate) fn new(inner: M) -> Self {
        let guard = ConnectionGuard::default();
        Self { inner, guard }
    }
}

impl<M: StreamMuxer<Substream: Unpin> + Unpin> StreamMuxer for GuardedMuxer<M> {
    type Substream = Stream<M::Substream>;
    type Error = M::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, M::Error>> {
        self.inner
            .poll_inbound_unpin(cx)
            .map_ok(|stream| self.guard.attach(stream))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Self::Substream, M::Error>> {
        self.inner
            .poll_outbound_unpin(cx)
            .map_ok(|stream| self.guard.attach(stream))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), M::Error>> {
        // End the streams now, because closing can block on a dead network.
        self.guard = ConnectionGuard::default();
        self.inner.poll_close_unpin(cx)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamMuxerEvent, M::Error>> {
        self.inner.poll_unpin(cx)
    }
}

/// A stream of a connection. Data that arrived before the connection closed can still be read.
pub(crate) struct Stream<S = libp2p::Stream> {
    inner: S,
    /// Resolves when the connection closes. `None` afterwards.
    gone: Option<BoxFuture<'static, ()>>,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl<S> Stream<S> {
    /// Returns `outcome`, or an error if it is pending and the connection has closed.
    fn unless_gone<T>(
        &mut self,
        outcome: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            return outcome;
        }
        if let Some(gone) = &mut self.gone {
            if gone.poll_unpin(cx).is_pending() {
                return Poll::Pending;
            }
            self.gone = None;
        }
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "the connection was closed",
        )))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_read(cx, buffer);
        self.unless_gone(outcome, cx)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.inner).poll_write(cx, buffer);
        self.unless_gone(outcome, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.inner).poll_flush(cx);
        self.unless_gone(outcome, cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.inner).poll_close(cx);
        self.unless_gone(outcome, cx)
    }
}
