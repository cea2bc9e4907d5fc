//! `/v1/sessions`: signing in to this node, and out.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use starling_api::sessions::{SessionView, SignIn, SignedIn};
use starling_api::{Answer, ApiError, UserRole, codes};

use crate::access::Caller;
use crate::extract::{Body, Segment};
use crate::guard::identify;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::sessions::Session;
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, begin, end)
}

/// The valid sessions that the caller may see and end: its own, or all for an admin.
fn visible(app: &App, caller: &Caller) -> Vec<Arc<Session>> {
    let is_admin =
        caller.user().access.role == UserRole::Admin && caller.require_admin_node().is_ok();
    let mut sessions = app.sessions.list();
    sessions.retain(|it| {
        (is_admin || it.view.user == caller.name()) && identify(app, it.issuer, None).is_some()
    });
    sessions
}

/// List the sessions on this node
#[utoipa::path(
    get, path = "/v1/sessions", operation_id = "list_sessions", tag = "users",
    responses((status = 200, body = Answer<SessionView>, description = "The caller's sessions, or all for an admin; oldest first"))
)]
async fn list(State(app): State<App>, caller: Caller) -> Json<Answer<SessionView>> {
    let own = caller.identity().session.as_ref();
    let views = visible(&app, &caller).into_iter().map(|it| SessionView {
        current: own.is_some_and(|own| Arc::ptr_eq(own, &it)),
        ..it.view.clone()
    });
    Json(Answer::complete(views.collect()))
}

/// Sign in
///
/// Exchanges the request's credential for a token with the same role. Only this node accepts the token, for 30 days and
/// while the credential is valid.
#[utoipa::path(
    post, path = "/v1/sessions", operation_id = "sign_in", tag = "users",
    request_body = SignIn,
    responses(
        (status = 201, body = SignedIn, description = "The session has begun"),
        (status = 403, body = ApiError, description = "The request was made in a session, or over the Unix socket"),
    )
)]
async fn begin(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<SignIn>,
) -> Reply<(StatusCode, Json<SignedIn>)> {
    let identity = caller.identity();
    let issuer = identity
        .proof
        .map(Into::into)
        .or_else(|| app.secret.issuer());
    // Otherwise a stolen session could outlast its revocation.
    let is_allowed =
        (identity.session.as_ref()).is_none_or(|it| it.is_link && !request.link && it.end());
    let (Some(issuer), Some(from), true) = (issuer, identity.from, is_allowed) else {
        let refusal = ApiError::new(codes::FORBIDDEN, "this credential cannot begin a session");
        return Err(refusal.with_remedy("run `starling open`").into());
    };
    let begun = app
        .sessions
        .begin(issuer, caller.name(), from.to_string(), &request);
    let (token, session) = begun?;
    caller.acts_on(&session.id);
    // A full disk must not lock out the user who would free it.
    if !request.link
        && let Err(error) = app.sessions.save().await
    {
        tracing::warn!(%error, "cannot store a session; it ends when the daemon stops");
    }
    Ok((StatusCode::CREATED, Json(SignedIn { token, session })))
}

/// End a session
///
/// Its connections are closed within a second.
#[utoipa::path(
    delete, path = "/v1/sessions/{id}", operation_id = "end_session", tag = "users",
    params(("id" = String, Path, description = "Session ID")),
    responses(
        (status = 200, body = SessionView, description = "The session has ended"),
        (status = 404, body = ApiError, description = "No such session, or it is that of another user"),
        (status = 507, body = ApiError, description = "The session has ended, but a restart would restore it"),
    )
)]
async fn end(
    State(app): State<App>,
    caller: Caller,
    Segment(id): Segment,
) -> Reply<Json<SessionView>> {
    let session = visible(&app, &caller)
        .into_iter()
        .find(|it| it.view.id == id);
    let session = session.ok_or_else(|| ApiError::not_found("session", &id))?;
    session.end();
    app.sessions.save().await.map_err(|error| {
        let text = format!("the session has ended, but a restart would restore it: {error}");
        ApiError::new(codes::STORAGE, text)
            .with_remedy("delete sessions.json in the node's data directory")
    })?;
    Ok(Json(session.view.clone()))
}
