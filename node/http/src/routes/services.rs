//! `/v1/services`.

use axum::Json;
use axum::extract::State;
use starling_api::{Answer, ServiceView};

use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list)
}

/// List services and their ready tasks
///
/// The first request takes slightly longer, because the node subscribes to updates from its peers.
#[utoipa::path(
    get,
    path = "/v1/services",
    tag = "services",
    operation_id = "list_services",
    responses((status = 200, body = Answer<ServiceView>, description = "The services"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<ServiceView>>> {
    Ok(Json(app.backend.services().await?))
}
