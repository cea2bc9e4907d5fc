//! The size with which tasks are placed, and the growth that hosts ask for.

use starling_placement::plan::CachedNode;
use starling_placement::{Priority, Resources};
use starling_wire::sizing::Calibration;
use starling_wire::{JobSpec, NodeId, PerformanceTarget, Time};

use super::Supervision;
use super::service::calibration_with_knee;
use crate::context::Ctx;
use crate::job::Job;
use crate::owner::jobs::Jobs;
use crate::replicas::is_service;
use crate::sizing::estimate::{SizeColumn, estimate, possible_hosts};
use crate::text;

/// The first size of a task with a target whose class is unknown, in millicores.
///
/// A task with a deadline takes up to twice the usual core if the cluster has that to spare. It can shrink at once, but it
/// cannot grow when its node has filled up, and it loses its work if it moves.
fn blind_size(spec: &JobSpec, ctx: &Ctx<'_>) -> u32 {
    let hosts = possible_hosts(spec, ctx.gossip);
    let free = hosts
        .map(|node| node.load.free.cpu)
        .fold(0, u32::saturating_add);
    match spec.sizing.target {
        Some(PerformanceTarget::Finish(_)) => (free / 4 / spec.count.max(1)).clamp(1_000, 2_000),
        _ => 1_000,
    }
}

/// The largest size up to `cpu` with which `count` tasks fit into free capacity. It is 0 if there is none.
fn free_size(hosts: &[CachedNode<'_, NodeId>], cpu: u32, count: u32) -> u32 {
    let fits = |size: &u32| {
        hosts
            .iter()
            .map(|it| it.load.free.cpu / size)
            .fold(0, u32::saturating_add)
            >= count
    };
    let sizes = std::iter::successors(Some(cpu), |size| Some(size - size.div_ceil(10)));
    sizes.take_while(|size| *size > 0).find(fits).unwrap_or(0)
}

/// The largest size with which `count` tasks that want `cpu` start. A task that starts too small grows, but one that fits
/// nowhere waits.
fn largest_first_size(
    jobs: &Jobs,
    spec: &JobSpec,
    cpu: u32,
    count: u32,
    ctx: &Ctx<'_>,
) -> Resources {
    let hosts: Vec<_> = possible_hosts(spec, ctx.gossip).collect();
    let free = hosts.iter().map(|node| node.load.free.cpu).max();
    let capacities = hosts.iter().map(|node| node.facts.capacity);
    let mut most = capacities.max_by_key(|it| it.cpu).unwrap_or(spec.need);
    most.cpu = most.cpu.min(free.unwrap_or(0).max(cpu / 4));
    if spec.priority() > Priority::Batch && spec.replaces.is_none() {
        // A guess must not preempt other tasks, and it leaves as much again for the next job.
        let shares = count.max(1).saturating_mul(2);
        let total = hosts
            .iter()
            .map(|it| it.load.free.cpu)
            .fold(0, u32::saturating_add);
        let earlier = jobs
            .values()
            .filter(|it| it.waits_with_guess(ctx.now) && it.spec.constraints == spec.constraints);
        let left = earlier
            .map(|it| it.spec.need.cpu.saturating_mul(it.wanted()))
            .fold(total, u32::saturating_sub);
        most.cpu = most
            .cpu
            .min(free_size(&hosts, cpu, shares))
            .min(left / shares);
    }
    let quota = ctx.projects.quota(&spec.project);
    for (name, amount) in quota.iter().flat_map(|quota| quota.iter()) {
        let each = amount / u64::from(count.max(1));
        match name {
            "cpu" => most.cpu = most.cpu.min(u32::try_from(each).unwrap_or(u32::MAX)),
            "memory" if is_service(spec) => most.memory = most.memory.min(each),
            // Batch tasks can run one after another.
            "memory" => most.memory = most.memory.min(amount),
            _ => {}
        }
    }
    most
}

/// Chooses the size and count with which a new job starts, from the version that it replaces or else from its class.
/// `date` is the start of its deadline.
pub(in crate::owner) fn choose_first_size(
    jobs: &Jobs,
    spec: &mut JobSpec,
    date: Time,
    ctx: &Ctx<'_>,
) -> Calibration {
    if spec.sizing.is_default() || spec.schedule.is_some() {
        return Calibration::default();
    }
    let (mut sizing, least) = (spec.sizing.specified(), spec.need);
    sizing.since = matches!(sizing.target, Some(PerformanceTarget::Finish(_))).then_some(date);
    let mut calibration = calibration_with_knee(SizeColumn::Knee.typical(spec, ctx.gossip));
    let (mut size, mut count) = match estimate(spec, ctx.gossip, ctx.knowledge) {
        Some(known) => (known.size, known.count),
        None => (least, spec.count),
    };
    if sizing.cpu_target().is_some() && size.cpu == least.cpu {
        size.cpu = blind_size(spec, ctx);
    }
    if let Some(old) = spec.replaces.and_then(|id| jobs.get(&id)) {
        let sizes = old.placed().map(|(index, _)| old.size_of(index));
        let memory = sizes
            .map(|size| size.memory)
            .max()
            .unwrap_or(old.spec.need.memory);
        (size.cpu, size.memory, count) = (old.spec.need.cpu, memory, old.wanted());
        sizing.pinned = old
            .spec
            .sizing
            .pinned
            .filter(|count| *count > 0)
            .filter(|_| sizing.count.is_some() && sizing.count == old.spec.sizing.count);
        calibration = Calibration {
            version: (0, 0),
            ..old.sizes.calibration
        };
    }
    let most = largest_first_size(jobs, spec, size.cpu, count, ctx);
    spec.need.cpu = sizing.cpu.map_or(least.cpu, |_| size.cpu.min(most.cpu));
    spec.need.memory = sizing
        .memory
        .map_or(least.memory, |_| size.memory.min(most.memory));
    spec.count = sizing.count.map_or(spec.count, |_| count);
    spec.set_sizing(sizing);
    spec.count = spec.sizing.pinned.unwrap_or(spec.count);
    calibration
}

impl Supervision {
    /// Grants the growth that hosts want as far as the project's quota allows, and records the sizes that they have chosen.
    /// Returns whether a quota applies.
    pub(super) fn grant_growth(
        &mut self,
        job: &mut Job,
        mut budget: Resources,
        ctx: &Ctx<'_>,
    ) -> bool {
        if self.scaler.is_none() {
            log_sizes(job, self, ctx.now);
        }
        if job.spec.priority() == Priority::BestEffort
            || ctx.projects.quota(&job.spec.project).is_none()
        {
            return false;
        }
        let meters = job
            .placed()
            .filter_map(|(index, task)| Some((index, self.meters.current(index, task)?)));
        let wishes = meters.filter_map(|(index, meter)| {
            let mut more = meter.report.wanted?.minus(&meter.size());
            more.cpu = more.cpu.min(meter.spare());
            (more != Resources::default()).then(|| (index, meter.size(), more))
        });
        for (index, size, more) in wishes.collect::<Vec<_>>() {
            let denied = more.minus(&budget);
            job.sizes.unfunded = job.sizes.unfunded.plus(&denied);
            budget = budget.minus(&more);
            if denied != more {
                self.meters
                    .request(job, index, size.plus(&more.minus(&denied)));
            }
        }
        true
    }
}

/// Records the sizes that hosts have chosen, once their total has changed by a fifth.
fn log_sizes(job: &Job, supervision: &mut Supervision, now: Time) {
    let sizes = job.placed().map(|(index, _)| job.size_of(index));
    let total = sizes.fold(Resources::default(), |sum, size| sum.plus(&size));
    let (tasks, (count, before)) = (job.counts.starting + job.counts.running, supervision.logged);
    let (old, new) = (text::cores(before.cpu), text::cores(total.cpu));
    let change = if count != tasks {
        supervision.logged = (tasks, total);
        return;
    } else if before.cpu.abs_diff(total.cpu) > before.cpu / 5 {
        let reason = if job.spec.sizing.cpu_target().is_some() {
            "for their deadline"
        } else {
            "by their peak use"
        };
        format!("from {old} to {new} cores in total, {reason}")
    } else if before.memory.abs_diff(total.memory) > before.memory / 5 {
        format!(
            "from {}MiB to {}MiB in total, by their peak use",
            before.memory >> 20,
            total.memory >> 20
        )
    } else {
        return;
    };
    supervision.logged = (tasks, total);
    supervision
        .record
        .add_decision(now, format!("resized the tasks {change}"));
}
