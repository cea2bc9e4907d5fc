//! Performance targets and usage of jobs.

use axum::Json;
use axum::extract::State;
use starling_api::{ApiError, Changed, EstimateView, JobRequest, PerformanceView};
use starling_request::spec_from_request;

use crate::extract::{Body, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(show, retarget, unpin, estimate)
}

/// Get a job's target, usage and sizing decisions
///
/// Usage and requests are also measured for jobs without a target.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/performance",
    operation_id = "job_performance",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = PerformanceView, description = "The measurements"),
        (status = 404, body = ApiError, description = "No such job"),
    )
)]
pub(crate) async fn show(
    State(app): State<App>,
    Segment(id): Segment,
) -> Reply<Json<PerformanceView>> {
    Ok(Json(app.backend.performance(id.parse()?).await?))
}

/// Change a job's target, ranges or `sleep_after` without a restart
///
/// The body is the whole job. For other changes, submit it with `replaces`.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/retarget",
    operation_id = "retarget_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    request_body = JobRequest,
    responses(
        (status = 200, body = Changed, description = "The settings were changed"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job has already finished"),
        (status = 422, body = ApiError, description = "A field is invalid, or the change needs a restart"),
    )
)]
pub(crate) async fn retarget(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<JobRequest>,
) -> Reply<Json<Changed>> {
    let spec = spec_from_request(request)?;
    Ok(Json(app.backend.retarget(id.parse()?, spec).await?))
}

/// Let a service's target choose its count again
///
/// Scaling a service with a range in `count` pins its count until this request.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/unpin",
    operation_id = "unpin_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Changed, description = "The count is not pinned"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job has already finished"),
        (status = 422, body = ApiError, description = "The job has no range in `count`"),
    )
)]
pub(crate) async fn unpin(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Changed>> {
    Ok(Json(app.backend.unpin(id.parse()?).await?))
}

/// Predict the size and duration of a job's tasks
///
/// Uses earlier runs of the job's class. The job is not submitted.
#[utoipa::path(
    post,
    path = "/v1/estimate",
    tag = "jobs",
    request_body = JobRequest,
    responses(
        (status = 200, body = EstimateView, description = "The estimate"),
        (status = 422, body = ApiError, description = "A field is invalid"),
    )
)]
pub(crate) async fn estimate(
    State(app): State<App>,
    Body(request): Body<JobRequest>,
) -> Reply<Json<EstimateView>> {
    let spec = spec_from_request(request)?;
    Ok(Json(app.backend.estimate(spec).await?))
}
