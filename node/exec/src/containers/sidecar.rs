//! Keeps a sidecar container running, and runs its checks. Each restart creates a new container.

use std::time::Duration;

use starling_runner::clock;
use starling_runner::launch::Launch;
use starling_wire::options::ContainerOptions;
use starling_wire::{Container, HealthCheck, Outcome, Readiness, Step};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::probe::{HEALTH_INTERVAL_MS, Probe, failures, millis};
use super::worker::{Status, Worker, stop_requested};
use super::{remove, startup};
use crate::group::{Backoff, ReadyFilter};

/// Default interval of a health check during its start period, in milliseconds.
const HEALTH_START_INTERVAL_MS: u32 = 5_000;

pub(super) struct Sidecar {
    step: Step,
    launch: Launch,
    stop: watch::Receiver<Option<Outcome>>,
}

/// The checks of one run of a sidecar.
struct Checks<'a> {
    sidecar: &'a Sidecar,
    probe: Probe,
    options: ContainerOptions,
    status: watch::Sender<Status>,
}

impl Sidecar {
    pub(super) fn new(step: &Step, launch: Launch, stop: watch::Receiver<Option<Outcome>>) -> Self {
        Self {
            step: step.clone(),
            launch,
            stop,
        }
    }

    /// Runs the sidecar until it is stopped. If its first container cannot be started, the status has the reason.
    pub(super) async fn keep_running(self, first: Worker, mut may_exist: bool, was_started: bool) {
        let (mut backoff, mut stop) = (Backoff::default(), self.stop.clone());
        first
            .status
            .send_modify(|status| status.has_started = was_started);
        loop {
            let started = Instant::now();
            let outcome = self.run_once(&first, std::mem::take(&mut may_exist)).await;
            first.status.send_modify(|status| {
                (status.is_ready, status.is_healthy, status.runs) = (false, false, false);
                status.since_ms = None;
                status.refusal = (!status.has_started).then(|| outcome.clone());
            });
            if stop.borrow().is_some() || first.status.borrow().refusal.is_some() {
                return;
            }
            let (delay, line) = backoff.next(started.elapsed(), &outcome);
            if let Some(log) = &first.log {
                log.write(&first.target(), true, clock::now_ms(), line.as_bytes())
                    .await;
            }
            if timeout(delay, stop_requested(&mut stop)).await.is_ok() {
                return;
            }
            // If the container remains, the next run reports its exit again.
            let client = first.shared.client.borrow().clone();
            if let (Some(client), Some(log)) = (client, &first.log)
                && remove(&client, &first.name).await
            {
                log.reset();
            }
        }
    }

    async fn run_once(&self, first: &Worker, may_exist: bool) -> Outcome {
        let (request_stop, stop) = watch::channel(self.stop.borrow().clone());
        let mut worker = Worker::member(
            &first.shared,
            &self.launch,
            Some(&self.step),
            stop,
            first.status.clone(),
        );
        worker.log.clone_from(&first.log);
        let checks = Checks {
            sidecar: self,
            probe: Probe::new(&first.shared, first.key, &first.name),
            options: self
                .step
                .container
                .as_deref()
                .map(Container::options)
                .unwrap_or_default(),
            status: first.status.clone(),
        };
        let supervise = async {
            let mut stop = self.stop.clone();
            let outcome = tokio::select! {
                outcome = stop_requested(&mut stop) => outcome,
                outcome = checks.run() => outcome,
            };
            checks.status.send_modify(|status| status.is_ready = false);
            request_stop.send_replace(Some(outcome));
            std::future::pending().await
        };
        tokio::select! {
            outcome = worker.run(&self.launch, may_exist) => outcome,
            never = supervise => never,
        }
    }
}

impl Checks<'_> {
    /// Reports the sidecar's readiness. Returns when it has failed its health check.
    async fn run(&self) -> Outcome {
        let step = &self.sidecar.step;
        self.until(|status| status.runs).await;
        if self.options.delays_checks() {
            self.until(|status| status.since_ms.is_some()).await;
        }
        let since_ms = self.status.borrow().since_ms.unwrap_or_default();
        let timing = self.options.checks.clone().unwrap_or_default();
        let health = async {
            sleep(startup::remaining(since_ms, timing.health_delay_ms)).await;
            match &step.health {
                Some(health) => self.follow_health(health).await,
                None => std::future::pending().await,
            }
        };
        let readiness = async {
            match &step.ready {
                Some(ready) => {
                    sleep(startup::remaining(since_ms, timing.ready_delay_ms)).await;
                    match self
                        .follow_readiness(ready, ReadyFilter::new(&timing))
                        .await {}
                }
                // `follow_health` reports it.
                None if step.health.is_some() && self.options.checks.is_none() => {}
                None => {
                    self.until(|status| status.is_healthy).await;
                    self.set_ready(true);
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            outcome = health => outcome,
            never = readiness => never,
        }
    }

    async fn until(&self, holds: fn(&Status) -> bool) {
        // The sender is part of `self`.
        let _ = self.status.subscribe().wait_for(holds).await;
    }

    fn set_ready(&self, is_ready: bool) {
        self.status.send_modify(|status| {
            status.is_ready = is_ready;
            status.was_ready |= is_ready;
        });
    }

    async fn follow_readiness(&self, ready: &Readiness, mut filter: ReadyFilter) -> ! {
        loop {
            let limit = Duration::from_millis(ready.timeout_ms.into());
            if let Some(passes) = self
                .probe
                .passes(ready.port, &ready.path, &ready.command, limit)
                .await
            {
                self.set_ready(filter.record(passes));
            }
            sleep(Duration::from_millis(ready.interval_ms.into())).await;
        }
    }

    async fn follow_health(&self, check: &HealthCheck) -> Outcome {
        let mut starts_until = Instant::now() + Duration::from_millis(check.start_period_ms.into());
        let (retries, mut failures) = (failures(check.retries), 0);
        while failures < retries {
            let is_starting = Instant::now() < starts_until;
            sleep(match is_starting {
                true => millis(check.start_interval_ms, HEALTH_START_INTERVAL_MS),
                false => millis(check.interval_ms, HEALTH_INTERVAL_MS),
            })
            .await;
            match self.probe.is_healthy(check).await {
                Some(true) => {
                    (failures, starts_until) = (0, Instant::now());
                    if self.sidecar.step.ready.is_none() {
                        self.set_ready(true);
                    }
                }
                Some(false) if !is_starting => failures += 1,
                Some(false) | None => {}
            }
        }
        Outcome::Failed(format!(
            "unhealthy: its health check failed {retries} times"
        ))
    }
}
