//! Placing a task where its anonymous volumes are. For a job with several replicas they are only a preference.
//!
//! The host paths that an update writes to are preferred in the same way, so that a new task starts on the node of the old
//! one that has stopped, instead of joining one that still runs.

use starling_sorted::SortedMap;
use starling_wire::NodeId;

use super::Placer;
use crate::job::{Job, Task, TaskState};

/// The node that has a task's data. A task that has never run still names the last node that refused it.
fn node_with_data(task: &Task) -> Option<NodeId> {
    let has_run = task.started.is_some() || task.attempts > 0 || task.moves > 0;
    task.node.filter(|_| has_run || task.state.is_placed())
}

impl Placer<'_> {
    /// The nodes with unused data for the next task of a job: its last node, or else those that tasks of
    /// the previous version have left.
    pub(super) fn nodes_with_data(&self, job: &Job) -> Vec<NodeId> {
        let replaces_in_place = job.is_updating() && job.spec.writes_host_path();
        if !job.spec.has_anonymous_volumes() && !replaces_in_place {
            return Vec::new();
        }
        let next = self
            .scheduler
            .queue
            .get(&job.queue_key())
            .and_then(|it| it.tasks().next());
        if let Some(node) = next.and_then(|index| node_with_data(job.task(index)?)) {
            return vec![node];
        }
        let previous = job.spec.replaces.filter(|_| job.is_updating());
        let previous = previous.and_then(|id| self.jobs.get(&id));
        let mut unused: SortedMap<NodeId, u32> = SortedMap::new();
        for task in previous.iter().flat_map(|previous| &previous.tasks) {
            if let Some(node) = task.node.filter(|_| task.state == TaskState::Pending) {
                *unused.entry(node).or_default() += 1;
            }
        }
        for node in job.tasks.iter().filter_map(node_with_data) {
            unused.entry(node).and_modify(|n| *n = n.saturating_sub(1));
        }
        unused.retain(|_, count| *count > 0);
        unused.into_keys().collect()
    }
}
