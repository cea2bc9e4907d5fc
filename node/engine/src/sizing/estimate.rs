//! First sizes and predicted durations, from the measurements of a job's class.

use std::ops::RangeInclusive;
use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::plan::CachedNode;
use starling_placement::select::Purpose;
use starling_placement::sizing::{ScaleUp, cores, millis, seconds_per_wave};
use starling_placement::{ClassId, Column};
use starling_wire::observation::column_name;
use starling_wire::{JobSpec, NodeId, PerformanceTarget};

use super::SizeEstimate;
use crate::context::as_candidate;
use crate::demand::least_need_of;
use crate::knowledge::Knowledge;

/// The standard deviation of the logarithm of a run time that is assumed while there are few runs.
const PRIOR_DEVIATION: f64 = 0.25;
/// Half the width of an 80% interval, in standard deviations.
const INTERVAL: f64 = 1.28;

/// The columns of a class that sizing measures. All but `Serial` hold logarithms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SizeColumn {
    /// The cores of one right-sized task.
    Cpu,
    /// The MiB of one right-sized task.
    Memory,
    /// The cores of all tasks of a service with a target, on the fastest platform.
    Need,
    /// The most cores that one task can use.
    Knee,
    /// The CPU seconds of one task on the fastest platform.
    Work,
    /// The part of that work that does not run in parallel.
    Serial,
    /// The CPU seconds of a request on this node's platform.
    RequestCost,
}

impl SizeColumn {
    pub(crate) fn name(self, gossip: &Gossip) -> String {
        let name = match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Need => "need",
            Self::Knee => "knee",
            Self::Work => "work",
            Self::Serial => "serial",
            Self::RequestCost => return column_name(Column::Platform(&gossip.my_fixed().platform)),
        };
        format!("size:{name}")
    }

    /// The mean, the variance and the number of a class's values.
    fn summary(self, spec: &JobSpec, gossip: &Gossip) -> Option<(f64, f64, f64)> {
        let summary =
            gossip
                .observations()
                .summary(&spec.class_name(), &self.name(gossip), gossip.date())?;
        Some((summary.mean, summary.variance, summary.count))
    }

    /// The typical value of a class.
    pub(crate) fn typical(self, spec: &JobSpec, gossip: &Gossip) -> Option<f64> {
        self.summary(spec, gossip).map(|(mean, ..)| libm::exp(mean))
    }
}

/// A value for a class's column, which the engine has yet to publish.
pub(crate) type SizeMeasurement = (String, SizeColumn, f64);

/// The speed of a class on a platform relative to its fastest one; 1 if unknown.
pub(crate) fn speed_on(class: ClassId, platform: &str, knowledge: &Knowledge) -> f64 {
    let speed = knowledge.classes().speed(class, platform);
    speed.map_or(1.0, |speed| speed.relative.max(0.01))
}

/// The nodes that accept tasks and meet a job's constraints, whatever the CPU of its tasks.
pub(crate) fn possible_hosts<'a>(
    spec: &'a JobSpec,
    gossip: &'a Gossip,
) -> impl Iterator<Item = CachedNode<'a, NodeId>> {
    let need = least_need_of(spec);
    let nodes = gossip.members().filter_map(as_candidate(gossip));
    nodes.filter(move |node| Purpose::Place.admits(&need, node))
}

/// The run time of a class on a platform of this speed, as a function of the size.
fn scale_up(spec: &JobSpec, speed: f64, gossip: &Gossip) -> Option<ScaleUp> {
    let work = SizeColumn::Work.typical(spec, gossip)?;
    let serial = SizeColumn::Serial.summary(spec, gossip);
    Some(ScaleUp::new(
        work / speed,
        serial.map_or(0.0, |(mean, ..)| mean),
    ))
}

/// The seconds that a task of a measured class needs with the job's present size, on its slowest node.
pub(crate) fn expected_seconds(
    spec: &JobSpec,
    gossip: &Gossip,
    knowledge: &Knowledge,
) -> Option<f64> {
    let class = ClassId::of(&spec.class_name());
    let hosts = possible_hosts(spec, gossip);
    let speeds = hosts.map(|node| speed_on(class, node.facts.platform, knowledge));
    let curve = scale_up(spec, speeds.reduce(f64::min)?, gossip)?;
    Some(curve.seconds(cores(spec.need.cpu.max(1))))
}

/// The interval of the run time of a task that reserves `size` millicores, on a node with `idle` ones.
fn run_time(
    spec: &JobSpec,
    curve: ScaleUp,
    (size, idle): (u32, u32),
    gossip: &Gossip,
) -> Option<RangeInclusive<Duration>> {
    let (_, variance, runs) = SizeColumn::Work.summary(spec, gossip)?;
    let variance = variance + PRIOR_DEVIATION * PRIOR_DEVIATION / runs.max(1.0);
    let spread = libm::exp(INTERVAL * libm::sqrt(variance));
    // A task also gets the idle CPU that it can use.
    let (class, column) = (spec.class_name(), column_name(Column::Threads));
    let threads = gossip
        .observations()
        .summary(&class, &column, gossip.date());
    let idle = cores(idle.min(spec.cpu_limit.unwrap_or(u32::MAX)));
    let most = cores(size).max(threads.map_or(0.0, |it| it.mean).min(idle));
    let span = |seconds: f64| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    Some(span(curve.seconds(most) / spread)..=span(curve.seconds(cores(size)) * spread))
}

/// The size and duration of a job's tasks, if its class has been measured.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss
)] // Casts from floats saturate.
pub(crate) fn estimate(
    spec: &JobSpec,
    gossip: &Gossip,
    knowledge: &Knowledge,
) -> Option<SizeEstimate> {
    let (sizing, class) = (&spec.sizing, ClassId::of(&spec.class_name()));
    let hosts = possible_hosts(spec, gossip)
        .map(|node| (speed_on(class, node.facts.platform, knowledge), node));
    let hosts: Vec<_> = hosts.collect();
    let (speed, best) = hosts.iter().max_by(|a, b| {
        a.0.total_cmp(&b.0)
            .then(a.1.load.free.cpu.cmp(&b.1.load.free.cpu))
    })?;
    let column = match sizing.cpu_target() {
        None => SizeColumn::Cpu,
        Some(PerformanceTarget::Finish(_)) => SizeColumn::Work,
        Some(_) => SizeColumn::Need,
    };
    let known = column.summary(spec, gossip);
    let memory = sizing
        .memory
        .and_then(|_| SizeColumn::Memory.summary(spec, gossip));
    let runs = known.or(memory)?.2;
    let curve = scale_up(spec, *speed, gossip);
    let capacity = best.facts.capacity;
    let largest = sizing
        .cpu
        .map_or(spec.need.cpu, |it| it.limit(capacity.cpu));
    let mut count = spec.count;
    let typical = hosts.iter().map(|(speed, _)| speed).sum::<f64>() / hosts.len() as f64;
    let cpu = known.and_then(|(mean, variance, _)| match sizing.cpu_target() {
        None => Some(libm::exp(mean)),
        // It is enough for a large input on a typical node, because shrinking is always possible.
        Some(PerformanceTarget::Finish(ms)) => {
            let allowed = ms as f64 / 1e3 * typical / speed / libm::exp(libm::sqrt(variance));
            let allowed = match spec.runs_in_waves() {
                true => seconds_per_wave(count, curve?.seconds(cores(largest).min(1.0)), allowed),
                false => allowed,
            };
            Some(curve?.first_size(allowed, sizing.total.is_some() || sizing.file.is_some()))
        }
        Some(_) => {
            let total = libm::exp(mean) / speed;
            let knee = SizeColumn::Knee.typical(spec, gossip);
            let tasks = libm::ceil(total / knee.unwrap_or(f64::INFINITY).min(cores(largest)));
            count = sizing.count.map_or(count, |it| it.limit(tasks as u32));
            Some(total / f64::from(count))
        }
    });
    let mut size = spec.need;
    if let Some((range, cpu)) = sizing.cpu.zip(cpu) {
        size.cpu = range.limit(millis(cpu).min(largest));
    }
    if let Some((range, (mean, variance, _))) = sizing.memory.zip(memory) {
        // Too little memory costs more than too much.
        let bytes =
            (libm::ceil(libm::exp(mean + libm::sqrt(variance))) as u64).saturating_mul(1 << 20);
        size.memory = range.limit(bytes.min(capacity.memory));
    }
    let duration =
        curve.and_then(|curve| run_time(spec, curve, (size.cpu, best.load.idle_cpu), gossip));
    let is_faster = hosts.iter().any(|(other, _)| *other < 0.95 * speed);
    Some(SizeEstimate {
        size,
        count,
        node: is_faster.then_some(best.node),
        duration,
        runs: libm::round(runs).max(1.0) as u32,
    })
}
