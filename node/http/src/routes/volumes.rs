//! `/v1/volumes`.

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use serde::Deserialize;
use starling_api::{
    AdoptVolume, Answer, ApiError, CopyVolume, ForgetVolume, PromoteVolume, RemovedVolume,
    VolumeDetail, VolumeList, VolumeProgress, VolumeView,
};
use utoipa::IntoParams;

use crate::access::Caller;
use crate::backend::VolumeChange;
use crate::extract::{Body, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sse::{single_result, sse};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, inspect, remove, copy, forget, status, promote, adopt)
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemoveParams {
    /// Delete the volume even if it has copies.
    force: bool,
    /// Delete only its leftovers.
    leftovers: bool,
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct ForgetParams {
    /// Forget the volume even if it has copies.
    force: bool,
}

/// List volumes with their copies, errors and leftovers
///
/// Queries every node.
#[utoipa::path(
    get,
    path = "/v1/volumes/status",
    tag = "volumes",
    operation_id = "volume_status",
    responses((status = 200, body = VolumeList, description = "The volumes"))
)]
pub(crate) async fn status(State(app): State<App>) -> Reply<Json<VolumeList>> {
    Ok(Json(app.backend.volume_status().await?))
}

/// Promote a copy of a volume
///
/// The volumes of its group are promoted with it. One server-sent event follows when the copy is unpacked: a VolumeView, or
/// an event named `error` with an ApiError.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/promote",
    tag = "volumes",
    operation_id = "promote_volume",
    params(("name" = String, Path, description = "The volume's name")),
    request_body = PromoteVolume,
    responses((status = 200, body = VolumeView, content_type = "text/event-stream", description = "The new home"))
)]
pub(crate) async fn promote(
    State(app): State<App>,
    Segment(name): Segment,
    Body(request): Body<PromoteVolume>,
) -> impl IntoResponse {
    recover(app, name, VolumeChange::Promote(request))
}

/// Declare the data that a node has to be the volume
///
/// One server-sent event follows: a VolumeView, or an event named `error` with an ApiError.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/adopt",
    tag = "volumes",
    operation_id = "adopt_volume",
    params(("name" = String, Path, description = "The volume's name")),
    request_body = AdoptVolume,
    responses((status = 200, body = VolumeView, content_type = "text/event-stream", description = "The new home"))
)]
pub(crate) async fn adopt(
    State(app): State<App>,
    Segment(name): Segment,
    Body(request): Body<AdoptVolume>,
) -> impl IntoResponse {
    recover(app, name, VolumeChange::Adopt(request))
}

/// Responds with a stream, because a large volume can exceed the client's response timeout. The change completes even
/// if the client disconnects.
fn recover(app: App, name: String, change: VolumeChange) -> impl IntoResponse {
    let backend = app.backend;
    let work = async move {
        let home = backend.change_volume(name.clone(), change).await?;
        home.ok_or_else(|| ApiError::not_found("volume", &name))
    };
    single_result(work, app.stop)
}

/// List named volumes and their homes
///
/// Tasks that use a volume run on its home node, and wait while that node is unreachable. All nodes converge on the
/// same table within seconds of a change.
#[utoipa::path(
    get,
    path = "/v1/volumes",
    tag = "volumes",
    operation_id = "list_volumes",
    responses((status = 200, body = Answer<VolumeView>, description = "The volumes"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<VolumeView>>> {
    Ok(Json(app.backend.volumes().await?))
}

/// Get the details of a volume
#[utoipa::path(
    get,
    path = "/v1/volumes/{name}/inspect",
    tag = "volumes",
    operation_id = "inspect_volume",
    params(("name" = String, Path, description = "The volume's name")),
    responses(
        (status = 200, body = VolumeDetail, description = "The volume"),
        (status = 404, body = ApiError, description = "No such volume"),
    )
)]
pub(crate) async fn inspect(
    State(app): State<App>,
    Segment(name): Segment,
) -> Reply<Json<VolumeDetail>> {
    Ok(Json(app.backend.volume(name).await?))
}

/// Copy or move a volume to another node
///
/// Each server-sent event is a VolumeProgress, and the last one has `done`. An event named `error` carries an ApiError
/// and ends the stream. Only the changes since that node's last copy are transferred. Closing the stream cancels the
/// copy.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/copy",
    tag = "volumes",
    operation_id = "copy_volume",
    params(("name" = String, Path, description = "The volume's name")),
    request_body = CopyVolume,
    responses(
        (status = 200, body = VolumeProgress, content_type = "text/event-stream", description = "The copy has started"),
        (status = 404, body = ApiError, description = "No such volume or node"),
        (status = 409, body = ApiError, description = "The volume is already on that node"),
        (status = 429, body = ApiError, description = "The volume is in use and cannot be moved"),
        (status = 503, body = ApiError, description = "A node is unreachable"),
    )
)]
pub(crate) async fn copy(
    State(app): State<App>,
    Segment(name): Segment,
    Body(request): Body<CopyVolume>,
) -> Reply<impl IntoResponse> {
    let progress = app.backend.copy_volume(name, request).await?;
    Ok(sse(progress, app.stop.clone()))
}

/// Delete a volume with its data
///
/// Its leftovers on reachable nodes are deleted too. The next task that uses it begins with an empty one.
#[utoipa::path(
    post,
    path = "/v1/volumes/{name}/remove",
    tag = "volumes",
    operation_id = "remove_volume",
    params(("name" = String, Path, description = "The volume's name"), RemoveParams),
    responses(
        (status = 200, body = RemovedVolume, description = "The volume was deleted"),
        (status = 404, body = ApiError, description = "No such volume"),
        (status = 422, body = ApiError, description = "The volume has copies"),
        (status = 429, body = ApiError, description = "The volume is in use"),
        (status = 503, body = ApiError, description = "The volume's home is unreachable"),
    )
)]
pub(crate) async fn remove(
    State(app): State<App>,
    Segment(volume): Segment,
    Params(params): Params<RemoveParams>,
) -> Reply<Json<RemovedVolume>> {
    let change = match (params.leftovers, params.force) {
        (true, _) => Some(VolumeChange::RemoveLeftovers),
        (false, true) => Some(VolumeChange::ForceRemove),
        (false, false) => None,
    };
    match change {
        Some(change) => drop(app.backend.change_volume(volume.clone(), change).await?),
        None => app.backend.remove_volume(volume.clone()).await?,
    }
    Ok(Json(RemovedVolume { volume }))
}

/// Abandon the data of a volume
///
/// Use this when the home is permanently lost. The next task that uses the volume may start on any node, with an empty
/// volume. The data on the old home becomes a leftover.
#[utoipa::path(
    post,
    path = "/v1/volumes/forget",
    tag = "volumes",
    operation_id = "forget_volume",
    params(ForgetParams),
    request_body = ForgetVolume,
    responses(
        (status = 200, body = ForgetVolume, description = "The volume was forgotten"),
        (status = 422, body = ApiError, description = "The volume has copies"),
        (status = 404, body = ApiError, description = "No such volume"),
    )
)]
pub(crate) async fn forget(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<ForgetParams>,
    Body(request): Body<ForgetVolume>,
) -> Reply<Json<ForgetVolume>> {
    caller.acts_on(&request.volume);
    let volume = request.volume.clone();
    if params.force {
        app.backend
            .change_volume(volume, VolumeChange::ForceForget)
            .await?;
    } else {
        app.backend.forget_volume(volume).await?;
    }
    Ok(Json(request))
}
