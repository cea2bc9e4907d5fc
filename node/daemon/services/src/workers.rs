//! Checks the reports of worker nodes against those of admins, so that a worker cannot attract another job's traffic.
//!
//! An admin *confirms* the jobs that it owns or runs: it reports their names, owners and hosts. A worker's tasks of a
//! confirmed job count only if the worker owns or has hosted the job, and only under the confirmed names. A job that no
//! admin confirms may be owned by workers alone, so its tasks count unless they use a name of a confirmed job.

use std::collections::BTreeSet;

use starling_engine::Engine;
use starling_engine::trust::Roster;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::route::{ANY_HOST, Route};
use starling_wire::{JobId, JobSpec, NodeId, TaskId};

use crate::endpoint::{Endpoint, EndpointSet, JobNodes, JobRoutes, Service};
use crate::local::{endpoint_of, is_named};

/// The named jobs that this node owns or runs. Empty in a cluster without workers.
pub(crate) fn read(engine: &Engine) -> Vec<JobNodes> {
    let roster = engine.roster();
    if roster.members().keys().all(|node| roster.is_admin(node)) {
        return Vec::new();
    }
    let entry = |job, spec: &JobSpec, owners: &[NodeId]| JobNodes {
        names: endpoint_of(spec, (TaskId { job, index: 0 }, 0), 0),
        owners: owners.to_vec(),
        hosts: SortedSet::new(),
    };
    let hosted = engine.hosted().filter_map(|it| {
        let spec = it.spec.filter(|spec| is_named(spec))?;
        Some((it.job, entry(it.job, spec, it.owners)))
    });
    let mut jobs: SortedMap<JobId, JobNodes> = hosted.collect();
    let owned = engine.jobs().filter(|job| !job.state.is_over());
    for job in owned.filter(|job| is_named(&job.spec)) {
        let open = (0..).zip(&job.tasks).filter(|(_, it)| !it.state.is_over());
        let placements = open.flat_map(|(index, task)| {
            std::iter::once(task).chain(engine.outgoing(job.task_id(index)))
        });
        let mut nodes = entry(job.id, &job.spec, &job.owners);
        nodes.hosts = placements.filter_map(|task| task.node).collect();
        jobs.insert(job.id, nodes);
    }
    jobs.into_values().collect()
}

/// The part of a member's last report that concerns other nodes.
#[derive(Default, PartialEq)]
struct Statement {
    jobs: Vec<JobNodes>,
    routes: Vec<JobRoutes>,
}

/// The jobs that admins have confirmed. A statement stays valid while its node is unreachable.
#[derive(Default)]
pub(crate) struct Confirmed {
    statements: SortedMap<NodeId, Statement>,
    jobs: SortedMap<JobId, JobNodes>,
    routes: SortedMap<JobId, JobRoutes>,
    services: SortedSet<Service>,
    /// The published host names, including wildcards.
    hosts: BTreeSet<String>,
}

/// The names under which clients find a task.
fn services(endpoint: &Endpoint) -> impl Iterator<Item = Service> {
    let job = (!endpoint.name.is_empty()).then(|| Service::Job {
        project: endpoint.project.clone(),
        name: endpoint.name.clone(),
    });
    let aliases = endpoint.networks.iter().flat_map(|(network, aliases)| {
        aliases.iter().map(|alias| Service::Alias {
            network: network.clone(),
            name: alias.split(':').next().unwrap_or(alias).to_lowercase(),
        })
    });
    job.into_iter().chain(aliases)
}

impl Confirmed {
    /// Records a member's report. Returns whether its statement has changed.
    pub(crate) fn record(&mut self, roster: &Roster, node: NodeId, report: &EndpointSet) -> bool {
        let is_needed = !report.jobs.is_empty();
        let statement = Statement {
            jobs: report.jobs.clone(),
            routes: report
                .routes
                .iter()
                .filter(|_| is_needed)
                .cloned()
                .collect(),
        };
        let known = self.statements.entry(node).or_default();
        if *known == statement {
            return false;
        }
        *known = statement;
        self.update(roster);
        true
    }

    /// Evaluates the statements, for example after roles have changed.
    pub(crate) fn update(&mut self, roster: &Roster) {
        self.statements.retain(|node, _| roster.is_member(node));
        let previous = std::mem::take(&mut self.jobs);
        self.routes.clear();
        let of_admins = self.statements.iter();
        for (_, statement) in of_admins.filter(|(node, _)| roster.is_admin(node)) {
            for job in &statement.jobs {
                let known = self.jobs.entry(job.names.task.job);
                let known = known.or_insert_with(|| job.clone());
                known.owners.extend(&job.owners);
                known.hosts.extend(&job.hosts);
            }
            let routes = statement.routes.iter();
            self.routes.extend(routes.map(|it| (it.job, it.clone())));
        }
        // A worker that owns a job decides where it runs.
        for (node, statement) in &self.statements {
            for job in &statement.jobs {
                let known = self.jobs.get_mut(&job.names.task.job);
                if let Some(known) = known.filter(|known| known.owners.contains(node)) {
                    let members = job.hosts.iter().filter(|host| roster.is_member(host));
                    known.hosts.extend(members);
                }
            }
        }
        // An owner that has restarted or taken over learns the hosts only after a delay.
        for (id, before) in previous {
            if let Some(known) = self.jobs.get_mut(&id) {
                known.hosts.extend(before.hosts);
            }
        }
        let names = self.jobs.values().map(|job| &job.names);
        self.services = names.clone().flat_map(services).collect();
        let routes = self.routes.values().flat_map(|it| &it.routes);
        let published = names.flat_map(|it| &it.publish);
        let published = published.chain(routes.map(|route| &route.name));
        self.hosts = published.map(|it| it.host.to_lowercase()).collect();
    }

    fn is_taken(&self, host: &str) -> bool {
        let host = host.to_lowercase();
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}"));
        let mut patterns = [Some(host), wildcard, Some(ANY_HOST.to_owned())].into_iter();
        patterns.any(|pattern| pattern.is_some_and(|it| self.hosts.contains(&it)))
    }

    /// Whether a worker may report this task. Replaces its names with the confirmed ones.
    fn admits(&self, worker: NodeId, task: &mut Endpoint) -> bool {
        let Some(job) = self.jobs.get(&task.task.job) else {
            return !services(task).any(|name| self.services.contains(&name))
                && !task.publish.iter().any(|name| self.is_taken(&name.host));
        };
        task.project.clone_from(&job.names.project);
        task.name.clone_from(&job.names.name);
        task.networks.clone_from(&job.names.networks);
        task.publish.clone_from(&job.names.publish);
        job.owners.contains(&worker) || job.hosts.contains(&worker)
    }

    /// The part of a worker's report that counts.
    pub(crate) fn filter(&self, worker: NodeId, mut report: EndpointSet) -> EndpointSet {
        let may_own = |job: JobId| {
            let job = self.jobs.get(&job);
            job.is_none_or(|job| job.owners.contains(&worker))
        };
        report.endpoints.retain_mut(|it| self.admits(worker, it));
        report.unready.retain_mut(|it| self.admits(worker, it));
        let sleepers = &mut report.sleepers;
        sleepers.retain_mut(|it| may_own(it.job()) && self.admits(worker, &mut it.endpoint));
        report.leaving.retain(|(task, _)| may_own(task.job));
        let routes = report.routes.into_iter().filter_map(|routes| {
            if self.jobs.contains_key(&routes.job) {
                return self.routes.get(&routes.job).cloned();
            }
            let is_free = |route: &Route| !self.is_taken(&route.name.host);
            routes.routes.iter().all(is_free).then_some(routes)
        });
        report.routes = routes.collect();
        report
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use starling_engine::trust::Log;
    use starling_wire::trust::{Action, GrantedLabels, NodeRole};
    use starling_wire::{Ed25519, Signer, Time};

    use super::*;
    use crate::local::tests::endpoint;

    const OWNER: NodeId = NodeId([2; 32]);
    const HOST: NodeId = NodeId([3; 32]);
    const OTHER: NodeId = NodeId([4; 32]);

    /// An admin, and a roster with three workers.
    fn cluster() -> (NodeId, Arc<Roster>) {
        let (admin, mut log) = (Ed25519::from_seed(&[1; 32]), Log::default());
        let grants = [OWNER, HOST, OTHER].map(|node| Action::Grant {
            node,
            role: NodeRole::Worker,
            labels: GrantedLabels::new(),
        });
        let genesis = Action::Genesis {
            cluster: [0; 8],
            proof: None,
            admins: Vec::new(),
            locked: true,
        };
        for action in [genesis].into_iter().chain(grants) {
            log.append(&admin, Time::default(), action).unwrap();
        }
        (admin.node(), Arc::clone(log.roster()))
    }

    fn routes(job: u64, name: &str) -> Vec<JobRoutes> {
        let name: starling_wire::Publish = name.parse().unwrap();
        vec![JobRoutes::new(JobId(job), vec![name.into()])]
    }

    /// A statement about `shop/db`, which is published at `db.example`.
    fn statement(hosts: &[NodeId]) -> EndpointSet {
        let job = JobNodes {
            names: endpoint(0),
            owners: vec![OWNER],
            hosts: hosts.iter().copied().collect(),
        };
        EndpointSet {
            jobs: vec![job],
            routes: routes(7, "db.example=80"),
            ..EndpointSet::default()
        }
    }

    fn counted(confirmed: &Confirmed, worker: NodeId, task: Endpoint) -> Vec<Endpoint> {
        let report = EndpointSet {
            endpoints: vec![task],
            ..EndpointSet::default()
        };
        confirmed.filter(worker, report).endpoints
    }

    #[test]
    fn only_owners_and_hosts_serve_a_confirmed_job_and_only_under_its_names() {
        let ((admin, roster), mut confirmed) = (cluster(), Confirmed::default());
        confirmed.record(&roster, admin, &statement(&[]));
        confirmed.record(&roster, OTHER, &statement(&[OTHER]));
        assert_eq!(counted(&confirmed, HOST, endpoint(1)), []);
        confirmed.record(&roster, OWNER, &statement(&[HOST]));
        // The owner restarts, and has not heard from the host yet.
        confirmed.record(&roster, OWNER, &statement(&[]));
        let mut renamed = endpoint(1);
        renamed.name = "bank".into();
        assert_eq!(counted(&confirmed, HOST, renamed), [endpoint(1)]);
        assert_eq!(counted(&confirmed, OTHER, endpoint(1)), []);
        let report = EndpointSet {
            leaving: vec![endpoint(1).key()],
            routes: routes(7, "db.example/login=81"),
            ..EndpointSet::default()
        };
        let of_host = confirmed.filter(HOST, report.clone());
        assert_eq!(of_host.leaving, []);
        assert_eq!(of_host.routes, routes(7, "db.example=80"));
        assert_eq!(confirmed.filter(OWNER, report).leaving.len(), 1);
    }

    #[test]
    fn an_unconfirmed_job_cannot_use_a_confirmed_name() {
        let ((admin, roster), mut confirmed) = (cluster(), Confirmed::default());
        confirmed.record(&roster, admin, &statement(&[]));
        let count = |name: &str, alias: &str, host: &str| {
            let mut task = endpoint(0);
            (task.task.job, task.name) = (JobId(8), name.into());
            task.networks = [("shop".to_owned(), vec![alias.to_owned()])].into();
            task.publish = vec![format!("{host}/login=80").parse().unwrap()];
            counted(&confirmed, OTHER, task).len()
        };
        assert_eq!(count("web", "web", "web.example"), 1);
        assert_eq!(count("db", "web", "web.example"), 0);
        assert_eq!(count("web", "DB:1=2", "web.example"), 0);
        assert_eq!(count("web", "web", "db.example"), 0);
        let kept = |name| {
            let report = EndpointSet {
                routes: routes(8, name),
                ..EndpointSet::default()
            };
            confirmed.filter(OTHER, report).routes.len()
        };
        assert_eq!((kept("db.example/x=80"), kept("web.example=80")), (0, 1));
    }
}
