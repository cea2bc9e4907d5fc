//! Gives the proxy the routes of the published names, and remembers their hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use starling_proxy::protocol::Routes;
use starling_services::{Directory, RouteTable};
use starling_sorted::SortedMap;
use starling_wire::route::Route;
use tokio::time::{Instant, timeout_at};

use crate::certificates::CertificateDir;

/// Time after the start in which a name may belong to a member that this node has not reached again yet.
const REJOIN_TIME: Duration = Duration::from_secs(3);
/// Time for which a host keeps its certificate after its last route.
const HOST_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of remembered hosts.
const MAX_HOSTS: usize = 10_000;
/// The file that lists the routes, without their options, for the next start.
const ROUTES_FILE: &str = "routes.json";

/// The recently published hosts, each with the time at which it lost its last route.
#[derive(Debug, Default)]
pub(crate) struct Hosts(Mutex<SortedMap<String, Option<Instant>>>);

impl Hosts {
    pub(crate) fn all(&self) -> BTreeSet<String> {
        let hosts = self.0.lock();
        hosts.keys().cloned().collect()
    }

    /// The hosts that still have a route.
    pub(crate) fn current(&self) -> Vec<String> {
        let hosts = self.0.lock();
        let current = hosts.iter().filter(|(_, lost_at)| lost_at.is_none());
        current.map(|(host, _)| host.clone()).collect()
    }

    fn record(&self, now: Instant, routes: &[Route]) {
        let mut hosts = self.0.lock();
        hosts.retain(|_, lost_at| *lost_at.get_or_insert(now) + HOST_TTL > now);
        for route in routes.iter().filter(|route| !route.is_wildcard()) {
            if hosts.len() < MAX_HOSTS || hosts.contains_key(&route.name.host) {
                hosts.insert(route.name.host.clone(), None);
            }
        }
    }
}

/// Keeps the proxy's routes, the hosts and the routes file current. Never returns.
pub(crate) async fn publish(hosts: &Hosts, services: &Directory, dir: &CertificateDir) {
    let stored = dir
        .read(ROUTES_FILE)
        .and_then(|text| serde_json::from_str(&text).ok());
    let mut stored: Vec<Route> = stored.unwrap_or_default();
    let (mut table, rejoined_at) = (
        RouteTable::new(services.clone()),
        Instant::now() + REJOIN_TIME,
    );
    services.settle().await;
    loop {
        let (jobs, now) = (table.jobs(), Instant::now());
        let routes = jobs.iter().flat_map(|job| &job.routes).map(|route| {
            let mut bare = Route::from(route.name.clone());
            bare.path_match = route.path_match;
            bare
        });
        let routes: Vec<Route> = routes.collect();
        hosts.record(now, &routes);
        let expected = if now < rejoined_at {
            stored.clone()
        } else {
            Vec::new()
        };
        services.proxy().set_routes(Routes { jobs, expected });
        if now < rejoined_at {
            let _ = timeout_at(rejoined_at, table.changed()).await;
            continue;
        }
        if routes != stored {
            let (text, dir) = (
                serde_json::to_string(&routes).unwrap_or_default(),
                dir.clone(),
            );
            let write = starling_spawn::spawn_blocking(move || dir.write(ROUTES_FILE, &text));
            if let Ok(Err(error)) = write.await {
                tracing::warn!(%error, "cannot store the published names");
            }
            stored = routes;
        }
        table.changed().await;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_remembered_after_its_last_route() {
        let route =
            |text: &str| Route::parse(text, starling_wire::route::PathMatch::Prefix).unwrap();
        let (hosts, begin) = (Hosts::default(), Instant::now());
        hosts.record(begin, &["a.b/x=1", "c.d=1", "*.e=1"].map(route));
        hosts.record(begin, &[route("c.d=1")]);
        assert_eq!(hosts.current(), ["c.d"]);
        hosts.record(begin + HOST_TTL / 2, &[route("c.d=1")]);
        assert_eq!(Vec::from_iter(hosts.all()), ["a.b", "c.d"]);
        hosts.record(begin + HOST_TTL, &[]);
        assert_eq!(Vec::from_iter(hosts.all()), ["c.d"]);
    }
}
