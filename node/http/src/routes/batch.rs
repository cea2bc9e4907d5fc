//! Retries, keep-alive and offers.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use starling_api::{
    ApiError, DeclineRequest, JobState, LaunchRequest, MAX_LISTED_TASKS, MAX_OFFER_WAIT_MS,
    OfferAnswered, OfferQuery, Offers, Renewed, Retried, clipped,
};
use starling_request::launch_from_request;
use tokio::time::Instant;
use utoipa::IntoParams;

use crate::backend::OfferAnswer;
use crate::extract::{Body, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

/// Maximum time that the backend waits for offers. Each call looks the acting owner up again, so a long poll survives a
/// failover.
const WAIT_STEP: Duration = Duration::from_secs(1);
/// Default of `avoid`, in milliseconds.
const DEFAULT_AVOID_MS: u32 = 5_000;

pub(crate) fn routes() -> RouteSet {
    routes!(retry, renew, offers, launch, decline)
}

/// Run the failed tasks of a job again
///
/// Also starts the tasks that were skipped because of `max_failures`. The job may be active or finished.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/retry",
    operation_id = "retry_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Retried, description = "The tasks are pending again, or none has failed"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job was stopped"),
        (status = 410, body = ApiError, description = "No node has the job's files any more"),
        (status = 422, body = ApiError, description = "The job is a service or a gang, or has `offers`"),
    )
)]
async fn retry(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Retried>> {
    Ok(Json(app.backend.retry(id.parse()?).await?))
}

/// Restart the `keep_alive` period of a job
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/renew",
    operation_id = "renew_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Renewed, description = "The job was renewed"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job was stopped or has finished"),
        (status = 422, body = ApiError, description = "The job has no `keep_alive`"),
    )
)]
async fn renew(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Renewed>> {
    Ok(Json(app.backend.renew(id.parse()?).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct OfferParams {
    /// Maximum time to wait in milliseconds, at most 20,000. Default: 0.
    #[serde(default)]
    wait_ms: u64,
    /// Comma-separated indexes of the tasks to report once they have finished, at most 4,096. Default: none.
    #[serde(default)]
    watch: String,
}

/// Wait for offers and finished launches
///
/// Returns as soon as the job has an unanswered offer, a task in `watch` has finished, or the job is no longer active,
/// and otherwise after `wait_ms`. The request changes nothing, so it can be repeated on any node.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/offers",
    operation_id = "list_offers",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), OfferParams),
    responses(
        (status = 200, body = Offers, description = "The open offers and the finished tasks; both may be empty"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 422, body = ApiError, description = "The job has no `offers`, or a parameter is out of range"),
    )
)]
async fn offers(
    State(app): State<App>,
    Segment(mut id): Segment,
    Params(params): Params<OfferParams>,
) -> Reply<Json<Offers>> {
    if params.wait_ms > MAX_OFFER_WAIT_MS {
        let remedy = format!("specify at most {MAX_OFFER_WAIT_MS}, and repeat the request");
        return Err(ApiError::invalid("wait_ms", "the wait is too long", remedy).into());
    }
    let watch = indexes(&params.watch)?;
    let deadline = Instant::now() + Duration::from_millis(params.wait_ms);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait_ms = u64::try_from(left.min(WAIT_STEP).as_millis()).unwrap_or_default();
        let query = OfferQuery::new(wait_ms, watch.clone());
        let found = app.backend.offers(id.parse()?, query).await?;
        let is_idle =
            found.offers.is_empty() && found.finished.is_empty() && found.state == JobState::Active;
        if !is_idle || left <= WAIT_STEP || app.stop.is_cancelled() {
            return Ok(Json(found));
        }
        id = found.job;
    }
}

fn indexes(text: &str) -> Result<Vec<u32>, ApiError> {
    let index = |part: &str| {
        part.parse().map_err(|_| {
            let problem = format!("`{}` is not a task index", clipped(part));
            ApiError::invalid("watch", problem, "specify numbers, for example 3,7,8")
        })
    };
    let indexes = text.split_terminator(',').map(index);
    bounded("watch", indexes.collect::<Result<_, _>>()?)
}

/// Checks the length of a list of task indexes, and removes duplicates.
pub(crate) fn bounded(field: &str, mut indexes: Vec<u32>) -> Result<Vec<u32>, ApiError> {
    indexes.sort_unstable();
    indexes.dedup();
    if indexes.len() > MAX_LISTED_TASKS {
        let problem = format!("too many tasks (maximum {MAX_LISTED_TASKS})");
        return Err(ApiError::invalid(field, problem, "send several requests"));
    }
    Ok(indexes)
}

/// Accept an offer
///
/// Starts the task on the offered node. A launch that is lost or preempted fails, and is not repeated.
#[utoipa::path(
    post,
    path = "/v1/tasks/{id}/launch",
    operation_id = "launch_task",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    request_body = LaunchRequest,
    responses(
        (status = 200, body = OfferAnswered, description = "The task is starting"),
        (status = 404, body = ApiError, description = "No such task"),
        (status = 409, body = ApiError, description = "The task was launched before, or the job was stopped"),
        (status = 410, body = ApiError, description = "The offer has expired; nothing was started"),
        (status = 422, body = ApiError, description = "The launch is invalid; the offer stays open"),
    )
)]
async fn launch(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<LaunchRequest>,
) -> Reply<Json<OfferAnswered>> {
    let epoch = request.epoch;
    let answer = OfferAnswer::Launch(Box::new(launch_from_request(request)?));
    let answered = app.backend.answer_offer(id.parse()?, epoch, answer);
    Ok(Json(answered.await?))
}

/// Decline an offer
///
/// Releases the capacity. The job's `count` is unchanged, so it gets another offer.
#[utoipa::path(
    post,
    path = "/v1/tasks/{id}/decline",
    operation_id = "decline_task",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    request_body = DeclineRequest,
    responses(
        (status = 200, body = OfferAnswered, description = "The offer was declined"),
        (status = 404, body = ApiError, description = "No such task"),
        (status = 409, body = ApiError, description = "The task was launched before, or the job was stopped"),
        (status = 410, body = ApiError, description = "The offer has expired"),
    )
)]
async fn decline(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<DeclineRequest>,
) -> Reply<Json<OfferAnswered>> {
    let avoid = request.avoid.map(|avoid| avoid.millis("avoid"));
    let avoid_ms = avoid.transpose()?.unwrap_or(DEFAULT_AVOID_MS);
    let answer = OfferAnswer::Decline(Duration::from_millis(avoid_ms.into()));
    let answered = app.backend.answer_offer(id.parse()?, request.epoch, answer);
    Ok(Json(answered.await?))
}
