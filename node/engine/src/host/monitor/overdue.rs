//! Learning from running tasks that report no progress.
//!
//! Such a task is measured when it exits, so the slowest placements would be learned last. Until then, its elapsed time
//! is a lower bound of its run time. A task that has exceeded its prediction is recorded with an imputed run time.

use std::time::Duration;

use starling_sorted::SortedSet;
use starling_wire::{Epoch, TaskId, Time};

use super::pressure::Measured;
use super::progress::is_service;
use crate::host::Host;
use crate::host::placements::Stage;

/// Age of a task at its first check.
const FIRST_CHECK: Duration = Duration::from_secs(30);
/// Ratio of a task's ages at consecutive checks.
const CHECK_GROWTH: f64 = 1.4;
/// Age after which a task is no longer checked.
const LAST_CHECK: Duration = Duration::from_secs(24 * 3600);

/// The next check of each running task.
#[derive(Debug, Default)]
pub(super) struct Checks(SortedSet<(Time, TaskId, Epoch)>);

impl Checks {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.first().map(|(at, ..)| *at)
    }

    pub(super) fn begin(&mut self, task: TaskId, epoch: Epoch, now: Time) {
        self.0.insert((now + FIRST_CHECK, task, epoch));
    }

    fn pop_due(&mut self, now: Time) -> Option<(TaskId, Epoch)> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(_, task, epoch)| (task, epoch))
    }
}

impl Host {
    /// Measures the elapsed time of the batch tasks whose check is due.
    pub(in crate::host) fn measure_running(&mut self, now: Time) {
        while let Some((task, epoch)) = self.monitor.checks.pop_due(now) {
            let is_batch = self.jobs.spec(&task.job).is_some_and(|it| !is_service(it));
            let held = self.held.get(&task).filter(|held| {
                let is_silent = held.work.is_some_and(|work| work.reported().is_none());
                is_batch && is_silent && held.epoch == epoch && *held.stage() == Stage::Running
            });
            let Some(held) = held else {
                continue;
            };
            let age = now.since(held.since);
            if age < LAST_CHECK {
                let next = held.since + age.mul_f64(CHECK_GROWTH);
                self.monitor.checks.0.insert((next, task, epoch));
            }
            if let Some((seconds, met)) = held.elapsed(&self.monitor.pressure, now) {
                let what = Measured::Running(seconds, met);
                let measured = held.span_measurement(what, &self.monitor.company, held.since, now);
                self.monitor.measured.push(measured);
            }
        }
    }
}
