//! Connections to tasks: direct to local tasks, and tunneled through a call to remote ones.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use starling_api::ApiError;
use starling_peer::caller::Caller;
use starling_peer::{PeerRequest, open};
use starling_wire::{Epoch, TaskId, Transport, codec};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::directory::{Directory, LocatedEndpoint};
use crate::meters::Counted;
use crate::tunnel::Tunnel;

/// Maximum size of the response to a connect request, in bytes.
const MAX_RESPONSE: usize = 64 * 1024;

/// Identifies an allocation.
pub(crate) type Key = (TaskId, Epoch);

/// A channel to a port of a task.
pub(crate) trait Channel: Sized + Send {
    /// The transport protocol of the port.
    const TRANSPORT: Transport;

    /// Opens the channel. The error is a message for users.
    fn open(
        directory: &Directory,
        located: &LocatedEndpoint,
        port: u16,
        caller: Option<Caller>,
    ) -> impl Future<Output = Result<Self, String>> + Send;
}

/// A TCP connection to a local task, or a tunnel to a remote one.
pub type Stream = Either<TcpStream, Tunnel>;

impl Channel for Stream {
    const TRANSPORT: Transport = Transport::Tcp;

    async fn open(
        directory: &Directory,
        located: &LocatedEndpoint,
        port: u16,
        caller: Option<Caller>,
    ) -> Result<Self, String> {
        let (task, epoch) = located.endpoint.key();
        if located.node == directory.me() {
            let connected = directory.local().connect((task, epoch), port, caller);
            return connected.await.map(Either::Left);
        }
        let request = PeerRequest::Connect {
            task,
            epoch,
            port,
            caller,
        };
        call(directory, located, &request).await.map(Either::Right)
    }
}

/// A TCP port of an allocation.
pub type Backend = (TaskId, Epoch, u16);

/// The channel for one request from outside the cluster.
#[derive(Debug)]
pub enum Reusable<T, S = Stream> {
    /// The caller's own idle connection to the chosen task.
    Idle(T),
    /// A new connection. It may be kept for other clients if it has a [`Backend`].
    New(S, Option<Backend>),
}

impl<T: Send> Channel for Reusable<T> {
    const TRANSPORT: Transport = Transport::Tcp;

    async fn open(
        directory: &Directory,
        located: &LocatedEndpoint,
        port: u16,
        caller: Option<Caller>,
    ) -> Result<Self, String> {
        // Boxed, so that a request on an idle connection does not allocate its state.
        let stream = Box::pin(Stream::open(directory, located, port, caller)).await?;
        let (task, epoch) = located.endpoint.key();
        // A request on an open tunnel to a partitioned node would wait until the link times out.
        let is_reusable = located.endpoint.is_shareable && located.node == directory.me();
        let backend = is_reusable.then_some((task, epoch, port));
        Ok(Self::New(stream, backend))
    }
}

/// Opens a call to a task's node, and returns its byte stream once that node has accepted.
pub(crate) async fn call(
    directory: &Directory,
    located: &LocatedEndpoint,
    request: &PeerRequest,
) -> Result<Tunnel, String> {
    let error_text = |error: ApiError| error.message;
    let opened = open(directory.net(), located.node, request).await;
    let mut stream = opened.map_err(error_text)?;
    let answer = stream
        .next()
        .await
        .ok_or("the task's node did not respond")?;
    let answer = answer.map_err(|error| error.to_string())?;
    codec::decode_shared::<Result<(), ApiError>>(&answer, MAX_RESPONSE)
        .map_err(|error| error.to_string())?
        .map_err(error_text)?;
    Ok(directory.tunnel(stream.into_bytes()))
}

/// A connection to a task.
#[derive(Debug)]
pub struct Connection<W = Stream> {
    pub(crate) channel: W,
    pub(crate) counted: Counted,
}

impl<W> Connection<W> {
    /// The channel, and the guard that counts it as open.
    pub fn into_parts(self) -> (W, Counted) {
        (self.channel, self.counted)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.channel).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.channel).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.channel).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.channel).poll_shutdown(cx)
    }
}
