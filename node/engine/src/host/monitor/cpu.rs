//! CPU use of tasks: the number of runnable threads, and the slowdown from CPU contention. Both are measured per task,
//! so they need not be inferred from the mix of tasks on the host.

use std::time::Duration;

use starling_placement::{Excess, Priority};
use starling_wire::{Epoch, TaskId};

use super::pressure::{Measured, Measurement};
use crate::host::Host;
use crate::host::placements::Stage;
use crate::input::CpuTime;

/// Shorter spans are too noisy to use.
const MIN_SPAN: Duration = Duration::from_millis(300);
/// Lengths of the spans over which a task's threads are counted. The last one repeats.
const SPANS: [Duration; 3] = [
    Duration::from_secs(3),
    Duration::from_secs(30),
    Duration::from_secs(600),
];
/// Upper bound of a measured slowdown.
const MAX_SLOWDOWN: f64 = 64.0;
/// Disk traffic in bytes per second below which a task causes no I/O contention: a few pages.
const DISK_IDLE: u64 = 16 << 10;
/// The cores and the disk bytes per second from which a task can account for all of its host's pressure.
const FULL_BLAME: (f64, f64) = (0.1, 256e3);

/// The CPU measurements of one span.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CpuShare {
    /// Slowdown factor from CPU contention, at least 1.
    pub(crate) slowdown: f64,
    /// Mean number of runnable threads without contention.
    pub(crate) threads: f64,
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
impl CpuShare {
    /// CPU use in millicores.
    fn used(self) -> u32 {
        (1e3 * self.threads / self.slowdown) as u32
    }

    /// CPU demand in millicores. A service outweighs all borrowers, so it needs no more than it uses. Its waits are
    /// those for other services, and would make a machine with idle CPU look full.
    fn demand(self, priority: Priority) -> u32 {
        match priority >= Priority::Service {
            true => self.used(),
            false => (1e3 * self.threads) as u32,
        }
    }
}

impl CpuTime {
    /// The difference from an earlier reading.
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            over: self.over.saturating_sub(before.over),
            lost: self.lost.saturating_sub(before.lost),
            wanted: self.wanted.saturating_sub(before.wanted),
            disk_bytes: self
                .disk_bytes
                .map(|bytes| bytes.saturating_sub(before.disk_bytes.unwrap_or(0))),
        }
    }

    /// Whether the task is known to have done almost no disk I/O.
    fn spares_disks(self) -> bool {
        let most = DISK_IDLE.saturating_mul(self.over.as_secs().max(1));
        self.disk_bytes.is_some_and(|bytes| bytes <= most)
    }

    /// The part of the pressure on each resource that a task with this activity may be blamed for.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn blame(self) -> Excess {
        let Some(share) = self.share() else {
            return [1.0; 4];
        };
        let cpu = (share.threads / FULL_BLAME.0).min(1.0);
        let io = self.disk_bytes.map_or(1.0, |bytes| {
            (bytes as f64 / self.over.as_secs_f64() / FULL_BLAME.1).min(1.0)
        });
        [cpu, cpu, io, cpu]
    }

    /// Evaluates the span. Returns `None` if it is too short.
    pub(super) fn share(self) -> Option<CpuShare> {
        if self.over < MIN_SPAN {
            return None;
        }
        let rest = self.over.saturating_sub(self.lost).as_secs_f64();
        let rest = rest.max(self.over.as_secs_f64() / MAX_SLOWDOWN);
        Some(CpuShare {
            slowdown: self.over.as_secs_f64() / rest,
            threads: self.wanted.as_secs_f64() / rest,
        })
    }
}

/// A task is expected to use its whole request until it has been measured for this time.
const FIRST_READINGS: Duration = Duration::from_secs(3);
/// The time for which a demand must last before tasks that borrow are evicted for it.
const LASTING: Duration = Duration::from_secs(60);

/// A task's recent CPU demand, in millicores.
#[derive(Clone, Copy, Debug, Default)]
struct RecentDemand {
    /// The last readings, newest first.
    last: [u32; 3],
    /// The lowest reading in the current span of [`LASTING`], and in the one before.
    lowest: [Option<u32>; 2],
    measured: Duration,
}

impl RecentDemand {
    fn add(&mut self, span: Duration, millis: u32) {
        let spans = |time: Duration| time.as_secs() / LASTING.as_secs();
        if spans(self.measured + span) > spans(self.measured) {
            self.lowest = [None, self.lowest[0]];
        }
        self.measured += span;
        self.lowest[0] = Some(self.lowest[0].map_or(millis, |lowest| lowest.min(millis)));
        self.last.rotate_right(1);
        self.last[0] = millis;
    }

    /// The lowest reading of the last one to two spans, once the task has been measured for `least`.
    fn lowest(&self, least: Duration) -> Option<u32> {
        let lowest = self.lowest.into_iter().flatten().min();
        lowest.filter(|_| self.measured >= least)
    }
}

/// The time that a task has lost to its own CPU limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Throttling {
    /// The measured period, and the part of it that was lost.
    over: Duration,
    lost: Duration,
    /// Whether the limit is below one core, so that it slows even a single thread.
    is_likely: bool,
}

impl Throttling {
    /// The share of the time since an earlier reading that the task would have needed without its limit. `None` if the
    /// task was probably throttled, but was not measured for long enough.
    pub(super) fn needed_since(self, before: Self) -> Option<f64> {
        let over = self.over.saturating_sub(before.over);
        if over < MIN_SPAN {
            return (!self.is_likely).then_some(1.0);
        }
        let lost = self.lost.saturating_sub(before.lost);
        Some(1.0 - lost.div_duration_f64(over)).filter(|share| *share > 0.0)
    }
}

/// A running task's CPU time.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::host) struct CpuMeter {
    pub(super) total: CpuTime,
    /// The difference between the last two readings, until it is evaluated.
    step: CpuTime,
    /// Recent measurements, smoothed in the same way as load.
    pub(in crate::host) recent: Option<CpuShare>,
    /// The reading at the end of the last span, and the number of spans.
    counted: (CpuTime, usize),
    demand: RecentDemand,
    pub(super) throttling: Throttling,
}

impl CpuMeter {
    /// Records the task's CPU limit in millicores.
    pub(in crate::host) fn set_limit(&mut self, limit: Option<u32>) {
        self.throttling.is_likely = limit.is_some_and(|millis| millis < 1_000);
    }

    /// Records the total time that the task had lost to its CPU limit at the last reading.
    pub(in crate::host) const fn set_throttled(&mut self, lost: Duration) {
        self.throttling.lost = lost;
    }

    /// Adds a reading. Returns the mean number of runnable threads if a span is complete.
    pub(super) fn take(&mut self, total: CpuTime, priority: Priority) -> Option<f64> {
        let step = total.since(self.total);
        self.step = step;
        (self.total, self.throttling.over) = (total, total.over);
        if let Some(now) = step.share() {
            self.demand.add(step.over, now.demand(priority));
            let mean = |a: f64, b: f64| f64::midpoint(a, b);
            self.recent = Some(self.recent.map_or(now, |recent| CpuShare {
                slowdown: mean(recent.slowdown, now.slowdown),
                threads: mean(recent.threads, now.threads),
            }));
        }
        let (from, times) = self.counted;
        let span = total.since(from);
        if span.over < SPANS[times.min(SPANS.len() - 1)] {
            return None;
        }
        self.counted = (total, times + 1);
        span.share().map(|share| share.threads)
    }

    /// The difference between the last two readings, once.
    pub(in crate::host) fn take_step(&mut self) -> CpuTime {
        std::mem::take(&mut self.step)
    }

    /// The part of its `request` that the task is expected to use: the mean of its last readings. It needs no margin,
    /// because the tasks that use the rest have a lower weight.
    pub(in crate::host) fn estimate(&self, request: u32) -> u32 {
        let RecentDemand { last, measured, .. } = self.demand;
        let mean = last.into_iter().map(u64::from).sum::<u64>() / last.len() as u64;
        let mean = u32::try_from(mean)
            .ok()
            .filter(|_| measured >= FIRST_READINGS);
        mean.map_or(request, |mean| mean.min(request))
    }

    /// The part of its `request` that the task has used in every recent reading. It is all of it for a new task.
    pub(in crate::host) fn lowest(&self, request: u32) -> u32 {
        let lowest = self.demand.lowest(FIRST_READINGS);
        lowest.map_or(request, |lowest| lowest.min(request))
    }

    /// Like [`Self::lowest`], but nothing for a task that is younger than [`LASTING`].
    pub(in crate::host) fn lasting(&self, request: u32) -> u32 {
        self.demand.lowest(LASTING).unwrap_or(0).min(request)
    }

    /// The measurement for a completed span.
    pub(super) fn usage(&self, threads: f64) -> Measured {
        Measured::Used {
            threads,
            spares_disks: self.total.spares_disks(),
        }
    }

    /// CPU use in millicores.
    pub(in crate::host) fn used(&self) -> u32 {
        self.recent.map_or(0, CpuShare::used)
    }

    /// The mean number of runnable threads of a task that exited before its first span was complete.
    pub(super) fn end(&self) -> Option<f64> {
        let share = (self.counted.1 == 0).then(|| self.total.share());
        share.flatten().map(|share| share.threads)
    }
}

impl Host {
    /// The CPU time of tasks was measured.
    pub(crate) fn on_cpu_times(&mut self, times: Vec<(TaskId, Epoch, CpuTime)>) {
        let is_measured = !times.is_empty() || self.held.running() == 0;
        let mut used = 0;
        for (task, epoch, total) in times {
            let Some(held) = self.held.get_mut(&task) else {
                continue;
            };
            if held.epoch != epoch || *held.stage() != Stage::Running {
                continue;
            }
            let threads = held.cpu.take(total, held.priority());
            self.monitor.pressure.limit_blame(held.class_name(), total);
            used += held.cpu.used();
            self.monitor.measured.extend(
                threads.map(|threads| Measurement::new(held.class_name(), held.cpu.usage(threads))),
            );
        }
        // Without per-task measurements, their use counts as part of the machine's.
        self.monitor.used_by_tasks = is_measured.then_some(used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn time(over: u64, lost: u64, wanted: u64) -> CpuTime {
        CpuTime {
            over: Duration::from_millis(over),
            lost: Duration::from_millis(lost),
            wanted: Duration::from_millis(wanted),
            disk_bytes: None,
        }
    }

    #[test]
    fn a_span_yields_slowdown_and_thread_count() {
        let share = time(3_000, 1_000, 1_500).since(time(1_000, 0, 500)).share();
        let expected = CpuShare {
            slowdown: 2.0,
            threads: 1.0,
        };
        assert_eq!(share, Some(expected));
        assert_eq!(time(200, 0, 100).share(), None);
        let starved = time(1_000, 1_000, 0).share().unwrap();
        assert!(
            (starved.slowdown - MAX_SLOWDOWN).abs() < 1e-9,
            "{starved:?}"
        );
    }

    #[test]
    fn the_estimate_follows_the_demand_within_seconds_and_only_a_lasting_one_evicts() {
        let (mut meter, mut wanted) = (CpuMeter::default(), 0);
        let estimates: Vec<[u32; 3]> = (1..=300)
            .map(|second| {
                wanted += if (100..250).contains(&second) {
                    750
                } else {
                    125
                };
                meter.take(time(second * 1_000, 0, wanted), Priority::Service);
                [CpuMeter::estimate, CpuMeter::lowest, CpuMeter::lasting]
                    .map(|it| it(&meter, 1_000))
            })
            .collect();
        for (second, expected) in [
            (2, [1_000, 1_000, 0]),
            (3, [125, 125, 0]),
            (100, [333, 125, 125]),
            (180, [750, 750, 750]),
            (252, [125, 125, 125]),
        ] {
            assert_eq!(estimates[second - 1], expected, "at {second} s");
        }
    }

    #[test]
    fn threads_are_counted_once_a_span_and_for_short_tasks_at_their_end() {
        let mut meter = CpuMeter::default();
        assert_eq!(meter.take(time(1_000, 0, 500), Priority::Service), None);
        assert_eq!(meter.end(), Some(0.5));
        assert_eq!(
            meter.take(time(4_000, 0, 2_000), Priority::Service),
            Some(0.5)
        );
        assert_eq!(meter.take(time(9_000, 0, 7_000), Priority::Service), None);
        assert_eq!(meter.end(), None);
        assert_eq!(
            meter.take(time(34_000, 0, 32_000), Priority::Service),
            Some(1.0)
        );
    }
}
