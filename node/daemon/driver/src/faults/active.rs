//! The active and pending faults on this node.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_api::{ApiError, CHAOS_LABEL, Event, EventKind, FaultView, NodeRef, codes};
use starling_exec::Executors;
use starling_local::clock::Clock;
use starling_local::handle::EventLog;
use starling_peer::faults::{Block, FaultEffect, Part};
use starling_wire::NodeId;
use tokio::process::{Child, Command};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// Maximum number of fault parts on a node.
const MAX_PARTS: usize = 4_096;
/// Maximum time for the container runtime to kill or remove containers.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The node on which faults are injected.
pub struct Site {
    pub me: NodeRef,
    /// Whether the operator allows faults.
    pub allows: bool,
    pub executor: Executors,
    pub events: EventLog,
    pub clock: Clock,
}

/// The injected faults of this node. Clones share their state.
#[derive(Clone)]
pub struct Faults(Arc<Shared>);

struct Shared {
    site: Site,
    /// The path of this executable, for load generators and restarts.
    exe: std::io::Result<PathBuf>,
    scheduled: Mutex<Vec<Arc<ScheduledFault>>>,
    /// Whether `scheduled` is non-empty. Avoids taking the lock in the common case.
    any: AtomicBool,
    /// Wakes the driver when a fault begins or ends.
    changed: Notify,
    /// The same for the proxy.
    changes: watch::Sender<()>,
    /// Whether the daemon is shutting down.
    is_leaving: AtomicBool,
}

/// One part of a fault, with its start and end time.
#[derive(Debug)]
struct ScheduledFault {
    part: Part,
    begins: Instant,
    ends: Instant,
    view: FaultView,
    /// Cancelled when a user ends the fault early.
    ended: CancellationToken,
}

impl ScheduledFault {
    fn is_active(&self, now: Instant) -> bool {
        // A crash lasts until the daemon has restarted.
        let has_expired = now >= self.ends && !matches!(self.part.what, FaultEffect::Crash { .. });
        now >= self.begins && !has_expired
    }

    /// Waits until `time`. Returns false if the fault is ended first.
    async fn until(&self, time: Instant) -> bool {
        tokio::select! {
            () = self.ended.cancelled() => false,
            () = sleep_until(time) => true,
        }
    }
}

impl starling_services::Impairment for Faults {
    fn current(&self) -> Option<(Duration, f64)> {
        let fault = self.any().then(|| (self.delay(), self.loss()));
        fault.filter(|(delay, loss)| !delay.is_zero() || *loss > 0.0)
    }
}

impl starling_services::Faults for Faults {
    fn silences(&self, peer: NodeId) -> bool {
        self.silences(peer)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }
}

impl Faults {
    pub fn new(site: Site) -> Self {
        Self(Arc::new(Shared {
            site,
            exe: std::env::current_exe(),
            scheduled: Mutex::default(),
            any: AtomicBool::new(false),
            changed: Notify::new(),
            changes: watch::Sender::default(),
            is_leaving: AtomicBool::new(false),
        }))
    }

    /// Schedules all of the parts, or none.
    pub fn accept(&self, parts: Vec<Part>) -> Result<Vec<FaultView>, ApiError> {
        if !self.0.site.allows {
            let text = format!(
                "node {} does not allow fault injection",
                self.0.site.me.label()
            );
            let remedy = format!("start its daemon with `--label {CHAOS_LABEL}=yes`");
            return Err(ApiError::new(codes::FORBIDDEN, text).with_remedy(remedy));
        }
        let mut scheduled = self.scheduled();
        if scheduled.len() + parts.len() > MAX_PARTS {
            let text = format!("too many faults on this node (maximum {MAX_PARTS})");
            return Err(ApiError::new(codes::BUSY, text)
                .with_remedy("end the current ones with `starling chaos stop`"));
        }
        let (now, at_ms) = (Instant::now(), self.now_ms());
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut views = Vec::with_capacity(parts.len());
        for part in parts {
            let begins_at_ms = at_ms.saturating_add(millis(part.after));
            let view = FaultView {
                node: self.0.site.me.clone(),
                what: part.text.clone(),
                begins_at_ms,
                ends_at_ms: begins_at_ms.saturating_add(millis(part.length)),
            };
            views.push(view.clone());
            let one = Arc::new(ScheduledFault {
                begins: now + part.after,
                ends: now + part.after + part.length,
                part,
                view,
                ended: CancellationToken::new(),
            });
            scheduled.push(Arc::clone(&one));
            starling_spawn::spawn(self.clone().execute(one));
        }
        self.0.any.store(!scheduled.is_empty(), Ordering::Relaxed);
        Ok(views)
    }

    /// The active and pending faults.
    pub fn views(&self) -> Vec<FaultView> {
        self.scheduled()
            .iter()
            .map(|scheduled| scheduled.view.clone())
            .collect()
    }

    /// Ends the faults of one request, or all faults, and returns them.
    pub fn end(&self, request: Option<u64>) -> Vec<FaultView> {
        let scheduled = self.scheduled();
        let matches = |scheduled: &&Arc<ScheduledFault>| {
            request.is_none_or(|it| scheduled.part.request == it)
        };
        let ended = scheduled.iter().filter(matches).map(|scheduled| {
            scheduled.ended.cancel();
            scheduled.view.clone()
        });
        ended.collect()
    }

    /// Ends all faults at shutdown. A simulated crash then exits instead of restarting.
    pub fn leave(&self) {
        self.0.is_leaving.store(true, Ordering::Relaxed);
        self.end(None);
    }

    /// Whether any fault is active or pending.
    pub fn any(&self) -> bool {
        self.0.any.load(Ordering::Relaxed)
    }

    /// The traffic that is blocked between this node and a peer.
    pub(crate) fn between(&self, peer: NodeId) -> Block {
        let blocks = self.now(|what| match what {
            FaultEffect::Block { peers, block } if peers.contains(&peer) => Some(*block),
            _ => None,
        });
        blocks.into_iter().fold(Block::default(), Block::and)
    }

    /// The fraction of outgoing frames to drop.
    pub(crate) fn loss(&self) -> f64 {
        let losses = self.now(|what| match what {
            FaultEffect::Loss(share) => Some(*share),
            _ => None,
        });
        1.0 - losses.iter().map(|share| 1.0 - share).product::<f64>()
    }

    /// The delay of outgoing frames.
    pub(crate) fn delay(&self) -> Duration {
        let delays = self.now(|what| match what {
            FaultEffect::Delay(delay) => Some(*delay),
            _ => None,
        });
        delays.iter().sum()
    }

    /// Whether the engine is paused.
    pub(crate) fn is_paused(&self) -> bool {
        let paused = |what: &FaultEffect| {
            matches!(what, FaultEffect::Pause | FaultEffect::Crash { .. }).then_some(())
        };
        self.any() && !self.now(paused).is_empty()
    }

    /// Whether a crash is being simulated, so that the node must not respond.
    pub fn is_dead(&self) -> bool {
        let dead = |what: &FaultEffect| matches!(what, FaultEffect::Crash { .. }).then_some(());
        self.any() && !self.now(dead).is_empty()
    }

    /// Whether calls between this node and a peer must go unanswered.
    pub fn silences(&self, peer: NodeId) -> bool {
        self.any() && {
            let block = self.between(peer);
            block.sends || block.hears || self.is_paused()
        }
    }

    /// Waits until a fault begins or ends. Supports only one waiter.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    fn signal_change(&self) {
        self.0.changed.notify_one();
        self.0.changes.send_replace(());
    }

    /// Applies `select` to the active faults and collects the results.
    fn now<T>(&self, select: impl Fn(&FaultEffect) -> Option<T>) -> Vec<T> {
        let now = Instant::now();
        let scheduled = self.scheduled();
        let holding = scheduled
            .iter()
            .filter(|scheduled| scheduled.is_active(now));
        holding
            .filter_map(|scheduled| select(&scheduled.part.what))
            .collect()
    }

    fn scheduled(&self) -> MutexGuard<'_, Vec<Arc<ScheduledFault>>> {
        self.0.scheduled.lock()
    }

    fn now_ms(&self) -> u64 {
        let clock = &self.0.site.clock;
        clock.dates().millis(clock.now())
    }

    /// Runs one part from acceptance to its end.
    async fn execute(self, scheduled: Arc<ScheduledFault>) {
        if !scheduled.until(scheduled.begins).await {
            return self.forget(&scheduled);
        }
        self.emit_event(format!("fault started: {}", scheduled.part.text));
        self.signal_change();
        // A kill has no duration, but the container runtime needs time for it.
        let _ = timeout(KILL_TIMEOUT, self.kill(&scheduled.part.what)).await;
        tokio::select! {
            _ = scheduled.until(scheduled.ends) => {}
            never = self.hold(&scheduled.part) => never,
        }
        if matches!(scheduled.part.what, FaultEffect::Crash { .. }) {
            self.restart();
        }
        self.forget(&scheduled);
        self.signal_change();
        self.emit_event(format!("fault ended: {}", scheduled.part.text));
    }

    /// Kills the tasks that a fault kills when it begins.
    async fn kill(&self, what: &FaultEffect) {
        let executor = &self.0.site.executor;
        let tasks = match what {
            FaultEffect::Crash { tasks: true } => {
                executor.lose_power();
                return executor.lose_containers().await;
            }
            FaultEffect::Kill => executor.kill(|_| true).await,
            FaultEffect::KillTasks(tasks) => executor.kill(|task| tasks.contains(&task)).await,
            _ => return,
        };
        tracing::warn!(tasks, "killed tasks for an injected fault");
    }

    /// Keeps up a CPU load or a pause of tasks until the future is dropped.
    async fn hold(&self, part: &Part) -> ! {
        let (mut _load, mut _pause) = (None, None);
        match &part.what {
            FaultEffect::Load(cpu) => _load = self.spawn_load(*cpu, part.length),
            FaultEffect::PauseTasks(tasks) => {
                let executor = &self.0.site.executor;
                let paused = executor
                    .pause(|task| tasks.contains(&task), part.length)
                    .await;
                let report = |error: &_| self.emit_event(format!("fault failed: {error}"));
                _pause = paused.inspect_err(report).ok();
            }
            _ => {}
        }
        std::future::pending().await
    }

    /// Starts a CPU load generator that exits after `length`.
    fn spawn_load(&self, cpu: u32, length: Duration) -> Option<Child> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let all = u32::try_from(cores).unwrap_or(u32::MAX).saturating_mul(10);
        let percent = cpu.div_ceil(all).clamp(1, 100).to_string();
        let seconds = length.as_secs().max(1).to_string();
        let exe = self.0.exe.as_ref().ok()?;
        let started = Command::new(exe)
            .args(["press", "cpu", &percent, &seconds])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        started
            .inspect_err(|error| tracing::error!(%error, "cannot start the CPU load generator"))
            .ok()
    }

    /// Re-executes the daemon, which discards its memory as a real crash would.
    fn restart(&self) {
        if self.0.is_leaving.load(Ordering::Relaxed) {
            std::process::exit(0);
        }
        let error = match &self.0.exe {
            Ok(exe) => {
                crate::reload::begin_anew(exe, crate::reload::Fallback::inherited()).to_string()
            }
            Err(error) => error.to_string(),
        };
        tracing::error!(
            error,
            "cannot restart the daemon after an injected crash; exiting"
        );
        std::process::exit(1);
    }

    fn forget(&self, scheduled: &Arc<ScheduledFault>) {
        let mut all = self.scheduled();
        all.retain(|other| !Arc::ptr_eq(other, scheduled));
        self.0.any.store(!all.is_empty(), Ordering::Relaxed);
    }

    fn emit_event(&self, message: String) {
        tracing::warn!("{message}");
        let site = &self.0.site;
        let event = Event {
            seq: 0,
            at_ms: site.clock.now().as_millis(),
            node: site.me.clone(),
            kind: EventKind::Fault,
            job: None,
            task: None,
            subject: Some(site.me.clone()),
            message: format!("{}: {message}", site.me.label()),
        };
        site.events.push(event, site.clock.dates(), (None, None));
    }
}
