//! `/v1/classes`.

use axum::Json;
use axum::extract::State;
use starling_api::{
    Answer, ApiError, ClassTable, ClassView, ClassesImported, ForgetClass, PairView,
};

use crate::access::Caller;
use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, forget, export, import, interference)
}

/// List workload classes and their estimates
///
/// All nodes converge on the same table within seconds of a change.
#[utoipa::path(
    get,
    path = "/v1/classes",
    tag = "classes",
    operation_id = "list_classes",
    responses((status = 200, body = Answer<ClassView>, description = "The classes"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<ClassView>>> {
    Ok(Json(app.backend.classes().await?))
}

/// Discard the measurements of a class
///
/// Use this after faulty measurements or a change to the program. All nodes discard the data within seconds, and
/// learning starts again.
#[utoipa::path(
    post,
    path = "/v1/classes/forget",
    tag = "classes",
    operation_id = "forget_class",
    request_body = ForgetClass,
    responses(
        (status = 200, body = ForgetClass, description = "The measurements were discarded"),
        (status = 404, body = ApiError, description = "No such class"),
    )
)]
pub(crate) async fn forget(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<ForgetClass>,
) -> Reply<Json<ForgetClass>> {
    caller.acts_on(&request.class);
    app.backend.forget_class(request.class.clone()).await?;
    Ok(Json(request))
}

/// Export the learned measurements
///
/// If they do not all fit in one table, the classes with the most measurements are exported.
#[utoipa::path(
    get,
    path = "/v1/classes/export",
    tag = "classes",
    operation_id = "export_classes",
    responses((status = 200, body = ClassTable, description = "The class table"))
)]
pub(crate) async fn export(State(app): State<App>) -> Reply<Json<ClassTable>> {
    Ok(Json(app.backend.export_classes().await?))
}

/// Import the measurements of another cluster
///
/// Measurements that this cluster already has are kept. The others reach all nodes by gossip.
#[utoipa::path(
    post,
    path = "/v1/classes/import",
    tag = "classes",
    operation_id = "import_classes",
    request_body = ClassTable,
    responses(
        (status = 200, body = ClassesImported, description = "The table was imported"),
        (status = 400, body = ApiError, description = "The table is invalid, and nothing was imported"),
    )
)]
pub(crate) async fn import(
    State(app): State<App>,
    Body(table): Body<ClassTable>,
) -> Reply<Json<ClassesImported>> {
    Ok(Json(app.backend.import_classes(table).await?))
}

/// List the estimated slowdown for each pair of classes
///
/// Covers up to 48 classes, those with the most measurements. The measurements are at `/v1/classes`.
#[utoipa::path(
    get,
    path = "/v1/interference",
    tag = "classes",
    responses((status = 200, body = Answer<PairView>, description = "The class pairs"))
)]
pub(crate) async fn interference(State(app): State<App>) -> Reply<Json<Answer<PairView>>> {
    Ok(Json(app.backend.class_pairs().await?))
}
