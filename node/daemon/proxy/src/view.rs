//! The reports of all reachable nodes at one time, and the tasks in them.

use std::sync::{Arc, OnceLock};

use rustc_hash::FxHashMap;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, Transport};

use crate::endpoint::{Endpoint, EndpointSet, ServiceQuery, Sleeper};

pub type Ports = SortedSet<(Transport, u16)>;

/// A task and its node.
#[derive(Clone, Debug)]
pub struct LocatedEndpoint {
    pub node: NodeId,
    pub endpoint: Endpoint,
}

#[derive(Debug, Default)]
pub struct View {
    reports: SortedMap<NodeId, Arc<EndpointSet>>,
    /// Built at the first query.
    index: OnceLock<Index>,
}

#[derive(Debug, Default)]
struct Index {
    ready: Vec<Arc<LocatedEndpoint>>,
    unready: Vec<Arc<LocatedEndpoint>>,
    jobs: FxHashMap<JobId, JobTasks>,
}

/// The part of a view that concerns one job.
#[derive(Debug, Default)]
pub(crate) struct JobTasks {
    pub(crate) ready: Vec<Arc<LocatedEndpoint>>,
    pub(crate) sleepers: Vec<Sleeper>,
}

impl View {
    pub const fn new(reports: SortedMap<NodeId, Arc<EndpointSet>>) -> Self {
        Self {
            reports,
            index: OnceLock::new(),
        }
    }

    pub const fn reports(&self) -> &SortedMap<NodeId, Arc<EndpointSet>> {
        &self.reports
    }

    fn index(&self) -> &Index {
        self.index.get_or_init(|| {
            let leaving = SortedSet::from_iter(self.reports.values().flat_map(|it| &it.leaving));
            let mut index = Index::default();
            for (&node, report) in &self.reports {
                let locate = |endpoint: &Endpoint| {
                    let endpoint = endpoint.clone();
                    Arc::new(LocatedEndpoint { node, endpoint })
                };
                let staying = (report.endpoints.iter()).filter(|it| !leaving.contains(&it.key()));
                for task in staying.map(locate) {
                    let job = index.jobs.entry(task.endpoint.task.job).or_default();
                    job.ready.push(Arc::clone(&task));
                    index.ready.push(task);
                }
                index.unready.extend(report.unready.iter().map(locate));
                for sleeper in &report.sleepers {
                    let job = index.jobs.entry(sleeper.job()).or_default();
                    job.sleepers.push(sleeper.clone());
                }
            }
            index
        })
    }

    /// The ready tasks, excluding those that are about to stop.
    pub fn ready(&self) -> &[Arc<LocatedEndpoint>] {
        &self.index().ready
    }

    /// The containers that are not ready.
    pub fn unready(&self) -> &[Arc<LocatedEndpoint>] {
        &self.index().unready
    }

    pub(crate) fn job(&self, job: JobId) -> Option<&JobTasks> {
        self.index().jobs.get(&job)
    }

    /// The services with `sleep_after` that pass the filter, awake or not, once for each of their owners.
    pub fn sleepers(&self, filter: impl Fn(&Sleeper) -> bool) -> Vec<Sleeper> {
        let sleepers = self.reports.values().flat_map(|it| &it.sleepers);
        sleepers.filter(|it| filter(it)).cloned().collect()
    }

    /// Whether a connection to a TCP port of a service would reach a task or wake one.
    pub fn serves(&self, query: &ServiceQuery, port: u16) -> bool {
        let unready = self
            .unready()
            .iter()
            .filter(|it| query.accepts_unready(&it.endpoint));
        let mut tasks = self.ready().iter().chain(unready).map(|it| &it.endpoint);
        tasks.any(|it| query.matches(it) && query.task_port(it, Transport::Tcp, port).is_some())
            || !self.sleepers(|it| query.wakes(it)).is_empty()
    }

    /// The ports of a service's tasks; `None` if it has no ready task, no container and no `sleep_after`.
    pub fn ports(&self, query: &ServiceQuery) -> Option<Ports> {
        let sleepers = self.sleepers(|sleeper| query.wakes(sleeper));
        let tasks = self.ready().iter().chain(self.unready());
        let tasks = tasks.map(|it| &it.endpoint).filter(|it| query.matches(it));
        let tasks = Vec::from_iter(tasks.chain(sleepers.iter().map(|it| &it.endpoint)));
        let ports = tasks.iter().flat_map(|endpoint| query.ports(endpoint));
        let ports = ports.map(|(transport, port, _)| (transport, port));
        (!tasks.is_empty()).then(|| ports.collect())
    }
}
