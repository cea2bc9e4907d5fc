//! The daemon's access to the engine. Commands and reads are queued for the driver, and events are published in a log.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use starling_api::{ApiError, Event, TaskState, WhyView, codes};
use starling_engine::sizing::SizingInput;
use starling_engine::trust::Roster;
use starling_engine::{Command, CommandError, Engine, Reply};
use starling_gossip::Seed;
use starling_views::dates::Dates;
use starling_views::refusal::refused;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::history::{History, Record};
use crate::latency::Latency;
use crate::notes::Notes;
use crate::traces::Tracer;
use crate::trust::Published;

use crate::signals::{Pace, Signals};

/// Capacity of the driver's request queue.
pub(crate) const REQUESTS: usize = 1_024;
/// Number of recent events retained in memory for new followers.
const MAX_RECENT_EVENTS: usize = 2_000;
/// A follower that lags by more events than this misses some.
const EVENTS_LAG: usize = 8_192;
/// Maximum time to wait for the engine's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a promotion, which fetches and unpacks a volume.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);

/// A closure that reads the engine's state.
pub(crate) type ReadFn<T = ()> = Box<dyn FnOnce(&Engine) -> T + Send>;

/// A request to the driver.
pub enum Request {
    Command(Command, oneshot::Sender<Result<Reply, CommandError>>),
    Read(ReadFn),
    /// A measurement, which has no reply.
    Measured(SizingInput),
    /// Addresses of a member, from a join token.
    Discovered(Seed),
    /// Shuts down the daemon and leaves its tasks running.
    End,
}

/// The driver has stopped or did not reply in time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the daemon is shutting down or too busy to respond")]
pub struct Unavailable;

impl From<Unavailable> for ApiError {
    fn from(error: Unavailable) -> Self {
        Self::new(codes::UNAVAILABLE, error.to_string())
    }
}

/// A handle to the engine. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    requests: mpsc::Sender<Request>,
    pub events: EventLog,
    /// Whether the daemon restarts after shutting down.
    restarts: Arc<AtomicBool>,
    notes: Arc<Mutex<Notes>>,
    /// Whether it shuts down without leaving the cluster.
    keeps_tasks: Arc<AtomicBool>,
    signals: Signals,
    trust: Published,
}

impl Handle {
    pub fn new(events: EventLog) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUESTS);
        let handle = Self {
            requests,
            events,
            restarts: Arc::default(),
            notes: Arc::default(),
            keeps_tasks: Arc::default(),
            signals: Signals::default(),
            trust: Published::default(),
        };
        (handle, receiver)
    }

    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// Sends a command to the engine and waits for the reply.
    pub fn command(
        &self,
        command: Command,
    ) -> BoxFuture<'_, Result<Result<Reply, CommandError>, Unavailable>> {
        let (sender, receiver) = oneshot::channel();
        let timeout = if matches!(command, Command::PromoteVolume { .. }) {
            PROMOTION_TIMEOUT
        } else {
            REQUEST_TIMEOUT
        };
        Box::pin(self.ask(Request::Command(command, sender), receiver, timeout))
    }

    /// Like [`Handle::command`], with a refusal as an API error.
    pub async fn execute(&self, command: Command) -> Result<Reply, ApiError> {
        self.command(command).await?.map_err(refused)
    }

    /// Runs a closure on the engine's state.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Engine) -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        let read = move |engine: &Engine| -> Box<dyn Any + Send> { Box::new(read(engine)) };
        let value = self.read_erased(Box::new(read)).await?;
        Ok(*value
            .downcast()
            .expect("the closure has returned this type"))
    }

    /// The part of [`Handle::read`] that is compiled once, and not for each of its hundreds of closures.
    fn read_erased(
        &self,
        read: ReadFn<Box<dyn Any + Send>>,
    ) -> BoxFuture<'_, Result<Box<dyn Any + Send>, Unavailable>> {
        let (sender, receiver) = oneshot::channel();
        let read = Box::new(move |engine: &Engine| drop(sender.send(read(engine))));
        Box::pin(self.ask(Request::Read(read), receiver, REQUEST_TIMEOUT))
    }

    /// Passes a measurement to the engine without waiting. It is dropped if the driver's queue is full, which loses
    /// nothing because counters are cumulative.
    pub fn measure(&self, input: SizingInput) {
        let _ = self.requests.try_send(Request::Measured(input));
    }

    /// Adds a member's addresses to the address book.
    pub async fn discover(&self, seed: Seed) -> Result<(), Unavailable> {
        let sent = self
            .requests
            .send_timeout(Request::Discovered(seed), REQUEST_TIMEOUT);
        sent.await.map_err(|_| Unavailable)
    }

    /// Signals that a job or a task may have changed: after each event, saved change, report of a task and withdrawal of
    /// one. A later [`Handle::read`] sees the change. There may be thousands a second.
    pub fn job_changes(&self) -> watch::Receiver<()> {
        self.signals.jobs.subscribe()
    }

    /// Paces a loop by [`Handle::job_changes`].
    pub fn pace(&self) -> Pace {
        Pace::new(self.job_changes())
    }

    /// Signals that the state of a member or a link may have changed.
    pub fn member_changes(&self) -> watch::Receiver<()> {
        self.signals.members.subscribe()
    }

    /// The driver's side of [`Handle::job_changes`] and [`Handle::member_changes`].
    pub fn signals(&self) -> Signals {
        self.signals.clone()
    }

    /// The members and their rights. A change is published before the reply to the command that caused it.
    pub fn roster(&self) -> watch::Receiver<Arc<Roster>> {
        self.trust.roster()
    }

    /// The source of [`Handle::roster`], and of the admins' date.
    pub const fn trust(&self) -> &Published {
        &self.trust
    }

    /// The driver's side of [`Handle::trust`]. It publishes the engine's roster at once, because the default one trusts
    /// every peer.
    pub fn publish_trust(&self, engine: &Engine) -> Published {
        self.trust.update(engine, engine.gossip().now());
        self.trust.clone()
    }

    /// The driver's side of [`Handle::notes`].
    pub fn shared_notes(&self) -> Arc<Mutex<Notes>> {
        Arc::clone(&self.notes)
    }

    /// Shuts down the daemon once its state is on disk. Tasks keep running.
    pub async fn end(&self) {
        self.keeps_tasks.store(true, Ordering::Relaxed);
        // Sending fails only if the driver has already stopped.
        let _ = self.requests.send(Request::End).await;
    }

    /// Like [`Handle::end`], but the daemon then restarts.
    pub async fn restart(&self) {
        self.restarts.store(true, Ordering::Relaxed);
        self.end().await;
    }

    /// Whether [`Handle::end`] or [`Handle::restart`] was called.
    pub fn keeps_tasks(&self) -> bool {
        self.keeps_tasks.load(Ordering::Relaxed)
    }

    /// Whether [`Handle::restart`] was called.
    pub fn restarts(&self) -> bool {
        self.restarts.load(Ordering::Relaxed)
    }

    async fn ask<T>(
        &self,
        request: Request,
        answer: oneshot::Receiver<T>,
        timeout: Duration,
    ) -> Result<T, Unavailable> {
        let exchange = async {
            self.requests.send(request).await.map_err(|_| Unavailable)?;
            answer.await.map_err(|_| Unavailable)
        };
        tokio::time::timeout(timeout, exchange)
            .await
            .map_err(|_| Unavailable)?
    }
}

/// Recent events and a subscription to new ones. Events in memory use the daemon's clock; those on disk use the wall
/// clock.
#[derive(Clone)]
pub struct EventLog {
    recent: Arc<Mutex<VecDeque<Arc<Event>>>>,
    live: broadcast::Sender<Arc<Event>>,
    history: History,
    /// Time from submission to first placement.
    pub placements: Arc<Latency>,
    tracer: Option<Tracer>,
}

impl EventLog {
    /// Loads the most recent events from the history, and continues their numbering.
    pub fn new(history: History, tracer: Option<Tracer>, dates: Dates) -> Self {
        let (live, _) = broadcast::channel(EVENTS_LAG);
        let recent = history.last(MAX_RECENT_EVENTS).into_iter().map(|event| {
            let at_ms = dates.to_millis(event.at_ms);
            Arc::new(Event { at_ms, ..event })
        });
        Self {
            recent: Arc::new(Mutex::new(recent.collect())),
            live,
            history,
            placements: Arc::default(),
            tracer,
        }
    }

    /// Assigns the next sequence number and publishes the event. The history also stores the task's state and placement
    /// decision.
    pub fn push(
        &self,
        mut event: Event,
        dates: Dates,
        (state, why): (Option<TaskState>, Option<Box<WhyView>>),
    ) {
        let mut recent = self.recent.lock();
        event.seq = recent.back().map_or(1, |last| last.seq + 1);
        if self.history.is_enabled() || self.tracer.is_some() {
            let at_ms = dates.of_millis(event.at_ms);
            let event = Event {
                at_ms,
                ..event.clone()
            };
            if let Some(tracer) = &self.tracer {
                tracer.record(&event, state);
            }
            self.history.append_record(Record { event, state, why });
        }
        let event = Arc::new(event);
        recent.push_back(Arc::clone(&event));
        if recent.len() > MAX_RECENT_EVENTS {
            recent.pop_front();
        }
        // Having no followers is not an error.
        let _ = self.live.send(event);
    }

    /// The retained events, and a receiver that continues after them without a gap.
    pub fn follow(&self) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        let recent = self.recent.lock();
        (recent.iter().cloned().collect(), self.live.subscribe())
    }

    /// A receiver of the events from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Event>> {
        self.live.subscribe()
    }

    /// The events on disk, including those from earlier runs of the daemon.
    pub const fn history(&self) -> &History {
        &self.history
    }
}
