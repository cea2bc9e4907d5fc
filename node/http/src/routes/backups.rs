//! `/v1/backups`. Only admins may use it, because a backup has all volumes and secrets.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use starling_api::{
    ApiError, BackupKey, BackupProgress, BackupStatus, InitBackup, RestoreBackup, SelectBackup,
    SetBackup,
};

use crate::access::Caller;
use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, status, init, set, run, verify, restore)
}

/// List the backups in the repository
#[utoipa::path(
    get,
    path = "/v1/backups",
    tag = "volumes",
    operation_id = "list_backups",
    responses(
        (status = 200, body = BackupProgress, content_type = "text/event-stream", description = "Server-sent events. The last has `result`, or is named `error`"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn list(State(app): State<App>) -> Reply<impl IntoResponse> {
    Ok(sse(app.backend.list_backups().await?, app.stop.clone()))
}

/// Show the settings and the state of backups
#[utoipa::path(
    get,
    path = "/v1/backups/status",
    tag = "volumes",
    operation_id = "backup_status",
    responses(
        (status = 200, body = BackupStatus, description = "The settings and the state"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn status(State(app): State<App>) -> Reply<Json<BackupStatus>> {
    Ok(Json(app.backend.backup_status().await?))
}

/// Create a repository, and back up to it from now on
#[utoipa::path(
    post,
    path = "/v1/backups/init",
    tag = "volumes",
    operation_id = "init_backups",
    request_body = InitBackup,
    responses(
        (status = 200, body = BackupKey, description = "The settings and the state"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn init(State(app): State<App>, Body(request): Body<InitBackup>) -> Reply<Json<BackupKey>> {
    Ok(Json(app.backend.init_backups(request).await?))
}

/// Change, pause or resume backups
#[utoipa::path(
    post,
    path = "/v1/backups/set",
    tag = "volumes",
    operation_id = "set_backups",
    request_body = SetBackup,
    responses(
        (status = 200, body = BackupStatus, description = "The settings and the state"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn set(State(app): State<App>, Body(request): Body<SetBackup>) -> Reply<Json<BackupStatus>> {
    Ok(Json(app.backend.set_backups(request).await?))
}

/// Make a backup, which continues if the stream is closed
#[utoipa::path(
    post,
    path = "/v1/backups/run",
    tag = "volumes",
    operation_id = "back_up",
    responses(
        (status = 200, body = BackupProgress, content_type = "text/event-stream", description = "Server-sent events. The last has `result`, or is named `error`"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn run(State(app): State<App>) -> Reply<impl IntoResponse> {
    Ok(sse(app.backend.start_backup().await?, app.stop.clone()))
}

/// Read the whole repository, and validate the archives of one backup
#[utoipa::path(
    post,
    path = "/v1/backups/verify",
    tag = "volumes",
    operation_id = "verify_backup",
    request_body = SelectBackup,
    responses(
        (status = 200, body = BackupProgress, content_type = "text/event-stream", description = "Server-sent events. The last has `result`, or is named `error`"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn verify(
    State(app): State<App>,
    Body(request): Body<SelectBackup>,
) -> Reply<impl IntoResponse> {
    Ok(sse(
        app.backend.start_verification(request).await?,
        app.stop.clone(),
    ))
}

/// Restore a backup
#[utoipa::path(
    post,
    path = "/v1/backups/restore",
    tag = "volumes",
    operation_id = "restore_backup",
    request_body = RestoreBackup,
    responses(
        (status = 200, body = BackupProgress, content_type = "text/event-stream", description = "Server-sent events. The last has `result`, or is named `error`"),
        (status = 404, body = ApiError, description = "No such node, or backups are not set up"),
    )
)]
async fn restore(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RestoreBackup>,
) -> Reply<impl IntoResponse> {
    Ok(sse(
        app.backend.start_restore(request, caller.name().to_owned()),
        app.stop.clone(),
    ))
}
