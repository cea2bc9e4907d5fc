//! `/v1/certificates`. Only admins may use it, because lego can run programs on the ingress nodes.

use axum::Json;
use axum::extract::State;
use starling_api::{AddCertificate, Answer, ApiError, CertificateView, RemoveCertificate, clipped};

use crate::access::Caller;
use crate::extract::Body;
use crate::reply::Reply;
use crate::route_set::{RouteSet, routes};
use crate::state::App;

pub(crate) fn routes() -> RouteSet {
    routes!(list, add, remove)
}

/// List the certificates that are ordered with a DNS challenge
#[utoipa::path(
    get,
    path = "/v1/certificates",
    tag = "secrets",
    operation_id = "list_certificates",
    responses((status = 200, body = Answer<CertificateView>, description = "The certificates, by name"))
)]
async fn list(State(app): State<App>) -> Reply<Json<Answer<CertificateView>>> {
    Ok(Json(app.backend.certificates().await?))
}

/// Order and renew a certificate with a DNS challenge
#[utoipa::path(
    post,
    path = "/v1/certificates/add",
    tag = "secrets",
    operation_id = "add_certificate",
    request_body = AddCertificate,
    responses(
        (status = 200, body = CertificateView, description = "The request is stored; the order follows"),
        (status = 422, body = ApiError, description = "The request or the secret is invalid, or no node can order"),
    )
)]
async fn add(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<AddCertificate>,
) -> Reply<Json<CertificateView>> {
    caller.acts_on(clipped(&request.name));
    Ok(Json(app.backend.add_certificate(request).await?))
}

/// Stop renewing a certificate
#[utoipa::path(
    post,
    path = "/v1/certificates/remove",
    tag = "secrets",
    operation_id = "remove_certificate",
    request_body = RemoveCertificate,
    responses(
        (status = 200, body = CertificateView, description = "The certificate, which is served until it expires"),
        (status = 404, body = ApiError, description = "No such certificate"),
    )
)]
async fn remove(
    State(app): State<App>,
    caller: Caller,
    Body(request): Body<RemoveCertificate>,
) -> Reply<Json<CertificateView>> {
    caller.acts_on(clipped(&request.name));
    Ok(Json(app.backend.remove_certificate(request.name).await?))
}
