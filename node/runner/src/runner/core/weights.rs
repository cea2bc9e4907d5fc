//! CPU weights of tasks without limits. Joining a control group would take longer than a short task, so such a task
//! starts in the runner's group and moves to its own after [`WEIGH_INTERVAL`]. Nothing moves while all tasks have the
//! default request and no limits. A task that may be resized has its group from the start.

use std::time::{Duration, Instant};

use starling_sorted::SortedMap;
use starling_wire::job::DEFAULT_CPU;

use super::tasks::Entry;
use crate::cgroup::Limits;
use crate::isolation::Isolation;
use crate::launch::TaskLimits;
use crate::runner::Key;
use crate::runner::core::Runner;
use crate::runner::timers::Timer;

/// Minimum age of a task that is moved, and the interval between checks.
const WEIGH_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a running task's CPU weight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weight {
    /// The weight and the limits of a task that has no group yet.
    pending: Option<TaskLimits>,
    is_best_effort: bool,
    started: Instant,
    /// Whether the other tasks need their weights while this one runs.
    is_relevant: bool,
}

impl Weight {
    pub(super) fn new(isolation: &Isolation, has_group: bool, started: Instant) -> Self {
        // A best-effort task yields to all others, whatever their weights.
        let request = isolation.cpu_request.filter(|_| !isolation.is_best_effort);
        Self {
            pending: request
                .filter(|_| !has_group)
                .map(|millis| TaskLimits::new(millis, None, None)),
            is_best_effort: isolation.is_best_effort,
            started,
            is_relevant: request.is_some_and(|millis| has_group || millis != DEFAULT_CPU),
        }
    }
}

impl Runner {
    /// Changes the weight and the limits of a task. A running task without a group gets them with its group.
    pub(super) fn resize(&mut self, now: Instant, key: Key, limits: TaskLimits) {
        let running = match self.tasks.get_mut(&key) {
            Some(Entry::Queued { launch, .. }) => return launch.resize(limits),
            Some(Entry::Running(running)) => running,
            Some(Entry::Ended(_)) | None => return,
        };
        let Some(group) = &mut running.group else {
            running.weight.pending = Some(limits);
            running.weight.is_relevant = true;
            return self.schedule_weighing(now);
        };
        let limiter = self.limiters.get(&running.weight.is_best_effort);
        if limiter.is_some_and(|limiter| limiter.throttle(group, limits.throttle)) {
            let moves = [(running.mark, group.cgroup_files())];
            self.janitor.move_to_groups(moves.into());
        }
        if let Err(error) = group.resize(limits) {
            self.warn(&format!(
                "cannot resize a task, so it keeps its earlier limits: {error}; check the limits of the daemon's own \
                 control group"
            ));
        }
    }

    /// Takes note of a task that has started.
    pub(super) fn weigh_started(&mut self, now: Instant, weight: Weight) {
        if weight.is_relevant {
            self.schedule_weighing(now);
        }
    }

    fn schedule_weighing(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_weighing, true) {
            self.timers.add(now, WEIGH_INTERVAL, Timer::Weigh);
        }
    }

    /// Sets the weight of all tasks together, with which they compete with containers.
    pub(super) fn weigh_parent(&mut self, now: Instant, millis: Option<u32>) {
        // systemd resets its scope at a reload, so an unchanged weight is written again.
        if std::mem::replace(&mut self.parent_weight, millis).is_some() || millis.is_some() {
            self.limiter(false).weigh_parent(millis);
            self.schedule_weighing(now);
        }
    }

    /// Creates the groups of the tasks that are old enough, and lets the janitor move their processes.
    pub(super) fn weigh(&mut self, now: Instant) {
        self.is_weighing = false;
        let (mut due, mut is_needed) = (Vec::new(), self.parent_weight.is_some());
        for (key, entry) in &self.tasks {
            if let Entry::Running(running) = entry {
                let weight = running.weight;
                is_needed |= weight.is_relevant;
                if let Some(pending) = weight.pending
                    && now >= weight.started + WEIGH_INTERVAL
                {
                    due.push((*key, pending));
                }
            }
        }
        if !is_needed {
            return;
        }
        self.schedule_weighing(now);
        let mut moves = SortedMap::new();
        for (key, pending) in due {
            let limits = Limits {
                weight: Some(pending.cpu_request),
                cpu: pending.cpu_limit,
                ..Limits::default()
            };
            let group = self.create_group(key, 0, limits, pending.throttle, false);
            if let Some(Entry::Running(running)) = self.tasks.get_mut(&key) {
                running.weight.pending = None;
                running.weight.is_relevant |= group.is_some();
                moves.extend(
                    group
                        .iter()
                        .map(|group| (running.mark, group.cgroup_files())),
                );
                running.group = group;
            }
        }
        if !moves.is_empty() {
            self.janitor.move_to_groups(moves);
        }
    }
}
