//! `/v1/status` and `/v1/addresses`.

use axum::Json;
use axum::extract::State;
use starling_api::{AddressView, Answer, ClusterStatus};

use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(show, addresses)
}

/// Summarise the cluster, with the problems of its nodes, jobs and volumes
#[utoipa::path(
    get,
    path = "/v1/status",
    tag = "nodes",
    operation_id = "cluster_status",
    responses((status = 200, body = ClusterStatus, description = "The status"))
)]
pub(crate) async fn show(State(app): State<App>) -> Reply<Json<ClusterStatus>> {
    Ok(Json(app.backend.status().await?))
}

/// List floating addresses with their holders and candidates
#[utoipa::path(
    get,
    path = "/v1/addresses",
    tag = "services",
    operation_id = "list_addresses",
    responses((status = 200, body = Answer<AddressView>, description = "The addresses"))
)]
pub(crate) async fn addresses(State(app): State<App>) -> Reply<Json<Answer<AddressView>>> {
    Ok(Json(app.backend.addresses().await?))
}
