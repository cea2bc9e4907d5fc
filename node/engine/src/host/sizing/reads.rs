//! The size of a task's input, estimated from the bytes that it was seen to read.

use std::time::Duration;

use starling_wire::Time;

/// Below these bytes, a task has read mostly its own program.
const MIN_INPUT: f64 = 128e3;
/// A reading at a lower age is not extrapolated for longer than that age.
const START_UP: Duration = Duration::from_millis(200);
/// Readings that are closer than this give no useful rate.
const MIN_INTERVAL: Duration = Duration::from_millis(20);

/// The last reading of a task's input.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::host) struct Reads {
    last: Option<(Time, f64)>,
    /// The bytes per second before that reading.
    rate: f64,
}

impl Reads {
    /// Records the bytes that the task has read since it started.
    #[allow(clippy::cast_precision_loss)]
    pub(super) fn observe(&mut self, bytes: u64, now: Time) {
        let bytes = bytes as f64;
        self.rate = match self.last {
            Some((at, before)) if now.since(at) < MIN_INTERVAL || bytes < before => return,
            Some((at, before)) => (bytes - before) / now.since(at).as_secs_f64(),
            None => f64::INFINITY,
        };
        self.last = Some((now, bytes));
    }

    /// The bytes that the task has read since it `started`, if they are enough to be its input. The last reading precedes
    /// its exit, so a task that was still reading is assumed to have continued.
    pub(in crate::host) fn input(&self, started: Time, now: Time) -> Option<f64> {
        let (at, bytes) = self.last?;
        let (age, unseen) = (at.since(started), now.since(at));
        let more = self.rate.min(bytes / age.as_secs_f64()) * unseen.as_secs_f64();
        (bytes >= MIN_INPUT && age >= unseen.clamp(MIN_INTERVAL, START_UP)).then_some(bytes + more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The input in kB of a task with readings of (milliseconds, kB).
    fn input(readings: &[(u64, u64)], end: u64) -> Option<f64> {
        let mut reads = Reads::default();
        for (millis, kb) in readings {
            reads.observe(kb * 1_000, Time(millis * 1_000));
        }
        reads
            .input(Time::ZERO, Time(end * 1_000))
            .map(|bytes| (bytes / 1e3).round())
    }

    #[test]
    fn a_short_task_has_an_input_if_most_of_its_run_was_seen() {
        assert_eq!(input(&[(50, 100), (100, 200)], 125), Some(250.0));
        assert_eq!(input(&[(100, 200)], 900), None);
        assert_eq!(input(&[(50, 20), (100, 40)], 125), None);
        assert_eq!(input(&[(0, 200)], 0), None);
    }

    #[test]
    fn only_a_task_that_still_reads_is_extrapolated() {
        assert_eq!(input(&[(1_000, 500), (2_000, 500)], 2_500), Some(500.0));
        assert_eq!(
            input(&[(1_000, 500), (2_000, 1_000), (2_001, 1_000)], 2_500),
            Some(1_250.0)
        );
    }
}
