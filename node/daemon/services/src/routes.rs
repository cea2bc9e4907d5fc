//! The routes that jobs publish, whether or not their tasks are ready.
//!
//! The owners and the hosts of a job report its routes. Older ingress nodes read only [`Endpoint::publish`], where a
//! name that they cannot serve correctly has [`CLOSED_PORT`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_engine::{Engine, JobState};
use starling_exec::shared_networks;
use starling_wire::route::Route;
use starling_wire::{JobId, JobSpec, NodeId, Publish};
use tokio::time::Instant;

use crate::connection::Connection;
use crate::directory::{Changes, Directory};
use crate::endpoint::{Endpoint, EndpointSet, Service, ServiceQuery};
use crate::local::service_port;
use crate::wait::Wait;

/// A port that no task has. An older ingress node responds with 502 instead of choosing another job's shorter path.
pub(crate) const CLOSED_PORT: u16 = 0;
/// Time for which a job keeps its routes after all nodes that reported them have become unreachable.
const UNREACHABLE_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of jobs that keep their routes in that way.
const MAX_UNREACHABLE: usize = 10_000;

/// The published names of a job, from `publish` and `routes`. Their ports are numbered as in its endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRoutes {
    pub job: JobId,
    pub routes: Vec<Route>,
    /// The project and the container networks in which the name of an authentication server is resolved.
    project: String,
    networks: Vec<String>,
}

impl JobRoutes {
    /// The routes of a job that is outside any project and network.
    pub fn new(job: JobId, routes: Vec<Route>) -> Self {
        Self {
            job,
            routes,
            project: String::new(),
            networks: Vec::new(),
        }
    }

    /// The job's project.
    pub fn project(&self) -> &str {
        &self.project
    }

    fn of(job: JobId, spec: &JobSpec) -> Self {
        let plain = spec.publish.iter().cloned().map(Route::from);
        let mut routes: Vec<Route> = plain.chain(spec.routes.iter().cloned()).collect();
        for route in &mut routes {
            route.name.port = service_port(spec, route.name.port);
        }
        let networks = spec.container.iter().map(|it| shared_networks(&it.runtime));
        Self {
            job,
            routes,
            project: spec.project.clone(),
            networks: networks.flat_map(BTreeMap::into_keys).collect(),
        }
    }

    /// The services that a host name may stand for, in the order in which they are tried.
    fn services_named(&self, host: &str) -> impl Iterator<Item = Service> {
        let (name, project) = match host.strip_suffix(".internal") {
            Some(name) => name.split_once('.').unwrap_or((name, "")),
            None => (host, &*self.project),
        };
        let job = Service::Job {
            project: project.to_owned(),
            name: name.to_owned(),
        };
        let aliases = self.networks.iter().map(|network| Service::Alias {
            network: network.clone(),
            name: host.to_owned(),
        });
        std::iter::once(job).chain(aliases)
    }
}

/// The routes of the jobs that this node owns or runs.
pub(crate) fn read(engine: &Engine) -> Vec<JobRoutes> {
    let owned = engine.jobs().filter(|job| job.state == JobState::Active);
    let owned = owned.filter(|job| job.spec.schedule.is_none() && job.spec.is_published());
    let mut specs: BTreeMap<JobId, &JobSpec> = owned.map(|job| (job.id, &*job.spec)).collect();
    let open = engine.held().filter(|held| held.ended.is_none());
    let running: BTreeSet<JobId> = open.map(|held| held.task.job).collect();
    let hosted = engine.hosted().filter(|it| running.contains(&it.job));
    let hosted = hosted.filter_map(|it| Some((it.job, it.spec?)));
    specs.extend(hosted.filter(|(_, spec)| spec.is_published()));
    let specs = specs.into_iter();
    specs.map(|(job, spec)| JobRoutes::of(job, spec)).collect()
}

/// The value of [`Endpoint::publish`]. Older nodes do not normalize paths, so one restricted route closes all of the
/// job's paths on its host.
pub(crate) fn endpoint_names(spec: &JobSpec) -> Vec<Publish> {
    let is_closed = |name: &Publish| {
        let mut routes = spec.routes.iter();
        routes.any(|it| it.name.host == name.host && it.options.restricts_access())
    };
    let plain = spec.publish.iter().map(|name| Publish {
        port: match is_closed(name) {
            true => CLOSED_PORT,
            false => service_port(spec, name.port),
        },
        ..name.clone()
    });
    let routes = spec.routes.iter().filter(|route| !route.is_wildcard());
    let routes = routes.map(|route| Publish {
        host: route.name.host.clone(),
        path: route.name.path.trim_end_matches('/').to_owned(),
        port: CLOSED_PORT,
    });
    plain.chain(routes).collect()
}

/// The entry of [`Endpoint::led`] that makes an older node's Traefik configuration keep the closed names.
pub(crate) fn closed_address(spec: &JobSpec) -> Option<(u16, SocketAddr)> {
    let address = (Ipv4Addr::UNSPECIFIED, CLOSED_PORT).into();
    (!spec.routes.is_empty()).then_some((CLOSED_PORT, address))
}

/// A job's routes, and the nodes that last reported them.
struct Entry {
    routes: Arc<JobRoutes>,
    reporters: BTreeSet<NodeId>,
    /// When the last of those nodes became unreachable.
    lost_at: Option<Instant>,
}

#[derive(Default)]
struct Entries(BTreeMap<JobId, Entry>);

impl Entries {
    /// Replaces the entries with those of the current reports, and keeps the jobs whose reporters are all unreachable.
    fn update(&mut self, now: Instant, reports: &[(NodeId, &EndpointSet)]) {
        let previous = std::mem::take(&mut self.0);
        for (node, report) in reports {
            for routes in &report.routes {
                self.add(*node, routes.job, || routes.clone());
            }
        }
        // Older nodes report names only with their endpoints.
        for (node, report) in reports {
            let sleepers = report.sleepers.iter().map(|it| &it.endpoint);
            let endpoints = report.endpoints.iter().chain(sleepers);
            for Endpoint { task, publish, .. } in endpoints.filter(|it| !it.publish.is_empty()) {
                let routes = publish.iter().cloned().map(Route::from);
                self.add(*node, task.job, || {
                    JobRoutes::new(task.job, routes.collect())
                });
            }
        }
        let reachable: BTreeSet<NodeId> = reports.iter().map(|(node, _)| *node).collect();
        let lost = previous.into_iter();
        let lost = lost.filter(|(_, entry)| entry.reporters.is_disjoint(&reachable));
        for (job, mut entry) in lost.take(MAX_UNREACHABLE) {
            if now < *entry.lost_at.get_or_insert(now) + UNREACHABLE_TTL {
                self.0.entry(job).or_insert(entry);
            }
        }
    }

    fn add(&mut self, node: NodeId, job: JobId, routes: impl FnOnce() -> JobRoutes) {
        let entry = self.0.entry(job).or_insert_with(|| Entry {
            routes: Arc::new(routes()),
            reporters: BTreeSet::new(),
            lost_at: None,
        });
        entry.reporters.insert(node);
    }
}

/// The routes of all jobs in the cluster.
pub struct RouteTable {
    directory: Directory,
    state: Mutex<TableState>,
}

struct TableState {
    changes: Changes,
    entries: Entries,
    /// The result of [`RouteTable::jobs`], and the time at which it is rebuilt even without a change.
    snapshot: Arc<[Arc<JobRoutes>]>,
    expires_at: Instant,
}

impl RouteTable {
    pub fn new(directory: Directory) -> Self {
        let state = Mutex::new(TableState {
            changes: directory.changes(),
            entries: Entries::default(),
            snapshot: Arc::default(),
            expires_at: Instant::now(),
        });
        Self { directory, state }
    }

    /// The jobs that publish a name. The table learns of a job only in a call to this function.
    pub fn jobs(&self) -> Arc<[Arc<JobRoutes>]> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if state.changes.take() || now >= state.expires_at {
            self.directory.read(|all| state.entries.update(now, all));
            let entries = state.entries.0.values();
            state.snapshot = entries.map(|entry| Arc::clone(&entry.routes)).collect();
            state.expires_at = now + UNREACHABLE_TTL / 60;
        }
        Arc::clone(&state.snapshot)
    }
}

impl Directory {
    /// Connects to the service that a job's tasks know as `host`, and wakes it if necessary. `None` if no such service
    /// has a task.
    pub async fn connect_named(
        &self,
        job: &JobRoutes,
        (host, port): (&str, u16),
        timeout: Duration,
    ) -> Option<io::Result<Connection>> {
        let mut queries = job.services_named(host).map(ServiceQuery::from);
        let query = queries.find(|query| self.ports(query).is_some())?;
        let mut wait = Wait::new(self, timeout);
        loop {
            let connected = self.connect(&query, port, None).await;
            if connected.is_ok() {
                return Some(connected);
            }
            let sleepers = self.sleepers(|sleeper| query.wakes(sleeper));
            if wait.next(&sleepers, true).await.is_err() {
                return Some(connected);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::route::PathMatch;

    use super::*;
    use crate::endpoint::tests::endpoint;

    #[test]
    fn older_nodes_cannot_serve_a_host_with_a_restricted_route() {
        let route = |text| Route::parse(text, PathMatch::StartsWith).unwrap();
        let mut spec = JobSpec {
            publish: vec!["a.b=80".parse().unwrap(), "c.d=80".parse().unwrap()],
            routes: vec![route("a.b/admin/=80"), route("c.d/x=80"), route("*.e=80")],
            ..JobSpec::default()
        };
        spec.routes[0].options.allow = vec!["10.0.0.0/8".parse().unwrap()];
        let names = ["a.b=0", "c.d=80", "a.b/admin=0", "c.d/x=0"];
        assert_eq!(endpoint_names(&spec), names.map(|it| it.parse().unwrap()));
    }

    #[test]
    fn routes_outlive_unreachable_nodes_but_not_their_job() {
        let (mut entries, now) = (Entries::default(), Instant::now());
        let (a, b, job) = (NodeId([1; 32]), NodeId([2; 32]), endpoint(0).task.job);
        let (mut owner, mut older, empty) = <(EndpointSet, EndpointSet, EndpointSet)>::default();
        let route = Route::parse("a.b=80", PathMatch::Exact).unwrap();
        owner.routes = vec![JobRoutes::new(job, vec![route])];
        older.endpoints = vec![endpoint(0)];
        older.endpoints[0].publish = vec!["a.b=80".parse().unwrap()];
        entries.update(now, &[(a, &older), (b, &owner)]);
        assert_eq!(*entries.0[&job].routes, owner.routes[0]);
        entries.update(now, &[]);
        assert_eq!(entries.0.len(), 1);
        entries.update(now, &[(b, &empty)]);
        assert!(entries.0.is_empty());

        entries.update(now, &[(a, &older)]);
        entries.update(now, &[(b, &empty)]);
        assert_eq!(entries.0.len(), 1);
        entries.update(now + UNREACHABLE_TTL, &[(b, &empty)]);
        assert!(entries.0.is_empty());
    }
}
