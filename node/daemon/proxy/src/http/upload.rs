//! A request body with stall timers but no limit on its total duration.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::StatusCode;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, timeout};

/// Maximum time that a client may send nothing while its body is being read.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time in which a task neither reads from the request nor begins its response.
pub(crate) const TASK_TIMEOUT: Duration = Duration::from_secs(300);
/// Time after which the body is sent to a task that ignores `Expect: 100-continue`.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of an upload, shared between its body and the request's handler.
pub(crate) struct Progress {
    client_timeout: Duration,
    task_timeout: Duration,
    advanced: Notify,
    continued: Notify,
    client_failed: AtomicBool,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            client_timeout: CLIENT_TIMEOUT,
            task_timeout: TASK_TIMEOUT,
            advanced: Notify::new(),
            continued: Notify::new(),
            client_failed: AtomicBool::new(false),
        }
    }
}

impl Progress {
    /// Records that the task has sent `100 Continue`.
    pub(crate) fn proceed(&self) {
        self.continued.notify_one();
    }

    /// Whether the client stalled or disconnected.
    pub(crate) fn has_client_failed(&self) -> bool {
        self.client_failed.load(Ordering::Relaxed)
    }

    /// Waits for the task's response, for as long as the upload advances.
    pub(crate) async fn limit<T>(
        &self,
        response: impl Future<Output = T>,
    ) -> Result<T, StatusCode> {
        let stalled = async {
            while timeout(self.task_timeout, self.advanced.notified())
                .await
                .is_ok()
            {}
        };
        tokio::select! {
            biased;
            response = response => Ok(response),
            () = stalled => Err(StatusCode::GATEWAY_TIMEOUT),
        }
    }
}

/// The state of a body with a known length. A small one usually arrives with its head, and then needs no timers.
pub(crate) enum Arrived {
    All(Bytes),
    /// The whole body, of which a part is missing.
    Part(axum::body::Body),
}

impl Arrived {
    pub(crate) fn of<B>(mut body: B) -> Self
    where
        B: Body<Data = Bytes, Error: Into<axum::BoxError>> + Unpin + Send + 'static,
    {
        let length = body.size_hint().exact();
        let first = match body.frame().now_or_never().flatten() {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(bytes) if Some(bytes.len() as u64) == length => return Self::All(bytes),
                Ok(bytes) => Some(Ok(Frame::data(bytes))),
                Err(frame) => Some(Ok(frame)),
            },
            other => other.map(|it| it.map_err(axum::Error::new)),
        };
        let frames = stream::iter(first).chain(BodyStream::new(axum::body::Body::new(body)));
        Self::Part(axum::body::Body::new(StreamBody::new(frames)))
    }
}

/// A request body that reports its progress, and fails when the client stalls.
pub(crate) struct Upload {
    body: axum::body::Body,
    progress: Arc<Progress>,
    /// Delays the first read, which sends `100 Continue` to the client, until the task has accepted the request.
    gate: Option<BoxFuture<'static, ()>>,
    /// Runs while the body is waiting for data.
    limit: Pin<Box<Sleep>>,
    waits: bool,
}

impl Upload {
    pub(crate) fn new(
        body: axum::body::Body,
        progress: Arc<Progress>,
        expects_continue: bool,
    ) -> Self {
        let shared = Arc::clone(&progress);
        let gate = async move {
            let _ = timeout(CONTINUE_TIMEOUT, shared.continued.notified()).await;
        };
        Self {
            body,
            progress,
            gate: expects_continue.then(|| Box::pin(gate) as _),
            limit: Box::pin(sleep(CLIENT_TIMEOUT)),
            waits: false,
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(gate) = &mut self.gate {
            ready!(gate.as_mut().poll(cx));
            self.gate = None;
        }
        let frame = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                if !std::mem::replace(&mut self.waits, true) {
                    let deadline = Instant::now() + self.progress.client_timeout;
                    self.limit.as_mut().reset(deadline);
                }
                ready!(self.limit.as_mut().poll(cx));
                Some(Err(axum::Error::new(io::Error::from(
                    io::ErrorKind::TimedOut,
                ))))
            }
        };
        self.waits = false;
        if matches!(frame, Some(Err(_))) {
            self.progress.client_failed.store(true, Ordering::Relaxed);
        }
        self.progress.advanced.notify_one();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// An upload of 50 bytes, with this delay before each. The body is polled before its timers, so load cannot make
    /// them expire.
    fn upload(delay: Duration) -> (Upload, Arc<Progress>) {
        let bytes = stream::iter(0..50).then(move |_| async move {
            sleep(delay).await;
            Ok::<_, io::Error>("x")
        });
        let progress = Arc::new(Progress {
            client_timeout: TICK * 10,
            task_timeout: TICK * 20,
            ..Progress::default()
        });
        let body = axum::body::Body::from_stream(bytes);
        (Upload::new(body, Arc::clone(&progress), false), progress)
    }

    #[tokio::test]
    async fn only_a_stalled_upload_times_out() {
        let (steady, progress) = upload(TICK);
        let received = progress.limit(steady.collect()).await.unwrap();
        assert_eq!(received.unwrap().to_bytes().len(), 50);

        let (stalled, progress) = upload(CLIENT_TIMEOUT);
        assert!(stalled.collect().await.is_err() && progress.has_client_failed());

        let (_unread, progress) = upload(TICK);
        let response = progress.limit(std::future::pending::<()>()).await;
        assert_eq!(response, Err(StatusCode::GATEWAY_TIMEOUT));
    }
}
