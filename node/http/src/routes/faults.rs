//! `/v1/faults`.

use axum::Json;
use axum::extract::State;
use starling_api::{Answer, ApiError, FaultView, FaultsRequest, FaultsView};

use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(make, list, end)
}

/// Inject temporary faults
///
/// Only nodes with the label `chaos=yes` allow faults. Each node ends its faults on its own, even if the client or
/// other nodes fail.
#[utoipa::path(
    post,
    path = "/v1/faults",
    tag = "faults",
    operation_id = "make_faults",
    request_body = FaultsRequest,
    responses(
        (status = 200, body = FaultsView, description = "The fault on each node"),
        (status = 403, body = ApiError, description = "A node does not allow faults"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 422, body = ApiError, description = "A fault is invalid or has no duration"),
        (status = 503, body = ApiError, description = "A node is unreachable; no fault was injected"),
    )
)]
pub(crate) async fn make(
    State(app): State<App>,
    Body(request): Body<FaultsRequest>,
) -> Reply<Json<FaultsView>> {
    Ok(Json(app.backend.make_faults(request.faults).await?))
}

/// List pending and active faults
#[utoipa::path(
    get,
    path = "/v1/faults",
    tag = "faults",
    operation_id = "list_faults",
    responses((status = 200, body = Answer<FaultView>, description = "The faults on each node"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<FaultView>>> {
    Ok(Json(app.backend.faults().await?))
}

/// End all faults on all nodes
#[utoipa::path(
    delete,
    path = "/v1/faults",
    tag = "faults",
    operation_id = "end_faults",
    responses((status = 200, body = Answer<FaultView>, description = "The faults that were ended"))
)]
pub(crate) async fn end(State(app): State<App>) -> Reply<Json<Answer<FaultView>>> {
    Ok(Json(app.backend.end_faults().await?))
}
