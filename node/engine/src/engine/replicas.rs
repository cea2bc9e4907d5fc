//! Read access to replicas that are being moved or replaced.

use starling_placement::select::Exclusion;
use starling_wire::{JobId, NodeId, TaskId};

use super::Engine;
use crate::job::{Job, Task};

impl Engine {
    /// Some of the nodes that cannot take a job's tasks now, with the reasons.
    pub fn exclusions(&self, job: &Job) -> Vec<(NodeId, Exclusion)> {
        self.owner.exclusions(job, &self.gossip)
    }

    /// Whether a later version is replacing the job, or has replaced it.
    pub fn is_replaced(&self, job: JobId) -> bool {
        self.owner.is_replaced(job)
    }

    /// The placement that still represents a task while the task is being replaced. Only the acting owner knows it.
    pub fn outgoing(&self, task: TaskId) -> Option<&Task> {
        self.owner.outgoing(task)
    }
}
