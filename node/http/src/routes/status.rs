//! `/v1/status`.

use axum::Json;
use axum::extract::State;
use starling_api::ClusterStatus;

use crate::reply::Reply;
use crate::state::App;

/// Summarise the cluster, with the problems of its nodes, jobs and volumes
#[utoipa::path(
    get,
    path = "/v1/status",
    tag = "nodes",
    operation_id = "cluster_status",
    responses((status = 200, body = ClusterStatus, description = "The status"))
)]
pub(crate) async fn show(State(app): State<App>) -> Reply<Json<ClusterStatus>> {
    let backend = &app.backend;
    if let Some(problems) = backend.problems() {
        return Ok(Json(problems.status().await?));
    }
    let (nodes, jobs, volumes) =
        futures::try_join!(backend.nodes(), backend.jobs(), backend.volume_status())?;
    Ok(Json(ClusterStatus::new(
        &nodes.items,
        &jobs,
        &volumes.items,
    )))
}
