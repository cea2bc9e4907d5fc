//! Responses that the ingress generates itself. They reveal nothing about the cluster.

use axum::body::Body;
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

/// The value of `Retry-After`, in seconds.
const RETRY_AFTER_SECS: HeaderValue = HeaderValue::from_static("5");

/// A response in place of a task's.
#[derive(Debug)]
pub(crate) enum Reply {
    Error(StatusCode),
    /// The request checks the health of a sleeping service.
    Asleep,
    /// A sleeping service did not start in time.
    NotWoken,
    /// Too many requests are waiting for sleeping services.
    QueueFull,
    /// The route requires a password for this realm.
    Unauthorized(String),
    /// The response with which the authentication server refuses the request.
    Denied(Box<Response<Body>>),
    /// The authentication server did not respond.
    NoAuthServer,
}

impl From<StatusCode> for Reply {
    fn from(status: StatusCode) -> Self {
        Self::Error(status)
    }
}

impl Reply {
    pub(crate) fn into_response(self) -> Response<Body> {
        let unavailable = |what| page_with(StatusCode::SERVICE_UNAVAILABLE, what);
        match self {
            Self::Error(status) => page(status),
            Self::Unauthorized(realm) => {
                let mut response = page(StatusCode::UNAUTHORIZED);
                if let Ok(value) = HeaderValue::try_from(format!("Basic realm=\"{realm}\"")) {
                    response.headers_mut().insert(WWW_AUTHENTICATE, value);
                }
                response
            }
            Self::Denied(response) => *response,
            Self::NoAuthServer => unavailable("The authentication server is unavailable."),
            Self::Asleep => text("asleep\n".to_owned()),
            Self::NotWoken => {
                unavailable("The service starts on demand, and was not ready within a minute.")
            }
            Self::QueueFull => unavailable(
                "The service is starting, and too many requests are waiting. Try again shortly.",
            ),
        }
    }
}

/// An HTML error page.
fn page(status: StatusCode) -> Response<Body> {
    let what = match status {
        StatusCode::BAD_REQUEST => "The request has an invalid host name or an ambiguous path.",
        StatusCode::UNAUTHORIZED => "A user name and a password are required.",
        StatusCode::FORBIDDEN => "Access from your address is not allowed.",
        StatusCode::REQUEST_TIMEOUT => "The request was not received completely.",
        StatusCode::NOT_FOUND => "Nothing was found at this address.",
        StatusCode::GATEWAY_TIMEOUT => "The service did not respond in time.",
        _ => "The service is temporarily unavailable. Try again shortly.",
    };
    page_with(status, what)
}

fn page_with(status: StatusCode, what: &str) -> Response<Body> {
    let text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{status}</title><p>{what}</p></html>\n"
    );
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    let html = HeaderValue::from_static("text/html; charset=utf-8");
    headers.insert(CONTENT_TYPE, html);
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(RETRY_AFTER, RETRY_AFTER_SECS);
    }
    response
}

/// A plain text response.
pub(crate) fn text(text: String) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    let plain = HeaderValue::from_static("text/plain");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

/// A permanent redirect.
pub(crate) fn redirect(to: &str) -> Response<Body> {
    let mut response = page(StatusCode::BAD_REQUEST);
    if let Ok(to) = HeaderValue::from_str(to) {
        response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
        response.headers_mut().insert(LOCATION, to);
    }
    response
}
