//! Enforcement of slowdown limits. A new task is refused if it would exceed its own limit or another task's. A limit
//! may still be exceeded through wrong estimates or foreign load. The task that causes most contention is then moved,
//! if it has no limit itself and another node can run it. Otherwise the slowed task is moved, if another node can run
//! that one.

use std::time::Duration;

use starling_placement::learn::{Colocation, Profile};
use starling_placement::select::Purpose;
use starling_placement::{ClassId, Classes as _, Excess, Fit, Learned, RESOURCES};
use starling_sorted::{Order as _, SortedMap};
use starling_wire::jobs::Slowed;
use starling_wire::{JobId, JobSpec, Outcome, TaskId, Time};

use super::cpu::CpuShare;
use crate::context::Ctx;
use crate::context::as_cached_node;
use crate::demand::need_of;
use crate::host::Host;
use crate::host::placements::Stage;
use crate::text;

/// How long a limit must be exceeded before a task is moved, so that short spikes are ignored.
const VIOLATION_DELAY: Duration = Duration::from_secs(5);
/// Minimum time between two moves, so that the effect of the first can be measured.
const MOVE_COOLDOWN: Duration = Duration::from_secs(15);
/// Delay before an exceeded limit is checked again if no move was possible and nothing changes.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// A limit counts as met again when the slowdown is within this fraction of it.
const RECOVERY_RATIO: f64 = 0.95;
/// A new task is not moved within this time, because its startup is not a steady load.
const WARMUP_PERIOD: Duration = Duration::from_secs(5);
/// A move must remove at least this fraction of the excess slowdown.
const MIN_RELIEF: f64 = 0.2;
/// Maximum number of interfering jobs, worst first, that are considered for a move.
const MAX_CANDIDATES: usize = 8;
/// Number of standard deviations below the mean for a one-sided 80% confidence bound.
const ONE_SIDED: f64 = 0.84;

/// The slowdown limits of the tasks on this host, and their violations.
#[derive(Debug, Default)]
pub(super) struct SlowdownLimits {
    /// Number of unfinished tasks by class and limit.
    held: SortedMap<(ClassId, u32), u32>,
    /// Since when each task has exceeded its limit.
    broken: SortedMap<TaskId, Time>,
    /// No task is moved before this time.
    cooldown: Time,
}

/// The state of a task's slowdown limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::host) struct LimitStatus {
    /// The task's slowdown factor.
    times: f64,
    /// Since when the limit has been exceeded, once that has lasted for [`VIOLATION_DELAY`].
    broken: Option<Time>,
}

impl LimitStatus {
    /// The state as reported to the owner.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    pub(in crate::host) fn reported(&self, now: Time) -> Slowed {
        let millis = |since| u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
        Slowed {
            times: (self.times * 1e3) as u32,
            broken_ms: self.broken.map(millis),
        }
    }

    /// Whether the owner needs a report: monitoring has begun, or a violation has begun or ended.
    fn needs_report(&self, before: Option<&Self>) -> bool {
        before.is_none_or(|before| before.broken.is_some() != self.broken.is_some())
    }
}

impl SlowdownLimits {
    /// Registers a task's limit.
    pub(super) fn begin(&mut self, class: ClassId, most: u32) {
        if most > 0 {
            *self.held.entry((class, most)).or_default() += 1;
        }
    }

    /// Removes the limit of a finished task.
    pub(super) fn end(&mut self, task: TaskId, class: ClassId, most: u32) {
        self.broken.remove(&task);
        if let Some(count) = self.held.get_mut(&(class, most)) {
            *count -= 1;
            if *count == 0 {
                self.held.remove(&(class, most));
            }
        }
        if self.held.is_empty() {
            // The pause after a move concerns only tasks that were here then.
            self.cooldown = Time::ZERO;
        }
    }

    /// When an exceeded limit may require a move.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let since = self.broken.values().min()?;
        Some((*since + VIOLATION_DELAY).max(self.cooldown))
    }

    /// The distinct pairs of class and limit among the tasks on this host.
    pub(super) fn limits(&self) -> Vec<(ClassId, u32)> {
        self.held.keys().copied().collect()
    }
}

/// The slowdown that one class causes in another, and the resource that contributes most.
fn relief(victim: &Profile, pressure: &Excess, other: &Excess) -> (f64, &'static str) {
    let mut all = 0.0;
    let mut most = (0.0, RESOURCES[0]);
    for (at, name) in RESOURCES.into_iter().enumerate() {
        let share = victim.suffers[at].mean * other[at].min(pressure[at]);
        all += share;
        if share > most.0 {
            most = (share, name);
        }
    }
    (all, most.1)
}

/// The excess without a task's own contribution.
fn without(all: &Excess, own: &Excess) -> Excess {
    std::array::from_fn(|at| (all[at] - own[at]).max(0.0))
}

fn times(most: u32) -> f64 {
    f64::from(most) / 1e3
}

impl Host {
    /// The tasks and the foreign load on this node.
    fn colocation<'a>(&self, learned: &'a Learned, ctx: &Ctx<'_>) -> Colocation<'a> {
        let classes = self.held.classes().iter();
        let tasks = classes.map(|(class, count)| (*class, f64::from(*count)));
        let cpus = f64::from(ctx.gossip.my_fixed().capacity.cpu) / 1e3;
        let mut here = Colocation::new(learned, cpus, tasks)
            .on(&ctx.gossip.my_fixed().platform)
            .beside(self.monitor.foreign_cpus());
        here.measured(self.monitor.pressure.excess());
        here
    }

    /// Checks the slowdown limits against the sensor readings, and moves a task if necessary.
    pub(crate) fn check_slowdowns(&mut self, ctx: &mut Ctx<'_>) {
        if self.monitor.slowdown.held.is_empty() {
            return;
        }
        if let Some(learned) = learned_profiles(ctx) {
            self.enforce_limits(learned, ctx);
        } else {
            self.monitor.slowdown.broken.clear();
        }
        if self
            .monitor
            .slowdown
            .next_deadline()
            .is_some_and(|at| at <= ctx.now)
        {
            self.monitor.slowdown.cooldown = ctx.now + RECHECK_DELAY;
        }
    }

    fn enforce_limits(&mut self, learned: &Learned, ctx: &mut Ctx<'_>) {
        let measured = self.monitor.pressure.excess();
        let mut worst: Option<(f64, TaskId)> = None;
        let mut watched = Vec::new();
        for (task, held) in &self.held {
            if held.demand().max_slowdown == 0 {
                continue;
            }
            if *held.stage() != Stage::Running {
                self.monitor.slowdown.broken.remove(task);
                continue;
            }
            let profile = learned.profile(held.demand().class);
            let most = times(held.demand().max_slowdown);
            let slowdown = min_slowdown(&profile, held.cpu.recent, &measured);
            let is_watched = held.cpu.recent.is_some() || profile.exerted > 0.0;
            if slowdown > most {
                let since = *self.monitor.slowdown.broken.entry(*task).or_insert(ctx.now);
                let due =
                    since + VIOLATION_DELAY <= ctx.now && self.monitor.slowdown.cooldown <= ctx.now;
                if due && worst.is_none_or(|(worst, _)| slowdown / most > worst) {
                    worst = Some((slowdown / most, *task));
                }
            } else if slowdown <= most * RECOVERY_RATIO {
                self.monitor.slowdown.broken.remove(task);
            }
            if is_watched {
                let since = self.monitor.slowdown.broken.get(task).copied();
                let broken = since.filter(|since| *since + VIOLATION_DELAY <= ctx.now);
                let times = slowdown;
                watched.push((*task, LimitStatus { times, broken }));
            }
        }
        for (task, watched) in watched {
            if let Some(held) = self.held.get_mut(&task) {
                let before = held.watched.replace(watched);
                if watched.needs_report(before.as_ref()) {
                    self.reporting.queue(held.owner(), task);
                }
            }
        }
        if let Some((_, task)) = worst {
            self.monitor.slowdown.cooldown = ctx.now + MOVE_COOLDOWN;
            self.relieve(task, learned, ctx);
        }
    }

    /// Moves the task that slows `victim` most, or else `victim` itself.
    fn relieve(&mut self, victim: TaskId, learned: &Learned, ctx: &mut Ctx<'_>) {
        let Some(held) = self.held.get(&victim) else {
            return;
        };
        let class = held.demand().class;
        let profile = learned.profile(class);
        let pressure = without(&self.monitor.pressure.excess(), &profile.excess());
        let shared = held.cpu.recent.map_or(1.0, |recent| recent.slowdown);
        let contention = libm::exp(profile.slowdown(&pressure).mean);
        let slowdown = shared * contention;
        let most = times(held.demand().max_slowdown);
        let worth = MIN_RELIEF * (slowdown - most);
        let here = self.colocation(learned, ctx);
        let expected = |here: &Colocation<'_>| libm::exp(here.resident(class).mean);
        let mut found: SortedMap<JobId, (f64, &'static str, TaskId)> = SortedMap::new();
        for (task, other) in &self.held {
            let idle = other.demand().max_slowdown > 0 || *other.stage() != Stage::Running;
            let spec = self.jobs.spec(&task.job);
            let must_finish = spec.is_some_and(|spec| !spec.may_be_interrupted());
            if idle || must_finish || other.since + WARMUP_PERIOD > ctx.now {
                continue;
            }
            let theirs = learned.profile(other.demand().class).excess();
            let (contention, resource) = relief(&profile, &pressure, &theirs);
            let all = expected(&here) - expected(&here.without(other.demand().class));
            let resource = if all > 2.0 * contention {
                RESOURCES[0]
            } else {
                resource
            };
            let relief = all.max(contention);
            if relief > worth {
                found.entry(task.job).or_insert((relief, resource, *task));
            }
        }
        let mut found: Vec<_> = found.into_values().collect();
        found.order_by(|a, b| b.0.total_cmp(&a.0).then(a.2.cmp(&b.2)));
        let mut worst = found.into_iter().take(MAX_CANDIDATES);
        let name = &ctx.gossip.my_fixed().name;
        if let Some((_, resource, task)) = worst.find(|(.., task)| self.can_move(task.job, ctx)) {
            let victim = text::task_name(victim, self.jobs.spec(&victim.job).map(|spec| &**spec));
            let why = format!(
                "moved off {name}: {resource} contention slowed {victim} by {slowdown:.2}x (limit {most:.2}x)"
            );
            return self.stop(task, Outcome::Moved(why), ctx);
        }
        if self.can_move(victim.job, ctx) {
            let (_, resource) = relief(&profile, &pressure, &pressure);
            let resource = if shared > contention {
                RESOURCES[0]
            } else {
                resource
            };
            let why = format!(
                "moved off {name}: {resource} contention slowed it by {slowdown:.2}x (limit {most:.2}x)"
            );
            self.stop(victim, Outcome::Moved(why), ctx);
        }
    }

    /// Whether another node in the view could run a task of this job within its slowdown limit. Otherwise the task
    /// stays, and loses no work.
    fn can_move(&self, job: JobId, ctx: &Ctx<'_>) -> bool {
        let spec = self.jobs.spec(&job);
        spec.is_some_and(|spec| fits_elsewhere(spec, ctx))
    }

    /// The contention model of this host, if placement uses one.
    pub(in crate::host) fn contention_model<'a>(&self, ctx: &Ctx<'a>) -> Option<Colocation<'a>> {
        learned_profiles(ctx).map(|learned| self.colocation(learned, ctx))
    }
}

/// The learned profiles, if the placement policy uses them.
pub(in crate::host) fn learned_profiles<'a>(ctx: &Ctx<'a>) -> Option<&'a Learned> {
    let policy = &ctx.config.policy;
    ctx.knowledge
        .own()
        .filter(|learned| policy.classes && policy.contention && learned.disturbs())
}

/// A lower bound of a task's slowdown: the measured CPU wait, times the 80% confidence bound of the slowdown from other
/// resources. The latter is omitted while the task's own load is unknown, because the measured excess includes that
/// load.
fn min_slowdown(profile: &Profile, cpu: Option<CpuShare>, measured: &Excess) -> f64 {
    let shared = cpu.map_or(1.0, |cpu| cpu.slowdown);
    if profile.exerted <= 0.0 {
        return shared;
    }
    let sensed = profile.slowdown(&without(measured, &profile.excess()));
    shared * libm::exp(sensed.mean - ONE_SIDED * libm::sqrt(sensed.variance)).max(1.0)
}

/// Whether another node has free capacity for such a task, and would meet its slowdown limit.
fn fits_elsewhere(spec: &JobSpec, ctx: &Ctx<'_>) -> bool {
    let need = need_of(spec);
    ctx.knowledge.judge(&ctx.config.policy, |fit: &dyn Fit| {
        ctx.gossip.members().filter_map(as_cached_node).any(|it| {
            it.node != ctx.me
                && Purpose::Move.admits(&need, &it)
                && fit.fit(&need, &it.facts, &it.load).within(&need).is_ok()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_move_cooldown_ends_with_the_last_limited_task() {
        let task = |job| TaskId {
            job: JobId(job),
            index: 0,
        };
        let (class, most) = (ClassId(1), 1_200);
        let mut limits = SlowdownLimits::default();
        limits.begin(class, most);
        limits.cooldown = Time::ZERO + MOVE_COOLDOWN;
        limits.end(task(1), class, most);
        limits.begin(class, most);
        limits.broken.insert(task(2), Time::ZERO);
        assert_eq!(limits.next_deadline(), Some(Time::ZERO + VIOLATION_DELAY));
    }
}
