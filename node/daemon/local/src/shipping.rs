//! Ships the output of this node's tasks to a syslog server or an OpenTelemetry collector.
//!
//! ```text
//!   log files ─ Sources ─ Queue ─ Receiver
//! ```
//!
//! The tasks write only to their files, so no receiver can block them. While the queue is full, output waits there. A line stays in the queue until the receiver has
//! it. The offset of each stream's first queued line is saved, and the next daemon continues there.

mod queue;
mod receiver;
mod sources;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use starling_engine::Engine;
use starling_sorted::{SortedMap, SortedSet};
use starling_units::Backoff;
use starling_wire::{Epoch, JobSpec, TaskId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::handle::Handle;
pub use queue::Totals;
use queue::{Origin, Queue};
pub use receiver::Receiver;
use sources::Sources;

/// Interval at which the files are read, and the same while they have unread output.
const READ_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_millis(10));
const RETRY_DELAYS: Backoff = Backoff::seconds(1, 30);
/// Time for which a stopping daemon begins further batches. The last one gets as long again.
const FLUSH_TIME: Duration = Duration::from_secs(1);
/// Maximum time to wait for the engine's list of tasks.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(1);

type Key = (TaskId, Epoch);

#[derive(Clone, Debug)]
pub struct Settings {
    pub receiver: Receiver,
    /// This node's name.
    pub node: String,
    /// The executors' directory.
    pub logs: PathBuf,
    /// The file with the offsets.
    pub offsets: PathBuf,
}

/// Clones share one queue.
#[derive(Clone, Debug)]
pub struct Shipper(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: Settings,
    /// The tasks that have started since the files were last read.
    started: Mutex<Vec<(Key, Origin)>>,
    queue: Mutex<Queue>,
    has_lines: Notify,
}

impl Shipper {
    pub fn new(settings: Settings) -> Self {
        Self(Arc::new(Shared {
            settings,
            started: Mutex::default(),
            queue: Mutex::default(),
            has_lines: Notify::new(),
        }))
    }

    /// Adds a task. A short one may have ended before its files are first read.
    pub fn follow(&self, key: Key, spec: &JobSpec) {
        self.0.started.lock().push((key, Origin::of(key.0, spec)));
    }

    /// Adds the tasks that an earlier daemon has started.
    pub fn adopt(&self, engine: &Engine) {
        let specs: SortedMap<_, _> = engine.hosted().map(|it| (it.job, it.spec)).collect();
        let unknown = JobSpec::default();
        for held in engine.held() {
            let spec = specs.get(&held.task.job).copied().flatten();
            self.follow((held.task, held.epoch), spec.unwrap_or(&unknown));
        }
    }

    pub fn totals(&self) -> Totals {
        self.0.queue.lock().totals
    }

    /// A message for `status`, if lines are not arriving or have recently been lost.
    pub fn problem(&self) -> Option<String> {
        self.0.queue.lock().problem(Instant::now())
    }

    /// Ships lines until `stop`, and then for at most two more seconds.
    pub async fn run(self, handle: Handle, stop: impl Future<Output = ()>) {
        let held = || {
            let handle = handle.clone();
            async move {
                let held =
                    handle.read(|engine| engine.held().map(|it| (it.task, it.epoch)).collect());
                timeout(ENGINE_TIMEOUT, held).await.ok()?.ok()
            }
        };
        self.run_with(held, stop).await;
    }

    /// `held` returns the tasks that may still write, if they are known.
    async fn run_with<F: Future<Output = Option<SortedSet<Key>>>>(
        &self,
        held: impl Fn() -> F,
        stop: impl Future<Output = ()>,
    ) {
        let (
            Shared {
                settings,
                started,
                queue,
                has_lines,
            },
            stopped,
        ) = (&*self.0, OnceLock::new());
        let mut sources = Sources::open(settings).await;
        let reading = async {
            let (mut stop, mut is_last) = (pin!(stop), false);
            loop {
                // A task that starts after this is not taken for one that has ended.
                let new = std::mem::take(&mut *started.lock());
                sources.add(new);
                if !is_last
                    && !sources.is_empty()
                    && let Some(held) = held().await
                {
                    sources.end_all_but(&held);
                }
                let has_more = sources.read(queue).await;
                has_lines.notify_one();
                sources.save(queue).await;
                if is_last {
                    break;
                }
                let interval = if has_more {
                    READ_INTERVALS.1
                } else {
                    READ_INTERVALS.0
                };
                is_last = timeout(interval, &mut stop).await.is_ok();
            }
            stopped.get_or_init(Instant::now);
            has_lines.notify_one();
            sleep(2 * FLUSH_TIME).await;
        };
        tokio::select! {
            () = reading => {}
            () = self.send_all(&stopped) => {}
        }
        sources.save(queue).await;
    }

    /// Sends the queue's lines. Returns only once the daemon has `stopped`.
    async fn send_all(&self, stopped: &OnceLock<Instant>) {
        let (
            Shared {
                settings,
                queue,
                has_lines,
                ..
            },
            mut delay,
        ) = (&*self.0, Duration::ZERO);
        while stopped.get().is_none_or(|at| at.elapsed() < FLUSH_TIME) {
            let batch = queue.lock().batch(Instant::now());
            if batch.is_empty() {
                if stopped.get().is_some() {
                    return;
                }
                has_lines.notified().await;
                continue;
            }
            let error = match settings.receiver.send(&settings.node, &batch).await {
                Ok(rejection) => {
                    queue
                        .lock()
                        .delivered(batch.len(), rejection, Instant::now());
                    delay = Duration::ZERO;
                    continue;
                }
                Err(error) => error,
            };
            let wanted = error.retry_after();
            if queue.lock().failed(error.to_string()) {
                tracing::warn!(%error, "cannot ship logs");
            }
            match wanted {
                None => queue.lock().refused(batch.len(), Instant::now()),
                Some(_) if stopped.get().is_some() => return,
                Some(wanted) => {
                    delay = RETRY_DELAYS.after(delay);
                    sleep(delay.max(wanted.min(RETRY_DELAYS.max))).await;
                }
            }
        }
    }
}
