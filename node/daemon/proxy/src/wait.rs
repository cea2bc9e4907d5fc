//! Holds a client until a task is ready, and wakes sleeping services meanwhile.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use starling_sorted::SortedMap;
use starling_wire::JobId;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::endpoint::Sleeper;
use crate::protocol::Notice;
use crate::router::{Router, State};

/// Maximum time that a client waits for a service with `sleep_after`.
const WAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while a task of the service is starting.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between requests to wake a service.
const WAKE_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest and the longest delay after a failed connection. A task without a readiness check refuses connections
/// until it listens, which often takes only milliseconds.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));

/// The reason why a client is not held any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitError {
    /// No task accepted the connection in time.
    NotReady,
    /// The service was asked to wake, and no task accepted the connection in time.
    NotWoken,
    /// Too many clients on this node are waiting for sleeping services.
    QueueFull,
}

/// Repeats the request to wake a service until it is dropped.
type Waker = Arc<AbortOnDropHandle<()>>;

/// The services that this node is waking. All clients of a service share one [`Waker`].
#[derive(Default)]
pub(crate) struct Wakers(Mutex<SortedMap<JobId, Weak<AbortOnDropHandle<()>>>>);

impl Wakers {
    fn wake(&self, router: &Router, job: JobId) -> Waker {
        let mut wakers = self.0.lock();
        if let Some(waker) = wakers.get(&job).and_then(Weak::upgrade) {
            return waker;
        }
        wakers.retain(|_, waker| waker.strong_count() > 0);
        let requests = starling_spawn::spawn({
            let daemon = Arc::clone(&router.daemon);
            async move {
                loop {
                    daemon.tell(Notice::Wake(job));
                    sleep(WAKE_INTERVAL).await;
                }
            }
        });
        let waker = Arc::new(AbortOnDropHandle::new(requests));
        wakers.insert(job, Arc::downgrade(&waker));
        waker
    }
}

/// Wakes a service that fell asleep before its owner learned of a new connection. Its tasks have been withdrawn, but
/// keep running if the wake arrives within their drain period.
pub(crate) async fn keep_awake(router: Arc<Router>) {
    let (mut states, mut _wakers) = (router.states.subscribe(), Vec::new());
    while states.changed().await.is_ok() {
        let in_use = router
            .state()
            .view
            .sleepers(|it| it.is_asleep && router.meters.is_in_use(it.job()));
        _wakers = in_use
            .iter()
            .map(|it| router.wakers.wake(&router, it.job()))
            .collect();
    }
}

/// One client's wait between its attempts to connect.
pub(crate) struct Wait<'a> {
    router: &'a Router,
    began: Instant,
    timeout: Duration,
    /// Subscribed only after the first attempt, which usually succeeds.
    changes: Option<watch::Receiver<Arc<State>>>,
    retry_delay: Duration,
    /// Its place in the queue, once it waits for a service with `sleep_after`.
    held: Option<OwnedSemaphorePermit>,
    wakers: Vec<Waker>,
}

impl<'a> Wait<'a> {
    /// Begins a wait that lasts up to `timeout`, unless it is for a service with `sleep_after`.
    pub(crate) fn new(router: &'a Router, timeout: Duration) -> Self {
        Self {
            router,
            began: Instant::now(),
            timeout,
            changes: None,
            retry_delay: RETRY_DELAY.0,
            held: None,
            wakers: Vec::new(),
        }
    }

    /// Wakes `sleepers`, and waits until another attempt may succeed. `had_tasks` is whether the last attempt found any.
    pub(crate) async fn next(
        &mut self,
        sleepers: &[Sleeper],
        had_tasks: bool,
    ) -> Result<(), WaitError> {
        let router = self.router;
        if !sleepers.is_empty() {
            let permit = self.held.take().or_else(|| router.held.try_acquire());
            self.held = Some(permit.ok_or(WaitError::QueueFull)?);
            let wakers = sleepers
                .iter()
                .map(|it| router.wakers.wake(router, it.job()));
            self.wakers = wakers.collect();
        }
        let (deadline, error) = match self.held {
            Some(_) if sleepers.iter().any(|it| it.is_starting) => {
                (self.began + START_TIMEOUT, WaitError::NotWoken)
            }
            Some(_) => (self.began + WAKE_TIMEOUT, WaitError::NotWoken),
            None => (self.began + self.timeout, WaitError::NotReady),
        };
        let now = Instant::now();
        if now >= deadline {
            return Err(error);
        }
        let Some(changes) = &mut self.changes else {
            // A task may have become ready since the attempt.
            self.changes = Some(router.states.subscribe());
            return Ok(());
        };
        let mut until = deadline;
        if had_tasks {
            until = deadline.min(now + self.retry_delay);
            self.retry_delay = RETRY_DELAY.1.min(self.retry_delay * 3 / 2);
        }
        let _ = timeout_at(until, changes.changed()).await;
        Ok(())
    }
}
