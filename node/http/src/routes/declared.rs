//! The declared services and schedules of a project, and its revisions.

use axum::Json;
use axum::extract::State;
use starling_api::{
    Answer, ApiError, Declaration, DeclaredProject, RevisionRef, RevisionView, SourceFile, codes,
};
use starling_content::{Packed, pack_bytes};
use starling_request::spec_from_request;

use super::content::blocking;
use crate::access::{Caller, Checks};
use crate::backend::projects::{ProjectChange, Projects, about_job};
use crate::extract::{Body, LargeBody, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(show, declare, stop, history, source, roll_back)
}

/// The backend, if the project's name is valid.
fn projects<'a>(app: &'a App, name: &str) -> Result<&'a dyn Projects, ApiError> {
    starling_request::check_project_name(name)?;
    Ok(&*app.backend)
}

/// Packs the files of a revision for the content store, if there are any.
pub(super) async fn pack_source(
    files: Option<Vec<SourceFile>>,
) -> Result<Option<Packed>, ApiError> {
    let Some(files) = files.filter(|files| !files.is_empty()) else {
        return Ok(None);
    };
    let bytes =
        serde_json::to_vec(&files).map_err(|error| ApiError::internal(error.to_string()))?;
    let packed = starling_spawn::spawn_blocking(move || pack_bytes(bytes)).await;
    packed
        .map(Some)
        .map_err(|error| ApiError::internal(error.to_string()))
}

/// Checks the validity of a declaration and the caller's permissions. Errors number its jobs from `first`.
pub(super) async fn checked_change(
    checks: &mut Checks<'_>,
    project: String,
    request: Declaration,
    first: usize,
) -> Result<ProjectChange, ApiError> {
    let is_commit = |id: &String| id.len() <= 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if request.commit.as_ref().is_some_and(|id| !is_commit(id)) {
        return Err(ApiError::invalid(
            "commit",
            "it is not a commit ID",
            "omit it",
        ));
    }
    let mut jobs = Vec::new();
    for (at, job) in (first..).zip(request.jobs) {
        let spec = spec_from_request(job).map_err(|error| about_job(at, error))?;
        checks
            .job(&spec)
            .await
            .map_err(|error| about_job(at, error))?;
        jobs.push(spec);
    }
    Ok(ProjectChange {
        project,
        jobs,
        commit: request.commit,
        poll: request.poll,
        keep_images: request.keep_images,
        stop: request.stop,
        prune: request.prune,
        merges: request.merges,
        author: None,
        source: None,
        restores: None,
    })
}

/// List the declared services and schedules of a project
#[utoipa::path(
    get, path = "/v1/projects/{name}/declared", operation_id = "show_declared", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    responses(
        (status = 200, body = DeclaredProject, description = "The state of each service and schedule"),
    )
)]
async fn show(State(app): State<App>, Segment(project): Segment) -> Reply<Json<DeclaredProject>> {
    Ok(Json(projects(&app, &project)?.declared(project).await?))
}

/// Declare services and schedules
///
/// Returns when the declaration is stored. The cluster then creates, updates and scales the jobs. If one job is refused,
/// nothing is declared, and the error's `field` starts with `jobs[INDEX]`.
#[utoipa::path(
    post, path = "/v1/projects/{name}/declared", operation_id = "declare", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    request_body = Declaration,
    responses(
        (status = 200, body = DeclaredProject, description = "The state of each service and schedule"),
        (status = 413, body = ApiError, description = "Larger than 16 MiB"),
        (status = 422, body = ApiError, description = "A job is invalid or can never run"),
    )
)]
async fn declare(
    State(app): State<App>,
    caller: Caller,
    Segment(project): Segment,
    LargeBody(mut request, _memory): LargeBody<Declaration>,
) -> Reply<Json<DeclaredProject>> {
    let backend = projects(&app, &project)?;
    let mut checks = Checks::new(&app, &caller);
    let has_source = request.source.is_some();
    let packed = pack_source(request.source.take()).await?;
    let mut change = checked_change(&mut checks, project, request, 0).await?;
    let _hosts = checks.reserve_hosts().await?;
    change.author = has_source.then(|| caller.name().to_owned());
    if let Some(packed) = packed {
        let stored = blocking(app.backend.store(), move |store| {
            packed.keep_in(&store)?;
            store.flush(packed.name())?;
            Ok(packed.name())
        });
        // A full content store must not prevent the change that frees it.
        change.source = stored.await.ok();
    }
    Ok(Json(backend.declare(change).await?))
}

/// Declare that no service or schedule of a project should run
///
/// Includes those that this node has not seen. Unlike `down`, it neither waits nor stops other jobs.
#[utoipa::path(
    post, path = "/v1/projects/{name}/stop", operation_id = "stop_project", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    responses(
        (status = 200, body = DeclaredProject, description = "The state of each service and schedule"),
    )
)]
async fn stop(State(app): State<App>, Segment(project): Segment) -> Reply<Json<DeclaredProject>> {
    Ok(Json(projects(&app, &project)?.stop_project(project).await?))
}

/// List the last ten revisions of a project, oldest first
#[utoipa::path(
    get, path = "/v1/projects/{name}/history", operation_id = "project_history", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    responses(
        (status = 200, body = Answer<RevisionView>, description = "The revisions"),
        (status = 404, body = ApiError, description = "The project has no revision"),
    )
)]
async fn history(
    State(app): State<App>,
    Segment(project): Segment,
) -> Reply<Json<Answer<RevisionView>>> {
    Ok(Json(Answer::complete(
        projects(&app, &project)?.history(project).await?,
    )))
}

/// Get the files of a revision
#[utoipa::path(
    get, path = "/v1/projects/{name}/source", operation_id = "project_source", tag = "jobs",
    params(("name" = String, Path, description = "Project name"), ("revision" = Option<u32>, Query, description = "Default: the latest")),
    responses(
        (status = 200, body = Answer<SourceFile>, description = "The files, without secret values"),
        (status = 404, body = ApiError, description = "No such revision"),
        (status = 410, body = ApiError, description = "No reachable node has the files"),
    )
)]
async fn source(
    State(app): State<App>,
    Segment(project): Segment,
    Params(which): Params<RevisionRef>,
) -> Reply<Json<Answer<SourceFile>>> {
    let backend = projects(&app, &project)?;
    let name = backend.revision(project, which.revision).await?.source;
    let name = name
        .ok_or_else(|| ApiError::new(codes::GONE, "the files of this revision were not stored"))?;
    let _hold = app.backend.store().hold(name);
    backend.fetch_source(name).await?;
    let bytes = blocking(app.backend.store(), move |store| {
        let mut bytes = Vec::new();
        for chunk in store.list(name).iter().flat_map(|list| &list.chunks) {
            bytes.extend(store.get(chunk.hash)?);
        }
        Ok(bytes)
    });
    let files = serde_json::from_slice(&bytes.await?)
        .map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(Json(Answer::complete(files)))
}

/// Return a project to a revision
///
/// Declares the revision's services and schedules with their images and counts, and stops the project's other ones.
#[utoipa::path(
    post, path = "/v1/projects/{name}/rollback", operation_id = "roll_back_project", tag = "jobs",
    params(("name" = String, Path, description = "Project name")),
    request_body = RevisionRef,
    responses(
        (status = 200, body = DeclaredProject, description = "The state of each service and schedule"),
        (status = 404, body = ApiError, description = "No such revision"),
        (status = 422, body = ApiError, description = "A file or secret of the revision is gone"),
    )
)]
async fn roll_back(
    State(app): State<App>,
    caller: Caller,
    Segment(project): Segment,
    Body(which): Body<RevisionRef>,
) -> Reply<Json<DeclaredProject>> {
    let backend = projects(&app, &project)?;
    let mut change = backend.revision(project, which.revision).await?;
    let mut checks = Checks::new(&app, &caller);
    for spec in &change.jobs {
        checks.job(spec).await?;
    }
    let _hosts = checks.reserve_hosts().await?;
    change.author = Some(caller.name().to_owned());
    Ok(Json(backend.declare(change).await?))
}
