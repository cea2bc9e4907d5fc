//! `/v1/tasks`.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use serde::Deserialize;
use starling_api::{
    ApiError, ExecInput, ExecOutput, ExecRequest, LogChunk, LogEntry, LogOptions, ResultsView,
    Stopped, TaskRead, WhyView,
};
use utoipa::IntoParams;

use crate::backend::{LogsOf, StopTarget, TaskRef};
use crate::extract::{Body, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(results, stop, why, logs, exec, exec_input)
}

/// Stop a task
#[utoipa::path(
    post,
    path = "/v1/tasks/{id}/stop",
    operation_id = "stop_task",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Stopped, description = "The task is being stopped"),
        (status = 404, body = ApiError, description = "No such task"),
        (status = 409, body = ApiError, description = "The task has already finished"),
    )
)]
pub(crate) async fn stop(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Stopped>> {
    let target = StopTarget::Task(id.parse()?);
    Ok(Json(app.backend.stop(target).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct WhyParams {
    /// Explain the placement at this time, in milliseconds since 1970, if it is still retained. Default: now.
    at_ms: Option<u64>,
}

/// Explain a task's placement, or why it is pending
#[utoipa::path(
    get,
    path = "/v1/tasks/{id}/why",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix"), WhyParams),
    responses(
        (status = 200, body = WhyView, description = "The explanation"),
        (status = 404, body = ApiError, description = "No such task"),
    )
)]
pub(crate) async fn why(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<WhyParams>,
) -> Reply<Json<WhyView>> {
    let task = id.parse()?;
    Ok(Json(match params.at_ms {
        Some(at) => app.backend.why_at(task, at).await?,
        None => app.backend.why(task).await?,
    }))
}

/// Get the output files that a task's `collect` patterns matched
///
/// Starts downloading them to the responding node. Repeat the request until `here` is true, then download the content
/// by its hash.
#[utoipa::path(
    get,
    path = "/v1/tasks/{id}/results",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    responses(
        (status = 200, body = ResultsView, description = "The content hash and download status"),
        (status = 404, body = ApiError, description = "No such task, or no retained output files"),
        (status = 503, body = ApiError, description = "The node that stores the files is unreachable"),
    )
)]
pub(crate) async fn results(
    State(app): State<App>,
    Segment(id): Segment,
) -> Reply<Json<ResultsView>> {
    Ok(Json(app.backend.results(id.parse()?).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct LogParams {
    /// Keep streaming until the task finishes. Default: false.
    #[serde(default)]
    follow: bool,
    /// Only this many lines from the end. Default: all.
    tail: Option<u64>,
    /// Read the last attempt that ended and was or will be followed by another, and ignore `follow`. Default: false.
    #[serde(default)]
    previous: bool,
    /// Only lines written at or after this time, in milliseconds since 1970. Implies `timestamps`. Default: all.
    since_ms: Option<u64>,
    /// Give each chunk the time at which it was written, as `written_at_ms`. Default: false.
    #[serde(default)]
    timestamps: bool,
}

/// Stream a task's output from any node
///
/// Each server-sent event is a LogChunk, or a LogEntry with `previous`, `since_ms` or `timestamps`. An event
/// named `error` carries an ApiError and ends the stream.
#[utoipa::path(
    get,
    path = "/v1/tasks/{id}/logs",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix"), LogParams),
    responses(
        (status = 200, body = LogChunk, content_type = "text/event-stream", description = "The output stream"),
        (status = 404, body = ApiError, description = "No such task, or it has no output yet"),
        (status = 503, body = ApiError, description = "The node that stores the output is unreachable"),
    )
)]
pub(crate) async fn logs(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<LogParams>,
) -> Reply<Response> {
    let task: TaskRef = id.parse()?;
    let options = LogOptions {
        previous: params.previous,
        since_ms: params.since_ms,
        timestamps: params.timestamps,
    };
    if options == LogOptions::default() {
        let chunks = app.backend.logs(task, params.tail, params.follow).await?;
        return Ok(sse(chunks, app.stop.clone()).into_response());
    }
    let wanted = LogsOf {
        tasks: vec![TaskRead {
            index: task.index,
            ..TaskRead::default()
        }],
        tail: params.tail,
        follow: params.follow,
    };
    let entries = app.backend.job_logs(task.job, wanted, options).await?;
    let entries = entries.and_then(|mut entry: LogEntry| {
        std::future::ready(entry.log.problem.take().map_or(Ok(entry), Err))
    });
    Ok(sse(Box::pin(entries), app.stop.clone()).into_response())
}

/// Run a command inside a task
///
/// Each server-sent event is an ExecOutput: first the session ID, then the output, and finally the exit code. An event
/// named `error` carries an ApiError and ends the stream. Closing the stream ends the command.
#[utoipa::path(
    post,
    path = "/v1/tasks/{id}/exec",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    request_body = ExecRequest,
    responses(
        (status = 200, body = ExecOutput, content_type = "text/event-stream", description = "The command is running"),
        (status = 404, body = ApiError, description = "No such task"),
        (status = 409, body = ApiError, description = "The task is not running"),
        (status = 422, body = ApiError, description = "The node does not allow exec, or the task is a virtual machine"),
    )
)]
pub(crate) async fn exec(
    State(app): State<App>,
    Segment(id): Segment,
    Body(request): Body<ExecRequest>,
) -> Reply<impl IntoResponse> {
    let output = app.backend.exec(id.parse()?, request).await?;
    Ok(sse(output, app.stop.clone()))
}

/// Send input to an exec session
#[utoipa::path(
    post,
    path = "/v1/exec/{session}",
    tag = "tasks",
    params(("session" = String, Path, description = "Session ID from the first event of the exec stream")),
    request_body = ExecInput,
    responses(
        (status = 200, description = "The input was delivered"),
        (status = 404, body = ApiError, description = "No such session"),
        (status = 409, body = ApiError, description = "The command has exited"),
    )
)]
pub(crate) async fn exec_input(
    State(app): State<App>,
    Segment(session): Segment,
    Body(input): Body<ExecInput>,
) -> Reply<Json<()>> {
    Ok(Json(app.backend.exec_input(session, input).await?))
}
