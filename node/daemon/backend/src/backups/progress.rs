//! The progress of an operation on backups, as a stream for its client.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_api::{ApiError, BackupProgress, BackupResult, ItemStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Interval between reports, which are also signs of life.
const INTERVAL: Duration = Duration::from_millis(500);

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<BackupProgress>>);

impl Progress {
    /// `total` is 0 if it is unknown.
    pub(crate) fn step(&self, step: impl Into<String>, total: u64) {
        let mut progress = self.0.lock();
        (progress.step, progress.bytes, progress.total) = (step.into(), 0, total);
    }

    pub(super) fn add(&self, bytes: usize) {
        self.0.lock().bytes += bytes as u64;
    }

    pub(super) fn current(&self) -> BackupProgress {
        self.0.lock().clone()
    }
}

/// Runs `work` until it ends or the stream is dropped.
pub(crate) fn report(
    work: impl FnOnce(Progress) -> BoxFuture<'static, Result<BackupResult, ApiError>>,
) -> ItemStream<BackupProgress> {
    let (progress, (to, items)) = (Progress::default(), mpsc::channel(2));
    let work = work(progress.clone());
    starling_spawn::spawn(async move {
        let reports = async {
            while to.send(Ok(progress.current())).await.is_ok() {
                tokio::time::sleep(INTERVAL).await;
            }
        };
        let result = tokio::select! {
            result = work => result,
            () = reports => return,
            () = to.closed() => return,
        };
        let mut last = BackupProgress::default();
        let last = result.map(|result| {
            last.result = Some(result);
            last
        });
        let _ = to.send(last).await;
    });
    Box::pin(ReceiverStream::new(items))
}
