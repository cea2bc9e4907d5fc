//! The measurements of tasks from which later jobs of their class get their first size and their speed.

use std::time::Duration;

use starling_placement::Priority;
use starling_placement::sizing::{ScaleUp, cores};
use starling_wire::{JobSpec, Outcome, PerformanceTarget, TaskId, Time};

use super::meter::UsageMeter;
use crate::context::Ctx;
use crate::host::Host;
use crate::host::monitor::progress::is_service;
use crate::host::placements::Stage;
use crate::sizing::estimate::{SizeColumn, SizeMeasurement, speed_on};

/// A running task is learned from after the first of these times, and then at intervals that double up to the second.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(1_800);

/// A task that ran out of memory is assumed to need this many times its peak.
const KILLED_FACTOR: f64 = 1.5;
/// The peak of a task that does not reserve memory is learned from this size, in bytes, and if its logarithm differs
/// from the known one by this much.
const MIN_LEARNED_PEAK: u64 = 32 << 20;
const PEAK_TOLERANCE: f64 = 0.1;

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

/// The peak memory of a batch task that reserves none, if that is news. Later tasks of its class are admitted by it.
#[allow(clippy::cast_precision_loss)]
fn unreserved_peak(meter: &UsageMeter, spec: &JobSpec, ctx: &Ctx<'_>) -> Option<(SizeColumn, f64)> {
    let is_unreserved = spec.priority() <= Priority::Batch && spec.need.memory == 0;
    let bytes = meter.sizer.peak_memory().filter(|_| is_unreserved)?;
    let peak = libm::log((bytes >> 20) as f64);
    let is_news = match SizeColumn::Memory.typical(spec, ctx.gossip) {
        Some(known) => (peak - libm::log(known)).abs() > PEAK_TOLERANCE,
        None => bytes >= MIN_LEARNED_PEAK,
    };
    is_news.then_some((SizeColumn::Memory, peak))
}

impl Host {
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
        let (Some(spec), Some(held)) = (self.jobs.spec(&task.job).cloned(), held) else {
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
        values.extend(unreserved_peak(meter, &spec, ctx));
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
