//! Measurements of the machine and its tasks, and enforcement of slowdown limits.

mod company;
pub(super) mod cpu;
mod overdue;
pub(super) mod pressure;
pub(super) mod progress;
pub(super) mod sensors;
pub(super) mod slowdown;

use starling_placement::{ClassId, Pressure, Resources};
use starling_sorted::SortedSet;
use starling_wire::{Outcome, TaskId, Time};

use super::placements::{Allocation, Stage};
use crate::input::{CpuTime, HostSample};
use company::Company;
use overdue::Checks;
use pressure::{Measured, Measurement, PressureHistory};
use progress::Work;
use slowdown::SlowdownLimits;

/// Measurements of the machine and of its tasks.
#[derive(Default)]
pub(super) struct Monitor {
    /// The last sensor reading.
    sample: Option<HostSample>,
    pressure: PressureHistory,
    company: Company,
    /// The tasks that `company` counts.
    neighbours: SortedSet<TaskId>,
    /// Smoothed CPU use in millicores. Excludes tasks if each of them is measured.
    cpu_used: u32,
    /// CPU use of the running tasks in millicores, if each of them is measured.
    used_by_tasks: Option<u32>,
    slowdown: SlowdownLimits,
    checks: Checks,
    /// Measurements that the engine has not collected yet.
    measured: Vec<Measurement>,
}

impl Monitor {
    /// Caps unreserved resources at the memory and disk space that the machine has left.
    pub(super) fn limit_free(&self, mut free: Resources) -> Resources {
        if let Some(sample) = &self.sample {
            free.memory = free.memory.min(sample.memory_available);
            free.disk = free.disk.min(sample.disk_free);
        }
        free
    }

    /// The bytes that the machine has left. They are unlimited before the first reading.
    pub(super) fn memory_available(&self) -> u64 {
        self.sample.map_or(u64::MAX, |it| it.memory_available)
    }

    /// Records that a class slows a service by a factor.
    pub(super) fn note_stall(&mut self, noisy: &str, service: &str, slowdown: f64) {
        let what = Measured::Stalled(service.to_owned(), slowdown);
        self.measured.push(Measurement::new(noisy, what));
    }

    /// The unused part of `capacity`, in millicores.
    pub(super) fn idle_cpu(&self, capacity: u32) -> u32 {
        capacity
            .saturating_sub(self.cpu_used)
            .saturating_sub(self.used_by_tasks.unwrap_or(0))
    }

    pub(super) fn pressure(&self) -> Pressure {
        self.sample
            .map(|sample| sample.pressure)
            .unwrap_or_default()
    }

    /// Registers the slowdown limit of a new placement. 0 means no limit.
    pub(super) fn add_limit(&mut self, class: ClassId, limit: u32) {
        self.slowdown.begin(class, limit);
    }

    /// The distinct pairs of class and slowdown limit among the tasks on this host.
    pub(super) fn slowdown_limits(&self) -> Vec<(ClassId, u32)> {
        self.slowdown.limits()
    }

    /// Starts to measure a task whose process has started.
    pub(super) fn on_start(&mut self, task: TaskId, held: &mut Allocation, now: Time) {
        let start = self.pressure.mark(CpuTime::default(), now);
        held.start = Some(start);
        held.work = Some(Work::begin(start));
        self.checks.begin(task, held.epoch, now);
        self.pressure.moved(held.class_name().to_owned(), true, now);
        self.add_neighbour(task, held, now);
    }

    /// Counts a running task as a neighbour of the others.
    pub(super) fn add_neighbour(&mut self, task: TaskId, held: &Allocation, since: Time) {
        if self.neighbours.insert(task) {
            self.company.change(held.demand().class, true, since);
        }
    }

    /// Takes the final measurements of a placement that is ending. `tasks` is the number of tasks including this one.
    pub(super) fn on_end(
        &mut self,
        task: TaskId,
        held: &mut Allocation,
        outcome: &Outcome,
        tasks: u32,
        now: Time,
    ) {
        let class = held.demand().class;
        if *held.stage() == Stage::Running && outcome.is_success() {
            self.measured
                .extend(held.measured(&self.pressure, &self.company, now));
            let used = held.cpu.end().map(|threads| held.cpu.usage(threads));
            self.measured
                .extend(used.map(|used| Measurement::new(held.class_name(), used)));
        } else if *held.stage() == Stage::Running && *outcome == Outcome::OutOfMemory {
            let suspects = self
                .company
                .suspects(class, held.since, now)
                .map(Measured::Failed);
            self.measured
                .extend(suspects.map(|failed| Measurement::new(held.class_name(), failed)));
        }
        if self.neighbours.remove(&task) {
            self.company.change(class, false, now);
        }
        if held.ran {
            self.pressure
                .moved(held.class_name().to_owned(), false, now);
            self.pressure.limit_blame(held.class_name(), held.cpu.total);
        }
        self.slowdown.end(task, class, held.demand().max_slowdown);
        self.release_cpu(held.cpu.used(), tasks);
        if tasks == 1
            && let Some(sample) = &mut self.sample
        {
            // The pressure in the last reading was caused by the tasks that have ended.
            sample.pressure = Pressure::default();
            self.pressure.sample(sample.pressure, 0, now);
        }
    }

    pub(super) fn take_measurements(&mut self) -> Vec<Measurement> {
        std::mem::take(&mut self.measured)
    }

    /// When an exceeded slowdown limit may require a move, or a running task is to be measured.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let slowdown = self.slowdown.next_deadline();
        slowdown
            .into_iter()
            .chain(self.checks.next_deadline())
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, allocation_row, at, task};

    #[test]
    fn free_memory_is_capped_by_the_last_reading() {
        let mut monitor = Monitor::default();
        let unreserved = Resources {
            cpu: 1_000,
            memory: 8,
            disk: 8,
        };
        assert_eq!(monitor.limit_free(unreserved), unreserved);
        monitor.sample(
            HostSample {
                memory_available: 3,
                disk_free: 9,
                ..HostSample::default()
            },
            0,
            at(0),
        );
        assert_eq!(
            monitor.limit_free(unreserved),
            Resources {
                memory: 3,
                ..unreserved
            }
        );
    }

    #[test]
    fn the_end_of_the_last_task_clears_its_load_before_the_next_reading() {
        let mut monitor = Monitor::default();
        let row = allocation_row(A, 0);
        let mut held = Allocation::new(row, 1_500, Stage::Running, at(0));
        monitor.add_limit(held.demand().class, 1_500);
        monitor.on_start(task(1, 0), &mut held, at(0));
        let busy = HostSample {
            cpu_used: 900,
            own_cpu_used: 900,
            pressure: [100; 4].into(),
            ..HostSample::default()
        };
        monitor.sample(busy, 1, at(1));
        assert_eq!(
            (monitor.idle_cpu(1_000), monitor.slowdown_limits().len()),
            (100, 1)
        );

        monitor.on_end(task(1, 0), &mut held, &Outcome::Exited(0), 1, at(2));
        assert_eq!(
            (monitor.idle_cpu(1_000), monitor.pressure()),
            (1_000, Pressure::default())
        );
        assert!(monitor.slowdown_limits().is_empty());
        assert_eq!(monitor.take_measurements().len(), 1);
    }
}
