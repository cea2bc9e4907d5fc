//! Converts the progress reports of a task to rates. Each span is measured together with the pressure and the
//! other tasks on the host. Tasks that never exit can thus be learned from, and a task with twice the work does not count as half as fast.
//!
//! A class's speed must not depend on a job's settings or load. So time that a task loses to its own CPU limit is
//! subtracted, and for a service only the time in which it is busy counts.

use std::time::Duration;

use starling_wire::jobs::Progress;
use starling_wire::{Epoch, JobSpec, Restart, TaskId, Time};

use super::company::Company;
use super::cpu::{CpuMeter, Throttling};
use super::pressure::{Conditions, Mark, Measured, Measurement, PressureHistory};
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};

/// Lengths of the measured spans. The last one repeats.
const SPANS: [Duration; 3] = [
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_secs(60),
];

/// With up to this many tasks on the host, a span also ends when one of them starts or exits. Each span then has one set
/// of neighbours.
const FEW_TASKS: u32 = 5;

/// The readings that accompany a progress report.
struct Meters<'a> {
    pressure: &'a PressureHistory,
    cpu: CpuMeter,
    /// Whether the span ends early because the task's neighbours have changed.
    is_interrupted: bool,
}

/// A task's work as it reports it.
#[derive(Clone, Copy, Debug)]
pub(in crate::host) struct Work {
    /// The start of the current span. `done` is the progress at that time, in thousandths of a unit.
    since: Mark,
    done: u64,
    throttling: Throttling,
    /// Whether its progress depends on the requests that it gets.
    is_service: bool,
    /// How many of the regular spans were measured, and the end of the last one.
    spans: usize,
    regular_end: Time,
    /// Whether the current span is the first with new neighbours. It is short, so that they are learned early.
    has_new_neighbours: bool,
    reported: Progress,
}

impl Work {
    /// Starts to measure a task that has just started or was just discovered.
    pub(super) fn begin(since: Mark) -> Self {
        Self {
            since,
            done: 0,
            throttling: Throttling::default(),
            is_service: false,
            spans: 0,
            regular_end: since.at,
            has_new_neighbours: false,
            reported: Progress::default(),
        }
    }

    /// The progress that was reported, if any.
    pub(in crate::host) fn reported(&self) -> Option<Progress> {
        let nothing = self.reported == Progress::default();
        (!nothing).then_some(self.reported)
    }

    /// Adds a progress report. Returns a measurement if the span is complete.
    fn update(&mut self, reported: Progress, host: &Meters<'_>, now: Time) -> Option<Measured> {
        let rate = self.reported.rate;
        self.reported = Progress { rate, ..reported };
        let is_due = self.is_regular_end(now) || host.is_interrupted || self.has_new_neighbours;
        if !is_due || now.since(self.since.at) < SPANS[0] {
            return None;
        }
        self.measure(host, now)
    }

    fn is_regular_end(&self, now: Time) -> bool {
        now.since(self.regular_end) >= SPANS[self.spans.min(SPANS.len() - 1)]
    }

    /// Takes the final measurement. Returns `Some(None)` if the remaining span is too short, and `None` if the task
    /// never reported progress.
    fn end(&mut self, host: &Meters<'_>, now: Time) -> Option<Option<Measured>> {
        if self.reported.done == 0 {
            return None;
        }
        let short = self.spans > 0 && now.since(self.since.at) < SPANS[0];
        Some(if short { None } else { self.measure(host, now) })
    }

    /// Closes the span, unless nothing was done in it.
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss
    )]
    fn measure(&mut self, host: &Meters<'_>, now: Time) -> Option<Measured> {
        let milli = self
            .reported
            .done
            .checked_sub(self.done)
            .unwrap_or_else(|| {
                // The task has reset its counter.
                self.done = 0;
                self.reported.done
            });
        let seconds = now.since(self.since.at).as_secs_f64();
        if milli == 0 || seconds <= 0.0 {
            return None;
        }
        self.reported.rate = ((milli as f64 / seconds) as u64).max(1);
        let met = host.pressure.since(&self.since, host.cpu.total, now);
        let busy = match self.is_service {
            true => met.cpu.map(|cpu| cpu.threads),
            false => host.cpu.throttling.needed_since(self.throttling),
        };
        if self.is_regular_end(now) {
            (self.spans, self.regular_end) = (self.spans + 1, now);
        }
        *self = Self {
            since: host.pressure.mark(host.cpu.total, now),
            done: self.reported.done,
            throttling: host.cpu.throttling,
            has_new_neighbours: host.is_interrupted,
            ..*self
        };
        Some(Measured::Ran(busy? * seconds / (milli as f64 / 1e3), met))
    }
}

/// Whether a job's tasks wait for requests.
pub(in crate::host) fn is_service(spec: &JobSpec) -> bool {
    spec.restart == Restart::Always || spec.is_published() || !spec.expose.is_empty()
}

impl Allocation {
    /// The run time measurement of a successful task. Failed tasks and tasks whose start was not observed give none.
    pub(super) fn measured(
        &mut self,
        pressure: &PressureHistory,
        company: &Company,
        now: Time,
    ) -> Option<Measurement> {
        let cpu = self.cpu;
        let host = Meters {
            pressure,
            cpu,
            is_interrupted: false,
        };
        let from = self.work.map_or(self.since, |work| work.since.at);
        let reported = self.work.as_mut().and_then(|work| work.end(&host, now));
        // Total run times must not be mixed with the per-unit times of a class that reports progress.
        let what = reported.unwrap_or_else(|| {
            let (seconds, met) = self.elapsed(pressure, now)?;
            Some(Measured::Ran(seconds, met))
        })?;
        Some(self.span_measurement(what, company, from, now))
    }

    /// The seconds since the task's start, without those lost to its CPU limit, and the conditions during that time.
    pub(super) fn elapsed(
        &self,
        pressure: &PressureHistory,
        now: Time,
    ) -> Option<(f64, Conditions)> {
        // The conditions before a restart of the daemon are unknown.
        let start = self.start?;
        // The run time of a service must not be mixed with the times of its requests.
        if self
            .usage
            .as_ref()
            .is_some_and(|it| it.cost_learned.is_some())
        {
            return None;
        }
        let mut met = pressure.since(&start, self.cpu.total, now);
        met.input = self
            .usage
            .as_ref()
            .and_then(|it| it.reads.input(start.at, now));
        let needed = self.cpu.throttling.needed_since(Throttling::default())?;
        Some((needed * now.since(start.at).as_secs_f64(), met))
    }

    pub(super) fn span_measurement(
        &self,
        what: Measured,
        company: &Company,
        from: Time,
        now: Time,
    ) -> Measurement {
        Measurement {
            neighbours: company.neighbours(self.demand().class, from, now),
            ..Measurement::new(self.class_name(), what)
        }
    }
}

impl Host {
    /// A task reports its progress.
    pub(in crate::host) fn on_progress(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        reported: Progress,
        now: Time,
    ) {
        let Some(held) = self.held.get_mut(&task) else {
            return;
        };
        if held.epoch != epoch || *held.stage() != Stage::Running {
            return;
        }
        let cpu = held.cpu;
        let is_service = self.jobs.spec(&task.job).is_some_and(|it| is_service(it));
        let Some(work) = &mut held.work else {
            // The task started before the daemon did, so the conditions of its earlier work are unknown.
            held.work = Some(Work {
                done: reported.done,
                throttling: cpu.throttling,
                is_service,
                reported,
                ..Work::begin(self.monitor.pressure.mark(cpu.total, now))
            });
            return;
        };
        work.is_service = is_service;
        let (first, spans) = (work.reported().is_none(), work.spans);
        let (company, from) = (&self.monitor.company, work.since.at);
        let host = Meters {
            pressure: &self.monitor.pressure,
            cpu,
            is_interrupted: company.has_changed_since(from) && company.tasks() <= FEW_TASKS,
        };
        let measured = work.update(reported, &host, now);
        if first || work.spans > spans {
            self.reporting.queue(held.owner(), task);
        }
        let measured = measured.map(|what| held.span_measurement(what, company, from, now));
        self.monitor.measured.extend(measured);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::monitor::pressure::Conditions;
    use crate::input::CpuTime;
    use crate::testing::{A, allocation_row};

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn reported(done: u64) -> Progress {
        Progress {
            done,
            ..Progress::default()
        }
    }

    fn meters(pressure: &PressureHistory) -> Meters<'_> {
        let cpu = CpuMeter::default();
        Meters {
            pressure,
            cpu,
            is_interrupted: false,
        }
    }

    fn begin(pressure: &PressureHistory, now: Time) -> Work {
        Work::begin(pressure.mark(CpuTime::default(), now))
    }

    /// A measurement of `seconds` per unit for a lone task under a CPU excess.
    fn ran(seconds: f64, cpu: f64) -> Option<Measured> {
        let met = Conditions {
            excess: [cpu, 0.0, 0.0, 0.0],
            alone: true,
            ..Conditions::default()
        };
        Some(Measured::Ran(seconds, met))
    }

    #[test]
    fn each_span_is_measured_by_itself_with_its_pressure() {
        let mut pressure = PressureHistory::default();
        let mut work = begin(&pressure, at(0));
        assert_eq!(
            work.update(reported(4_000), &meters(&pressure), at(4)),
            None
        );
        let first = work.update(reported(10_000), &meters(&pressure), at(5));
        assert_eq!(first, ran(0.5, 0.0));
        assert_eq!(work.reported().map(|reported| reported.rate), Some(2_000));
        // Four fifths of the time stalled from here on, and a quarter as fast.
        pressure.sample([204, 0, 0, 0].into(), 1, at(5));
        assert_eq!(
            work.update(reported(15_000), &meters(&pressure), at(15)),
            None
        );
        let second = work.update(reported(20_000), &meters(&pressure), at(25));
        assert_eq!(second, ran(2.0, 4.0));
        // A remainder below the shortest span is not measured.
        assert_eq!(work.end(&meters(&pressure), at(26)), Some(None));
    }

    #[test]
    fn new_neighbours_end_a_span_and_are_measured_soon() {
        let pressure = PressureHistory::default();
        let (mut work, mut host) = (begin(&pressure, at(0)), meters(&pressure));
        let mut ends = Vec::new();
        for second in 1..=80 {
            host.is_interrupted = second == 30;
            ends.extend(
                work.update(reported(second * 1_000), &host, at(second))
                    .map(|_| second),
            );
        }
        assert_eq!((ends, work.spans), (vec![5, 20, 30, 35, 80], 3));
    }

    #[test]
    fn a_short_task_is_measured_at_its_end_and_a_silent_one_by_its_duration() {
        let pressure = PressureHistory::default();
        let host = meters(&pressure);
        let mut work = begin(&pressure, at(0));
        assert_eq!((work.end(&host, at(2)), work.reported()), (None, None));
        work.update(reported(8_000), &host, at(1));
        assert_eq!(work.end(&host, at(2)), Some(ran(0.25, 0.0)));
    }

    /// Adds a reading to a meter. The arguments are totals in milliseconds.
    fn measure(cpu: &mut CpuMeter, over: u64, wanted: u64, throttled: u64) {
        let total = CpuTime {
            over: Duration::from_millis(over),
            wanted: Duration::from_millis(wanted),
            ..CpuTime::default()
        };
        cpu.take(total, starling_placement::Priority::Batch);
        cpu.set_throttled(Duration::from_millis(throttled));
    }

    fn seconds(measured: Option<Measured>) -> Option<f64> {
        match measured? {
            Measured::Ran(seconds, _) => Some(seconds),
            _ => None,
        }
    }

    #[test]
    fn a_cpu_limit_does_not_lengthen_the_learned_run_time() {
        let pressure = PressureHistory::default();
        let run = |limit, over, throttled| {
            let mut held = Allocation::new(allocation_row(A, 0), 0, Stage::Running, at(0));
            held.start = Some(pressure.mark(CpuTime::default(), at(0)));
            held.cpu.set_limit(Some(limit));
            measure(&mut held.cpu, over, over - throttled, throttled);
            seconds(
                held.measured(&pressure, &Company::default(), at(8))
                    .map(|it| it.what),
            )
        };
        assert_eq!(run(250, 4_000, 3_000), Some(2.0));
        assert_eq!(run(1_000, 4_000, 0), Some(8.0));
        // Without a reading, a run counts only if one thread cannot reach the limit.
        assert_eq!((run(250, 0, 0), run(1_000, 0, 0)), (None, Some(8.0)));
    }

    #[test]
    fn each_span_is_corrected_by_its_own_throttling() {
        let pressure = PressureHistory::default();
        let (mut work, mut host) = (begin(&pressure, at(0)), meters(&pressure));
        measure(&mut host.cpu, 8_000, 2_000, 6_000);
        let throttled = work.update(reported(4_000), &host, at(8));
        measure(&mut host.cpu, 24_000, 18_000, 6_000);
        let free = work.update(reported(36_000), &host, at(24));
        assert_eq!([throttled, free].map(seconds), [Some(0.5); 2]);
    }

    #[test]
    fn a_service_has_the_same_speed_under_any_load() {
        let pressure = PressureHistory::default();
        let per_unit = |units: u64, over| {
            let (mut work, mut host) = (begin(&pressure, at(0)), meters(&pressure));
            work.is_service = true;
            measure(&mut host.cpu, over, units * 125, 0);
            let measured = work.update(reported(units * 1_000), &host, at(8));
            assert_eq!(work.reported().map(|it| it.rate), Some(units * 125));
            seconds(measured)
        };
        assert_eq!(
            [1, 32].map(|units| per_unit(units, 8_000)),
            [Some(0.125); 2]
        );
        assert_eq!(per_unit(1, 0), None);
    }

    #[test]
    fn extreme_counts_and_clock_jumps_are_tolerated() {
        let pressure = PressureHistory::default();
        let host = meters(&pressure);
        let mut work = begin(&pressure, at(9));
        assert_eq!(work.update(reported(u64::MAX), &host, at(0)), None);
        assert!(work.update(reported(u64::MAX), &host, at(99)).is_some());
        // No progress since the last report; then the counter is reset.
        assert_eq!(work.update(reported(u64::MAX), &host, at(200)), None);
        let again = work.update(reported(101_000), &host, at(200));
        assert_eq!(again, ran(1.0, 0.0));
    }
}
