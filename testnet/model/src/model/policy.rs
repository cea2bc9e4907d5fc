//! The policy trait and the built-in baseline policies.

use std::ops::Range;

use super::events::Note;
use super::world::{Answer, World};
use crate::case::Case;

mod central;
mod choices;
mod dodoor;
mod greedy;
mod jiq;
mod late;
mod names;
mod prequal;
mod sampled;
mod stale;
mod tarcil;

pub use names::{PolicyName, names, parse};
pub(crate) use stale::pause;

/// A scheduling policy: receives events and acts on the [`World`]. One value implements all schedulers of the fleet and
/// must keep their state separate.
pub(super) trait Policy {
    /// Whether one central component schedules all jobs.
    fn central(&self) -> bool {
        false
    }

    /// The run begins.
    fn begin(&mut self, _: &mut World<'_>) {}

    /// Places the tasks of a new job, or a task that was lost.
    fn submit(&mut self, world: &mut World<'_>, tasks: Range<u32>);

    /// Returns a machine's answer to a probe: its load and a policy-specific value.
    fn probe_answer(&self, world: &World<'_>, machine: u32, _about: u32) -> (f32, f32) {
        (world.reported_load(machine), 0.0)
    }

    /// All answers to a probe round of `from` have arrived.
    fn answered(&mut self, _: &mut World<'_>, _about: u32, _from: u32, _: &[Answer]) {}

    /// A machine refused a task: it cannot run there.
    fn refused(&mut self, world: &mut World<'_>, task: u32, _machine: u32) {
        self.submit(world, task..task + 1);
    }

    /// A task finished. Its machine knows this immediately.
    fn ended(&mut self, _: &mut World<'_>, _task: u32, _machine: u32) {}

    /// A machine is holding capacity for a job's reservation.
    fn reached(&mut self, world: &mut World<'_>, machine: u32, job: u32) {
        world.release(machine, job);
    }

    /// A job's reservation was lost with its machine.
    fn hold_lost(&mut self, _: &mut World<'_>, _job: u32) {}

    /// A policy-specific message arrived, or a timer fired.
    fn note(&mut self, _: &mut World<'_>, _: Note) {}

    /// Schedulers detected that a machine is down.
    fn gone(&mut self, _: &mut World<'_>, _machine: u32) {}

    /// A machine joined or rejoined, empty.
    fn came(&mut self, _: &mut World<'_>, _machine: u32) {}

    /// The central component failed or recovered.
    fn centre(&mut self, _: &mut World<'_>, _up: bool) {}

    /// Returns the mean age of the schedulers' cached machine state in seconds, or NaN if they cache none.
    fn view_age(&self, _: &World<'_>) -> f64 {
        f64::NAN
    }
}

/// Creates a policy for a case.
type Make = fn(&Case) -> Box<dyn Policy>;
