//! `/v1/secrets`. No response contains a value.

use axum::Json;
use axum::extract::State;
use starling_api::text::qualified;
use starling_api::{Answer, ApiError, RemoveSecret, SecretStored, SecretView, SetSecret};

use crate::access::Caller;
use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, set, remove)
}

/// Names a secret in the audit. A user who writes `NAME=VALUE` by mistake must not leave the value there.
fn object(project: &str, name: &str) -> String {
    let name = qualified(project, name).unwrap_or_default();
    name.split('=').next().unwrap_or_default().to_owned()
}

/// List the versions of all secrets, without their values
#[utoipa::path(
    get,
    path = "/v1/secrets",
    tag = "secrets",
    operation_id = "list_secrets",
    responses((status = 200, body = Answer<SecretView>, description = "The versions, by project and name, oldest first"))
)]
async fn list(State(app): State<App>, caller: Caller) -> Reply<Json<Answer<SecretView>>> {
    let mut secrets = app.backend.secrets().await?;
    secrets.items.retain(|it| caller.may_use(&it.project));
    Ok(Json(secrets))
}

/// Store the value of a secret
///
/// Jobs that were submitted earlier keep their version.
#[utoipa::path(
    post,
    path = "/v1/secrets/set",
    tag = "secrets",
    operation_id = "set_secret",
    request_body = SetSecret,
    responses(
        (status = 200, body = SecretStored, description = "The version that has the value"),
        (status = 422, body = ApiError, description = "The name or the value is invalid"),
    )
)]
async fn set(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<SetSecret>,
) -> Reply<Json<SecretStored>> {
    let name = object(&request.project, &request.name);
    caller.acts_on(if request.dry_run {
        name + " (dry run)"
    } else {
        name
    });
    caller.require_project(&request.project)?;
    Ok(Json(app.backend.set_secret(request).await?))
}

/// Remove a secret
#[utoipa::path(
    post,
    path = "/v1/secrets/remove",
    tag = "secrets",
    operation_id = "remove_secret",
    request_body = RemoveSecret,
    responses(
        (status = 200, body = Answer<SecretView>, description = "The removed versions"),
        (status = 404, body = ApiError, description = "No such secret"),
        (status = 422, body = ApiError, description = "An unfinished job uses the secret"),
    )
)]
async fn remove(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RemoveSecret>,
) -> Reply<Json<Answer<SecretView>>> {
    caller.acts_on(object(&request.project, &request.name));
    caller.require_project(&request.project)?;
    Ok(Json(app.backend.remove_secret(request).await?))
}
