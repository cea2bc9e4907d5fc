//! `/v1/nodes`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::HOST;
use serde::Deserialize;
use starling_api::{
    Answer, ApiError, Drain, LinkView, NodeRef, NodeState, NodeView, PartitionView, ResidentsView,
    TargetsView,
};
use utoipa::IntoParams;

use crate::extract::{Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(
        list, links, partitions, residents, targets, leave, drain, undrain
    )
}

/// List the nodes known to this node
#[utoipa::path(
    get,
    path = "/v1/nodes",
    tag = "nodes",
    operation_id = "list_nodes",
    responses((status = 200, body = Answer<NodeView>, description = "The nodes"))
)]
pub(crate) async fn list(State(app): State<App>) -> Reply<Json<Answer<NodeView>>> {
    Ok(Json(app.backend.nodes().await?))
}

/// List this node's links to other nodes
///
/// Includes the nodes whose last dial failed, with the error at each address.
#[utoipa::path(
    get,
    path = "/v1/links",
    tag = "nodes",
    responses((status = 200, body = Answer<LinkView>, description = "The links"))
)]
pub(crate) async fn links(State(app): State<App>) -> Reply<Json<Answer<LinkView>>> {
    Ok(Json(app.backend.links().await?))
}

/// List network partitions and what each side did
///
/// Assembled from the last 16 partitions that each node has observed, newest first.
#[utoipa::path(
    get,
    path = "/v1/partitions",
    tag = "nodes",
    responses((status = 200, body = Answer<PartitionView>, description = "The partitions"))
)]
pub(crate) async fn partitions(State(app): State<App>) -> Reply<Json<Answer<PartitionView>>> {
    Ok(Json(app.backend.partitions().await?))
}

/// List the tasks on each node with their measured usage
///
/// Nodes that do not respond in time, or whose version lacks this feature, are listed in `silent`.
#[utoipa::path(
    get,
    path = "/v1/residents",
    tag = "nodes",
    responses((status = 200, body = Answer<ResidentsView>, description = "The tasks of each node"))
)]
pub(crate) async fn residents(State(app): State<App>) -> Reply<Json<Answer<ResidentsView>>> {
    Ok(Json(app.backend.residents().await?))
}

/// List the nodes for Prometheus HTTP service discovery
///
/// The responding node proxies the metrics of all others, so one address and one token are enough.
#[utoipa::path(
    get,
    path = "/v1/targets",
    tag = "nodes",
    operation_id = "list_targets",
    responses((status = 200, body = [TargetsView], description = "One target per reachable node"))
)]
pub(crate) async fn targets(
    State(app): State<App>,
    headers: HeaderMap,
) -> Reply<Json<Vec<TargetsView>>> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.unwrap_or("localhost").to_owned();
    let is_reachable =
        |node: &NodeView| matches!(node.state, NodeState::Alive | NodeState::Suspect);
    let nodes = app.backend.nodes().await?.items.into_iter();
    let targets = nodes.filter(is_reachable).map(|node| {
        let name = node.reference().label().to_owned();
        let labels = [
            ("__param_node", node.id),
            ("instance", name.clone()),
            ("node", name),
        ];
        TargetsView {
            targets: vec![host.clone()],
            labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        }
    });
    Ok(Json(targets.collect()))
}

/// Make a node leave the cluster
///
/// Its tasks are rescheduled and its daemon stops. The node rejoins if it is started again.
#[utoipa::path(
    post,
    path = "/v1/nodes/{id}/leave",
    tag = "nodes",
    params(("id" = String, Path, description = "Node name or unique ID prefix")),
    responses(
        (status = 200, body = NodeRef, description = "The node is leaving"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 503, body = ApiError, description = "The node is unreachable"),
    )
)]
pub(crate) async fn leave(State(app): State<App>, Segment(id): Segment) -> Reply<Json<NodeRef>> {
    Ok(Json(app.backend.leave(id).await?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct DrainParams {
    /// Milliseconds after which the remaining tasks are evicted and rescheduled. Default: tasks run until they exit.
    deadline_ms: Option<u64>,
}

/// Stop placing new tasks on a node
#[utoipa::path(
    post,
    path = "/v1/nodes/{id}/drain",
    tag = "nodes",
    params(("id" = String, Path, description = "Node name or unique ID prefix"), DrainParams),
    responses(
        (status = 200, body = Drain, description = "The node is draining"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 503, body = ApiError, description = "The node is unreachable"),
    )
)]
pub(crate) async fn drain(
    State(app): State<App>,
    Segment(id): Segment,
    Params(params): Params<DrainParams>,
) -> Reply<Json<Drain>> {
    let deadline = params.deadline_ms.map(Duration::from_millis);
    Ok(Json(app.backend.drain(id, true, deadline).await?))
}

/// Let a drained node accept tasks again
#[utoipa::path(
    post,
    path = "/v1/nodes/{id}/undrain",
    tag = "nodes",
    params(("id" = String, Path, description = "Node name or unique ID prefix")),
    responses(
        (status = 200, body = Drain, description = "The node accepts tasks"),
        (status = 404, body = ApiError, description = "No such node"),
        (status = 503, body = ApiError, description = "The node is unreachable"),
    )
)]
pub(crate) async fn undrain(State(app): State<App>, Segment(id): Segment) -> Reply<Json<Drain>> {
    Ok(Json(app.backend.drain(id, false, None).await?))
}
