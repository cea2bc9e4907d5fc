//! `/v1/jobs`.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use serde::Deserialize;
use starling_api::{
    Answer, ApiError, Change, Changed, ImageStatus, JobDetail, JobRequest, JobSummary, LogEntry,
    LogOptions, PartitionPolicy, ScalePool, Stopped, Submitted, Triggered, clipped,
};
use starling_request::confidential::hide_values;
use starling_request::{lacks_partition_policy, spec_from_request, supports_waiting};
use starling_types::JobId;
use utoipa::IntoParams;

use crate::access::{Caller, Checks};
use crate::backend::{LogsOf, StopTarget, TaskRef};
use crate::extract::{Body, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

/// Maximum length of an idempotency key.
const MAX_KEY: usize = 128;

pub(crate) fn routes() -> RouteSet {
    routes!(
        submit, list, show, stop, restart, roll_back, scale, trigger, image, logs
    )
}
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct SubmitParams {
    /// Retain all output until the client has read it. A slow reader blocks the tasks. Default: false.
    #[serde(default)]
    attached: bool,
    /// Full ID of a job to replace in a rolling update. The new job gets the same owners.
    replaces: Option<String>,
}

/// Submit a job
///
/// Returns when the job is stored on disk. A client that gets no response can retry on any node with the same
/// `Idempotency-Key`: the job starts only once, as long as it is in the job history.
#[utoipa::path(
    post,
    path = "/v1/jobs",
    tag = "jobs",
    params(
        SubmitParams,
        ("Idempotency-Key" = Option<String>, Header, description = "A unique key chosen by the client, up to 128 characters"),
    ),
    request_body = JobRequest,
    responses(
        (status = 201, body = Submitted, description = "The job was accepted"),
        (status = 400, body = ApiError, description = "Malformed request"),
        (status = 413, body = ApiError, description = "Larger than 256 KiB"),
        (status = 422, body = ApiError, description = "A field is invalid, or no node can ever run the task"),
        (status = 429, body = ApiError, description = "The queue is full"),
        (status = 507, body = ApiError, description = "The disk is full; the job was not accepted"),
    )
)]
pub(crate) async fn submit(
    State(app): State<App>,
    caller: Caller,
    headers: HeaderMap,
    Params(params): Params<SubmitParams>,
    Body(mut request): Body<JobRequest>,
) -> Reply<(StatusCode, Json<Submitted>)> {
    if request.schedule.is_some()
        && lacks_partition_policy(&request)
        && supports_waiting(&app.backend.nodes().await?.items)
    {
        request.partition = Some(PartitionPolicy::Wait);
    }
    let mut spec = spec_from_request(request)?;
    spec.key = key(&headers)?;
    spec.attached = params.attached;
    spec.replaces = params.replaces.as_deref().map(replaced).transpose()?;
    let name = spec
        .resolve_name(&spec.name)
        .trim_end_matches('/')
        .to_owned();
    caller.acts_on(&name);
    let mut checks = Checks::new(&app, &caller);
    checks.job(&spec).await?;
    let _hosts = checks.reserve_hosts().await?;
    let submitted = app.backend.submit(spec).await?;
    caller.acts_on(match name.as_str() {
        "" => submitted.job.clone(),
        name => format!("{name} ({})", submitted.job),
    });
    Ok((StatusCode::CREATED, Json(submitted)))
}

/// Parses the ID of the job to replace.
fn replaced(id: &str) -> Result<JobId, ApiError> {
    id.parse().map_err(|_| {
        let text = format!("`{}` is not a job ID", clipped(id));
        ApiError::invalid("replaces", text, "use the full 13-character ID")
    })
}

/// The idempotency key, if there is one.
fn key(headers: &HeaderMap) -> Result<String, ApiError> {
    let Some(key) = headers.get("idempotency-key") else {
        return Ok(String::new());
    };
    let key = key.to_str().unwrap_or_default();
    if !(1..=MAX_KEY).contains(&key.len()) {
        return Err(ApiError::invalid(
            "Idempotency-Key",
            "invalid idempotency key",
            format!("send 1 to {MAX_KEY} visible characters, or omit the header"),
        ));
    }
    Ok(key.to_owned())
}

/// List all jobs, newest first
#[utoipa::path(
    get,
    path = "/v1/jobs",
    tag = "jobs",
    operation_id = "list_jobs",
    responses((status = 200, body = Answer<JobSummary>, description = "The job summaries"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<JobSummary>>> {
    Ok(Json(app.backend.jobs().await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ShowParams {
    /// Include the tasks. Default: true.
    tasks: Option<bool>,
    /// Include only the task with this index, if it exists.
    task: Option<u32>,
}

/// Get a job and its tasks
///
/// Unless the caller may change the job, the values of variables, labels and headers are `(hidden)`, as are password
/// hashes, file hashes and user data.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), ShowParams),
    responses(
        (status = 200, body = JobDetail, description = "The job"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The name or ID prefix is ambiguous"),
    )
)]
pub(crate) async fn show(
    State(app): State<App>,
    caller: Caller,
    Segment(id): Segment,
    Params(params): Params<ShowParams>,
) -> Reply<Json<JobDetail>> {
    let job = id.parse()?;
    let mut detail = match params.task {
        Some(index) => app.backend.job_of_task(TaskRef { job, index }).await?,
        None => app.backend.job(job, params.tasks.unwrap_or(true)).await?,
    };
    if !caller.may_use(&detail.summary.project) {
        hide_values(&mut detail.spec);
    }
    Ok(Json(detail))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct JobLogParams {
    /// Keep streaming until the tasks finish, even if they are rescheduled. Default: false.
    #[serde(default)]
    follow: bool,
    /// Only this many lines from the end of each task's output. Default: all.
    tail: Option<u64>,
    /// Comma-separated tasks: `INDEX`, or `INDEX:EPOCH:OUT:ERR` to resume a placement's standard output and error at
    /// these byte offsets. Default: all tasks.
    #[serde(default)]
    tasks: String,
    /// Read the last attempt that ended and was or will be followed by another, and ignore `follow`. Default: false.
    #[serde(default)]
    previous: bool,
    /// Only lines written at or after this time, in milliseconds since 1970. Implies `timestamps`. Default: all.
    since_ms: Option<u64>,
    /// Give each chunk the time at which it was written, as `written_at_ms`. Default: false.
    #[serde(default)]
    timestamps: bool,
}

/// Stream the output of a job's tasks from all nodes
///
/// Each server-sent event is a LogEntry, and the last one of each task has `end`. An event named `error` carries an
/// ApiError and ends the stream.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/logs",
    operation_id = "job_logs",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), JobLogParams),
    responses(
        (status = 200, body = LogEntry, content_type = "text/event-stream", description = "The output stream"),
        (status = 404, body = ApiError, description = "No such job or task"),
        (status = 422, body = ApiError, description = "Too many tasks to follow at once"),
    )
)]
pub(crate) async fn logs(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<JobLogParams>,
) -> Reply<impl IntoResponse> {
    let tasks = params.tasks.split(',').filter(|task| !task.is_empty());
    let wanted = LogsOf {
        tasks: tasks.map(str::parse).collect::<Result<_, ApiError>>()?,
        tail: params.tail,
        follow: params.follow,
    };
    let options = LogOptions {
        previous: params.previous,
        since_ms: params.since_ms,
        timestamps: params.timestamps,
    };
    let logs = app.backend.job_logs(id.parse()?, wanted, options).await?;
    Ok(sse(logs, app.stop.clone()))
}

/// Stop a job's tasks
///
/// Running tasks get SIGTERM, then SIGKILL after the job's grace period. Pending tasks never start.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/stop",
    operation_id = "stop_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Stopped, description = "The tasks are being stopped"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job has already finished"),
    )
)]
pub(crate) async fn stop(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Stopped>> {
    let target = StopTarget::Job(id.parse()?);
    Ok(Json(app.backend.stop(target).await?))
}

/// Restart a job's tasks
///
/// Performs a rolling update to the same specification. For a scheduled job, use `trigger` instead.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/restart",
    operation_id = "restart_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Changed, description = "The restart has started"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job has already finished"),
    )
)]
pub(crate) async fn restart(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Changed>> {
    Ok(Json(
        app.backend.change(id.parse()?, Change::Restart).await?,
    ))
}

/// Roll a job back to its previous version
///
/// Cancels an update in progress. After a completed update, starts a rolling update to the previous version.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/rollback",
    operation_id = "roll_back_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Changed, description = "The rollback has started"),
        (status = 404, body = ApiError, description = "No such job, or no previous version"),
        (status = 409, body = ApiError, description = "The job has already finished"),
    )
)]
pub(crate) async fn roll_back(
    State(app): State<App>,
    Segment(id): Segment,
) -> Reply<Json<Changed>> {
    Ok(Json(
        app.backend.change(id.parse()?, Change::RollBack).await?,
    ))
}

/// Scale a service, or a job with offers
///
/// The remaining replicas keep running. For a job with `offers`, `count` is the total number of launches, including past
/// ones.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/scale",
    operation_id = "scale_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    request_body = ScalePool,
    responses(
        (status = 200, body = Changed, description = "Scaling has started"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The job has already finished"),
    )
)]
pub(crate) async fn scale(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<ScalePool>,
) -> Reply<Json<Changed>> {
    let (job, count) = (id.parse()?, request.count);
    let changed = match super::batch::bounded("remove", request.remove)? {
        remove if remove.is_empty() => app.backend.change(job, Change::Scale(count)),
        remove => app.backend.scale_pool(job, count, remove),
    };
    Ok(Json(changed.await?))
}

/// Start a run of a scheduled job now
///
/// Returns when the run is on disk. The job's `overlap` applies, and its schedule is unchanged.
#[utoipa::path(
    post,
    path = "/v1/jobs/{id}/trigger",
    operation_id = "trigger_job",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 201, body = Triggered, description = "The run was created"),
        (status = 404, body = ApiError, description = "No such job"),
        (status = 409, body = ApiError, description = "The schedule was stopped"),
        (status = 422, body = ApiError, description = "The job has no schedule, or `overlap` is `skip` and a run is active"),
    )
)]
pub(crate) async fn trigger(
    State(app): State<App>,
    Segment(id): Segment,
) -> Reply<(StatusCode, Json<Triggered>)> {
    let triggered = app.backend.trigger(id.parse()?).await?;
    Ok((StatusCode::CREATED, Json(triggered)))
}

/// Check whether a job's image name refers to another image by now
///
/// Queries the container runtimes of all nodes, but no registry.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/image",
    operation_id = "job_image",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix")),
    responses(
        (status = 200, body = ImageStatus, description = "The recorded images, and newer ones"),
        (status = 404, body = ApiError, description = "No such job"),
    )
)]
pub(crate) async fn image(
    State(app): State<App>,
    Segment(id): Segment,
) -> Reply<Json<ImageStatus>> {
    Ok(Json(app.backend.image_status(id.parse()?).await?))
}
