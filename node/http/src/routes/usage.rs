//! The usage history of jobs and nodes.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use starling_api::ApiError;
use starling_api::usage::{MAX_HOURS, UsageHistory};
use utoipa::IntoParams;

use crate::extract::{Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(of_job, of_node)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct UsageParams {
    /// The range in hours, from 1 to 168. Default: 24.
    hours: Option<u32>,
}

/// The requested hours, if they are valid.
fn hours(params: &UsageParams) -> Result<u32, ApiError> {
    let hours = params.hours.unwrap_or(24);
    if !(1..=MAX_HOURS).contains(&hours) {
        let remedy = format!("specify 1 to {MAX_HOURS}");
        return Err(ApiError::invalid("hours", "out of range", remedy));
    }
    Ok(hours)
}

/// Get the history of a job's CPU, memory, requests and latency
///
/// Includes all jobs with its project and name, such as its earlier versions.
#[utoipa::path(
    get, path = "/v1/jobs/{id}/usage", operation_id = "job_usage", tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), UsageParams),
    responses(
        (status = 200, body = UsageHistory, description = "The sums over all nodes that responded"),
        (status = 404, body = ApiError, description = "No such job"),
    )
)]
async fn of_job(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<UsageParams>,
) -> Reply<Json<UsageHistory>> {
    let hours = hours(&params)?;
    Ok(Json(app.backend.job_usage(id.parse()?, hours).await?))
}

/// Get the history of a node's CPU, memory, requests and latency
#[utoipa::path(
    get, path = "/v1/nodes/{id}/usage", operation_id = "node_usage", tag = "nodes",
    params(("id" = String, Path, description = "Node name, ID or unique ID prefix"), UsageParams),
    responses(
        (status = 200, body = UsageHistory, description = "The node's history, if it responded"),
        (status = 404, body = ApiError, description = "No such node"),
    )
)]
async fn of_node(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<UsageParams>,
) -> Reply<Json<UsageHistory>> {
    let hours = hours(&params)?;
    Ok(Json(app.backend.node_usage(id, hours).await?))
}
