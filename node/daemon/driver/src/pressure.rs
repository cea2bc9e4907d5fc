//! The canary's latest pressure reading, for the sensors and the metrics.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use starling_placement::Pressure;
use starling_probe::canary::PressureReading;

/// The latest reading, shared between threads.
#[derive(Debug, Default)]
pub struct SharedPressure {
    last: Mutex<Option<PressureReading>>,
    busy: AtomicBool,
    /// CPU time of all bursts, in microseconds.
    cost: AtomicU64,
    bursts: AtomicU64,
    /// The time that the idle machine needs for a fixed computation.
    pub calibration: OnceLock<Duration>,
}

impl SharedPressure {
    /// Stores a reading, with the total CPU time and number of bursts so far.
    pub fn set(&self, reading: &PressureReading, (cost, bursts): (Duration, u64)) {
        *self.last.lock() = Some(*reading);
        let micros = u64::try_from(cost.as_micros()).unwrap_or(u64::MAX);
        self.cost.store(micros, Ordering::Relaxed);
        self.bursts.store(bursts, Ordering::Relaxed);
    }

    /// Discards the reading.
    pub fn clear(&self) {
        *self.last.lock() = None;
    }

    pub fn last(&self) -> Option<PressureReading> {
        *self.last.lock()
    }

    /// The maximum of the sensed pressure and the canary's reading. The kernel reports only actual waiting, not how
    /// long a new task would wait, and nothing about caches. On an idle machine without pressure the canary is
    /// unreliable, so it is ignored.
    pub fn at_least(&self, sensed: Pressure) -> Pressure {
        if !self.is_busy() && sensed == Pressure::default() {
            return sensed;
        }
        let canary = self
            .last()
            .map(|canary| canary.pressure())
            .unwrap_or_default();
        Pressure {
            cpu: sensed.cpu.max(canary.cpu),
            memory: sensed.memory.max(canary.memory),
            io: sensed.io.max(canary.io),
            network: sensed.network.max(canary.network),
        }
    }

    /// The total CPU time and number of bursts.
    pub fn cost(&self) -> (Duration, u64) {
        let micros = self.cost.load(Ordering::Relaxed);
        let bursts = self.bursts.load(Ordering::Relaxed);
        (Duration::from_micros(micros), bursts)
    }

    /// Whether the sensors report the machine as busy.
    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }

    /// Records whether the machine is busy.
    pub fn set_busy(&self, busy: bool) {
        self.busy.store(busy, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_higher_pressure_applies() {
        let canary = SharedPressure::default();
        let sensed = Pressure {
            cpu: 200,
            memory: 3,
            io: 9,
            network: 1,
        };
        assert_eq!(canary.at_least(sensed), sensed);
        let slow = PressureReading {
            arithmetic: 1.0,
            loads: 2.1,
            stream: 1.0,
            waiting: 0.5,
        };
        canary.set(&slow, (Duration::from_millis(4), 1));
        let both = canary.at_least(sensed);
        assert_eq!(
            both,
            Pressure {
                memory: 128,
                ..sensed
            }
        );
        assert_eq!(canary.at_least(Pressure::default()), Pressure::default());
        canary.set_busy(true);
        assert_eq!(canary.at_least(Pressure::default()), slow.pressure());
        canary.clear();
        assert_eq!(canary.at_least(sensed), sensed);
        assert_eq!(canary.cost(), (Duration::from_millis(4), 1));
    }
}
