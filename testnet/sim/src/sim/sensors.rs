//! What a daemon reads of the machine it is on.

use std::time::Duration;

use rand::RngExt;
use starling_engine::HostSample;

use super::machine::Machine;
use super::queue::What;
use super::world::World;
use crate::truth::{Contention, Truth};

/// How often the sensors are read.
const SAMPLE: Duration = Duration::from_secs(1);
/// So often an unchanged reading is told.
pub(super) const SETTLED: u32 = 16;

impl World {
    /// A daemon that has started reads its sensors, from some moment on.
    pub(super) fn begin_sampling(&mut self, at: u32) {
        let jitter = Duration::from_micros(self.rng.random_range(0..1_000_000));
        self.push(self.now + jitter, at, What::Sample);
    }

    pub(super) fn sample_later(&mut self, at: u32) {
        self.push(self.now + SAMPLE, at, What::Sample);
    }

    /// Sensors that nobody reads are read again, in step, once they show something else.
    pub(super) fn read_sensors(&mut self, at: u32) {
        let now = self.now;
        let machine = self.machines.at_mut(at);
        let Some(last) = machine.unread_since else {
            return;
        };
        if sample(machine, &self.truth) != machine.sampled.0 {
            machine.unread_since = None;
            let every = SAMPLE.as_micros();
            let whole = now.since(last).as_micros() / every + 1;
            let next = last + SAMPLE * u32::try_from(whole).unwrap_or(u32::MAX);
            self.push(next, at, What::Sample);
        }
    }
}

/// Reads a machine's sensors: what its daemon is told, unless that has been the same for long.
pub(super) fn read(machine: &mut Machine, truth: &Truth) -> Option<HostSample> {
    let sample = sample(machine, truth);
    // The CPU times of tasks are read with the sensors, and go on while those show the same.
    let is_timed =
        matches!(truth.contention, Contention::Shared { .. }) && machine.running().next().is_some();
    let known = &mut machine.sampled;
    if known.0 == sample && !is_timed {
        known.1 = known.1.saturating_add(1);
    } else {
        *known = (sample, 0);
    }
    let felt = machine.canary.feel(sample);
    (machine.sampled.1 < SETTLED).then_some(felt)
}

/// What the sensors of a machine show: each running task uses what it reserved, and presses as its
/// class does.
fn sample(machine: &Machine, truth: &Truth) -> HostSample {
    let own = machine
        .standing()
        .map_or(0, |standing| standing.reserved.cpu);
    HostSample {
        cpu_used: own.saturating_add(machine.foreign_cpu),
        own_cpu_used: own,
        memory_available: machine.fixed.capacity.memory,
        disk_free: machine.fixed.capacity.disk,
        pressure: truth.pressure(machine.platform, machine.running()).into(),
        clock_ahead: machine.clock_set,
    }
}
