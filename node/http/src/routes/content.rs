//! `/v1/content` and `/v1/chunks`: uploads and downloads. A job's files are uploaded before it is submitted.

use std::io::{self, Read};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, BodyDataStream, Bytes, to_bytes};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use bytes::Buf;
use futures::StreamExt;
use serde::Deserialize;
use starling_api::{ApiError, ContentRef, ContentState, codes};
use starling_content::{CHUNK, ContentError, MAX_LIST, Part, Store, pack_bytes, store_tar};
use starling_types::{Digest, NodeId};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use utoipa::IntoParams;

use crate::extract::{Params, Segment};
use crate::reply::{Refusal, Reply};
use crate::route_set::{RouteSet, routes};
use crate::state::App;

/// Maximum size of a single-request upload, in bytes.
const MAX_UPLOAD_BYTES: usize = 16 << 20;
/// Maximum number of missing chunks in one response.
const MAX_NAMED: usize = 4096;
/// Maximum time without data from a client that uploads an archive.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn routes() -> RouteSet {
    routes!(send, send_tar, offer, list, chunk, bytes)
}
/// Each upload of an archive occupies a thread, so their number is limited.
static ARCHIVE_UPLOADS: Semaphore = Semaphore::const_new(32);

/// Upload a file in one request
///
/// The maximum size is 16 MiB. Upload larger files and directories as a tar archive. The response has the
/// hash and size for a job's `files`.
#[utoipa::path(
    post,
    path = "/v1/content",
    tag = "content",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 201, body = ContentRef, description = "The hash and size of the content"),
        (status = 413, body = ApiError, description = "Larger than 16 MiB"),
        (status = 507, body = ApiError, description = "The disk or the cache is full"),
    )
)]
pub(crate) async fn send(
    State(app): State<App>,
    body: Body,
) -> Reply<(StatusCode, Json<ContentRef>)> {
    let bytes = read(body, MAX_UPLOAD_BYTES).await?;
    let answer = blocking(app.backend.store(), move |store| {
        let packed = pack_bytes(bytes.into());
        packed.keep_in(&store)?;
        Ok(ContentRef {
            hash: packed.name().to_string(),
            size: packed.list.size(),
        })
    });
    Ok((StatusCode::CREATED, Json(answer.await?)))
}

/// Upload a directory as a tar archive
///
/// The archive must not be compressed. It may have 50,000 files, directories and links that stay inside the directory.
/// The response has the hash and size for a job's `files`.
#[utoipa::path(
    post,
    path = "/v1/content/tar",
    tag = "content",
    request_body(content = Vec<u8>, content_type = "application/x-tar"),
    responses(
        (status = 201, body = ContentRef, description = "The hash and size of the directory"),
        (status = 422, body = ApiError, description = "The archive is invalid, or has an unsupported member"),
        (status = 507, body = ApiError, description = "The disk or the cache is full"),
    )
)]
pub(crate) async fn send_tar(
    State(app): State<App>,
    body: Body,
) -> Reply<(StatusCode, Json<ContentRef>)> {
    let permit = ARCHIVE_UPLOADS.acquire().await;
    let body = BodyReader {
        stream: body.into_data_stream(),
        piece: Bytes::new(),
        stop: app.stop.clone(),
    };
    let stored = blocking(app.backend.store(), move |store| {
        let _permit = permit;
        Ok(store_tar(body, &store))
    });
    let (name, size) = stored.await?.map_err(|error| match error {
        ContentError::Unfit { .. } => {
            let remedy = "create the archive with `tar -c -C DIRECTORY .`";
            ApiError::invalid("body", error.to_string(), remedy)
        }
        error => refusal(&error),
    })?;
    let hash = name.to_string();
    Ok((StatusCode::CREATED, Json(ContentRef { hash, size })))
}

/// Reads a request body on a blocking thread.
struct BodyReader {
    stream: BodyDataStream,
    piece: Bytes,
    stop: CancellationToken,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let next = self.stop.run_until_cancelled(self.stream.next());
            match Handle::current().block_on(tokio::time::timeout(READ_TIMEOUT, next))? {
                Some(Some(piece)) => self.piece = piece.map_err(io::Error::other)?,
                Some(None) => break,
                None => return Err(io::Error::other("the daemon is stopping")),
            }
        }
        (&mut self.piece).reader().read(buffer)
    }
}

/// Start an upload with a chunk list
///
/// The response lists chunks that the node is missing. If there are many, it lists only some.
#[utoipa::path(
    put,
    path = "/v1/content/{hash}",
    tag = "content",
    params(("hash" = String, Path, description = "Hash of the chunk list")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 200, body = ContentState, description = "The missing chunks"),
        (status = 422, body = ApiError, description = "The chunk list is invalid or does not match the hash"),
        (status = 507, body = ApiError, description = "The disk or the cache is full"),
    )
)]
pub(crate) async fn offer(
    State(app): State<App>,
    Segment(hash): Segment,
    body: Body,
) -> Reply<Json<ContentState>> {
    let name = digest(&hash)?;
    let list = read(body, MAX_LIST).await?;
    let missing = blocking(app.backend.store(), move |store| store.begin(name, &list)).await?;
    let missing = missing.iter().take(MAX_NAMED);
    Ok(Json(ContentState {
        missing: missing.map(|chunk| chunk.hash.to_string()).collect(),
    }))
}

/// Upload a chunk of a started upload
#[utoipa::path(
    put,
    path = "/v1/chunks/{hash}",
    tag = "content",
    params(("hash" = String, Path, description = "Hash of the chunk")),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 204, description = "The chunk was stored"),
        (status = 413, body = ApiError, description = "Larger than 1 MiB"),
        (status = 422, body = ApiError, description = "Checksum mismatch, or the chunk belongs to no upload"),
        (status = 507, body = ApiError, description = "The disk or the cache is full"),
    )
)]
pub(crate) async fn chunk(
    State(app): State<App>,
    Segment(hash): Segment,
    body: Body,
) -> Reply<StatusCode> {
    let hash = digest(&hash)?;
    let bytes = read(body, CHUNK).await?;
    blocking(app.backend.store(), move |store| store.put(hash, &bytes)).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Holder {
    /// ID of a node that stores the content. Default: only the responding node is checked.
    #[param(value_type = Option<String>)]
    node: Option<NodeId>,
}

/// Download a chunk list
#[utoipa::path(
    get,
    operation_id = "show_content",
    path = "/v1/content/{hash}",
    tag = "content",
    params(("hash" = String, Path, description = "Hash of the chunk list"), Holder),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/octet-stream", description = "The list"),
        (status = 404, body = ApiError, description = "Not stored on this node"),
    )
)]
pub(crate) async fn list(
    State(app): State<App>,
    Segment(hash): Segment,
    Params(Holder { node }): Params<Holder>,
) -> Reply<impl IntoResponse> {
    let part = Part::List(digest(&hash)?);
    Ok(octets(read_part(app, node, part).await?))
}

/// Download a chunk
#[utoipa::path(
    get,
    path = "/v1/chunks/{hash}",
    tag = "content",
    params(("hash" = String, Path, description = "Hash of the chunk"), Holder),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/octet-stream", description = "The bytes"),
        (status = 404, body = ApiError, description = "Not stored on this node"),
    )
)]
pub(crate) async fn bytes(
    State(app): State<App>,
    Segment(hash): Segment,
    Params(Holder { node }): Params<Holder>,
) -> Reply<impl IntoResponse> {
    let part = Part::Chunk(digest(&hash)?);
    Ok(octets(read_part(app, node, part).await?))
}

/// Reads a part of a content from this node's store, or else from `node`.
pub(super) async fn read_part(
    app: App,
    node: Option<NodeId>,
    part: Part,
) -> Result<Vec<u8>, ApiError> {
    let local = blocking(app.backend.store(), move |store| part.read(&store)).await;
    match (local, node) {
        (Err(_), Some(node)) => app.backend.read_part(node, part).await,
        (local, _) => local.map_err(|refusal| refusal.0),
    }
}

fn octets(bytes: Vec<u8>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/octet-stream")], bytes)
}

fn digest(text: &str) -> Reply<Digest> {
    let parsed = text.parse::<Digest>();
    let remedy = "a hash has 52 letters and digits";
    parsed.map_err(|error| Refusal(ApiError::invalid("hash", error.to_string(), remedy)))
}

/// Reads a body of up to `most` bytes, bypassing the lower default limit.
async fn read(body: Body, most: usize) -> Reply<Bytes> {
    to_bytes(body, most).await.map_err(|_| {
        let text = format!(
            "the body is incomplete or too large (maximum {} KiB)",
            most / 1024
        );
        Refusal(ApiError::new(codes::TOO_LARGE, text))
    })
}

pub(super) async fn blocking<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(Store) -> Result<T, ContentError> + Send + 'static,
) -> Reply<T> {
    let store = store.clone();
    let done = starling_spawn::spawn_blocking(move || work(store)).await;
    let done = done.map_err(|error| ApiError::internal(error.to_string()))?;
    done.map_err(|error| Refusal(refusal(&error)))
}

fn refusal(error: &ContentError) -> ApiError {
    let text = error.to_string();
    match error {
        ContentError::Corrupt(_) | ContentError::Stray | ContentError::Unfit { .. } => {
            ApiError::invalid(
                "hash",
                text,
                "upload the chunk list first, then each chunk unmodified",
            )
        }
        ContentError::Items(_) => ApiError::invalid("hash", text, "upload a valid list"),
        ContentError::Missing(_) => ApiError::new(codes::NOT_FOUND, text),
        ContentError::Full { .. } => ApiError::new(codes::STORAGE, text).with_remedy(
            "start the node with a larger --content-cache, or wait for jobs to finish",
        ),
        ContentError::Io { .. } | ContentError::DiskFull { .. } => {
            ApiError::new(codes::STORAGE, text)
                .with_remedy("free up space on the data directory's file system")
        }
    }
}
