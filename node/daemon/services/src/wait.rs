//! Holds a client until a task is ready, and wakes sleeping services meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures::future::join_all;
use starling_engine::Command;
use starling_engine::sizing::SizingCommand;
use starling_peer::{ask, call};
use starling_wire::{JobId, NodeId};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::directory::{Changes, Directory};
use crate::endpoint::Sleeper;

/// Maximum time that a client waits for a service with `sleep_after`.
const WAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while a task of the service is starting.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between requests to wake a service, and the timeout of each.
const WAKE_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest and the longest delay after a failed connection. A task without a readiness check refuses connections
/// until it listens, which often takes only milliseconds.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));

/// The reason why a client is not held any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitError {
    /// No task accepted the connection in time.
    NotReady,
    /// The service was asked to wake, and no task accepted the connection in time.
    NotWoken,
    /// Too many clients on this node are waiting for sleeping services.
    QueueFull,
}

/// Repeats the request to wake a service until it is dropped.
pub(crate) type Waker = Arc<AbortOnDropHandle<()>>;

/// The services that this node is waking. All clients of a service share one [`Waker`].
#[derive(Default)]
pub(crate) struct Wakers(Mutex<BTreeMap<JobId, Weak<AbortOnDropHandle<()>>>>);

impl Wakers {
    pub(crate) fn wake(&self, directory: &Directory, job: JobId) -> Waker {
        let mut wakers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waker) = wakers.get(&job).and_then(Weak::upgrade) {
            return waker;
        }
        wakers.retain(|_, waker| waker.strong_count() > 0);
        let requests = tokio::spawn(wake_repeatedly(directory.clone(), job));
        let waker = Arc::new(AbortOnDropHandle::new(requests));
        wakers.insert(job, Arc::downgrade(&waker));
        waker
    }
}

/// Asks all owners at once, so that an unreachable one causes no delay.
async fn wake_repeatedly(directory: Directory, job: JobId) {
    loop {
        let owners = directory.owners_of(job).into_iter();
        let requests = join_all(owners.map(|owner| request_wake(&directory, owner, job)));
        let _ = tokio::join!(timeout(WAKE_INTERVAL, requests), sleep(WAKE_INTERVAL));
    }
}

async fn request_wake(directory: &Directory, owner: NodeId, job: JobId) {
    let problem = if owner == directory.me() {
        let command = Command::Sizing(SizingCommand::Wake(job));
        let reply = directory.engine().command(command).await;
        reply.ok().and_then(Result::err).map(|it| it.to_string())
    } else {
        let reply = ask(directory.net(), owner, &call::Wake(job)).await;
        reply.err().map(|error| error.message)
    };
    if let Some(error) = problem {
        tracing::debug!(%job, owner = %owner.short(), error, "cannot wake a service");
    }
}

/// One client's wait between its attempts to connect.
pub struct Wait<'a> {
    directory: &'a Directory,
    began: Instant,
    timeout: Duration,
    /// Subscribed only after the first attempt, which usually succeeds.
    changes: Option<Changes>,
    retry_delay: Duration,
    /// Its place in the queue, once it waits for a service with `sleep_after`.
    held: Option<OwnedSemaphorePermit>,
    wakers: Vec<Waker>,
}

impl<'a> Wait<'a> {
    /// Begins a wait that lasts up to `timeout`, unless it is for a service with `sleep_after`.
    pub fn new(directory: &'a Directory, timeout: Duration) -> Self {
        Self {
            directory,
            began: Instant::now(),
            timeout,
            changes: None,
            retry_delay: RETRY_DELAY.0,
            held: None,
            wakers: Vec::new(),
        }
    }

    /// Wakes `sleepers`, and waits until another attempt may succeed. `had_tasks` is whether the last attempt found any.
    pub async fn next(&mut self, sleepers: &[Sleeper], had_tasks: bool) -> Result<(), WaitError> {
        let directory = self.directory;
        if !sleepers.is_empty() {
            let permit = self.held.take().or_else(|| directory.held().acquire());
            self.held = Some(permit.ok_or(WaitError::QueueFull)?);
            let wakers = sleepers.iter().map(|it| directory.wake(it.job()));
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
            self.changes = Some(directory.changes());
            return Ok(());
        };
        let mut until = deadline;
        if had_tasks {
            until = deadline.min(now + self.retry_delay);
            self.retry_delay = RETRY_DELAY.1.min(self.retry_delay * 3 / 2);
        }
        if timeout_at(until, changes.next()).await == Ok(None) {
            sleep_until(until).await;
        }
        Ok(())
    }
}
