//! The simulated executor. Tasks progress at their true rate, given the other tasks on their machine, and exit when
//! their work is done.

mod durations;
mod handlers;

use std::sync::Arc;
use std::time::Duration;

use starling_engine::{CpuTime, Input, TaskEvent};
use starling_placement::Resources;
use starling_wire::jobs::Progress;
use starling_wire::local_data::{LocalData, LocalKind};
use starling_wire::{Epoch, JobSpec, NodeId, Outcome, TaskId, Time};

pub use self::durations::Durations;
use super::guard::Treatment;

/// A variable in a job's environment. With the value N, every Nth task ignores the request to stop, and runs until its
/// grace period ends. Other tasks stop within 5 ms.
pub const SLOW_STOP: &str = "SIM_SLOW_STOP";
/// A variable in a job's environment: the path of a volume that its image declares. Only the host learns of it.
pub const IMAGE_VOLUME: &str = "SIM_IMAGE_VOLUME";

/// The name of the [`IMAGE_VOLUME`] of a job's first task, if it is the job's state.
pub fn anonymous_volume(spec: &JobSpec) -> Option<String> {
    let name = LocalData::of(spec, LocalKind::Anonymous, spec.env.get(IMAGE_VOLUME)?).name();
    spec.keeps_as_anonymous(&name).then_some(name)
}

/// A task that a machine runs.
#[derive(Clone, Debug)]
pub struct Runs {
    /// Epoch of the placement.
    pub epoch: Epoch,
    /// The spec with which it was started.
    pub spec: Arc<JobSpec>,
    /// Its reservation, which the engine may have changed since the start.
    pub size: Resources,
    /// Its hard CPU limit in millicores.
    pub(super) cpu_limit: Option<u32>,
    pub(super) treatment: Treatment,
    /// The working set of its workload, in bytes.
    pub(super) memory: u64,
    /// The index of its workload, which then decides its speed.
    pub(super) load: Option<usize>,
    /// Expected exit time at the current rate.
    pub ends: Time,
    /// The outcome that the task will have.
    pub outcome: Outcome,
    /// Opaque data that is returned to the engine after a daemon restart.
    pub note: Vec<u8>,
    /// The outcome, once the task has exited. It is retained until the owner acknowledges it.
    pub ended: Option<Outcome>,
    /// Expiry of the task's lease, on its machine's clock. The task is killed then unless the lease is renewed.
    pub(crate) lease: Option<Time>,
    /// The value in the task's token file, or 0 if that is its epoch.
    pub token: Epoch,
    /// Index of its job in the case; none for one that a test submitted.
    pub(crate) job: Option<u32>,
    /// Its class in the world's truth.
    pub(crate) class: u16,
    /// Work left at `since`, in seconds at speed 1.
    pub(crate) left: f64,
    /// Work done up to `since`, in the same unit.
    done: f64,
    /// Work per second.
    pub(crate) rate: f64,
    /// Random factor of the task's rate.
    pub(crate) luck: f64,
    pub(crate) since: Time,
    /// Start time.
    pub(crate) began: Time,
    /// CPU time accounted up to `since_cpu`. `waits` is the current slowdown from CPU sharing.
    cpu: CpuTime,
    since_cpu: Time,
    waits: f64,
    /// The task's network dependency.
    pub(crate) calls: Option<Calls>,
    /// Time from the start of the task, or of a restarted daemon, until the readiness check passes. `None` if it never
    /// does.
    ready_after: Option<Duration>,
    /// The grace period, if the task ignores the request to stop.
    grace: Option<Duration>,
    /// Whether the task's runner died, so that its exit status cannot be observed.
    pub(super) is_orphan: bool,
    /// The volumes that it writes to.
    pub(crate) volumes: Vec<String>,
}

/// A machine that a task calls periodically. The task exits if that machine is unreachable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calls {
    /// Index of the machine in the world.
    site: u32,
    every: Duration,
    /// Exit code if the machine is unreachable.
    code: i32,
}

/// The end of a placement.
#[derive(Clone, Debug)]
pub struct End {
    /// Exit time.
    pub at: Time,
    /// The host.
    pub node: NodeId,
    /// Epoch of the placement.
    pub epoch: Epoch,
    /// The outcome.
    pub outcome: Outcome,
}

/// Maximum time in which the runner starts a process.
const MAX_SPAWN_TIME: Duration = Duration::from_millis(2);
/// Interval between the progress reports of a task.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a task fails on a machine where it cannot run.
const FAILURE_DELAY: Duration = Duration::from_millis(100);

/// The behaviour of a simulated task, given by its command: `["sim", MILLISECONDS, EXIT_CODE]`, `["case",
/// INDEX_OF_JOB]` or [`Durations::command`].
///
/// With `["sim", MILLISECONDS, EXIT_CODE, MACHINE, EVERY, OTHER_CODE]`, the task calls a machine (by its index in the
/// options) every `EVERY` milliseconds, and exits with `OTHER_CODE` as soon as that machine is unreachable.
enum Script {
    Sim(Duration, Outcome),
    Case(u32),
}

fn script(spec: &JobSpec, index: u32) -> Script {
    if let Some(durations) = Durations::parse(&spec.command) {
        return Script::Sim(durations.of(index), Outcome::Exited(0));
    }
    if spec.command.first().is_some_and(|word| word == "case") {
        return Script::Case(number(spec, 1).unwrap_or(0));
    }
    let millis = number(spec, 1).unwrap_or(1);
    let code = exit_code(spec, 2);
    Script::Sim(Duration::from_millis(millis.into()), Outcome::Exited(code))
}

/// Time until the readiness check `["sim", MILLISECONDS]` passes. Any other check never passes.
fn ready_after(spec: &JobSpec) -> Option<Duration> {
    let [program, millis] = &spec.ready.as_ref()?.command[..] else {
        return None;
    };
    let millis = millis.parse().ok().filter(|_| program == "sim");
    millis.map(Duration::from_millis)
}

/// The grace period of the task with this index, if [`SLOW_STOP`] selects it.
fn grace(spec: &JobSpec, index: u32) -> Option<Duration> {
    let every = spec.env.get(SLOW_STOP)?.parse().ok()?;
    (index.checked_rem(every)? == 0).then(|| Duration::from_millis(spec.grace_ms.into()))
}

fn number(spec: &JobSpec, at: usize) -> Option<u32> {
    spec.command.get(at)?.parse().ok()
}

fn exit_code(spec: &JobSpec, at: usize) -> i32 {
    let code = number(spec, at).and_then(|code| i32::try_from(code).ok());
    code.unwrap_or(0)
}

impl Runs {
    /// Whether its start is further away than a spawn takes.
    pub(crate) fn is_fetching(&self, now: Time) -> bool {
        self.began > now + MAX_SPAWN_TIME
    }

    /// Whether the task was asked to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.left <= 0.0 && self.rate <= 0.0
    }

    /// The report of the work done up to `now`.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    fn progress(&self, task: TaskId, now: Time) -> Input {
        let done = self.done + self.rate * now.since(self.since).as_secs_f64();
        let progress = Progress {
            done: (done * 1e3) as u64,
            ..Progress::default()
        };
        let epoch = self.epoch;
        Input::Task(TaskEvent::Progress {
            task,
            epoch,
            progress,
        })
    }

    /// Accounts the task's CPU time up to `now`.
    fn use_cpu(&mut self, threads: f64, now: Time) {
        let passed = now.since(self.since_cpu);
        self.since_cpu = self.since_cpu.max(now);
        let rest = passed.div_f64(self.waits);
        self.cpu.over += passed;
        self.cpu.lost += passed.saturating_sub(rest);
        self.cpu.wanted += rest.mul_f64(threads);
    }
}

/// Rounds up to whole microseconds, so that the work is complete at the scheduled exit time.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub(super) fn seconds(seconds: f64) -> Duration {
    Duration::from_micros(libm::ceil(seconds * 1e6).min(9e18) as u64)
}
