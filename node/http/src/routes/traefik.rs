//! `/v1/traefik`.

use axum::Json;
use axum::extract::State;
use starling_api::TraefikView;

use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(show)
}

/// Get the ingress routes for Traefik's HTTP provider
///
/// Each published name has a router, and a service with the addresses of its ready tasks. Tasks that other machines
/// cannot reach are omitted: containers without `ports`, and ports bound only locally.
#[utoipa::path(
    get,
    path = "/v1/traefik",
    tag = "services",
    operation_id = "traefik",
    responses((status = 200, body = TraefikView, description = "A dynamic configuration"))
)]
pub(crate) async fn show(State(app): State<App>) -> Reply<Json<TraefikView>> {
    Ok(Json(app.backend.traefik().await?))
}
