//! Starting jobs again, restarting single tasks and removing jobs and nodes.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use starling_api::{ApiError, Changed, JobSummary, NodeRef};
use utoipa::IntoParams;

use crate::extract::{Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(start, restart_task, remove_job, remove_node)
}

/// Start a stopped service or schedule again
///
/// Submits a new job with the same specification, image IDs and count. A service that was scaled to 0 keeps its ID, and
/// gets the count with which it was submitted.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/start",
    operation_id = "start_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Changed, description = "The job is starting"),
        (status = 404, body = ApiError, description = "No such job, or it has expired"),
        (status = 410, body = ApiError, description = "No node has the job's files any more"),
        (status = 422, body = ApiError, description = "The job is running, or is neither a service nor a schedule"),
    )
)]
async fn start(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Changed>> {
    Ok(Json(app.backend.start(id.parse()?).await?))
}

/// Restart one replica of a service
///
/// The replica is taken out of service, stopped, and placed again under the same index with a greater epoch.
#[utoipa::path(
    post,
    path = "/v1/tasks/{id}/restart",
    operation_id = "restart_task",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Changed, description = "The restart has started"),
        (status = 404, body = ApiError, description = "No such task"),
        (status = 409, body = ApiError, description = "The task has finished, or is already being stopped"),
        (status = 422, body = ApiError, description = "The job is not a running service, or the task is not placed"),
    )
)]
async fn restart_task(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Changed>> {
    Ok(Json(app.backend.restart_task(id.parse()?).await?))
}

/// Delete a finished job
///
/// The job is no longer listed, and its logs and output files can no longer be read.
#[utoipa::path(
    delete, path = "/v1/jobs/{id}", operation_id = "remove_job", tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = JobSummary, description = "The deleted job"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 422, body = ApiError, description = "The job has not finished, or is needed for a rollback"),
    )
)]
async fn remove_job(State(app): State<App>, Segment(id): Segment) -> Reply<Json<JobSummary>> {
    Ok(Json(app.backend.remove_job(id.parse()?).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RemoveParams {
    /// Remove the node even if it is the home of a volume. Default: false.
    #[serde(default)]
    force: bool,
}

/// Remove a node that is dead or has left
///
/// All nodes stop listing it and waiting for it. It rejoins if it is started again.
#[utoipa::path(
    delete,
    path = "/v1/nodes/{id}",
    operation_id = "remove_node",
    tag = "nodes",
    params(("id" = String, Path, description = "Node name or unique ID prefix"), RemoveParams),
    responses(
        (status = 200, body = NodeRef, description = "The node was removed"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 422, body = ApiError, description = "The node is alive, or is the home of a volume"),
    )
)]
async fn remove_node(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<RemoveParams>,
) -> Reply<Json<NodeRef>> {
    Ok(Json(app.backend.remove_node(id, params.force).await?))
}
