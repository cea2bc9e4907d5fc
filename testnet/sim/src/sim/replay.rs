//! A world that begins in the state of a real cluster.

use std::sync::Arc;
use std::time::Duration;

use starling_engine::SyntheticState;
use starling_placement::Resources;
use starling_wire::{JobSpec, NodeId, TaskId};

use super::machine::{Machine, Machines};
use super::world::{Options, World};

impl World {
    /// Creates a world whose machines have these IDs and this stored state, and boots none of them. Copies of volumes
    /// are unpacked at a constant rate.
    pub fn from_state(
        seed: u64,
        mut options: Options,
        nodes: &[NodeId],
        state: &SyntheticState,
    ) -> Self {
        options.machines.iter_mut().for_each(|spec| spec.up = false);
        let specs = options.machines.clone();
        let mut world = Self::new(seed, options);
        let machines = specs.iter().zip(nodes).zip(&world.order);
        let machines = machines.map(|((spec, node), at)| {
            let mut machine = Machine::new(*node, world.machines.at(*at).fixed.clone(), spec);
            machine.disk.rows.extend(state.rows(*node));
            machine.volumes.has_real_sizes = true;
            machine
        });
        world.machines = Machines::new(machines.collect());
        let order = nodes.iter().filter_map(|node| world.machines.find(node));
        world.order = order.collect();
        world
    }

    /// Adds a running task to a machine that has not booted yet.
    pub fn add_task(&mut self, node: NodeId, task: TaskId, spec: &Arc<JobSpec>, size: Resources) {
        let Some(at) = self.machines.find(&node) else {
            return;
        };
        self.start(at, task, SyntheticState::epoch(), spec, Vec::new());
        if let Some(runs) = self.machines.at_mut(at).tasks.get_mut(&task) {
            runs.size = size;
        }
    }

    /// Like [`World::run_for`], without the world's own checks. They presume that it has seen every task start.
    pub fn run_unchecked(&mut self, length: Duration) {
        let end = self.now + length;
        while self.step(end) {}
        self.now = end;
    }
}
