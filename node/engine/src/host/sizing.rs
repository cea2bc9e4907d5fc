//! Measuring and resizing the tasks on this host.
//!
//! The host chooses the memory of tasks, and their CPU unless that follows the requests to a whole service. It grows
//! them from free capacity, and services also from the CPU of batch tasks. In a project with a quota it reports the size that it wants, and the owner grants it.

mod classes;
mod memory;
pub(super) mod meter;
mod reads;
mod sleepers;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use starling_placement::sizing::{RequestCounts, RightSizer};
use starling_placement::{Priority, Resources};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::sizing::SizingMessage;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, PerformanceTarget, Sizing, TaskId, Time};

use super::Host;
use super::monitor::progress::Work;
use super::placements::Stage;
use super::scheduler::capacity::set_variable;
use crate::context::Ctx;
use crate::saved;
use crate::sizing::estimate::{SizeColumn, SizeMeasurement, speed_on};
use crate::sizing::{TaskSize, TaskUsage, is_sized_by_owner, report_interval};
use meter::UsageMeter;

/// Maximum number of tasks in one usage report.
const MAX_REPORTS: usize = 32;

/// The sizing state that belongs to no single allocation.
#[derive(Debug, Default)]
pub(super) struct Sizer {
    /// The counts that this node last sent about its traffic to each placement, and when.
    forwarded: SortedMap<(TaskId, Epoch), (RequestCounts, Time)>,
    /// The tasks that want more than they have. They get freed capacity before it is offered to others.
    starved: SortedSet<TaskId>,
    sleepers: sleepers::Sleepers,
    measured: Vec<SizeMeasurement>,
}

impl Host {
    /// The job of a task, if it has sizing settings.
    fn sized_spec(&self, task: TaskId) -> Option<Arc<JobSpec>> {
        self.jobs
            .spec(&task.job)
            .filter(|spec| !spec.sizing.is_default())
            .cloned()
    }

    /// The total requests of all unfinished allocations.
    pub(crate) const fn requested(&self) -> Resources {
        self.held.reserved().plus(&self.held.best_effort())
    }

    pub(crate) fn task_size(&self, task: TaskId) -> Option<TaskSize> {
        let held = self.held.get(&task).filter(|held| !held.is_finished())?;
        let reserved = held.demand().resources;
        Some(held.usage.as_ref().map_or_else(
            || TaskSize {
                reserved,
                ..TaskSize::default()
            },
            |meter| meter.view(reserved),
        ))
    }

    /// Prepares the start of a task: resets its measurements, and sets `STARLING_CPUS` for a sized task.
    pub(super) fn prepare_sizing(&mut self, task: TaskId, spec: &mut Arc<JobSpec>, ctx: &Ctx<'_>) {
        let Some(held) = self.held.get_mut(&task) else {
            return;
        };
        held.usage = None;
        held.cpu.set_limit(spec.cpu_limit);
        if !spec.sizing.is_default() {
            held.usage.get_or_insert_default();
            let most = spec
                .cpu_limit
                .unwrap_or(u32::MAX)
                .min(ctx.gossip.my_fixed().capacity.cpu);
            set_variable(
                spec,
                "STARLING_CPUS".to_owned(),
                most.div_ceil(1_000).max(1).to_string(),
            );
        }
    }

    pub(crate) fn on_usage(
        &mut self,
        readings: Vec<(TaskId, Epoch, TaskUsage)>,
        ctx: &mut Ctx<'_>,
    ) {
        let mut due = Vec::new();
        for (task, epoch, usage) in readings {
            let Some(held) = self
                .current(task, epoch)
                .filter(|held| *held.stage() == Stage::Running)
            else {
                continue;
            };
            held.cpu.set_throttled(usage.throttled);
            let progress = held
                .work
                .as_ref()
                .and_then(Work::reported)
                .map_or(0, |it| it.done);
            let (size, slowdown) = (
                held.demand().resources,
                held.cpu.recent.map_or(1.0, |it| it.slowdown),
            );
            let is_restored = held.start.is_none();
            let meter = held.usage.get_or_insert_default();
            if is_restored && meter.last.is_none() {
                meter.sizer = RightSizer::resume(&size);
            }
            meter.read(ctx.now, (usage, progress), size.cpu, slowdown);
            self.learn_from_requests(task, ctx.now);
            let Some(spec) = self.sized_spec(task) else {
                continue;
            };
            let has_changed = self.size_task(task, &spec, ctx);
            self.learn_from_running(task, &spec);
            if has_changed
                || (spec.sizing.may_sleep() && self.is_crowded(ctx))
                || self
                    .meter(task)
                    .is_some_and(|meter| meter.is_due(report_interval(&spec.sizing)))
            {
                due.push(task);
            }
        }
        self.report_usage(due, ctx);
    }

    /// Records the bytes that new tasks have read.
    pub(crate) fn on_reads(&mut self, readings: Vec<(TaskId, Epoch, u64)>, now: Time) {
        for (task, epoch, bytes) in readings {
            if let Some(held) = self
                .current(task, epoch)
                .filter(|held| *held.stage() == Stage::Running)
            {
                held.usage.get_or_insert_default().reads.observe(bytes, now);
            }
        }
    }

    fn meter(&mut self, task: TaskId) -> Option<&mut UsageMeter> {
        Some(self.held.get_mut(&task)?.usage.get_or_insert_default())
    }

    /// The resources by which a running task could grow now.
    fn spare_for(&self, task: TaskId, ctx: &Ctx<'_>) -> Resources {
        let held = self
            .held
            .get(&task)
            .filter(|held| *held.stage() == Stage::Running);
        held.map(|held| {
            let mut free = self.capacity_for_growth(held.priority(), ctx);
            if held.borrows_cpu() {
                free.cpu = 0;
            }
            self.left_by_sleepers(held.demand().class, held.priority(), ctx)
                .map_or(free, |left| smaller(&free, &left))
        })
        .unwrap_or_default()
    }

    /// Gives a task the size that its measurements and its ranges ask for. Returns whether its size has changed.
    fn size_task(&mut self, task: TaskId, spec: &JobSpec, ctx: &mut Ctx<'_>) -> bool {
        let (sizing, spare) = (&spec.sizing, self.spare_for(task, ctx));
        let Some(held) = self
            .held
            .get_mut(&task)
            .filter(|held| *held.stage() == Stage::Running)
        else {
            return false;
        };
        let class = held.demand().class;
        let has_quota =
            held.priority() > Priority::BestEffort && ctx.projects.quota(&spec.project).is_some();
        let (size, meter) = (held.demand().resources, held.usage.get_or_insert_default());
        let suggested = meter.sizer.next(&size);
        let mut wanted = size;
        wanted.memory = sizing
            .memory
            .map_or(size.memory, |range| range.limit(suggested.memory));
        if let Some(range) = sizing.cpu {
            wanted.cpu = range.limit(match sizing.cpu_target() {
                None => suggested.cpu,
                Some(PerformanceTarget::Finish(ms)) => {
                    let elapsed = ctx
                        .gossip
                        .date_at(ctx.now)
                        .since(sizing.since.unwrap_or_default());
                    // Growth that the quota has denied for a whole period is not going to come.
                    let is_denied = has_quota && meter.wanted.is_some_and(|it| it.cpu > size.cpu);
                    let most =
                        range.limit(
                            size.cpu
                                .saturating_add(if is_denied { 0 } else { spare.cpu }),
                        );
                    let times = (elapsed, Duration::from_millis(ms));
                    if sizing.total.is_some() || sizing.file.is_some() {
                        meter
                            .pace((size.cpu, most), sizing.total, times)
                            .unwrap_or(size.cpu)
                    } else {
                        let speed = speed_on(class, &ctx.gossip.my_fixed().platform, ctx.knowledge);
                        let work = SizeColumn::Work.typical(spec, ctx.gossip).unwrap_or(0.0);
                        meter.pace_blindly(size.cpu, work / speed, times)
                    }
                }
                Some(_) => size.cpu,
            });
        }
        if spec.runs_in_waves() {
            // Its owner has planned the next wave, so the task cannot take all the time until the deadline.
            wanted.cpu = wanted.cpu.max(size.cpu);
        }
        meter.wanted = Some(wanted);
        let allowed = if has_quota {
            smaller(&wanted, &size)
        } else {
            wanted
        };
        self.resize(task, allowed, spec, ctx)
    }

    /// Changes a reservation as far as free capacity allows, and brings the executor up to date. Returns whether the
    /// reservation has changed.
    fn resize(
        &mut self,
        task: TaskId,
        wanted: Resources,
        spec: &JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let spare = self.spare_for(task, ctx);
        let Some(held) = self
            .held
            .get_mut(&task)
            .filter(|held| *held.stage() == Stage::Running)
        else {
            return false;
        };
        let (before, priority) = (held.demand().resources, held.priority());
        let mut size = smaller(&wanted, &before.plus(&spare));
        if size.memory < wanted.memory && size.memory - before.memory < before.memory / 20 {
            // Available memory fluctuates, and each change is saved.
            size.memory = before.memory;
        }
        match wanted.fits(&size) || is_sized_by_owner(&spec.sizing) {
            true => self.sizer.starved.remove(&task),
            false => self.sizer.starved.insert(task),
        };
        self.apply_size(task, size, spec, ctx);
        if size == before {
            return false;
        }
        self.free_for_growth(priority, size.cpu.saturating_sub(before.cpu), ctx);
        self.held.resize(task, size);
        self.save_start(task, ctx);
        if !before.fits(&size) {
            self.scheduler.capacity_freed();
        }
        self.reclaim(ctx);
        true
    }

    /// Brings the executor back to the saved sizes after a restart. A crash may have lost a reduction whose capacity another
    /// task already has, so tasks shrink until all fit.
    pub(super) fn restore_sizes(&mut self, ctx: &mut Ctx<'_>) {
        let held = self.held.open();
        let sizes: Vec<_> = held
            .map(|(task, held)| (*task, held.demand().resources))
            .collect();
        for (task, mut size) in sizes {
            let Some(spec) = self.sized_spec(task) else {
                continue;
            };
            let capacity = &ctx.gossip.my_fixed().capacity;
            let (sizing, fitting) = (
                &spec.sizing,
                size.minus(&self.held.reserved().minus(capacity)),
            );
            size.cpu = sizing.cpu.map_or(size.cpu, |it| it.limit(fitting.cpu));
            size.memory = sizing
                .memory
                .map_or(size.memory, |it| it.limit(fitting.memory));
            self.resize(task, size, &spec, ctx);
            // The container runtime may not be available yet, so the first reading repeats the change.
            if let Some(held) = self.held.get_mut(&task) {
                held.applied = None;
            }
        }
    }

    /// Lets tasks that lack capacity grow into some that was freed.
    pub(super) fn feed_starved(&mut self, ctx: &mut Ctx<'_>) {
        for task in std::mem::take(&mut self.sizer.starved) {
            if self
                .sized_spec(task)
                .is_some_and(|spec| self.size_task(task, &spec, ctx))
            {
                self.report_usage([task], ctx);
            }
        }
    }

    /// The owner sets the CPU of a replica, or grants growth within its project's quota.
    pub(crate) fn on_resize(
        &mut self,
        from: NodeId,
        (task, epoch): (TaskId, Epoch),
        (seq, granted): (u64, Resources),
        ctx: &mut Ctx<'_>,
    ) {
        let spec = self.sized_spec(task);
        let held = self
            .current(task, epoch)
            .filter(|held| held.owner() == from);
        let (Some(spec), Some(held)) = (spec, held) else {
            return;
        };
        let (size, meter) = (held.demand().resources, held.usage.get_or_insert_default());
        if seq > meter.seq {
            meter.seq = seq;
            let mut next = smaller(
                &meter.wanted.unwrap_or(size),
                &size.plus(&granted.minus(&size)),
            );
            if let Some(range) = spec.sizing.cpu.filter(|_| is_sized_by_owner(&spec.sizing)) {
                // The quota may not cover a minimum that was raised.
                next.cpu = range.limit(granted.cpu).min(granted.cpu.max(size.cpu));
                meter.wanted = None;
            }
            self.resize(task, next, &spec, ctx);
        }
        self.report_usage([task], ctx);
    }

    /// Adopts a job's changed target and ranges.
    pub(crate) fn on_settings(&mut self, job: JobId, sizing: &Sizing, ctx: &mut Ctx<'_>) {
        let Some(spec) = self
            .jobs
            .spec(&job)
            .filter(|spec| sizing.changed > spec.sizing.changed)
        else {
            return;
        };
        let mut spec = JobSpec::clone(spec);
        spec.set_sizing(sizing.clone());
        ctx.fx.saves.push(saved::save_spec(job, &spec).lazy());
        self.jobs.set_spec(job, Arc::new(spec));
    }

    /// The owner compares the versions of a staged update.
    pub(crate) fn on_measure(&mut self, from: NodeId, job: JobId, ctx: &mut Ctx<'_>) {
        let own = self
            .held
            .open()
            .filter(|(task, held)| task.job == job && held.owner() == from);
        self.send_usage(own.map(|it| *it.0).collect(), ctx);
    }

    /// Reports the sized ones of these tasks to their owners.
    pub(super) fn report_usage(
        &mut self,
        tasks: impl IntoIterator<Item = TaskId>,
        ctx: &mut Ctx<'_>,
    ) {
        let sized = tasks
            .into_iter()
            .filter(|task| self.sized_spec(*task).is_some());
        self.send_usage(sized.collect(), ctx);
    }

    fn send_usage(&mut self, tasks: Vec<TaskId>, ctx: &mut Ctx<'_>) {
        let mut batches: SortedMap<_, Vec<_>> = SortedMap::new();
        for task in tasks {
            let Some(spec) = self.jobs.spec(&task.job).cloned() else {
                continue;
            };
            let spare = self.spare_for(task, ctx).cpu;
            let is_crowded = spec.sizing.may_sleep() && self.is_crowded(ctx);
            let held = self.held.get_mut(&task).filter(|held| !held.is_finished());
            let Some(held) = held.filter(|held| ctx.is_alive(&held.owner())) else {
                continue;
            };
            let size = held.demand().resources;
            let mut report = held.usage.get_or_insert_default().report(size, ctx.now);
            (report.index, report.epoch, report.spare) = (task.index, held.epoch, spare);
            report.is_crowded = is_crowded;
            report.disturbance = self.protection.disturbance(held.demand().class);
            batches
                .entry((held.owner(), task.job, spec.sizing.changed))
                .or_default()
                .push(report);
        }
        for ((owner, job, changed), reports) in batches {
            for items in reports.chunks(MAX_REPORTS) {
                ctx.send(
                    owner,
                    SizingMessage::Usage {
                        job,
                        changed,
                        items: items.to_vec(),
                    }
                    .into(),
                );
            }
        }
    }
}

/// The smaller amount of each resource.
const fn smaller(one: &Resources, other: &Resources) -> Resources {
    one.minus(&one.minus(other))
}
