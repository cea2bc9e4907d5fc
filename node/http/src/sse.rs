//! Streams as server-sent events.

use std::time::Duration;

use axum::response::IntoResponse;
use axum::response::sse::{self, KeepAlive, Sse};
use futures::{Stream, StreamExt, stream};
use serde::Serialize;
use starling_api::{ApiError, ItemStream, codes};
use tokio_util::sync::CancellationToken;

/// Interval between keep-alive comments on an idle stream.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Sends each item as one event. An error or a daemon shutdown ends the stream with an event named `error`, so a stream
/// without one is complete. Events have no `id`, because streams cannot be resumed.
pub(crate) fn sse<T: Serialize + Send + 'static>(
    items: ItemStream<T>,
    stop: CancellationToken,
) -> Sse<impl Stream<Item = Result<sse::Event, !>> + Send> {
    let mut failed = false;
    let events = items
        .take_while(move |item| {
            let keep = !failed;
            failed = item.is_err();
            std::future::ready(keep)
        })
        .map(event)
        .take_until(stop.clone().cancelled_owned())
        .chain(stream::once(std::future::ready(())).filter_map(move |()| {
            let stopping = stop.is_cancelled().then(|| {
                let error = ApiError::new(codes::UNAVAILABLE, "the daemon is stopping");
                event::<()>(Err(error))
            });
            std::future::ready(stopping)
        }))
        .map(Ok);
    Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL))
}

/// Sends the result of work that may outlast a request's timeout as the only event. The work continues without its client.
pub(crate) fn single_result<T: Serialize + Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    stop: CancellationToken,
) -> impl IntoResponse {
    let result = stream::once(starling_spawn::spawn(work))
        .map(|joined| joined.unwrap_or_else(|error| Err(ApiError::internal(error.to_string()))));
    sse(result.boxed(), stop)
}

fn event<T: Serialize>(item: Result<T, ApiError>) -> sse::Event {
    let encoded = match &item {
        Ok(item) => sse::Event::default().json_data(item),
        Err(error) => sse::Event::default().event("error").json_data(error),
    };
    encoded.unwrap_or_else(|error| {
        sse::Event::default()
            .event("error")
            .data(format!("cannot encode an item: {error}"))
    })
}
