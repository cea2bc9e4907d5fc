//! The host role: this node's capacity, its allocations, and its reports to their owners.
//!
//! A host alone decides about its capacity, one claim at a time, so owners cannot oversubscribe it. It reports each
//! placement until the owner acknowledges it. Task and epoch make every message idempotent.

mod delivery;
mod drain;
mod guard;
mod jobs;
mod leases;
mod monitor;
mod placements;
mod reporting;
mod scheduler;
mod sizing;
mod workloads;

use std::sync::Arc;
use std::time::Duration;

use starling_placement::items::AssignedItem;
use starling_placement::{ClassId, Learned, Resources};
use starling_wire::jobs::{JobMessage, Progress};
use starling_wire::sharing::SharingMessage;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, TaskId, Time};

use crate::context::Ctx;
use crate::counters::SharingCounters;
use crate::demand::{demand_from, from_wire};
use crate::effect::Effect;
use crate::input::{HostSample, TaskEvent};
use crate::invariant::{invariant, violated};
use crate::job::{bounded, is_task_ready};
use crate::saved;
use drain::Drain;
pub use guard::GuardNote;
use guard::Protection;
pub use jobs::HostedJob;
use jobs::HostedJobs;
use leases::Leases;
use monitor::Monitor;
use monitor::progress::Work;
use placements::{Allocation, Placements, Stage};
use reporting::Reporting;
use scheduler::Scheduler;
pub use scheduler::holds::HoldView;
use scheduler::occupancy::ScoutSet;
use sizing::Sizer;
use workloads::Workloads;

pub(crate) use workloads::volumes::{VolumeUser, VolumeUsers};

pub(crate) use monitor::pressure::{Conditions, Measured, Measurement};
pub(crate) use monitor::sensors::IO;

/// Maximum number of allocations, including finished ones that are not yet acknowledged.
const MAX_ALLOCATIONS: usize = 100_000;

/// A task's start time is saved if it lags its claim by at least this. Run time and timeout then count from the start,
/// also after a restart.
const SLOW_START_THRESHOLD: Duration = Duration::from_secs(1);

/// The CPU use of a running task.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuUse {
    /// CPU use in millicores.
    pub millis: u32,
    /// Slowdown factor from CPU contention, at least 1.
    pub slowdown: f64,
}

/// A read-only view of an allocation.
#[derive(Clone, Copy, Debug)]
pub struct AllocationView<'a> {
    /// The task.
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The owner that receives its reports.
    pub owner: NodeId,
    /// The name of its class; empty if it has none.
    pub class: &'a str,
    /// When it entered its current stage.
    pub since: Time,
    /// Whether its process runs.
    pub runs: bool,
    /// Whether it is ready and not being stopped.
    pub ready: bool,
    /// The reserved resources. Zero once it has exited and for a best-effort task, and without CPU that it borrows.
    pub reserves: Resources,
    /// Recent CPU use, if measured.
    pub cpu: Option<CpuUse>,
    /// The progress that it has reported.
    pub progress: Option<Progress>,
    /// Slowdown limit in thousandths. 0 means no limit.
    pub max_slowdown: u32,
    /// Its outcome, if it has exited.
    pub ended: Option<&'a Outcome>,
}

/// This node as a host of tasks.
///
/// Each part keeps its own state private. Handlers that involve several parts are methods of `Host`, in the directory
/// of the part that they mainly concern.
#[derive(Default)]
pub(crate) struct Host {
    held: Placements,
    jobs: HostedJobs,
    scheduler: Scheduler,
    workloads: Workloads,
    leases: Leases,
    reporting: Reporting,
    monitor: Monitor,
    drain: Drain,
    sizer: Sizer,
    protection: Protection,
}

impl Host {
    /// The executor reports on a placement.
    pub(crate) fn task_event(&mut self, event: TaskEvent, ctx: &mut Ctx<'_>) {
        match event {
            TaskEvent::Started { task, epoch } => {
                let Some(held) = self.held.get_mut(&task).filter(|held| held.epoch == epoch) else {
                    return;
                };
                if *held.stage() == Stage::Starting {
                    let took = ctx.now.since(held.since);
                    held.advance(Stage::Running);
                    held.delivery.invalidate();
                    held.since = ctx.now;
                    held.ran = true;
                    // The first result of its check may come later, and a task without one counts as healthy.
                    if self
                        .jobs
                        .spec(&task.job)
                        .is_some_and(|it| it.health.is_some())
                    {
                        held.health.get_or_insert(starling_wire::Health::Starting);
                    }
                    self.monitor.on_start(task, held, ctx.now);
                    self.reporting.queue(held.owner(), task);
                    self.schedule_timeout(task);
                    if took >= SLOW_START_THRESHOLD {
                        self.save_start(task, ctx);
                    }
                }
            }
            TaskEvent::Progress {
                task,
                epoch,
                progress,
            } => self.on_progress(task, epoch, progress, ctx.now),
            TaskEvent::Health {
                task,
                epoch,
                health,
            } => self.on_checked(task, epoch, |held| {
                held.health.replace(health) != Some(health)
            }),
            TaskEvent::Ready { task, epoch, ready } => {
                self.on_checked(task, epoch, |held| held.ready.replace(ready) != Some(ready));
            }
            TaskEvent::Found(found) => self.on_found(&found, ctx),
            TaskEvent::Ended {
                task,
                epoch,
                outcome,
            } => match self.current(task, epoch) {
                Some(_) => self.end(task, bounded(outcome), ctx),
                None => ctx.fx.now.push(Effect::Forget(vec![(task, epoch)])),
            },
        }
    }

    pub(crate) fn message(&mut self, from: NodeId, message: JobMessage, ctx: &mut Ctx<'_>) {
        match message {
            JobMessage::Probe {
                request,
                need,
                class,
                max_slowdown,
                ports,
            } => {
                let demand = demand_from(need, class, max_slowdown).with_ports(ports);
                self.on_probe(from, request, &demand, ctx);
            }
            JobMessage::Claim {
                request,
                job,
                spec,
                tasks,
                owners,
                load,
            } => {
                self.on_claim(from, request, job, (&spec, &owners), (tasks, load), ctx);
            }
            JobMessage::Acting(items) => self.on_acting(from, items, ctx),
            JobMessage::Token(items) => self.on_token(from, items, ctx),
            JobMessage::Leased {
                round,
                tasks,
                stale,
            } => {
                self.on_leased(from, round, &tasks, ctx);
                self.on_lease_refused(from, round, &stale, ctx);
            }
            JobMessage::Wait {
                need,
                class,
                max_slowdown,
                ports,
                tasks,
            } => {
                let demand = demand_from(need, class, max_slowdown).with_ports(ports);
                // 0 means that the number is unknown.
                let tasks = if tasks == 0 { u32::MAX } else { tasks };
                self.on_bid(from, demand, tasks, None, ctx);
            }
            JobMessage::Pass => self.scheduler.on_pass(from),
            JobMessage::Halt(tasks) => self.on_halt(from, tasks, ctx),
            JobMessage::Noted(items) => self.on_noted(from, items, ctx),
            JobMessage::Audit(tasks) => self.on_audit(from, tasks, ctx),
            JobMessage::AuditDigest(digest) => self.on_digest(from, digest, ctx),
            _ => {}
        }
    }

    pub(crate) fn sharing_message(
        &mut self,
        from: NodeId,
        message: SharingMessage,
        ctx: &mut Ctx<'_>,
    ) {
        match message {
            SharingMessage::Probe(request, demand) => {
                self.on_probe(from, request, &from_wire(demand), ctx)
            }
            SharingMessage::Bid {
                demand,
                tasks,
                share,
            } => self.on_bid(from, from_wire(demand), tasks, share, ctx),
            SharingMessage::Holds(requests) => self.on_holds(from, requests, ctx),
            SharingMessage::FindVictims {
                request, demand, ..
            } => self.on_find_victims(from, request, &from_wire(demand), ctx),
            SharingMessage::Yielded {
                request,
                agrees,
                share,
            } => self.on_yielded(from, request, (agrees, share), ctx),
            _ => {}
        }
    }

    pub(crate) fn tick(&mut self, ctx: &mut Ctx<'_>) {
        while let Some(task) = self.reporting.pop_resend(ctx.now) {
            self.report_again(task, ctx);
        }
        if self.reporting.is_sweep_due(ctx.now) {
            self.report_forgotten(ctx);
        }
        self.scheduler.expire(ctx.now);
        if self.workloads.take_cold_start(ctx.now) {
            self.start_cold(ctx);
        }
        self.measure_running(ctx.now);
        let promises = self.monitor.next_deadline();
        if promises.is_some_and(|at| at <= ctx.now) {
            self.check_slowdowns(ctx);
        }
        self.timeout_tick(ctx);
        self.end_handovers(ctx);
        self.framework_tick(ctx);
        self.lease_tick(ctx);
        self.expire_sleepers(ctx);
        if self.drain.next_deadline().is_some_and(|at| at <= ctx.now) {
            self.evacuate(ctx);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        [
            self.reporting.next_deadline(),
            self.scheduler.next_deadline(),
            self.workloads.next_deadline(),
            self.leases.next_deadline(),
            self.monitor.next_deadline(),
            self.drain.next_deadline(),
            self.next_sleeper_expiry(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// When this node was started.
    pub(crate) const fn started(&self) -> Time {
        self.workloads.started()
    }

    /// The owners of the unfinished allocations. This node monitors them.
    pub(crate) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.held.owners()
    }

    /// All owners of the jobs with allocations here. Gossip keeps them in its view.
    pub(crate) fn known_owners(&self) -> impl Iterator<Item = NodeId> {
        self.jobs.owners()
    }

    /// Whether [`Host::owners`] or [`Host::known_owners`] changed since the last call.
    pub(crate) const fn peers_changed(&mut self) -> bool {
        self.jobs.take_owners_changed() | self.held.take_owners_changed()
    }

    pub(crate) fn holds(&self) -> impl Iterator<Item = HoldView<'_>> {
        self.scheduler.holds()
    }

    pub(crate) fn items_of(&self, task: TaskId) -> &[AssignedItem] {
        self.held.get(&task).map_or(&[], Allocation::items)
    }

    pub(crate) const fn sharing_counters(&self) -> SharingCounters {
        self.scheduler.counters()
    }

    /// The total resources reserved by unfinished allocations, except best-effort ones.
    pub(crate) const fn reserved(&self) -> Resources {
        self.held.reserved()
    }

    pub(crate) fn view(&self) -> impl Iterator<Item = AllocationView<'_>> {
        let is_checked = |job| {
            let spec = self.jobs.spec(job);
            spec.is_some_and(|spec| spec.has_ready_check())
        };
        (&self.held)
            .into_iter()
            .map(move |(task, held)| AllocationView {
                task: *task,
                epoch: held.epoch,
                owner: held.owner(),
                class: held.class_name(),
                since: held.since,
                runs: matches!(held.stage(), Stage::Running | Stage::Stopping),
                ready: *held.stage() == Stage::Running
                    && !self.drain.is_withdrawn(*task, held.epoch)
                    && is_task_ready(is_checked(&task.job), held.ready, held.health),
                cpu: held.cpu.recent.map(|recent| CpuUse {
                    millis: held.cpu.used(),
                    slowdown: recent.slowdown,
                }),
                progress: held.work.as_ref().and_then(Work::reported),
                reserves: if held.is_finished() {
                    Resources::default()
                } else {
                    held.reserves()
                },
                max_slowdown: held.demand().max_slowdown,
                ended: match held.stage() {
                    Stage::Ended(outcome) => Some(outcome),
                    _ => None,
                },
            })
    }

    pub(crate) fn is_stopping(&self, task: TaskId) -> bool {
        self.held.get(&task).is_some_and(|held| {
            *held.stage() == Stage::Stopping || self.drain.is_withdrawn(task, held.epoch)
        })
    }

    /// Adds an allocation, and reserves its resources unless it has finished.
    fn hold(&mut self, task: TaskId, mut held: Allocation) {
        if let Some(spec) = self.jobs.spec(&task.job) {
            held.raise_priority(spec.priority());
        }
        invariant!(
            self.jobs.contains(&task.job),
            "allocation of {task} has no job"
        );
        if !matches!(held.stage(), Stage::Starting | Stage::Leasing) {
            self.reporting.queue(held.owner(), task);
        }
        if *held.stage() == Stage::Running {
            self.monitor.add_neighbour(task, &held, held.since);
        }
        let open =
            (!held.is_finished()).then_some((held.demand().class, held.demand().max_slowdown));
        self.held.insert(task, held);
        if let Some((class, limit)) = open {
            self.occupy(task, class, limit);
        }
    }

    /// Reserves the ports of an unfinished allocation, and registers its slowdown limit.
    fn occupy(&mut self, task: TaskId, class: ClassId, limit: u32) {
        self.monitor.add_limit(class, limit);
        self.scheduler.reserve(task, self.jobs.spec(&task.job));
    }

    /// Marks an allocation as finished and frees its resources.
    fn end(&mut self, task: TaskId, outcome: Outcome, ctx: &Ctx<'_>) {
        let (running, now) = (self.held.running(), ctx.now);
        self.learn_from_finished(task, &outcome, ctx);
        let Some(held) = self.held.get_mut(&task) else {
            return violated!("{task} exited but has no allocation");
        };
        if held.is_finished() {
            return;
        }
        self.leases.end(task, held.epoch, outcome != Outcome::Lost);
        self.reporting.queue(held.owner(), task);
        self.monitor.on_end(task, held, &outcome, running, now);
        self.scheduler
            .release(task, held.owner(), self.jobs.spec(&task.job), ctx);
        self.held.end(task, outcome, now);
    }

    /// Deletes an allocation whose result the owner has stored.
    fn forget(&mut self, task: TaskId, ctx: &mut Ctx<'_>) {
        if let Some(held) = self.held.remove(&task) {
            self.scheduler.add_tombstone(held.owner(), task, held.epoch);
            self.reporting.cancel(held.owner(), task);
            self.forget_launch(task);
            self.release_lasting_lease(task, held.epoch, ctx);
            if self.jobs.release(task.job) {
                self.reporting.clear_orphaned(task.job);
                ctx.fx.saves.push(saved::forget_spec(task.job).lazy());
            }
            ctx.fx.now.push(Effect::Forget(vec![(task, held.epoch)]));
            ctx.fx.saves.push(saved::forget_allocation(task).lazy());
        }
    }

    fn current(&mut self, task: TaskId, epoch: Epoch) -> Option<&mut Allocation> {
        self.held.get_mut(&task).filter(|held| held.epoch == epoch)
    }

    /// Compares counters and indices with the allocations. The error describes the difference.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.held.check()?;
        self.jobs.check(&self.held)?;
        self.reporting.check(&self.held)
    }

    /// The jobs that have placements on this host.
    pub(crate) fn hosted(&self) -> impl Iterator<Item = HostedJob<'_>> {
        self.jobs.iter().map(|(job, entry)| HostedJob {
            job: *job,
            owners: &entry.owners,
            spec: entry.spec.as_deref(),
        })
    }

    /// The owners of a job that has placements on this host.
    pub(crate) fn owners_of(&self, job: JobId) -> Option<&[NodeId]> {
        Some(&self.jobs.get(&job)?.owners)
    }

    /// See [`HostedJobs::learn_specs`].
    pub(crate) fn learn_specs(&mut self, spec_of: impl Fn(&JobId) -> Option<Arc<JobSpec>>) {
        self.jobs.learn_specs(spec_of);
    }

    pub(crate) const fn scouts(&self) -> &ScoutSet {
        self.scheduler.scouts()
    }

    pub(crate) const fn scouts_mut(&mut self) -> &mut ScoutSet {
        self.scheduler.scouts_mut()
    }

    /// Number of offers that were made to owners that had not asked.
    pub(crate) const fn stealing_offers(&self) -> u64 {
        self.scheduler.stealing_offers()
    }

    pub(crate) fn sample(&mut self, sample: HostSample, is_throttled: bool, now: Time) {
        self.monitor.sample(sample, self.held.running(), now);
        if is_throttled {
            self.monitor.note_throttled(now);
        }
    }

    pub(crate) fn estimate_io(&mut self, learned: &Learned) {
        self.monitor.estimate_io(self.held.classes(), learned);
    }

    /// Takes the measurements that were made since the last call.
    pub(crate) fn take_measurements(&mut self) -> Vec<Measurement> {
        self.monitor.take_measurements()
    }
}
