//! The CPU weight and the limits of a task, from its size, its priority and its restraint.

use starling_placement::guard::{Restraint, Step, batch_weight};
use starling_placement::{Priority, Resources};
use starling_wire::{Epoch, JobSpec, PerformanceTarget, TaskId};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::sizing::Resize;

/// The CPU weight of a quiet task with a `p95` target, in millicores. It reserves almost nothing.
const QUIET_WEIGHT: u32 = 2_000;

/// Whether a task has a check, which a limit could make fail. Checks wait for the end of a freeze.
pub(super) fn has_checks(spec: &JobSpec) -> bool {
    spec.health.is_some()
        || spec.has_ready_check()
        || spec
            .containers()
            .any(|container| container.health.is_some())
}

/// The weight that a job has chosen for its container, in millicores.
fn chosen_weight(spec: &JobSpec) -> Option<u32> {
    let shares = spec.container.as_ref()?.runtime.options.cpu_shares?;
    Some(shares.saturating_mul(1_000).div_ceil(1_024))
}

/// The weight that follows from a task's size.
fn own_weight(held: &Allocation, size: Resources, spec: &JobSpec) -> u32 {
    let is_busy = held.usage.as_ref().is_some_and(|meter| meter.is_busy());
    match (spec.sizing.target, spec.sizing.cpu) {
        _ if spec.sizing.is_default() => spec.main_need().cpu,
        (Some(PerformanceTarget::P95(_)), Some(range)) if !is_busy => {
            size.cpu.max(range.limit(QUIET_WEIGHT))
        }
        _ => size.cpu,
    }
}

/// The settings with which an executor starts a task.
fn at_start(task: TaskId, epoch: Epoch, spec: &JobSpec) -> Resize {
    Resize {
        task,
        epoch,
        size: spec.need,
        weight: chosen_weight(spec).unwrap_or_else(|| spec.main_need().cpu),
        cpu_limit: spec.cpu_limit,
        memory_limit: spec.memory_limit,
        disk_limit: None,
        cache_limit: None,
    }
}

impl Host {
    /// Records the settings of a task that is about to start.
    pub(in crate::host) fn prepare_settings(&mut self, task: TaskId, spec: &JobSpec) {
        if let Some(held) = self.held.get_mut(&task) {
            held.applied = Some(at_start(task, held.epoch, spec));
        }
    }

    /// Gives a task that starts its lower weight and its limits at once. Each of its threads would otherwise compete with
    /// a whole service for up to a second. Releases a task that is being stopped, so that it can use its grace period.
    pub(in crate::host) fn follow_restraint(&mut self, task: TaskId, ctx: &mut Ctx<'_>) {
        let must_yield = |held: &Allocation| {
            (self.protection.has_busy_services && held.priority() == Priority::Batch)
                || self.restraint_of(held).is_some()
        };
        if self.held.get(&task).is_some_and(must_yield) {
            self.reapply(task, ctx);
        }
    }

    /// Brings the tasks that the guard may restrain up to date.
    pub(super) fn apply_restraints(&mut self, ctx: &mut Ctx<'_>) {
        let lower = self.held.open().filter(|(_, held)| {
            *held.stage() == Stage::Running && held.priority() <= Priority::Batch
        });
        let steps = lower.map(|(task, held)| (*task, self.restraint_of(held)));
        for (task, restraint) in steps.collect::<Vec<_>>() {
            if restraint.is_some_and(|(_, restraint)| restraint.step() > Step::Weight) {
                // The run times of this period do not show the speed of any class.
                self.monitor.note_throttled(ctx.now);
            }
            self.reapply(task, ctx);
        }
    }

    fn reapply(&mut self, task: TaskId, ctx: &mut Ctx<'_>) -> Option<()> {
        let size = self.held.get(&task)?.demand().resources;
        let spec = self.jobs.spec(&task.job).cloned()?;
        self.apply_size(task, size, &spec, ctx);
        Some(())
    }

    fn weight(&self, held: &Allocation, own: u32, restraint: Option<Restraint>) -> u32 {
        match held.priority() {
            _ if restraint.is_some() => 0,
            Priority::Batch if self.protection.has_services => batch_weight(own),
            _ => own,
        }
    }

    /// Gives the executor a task's size, weight and limits, unless it has them.
    pub(in crate::host) fn apply_size(
        &mut self,
        task: TaskId,
        size: Resources,
        spec: &JobSpec,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(held) = self.held.get(&task) else {
            return;
        };
        let restraint = self.restraint_of(held).map(|(_, restraint)| restraint);
        let restraint = restraint.filter(|_| *held.stage() != Stage::Stopping && !has_checks(spec));
        let working_set = held.usage.as_ref().map_or(0, |meter| meter.working_set());
        let cpu_limit = restraint.and_then(|restraint| restraint.cpu_limit());
        let weight = self.weight(held, own_weight(held, size, spec), restraint);
        let next = Resize {
            task,
            epoch: held.epoch,
            size,
            weight: chosen_weight(spec).unwrap_or(weight),
            cpu_limit: cpu_limit.into_iter().chain(spec.cpu_limit).min(),
            // No limit is the highest limit.
            memory_limit: held.applied.map_or(spec.memory_limit, |applied| {
                Some(applied.memory_limit?.max(spec.memory_limit?))
            }),
            disk_limit: restraint.and_then(|restraint| restraint.disk_limit()),
            cache_limit: restraint.and_then(|restraint| restraint.cache_limit(working_set)),
        };
        if let Some(held) = self.held.get_mut(&task)
            && held.applied.replace(next) != Some(next)
        {
            ctx.fx.now.push(Effect::Resize(next));
        }
    }
}
