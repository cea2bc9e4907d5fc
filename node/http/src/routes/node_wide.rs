//! Endpoints for the responding node itself.

use axum::Json;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use serde::Deserialize;
use starling_api::{ApiError, Health, PageView, TokenView, codes};
use utoipa::IntoParams;

use crate::extract::{Body, Params};
use crate::guard::Via;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(token, join, page, health, metrics)
}

/// Rejects a request unless it came over the Unix socket.
pub(super) fn require_unix_socket(via: Via, problem: &str, command: &str) -> Result<(), ApiError> {
    if via == Via::Unix {
        return Ok(());
    }
    let remedy =
        format!("run `starling {command}` on that machine, as the user who runs the daemon");
    Err(ApiError::new(codes::FORBIDDEN, problem).with_remedy(remedy))
}

/// Get the join token
///
/// The token admits any number of admins until it is revoked, so it is available only over the Unix socket.
/// `POST /v1/trust` issues tokens with limits.
#[utoipa::path(
    get,
    path = "/v1/token",
    tag = "node",
    responses(
        (status = 200, body = TokenView, description = "The join token"),
        (status = 403, body = ApiError, description = "Requested over TCP"),
    )
)]
pub(crate) async fn token(State(app): State<App>) -> Reply<Json<TokenView>> {
    Ok(Json(app.backend.token().await?))
}

/// Join another cluster
///
/// Available only over the Unix socket, on a node that has no peers and no jobs. The daemon is briefly unavailable
/// after it responds; `/healthz` then reports the new cluster. With a token of its own cluster, any node dials the
/// token's addresses without restarting.
#[utoipa::path(
    post,
    path = "/v1/join",
    tag = "node",
    request_body = TokenView,
    responses(
        (status = 200, description = "The node is joining"),
        (status = 403, body = ApiError, description = "Requested over TCP"),
        (status = 422, body = ApiError, description = "The token is invalid, or the node has jobs or peers"),
    )
)]
pub(crate) async fn join(State(app): State<App>, Body(token): Body<TokenView>) -> Reply<Json<()>> {
    app.backend.join(token.token).await?;
    Ok(Json(()))
}

/// Check the daemon's health
#[utoipa::path(
    get,
    path = "/healthz",
    tag = "node",
    responses((status = 200, body = Health, description = "The daemon's health"))
)]
pub(crate) async fn health(State(app): State<App>) -> Reply<Json<Health>> {
    Ok(Json(app.backend.health().await?))
}

/// Get the address and token of the web UI
///
/// Opens a loopback listener if the daemon has no TCP address yet. Available only over the Unix socket, because the
/// response contains the token.
#[utoipa::path(
    post,
    path = "/v1/page",
    tag = "node",
    responses(
        (status = 200, body = PageView, description = "The address and token"),
        (status = 403, body = ApiError, description = "Requested over TCP"),
    )
)]
pub(crate) async fn page(State(app): State<App>) -> Reply<Json<PageView>> {
    Ok(Json(app.web_ui.open().await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct MetricsParams {
    /// Node name or unique ID prefix. Default: the responding node.
    node: Option<String>,
}

/// Get a node's metrics
///
/// Returns counters and gauges in the Prometheus text format.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "node",
    params(MetricsParams),
    responses((status = 200, body = String, content_type = "text/plain", description = "The metrics"))
)]
pub(crate) async fn metrics(
    State(app): State<App>,
    Params(params): Params<MetricsParams>,
) -> Reply<impl IntoResponse> {
    let text = match params.node {
        Some(node) => app.backend.metrics_of(node).await?,
        None => app.backend.metrics().await?,
    };
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4")], text))
}
