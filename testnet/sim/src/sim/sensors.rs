//! Simulated host sensors.

use std::time::Duration;

use rand::RngExt;
use starling_engine::HostSample;

use super::machine::Machine;
use super::queue::Action;
use super::world::World;
use crate::truth::{Contention, Truth};

/// Interval between sensor readings.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of times that an unchanged reading is reported before sampling is suspended.
pub(super) const SETTLED: u32 = 16;

impl World {
    /// Starts sampling for a new daemon, at a random phase.
    pub(super) fn begin_sampling(&mut self, at: u32) {
        let jitter = Duration::from_micros(self.rng.random_range(0..1_000_000));
        self.push(self.now + jitter, at, Action::Sample);
    }

    pub(super) fn sample_later(&mut self, at: u32) {
        self.push(self.now + SAMPLE_INTERVAL, at, Action::Sample);
    }

    /// Resumes suspended sampling, at its original phase, if the reading has changed.
    pub(super) fn read_sensors(&mut self, at: u32) {
        let now = self.now;
        let machine = self.machines.at_mut(at);
        let Some(last) = machine.unread_since else {
            return;
        };
        if sample(machine, &self.truth) != machine.sampled.0 {
            machine.unread_since = None;
            let every = SAMPLE_INTERVAL.as_micros();
            let whole = now.since(last).as_micros() / every + 1;
            let next = last + SAMPLE_INTERVAL * u32::try_from(whole).unwrap_or(u32::MAX);
            self.push(next, at, Action::Sample);
        }
    }
}

/// Reads a machine's sensors. Returns `None` if the reading has been constant for long enough to suspend sampling.
pub(super) fn read(machine: &mut Machine, truth: &Truth) -> Option<HostSample> {
    let sample = sample(machine, truth);
    // Task CPU times are read with the sensors, and keep growing even if the reading is constant.
    let is_timed =
        matches!(truth.contention, Contention::Shared { .. }) && machine.running().next().is_some();
    let known = &mut machine.sampled;
    if known.0 == sample && !is_timed {
        known.1 = known.1.saturating_add(1);
    } else {
        *known = (sample, 0);
    }
    let reading = machine.canary.measure(sample);
    (machine.sampled.1 < SETTLED).then_some(reading)
}

/// The true state of a machine. Each running task uses the CPU that it reserved, and causes its class's pressure.
fn sample(machine: &Machine, truth: &Truth) -> HostSample {
    let own = machine.status().map_or(0, |status| status.reserved.cpu);
    let running = machine.tasks.values().filter(|runs| runs.ended.is_none());
    let unreserved = running.filter(|runs| runs.size.memory == 0);
    let unreserved: u64 = unreserved.map(|runs| runs.memory).sum();
    HostSample {
        cpu_used: own.saturating_add(machine.foreign_cpu),
        own_cpu_used: own,
        memory_available: machine.fixed.capacity.memory.saturating_sub(unreserved),
        disk_free: machine.fixed.capacity.disk,
        pressure: truth.pressure(machine.platform, machine.running()).into(),
        clock_ahead: machine.clock_set,
    }
}
