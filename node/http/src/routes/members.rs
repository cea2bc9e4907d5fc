//! Membership: roles, join tokens, expulsion and the recovery key.

use axum::extract::State;
use axum::{Extension, Json};
use starling_api::{ApiError, RecoveryRequest, TrustChange, TrustChanged, TrustView};

use super::node_wide::require_unix_socket;
use crate::access::Caller;
use crate::extract::Body;
use crate::guard::Via;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(show, change, recover)
}

/// List the members with their roles, and the join tokens
#[utoipa::path(
    get,
    path = "/v1/trust",
    operation_id = "show_trust",
    tag = "nodes",
    responses((status = 200, body = TrustView, description = "The membership"))
)]
pub(crate) async fn show(State(app): State<App>) -> Reply<Json<TrustView>> {
    Ok(Json(app.backend.trust().await?))
}

/// Change the membership
///
/// The responding node signs the change, so it must be an admin. Join tokens and the recovery key are issued only over
/// the Unix socket.
#[utoipa::path(
    post,
    path = "/v1/trust",
    operation_id = "change_trust",
    tag = "nodes",
    request_body = TrustChange,
    responses(
        (status = 200, body = TrustChanged, description = "The change is stored on this node, and spreads to the others"),
        (status = 403, body = ApiError, description = "The node is a worker, or a key was requested over TCP"),
        (status = 404, body = ApiError, description = "No such node or token"),
        (status = 422, body = ApiError, description = "The change is not possible in the cluster's state"),
    )
)]
pub(crate) async fn change(
    State(app): State<App>,
    caller: Caller,
    Extension(via): Extension<Via>,
    Body(change): Body<TrustChange>,
) -> Reply<Json<TrustChanged>> {
    caller.acts_on(describe(&change));
    let problem = "join tokens and recovery keys are issued only over the Unix socket";
    match change {
        TrustChange::IssueToken { .. } => require_unix_socket(via, problem, "token")?,
        TrustChange::CreateRecoveryKey { .. } => require_unix_socket(via, problem, "recovery-key")?,
        _ => {}
    }
    Ok(Json(app.backend.change_trust(change, None).await?))
}

/// Change the membership with the recovery key
///
/// Works on any node, including a worker. Available only over the Unix socket.
#[utoipa::path(
    post,
    path = "/v1/trust/recover",
    operation_id = "recover_trust",
    tag = "nodes",
    request_body = RecoveryRequest,
    responses(
        (status = 200, body = TrustChanged, description = "The change is stored on this node, and spreads to the others"),
        (status = 403, body = ApiError, description = "The key is not the cluster's recovery key, or was sent over TCP"),
        (status = 422, body = ApiError, description = "The recovery key cannot make this change"),
    )
)]
pub(crate) async fn recover(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RecoveryRequest>,
) -> Reply<Json<TrustChanged>> {
    caller.acts_on(describe(&request.change));
    let changed = app.backend.change_trust(request.change, Some(request.key));
    Ok(Json(changed.await?))
}

/// The object of a change in the audit log.
fn describe(change: &TrustChange) -> String {
    match change {
        TrustChange::IssueToken { .. } => "print join token".to_owned(),
        // The argument may be the token itself.
        TrustChange::RevokeToken { id, .. } => format!("revoke token {id:.8}"),
        TrustChange::Expel { node, .. } => format!("expel {node}"),
        TrustChange::Grant { node, .. } => format!("set role or labels of {node}"),
        TrustChange::Confirm { node, .. } => format!("confirm {node}"),
        TrustChange::CreateRecoveryKey { .. } => "print recovery key".to_owned(),
        TrustChange::Enable { .. } => "enable".to_owned(),
        TrustChange::Lock { .. } => "lock".to_owned(),
    }
}
