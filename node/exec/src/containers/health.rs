//! What the checks of a container say. The engine runs them; here its word is followed.

use std::collections::HashMap;
use std::pin::Pin;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{
    self, ContainerState, EventMessage, HealthConfig, HealthStatusEnum as Status,
};
use bollard::query_parameters::EventsOptions;
use futures::{Stream, StreamExt, stream};
use starling_wire::{Health, HealthCheck};
use tokio::time::{Instant, sleep};

use super::engine::Engine;
use super::exits::state_of;

/// How long after the first look the next one is, whatever the engine tells: what changed before it was
/// listened to is seen then. After that it is looked so often.
const LOOK: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The number of failed checks that make a container unhealthy by default.
const DEFAULT_RETRIES: i64 = 3;

/// The longest reason, in characters: it must fit into a note.
const MAX_REASON: usize = 160;

/// The engine's words about what happens to a container.
type Events<'a> = Pin<Box<dyn Stream<Item = Result<EventMessage, Error>> + Send + 'a>>;

/// What checks say, with the reason if that is bad.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct News {
    pub(super) health: Health,
    pub(super) reason: String,
}

/// A check as the engine is told of it.
pub(super) fn config(check: &HealthCheck) -> HealthConfig {
    let nanos = |millis: u32| (millis > 0).then(|| i64::from(millis) * 1_000_000);
    HealthConfig {
        test: (!check.test.is_empty()).then(|| check.test.clone()),
        interval: nanos(check.interval_ms),
        timeout: nanos(check.timeout_ms),
        retries: (check.retries > 0).then(|| check.retries.into()),
        start_period: nanos(check.start_period_ms),
        start_interval: nanos(check.start_interval_ms),
    }
}

/// What is new about a container's health, beginning with what `state` says if that is known; ends when
/// there is nothing to follow.
pub(super) fn follow<'a>(
    engine: &'a Engine,
    name: &'a str,
    state: Option<ContainerState>,
) -> impl Stream<Item = News> + Send + 'a {
    // No second connection for what is not checked.
    let checked = state.as_ref().is_none_or(is_checked);
    let following = Following {
        engine,
        name,
        events: checked.then(|| listen(engine, name)),
        first: state.as_ref().and_then(news),
        last: None,
        since: Instant::now(),
    };
    stream::unfold(following, |mut following| async {
        let news = following.next().await?;
        Some((news, following))
    })
    .fuse()
}

struct Following<'a> {
    engine: &'a Engine,
    name: &'a str,
    events: Option<Events<'a>>,
    first: Option<News>,
    last: Option<Health>,
    since: Instant,
}

impl Following<'_> {
    async fn next(&mut self) -> Option<News> {
        let mut pause = LOOK.1;
        let first = self.first.take();
        if let Some(first) = first.filter(|first| first.health != Health::Unhealthy) {
            self.last = Some(first.health);
            return Some(first);
        }
        if matches!(self.last, None | Some(Health::Starting)) {
            pause = LOOK.0;
        }
        loop {
            let events = self.events.as_mut()?;
            let broken = tokio::select! {
                event = events.next() => !matches!(event, Some(Ok(_))),
                () = sleep(pause) => false,
            };
            pause = LOOK.1;
            if broken {
                sleep(LOOK.0).await;
                self.events = Some(listen(self.engine, self.name));
            }
            // Whoever waits for its end sees why nothing is said.
            let Ok(state) = state_of(self.engine, self.name).await else {
                continue;
            };
            if !is_checked(&state) {
                return None;
            }
            let Some(news) = news(&state).filter(|news| Some(news.health) != self.last) else {
                continue;
            };
            if news.health == Health::Unhealthy && !self.has_failed(&state).await {
                pause = LOOK.0;
                continue;
            }
            self.last = Some(news.health);
            return Some(news);
        }
    }

    async fn has_failed(&mut self, state: &ContainerState) -> bool {
        let container = self.engine.docker.inspect_container(self.name, None).await;
        let check = container
            .ok()
            .and_then(|container| container.config?.healthcheck);
        let starting_for = (self.last == Some(Health::Starting)).then(|| self.since.elapsed());
        check.is_none_or(|check| has_failed(state, &check, starting_for))
    }
}

/// Whether the failures of a container that the engine calls unhealthy justify that. After a pause, Docker reports a
/// single failure as unhealthy, and no longer applies the start period.
fn has_failed(
    state: &ContainerState,
    check: &HealthConfig,
    starting_for: Option<Duration>,
) -> bool {
    let retries = check.retries.filter(|retries| *retries > 0);
    let failures = state
        .health
        .as_ref()
        .and_then(|health| health.failing_streak);
    let start_period = check.start_period.and_then(|nanos| nanos.try_into().ok());
    let start_period = Duration::from_nanos(start_period.unwrap_or(0));
    failures.is_none_or(|failures| failures >= retries.unwrap_or(DEFAULT_RETRIES))
        && starting_for.is_none_or(|elapsed| elapsed >= start_period)
}

fn listen<'a>(engine: &'a Engine, name: &str) -> Events<'a> {
    let filters = [
        ("type", "container"),
        ("container", name),
        ("event", "health_status"),
    ];
    let filters = filters.map(|(key, value)| (key.to_owned(), vec![value.to_owned()]));
    let options = EventsOptions {
        filters: Some(HashMap::from(filters)),
        ..EventsOptions::default()
    };
    Box::pin(engine.docker.events(Some(options)))
}

fn is_checked(state: &ContainerState) -> bool {
    let status = state.health.as_ref().and_then(|health| health.status);
    !matches!(status, None | Some(Status::NONE | Status::EMPTY))
}

/// What a container's state says of its health; none if its checks say nothing. Engines call each container
/// unhealthy whose checks are not carried out any more, since it has ended or is paused, and until the next
/// check after a pause: then none of them has failed.
fn news(state: &ContainerState) -> Option<News> {
    if state.running != Some(true) || state.paused == Some(true) {
        return None;
    }
    let health = state.health.as_ref()?;
    let (status, reason) = match health.status? {
        Status::STARTING => (Health::Starting, String::new()),
        Status::HEALTHY => (Health::Healthy, String::new()),
        Status::UNHEALTHY if health.failing_streak == Some(0) => return None,
        Status::UNHEALTHY => (Health::Unhealthy, reason(health)),
        Status::NONE | Status::EMPTY => return None,
    };
    Some(News {
        health: status,
        reason,
    })
}

/// Why a container is unhealthy: its last check's exit code and words.
fn reason(health: &models::Health) -> String {
    let last = health.log.as_ref().and_then(|log| log.last());
    let Some(last) = last else {
        return "unhealthy".to_owned();
    };
    let output = last.output.as_deref().unwrap_or_default();
    let words: Vec<&str> = output.split_whitespace().collect();
    let code = last.exit_code.unwrap_or(-1);
    let said = match &words[..] {
        [] => String::new(),
        words => format!(": {}", words.join(" ")),
    };
    let text = format!("unhealthy: its check ended with {code}{said}");
    text.chars().take(MAX_REASON).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use bollard::models::HealthcheckResult;

    fn state(status: Status, log: Vec<HealthcheckResult>) -> ContainerState {
        ContainerState {
            health: Some(models::Health {
                status: Some(status),
                failing_streak: None,
                log: Some(log),
            }),
            running: Some(true),
            ..ContainerState::default()
        }
    }

    #[test]
    fn the_engine_s_word_is_told_with_the_last_check_s() {
        let told = |status| news(&state(status, vec![])).map(|news| news.health);
        assert_eq!(told(Status::STARTING), Some(Health::Starting));
        assert_eq!(told(Status::HEALTHY), Some(Health::Healthy));
        assert_eq!(told(Status::NONE), None);
        assert_eq!(news(&ContainerState::default()), None);
        let last = HealthcheckResult {
            exit_code: Some(7),
            output: Some(" cannot\n connect ".into()),
            ..HealthcheckResult::default()
        };
        let bad = news(&state(Status::UNHEALTHY, vec![last])).unwrap();
        assert_eq!(bad.health, Health::Unhealthy);
        assert_eq!(
            bad.reason,
            "unhealthy: its check ended with 7: cannot connect"
        );
        let silent = news(&state(Status::UNHEALTHY, vec![])).unwrap();
        assert_eq!(silent.reason, "unhealthy");
    }

    #[test]
    fn only_a_container_that_runs_can_be_unhealthy() {
        let runs = state(Status::UNHEALTHY, vec![]);
        assert!(news(&runs).is_some());
        let ended = ContainerState {
            running: Some(false),
            ..runs.clone()
        };
        let paused = ContainerState {
            paused: Some(true),
            ..runs.clone()
        };
        let mut resumed = runs;
        resumed.health.as_mut().unwrap().failing_streak = Some(0);
        for state in [ended, paused, resumed] {
            assert_eq!(news(&state), None);
            assert!(is_checked(&state));
        }
    }

    #[test]
    fn a_pause_shortens_neither_the_retries_nor_the_start_period() {
        let check = config(&HealthCheck {
            retries: 2,
            start_period_ms: 10_000,
            ..HealthCheck::default()
        });
        let failed = |failures, starting_for: Option<u64>| {
            let mut state = state(Status::UNHEALTHY, vec![]);
            state.health.as_mut().unwrap().failing_streak = Some(failures);
            has_failed(&state, &check, starting_for.map(Duration::from_secs))
        };
        assert!(!failed(1, None) && failed(2, None));
        assert!(!failed(5, Some(9)) && failed(5, Some(10)));
    }

    #[test]
    fn what_is_left_out_stays_as_the_image_says() {
        assert_eq!(config(&HealthCheck::default()), HealthConfig::default());
        let check = HealthCheck {
            test: vec!["CMD".into(), "x".into()],
            interval_ms: 1_500,
            retries: 3,
            ..HealthCheck::default()
        };
        let config = config(&check);
        assert_eq!(config.interval, Some(1_500_000_000));
        assert_eq!((config.retries, config.timeout), (Some(3), None));
    }
}
