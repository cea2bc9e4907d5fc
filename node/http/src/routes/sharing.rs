//! `/v1/projects`, `/v1/allocations` and `/v1/rebalance`.

use axum::Json;
use axum::extract::State;
use starling_api::{
    AllocationsView, Answer, ApiError, ImbalanceView, ProjectList, RebalanceRequest, SetProject,
};

use crate::access::Caller;
use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(projects, set_project, allocations, rebalance)
}

/// List projects with their weights, quotas and usage
#[utoipa::path(
    get,
    path = "/v1/projects",
    tag = "sharing",
    operation_id = "list_projects",
    responses((status = 200, body = ProjectList, description = "The projects that have settings or unfinished jobs"))
)]
pub(crate) async fn projects(State(app): State<App>) -> Reply<Json<ProjectList>> {
    Ok(Json(app.backend.projects().await?))
}

/// Change a project's weight or quota
///
/// The change reaches all nodes within seconds. A lower quota stops no task.
#[utoipa::path(
    post,
    path = "/v1/projects/set",
    tag = "sharing",
    request_body = SetProject,
    responses(
        (status = 200, body = ProjectList, description = "A list with the changed project"),
        (status = 422, body = ApiError, description = "A setting is invalid"),
    )
)]
pub(crate) async fn set_project(
    State(app): State<App>,
    caller: Caller,
    Body(change): Body<SetProject>,
) -> Reply<Json<ProjectList>> {
    caller.acts_on(&change.name);
    Ok(Json(app.backend.set_project(change).await?))
}

/// List the holds and the assigned items of each node
#[utoipa::path(
    get,
    path = "/v1/allocations",
    tag = "sharing",
    responses((status = 200, body = Answer<AllocationsView>, description = "The nodes that have holds or assigned items"))
)]
pub(crate) async fn allocations(State(app): State<App>) -> Reply<Json<Answer<AllocationsView>>> {
    Ok(Json(app.backend.allocations().await?))
}

/// Spread the replicas of services evenly again
///
/// Returns immediately. The request is idempotent; repeat it to follow the progress.
#[utoipa::path(
    post,
    path = "/v1/rebalance",
    tag = "sharing",
    request_body = RebalanceRequest,
    responses(
        (status = 200, body = Answer<ImbalanceView>, description = "The services that are not balanced yet"),
        (status = 404, body = ApiError, description = "No such job"),
    )
)]
pub(crate) async fn rebalance(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RebalanceRequest>,
) -> Reply<Json<Answer<ImbalanceView>>> {
    caller.acts_on(request.job.as_deref().unwrap_or_default());
    let job = request.job.map(|job| job.parse()).transpose()?;
    Ok(Json(app.backend.rebalance(job).await?))
}
