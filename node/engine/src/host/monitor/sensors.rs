//! Sensor readings of the machine, and the CPU use that follows from them.

use starling_placement::{ClassId, Learned};
use starling_sorted::SortedMap;
use starling_wire::Time;

use super::Monitor;
use crate::input::HostSample;

/// Foreign CPU use in millicores above which a task does not count as alone. Less may be kernel work for the task
/// itself, such as writeback.
const ALONE_THRESHOLD: u32 = 300;

/// Index of disk I/O in [`RESOURCES`](starling_placement::RESOURCES).
pub(crate) const IO: usize = 2;

/// Foreign CPU use below this, in millicores, is ignored.
const FOREIGN_THRESHOLD: u32 = 100;

impl Monitor {
    /// Adds a sensor reading, made while `tasks` tasks were on the host.
    pub(in crate::host) fn sample(&mut self, sample: HostSample, tasks: u32, now: Time) {
        let foreign = sample.cpu_used.saturating_sub(sample.own_cpu_used);
        let running = tasks + u32::from(foreign > ALONE_THRESHOLD);
        self.measured
            .extend(self.pressure.sample(sample.pressure, running, now));
        let used = self.used_by_tasks.map_or(sample.cpu_used, |_| foreign);
        // Half of the old value stays, so that one busy reading does not drive work away.
        self.cpu_used = match self.sample {
            None => used,
            Some(_) => self.cpu_used / 2 + used / 2,
        };
        self.sample = Some(sample);
    }

    /// Records that the machine's CPU is throttled, or that the guard limits tasks.
    pub(in crate::host) const fn note_throttled(&mut self, now: Time) {
        self.pressure.throttled_at = Some(now);
    }

    /// Counts the CPU of an exited task as idle immediately, without waiting for the next reading.
    pub(super) fn release_cpu(&mut self, used: u32, tasks: u32) {
        if let Some(by_tasks) = &mut self.used_by_tasks {
            *by_tasks = by_tasks.saturating_sub(used);
        } else if let Some(sample) = &mut self.sample {
            let one = sample.own_cpu_used / tasks.max(1);
            sample.own_cpu_used -= one;
            self.cpu_used = self.cpu_used.saturating_sub(one);
        }
    }

    /// Estimates the I/O load of the running tasks, if it is known for all their classes.
    pub(in crate::host) fn estimate_io(
        &mut self,
        classes: &SortedMap<ClassId, u32>,
        learned: &Learned,
    ) {
        let mut sum = 0.0;
        for (class, count) in classes {
            let profile = learned.profile(*class);
            if profile.exerted <= 0.0 {
                return;
            }
            sum += f64::from(*count) * profile.exerts[IO].mean;
        }
        self.pressure.set_task_io(sum);
    }

    /// Number of CPUs used by processes that Starling did not start, if known.
    pub(super) fn foreign_cpus(&self) -> f64 {
        let foreign = self.used_by_tasks.map_or(0, |_| self.cpu_used);
        if foreign > FOREIGN_THRESHOLD {
            f64::from(foreign) / 1e3
        } else {
            0.0
        }
    }
}
