//! `/v1/snapshot` and `/v1/whatif`.

use axum::Json;
use axum::extract::State;
use starling_api::whatif::{Experiment, Prediction, Question, Snapshot};
use starling_api::{ApiError, codes};
use starling_deploy::simulator;
use tokio::sync::Semaphore;

use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(snapshot, survey)
}

/// A daemon runs one simulator at a time.
static SIMULATORS: Semaphore = Semaphore::const_new(1);

/// Take a snapshot of the state that determines scheduling
///
/// The snapshot contains no commands, variables, files or secrets.
#[utoipa::path(
    get,
    path = "/v1/snapshot",
    tag = "faults",
    operation_id = "snapshot",
    responses((status = 200, body = Snapshot, description = "The snapshot"))
)]
pub(crate) async fn snapshot(State(app): State<App>) -> Reply<Json<Snapshot>> {
    Ok(Json(app.backend.snapshot().await?))
}

/// Simulate the loss of each node and each zone, and list the single points of failure
///
/// The responding node runs the simulator. Nothing in the cluster changes.
#[utoipa::path(
    get,
    path = "/v1/whatif",
    tag = "faults",
    operation_id = "single_points_of_failure",
    responses(
        (status = 200, body = Prediction, description = "The outcome of each loss"),
        (status = 503, body = ApiError, description = "The simulator is not installed, or has failed"),
    )
)]
pub(crate) async fn survey(State(app): State<App>) -> Reply<Json<Prediction>> {
    let _turn = SIMULATORS.acquire().await;
    let experiment = Experiment {
        snapshot: app.backend.snapshot().await?,
        question: Question::Survey,
    };
    let prediction = simulator::predict(&experiment, true, |_, _| {}).await;
    let unavailable = |error| ApiError::new(codes::UNAVAILABLE, format!("{error}"));
    Ok(Json(prediction.map_err(unavailable)?))
}
