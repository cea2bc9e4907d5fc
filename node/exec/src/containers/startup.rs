//! The first phase of a container's life: its `post_start` hooks and its startup check. The other checks wait for both.
//! The progress is in the task's note, so that the next daemon repeats neither.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_runner::clock::now_ms;
use starling_runner::runner::Key;
use starling_wire::options::ContainerOptions;
use tokio::time::sleep;

use super::probe::{self, HEALTH_INTERVAL_MS, Probe};
use super::{Containers, Shared};

/// Delay before hooks are repeated that failed because the container was paused or unreachable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The progress of one run of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The runtime's start time, which identifies the run.
    run: String,
    /// When a daemon first saw it, in milliseconds since 1970.
    since_ms: u64,
    has_run_hooks: bool,
    has_passed: bool,
}

/// The time until `delay_ms` after `since_ms`.
pub(super) fn remaining(since_ms: u64, delay_ms: u32) -> Duration {
    let elapsed = now_ms().saturating_sub(since_ms);
    Duration::from_millis(u64::from(delay_ms).saturating_sub(elapsed))
}

/// One run of a container.
pub(super) struct Startup<'a> {
    pub(super) shared: &'a Shared,
    pub(super) key: Key,
    pub(super) name: &'a str,
    pub(super) run: String,
    pub(super) probe: &'a Probe,
    pub(super) options: &'a ContainerOptions,
}

impl Startup<'_> {
    /// Completes the phase. Returns the time of the container's start, or a message for users.
    pub(super) async fn pass(self) -> Result<u64, String> {
        let noted = self.shared.notes.read(self.key).startups.remove(self.name);
        let mut progress = noted
            .filter(|it| it.run == self.run)
            .unwrap_or_else(|| Progress {
                run: self.run.clone(),
                since_ms: now_ms(),
                ..Progress::default()
            });
        if !progress.has_run_hooks {
            self.save(&progress);
            self.run_hooks().await?;
            progress.has_run_hooks = true;
            self.save(&progress);
        }
        if !progress.has_passed {
            self.check(progress.since_ms).await?;
            progress.has_passed = true;
            self.save(&progress);
        }
        Ok(progress.since_ms)
    }

    fn save(&self, progress: &Progress) {
        self.shared.notes.change(self.key, |note| {
            note.startups.insert(self.name.to_owned(), progress.clone());
        });
    }

    async fn run_hooks(&self) -> Result<(), String> {
        while let Err(why) = self.probe.run(&self.options.post_start).await {
            // A container that has exited reports its own outcome.
            if self.probe.is_running().await {
                return Err(format!("its post-start hook failed: {why}"));
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    async fn check(&self, since_ms: u64) -> Result<(), String> {
        let Some(check) = self
            .options
            .checks
            .as_ref()
            .and_then(|it| it.startup.as_ref())
        else {
            return Ok(());
        };
        sleep(remaining(since_ms, check.start_period_ms)).await;
        let (most, mut failures) = (probe::failures(check.retries), 0);
        while failures < most {
            match self.probe.is_healthy(check).await {
                Some(true) => return Ok(()),
                Some(false) => failures += 1,
                None => {}
            }
            sleep(probe::millis(check.interval_ms, HEALTH_INTERVAL_MS)).await;
        }
        Err(format!("its startup check failed {most} times"))
    }
}

impl Containers {
    /// The time until a check of the main container may begin, once its hooks have run and its startup check has passed.
    pub(crate) fn remaining_delay(&self, key: Key, delay_ms: u32) -> Option<Duration> {
        Some(remaining(self.shared.main_status(key)?.since_ms?, delay_ms))
    }
}
