//! Resource pressure on the host while a task runs. Pressure is summed over time, so the mean of any span needs two
//! readings and no history. A task's own contribution follows from the readings before and after it started or exited.

use std::time::Duration;

use starling_placement::resources::milli_excess;
use starling_placement::{ClassId, Excess, Pressure};
use starling_wire::Time;

use super::company::Neighbours;
use super::cpu::CpuShare;
use crate::input::CpuTime;

/// Time for the sensors to settle, counted from the first reading after a task started or exited. The kernel's stall
/// times cover only the period since the previous reading. Cache and memory pressure come from a canary, which runs
/// every two seconds on a machine that is becoming busy and needs two matching results.
const SETTLE_DELAY: Duration = Duration::from_secs(6);

/// A measurement of a task.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Measurement {
    /// The class's name; empty if that is not known.
    pub(crate) class: String,
    pub(crate) what: Measured,
    /// The other tasks on the host during a run, if they are known.
    pub(crate) neighbours: Option<Neighbours>,
}

impl Measurement {
    pub(super) fn new(class: impl Into<String>, what: Measured) -> Self {
        Self {
            class: class.into(),
            what,
            neighbours: None,
        }
    }
}

/// The value of a measurement.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Measured {
    /// The duration in seconds of a task or of one unit of its work, and the conditions during that time.
    Ran(f64, Conditions),
    /// The seconds for which an unfinished task has run without reporting progress, and the conditions during that time.
    Running(f64, Conditions),
    /// The rise in the host's excess when a task started, or its fall when the task exited.
    Exerted(Excess),
    /// A task ran out of memory just after it met tasks of these classes, or just after it started alone.
    Failed(Vec<ClassId>),
    /// The task slowed a service of this class by this factor.
    Stalled(String, f64),
    /// A task's own resource use, which is independent of other tasks.
    Used {
        /// Mean number of runnable threads.
        threads: f64,
        /// Whether it is known to do almost no disk I/O.
        spares_disks: bool,
    },
}

/// The contention that a task experienced.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Conditions {
    /// The mean excess on the host, including the task's own share.
    pub(crate) excess: Excess,
    /// Whether no other task ran on the host.
    pub(crate) alone: bool,
    /// The task's CPU measurements, if available.
    pub(crate) cpu: Option<CpuShare>,
    /// Whether the machine's CPU was throttled for part of the time.
    pub(crate) was_throttled: bool,
    /// The bytes that the task has read, if the span is its whole run.
    pub(crate) input: Option<f64>,
}

/// The start of a measured span.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::host) struct Mark {
    pub(super) at: Time,
    sums: Sums,
    cpu: CpuTime,
}

/// Sums over time, in thousandths times microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sums {
    excess: [u64; 4],
    /// The number of running tasks.
    running: u64,
}

/// A task counts as alone if the mean number of tasks is at most this.
const ALONE: f64 = 1.05;

/// Excess summed over time.
#[derive(Debug, Default)]
pub(super) struct PressureHistory {
    /// In thousandths.
    present: [u32; 4],
    /// The excess of I/O that the tasks cause, if that is known of each.
    io_caused: Option<u32>,
    /// Number of running tasks. All other CPU load counts as one task.
    running: u32,
    /// Up to `at`.
    sums: Sums,
    at: Time,
    /// Time of the first reading since a task last started or exited.
    still: Option<Time>,
    /// A single task that started or exited while readings were settled: its class, whether it started, and the excess
    /// before.
    moved: Option<(String, bool, [u32; 4])>,
    /// The CPU time of that task.
    moved_cpu: CpuTime,
    /// Time of the last reading at which the machine's CPU was throttled.
    pub(super) throttled_at: Option<Time>,
}

impl PressureHistory {
    /// Adds a sensor reading, which holds until the next one. Returns a task's contribution if the readings have just
    /// settled.
    pub(super) fn sample(
        &mut self,
        pressure: Pressure,
        running: u32,
        now: Time,
    ) -> Option<Measurement> {
        self.advance(now);
        self.running = running;
        self.present = <[u8; 4]>::from(pressure).map(milli_excess);
        self.io_caused = None;
        self.still.get_or_insert(self.at);
        if !self.is_settled() {
            return None;
        }
        let (class, started, before) = self.moved.take()?;
        let mut exerted = self.moved_cpu.blame();
        for (at, exerted) in exerted.iter_mut().enumerate() {
            let grown = f64::from(self.present[at]) - f64::from(before[at]);
            *exerted *= if started { grown } else { -grown } / 1e3;
        }
        Some(Measurement::new(class, Measured::Exerted(exerted)))
    }

    /// A task started or exited.
    pub(super) fn moved(&mut self, class: String, started: bool, now: Time) {
        self.advance(now);
        self.running = if started {
            self.running.saturating_add(1)
        } else {
            self.running.saturating_sub(1)
        };
        let settled = self.is_settled();
        self.still = None;
        self.moved = settled.then_some((class, started, self.present));
        self.moved_cpu = CpuTime::default();
    }

    /// Records the activity of a task, so that an idle one is not blamed for load that began with it.
    pub(super) fn limit_blame(&mut self, class: &str, cpu: CpuTime) {
        if self
            .moved
            .as_ref()
            .is_some_and(|(moved, ..)| moved == class)
        {
            self.moved_cpu = cpu;
        }
    }

    /// Whether the last reading reflects exactly the tasks that are running now.
    fn is_settled(&self) -> bool {
        self.still
            .is_some_and(|still| still + SETTLE_DELAY <= self.at)
    }

    /// The excess that the sensors show now.
    pub(super) fn excess(&self) -> Excess {
        self.present.map(|milli| f64::from(milli) / 1e3)
    }

    /// Sets the I/O excess that the running tasks are estimated to cause. The kernel reports only the share of time in
    /// which some task waits for a disk, so one task that always waits hides all others.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    pub(super) fn set_task_io(&mut self, excess: f64) {
        self.io_caused = Some((excess * 1e3).clamp(0.0, 1e6) as u32);
    }

    fn advance(&mut self, now: Time) {
        self.sums = self.sum_at(now);
        self.at = self.at.max(now);
    }

    /// The sums up to now.
    fn sum_at(&self, now: Time) -> Sums {
        let passed = u64::try_from(now.since(self.at).as_micros()).unwrap_or(u64::MAX);
        let grown = |sum: u64, milli: u32| sum.saturating_add(passed.saturating_mul(milli.into()));
        let [cpu, memory, io, network] = self.present;
        // A task's contribution is learned while it runs alone. The sensor value must be used then, or the estimate
        // would reinforce itself.
        let io = self.io_caused.filter(|_| self.running > 1).unwrap_or(io);
        let present = [cpu, memory, io, network];
        Sums {
            excess: std::array::from_fn(|at| grown(self.sums.excess[at], present[at])),
            running: grown(self.sums.running, self.running.saturating_mul(1_000)),
        }
    }

    /// Starts a span for a task with this CPU time.
    pub(super) fn mark(&self, cpu: CpuTime, now: Time) -> Mark {
        Mark {
            at: now,
            sums: self.sum_at(now),
            cpu,
        }
    }

    /// The conditions since `mark`.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn since(&self, mark: &Mark, cpu: CpuTime, now: Time) -> Conditions {
        let passed = u64::try_from(now.since(mark.at).as_micros()).unwrap_or(u64::MAX);
        let sums = self.sum_at(now);
        let mean = |now: u64, then: u64| {
            let sum = now.saturating_sub(then);
            sum as f64 / passed.max(1) as f64 / 1e3
        };
        let excess = |at: usize| mean(sums.excess[at], mark.sums.excess[at]).min(16.0);
        Conditions {
            excess: std::array::from_fn(excess),
            alone: mean(sums.running, mark.sums.running) <= ALONE,
            cpu: cpu.since(mark.cpu).share(),
            was_throttled: self.throttled_at.is_some_and(|at| at >= mark.at),
            input: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_covers_the_requested_span() {
        let (second, at) = (Duration::from_secs(1), Time::ZERO);
        let mut history = PressureHistory::default();
        // 204 of 255 are four fifths: an excess of 4; 51 are one fifth: a quarter.
        history.sample([204, 0, 0, 0].into(), 1, at);
        let cpu = CpuTime::default();
        let start = history.mark(cpu, at + second);
        let met = history.since(&start, cpu, at + 2 * second);
        assert_eq!(
            (met.excess, met.alone, met.cpu),
            ([4.0, 0.0, 0.0, 0.0], true, None)
        );
        history.sample([0, 0, 51, 0].into(), 2, at + 2 * second);
        let met = history.since(&start, cpu, at + 3 * second);
        assert_eq!((met.excess, met.alone), ([2.0, 0.0, 0.125, 0.0], false));
    }

    #[test]
    fn a_lone_task_is_measured_by_the_sensor_and_not_the_estimate() {
        let (cpu, second) = (CpuTime::default(), Duration::from_secs(1));
        for (running, expected) in [(1, 4.0), (2, 0.5)] {
            let mut history = PressureHistory::default();
            history.sample([0, 0, 204, 0].into(), running, Time::ZERO);
            history.set_task_io(0.5);
            let start = history.mark(cpu, Time::ZERO);
            let met = history.since(&start, cpu, Time::ZERO + second);
            assert_eq!(met.excess, [0.0, 0.0, expected, 0.0]);
        }
    }

    #[test]
    fn clocks_that_jump_do_no_harm() {
        let mut history = PressureHistory::default();
        history.sample([255; 4].into(), u32::MAX, Time(u64::MAX));
        history.sample([255; 4].into(), 0, Time::ZERO);
        let cpu = CpuTime::default();
        let start = history.mark(cpu, Time(u64::MAX));
        assert_eq!(history.since(&start, cpu, Time(1)).excess, [0.0; 4]);
    }

    /// Feeds the same reading once per second. Returns the resulting measurement.
    fn read(history: &mut PressureHistory, seconds: u64, shown: [u8; 4]) -> Option<Measurement> {
        let mut found = None;
        for _ in 0..seconds {
            let now = history.at + Duration::from_secs(1);
            let measured = history.sample(shown.into(), 1, now);
            assert!(
                found.is_none() || measured.is_none(),
                "measured twice: {measured:?}"
            );
            found = found.or(measured);
        }
        found
    }

    fn exerted(found: Option<Measurement>, class: &str) -> Excess {
        match found {
            Some(Measurement {
                class: of,
                what: Measured::Exerted(excess),
                ..
            }) if of == class => excess,
            other => panic!("expected the load of {class}, got {other:?}"),
        }
    }

    #[test]
    fn a_tasks_load_is_measured_if_no_other_task_starts_or_exits() {
        let mut history = PressureHistory::default();
        assert_eq!(read(&mut history, 9, [51, 0, 0, 0]), None);
        history.moved("encode".to_owned(), true, history.at);
        // The first reading partly covers the time before the start.
        assert_eq!(read(&mut history, 1, [90, 0, 0, 0]), None);
        let [cpu, ..] = exerted(read(&mut history, 9, [127, 0, 0, 0]), "encode");
        assert!((cpu - 0.742).abs() < 0.01, "{cpu}");
        // Two simultaneous changes cannot be distinguished.
        history.moved("encode".to_owned(), false, history.at);
        history.moved("backup".to_owned(), true, history.at);
        assert_eq!(read(&mut history, 9, [60, 0, 0, 0]), None);
        history.moved("backup".to_owned(), false, history.at);
        let [cpu, ..] = exerted(read(&mut history, 9, [0; 4]), "backup");
        assert!(cpu > 0.3, "{cpu}");
    }

    #[test]
    fn a_measurement_waits_for_slow_sensors() {
        let mut history = PressureHistory::default();
        read(&mut history, 9, [0; 4]);
        history.moved("stream".to_owned(), true, history.at);
        // The canary's second burst after the start comes five seconds later.
        assert_eq!(read(&mut history, 5, [20, 0, 0, 0]), None);
        let [_, memory, ..] = exerted(read(&mut history, 9, [20, 128, 0, 0]), "stream");
        assert!(memory > 0.9, "{memory}");
    }

    #[test]
    fn an_idle_task_is_not_blamed_for_load_that_starts_with_it() {
        let exerted = |millis, disk_bytes| {
            let (mut history, at) = (PressureHistory::default(), |seconds| {
                Time::ZERO + Duration::from_secs(seconds)
            });
            history.sample(Pressure::default(), 0, at(0));
            history.sample(Pressure::default(), 0, at(10));
            history.moved("cache".into(), true, at(10));
            let cpu = CpuTime {
                over: Duration::from_secs(10),
                wanted: Duration::from_millis(millis),
                disk_bytes,
                ..CpuTime::default()
            };
            history.limit_blame("cache", cpu);
            history.sample([128; 4].into(), 1, at(11));
            match history.sample([128; 4].into(), 1, at(20)).map(|it| it.what) {
                Some(Measured::Exerted(excess)) => excess,
                other => panic!("{other:?}"),
            }
        };
        assert!(exerted(10, Some(0)).iter().all(|it| *it < 0.02));
        assert!(exerted(5_000, Some(1 << 30)).iter().all(|it| *it > 0.9));
    }
}
