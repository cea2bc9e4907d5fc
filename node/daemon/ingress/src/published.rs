//! Routes requests for published names to ready tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use starling_peer::caller::Caller;
use starling_services::{
    Connection, Endpoint, LocatedEndpoint, Purpose, RouteTable, Sleeper, Stream, Wait, WaitError,
};
use starling_wire::JobId;
use starling_wire::route::{Route, RouteOptions};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Ingress;
use crate::certificates::CertificateDir;
use crate::local::LocalNode;
use crate::reply::Reply;
use crate::routing::{Match, best_matches};
use crate::site::{Connected, Destination, Site};

/// Maximum time that a request waits for a ready task, for example while one is rescheduled.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after the start in which a name may belong to a member that this node has not reached again yet.
const REJOIN_TIME: Duration = Duration::from_secs(3);
/// Time for which a host keeps its certificate after its last route.
const HOST_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of remembered hosts.
const MAX_HOSTS: usize = 10_000;
/// The path prefix of ACME HTTP-01 challenges.
const CHALLENGE: &str = "/.well-known/acme-challenge/";
/// The file that lists the routes, without their options, for the next start.
const ROUTES_FILE: &str = "routes.json";
/// Interval between updates of that file and of the remembered hosts.
const RECORD_INTERVAL: Duration = Duration::from_millis(250);

/// The recently published hosts, with the time each was last seen.
#[derive(Debug, Default)]
pub(crate) struct Hosts(Mutex<BTreeMap<String, Instant>>);

impl Hosts {
    pub(crate) fn all(&self) -> BTreeSet<String> {
        let hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.keys().cloned().collect()
    }

    /// The hosts that still have a route.
    pub(crate) fn current(&self) -> Vec<String> {
        let hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hosts
            .iter()
            .filter(|(_, seen)| seen.elapsed() < 8 * RECORD_INTERVAL)
            .map(|(host, _)| host.clone())
            .collect()
    }

    fn record(&self, now: Instant, routes: &[Route]) {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.retain(|_, seen| *seen + HOST_TTL > now);
        for route in routes.iter().filter(|route| !route.is_wildcard()) {
            if hosts.len() < MAX_HOSTS || hosts.contains_key(&route.name.host) {
                hosts.insert(route.name.host.clone(), now);
            }
        }
    }
}

/// The cluster's published services.
pub(crate) struct Published {
    ingress: Ingress,
    local: LocalNode,
    table: RouteTable,
    dir: CertificateDir,
    /// The routes before the daemon started. They apply until `rejoined_at`.
    previous: Vec<Route>,
    rejoined_at: Instant,
}

impl Published {
    pub(crate) fn new(ingress: Ingress, local: LocalNode, dir: CertificateDir) -> Self {
        let previous = dir.read(ROUTES_FILE);
        let previous = previous.and_then(|text| serde_json::from_str(&text).ok());
        Self {
            ingress,
            table: RouteTable::new(local.services.clone()),
            local,
            dir,
            previous: previous.unwrap_or_default(),
            rejoined_at: Instant::now() + REJOIN_TIME,
        }
    }

    /// Keeps the table, the hosts and the routes file current while there are no requests. Never returns.
    pub(crate) async fn record(&self) {
        let mut stored = self.previous.clone();
        loop {
            let (jobs, now) = (self.table.jobs(), Instant::now());
            let routes = jobs.iter().flat_map(|job| &job.routes).map(|route| {
                let mut bare = Route::from(route.name.clone());
                bare.path_match = route.path_match;
                bare
            });
            let routes: Vec<Route> = routes.collect();
            self.ingress.hosts().record(now, &routes);
            if routes != stored && now >= self.rejoined_at {
                let text = serde_json::to_string(&routes).unwrap_or_default();
                let dir = self.dir.clone();
                let write = tokio::task::spawn_blocking(move || dir.write(ROUTES_FILE, &text));
                if let Ok(Err(error)) = write.await {
                    tracing::warn!(%error, "cannot store the published names");
                }
                stored = routes;
            }
            sleep(RECORD_INTERVAL).await;
        }
    }

    /// The best routes for a request. Shortly after the start, waits for a route that is still missing.
    async fn matches(&self, host: &str, path: &str) -> Vec<Match> {
        let services = &self.local.services;
        services.settle().await;
        let mut wait = Wait::new(services, REJOIN_TIME);
        loop {
            let matches = best_matches(&self.table.jobs(), host, path);
            let is_complete = |best: &Match| {
                let previous = self.previous.iter();
                let mut previous = previous.filter(|it| it.covers_host(host) && it.covers(path));
                previous.all(|it| it.precedence() <= best.route().precedence())
            };
            if Instant::now() >= self.rejoined_at || matches.first().is_some_and(is_complete) {
                return matches;
            }
            // The next iteration checks the deadline.
            let _ = timeout_at(self.rejoined_at, wait.next(&[], false)).await;
        }
    }

    /// The ready tasks that can serve a request, each with its port, and the services with `sleep_after` that could.
    /// Only routes with these options count, so that no task receives a request that its own route has not admitted.
    fn targets(
        &self,
        (host, path): (&str, &str),
        options: &RouteOptions,
    ) -> (Vec<(LocatedEndpoint, u16)>, Vec<Sleeper>) {
        let matches = best_matches(&self.table.jobs(), host, path).into_iter();
        let matches = matches.filter(|it| it.route().options == *options);
        let matches = matches.filter(|it| !it.is_ambiguous(host, path));
        let ports = matches.map(|it| (it.job.job, it.route().name.port));
        let ports: BTreeMap<JobId, u16> = ports.collect();
        let port = |task: &Endpoint| ports.get(&task.task.job).copied();
        let services = &self.local.services;
        let tasks = services.endpoints(|task| port(task).is_some()).into_iter();
        let tasks = tasks.filter_map(|it| port(&it.endpoint).map(|port| (it, port)));
        let sleepers = services.sleepers(|it| port(&it.endpoint).is_some());
        (tasks.collect(), sleepers)
    }
}

impl Site for Published {
    type Stream = Stream;
    type Named = Connection;

    async fn route(&self, host: &str, path: &str) -> Option<Match> {
        let mut matches = self.matches(host, path).await;
        let options = &matches.first()?.route().options;
        if matches.iter().all(|it| it.route().options == *options) {
            return matches.pop();
        }
        // The jobs disagree, for example during an update that adds a password.
        matches.into_iter().max_by_key(|it| {
            let options = &it.route().options;
            let (tasks, sleepers) = self.targets((host, path), options);
            let is_available = !tasks.is_empty() || !sleepers.is_empty();
            (is_available, options.restricts_access())
        })
    }

    async fn connect(
        &self,
        destination: Destination<'_>,
        caller: Caller,
    ) -> Result<Connected<Stream>, Reply> {
        let Destination { host, path, .. } = destination;
        let (services, route) = (&self.local.services, destination.matched.route());
        let mut wait = Wait::new(services, READY_TIMEOUT);
        loop {
            // If the route was removed meanwhile, the request must not go to a job with a shorter path.
            let best = best_matches(&self.table.jobs(), host, path).pop();
            let (tasks, mut sleepers) = match best.map(|it| it.route().precedence()) {
                Some(precedence) if precedence >= route.precedence() => {
                    self.targets((host, path), &route.options)
                }
                _ => Default::default(),
            };
            let is_health_path = |task: &Endpoint| {
                let target = destination.safe_target;
                target.is_some_and(|target| task.is_health_path(target))
            };
            let is_health_check = sleepers.iter().any(|it| is_health_path(&it.endpoint));
            let had_tasks = !tasks.is_empty();
            if had_tasks {
                let (prefer, idle) = (destination.prefer, |backend| destination.idle(backend));
                let purpose = match tasks.iter().all(|(it, _)| it.endpoint.times(host, path)) {
                    _ if is_health_check => Purpose::HealthCheck,
                    true => Purpose::Request,
                    false => Purpose::UntimedRequest,
                };
                match services
                    .connect_client(tasks, prefer, caller, purpose, idle)
                    .await
                {
                    Ok((connection, pending)) => {
                        let (channel, counted) = connection.into_parts();
                        return Ok(Connected {
                            channel,
                            counted: Some(counted),
                            pending,
                        });
                    }
                    Err(error) => {
                        tracing::debug!(host, %error, "cannot connect to a published service");
                    }
                }
            }
            if is_health_check {
                if sleepers.iter().any(|sleeper| sleeper.is_asleep) {
                    return Err(Reply::Asleep);
                }
                sleepers.clear();
            }
            let waited = wait.next(&sleepers, had_tasks).await;
            waited.map_err(|error| match error {
                WaitError::NotReady if had_tasks => StatusCode::BAD_GATEWAY.into(),
                WaitError::NotReady => StatusCode::SERVICE_UNAVAILABLE.into(),
                WaitError::NotWoken => Reply::NotWoken,
                WaitError::QueueFull => Reply::QueueFull,
            })?;
        }
    }

    async fn connect_named(
        &self,
        matched: &Match,
        address: (&str, u16),
    ) -> Option<io::Result<Connection>> {
        let services = &self.local.services;
        let connected = services.connect_named(&matched.job, address, READY_TIMEOUT);
        connected.await
    }

    async fn challenge(&self, path: &str) -> Option<String> {
        let token = path.strip_prefix(CHALLENGE)?;
        self.ingress.challenge(&self.local, token).await
    }

    fn has_certificate(&self, host: &str) -> bool {
        self.ingress.certificates().find(host).is_some()
    }

    fn count(&self, status: StatusCode) {
        self.ingress.count(status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::tests::route;

    #[test]
    fn a_host_is_remembered_after_its_last_route() {
        let (hosts, begin) = (Hosts::default(), Instant::now());
        hosts.record(begin, &["a.b/x=1", "c.d=1", "*.e=1"].map(route));
        hosts.record(begin + HOST_TTL - READY_TIMEOUT, &[route("c.d=1")]);
        assert_eq!(Vec::from_iter(hosts.all()), ["a.b", "c.d"]);
        hosts.record(begin + HOST_TTL, &[]);
        assert_eq!(Vec::from_iter(hosts.all()), ["c.d"]);
    }
}
