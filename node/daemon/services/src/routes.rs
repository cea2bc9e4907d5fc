//! The routes that jobs publish, whether or not their tasks are ready.
//!
//! The owners and the hosts of a job report its routes. They may contain credentials, so a worker without the ingress grant
//! gets only [`Endpoint::publish`], where a name that it cannot serve correctly has [`CLOSED_PORT`].

use std::sync::Arc;
use std::time::Duration;

use starling_engine::{Engine, JobState};
use starling_exec::shared_networks;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::route::Route;
use starling_wire::{JobId, JobSpec, NodeId, Publish};
use tokio::time::{Instant, timeout};

use crate::directory::{Changes, Directory};
use crate::endpoint::{Endpoint, EndpointSet, JobRoutes};
use crate::local::service_port;

/// A port that no task has. An ingress responds with 502 instead of choosing another job's shorter path.
const CLOSED_PORT: u16 = 0;
/// Time for which a job keeps its routes after all nodes that reported them have become unreachable.
const UNREACHABLE_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of jobs that keep their routes in that way.
const MAX_UNREACHABLE: usize = 10_000;

fn routes_of(job: JobId, spec: &JobSpec) -> JobRoutes {
    let plain = spec.publish.iter().cloned().map(Route::from);
    let mut routes: Vec<Route> = plain.chain(spec.routes.iter().cloned()).collect();
    for route in &mut routes {
        route.name.port = service_port(spec, route.name.port);
    }
    let networks = spec.container.iter().map(|it| shared_networks(&it.runtime));
    JobRoutes {
        job,
        routes,
        project: spec.project.clone(),
        networks: networks.flat_map(SortedMap::into_keys).collect(),
    }
}

/// The routes of the jobs that this node owns or runs.
pub(crate) fn read(engine: &Engine) -> Vec<JobRoutes> {
    let owned = engine.jobs().filter(|job| job.state == JobState::Active);
    let owned = owned.filter(|job| job.spec.schedule.is_none() && job.spec.is_published());
    let mut specs: SortedMap<JobId, &JobSpec> = owned.map(|job| (job.id, &*job.spec)).collect();
    let open = engine.held().filter(|held| held.ended.is_none());
    let running: SortedSet<JobId> = open.map(|held| held.task.job).collect();
    let hosted = engine.hosted().filter(|it| running.contains(&it.job));
    let hosted = hosted.filter_map(|it| Some((it.job, it.spec?)));
    specs.extend(hosted.filter(|(_, spec)| spec.is_published()));
    let specs = specs.into_iter();
    specs.map(|(job, spec)| routes_of(job, spec)).collect()
}

/// The value of [`Endpoint::publish`]. It has no options, so one restricted route closes all of the job's paths on its host.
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

/// A job's routes, and the nodes that last reported them.
struct Entry {
    routes: Arc<JobRoutes>,
    reporters: SortedSet<NodeId>,
    /// When the last of those nodes became unreachable.
    lost_at: Option<Instant>,
}

#[derive(Default)]
struct Entries(SortedMap<JobId, Entry>);

impl Entries {
    /// Replaces the entries with those of the current reports, and keeps the jobs whose reporters are all unreachable.
    fn update(&mut self, now: Instant, reports: &[(NodeId, &EndpointSet)]) {
        let previous = std::mem::take(&mut self.0);
        for (node, report) in reports {
            for routes in &report.routes {
                self.add(*node, routes.job, || routes.clone());
            }
        }
        // A worker without the ingress grant learns names only from the endpoints.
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
        let reachable: SortedSet<NodeId> = reports.iter().map(|(node, _)| *node).collect();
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
            reporters: SortedSet::new(),
            lost_at: None,
        });
        entry.reporters.insert(node);
    }
}

/// The routes of all jobs in the cluster.
pub struct RouteTable {
    directory: Directory,
    changes: Changes,
    entries: Entries,
}

impl RouteTable {
    pub fn new(directory: Directory) -> Self {
        Self {
            changes: directory.changes(),
            entries: Entries::default(),
            directory,
        }
    }

    /// The jobs that publish a name. The table learns of a job only in a call to this function.
    pub fn jobs(&mut self) -> Vec<Arc<JobRoutes>> {
        let view = self.directory.view();
        let reports = Vec::from_iter(view.reports().iter().map(|(node, it)| (*node, &**it)));
        self.entries.update(Instant::now(), &reports);
        self.entries
            .0
            .values()
            .map(|entry| Arc::clone(&entry.routes))
            .collect()
    }

    /// Waits until the jobs may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        let _ = timeout(UNREACHABLE_TTL / 60, self.changes.next()).await;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::route::PathMatch;

    use super::*;
    use crate::local::tests::endpoint;

    #[test]
    fn the_names_of_an_endpoint_close_a_host_with_a_restricted_route() {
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
        let (mut owner, mut bare, empty) = <(EndpointSet, EndpointSet, EndpointSet)>::default();
        let route = Route::parse("a.b=80", PathMatch::Exact).unwrap();
        owner.routes = vec![JobRoutes::new(job, vec![route])];
        bare.endpoints = vec![endpoint(0)];
        bare.endpoints[0].publish = vec!["a.b=80".parse().unwrap()];
        entries.update(now, &[(a, &bare), (b, &owner)]);
        assert_eq!(*entries.0[&job].routes, owner.routes[0]);
        entries.update(now, &[]);
        assert_eq!(entries.0.len(), 1);
        entries.update(now, &[(b, &empty)]);
        assert!(entries.0.is_empty());

        entries.update(now, &[(a, &bare)]);
        entries.update(now, &[(b, &empty)]);
        assert_eq!(entries.0.len(), 1);
        entries.update(now + UNREACHABLE_TTL, &[(b, &empty)]);
        assert!(entries.0.is_empty());
    }
}
