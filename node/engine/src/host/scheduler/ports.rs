//! Host ports reserved by tasks. Each port belongs to one task.

use std::sync::Arc;

use starling_sorted::SortedMap;
use starling_wire::{JobSpec, Port, TaskId};

/// The ports of the unfinished allocations.
#[derive(Debug, Default)]
pub(super) struct Ports {
    held: SortedMap<TaskId, Vec<Port>>,
}

impl Ports {
    /// Reserves the ports of an allocation, if its spec is known.
    pub(super) fn begin(&mut self, task: TaskId, spec: Option<&Arc<JobSpec>>) {
        let ports = spec.map(|spec| spec.reserved_ports());
        if let Some(ports) = ports.filter(|ports| !ports.is_empty()) {
            self.held.insert(task, ports);
        }
    }

    /// Releases the ports of a finished allocation.
    pub(super) fn end(&mut self, task: TaskId) {
        self.held.remove(&task);
    }

    /// Whether a task has reserved a port that conflicts with this one.
    pub(super) fn is_taken(&self, port: &Port) -> bool {
        self.held.values().flatten().any(|held| held.bars(port))
    }

    /// The first of these ports that is reserved, or 0.
    pub(super) fn taken(&self, wanted: &[Port]) -> u16 {
        let taken = wanted.iter().find(|port| self.is_taken(port));
        taken.map_or(0, |port| port.host)
    }
}
