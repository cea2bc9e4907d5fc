//! `/v1/volumes/{name}/export` and `/v1/volumes/{name}/import`.

use axum::extract::State;
use axum::response::IntoResponse;
use starling_api::{ApiError, ArchiveProgress, ExportVolume, ImportVolume};

use crate::extract::{Body, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::sse;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(export, import)
}

/// Export a volume as a crash-consistent tar archive
///
/// Server-sent events, each an ArchiveProgress. The last one has `archive`: read its content from `/v1/content/{hash}` and
/// `/v1/chunks/{hash}`, then close the stream. An event named `error` carries an ApiError and is the last.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/export",
    tag = "volumes",
    operation_id = "export_volume",
    params(("name" = String, Path, description = "The volume's name")),
    request_body = ExportVolume,
    responses(
        (status = 200, body = ArchiveProgress, content_type = "text/event-stream", description = "The export has started"),
        (status = 404, body = ApiError, description = "No such volume"),
        (status = 503, body = ApiError, description = "Its home is unreachable"),
    )
)]
pub(crate) async fn export(
    State(app): State<App>,
    Segment(name): Segment,
    Body(request): Body<ExportVolume>,
) -> Reply<impl IntoResponse> {
    let progress = app.backend.export_volume(name, request).await?;
    Ok(sse(progress, app.stop.clone()))
}

/// Create or replace a volume from a tar archive
///
/// Upload the archive as content first. Server-sent events follow, each an ArchiveProgress, the last one with `archive`. An
/// event named `error` carries an ApiError and is the last. Closing the stream cancels the import, unless the data is
/// already being replaced.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/import",
    tag = "volumes",
    operation_id = "import_volume",
    params(("name" = String, Path, description = "The volume's name")),
    request_body = ImportVolume,
    responses(
        (status = 200, body = ArchiveProgress, content_type = "text/event-stream", description = "The import has started"),
        (status = 404, body = ApiError, description = "No such node or content"),
        (status = 422, body = ApiError, description = "The name or the node is invalid, or `force` is required"),
        (status = 503, body = ApiError, description = "The node is unreachable"),
    )
)]
pub(crate) async fn import(
    State(app): State<App>,
    Segment(name): Segment,
    Body(request): Body<ImportVolume>,
) -> Reply<impl IntoResponse> {
    let progress = app.backend.import_volume(name, request).await?;
    Ok(sse(progress, app.stop.clone()))
}
