//! Reservations that follow a task's peak use.

use std::time::Duration;

use super::millis;
use crate::resources::Resources;

/// The reservation relative to the peak.
const HEADROOM: f64 = 1.15;
/// A reservation grows if the suggestion is this much larger, and shrinks if it is this much smaller.
const GROW_ABOVE: f64 = 1.05;
const SHRINK_BELOW: f64 = 0.9;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
const MIN_CPU: u32 = 10;
const MIN_MEMORY: u64 = 16 << 20;

/// The highest value of each of the last `N` periods. The current period is first.
#[derive(Clone, Copy, Debug)]
struct Peaks<const N: usize>([u64; N]);

impl<const N: usize> Default for Peaks<N> {
    fn default() -> Self {
        Self([0; N])
    }
}

impl<const N: usize> Peaks<N> {
    /// Records a value for the time `from..to`.
    fn add(&mut self, value: u64, period: Duration, (from, to): (Duration, Duration)) {
        let periods = from.as_secs() / period.as_secs()..to.as_secs() / period.as_secs();
        self.0[0] = self.0[0].max(value);
        for _ in periods.take(N) {
            self.0.rotate_right(1);
            self.0[0] = 0;
        }
    }

    fn get(&self) -> u64 {
        self.0.into_iter().max().unwrap_or(0)
    }
}

/// Suggests 15% more than the busiest minute of this hour and the last, and than the largest working set of 8 days.
#[derive(Clone, Copy, Debug, Default)]
pub struct RightSizer {
    measured: Duration,
    /// The length and the CPU seconds of the current minute.
    minute: (Duration, f64),
    cpu: Peaks<2>,
    memory: Peaks<9>,
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss
)]
impl RightSizer {
    /// Continues for a task whose history was lost. Its memory reservation is kept for 8 days.
    pub fn resume(reserved: &Resources) -> Self {
        let mut sizer = Self::default();
        sizer.memory.0[0] = (reserved.memory as f64 / HEADROOM) as u64;
        sizer
    }

    /// Adds a period of `span`, in which the task wanted `cores` and had a working set of `memory` bytes.
    pub fn observe(&mut self, span: Duration, cores: f64, memory: u64) {
        let from = self.measured;
        self.measured += span;
        self.memory.add(memory, DAY, (from, self.measured));
        let (length, seconds) = &mut self.minute;
        (*length, *seconds) = (*length + span, *seconds + cores * span.as_secs_f64());
        if *length >= MINUTE {
            let mean = 1e3 * *seconds / length.as_secs_f64();
            self.cpu
                .add(mean as u64, HOUR, (self.measured - *length, self.measured));
            self.minute = Default::default();
        }
    }

    /// The CPU and memory that the task needs, once it has been measured for a minute.
    pub fn suggestion(&self) -> Option<Resources> {
        (self.measured >= MINUTE).then(|| Resources {
            cpu: millis(HEADROOM * self.cpu.get() as f64 / 1e3).max(MIN_CPU),
            memory: self.memory(),
            disk: 0,
        })
    }

    /// The memory that the task has needed so far, if any was measured.
    pub fn peak_memory(&self) -> Option<u64> {
        (self.memory.get() > 0).then(|| self.memory())
    }

    /// The suggested memory in whole MiB.
    fn memory(&self) -> u64 {
        let mebibytes = libm::ceil(HEADROOM * self.memory.get() as f64 / f64::from(1 << 20));
        (mebibytes as u64).saturating_mul(1 << 20).max(MIN_MEMORY)
    }

    /// The reservation that should follow `reserved`. Small changes are omitted, and nothing shrinks in the first hour.
    pub fn next(&self, reserved: &Resources) -> Resources {
        let differs = |new: f64, old: f64| {
            new > GROW_ABOVE * old || (new < SHRINK_BELOW * old && self.measured >= HOUR)
        };
        let cpu = self.suggestion().map(|it| it.cpu);
        let memory = self.peak_memory();
        Resources {
            cpu: cpu
                .filter(|cpu| differs(f64::from(*cpu), f64::from(reserved.cpu)))
                .unwrap_or(reserved.cpu),
            memory: memory
                .filter(|memory| differs(*memory as f64, reserved.memory as f64))
                .unwrap_or(reserved.memory),
            disk: reserved.disk,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_grows_at_once_and_shrinks_when_the_peak_has_expired() {
        let mut sizer = RightSizer::default();
        let mut reserved = Resources {
            cpu: 500,
            memory: 0,
            disk: 7,
        };
        let mut run = |minutes: u32, cores: f64, mebibytes: u64| {
            for _ in 0..minutes {
                sizer.observe(MINUTE, cores, mebibytes << 20);
                reserved = sizer.next(&reserved);
            }
            (reserved.cpu, reserved.memory >> 20, reserved.disk)
        };
        assert_eq!(run(59, 0.1, 100), (500, 115, 7));
        assert_eq!(run(1, 0.1, 102), (120, 115, 7));
        assert_eq!(run(1, 2.0, 400), (2_300, 460, 7));
        assert_eq!(run(118, 0.0, 100), (2_300, 460, 7));
        assert_eq!(run(8 * 1_440, 0.0, 100), (10, 460, 7));
        assert_eq!(run(1_440, 0.0, 100), (10, 115, 7));
    }
}
