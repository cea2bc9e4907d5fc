//! Watches a running container: its start, its health, its limits and its stop.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Fuse;
use futures::{FutureExt, StreamExt};
use starling_runner::launch::ExecEvent;
use starling_wire::options::{ContainerOptions, Hook};
use starling_wire::{Health, Outcome};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Role, Worker, changed};
use crate::containers::client::RuntimeClient;
use crate::containers::exits::{self, Found, WaitResult};
use crate::containers::probe::Probe;
use crate::containers::startup::Startup;
use crate::containers::{health, identity, resize};

/// The time that remains for the stop signal when the hooks have used up the grace period, as in Kubernetes.
const GRACE_AFTER_HOOKS: Duration = Duration::from_secs(2);

impl Worker {
    /// Waits for the container to exit. Resizes it on request, and stops it on request or when it becomes unhealthy.
    pub(super) async fn watch(&mut self, client: &RuntimeClient, found: Found) -> WaitResult {
        let (name, shared, key) = (self.name.clone(), Arc::clone(&self.shared), self.key);
        let (wanted, options) = found
            .labels
            .map(|it| (it.name, it.options))
            .unwrap_or_default();
        let wanted = wanted
            .filter(|it| *it != found.name && shared.main_id(key).is_some_and(|id| id == name));
        let is_checked = found.state.as_ref().is_some_and(health::is_checked);
        let run = found
            .state
            .as_ref()
            .and_then(|it| it.started_at.clone())
            .unwrap_or_default();
        let probe = Probe::new(&shared, key, &name);
        let mut is_starting = options.delays_checks();
        let mut startup = pin!(
            Startup {
                shared: &shared,
                key,
                name: &name,
                run,
                probe: &probe,
                options: &options
            }
            .pass()
        );
        let mut exit = pin!(exits::exit_of(client, &name));
        let mut health = pin!(health::follow(client, &name, found.state));
        let mut resizing = pin!(resize::follow(client, &name, self.limits.clone()));
        let mut naming = pin!(identity::claim_name(client, &name, wanted));
        let mut hooks = pin!(Fuse::terminated());
        let (mut stop, mut is_stopping) = (self.stop.clone(), self.has_signalled);
        loop {
            let news = self.stop_outcome.clone();
            if news.is_some() && !is_stopping {
                is_stopping = true;
                hooks.set(run_before_stop(&probe, &options.pre_stop, self.kill_at).fuse());
            }
            tokio::select! {
                biased;
                result = &mut exit => return result,
                outcome = changed(&mut stop, news.as_ref()) => self.request_stop(outcome),
                has_run = &mut hooks => self.signal_stop(client, has_run).await,
                passed = &mut startup, if is_starting && news.is_none() => {
                    is_starting = false;
                    self.end_startup(passed, is_checked).await;
                }
                Some(update) = health.next(), if !is_starting && news.is_none() => {
                    self.report_health(update.health).await;
                    if update.health == Health::Unhealthy {
                        self.request_stop(Outcome::Failed(update.reason));
                    }
                }
                never = &mut resizing, if news.is_none() => never,
                never = &mut naming, if news.is_none() => never,
                () = due(self.kill_at), if self.has_signalled => {
                    self.kill_at = None;
                    exits::signal(client, &self.name, "SIGKILL").await;
                }
            }
        }
    }

    async fn end_startup(&mut self, passed: Result<u64, String>, is_checked: bool) {
        match passed {
            Ok(since_ms) => {
                if !is_checked {
                    self.report_health(Health::Healthy).await;
                }
                self.status
                    .send_modify(|status| status.since_ms = Some(since_ms));
            }
            Err(why) => {
                self.report_health(Health::Unhealthy).await;
                self.request_stop(Outcome::Failed(why));
            }
        }
    }

    /// Stores the outcome, and begins the grace period unless it has begun.
    fn request_stop(&mut self, outcome: Outcome) {
        if self.role != Role::Step {
            self.shared
                .notes
                .change(self.key, |note| note.told = Some(outcome.clone()));
        }
        if self.stop_outcome.replace(outcome).is_none() {
            self.kill_at = Some(Instant::now() + self.grace);
        }
    }

    async fn signal_stop(&mut self, client: &RuntimeClient, has_run_hooks: bool) {
        self.has_signalled = true;
        if has_run_hooks {
            self.kill_at = self.kill_at.max(Some(Instant::now() + GRACE_AFTER_HOOKS));
        }
        let signal = exits::stop_signal(client, &self.name).await;
        exits::signal(client, &self.name, &signal).await;
    }

    /// A task that has started and reports no health counts as healthy, also if it has exited before its first check.
    pub(super) async fn report_pending_check(&self, options: &ContainerOptions) {
        let client = self.shared.client.borrow().clone();
        let Some(client) = client.filter(|_| self.role.is_main()) else {
            return;
        };
        if options.delays_checks()
            || exits::state_of(&client, &self.name)
                .await
                .is_ok_and(|it| health::is_checked(&it))
        {
            self.report_health(Health::Starting).await;
        }
    }

    pub(super) async fn report_health(&self, health: Health) {
        self.status
            .send_modify(|status| status.is_healthy = health == Health::Healthy);
        if !self.role.is_main() {
            return;
        }
        let (task, epoch) = self.key;
        let news = ExecEvent::Health {
            task,
            epoch,
            health,
        };
        // Sending fails only if the daemon is shutting down.
        let _ = self.shared.events.send(news).await;
    }
}

/// Runs the `pre_stop` hooks until the grace period ends. Returns false if there are none, or there is no time.
async fn run_before_stop(probe: &Probe, hooks: &[Hook], until: Option<Instant>) -> bool {
    let Some(until) = until.filter(|until| !hooks.is_empty() && *until > Instant::now()) else {
        return false;
    };
    if let Ok(Err(why)) = timeout_at(until, probe.run(hooks)).await {
        tracing::warn!(%why, "a container's pre-stop hook failed");
    }
    true
}

async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
