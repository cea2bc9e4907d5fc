//! The true state of the world, from which the fuzzer's oracles judge.

use starling_wire::{JobId, NodeId, StaticHash, TaskId, Time};

use super::ledger::job_key;
use super::{Machine, Runs, World};

impl Machine {
    /// The tasks that have not exited.
    pub(crate) fn processes(&self) -> impl Iterator<Item = (TaskId, &Runs)> {
        let tasks = self.tasks.iter().filter(|(_, runs)| runs.ended.is_none());
        tasks.map(|(task, runs)| (*task, runs))
    }

    /// The time of the last write in each stored copy of a volume.
    pub(crate) fn copies_of(&self, volume: &str) -> impl Iterator<Item = Time> {
        let name = StaticHash::of(volume.as_bytes());
        let copies = self.volumes.copies.iter();
        let copies = copies.filter(move |(digest, _)| digest.0.starts_with(&name.0));
        copies.filter_map(|(_, dir)| dir.written)
    }

    pub(crate) fn stores(&self, job: JobId) -> bool {
        self.disk.rows.contains_key(&job_key(job))
    }
}

impl World {
    /// The nodes, in the order of their machines in the options.
    pub(crate) fn listed_nodes(&self) -> Vec<NodeId> {
        self.order
            .iter()
            .map(|at| self.machines.node(*at))
            .collect()
    }

    /// Whether frames pass between two machines in both directions.
    pub(crate) fn connects(&self, a: NodeId, b: NodeId) -> bool {
        let both = self.machines.find(&a).zip(self.machines.find(&b));
        both.is_some_and(|(a, b)| self.network.connects(a, b))
    }

    /// The machines whose daemon runs.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Machine> + Clone {
        self.machines.iter().filter(|machine| machine.is_up())
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = (&Machine, TaskId, &Runs)> {
        self.machines.iter().flat_map(|machine| {
            machine
                .processes()
                .map(move |(task, runs)| (machine, task, runs))
        })
    }

    /// Number of frames so far that were not gossip.
    pub(crate) const fn job_frames(&self) -> u64 {
        self.tally.messages.placement
    }
}
