//! Routes requests for published names to ready tasks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::StatusCode;
use starling_peer::caller::Caller;
use starling_sorted::Order as _;
use starling_wire::route::RouteOptions;
use tokio::time::timeout;

use crate::connection::{Connection, Reusable, Stream};
use crate::endpoint::{Endpoint, ServiceQuery, Sleeper};
use crate::http::certificates::Certificates;
use crate::http::reply::Reply;
use crate::http::routing::Match;
use crate::http::site::{Connected, Destination, Site};
use crate::meters::{Counted, Purpose};
use crate::protocol::{Answer, Question};
use crate::router::{Router, State, Target};
use crate::wait::{Wait, WaitError};

/// Maximum time that a request waits for its route or for a ready task, for example while one is rescheduled.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// The path prefix of ACME HTTP-01 challenges.
const CHALLENGE: &str = "/.well-known/acme-challenge/";
/// Maximum length of a challenge's token.
const MAX_TOKEN: usize = 256;

/// The cluster's published services.
#[derive(Clone)]
pub(crate) struct Published {
    pub(crate) router: Arc<Router>,
    pub(crate) certificates: Arc<Certificates>,
    /// The responses in each status class.
    pub(crate) answers: Arc<[AtomicU64; 5]>,
}

/// The best routes for a request. `None` if a better one may still be missing.
fn complete_matches(state: &State, host: &str, path: &str) -> Option<Vec<Match>> {
    let table = state.routes.as_ref()?;
    let matches = table.best_matches(host, path);
    (!table.expects_better(host, path, matches.first())).then_some(matches)
}

/// The ready tasks that can serve a request, each with its port, and the services with `sleep_after` that could. Only
/// routes with these options count, so that no task receives a request that its own route has not admitted.
fn targets(
    state: &State,
    matches: &[Match],
    (host, path): (&str, &str),
    options: &RouteOptions,
) -> (Vec<Target>, Vec<Sleeper>) {
    let (mut tasks, mut sleepers, mut last) = (Vec::new(), Vec::new(), None);
    // Of a job's routes with the same name, the last one applies.
    for matched in matches.iter().rev() {
        let (job, route) = (matched.job.job, matched.route());
        let is_admitted = std::ptr::eq(&route.options, options)
            || route.options == *options && !matched.is_ambiguous(host, path);
        if is_admitted
            && last.replace(job) != Some(job)
            && let Some(job) = state.view.job(job)
        {
            tasks.extend(job.ready.iter().map(|it| (Arc::clone(it), route.name.port)));
            sleepers.extend_from_slice(&job.sleepers);
        }
    }
    (tasks, sleepers)
}

impl Published {
    /// Waits while the daemon learns the routes after its start.
    async fn await_matches(&self, host: &str, path: &str) -> Result<Vec<Match>, Reply> {
        let (mut states, mut matches) = (self.router.states.subscribe(), None);
        let complete = states.wait_for(|state| {
            matches = complete_matches(state, host, path);
            matches.is_some()
        });
        drop(timeout(READY_TIMEOUT, complete).await);
        matches.ok_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into())
    }

    fn targets(
        &self,
        Destination {
            host,
            path,
            matched,
            ..
        }: Destination<'_>,
    ) -> (Vec<Target>, Vec<Sleeper>) {
        let (state, route) = (self.router.states.borrow(), matched.route());
        let matches = state
            .routes
            .as_ref()
            .map(|it| it.best_matches(host, path))
            .unwrap_or_default();
        // If the route was removed meanwhile, the request must not go to a job with a shorter path.
        match matches
            .first()
            .is_some_and(|it| it.route().precedence() >= route.precedence())
        {
            true => targets(&state, &matches, (host, path), &route.options),
            false => Default::default(),
        }
    }
}

impl Site for Published {
    type Stream = Stream;

    async fn route(&self, host: &str, path: &str) -> Result<Match, Reply> {
        let known = complete_matches(&self.router.states.borrow(), host, path);
        let mut matches = match known {
            Some(matches) => matches,
            None => Box::pin(self.await_matches(host, path)).await?,
        };
        if matches
            .windows(2)
            .any(|pair| pair[0].route().options != pair[1].route().options)
        {
            // The jobs disagree, for example during an update that adds a password.
            let (state, all) = (self.router.state(), matches.clone());
            matches.order_by_key(|it| {
                let options = &it.route().options;
                let (tasks, sleepers) = targets(&state, &all, (host, path), &options.clone());
                (
                    !tasks.is_empty() || !sleepers.is_empty(),
                    options.restricts_access(),
                )
            });
        }
        matches.pop().ok_or_else(|| StatusCode::NOT_FOUND.into())
    }

    async fn connect(
        &self,
        destination: Destination<'_>,
        caller: Caller,
    ) -> Result<Connected<Stream>, Reply> {
        let Destination {
            host, path, prefer, ..
        } = destination;
        let mut wait = Wait::new(&self.router, READY_TIMEOUT);
        loop {
            let (tasks, mut sleepers) = self.targets(destination);
            let is_health_path = |task: &Endpoint| {
                let target = destination.safe_target;
                target.is_some_and(|target| task.is_health_path(target))
            };
            let is_health_check = sleepers.iter().any(|it| is_health_path(&it.endpoint));
            let had_tasks = !tasks.is_empty();
            if had_tasks {
                let idle = |backend| destination.idle(backend).map(Reusable::Idle);
                let purpose = match tasks.iter().all(|(it, _)| it.endpoint.times(host, path)) {
                    _ if is_health_check => Purpose::HealthCheck,
                    true => Purpose::Request,
                    false => Purpose::UntimedRequest,
                };
                match self
                    .router
                    .connect_to(tasks, prefer, Some(caller), purpose, idle)
                    .await
                {
                    Ok(Connection {
                        channel,
                        counted,
                        pending,
                        peer,
                    }) => {
                        let counted = Some(counted);
                        return Ok(Connected {
                            channel,
                            counted,
                            pending,
                            peer,
                        });
                    }
                    Err(error) => {
                        tracing::debug!(host, %error, "cannot connect to a published service")
                    }
                }
            }
            if is_health_check {
                if sleepers.iter().any(|sleeper| sleeper.is_asleep) {
                    return Err(Reply::Asleep);
                }
                sleepers.clear();
            }
            let waited = Box::pin(wait.next(&sleepers, had_tasks)).await;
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
        (host, port): (&str, u16),
    ) -> Option<io::Result<(Stream, Counted)>> {
        let mut queries = matched.job.services_named(host).map(ServiceQuery::from);
        let query = queries.find(|query| self.router.state().view.ports(query).is_some())?;
        let connected = self
            .router
            .connect((&query, port), None, READY_TIMEOUT)
            .await;
        Some(connected.map(|it| (it.channel, it.counted)))
    }

    async fn challenge(&self, path: &str) -> Option<String> {
        let token = path
            .strip_prefix(CHALLENGE)
            .filter(|it| it.len() <= MAX_TOKEN)?;
        match Box::pin(
            self.router
                .daemon
                .ask(Question::Challenge(token.to_owned())),
        )
        .await
        {
            Ok((Answer::Challenge(answer), _)) => Some(answer),
            _ => None,
        }
    }

    fn has_certificate(&self, host: &str) -> bool {
        self.certificates.has(host)
    }

    fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, self.answers.len());
        self.answers[class - 1].fetch_add(1, Ordering::Relaxed);
    }
}
