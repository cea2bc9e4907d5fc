//! The backend of the ingress server.

use std::io;
use std::sync::Arc;

use hyper::StatusCode;
use starling_peer::caller::Caller;
use starling_wire::route::Protocol;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::http::pool::{Key, Link, Pool};
use crate::http::reply::Reply;
use crate::http::routing::Match;
use crate::links::Peer;
use crate::{Backend, Counted, PendingRequest, Prefer, Reusable};

/// The parts of a request that determine its task.
#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(crate) host: &'a str,
    /// The normalized path, before a prefix is stripped.
    pub(crate) path: &'a str,
    /// The route whose options were applied to the request.
    pub(crate) matched: &'a Match,
    /// The path and query, if the request has a safe method and no body, as a health check does.
    pub(crate) safe_target: Option<&'a str>,
    pub(crate) prefer: Prefer,
    /// The idle connections, if the request may use one.
    pub(crate) pool: Option<&'a Pool>,
    /// The client's connection, if the request may share the task's only with that.
    pub(crate) owner: Option<u64>,
}

impl Destination<'_> {
    /// Takes an idle connection to a task.
    pub(crate) fn idle(&self, backend: Backend) -> Option<Link> {
        self.pool?.take(&self.key(backend))
    }

    pub(crate) fn key(&self, backend: Backend) -> Key {
        Key {
            backend,
            is_tls: self.matched.route().options.protocol == Protocol::Https,
            owner: self.owner,
            thread: crate::threads::current(),
        }
    }
}

/// A connection to a task for one request.
pub(crate) struct Connected<S> {
    pub(crate) channel: Reusable<Link, S>,
    /// Counts the request as open, and as unanswered, if it is measured.
    pub(crate) counted: Option<Counted>,
    pub(crate) pending: Option<PendingRequest>,
    /// The task's node, unless it is this one.
    pub(crate) peer: Option<Arc<Peer>>,
}

/// Routes host names to tasks.
pub(crate) trait Site: Send + Sync + 'static {
    /// A connection to a task.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// The route for a host name and a normalized path.
    fn route(&self, host: &str, path: &str) -> impl Future<Output = Result<Match, Reply>> + Send;

    /// Connects to a ready task for a request.
    fn connect(
        &self,
        destination: Destination<'_>,
        caller: Caller,
    ) -> impl Future<Output = Result<Connected<Self::Stream>, Reply>> + Send;

    /// Connects to a service by the name that the route's job uses for it. `None` if there is no such service.
    fn connect_named(
        &self,
        matched: &Match,
        address: (&str, u16),
    ) -> impl Future<Output = Option<io::Result<(Self::Stream, Counted)>>> + Send;

    /// The response to an ACME challenge, if the path is that of a pending one.
    fn challenge(&self, path: &str) -> impl Future<Output = Option<String>> + Send;

    /// Whether HTTPS works for a host name.
    fn has_certificate(&self, host: &str) -> bool;

    /// Counts a response.
    fn count(&self, status: StatusCode);
}
