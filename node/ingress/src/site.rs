//! The backend of the ingress server.

use axum::body::Body;
use hyper::{Response, StatusCode};
use starling_core::caller::Caller;
use starling_services::{PendingRequest, Prefer};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::reply::Reply;

/// The parts of a request that determine its route.
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    pub(crate) host: &'a str,
    pub(crate) path: &'a str,
    /// The path and query, if the request has a safe method and no body, as a health check does.
    pub(crate) safe_target: Option<&'a str>,
    pub(crate) prefer: Prefer,
}

/// Routes host names to tasks.
pub(crate) trait Site: Send + Sync + 'static {
    /// A connection to a task.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Connects to a ready task for a request, and returns the request's timer if it is measured.
    fn connect(
        &self,
        route: Route<'_>,
        caller: Caller,
    ) -> impl Future<Output = Result<(Self::Stream, Option<PendingRequest>), Reply>> + Send;

    /// A response to a plain HTTP request that replaces forwarding, such as a redirect or a challenge response.
    fn intercept(
        &self,
        host: &str,
        path: &str,
    ) -> impl Future<Output = Option<Response<Body>>> + Send;

    /// Counts a response.
    fn count(&self, status: StatusCode);
}
