//! The output files of jobs and tasks: their locations, and tar archives of them.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use starling_api::{ApiError, TaskResults, TaskState, codes};
use starling_content::{Merge, Part, TAR_END, TreeFile, read_tree};
use starling_types::NodeId;
use utoipa::IntoParams;

use super::content::read_part;
use crate::backend::TaskRef;
use crate::extract::{Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

/// Number of concurrent reads for one archive.
const READS: usize = 8;
/// Maximum number of files in an archive. Their names are in memory.
const MAX_FILES: usize = 1_000_000;

pub(crate) fn routes() -> RouteSet {
    routes!(locate, job_archive, task_archive)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LocateParams {
    /// Only the task with this index. Default: all tasks.
    task: Option<u32>,
}

/// Locate the output files of a job's tasks
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/results",
    operation_id = "job_results",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), LocateParams),
    responses(
        (status = 200, body = Vec<TaskResults>, description = "One entry per task, in index order"),
        (status = 404, body = ApiError, description = "No such job, or it has no `collect`"),
    )
)]
async fn locate(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<LocateParams>,
) -> Reply<Json<Vec<TaskResults>>> {
    let found = app.backend.job_results(id.parse()?, params.task);
    Ok(Json(found.await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ArchiveParams {
    /// Put the files of the succeeded tasks into one directory. Default: false.
    #[serde(default)]
    merge: bool,
}

/// Download the output files of a job as a tar archive
///
/// The files of each task that has exited are in the directory `JOB.INDEX`.
#[utoipa::path(
    get,
    path = "/v1/jobs/{id}/results.tar",
    operation_id = "job_results_tar",
    tag = "jobs",
    params(("id" = String, Path, description = "Job name, ID or unique ID prefix"), ArchiveParams),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/x-tar", description = "The archive"),
        (status = 404, body = ApiError, description = "No such job, or it has no `collect`"),
        (status = 409, body = ApiError, description = "With `merge`: two tasks have different files with one name"),
        (status = 410, body = ApiError, description = "The files of a succeeded task are lost or have expired"),
    )
)]
async fn job_archive(
    State(app): State<App>,
    Segment(id): Segment,
    Params(ArchiveParams { merge }): Params<ArchiveParams>,
) -> Reply<Response> {
    let mut tasks = app.backend.job_results(id.parse()?, None).await?;
    tasks.retain(|task| task.state == TaskState::Succeeded || (!merge && task.hash.is_some()));
    let files = list_files(&app, tasks, merge).await?;
    Ok(archive(app, files))
}

/// Download the output files of a task as a tar archive
#[utoipa::path(
    get,
    path = "/v1/tasks/{id}/results.tar",
    operation_id = "task_results_tar",
    tag = "tasks",
    params(("id" = String, Path, description = "JOB.INDEX, where JOB is a name, ID or unique ID prefix")),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/x-tar", description = "The archive"),
        (status = 404, body = ApiError, description = "No such task, it has not exited, or its job has no `collect`"),
        (status = 410, body = ApiError, description = "The files are lost or have expired"),
    )
)]
async fn task_archive(State(app): State<App>, Segment(id): Segment) -> Reply<Response> {
    let TaskRef { job, index } = id.parse()?;
    let tasks = app.backend.job_results(job, Some(index)).await?;
    if tasks.is_empty() {
        return Err(ApiError::not_found("task", &id).into());
    }
    let files = list_files(&app, tasks, true).await?;
    Ok(archive(app, files))
}

/// Lists the members of an archive, each with a node that has its data. Errors are found before the response begins.
async fn list_files(
    app: &App,
    tasks: Vec<TaskResults>,
    merge: bool,
) -> Result<Vec<(NodeId, TreeFile)>, ApiError> {
    let trees = stream::iter(tasks).map(|task| files_of(app, task));
    let (mut trees, mut merged, mut all) = (trees.buffered(READS), Merge::default(), Vec::new());
    while let Some((task, node, files)) = trees.try_next().await? {
        for mut file in files {
            let collision = |error: starling_content::Collision| {
                ApiError::new(codes::AMBIGUOUS, error.to_string()).with_remedy("omit `merge`")
            };
            if !merge {
                file.path = format!("{}/{}", task.task, file.path);
            } else if !merged.add(&file, task.index).map_err(collision)? {
                continue;
            }
            all.push((node, file));
        }
        if all.len() > MAX_FILES {
            let text = format!("the job has more than {MAX_FILES} output files");
            return Err(ApiError::new(codes::TOO_LARGE, text).with_remedy("download each task"));
        }
    }
    Ok(all)
}

async fn files_of(
    app: &App,
    task: TaskResults,
) -> Result<(TaskResults, NodeId, Vec<TreeFile>), ApiError> {
    let location = || {
        let (name, node) = (task.hash.as_ref()?, task.node.as_ref()?);
        name.parse().ok().zip(node.parse().ok())
    };
    let Some((name, node)) = location() else {
        let has_exited = matches!(task.state, TaskState::Succeeded | TaskState::Failed);
        let code = [codes::NOT_FOUND, codes::GONE][usize::from(has_exited)];
        let problem = task.problem.unwrap_or_default();
        let text = format!("no output files of task {}: {problem}", task.task);
        return Err(ApiError::new(code, text));
    };
    let read = |part| read_part(app.clone(), Some(node), part);
    let files = read_tree(name, read, |error| ApiError::internal(error.to_string())).await?;
    Ok((task, node, files))
}

/// A piece of an archive.
enum Piece {
    Bytes(io::Result<Vec<u8>>),
    Stored(NodeId, Part),
}

/// Streams an archive. A failure breaks the connection, so that the client notices it.
#[allow(clippy::disallowed_methods, reason = "the time of the members")]
fn archive(app: App, files: Vec<(NodeId, TreeFile)>) -> Response {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |since| since.as_secs());
    let pieces = files.into_iter().flat_map(move |(node, file)| {
        let (header, padding) = match file.tar_frame(now) {
            Ok((header, padding)) => (Ok(header), padding.to_vec()),
            Err(error) => (Err(error), Vec::new()),
        };
        let data = file.chunks.into_iter();
        std::iter::once(Piece::Bytes(header))
            .chain(data.map(move |chunk| Piece::Stored(node, Part::Chunk(chunk.hash))))
            .chain([Piece::Bytes(Ok(padding))])
    });
    let pieces = pieces.chain([Piece::Bytes(Ok(TAR_END.to_vec()))]);
    let bytes = stream::iter(pieces).map(move |piece| {
        let app = app.clone();
        async move {
            match piece {
                Piece::Bytes(bytes) => bytes,
                Piece::Stored(node, part) => {
                    (read_part(app, Some(node), part).await).map_err(io::Error::other)
                }
            }
        }
    });
    let body = Body::from_stream(bytes.buffered(READS));
    ([(header::CONTENT_TYPE, "application/x-tar")], body).into_response()
}
