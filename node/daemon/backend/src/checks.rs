//! Adds the results of failing checks to views. Only the hosts of the tasks have them.

use futures::future::join_all;
use starling_api::{JobSummary, TaskState, TaskView};
use starling_peer::call;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{NodeId, TaskId};

use crate::{Cluster, NodeService, Owner};

/// Maximum number of nodes that are asked for one view.
const MAX_HOSTS: usize = 64;

type Failures = SortedMap<TaskId, String>;

impl NodeService {
    pub(crate) fn failed_checks(&self) -> Vec<(TaskId, String)> {
        let notes = self.handle.notes();
        notes
            .failed_checks
            .iter()
            .map(|(((task, _), _), cause)| (*task, cause.clone()))
            .collect()
    }
}

fn has_unready_task(job: &JobSummary) -> bool {
    job.running > 0
        && job
            .health
            .as_ref()
            .is_some_and(|it| it.service && it.reason.is_some())
}

fn is_unready(task: &TaskView) -> bool {
    task.state == TaskState::Running && task.ready == Some(false) && task.waits_for.is_none()
}

pub(crate) fn add_to_health(job: &mut JobSummary, failures: &Failures) {
    let id = job.id.parse().ok();
    if let Some(reason) = job.health.as_mut().and_then(|it| it.reason.as_mut())
        && let Some((task, cause)) = failures.iter().find(|(task, _)| Some(task.job) == id)
    {
        *reason = format!("{reason} (last check of task {}: {cause})", task.index);
    }
}

impl Cluster {
    async fn failures_on(&self, nodes: Vec<NodeId>) -> Failures {
        let asked = nodes.into_iter().take(MAX_HOSTS).map(|node| async move {
            let node = if node == self.net.node() {
                Owner::Local
            } else {
                Owner::Remote(node)
            };
            self.ask(&node, call::FailedChecks)
                .await
                .unwrap_or_default()
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    pub(crate) async fn add_checks_to_jobs(&self, jobs: &mut [JobSummary], nodes: Vec<NodeId>) {
        if jobs.iter().any(has_unready_task) {
            let failures = self.failures_on(nodes).await;
            jobs.iter_mut()
                .for_each(|job| add_to_health(job, &failures));
        }
    }

    pub(crate) async fn add_checks_to_tasks(&self, tasks: &mut [TaskView]) -> Failures {
        let unready = tasks.iter().filter(|it| is_unready(it));
        let hosts: SortedSet<NodeId> = unready
            .filter_map(|it| it.node.as_ref()?.id.parse().ok())
            .collect();
        let failures = self.failures_on(Vec::from_iter(hosts)).await;
        for task in tasks.iter_mut().filter(|it| is_unready(it)) {
            let cause = task
                .id
                .parse()
                .ok()
                .and_then(|id: TaskId| failures.get(&id));
            task.waits_for = cause.map(|cause| format!("its check to pass (last result: {cause})"));
        }
        failures
    }
}
