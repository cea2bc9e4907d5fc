//! `/v1/access`, `/v1/users` and `/v1/audit`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use starling_api::authority::Proof;
use starling_api::{
    AccessView, AddUser, AddedUser, Answer, ApiError, AuditQuery, AuditRecord, MAX_API_NODES,
    RegisterKey, UserRole, UserView, codes,
};
use starling_types::NodeId;
use utoipa::IntoParams;

use crate::access::Caller;
use crate::connection::{Peer, Transport};
use crate::extract::{Body, Params, Segment};
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(access, register_key, list, add, remove, audit)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AccessParams {
    /// Comma-separated IDs of up to 8 nodes. The response lists those that are admin nodes. Default: none.
    #[serde(default)]
    nodes: String,
}

/// Get the caller's name and role, and the admin nodes that serve the API
#[utoipa::path(
    get,
    path = "/v1/access",
    operation_id = "show_access",
    tag = "users",
    params(AccessParams),
    responses((status = 200, body = AccessView, description = "The caller's access"))
)]
async fn access(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<AccessParams>,
) -> Json<AccessView> {
    let mut view = AccessView {
        user: caller.name().to_owned(),
        access: match caller.require_admin_node() {
            Ok(()) => caller.user().access.clone(),
            Err(_) => UserRole::Viewer.into(),
        },
        nodes: Vec::new(),
    };
    if let Some(authority) = &app.authority {
        let known: Vec<_> = params.nodes.split(',').take(MAX_API_NODES).collect();
        view.nodes = authority.api_nodes(&known);
    }
    Json(view)
}

/// Exchange a one-time line for a key
///
/// The client presents the line's key as its TLS certificate.
#[utoipa::path(
    post,
    path = "/v1/access/key",
    tag = "users",
    request_body = RegisterKey,
    responses(
        (status = 200, body = UserView, description = "The key is in the membership log"),
        (status = 401, body = ApiError, description = "The line was used or revoked, or has expired"),
    )
)]
async fn register_key(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RegisterKey>,
) -> Reply<Json<UserView>> {
    caller.acts_on(caller.name());
    let (Some(Proof::Key(invite)), Ok(NodeId(key))) =
        (caller.identity().proof, request.key.parse())
    else {
        let remedy = "use `starling context add`";
        return Err(ApiError::invalid("key", "not a public key", remedy).into());
    };
    Ok(Json(app.authority()?.register_key(invite, key).await?))
}

/// List the users
#[utoipa::path(
    get,
    path = "/v1/users",
    operation_id = "list_users",
    tag = "users",
    responses((status = 200, body = Answer<UserView>, description = "The users whose credentials are valid"))
)]
async fn list(State(app): State<App>) -> Reply<Json<Answer<UserView>>> {
    Ok(Json(Answer::complete(app.authority()?.users())))
}

/// Add a user
///
/// The response contains the credential, so the request needs TLS, loopback or the Unix socket.
#[utoipa::path(
    post,
    path = "/v1/users",
    operation_id = "add_user",
    tag = "users",
    request_body = AddUser,
    responses(
        (status = 201, body = AddedUser, description = "The user was added"),
        (status = 422, body = ApiError, description = "A field is invalid, the name is taken, or the cluster has no membership log"),
    )
)]
async fn add(
    State(app): State<App>,
    caller: Caller,
    axum::Extension(peer): axum::Extension<std::sync::Arc<Peer>>,
    Body(mut request): Body<AddUser>,
) -> Reply<(StatusCode, Json<AddedUser>)> {
    caller.acts_on(format!("{} ({})", request.name, request.access.role));
    if let Transport::Tcp {
        from,
        is_tls: false,
        ..
    } = peer.transport
        && !from.is_loopback()
    {
        let refusal = ApiError::new(codes::FORBIDDEN, "credentials are not sent over plain HTTP");
        return Err(refusal
            .with_remedy("run `starling user add` on a node")
            .into());
    }
    caller.name().clone_into(&mut request.added_by);
    let added = app.authority()?.add_user(request).await?;
    Ok((StatusCode::CREATED, Json(added)))
}

/// Remove a user
///
/// Each node closes the user's connections within a second of learning of the change. The user's jobs keep running.
#[utoipa::path(
    delete,
    path = "/v1/users/{name}",
    operation_id = "remove_user",
    tag = "users",
    params(("name" = String, Path, description = "The user's name")),
    responses(
        (status = 200, body = UserView, description = "The user was removed"),
        (status = 404, body = ApiError, description = "No such user"),
    )
)]
async fn remove(State(app): State<App>, Segment(name): Segment) -> Reply<Json<UserView>> {
    let mut user = app.authority()?.remove_user(name).await?;
    let access = user.access.clone();
    let could_use =
        |project: &String| access.role == UserRole::Admin || access.projects.contains(project);
    if access.role != UserRole::Viewer {
        // The user is removed, so a failure of these lists must not fail the request.
        let (secrets, jobs) = tokio::join!(app.backend.secrets(), app.backend.jobs());
        let secrets = secrets.into_iter().flat_map(|it| it.items);
        let secrets = secrets.filter(|it| it.latest && could_use(&it.project));
        user.exposed = secrets.map(|it| it.qualified_name()).collect();
        let jobs = jobs.into_iter().flat_map(|it| it.items);
        let jobs = jobs.filter(|it| !it.state.is_over() && could_use(&it.project));
        user.jobs = jobs.map(|it| it.qualified_name()).collect();
    }
    Ok(Json(user))
}

/// Get the audit records of all nodes, oldest first
#[utoipa::path(
    get,
    path = "/v1/audit",
    operation_id = "list_audit_records",
    tag = "users",
    params(AuditQuery),
    responses((status = 200, body = Answer<AuditRecord>, description = "The records, and the nodes that did not respond"))
)]
async fn audit(
    State(app): State<App>,
    Params(query): Params<AuditQuery>,
) -> Reply<Json<Answer<AuditRecord>>> {
    if !(1..=AuditQuery::MAX_LIMIT).contains(&query.limit) {
        let remedy = format!("specify 1 to {}", AuditQuery::MAX_LIMIT);
        return Err(ApiError::invalid("limit", "out of range", remedy).into());
    }
    Ok(Json(app.authority()?.audit(query).await?))
}
