//! Custom placement policies, which run on the same cases and machines as the built-in ones.

use std::ops::Range;
use std::time::Duration;

use starling_placement::Resources;

use super::policy::Policy;
use super::world::World;
use crate::case::Case;

/// Chooses machines for tasks. One value implements all schedulers of the fleet and must keep their state separate.
pub trait Placement {
    /// Returns the machine for a task. After `None`, the task is retried one second later.
    fn place(&mut self, task: &Task, fleet: &mut Fleet<'_, '_>) -> Option<u32>;

    /// Called when a task finishes on a machine.
    fn ended(&mut self, _task: &Task, _machine: u32, _fleet: &mut Fleet<'_, '_>) {}
}

/// A custom policy and its name on the command line.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    /// The policy's name.
    pub name: &'static str,
    /// One-line description.
    pub about: &'static str,
    /// Creates the policy for a case.
    pub make: fn(&Case) -> Box<dyn Placement>,
}

/// Policies are compared by name, which is unique.
impl PartialEq for Own {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Own {}

/// A task to be placed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Task {
    /// The machine that schedules it.
    pub scheduler: u32,
    /// Its job's index in [`Case::jobs`].
    pub job: u32,
    /// Index of the task's class in the ground truth.
    pub class: u16,
    /// Resources that the task reserves.
    pub need: Resources,
}

/// The fleet, as a scheduler can see it.
#[derive(Debug)]
pub struct Fleet<'w, 'c> {
    world: &'w mut World<'c>,
    from: u32,
    /// Round-trip time of the slowest probe so far, in nanoseconds.
    waits: u64,
}

impl Fleet<'_, '_> {
    /// Returns the case being run.
    pub const fn case(&self) -> &Case {
        self.world.case
    }

    /// The time since the workload began.
    pub const fn now(&self) -> Duration {
        Duration::from_nanos(self.world.now)
    }

    /// Returns the machines that have not been detected as down.
    pub fn machines(&self) -> &[u32] {
        &self.world.fleet.members
    }

    /// Samples up to `count` distinct machines whose total capacity fits `need`.
    pub fn some(&mut self, need: &Resources, count: usize) -> Vec<u32> {
        let mut some = Vec::new();
        self.world.pick_some(need, count, &mut some);
        some
    }

    /// Probes a machine for its load: queued and running requests divided by capacity. A dead machine has infinite
    /// load. Every probe is counted, and the task is dispatched when the slowest answer arrives.
    pub fn ask(&mut self, machine: u32) -> f32 {
        self.world.count_live(self.from, &[machine]);
        let way =
            self.world.net.delay(self.from, machine) + self.world.net.delay(machine, self.from);
        self.waits = self.waits.max(way);
        match self.world.fleet.host(machine).up {
            true => self.world.reported_load(machine),
            false => f32::INFINITY,
        }
    }
}

/// Adapts a [`Placement`] to the model's [`Policy`] trait.
pub(super) struct Adapter(pub(super) Box<dyn Placement>);

fn about(world: &World<'_>, task: u32) -> Task {
    let job = world.job(task);
    Task {
        scheduler: world.tasks.scheduler(task),
        job: world.tasks.get(task).job,
        class: job.class,
        need: job.need,
    }
}

impl Policy for Adapter {
    fn submit(&mut self, world: &mut World<'_>, tasks: Range<u32>) {
        for task in tasks {
            let request = about(world, task);
            let mut fleet = Fleet {
                from: request.scheduler,
                waits: 0,
                world,
            };
            let place = self.0.place(&request, &mut fleet);
            let waits = fleet.waits;
            match place.filter(|machine| world.fleet.members.contains(machine)) {
                Some(machine) => world.claim_after(waits, task, machine),
                None => world.retry(task),
            }
        }
    }

    fn ended(&mut self, world: &mut World<'_>, task: u32, machine: u32) {
        let ended = about(world, task);
        let mut fleet = Fleet {
            from: ended.scheduler,
            waits: 0,
            world,
        };
        self.0.ended(&ended, machine, &mut fleet);
    }
}
