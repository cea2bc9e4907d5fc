//! Routes requests for published names to ready tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use hyper::{Response, StatusCode};
use starling_core::caller::Caller;
use starling_services::{
    Connection, Endpoint, LocatedEndpoint, PendingRequest, Sleeper, Wait, WaitError,
};
use starling_wire::Publish;
use tokio::time::{Instant, timeout_at};

use crate::local::LocalNode;
use crate::reply::Reply;
use crate::site::{Route, Site};
use crate::{Ingress, reply};

/// Maximum time that a request waits for a ready task, for example while one is rescheduled.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after the start in which an unknown name may belong to a member that this node has not reached again yet.
const REJOIN_TIME: Duration = Duration::from_secs(3);
/// Time for which a name is remembered after its last ready task.
const NAME_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of remembered names.
const MAX_NAMES: usize = 10_000;
/// The path prefix of ACME HTTP-01 challenges.
const CHALLENGE: &str = "/.well-known/acme-challenge/";

/// The recently published names, with the time each was last seen.
#[derive(Debug, Default)]
pub(crate) struct Names(Mutex<BTreeMap<Publish, Instant>>);

impl Names {
    /// Records the currently published names, and returns the hosts of all remembered names.
    pub(crate) fn see(
        &self,
        now: Instant,
        names: impl Iterator<Item = Publish>,
    ) -> BTreeSet<String> {
        names.for_each(|name| self.note(now, name));
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, seen| *seen + NAME_TTL > now);
        known.keys().map(|name| name.host.clone()).collect()
    }

    fn note(&self, now: Instant, name: Publish) {
        // The port may differ from job to job.
        let name = Publish { port: 0, ..name };
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() < MAX_NAMES || known.contains_key(&name) {
            known.insert(name, now);
        }
    }

    /// Whether a remembered name matches this host and path.
    fn cover(&self, host: &str, path: &str) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut names = known.keys();
        names.any(|name| name.host == host && name.covers(path))
    }
}

/// The name that matches a request, preferring the longest path.
fn best_match<'a>(names: &'a [Publish], host: &str, path: &str) -> Option<&'a Publish> {
    let names = names.iter();
    let mine = names.filter(|name| name.host == host && name.covers(path));
    mine.max_by_key(|name| name.path.len())
}

/// The cluster's published services.
pub(crate) struct Published {
    ingress: Ingress,
    local: LocalNode,
    started: Instant,
}

impl Published {
    pub(crate) fn new(ingress: Ingress, local: LocalNode) -> Self {
        let started = Instant::now();
        Self {
            ingress,
            local,
            started,
        }
    }

    /// The ready tasks that can serve a request, each with its port, and the services with `sleep_after` that could.
    fn targets(&self, route: Route<'_>) -> (Vec<(LocatedEndpoint, u16)>, Vec<Sleeper>) {
        let services = &self.local.services;
        let name = |task: &Endpoint| {
            let name = best_match(&task.publish, route.host, route.path)?;
            Some((name.path.len(), name.port))
        };
        let length = |task: &Endpoint| name(task).map(|(length, _)| length);
        let tasks = services.endpoints(|task| name(task).is_some());
        let mut sleepers = services.sleepers(|it| name(&it.endpoint).is_some());
        let all = tasks.iter().map(|it| &it.endpoint);
        let all = all.chain(sleepers.iter().map(|it| &it.endpoint));
        let best = all.max_by_key(|task| length(task));
        let best = best.and_then(|task| best_match(&task.publish, route.host, route.path));
        if let Some(best) = best {
            self.ingress.names().note(Instant::now(), best.clone());
        }
        let longest = best.map(|name| name.path.len());
        sleepers.retain(|it| length(&it.endpoint) == longest);
        let tasks = tasks.into_iter().filter_map(|located| {
            let (length, port) = name(&located.endpoint)?;
            (Some(length) == longest).then_some((located, port))
        });
        (tasks.collect(), sleepers)
    }
}

impl Site for Published {
    type Stream = Connection;

    async fn connect(
        &self,
        route: Route<'_>,
        caller: Caller,
    ) -> Result<(Connection, Option<PendingRequest>), Reply> {
        let (services, host) = (&self.local.services, route.host);
        // A node that has just started does not know the names yet.
        services.settle().await;
        let mut wait = Wait::new(services, READY_TIMEOUT);
        loop {
            let (tasks, mut sleepers) = self.targets(route);
            let is_health_path = |task: &Endpoint| {
                let target = route.safe_target;
                target.is_some_and(|target| task.is_health_path(target))
            };
            let is_health_check = sleepers.iter().any(|it| is_health_path(&it.endpoint));
            let had_tasks = !tasks.is_empty();
            if had_tasks {
                match services
                    .connect_client(tasks, route.prefer, caller, is_health_check)
                    .await
                {
                    Ok(connected) => return Ok(connected),
                    Err(error) => {
                        tracing::debug!(host, %error, "cannot connect to a published service");
                    }
                }
            } else if sleepers.is_empty() && !self.ingress.names().cover(host, route.path) {
                let rejoined = self.started + REJOIN_TIME;
                match timeout_at(rejoined, wait.next(&[], false)).await {
                    Ok(Ok(())) if Instant::now() < rejoined => continue,
                    _ => return Err(StatusCode::NOT_FOUND.into()),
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

    async fn intercept(&self, host: &str, path: &str) -> Option<Response<Body>> {
        if let Some(token) = path.strip_prefix(CHALLENGE)
            && let Some(answer) = self.ingress.challenge(&self.local, token).await
        {
            return Some(reply::text(answer));
        }
        self.ingress.certificates().find(host)?;
        let port = match self.ingress.secure_port() {
            443 => String::new(),
            port => format!(":{port}"),
        };
        Some(reply::redirect(&format!("https://{host}{port}{path}")))
    }

    fn count(&self, status: StatusCode) {
        self.ingress.count(status);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn names(texts: &[&str]) -> Vec<Publish> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn the_longest_matching_path_wins() {
        let names = names(&["a.b=1", "a.b/api=2", "a.b/api/v2=3", "c.d/x=4"]);
        let port = |host, path| best_match(&names, host, path).map(|name| name.port);
        assert_eq!(port("a.b", "/"), Some(1));
        assert_eq!(port("a.b", "/apis"), Some(1));
        assert_eq!(port("a.b", "/api/v1"), Some(2));
        assert_eq!(port("a.b", "/api/v2/x"), Some(3));
        assert_eq!((port("c.d", "/"), port("e.f", "/")), (None, None));
    }

    #[test]
    fn a_name_is_remembered_after_its_last_task() {
        let (known, begin) = (Names::default(), Instant::now());
        let hosts = known.see(begin, names(&["a.b/x=1", "c.d=1"]).into_iter());
        assert_eq!(hosts.into_iter().collect::<Vec<_>>(), ["a.b", "c.d"]);
        assert!(known.cover("a.b", "/x/y") && !known.cover("a.b", "/"));
        let late = begin + NAME_TTL;
        assert!(
            known
                .see(late - READY_TIMEOUT, names(&["c.d=1"]).into_iter())
                .len()
                == 2
        );
        assert!(known.see(late, std::iter::empty()).len() == 1 && !known.cover("a.b", "/x"));
    }
}
