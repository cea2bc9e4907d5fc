//! Read access to replicas that are being moved.

use starling_wire::TaskId;

use super::Engine;
use crate::job::Task;

impl Engine {
    /// The placement that still represents a task while the task is being replaced. Only the acting owner knows it.
    pub fn outgoing(&self, task: TaskId) -> Option<&Task> {
        self.owner.outgoing(task)
    }
}
