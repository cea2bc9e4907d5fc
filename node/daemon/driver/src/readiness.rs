//! Runs the readiness and health checks of this node's tasks, independently, with limited concurrency and a timeout.
//! Changes are reported to the engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use starling_engine::Engine;
use starling_exec::{ExecEvent, Executor as _, Executors, ReadyFilter};
use starling_local::handle::Handle;
use starling_services::task_port::Port;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::options::{Checks, ContainerOptions};
use starling_wire::readiness::{DEFAULT_HOST, split_host};
use starling_wire::{Epoch, Health, HealthCheck, JobSpec, Outcome, Readiness, TaskId, Transport};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Interval between updates of the task list without a change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between those updates, however many tasks start and end.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum interval between the first checks of a task that clients may be waiting for.
const MIN_STARTUP_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of checks, and of concurrent probes.
const MAX_TASKS: usize = 1_024;
const MAX_CONCURRENT: usize = 16;
/// Maximum size of a response body in bytes.
const MAX_RESPONSE: usize = 1 << 20;

/// Maximum length of the noted cause of a failure, in characters.
const MAX_CAUSE: usize = 300;
/// Health check defaults, as in container runtimes. Intervals are in milliseconds.
const HEALTH_INTERVAL_MS: u32 = 30_000;
const HEALTH_RETRIES: u32 = 3;
const HEALTH_START_INTERVAL_MS: u32 = 5_000;

/// Interval at which the state of a group is read, in milliseconds.
const GROUP_INTERVAL_MS: u32 = 200;

type Key = (TaskId, Epoch);

/// The kind of check.
#[derive(Clone, Debug)]
enum Check {
    /// Whether the task can serve requests.
    Ready(Readiness),
    /// Whether the task is healthy. An unhealthy task is stopped.
    Health(HealthCheck),
}

/// Runs checks until the event channel closes.
pub async fn check(engine: Handle, executors: Executors, events: mpsc::Sender<ExecEvent>) {
    let mut checks = JoinSet::new();
    let mut known: SortedMap<(Key, bool), AbortHandle> = SortedMap::new();
    let mut healthy: SortedMap<Key, Arc<AtomicBool>> = SortedMap::new();
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT));
    let mut changes = engine.job_changes();
    // Tasks that have outlived the previous daemon are unready until their first check.
    changes.mark_changed();
    while !events.is_closed() {
        sleep(MIN_POLL_INTERVAL).await;
        let _ = timeout(POLL_INTERVAL, changes.changed()).await;
        while checks.try_join_next().is_some() {}
        let Ok(due) = engine.read(due).await else {
            continue;
        };
        known.retain(|key, check| {
            let stays = due.contains_key(key);
            if !stays {
                check.abort();
            }
            stays
        });
        healthy.retain(|key, _| due.contains_key(&(*key, true)));
        engine
            .notes()
            .failed_checks
            .retain(|key, _| due.contains_key(key));
        // In reverse, so that a task's health check is known before its readiness check.
        for ((key, is_health), kind) in due.into_iter().rev() {
            if is_health {
                healthy.entry(key).or_default();
            }
            let probe = Probe {
                key,
                is_health,
                engine: engine.clone(),
                executors: executors.clone(),
                permits: Arc::clone(&permits),
                target: kind.1,
                accepted_host: AtomicUsize::new(0),
                is_healthy: healthy.get(&key).cloned(),
            };
            let events = events.clone();
            known
                .entry((key, is_health))
                .or_insert_with(|| match kind.0 {
                    Check::Ready(ready) => checks.spawn(probe.watch_readiness(ready, events)),
                    Check::Health(health) => checks.spawn(probe.watch_health(health, events)),
                });
        }
    }
}

/// The checks of this node's allocations. The flag in the key marks health checks.
fn due(engine: &Engine) -> SortedMap<(Key, bool), (Check, ProbeTarget)> {
    let jobs = engine.hosted().flat_map(|hosted| {
        let spec = hosted.spec;
        let ready = spec.filter(|spec| spec.has_ready_check()).map(|spec| {
            let ready = spec.ready.as_deref().cloned().unwrap_or_else(|| Readiness {
                interval_ms: GROUP_INTERVAL_MS,
                ..Readiness::default()
            });
            let target = ProbeTarget::new(spec, ready.port, &ready.path, ready.command.clone());
            (Check::Ready(ready), target)
        });
        let health = spec.and_then(|spec| {
            let health = spec.health.as_deref()?;
            let target = ProbeTarget::new(spec, health.port, &health.path, health.command());
            Some((Check::Health(health.clone()), target))
        });
        let kind = [(false, ready), (true, health)].into_iter();
        kind.filter_map(move |(is_health, kind)| Some(((hosted.job, is_health), kind?)))
    });
    let jobs: SortedMap<_, _> = jobs.collect();
    if jobs.is_empty() {
        return SortedMap::new();
    }
    // Until such a task runs, its port may belong to another program, which it must not reach through the daemon.
    let is_confined = |spec: &JobSpec| {
        spec.container.is_some() || engine.roster().project_user(&spec.project).is_some()
    };
    let confined = engine
        .hosted()
        .filter(|hosted| hosted.spec.is_some_and(is_confined));
    let confined: SortedSet<_> = confined.map(|hosted| hosted.job).collect();
    let held = engine
        .held()
        .filter(|held| held.ended.is_none() && (held.runs || !confined.contains(&held.task.job)));
    let due = held.flat_map(|held| {
        let key = (held.task, held.epoch);
        let kind = [false, true].into_iter();
        let kind = kind.filter_map(|is_health| {
            let kind = jobs.get(&(held.task.job, is_health))?.clone();
            Some(((key, is_health), kind))
        });
        kind.collect::<Vec<_>>()
    });
    due.take(MAX_TASKS).collect()
}

/// The port, path or command that a check probes.
#[derive(Clone, Debug)]
struct ProbeTarget {
    port: Port,
    path: String,
    /// The values of the `Host` header, of which one must pass.
    hosts: Vec<String>,
    command: Vec<String>,
    /// Whether clients may be waiting for the task, because its job sleeps or is scaled by a target.
    is_urgent: bool,
    /// Whether the job has init steps or sidecars.
    is_group: bool,
    /// Whether the job has a readiness check of its own.
    has_ready: bool,
    /// Whether the checks wait for the container's hooks and startup check.
    is_delayed: bool,
    /// With these, a container counts as healthy until its health check fails.
    checks: Option<Checks>,
}

impl ProbeTarget {
    fn new(spec: &JobSpec, port: u16, path: &str, command: Vec<String>) -> Self {
        let options = spec.container.as_deref().map(|it| it.options());
        let (host, path) = split_host(path);
        let published = spec.published().filter(|_| host.is_none());
        let published = published
            .min_by_key(|name| name.port != port)
            .map(|name| &*name.host);
        let hosts = std::iter::once(host.unwrap_or(DEFAULT_HOST)).chain(published);
        let hosts = hosts.map(str::to_owned).collect();
        Self {
            is_delayed: options
                .as_ref()
                .is_some_and(ContainerOptions::delays_checks),
            checks: options.and_then(|it| it.checks),
            port: Port::of(spec, port, Transport::Tcp),
            path: path.to_owned(),
            hosts,
            is_urgent: spec.sizing.sleep_after_ms.is_some() || spec.sizing.count.is_some(),
            is_group: !spec.group.is_empty(),
            has_ready: spec.ready.is_some(),
            command,
        }
    }
}

/// Probes one allocation.
struct Probe {
    key: Key,
    is_health: bool,
    engine: Handle,
    target: ProbeTarget,
    /// The index of the host with which the check has last passed. It is tried first.
    accepted_host: AtomicUsize,
    executors: Executors,
    permits: Arc<Semaphore>,
    /// Whether the health check that this daemon runs has passed, if there is one.
    is_healthy: Option<Arc<AtomicBool>>,
}

const fn millis(millis: u32, usual: u32) -> Duration {
    Duration::from_millis(if millis == 0 { usual } else { millis } as u64)
}

/// The interval between the checks of a task that clients may have awaited since this time.
fn startup_interval(since: Instant) -> Duration {
    MIN_STARTUP_INTERVAL.max(since.elapsed() / 4)
}

impl Probe {
    async fn watch_readiness(self, ready: Readiness, events: mpsc::Sender<ExecEvent>) {
        let pause = Duration::from_millis(ready.interval_ms.into());
        let within = Duration::from_millis(ready.timeout_ms.into());
        let checks = self.target.checks.clone().unwrap_or_default();
        let (mut reported, mut filter) = (None, ReadyFilter::new(&checks));
        let mut awaited_since = self.target.is_urgent.then(Instant::now);
        loop {
            let delay = self.remaining_delay(checks.ready_delay_ms);
            let ready = filter.record(delay.is_zero() && self.is_ready(within).await);
            let pause = if delay.is_zero() { pause } else { delay };
            if reported.replace(ready) != Some(ready) {
                let (task, epoch) = self.key;
                let event = ExecEvent::Ready { task, epoch, ready };
                if events.send(event).await.is_err() {
                    return;
                }
            }
            awaited_since = awaited_since.filter(|_| !ready);
            let early = awaited_since.map(startup_interval);
            sleep(early.map_or(pause, |early| early.min(pause))).await;
        }
    }

    /// The time until the first check, or until that is known.
    fn remaining_delay(&self, delay_ms: u32) -> Duration {
        if !self.target.is_delayed {
            return Duration::ZERO;
        }
        let remaining = self.executors.remaining_delay(self.key, delay_ms);
        remaining.unwrap_or_else(|| Duration::from_millis(GROUP_INTERVAL_MS.into()))
    }

    async fn await_delay(&self, delay_ms: u32) {
        while let Some(delay) = Some(self.remaining_delay(delay_ms)).filter(|it| !it.is_zero()) {
            sleep(delay).await;
        }
    }

    /// A group must be up. Without a readiness check of its own, a task must then be healthy.
    async fn is_ready(&self, within: Duration) -> bool {
        let ProbeTarget {
            is_group,
            has_ready,
            ..
        } = self.target;
        if is_group && !self.executors.is_group_ready(self.key, !has_ready) {
            return false;
        }
        match has_ready {
            true => self.ask(within).await.is_ok(),
            false => self.is_healthy.iter().all(|it| it.load(Ordering::Relaxed)),
        }
    }

    async fn watch_health(self, check: HealthCheck, events: mpsc::Sender<ExecEvent>) {
        let (task, epoch) = self.key;
        let within = millis(check.timeout_ms, HEALTH_INTERVAL_MS);
        let (mut reported, mut failures) = (Health::Starting, 0);
        let report = async |health| {
            if let Some(is_healthy) = &self.is_healthy {
                is_healthy.store(health == Health::Healthy, Ordering::Relaxed);
            }
            let event = ExecEvent::Health {
                task,
                epoch,
                health,
            };
            events.send(event).await.is_ok()
        };
        if !report(reported).await {
            return;
        }
        while self.target.is_group && !self.executors.has_started_main(self.key) {
            sleep(Duration::from_millis(GROUP_INTERVAL_MS.into())).await;
        }
        if self.target.is_delayed {
            self.await_delay(0).await;
            let checks = self.target.checks.as_ref();
            reported = checks.map_or(Health::Starting, |_| Health::Healthy);
            report(reported).await;
            self.await_delay(checks.map_or(0, |it| it.health_delay_ms))
                .await;
        }
        let starts_until = Instant::now() + Duration::from_millis(check.start_period_ms.into());
        let mut awaited_since =
            (self.target.is_urgent && reported == Health::Starting).then(Instant::now);
        loop {
            let starts = reported == Health::Starting && Instant::now() < starts_until;
            let interval = match starts {
                true => millis(check.start_interval_ms, HEALTH_START_INTERVAL_MS),
                false => millis(check.interval_ms, HEALTH_INTERVAL_MS),
            };
            let due = Instant::now() + interval;
            let has_passed = match awaited_since {
                Some(since) => self.passes_early(since, due, within).await,
                None => false,
            };
            let result = if has_passed {
                Ok(())
            } else {
                sleep_until(due).await;
                self.ask(within).await
            };
            match result {
                Ok(()) => {
                    (failures, awaited_since) = (0, None);
                    if reported != Health::Healthy && !report(Health::Healthy).await {
                        return;
                    }
                    reported = Health::Healthy;
                }
                Err(_) if starts => {}
                Err(why) => {
                    failures += 1;
                    let most = Some(check.retries).filter(|most| *most > 0);
                    if failures >= most.unwrap_or(HEALTH_RETRIES) {
                        report(Health::Unhealthy).await;
                        let outcome = Outcome::Failed(format!("unhealthy: {why}"));
                        return self.executors.stop(task, epoch, outcome);
                    }
                }
            }
        }
    }

    /// Whether a starting task passes an additional probe before the next regular one is `due`. Failures do not count.
    async fn passes_early(&self, since: Instant, due: Instant, within: Duration) -> bool {
        while Instant::now() + startup_interval(since) < due {
            sleep(startup_interval(since)).await;
            if self.ask(within).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Runs one probe. The error is a message for users.
    async fn ask(&self, within: Duration) -> Result<(), String> {
        let Ok(_turn) = self.permits.acquire().await else {
            return Err("the daemon is shutting down".to_owned());
        };
        let late = || format!("timed out after {within:?}");
        let answer = self
            .executors
            .check_within(self.key, within, || self.answers());
        let result = answer.await.unwrap_or_else(|| Err(late()));
        let (failed, key) = (
            &mut self.engine.notes().failed_checks,
            (self.key, self.is_health),
        );
        match &result {
            Ok(()) => failed.remove(&key),
            Err(cause) => failed.insert(key, cause.chars().take(MAX_CAUSE).collect()),
        };
        result
    }

    async fn answers(&self) -> Result<(), String> {
        let ProbeTarget { command, hosts, .. } = &self.target;
        if !command.is_empty() {
            return self
                .executors
                .run_command(self.key, command)
                .await
                .map_err(|error| error.to_string());
        }
        let (first, mut failures) = (self.accepted_host.load(Ordering::Relaxed), Vec::new());
        for (index, host) in hosts
            .iter()
            .enumerate()
            .cycle()
            .skip(first)
            .take(hosts.len())
        {
            let Some((failure, may_be_host)) = self.request(host).await? else {
                self.accepted_host.store(index, Ordering::Relaxed);
                return Ok(());
            };
            failures.push(failure);
            if !may_be_host {
                break;
            }
        }
        Err(failures.join(", and "))
    }

    /// Fails if the port accepts no connection. If the request fails, returns the cause, and whether another host may pass.
    async fn request(&self, host: &str) -> Result<Option<(String, bool)>, String> {
        let ProbeTarget { port, path, .. } = &self.target;
        let at = port
            .address(&self.executors.network(), self.key)
            .await
            .map_err(|error| error.to_string())?;
        let stream = port.connect(at, None).await;
        let stream = stream.map_err(|error| format!("{at}: {error}"))?;
        if path.is_empty() {
            return Ok(None);
        }
        let request = match host {
            DEFAULT_HOST => format!("GET {path}"),
            _ => format!("GET {path} for {host}"),
        };
        Ok(
            match starling_outbound::get(stream, host, path, MAX_RESPONSE).await {
                Some((status, _)) if status.is_success() || status.is_redirection() => None,
                Some((status, _)) => Some((
                    format!("{request} returned {status}"),
                    status.is_client_error(),
                )),
                None => Some((format!("{request} got no valid response"), true)),
            },
        )
    }
}
