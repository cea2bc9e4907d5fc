//! The usage of one placement: its CPU time, its memory, its progress and the traffic that it receives.

use std::time::Duration;

use starling_placement::Resources;
use starling_placement::learn::requests::RequestCost;
use starling_placement::sizing::{
    DeadlineController, Latencies, QUIET, RequestCounts, RightSizer, cores, millis,
    size_by_cpu_time,
};
use starling_sorted::SortedMap;
use starling_wire::sizing::{Forecast, Traffic, UsageReport};
use starling_wire::{NodeId, Time};

use super::reads::Reads;
use crate::sizing::{MEASUREMENT_INTERVAL, TaskSize, TaskUsage};

/// Maximum number of nodes whose traffic to one task is counted.
const MAX_SOURCES: usize = 256;
/// A node that has not reported its traffic for this time counts as silent.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(12);
/// For this time after a report, lower counts are from a delayed frame. Later they are from a restarted node.
const REORDERING_WINDOW: Duration = Duration::from_secs(3);
/// A task with a deadline is sized ten times in the time that it has, and at least this often.
const MAX_PACING_PERIOD: Duration = Duration::from_secs(10);

/// The seconds over which the use of a quiet task is averaged.
const QUIET_MEMORY: f64 = 60.0;
/// The first seconds of a task, whose CPU time belongs neither to requests nor to its idle use.
const START_UP: f64 = 5.0;

/// The counters of a task at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) at: Time,
    pub(super) usage: TaskUsage,
    /// Progress in thousandths of a unit.
    pub(super) progress: u64,
    pub(super) counts: RequestCounts,
    /// The core-seconds that it had: its reservation, or its use if that was higher.
    pub(super) had: f64,
}

impl Reading {
    /// The seconds and the CPU seconds since an earlier reading.
    pub(super) fn since(&self, before: &Self) -> (f64, f64) {
        (
            self.at.since(before.at).as_secs_f64(),
            self.usage
                .cpu
                .saturating_sub(before.usage.cpu)
                .as_secs_f64(),
        )
    }

    /// The part of the work that is done, if the total is known.
    #[allow(clippy::cast_precision_loss)]
    fn done(&self, total: Option<u64>) -> Option<f64> {
        let (done, total) = total
            .map(|total| (self.progress, total))
            .or(self.usage.position)?;
        (total > 0).then(|| done as f64 / total as f64)
    }
}

/// The traffic from all nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Inflow {
    /// The last report of each node, and its time.
    sources: SortedMap<NodeId, (RequestCounts, Time)>,
    /// The sum of counts that each node had before its last restart, and when the restart was noticed.
    restarts: SortedMap<NodeId, (u64, Time)>,
    total: RequestCounts,
    /// The requests since the last reading.
    requests: u64,
    /// The latencies since the last report to the owner, and since the guard's last period.
    latencies: Latencies,
    period: Latencies,
}

impl Inflow {
    /// Adds a node's report. Unless the `start` of the task was seen, a node's first report is only a baseline.
    pub(super) fn add(&mut self, from: NodeId, traffic: &Traffic, start: Option<Time>, now: Time) {
        if self.sources.len() == MAX_SOURCES && !self.sources.contains_key(&from) {
            return;
        }
        let sum = |it: &RequestCounts| {
            it.arrived
                .saturating_add(it.done)
                .saturating_add(it.connections)
                .saturating_add(it.untimed)
        };
        let last = self.sources.get(&from);
        if last.is_some_and(|(last, at)| {
            sum(&traffic.counts) < sum(last) && now < *at + REORDERING_WINDOW
        }) {
            return;
        }
        let new_sum = sum(&traffic.counts);
        if let Some((last, _)) = last.filter(|it| new_sum < sum(&it.0)) {
            self.restarts.insert(from, (sum(last), now));
        } else if self
            .restarts
            .get(&from)
            .is_some_and(|(old, at)| new_sum >= *old && now < *at + REORDERING_WINDOW)
        {
            // A delayed frame from before the restart.
            return;
        }
        let first = start.map_or((traffic.counts, now), |at| (RequestCounts::default(), at));
        let last = self.sources.insert(from, (traffic.counts, now));
        let (before, at) = last.unwrap_or(first);
        let mut new = traffic.counts.since(before);
        self.requests = self
            .requests
            .saturating_add(new.done)
            .saturating_add(new.untimed);
        if at + SOURCE_TIMEOUT <= now {
            // The traffic of a long silence would look like a burst. It only shows that the task was not idle.
            (new.arrived, new.done, new.slow) = (new.arrived.min(1), new.done.min(1), 0);
            (new.connections, new.errors, new.rejected) = (new.connections.min(1), 0, 0);
        }
        self.total = self.total.plus(new);
        self.latencies.add(&traffic.latencies);
        self.period.add(&traffic.latencies);
    }

    fn fresh(&self, now: Time) -> impl Iterator<Item = (&NodeId, &RequestCounts)> {
        let fresh = self
            .sources
            .iter()
            .filter(move |(_, (_, at))| now < *at + SOURCE_TIMEOUT);
        fresh.map(|(node, (counts, _))| (node, counts))
    }

    fn counts(&self, now: Time) -> RequestCounts {
        let current = self
            .fresh(now)
            .fold(RequestCounts::default(), |sum, (_, counts)| {
                sum.plus(*counts)
            });
        let mut counts = self.total;
        (counts.open, counts.overdue) = (current.open, current.overdue);
        counts
    }
}

/// Sizes a task with a deadline.
#[derive(Clone, Copy, Debug, Default)]
struct Pacer {
    controller: DeadlineController,
    /// The reading at the start of the current period, and the part of the work that was done then.
    start: Option<(Reading, f64)>,
    /// The size that the last period asked for, in millicores.
    wanted: Option<u32>,
}

/// The measurements and the sizing state of a placement.
#[derive(Clone, Debug, Default)]
pub(in crate::host) struct UsageMeter {
    pub(super) last: Option<Reading>,
    pub(in crate::host) reads: Reads,
    /// Recent CPU use in cores.
    used: f64,
    /// Its use over [`QUIET_MEMORY`], and whether that is too much for a quiet task.
    mean_use: f64,
    is_busy: bool,
    /// The recent time that it has waited for a CPU, relative to the rest of the time.
    delay: f64,
    pub(super) sizer: RightSizer,
    pub(super) inflow: Inflow,
    pub(super) cost: RequestCost,
    /// When the cost of a request was last learned.
    pub(in crate::host) cost_learned: Option<Time>,
    /// The seconds for which the task has been measured.
    age: f64,
    pacer: Pacer,
    /// The size that it should have, as far as its host chooses that.
    pub(super) wanted: Option<Resources>,
    /// The sequence number of the owner's last request.
    pub(super) seq: u64,
    /// The reading that was last reported to the owner.
    reported: Option<Reading>,
    /// The reading at which its class last learned from it.
    pub(super) learned: Option<Reading>,
}

impl UsageMeter {
    pub(in crate::host) const fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// The working set at the last reading, in bytes.
    pub(in crate::host) fn working_set(&self) -> u64 {
        self.last.map_or(0, |last| last.usage.memory)
    }

    /// The memory that the task is expected to need at most, once it has been measured for a minute.
    pub(in crate::host) fn predicted_peak(&self) -> Option<u64> {
        self.sizer
            .suggestion()
            .and_then(|_| self.sizer.peak_memory())
    }

    /// Takes the latencies since the last call. Also returns the number of overdue requests.
    pub(in crate::host) fn take_period(&mut self, now: Time) -> (Latencies, u32) {
        let overdue = self.inflow.counts(now).overdue;
        (std::mem::take(&mut self.inflow.period), overdue)
    }

    /// Adds a reading. `slowdown` is the factor by which the task has recently waited for a CPU.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn read(
        &mut self,
        now: Time,
        (usage, progress): (TaskUsage, u64),
        size: u32,
        slowdown: f64,
    ) {
        self.reads.observe(usage.read_bytes, now);
        let mut reading = Reading {
            at: now,
            usage,
            progress,
            counts: self.inflow.counts(now),
            had: 0.0,
        };
        if let Some(last) = &self.last {
            let (seconds, cpu) = reading.since(last);
            if seconds < 0.1 {
                return;
            }
            let requests = std::mem::take(&mut self.inflow.requests);
            self.age += seconds;
            if self.age > START_UP {
                // An open request computes before it is counted.
                self.cost.observe(
                    seconds,
                    cpu,
                    requests,
                    reading.counts.arrived > last.counts.arrived || cpu > QUIET * seconds,
                );
            }
            reading.had = last.had + cpu.max(seconds * cores(size));
            self.used += (cpu / seconds - self.used) * (seconds / 2.0).min(1.0);
            self.mean_use += (cpu / seconds - self.mean_use) * (seconds / QUIET_MEMORY).min(1.0);
            self.is_busy = self.mean_use > if self.is_busy { QUIET } else { 1.5 * QUIET };
            self.sizer
                .observe(now.since(last.at), slowdown * cpu / seconds, usage.memory);
        } else {
            self.sizer.observe(Duration::ZERO, 0.0, usage.memory);
        }
        (self.last, self.delay) = (Some(reading), slowdown - 1.0);
    }

    /// The size with which the task meets its deadline, after `elapsed` of the `allowed` time. `most` is the greatest size
    /// that it can get here.
    pub(super) fn pace(
        &mut self,
        (size, most): (u32, u32),
        total: Option<u64>,
        (elapsed, allowed): (Duration, Duration),
    ) -> Option<u32> {
        let pacer = &mut self.pacer;
        let Some((last, done)) = self.last.and_then(|last| Some((last, last.done(total)?))) else {
            return pacer.wanted;
        };
        let (start, from) = *pacer.start.get_or_insert((last, done));
        let period = (allowed / 10).clamp(MEASUREMENT_INTERVAL, MAX_PACING_PERIOD);
        if last.at.since(start.at) + MEASUREMENT_INTERVAL / 2 < period {
            return pacer.wanted;
        }
        pacer.start = Some((last, done));
        let ((seconds, cpu), controller) = (last.since(&start), &mut pacer.controller);
        let (elapsed, allowed) = (elapsed.as_secs_f64(), allowed.as_secs_f64());
        let (had, used) = ((last.had - start.had) / seconds, cpu / seconds);
        // A task that load outside the cluster keeps from its reservation could use all of it.
        controller.observe(
            seconds,
            (from, done),
            had,
            used.max(had.min(used * (1.0 + self.delay))),
        );
        let wanted = millis(controller.size(cores(size), elapsed, allowed)?);
        let left = controller.seconds_left(cores(wanted.min(most)));
        controller.note_forecast(left.is_some_and(|left| elapsed + left > allowed));
        pacer.wanted = Some(if wanted.abs_diff(size) > size / 20 {
            wanted
        } else {
            size
        });
        pacer.wanted
    }

    /// The size for a deadline without progress. It never shrinks, because the predicted `work` may be too low.
    pub(super) fn pace_blindly(
        &self,
        size: u32,
        work: f64,
        (elapsed, allowed): (Duration, Duration),
    ) -> u32 {
        let spent = self.last.map_or(0.0, |it| it.usage.cpu.as_secs_f64());
        let wanted = millis(size_by_cpu_time(
            spent,
            work,
            self.used,
            (elapsed.as_secs_f64(), allowed.as_secs_f64()),
        ));
        if wanted > size.saturating_add(size / 10) {
            wanted
        } else {
            size
        }
    }

    /// Whether the owner should get a report: after `interval`, or sooner if there was traffic.
    pub(super) fn is_due(&self, interval: Duration) -> bool {
        self.last.zip(self.reported).is_none_or(|(last, reported)| {
            last.counts != reported.counts
                || last.at.since(reported.at) + MEASUREMENT_INTERVAL / 2 >= interval
        })
    }

    /// The measured part of a report.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    pub(super) fn report(&mut self, size: Resources, now: Time) -> UsageReport {
        self.reported = self.last;
        let (last, controller) = (self.last.unwrap_or_default(), &self.pacer.controller);
        UsageReport {
            size,
            seq: self.seq,
            delay: (1e3 * self.delay) as u32,
            wanted: self.wanted.filter(|wanted| *wanted != size),
            at: last.at,
            cpu_ms: u64::try_from(last.usage.cpu.as_millis()).unwrap_or(u64::MAX),
            progress: last.progress,
            io_bytes: last.usage.io_bytes,
            // A task without sizing settings has no readings.
            counts: self
                .last
                .map_or_else(|| self.inflow.counts(now), |it| it.counts),
            latencies: std::mem::take(&mut self.inflow.latencies),
            sources: self.inflow.fresh(now).map(|(node, _)| *node).collect(),
            forecast: controller
                .seconds_left(cores(size.cpu))
                .map(|left| Forecast {
                    left_ms: (1e3 * left) as u64,
                    work_ms: (1e3 * controller.work()) as u64,
                    is_missed: controller.is_missed(),
                }),
            ..UsageReport::default()
        }
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    pub(super) fn view(&self, reserved: Resources) -> TaskSize {
        TaskSize {
            reserved,
            cpu: (1e3 * self.used) as u32,
            memory: self.working_set(),
            suggested: self.sizer.suggestion().map(|size| Resources {
                disk: reserved.disk,
                ..size
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, ME, at, task};

    #[test]
    fn a_late_task_that_waits_for_the_cpu_is_not_shrunk() {
        let size_after = |slowdown: f64| {
            let (mut meter, mut size) = (UsageMeter::default(), 1_000);
            for second in 1..=30 {
                let usage = TaskUsage {
                    cpu: Duration::from_millis(300 * second),
                    position: Some((second, 1_000)),
                    ..TaskUsage::default()
                };
                meter.read(at(second), (usage, 0), size, slowdown);
                let times = (Duration::from_secs(second), Duration::from_secs(60));
                size = meter
                    .pace((size, 2_000), None, times)
                    .unwrap_or(size)
                    .min(2_000);
            }
            size
        };
        assert!(size_after(1.0) < 500 && size_after(3.4) >= 1_000);
    }

    #[test]
    fn traffic_is_summed_over_nodes_and_a_silent_node_has_nothing_open() {
        let traffic = |arrived, open| {
            let counts = RequestCounts {
                arrived,
                open,
                ..RequestCounts::default()
            };
            Traffic::new(task(1, 0), 1, counts, Latencies::default())
        };
        let mut inflow = Inflow::default();
        inflow.add(A, &traffic(5, 1), Some(at(0)), at(0));
        inflow.add(A, &traffic(5, 1), Some(at(0)), at(0));
        inflow.add(ME, &traffic(900, 0), None, at(5));
        inflow.add(ME, &traffic(902, 2), None, at(6));
        let sums = [7, 13]
            .map(|second| inflow.counts(at(second)))
            .map(|it| (it.arrived, it.open));
        assert_eq!(sums, [(7, 3), (7, 2)]);
        inflow.add(A, &traffic(605, 0), Some(at(0)), at(60));
        assert_eq!(inflow.counts(at(60)).arrived, 8, "a silence is no burst");
    }
}
