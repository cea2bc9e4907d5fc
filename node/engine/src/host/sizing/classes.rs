//! The measurements of tasks from which later jobs of their class get their first size and their speed.

use std::time::Duration;

use starling_placement::sizing::{ScaleUp, cores};
use starling_wire::sizing::AUTO_MEMORY;
use starling_wire::{JobSpec, Outcome, PerformanceTarget, TaskId, Time};

use super::meter::UsageMeter;
use crate::context::Ctx;
use crate::demand::Demand;
use crate::host::Host;
use crate::host::monitor::progress::is_service;
use crate::host::placements::Stage;
use crate::sizing::estimate::{SizeColumn, SizeMeasurement, speed_on};

/// A running task is learned from after the first of these times, and then at intervals that double up to the second.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(1_800);

/// A task that ran out of memory is assumed to need this many times its peak.
const KILLED_FACTOR: f64 = 1.5;
/// The time for which the first task of an unknown class runs alone, and the time in which a task reaches its size.
const FIRST_TASK_LEAD: Duration = Duration::from_secs(5);
const GROWTH_TIME: Duration = Duration::from_secs(30);

/// The sizes that right-sizing suggests, as far as the job lets it choose them.
#[allow(clippy::cast_precision_loss)]
fn right_sizes(meter: &UsageMeter, spec: &JobSpec) -> Vec<(SizeColumn, f64)> {
    let sizing = &spec.sizing;
    let cpu = meter
        .sizer
        .suggestion()
        .filter(|_| sizing.cpu.is_some() && sizing.cpu_target().is_none())
        .map(|size| (SizeColumn::Cpu, libm::log(cores(size.cpu))));
    let memory = sizing
        .memory
        .and_then(|_| meter.sizer.peak_memory())
        .map(|bytes| (SizeColumn::Memory, libm::log((bytes >> 20) as f64)));
    cpu.into_iter().chain(memory).collect()
}

impl Host {
    /// How many of `most` tasks may start with a guessed memory size. The first task of an unknown class runs alone for
    /// a moment, and further ones are assumed to grow as large as it has.
    pub(in crate::host) fn gradual_starts(
        &self,
        demand: &Demand<'_>,
        free: u64,
        most: u32,
        ctx: &Ctx<'_>,
    ) -> u32 {
        if demand.resources.memory != AUTO_MEMORY.min {
            return most;
        }
        let siblings = || {
            self.held
                .open()
                .filter(|(_, it)| it.demand().class == demand.class)
        };
        let Some(spec) = siblings().find_map(|(task, _)| {
            self.jobs
                .spec(&task.job)
                .filter(|it| it.sizing.memory.is_some())
        }) else {
            return most;
        };
        let typical = SizeColumn::Memory.typical(spec, ctx.gossip);
        let is_unknown = typical.is_none() && ctx.knowledge.learned.timed(demand.class) == 0.0;
        if is_unknown && siblings().all(|(_, it)| ctx.now < it.since + FIRST_TASK_LEAD) {
            return 0;
        }
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The cast saturates.
        let typical = (typical.unwrap_or(0.0) as u64).saturating_mul(1 << 20);
        let expected = siblings()
            .map(|(_, it)| it.demand().resources.memory)
            .fold(typical.max(AUTO_MEMORY.min), u64::max);
        let growing = siblings().filter(|(_, it)| ctx.now < it.since + GROWTH_TIME);
        let left = growing.fold(free, |left, (_, it)| {
            left.saturating_sub(expected - it.demand().resources.memory)
        });
        u32::try_from(left / expected).unwrap_or(u32::MAX).min(most)
    }

    /// Learns from a running task, if that is due.
    pub(super) fn learn_from_running(&mut self, task: TaskId, spec: &JobSpec) {
        let Some(held) = self.held.get_mut(&task) else {
            return;
        };
        let (since, meter) = (held.since, held.usage.get_or_insert_default());
        let Some(last) = meter.last else {
            return;
        };
        let before = *meter.learned.get_or_insert(last);
        if last.at.since(before.at) < before.at.since(since).clamp(MIN_INTERVAL, MAX_INTERVAL) {
            return;
        }
        meter.learned = Some(last);
        let values = right_sizes(meter, spec);
        self.note_sizes(spec, values);
    }

    /// Learns the cost of a service's requests, at intervals that double.
    pub(super) fn learn_from_requests(&mut self, task: TaskId, now: Time) -> Option<()> {
        // Requests that bypass the proxies would count as the cost of the others.
        let spec = self.jobs.spec(&task.job).filter(|it| {
            is_service(it) && it.ports().is_empty() && it.direct_network().is_none()
        })?;
        let held = self.held.get_mut(&task)?;
        let meter = held.usage.as_mut()?;
        let is_due = meter
            .cost_learned
            .is_none_or(|at| now.since(at) >= at.since(held.since).min(MAX_INTERVAL));
        // A task that reports progress is timed by its own units.
        let cost = (is_due && meter.last?.progress == 0).then(|| meter.cost.take())??;
        meter.cost_learned = Some(now);
        self.sizer
            .measured
            .push((spec.class_name(), SizeColumn::RequestCost, libm::log(cost)));
        Some(())
    }

    /// Learns from a task that has exited.
    pub(in crate::host) fn learn_from_finished(
        &mut self,
        task: TaskId,
        outcome: &Outcome,
        ctx: &Ctx<'_>,
    ) {
        let held = self.held.get(&task).filter(|held| !held.is_finished());
        let (Some(spec), Some(held)) = (self.sized_spec(task), held) else {
            return;
        };
        let Some((meter, last)) = held
            .usage
            .as_deref()
            .and_then(|meter| Some((meter, meter.last?)))
        else {
            return;
        };
        let mut values = right_sizes(meter, &spec);
        if !outcome.is_success() || *held.stage() != Stage::Running {
            // The peak of an incomplete run is only a lower bound.
            let typical = SizeColumn::Memory.typical(&spec, ctx.gossip).map(libm::log);
            values.retain_mut(|(column, value)| {
                *value += f64::from(*outcome == Outcome::OutOfMemory) * libm::log(KILLED_FACTOR);
                *column == SizeColumn::Memory && Some(*value) > typical
            });
            return self.note_sizes(&spec, values);
        }
        let (measured, cpu) = (
            last.at.since(held.since).as_secs_f64(),
            last.usage.cpu.as_secs_f64(),
        );
        if matches!(spec.sizing.target, Some(PerformanceTarget::Finish(_))) {
            let speed = speed_on(
                held.demand().class,
                &ctx.gossip.my_fixed().platform,
                ctx.knowledge,
            );
            // The last reading precedes the exit.
            let work = cpu * ctx.now.since(held.since).as_secs_f64() / measured;
            values.push((SizeColumn::Work, libm::log(work * speed)));
            let serial = ScaleUp::serial_part(cpu, measured, last.had / measured)
                .filter(|_| held.start.is_some());
            values.extend(serial.map(|serial| (SizeColumn::Serial, serial)));
        }
        self.note_sizes(&spec, values);
    }

    fn note_sizes(&mut self, spec: &JobSpec, values: Vec<(SizeColumn, f64)>) {
        let values = values
            .into_iter()
            .map(|(column, value)| (spec.class_name(), column, value));
        self.sizer.measured.extend(values);
    }

    pub(crate) fn take_size_measurements(&mut self) -> Vec<SizeMeasurement> {
        std::mem::take(&mut self.sizer.measured)
    }
}
