//! Connections to tasks: direct to local tasks, and through a tunnel to remote ones.

use std::sync::Arc;

use starling_wire::{Epoch, TaskId, Transport};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::links::{Peer, Remote};
use crate::meters::{Counted, PendingRequest};
use crate::protocol::Open;
use crate::router::Router;
use crate::tunnel::Tunnel;
use crate::view::LocatedEndpoint;

/// A channel to a port of a task.
pub(crate) trait Channel: Sized + Send {
    /// The transport protocol of the port.
    const TRANSPORT: Transport;

    /// Opens the channel. The error is a message for users.
    fn open(
        router: &Router,
        located: &LocatedEndpoint,
        open: Open,
    ) -> impl Future<Output = Result<Self, String>> + Send;
}

/// A TCP connection to a local task, or a tunnel to a remote one.
pub(crate) type Stream = Either<TcpStream, Tunnel<Remote>>;

impl Channel for Stream {
    const TRANSPORT: Transport = Transport::Tcp;

    async fn open(router: &Router, located: &LocatedEndpoint, open: Open) -> Result<Self, String> {
        match located.node == router.me {
            true => router.connect_local(open).await.map(Either::Left),
            false => Box::pin(router.connect_remote(located.node, open))
                .await
                .map(Either::Right),
        }
    }
}

/// A TCP port of an allocation.
pub(crate) type Backend = (TaskId, Epoch, u16);

/// The channel for one request from outside the cluster.
pub(crate) enum Reusable<T, S = Stream> {
    /// The caller's own idle connection to the chosen task.
    Idle(T),
    /// A new connection. It may be kept for other clients if it has a [`Backend`].
    New(S, Option<Backend>),
}

impl<T: Send> Channel for Reusable<T> {
    const TRANSPORT: Transport = Transport::Tcp;

    async fn open(router: &Router, located: &LocatedEndpoint, open: Open) -> Result<Self, String> {
        // Boxed, so that a request on an idle connection does not allocate its state.
        let stream = Box::pin(Stream::open(router, located, open)).await?;
        // A call has no pings, so a request on it would not notice a partition until its link times out.
        let is_call =
            matches!(&stream, Either::Right(it) if matches!(it.get_ref(), Either::Right(_)));
        let is_reusable = located.endpoint.is_shareable && !is_call;
        let backend = is_reusable.then_some((open.key.0, open.key.1, open.port));
        Ok(Self::New(stream, backend))
    }
}

/// A connection to a task.
pub(crate) struct Connection<W = Stream> {
    pub(crate) channel: W,
    pub(crate) counted: Counted,
    /// The timer of its request, if it has one.
    pub(crate) pending: Option<PendingRequest>,
    /// The task's node, unless it is this one.
    pub(crate) peer: Option<Arc<Peer>>,
}
