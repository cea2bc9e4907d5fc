//! Wakes the loops that read the engine, so that they need not poll.

use std::time::Duration;

use starling_engine::{Effect, Effects, Engine, EventKind, Input, TaskEvent};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// Bounds the work of a step while a large job stops.
const MAX_COUNTED: usize = 256;
/// Time after a change in which its consequences, such as downloads, may still need a loop.
const QUIET_TIME: Duration = Duration::from_secs(15);
/// Interval of a loop without work. Some of its state expires without a change.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Clones share their receivers.
#[derive(Clone, Default)]
pub struct Signals {
    pub(crate) jobs: watch::Sender<()>,
    pub(crate) members: watch::Sender<()>,
    /// The number of placements that were about to stop after the last step.
    leaving: usize,
}

impl Signals {
    /// Sends all signals.
    pub fn all(&self) {
        self.jobs.send_replace(());
        self.members.send_replace(());
    }

    pub fn on_input(&self, input: &Input) {
        match input {
            Input::Task(TaskEvent::Progress { .. }) => {}
            Input::Task(_) => self.jobs.send_replace(()),
            Input::LinkUp(_) | Input::LinkDown(_) => self.members.send_replace(()),
            _ => {}
        }
    }

    /// Call this after each step of the engine, with its effects.
    pub fn on_step(&mut self, engine: &Engine, effects: &Effects) {
        let leaving = engine.leaving().take(MAX_COUNTED).count();
        let has_left =
            std::mem::replace(&mut self.leaving, leaving) != leaving || leaving == MAX_COUNTED;
        if has_left || !effects.saves.is_empty() {
            self.jobs.send_replace(());
        }
    }

    /// Call this when effects are carried out.
    pub fn on_effects(&self, effects: &[Effect]) {
        use EventKind::{NodeAlive, NodeDead, NodeLeft, NodeSuspect};
        if effects.iter().any(|it| {
            matches!(
                it,
                Effect::Start { .. } | Effect::StopTask { .. } | Effect::Event(_)
            )
        }) {
            self.jobs.send_replace(());
        }
        if effects.iter().any(|it| matches!(it, Effect::Event(it) if matches!(it.kind, NodeAlive | NodeSuspect | NodeDead | NodeLeft))) {
            self.members.send_replace(());
        }
    }
}

/// Paces a loop that has work only after a change of the jobs, or for as long as it reports some.
pub struct Pace {
    changes: watch::Receiver<()>,
    changed_at: Instant,
}

impl Pace {
    pub(crate) fn new(changes: watch::Receiver<()>) -> Self {
        let changed_at = Instant::now();
        Self {
            changes,
            changed_at,
        }
    }

    /// Waits for `interval`. Once the jobs have been quiet for a while, a loop without work waits for a change first.
    pub async fn next(&mut self, interval: Duration, has_work: bool) {
        let due = Instant::now() + interval;
        let is_active = has_work || self.changed_at.elapsed() < QUIET_TIME;
        if !is_active {
            let _ = timeout(IDLE_INTERVAL, self.changes.clone().changed()).await;
        }
        if self.changes.borrow_and_update().has_changed() {
            self.changed_at = Instant::now();
        }
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_loop_slows_down_only_without_work_and_changes() {
        let (signals, second) = (Signals::default(), Duration::from_secs(1));
        let mut pace = Pace::new(signals.jobs.subscribe());
        let mut waited = async |has_work| {
            let began = Instant::now();
            pace.next(second, has_work).await;
            began.elapsed()
        };
        for _ in 0..QUIET_TIME.as_secs() {
            assert_eq!(waited(false).await, second);
        }
        assert_eq!(
            [waited(false).await, waited(true).await],
            [IDLE_INTERVAL, second]
        );
        signals.all();
        assert_eq!([waited(false).await, waited(false).await], [second; 2]);
    }
}
