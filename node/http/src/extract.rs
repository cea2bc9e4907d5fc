//! Request extractors whose errors name the invalid field.

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use futures::StreamExt as _;
use serde::de::DeserializeOwned;
use starling_api::{ApiError, codes};

use crate::access::Caller;
use crate::memory::Reservation;
use crate::reply::Refusal;
use crate::state::App;

/// Maximum size of a request body in bytes, several times that of the largest job.
pub(crate) const MAX_BODY: usize = 256 * 1024;
/// The same for the services and files of a project.
const MAX_DECLARATION: usize = 16 << 20;
/// Maximum memory of a decoded declaration, in bytes.
const MAX_DECODED: usize = 96 << 20;

/// A JSON body, regardless of its content type.
pub(crate) struct Body<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Refusal;

    async fn from_request(request: Request, state: &S) -> Result<Self, Refusal> {
        let bytes = Bytes::from_request(request, state).await.map_err(|error| {
            let text = error.body_text();
            match error.into_response().status() {
                StatusCode::PAYLOAD_TOO_LARGE => too_large(MAX_BODY),
                _ => ApiError::new(codes::BAD_REQUEST, text),
            }
        })?;
        Ok(Self(decode(&bytes)?))
    }
}

/// A JSON body with many jobs, and the reservation of its memory.
pub(crate) struct LargeBody<T>(pub(crate) T, pub(crate) Reservation);

impl<T: DeserializeOwned> FromRequest<App> for LargeBody<T> {
    type Rejection = Refusal;

    async fn from_request(request: Request, app: &App) -> Result<Self, Refusal> {
        let (mut parts, body) = request.into_parts();
        let caller = Caller::from_request_parts(&mut parts, app).await?;
        let mut reservation = app.memory.reserve(caller.name(), 0)?;
        let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
        while let Some(chunk) = chunks.next().await {
            let chunk =
                chunk.map_err(|error| ApiError::new(codes::BAD_REQUEST, error.to_string()))?;
            if bytes.len() + chunk.len() > MAX_DECLARATION {
                return Err(too_large(MAX_DECLARATION).into());
            }
            reservation.grow(2 * chunk.len())?;
            bytes.extend_from_slice(&chunk);
        }
        let size = decoded_size(&bytes);
        if size > MAX_DECODED {
            let error = ApiError::new(
                codes::TOO_LARGE,
                "the request has too many jobs, lists and values",
            );
            return Err(error.with_remedy("send fewer jobs at a time").into());
        }
        reservation.grow(size)?;
        Ok(Self(decode(&bytes)?, reservation))
    }
}

/// Estimates the memory of decoded JSON. Any object or array, even an empty one, can become a job.
fn decoded_size(json: &[u8]) -> usize {
    let (mut size, mut is_in_string, mut bytes) = (json.len(), false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b'{' | b'[' if !is_in_string => {
                size = size.saturating_add(size_of::<starling_api::JobRequest>())
            }
            b',' if !is_in_string => size = size.saturating_add(128),
            _ => {}
        }
    }
    size
}

fn too_large(limit: usize) -> ApiError {
    let remedy = format!(
        "the maximum is {} KiB; upload larger input as a file",
        limit / 1024
    );
    ApiError::new(codes::TOO_LARGE, "the request is too large").with_remedy(remedy)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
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
    Ok(value)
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
