//! Request extractors whose errors name the invalid field.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use serde::de::DeserializeOwned;
use starling_api::{ApiError, codes};

use crate::reply::Refusal;

/// Maximum size of a request body in bytes, several times that of the largest job.
pub(crate) const MAX_BODY: usize = 256 * 1024;
/// The same for the services and files of a project.
pub(crate) const MAX_DECLARATION: usize = 16 << 20;

/// A JSON body, regardless of its content type.
pub(crate) struct Body<T, const LIMIT: usize = MAX_BODY>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned, const LIMIT: usize> FromRequest<S> for Body<T, LIMIT> {
    type Rejection = Refusal;

    async fn from_request(mut request: Request, state: &S) -> Result<Self, Refusal> {
        DefaultBodyLimit::max(LIMIT).apply(&mut request);
        let bytes = Bytes::from_request(request, state).await.map_err(|error| {
            let text = error.body_text();
            if error.into_response().status() == StatusCode::PAYLOAD_TOO_LARGE {
                ApiError::new(codes::TOO_LARGE, "the request is too large").with_remedy(format!(
                    "the maximum is {} KiB; upload larger input as a file",
                    LIMIT / 1024
                ))
            } else {
                ApiError::new(codes::BAD_REQUEST, text)
            }
        })?;
        let mut json = serde_json::Deserializer::from_slice(&bytes);
        let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
            let path = error.path().to_string();
            let refusal = ApiError::new(codes::BAD_REQUEST, error.inner().to_string())
                .with_remedy("see /openapi.json for the request format");
            // A truncated document may have no field name to report.
            if path == "." || path.ends_with('?') {
                refusal
            } else {
                refusal.with_field(&path)
            }
        })?;
        json.end()
            .map_err(|error| ApiError::new(codes::BAD_REQUEST, error.to_string()))?;
        Ok(Self(value))
    }
}

/// Query parameters.
pub(crate) struct Params<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        let query = Query::<T>::try_from_uri(&parts.uri).map_err(|error| {
            ApiError::new(codes::BAD_REQUEST, error.body_text()).with_field("query")
        })?;
        Ok(Self(query.0))
    }
}

/// The single path parameter. If the guard has looked the object up, it is the ID that the guard checked.
#[derive(Clone)]
pub(crate) struct Segment(pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for Segment {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        if let Some(checked) = parts.extensions.get::<Self>() {
            return Ok(checked.clone());
        }
        let path = Path::<String>::from_request_parts(parts, state)
            .await
            .map_err(|error| {
                ApiError::new(codes::BAD_REQUEST, error.body_text()).with_field("id")
            })?;
        Ok(Self(path.0))
    }
}
