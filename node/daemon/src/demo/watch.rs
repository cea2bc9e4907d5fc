//! Tracks the demo's jobs through their events.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use starling_api::{Event, EventKind, Streamed};
use starling_sorted::SortedMap;

use super::show;

pub(super) struct Watch {
    events: Streamed<Event>,
    open_jobs: BTreeSet<String>,
    ended: u64,
    victim: Option<(String, Instant)>,
    /// Whether a node has suspected the victim.
    suspected: bool,
    /// Time from the kill until the victim was marked dead.
    pub(super) noticed: Option<Duration>,
    /// Tasks that were lost with the victim, each with the time from the kill to its restart.
    pub(super) displaced: SortedMap<String, Option<Duration>>,
    pub(super) retried: u64,
}

impl Watch {
    pub(super) fn new(events: Streamed<Event>, jobs: Vec<String>) -> Self {
        Self {
            events,
            open_jobs: jobs.into_iter().collect(),
            ended: 0,
            victim: None,
            suspected: false,
            noticed: None,
            displaced: SortedMap::new(),
            retried: 0,
        }
    }

    pub(super) const fn ended(&self) -> u64 {
        self.ended
    }

    pub(super) fn all_finished(&self) -> bool {
        self.open_jobs.is_empty()
    }

    /// Records that the node is about to be killed.
    pub(super) fn kill(&mut self, name: &str) -> Instant {
        let now = Instant::now();
        self.victim = Some((name.to_owned(), now));
        now
    }

    /// Time from the kill until the last lost task was running again.
    pub(super) fn recovered(&self) -> Option<Duration> {
        self.displaced
            .values()
            .copied()
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .max()
    }

    /// Reads events until the condition holds.
    pub(super) async fn until(
        &mut self,
        limit: Duration,
        bar: &ProgressBar,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + limit;
        while !holds(self) {
            match tokio::time::timeout_at(deadline, self.events.next()).await {
                Ok(Some(Ok(event))) => self.take(&event, bar),
                Ok(Some(Err(error))) => return Err(format!("the event stream failed: {error}")),
                Ok(None) => return Err("the event stream ended early".to_owned()),
                Err(_) => {
                    return Err(format!(
                        "the jobs did not finish within {} s",
                        limit.as_secs()
                    ));
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, event: &Event, bar: &ProgressBar) {
        let since = self.victim.as_ref().map(|(_, killed)| killed.elapsed());
        let by_victim = self.victim.as_ref().is_some_and(|(name, _)| {
            event
                .subject
                .as_ref()
                .is_some_and(|node| node.name == *name)
        });
        match event.kind {
            EventKind::TaskEnded => {
                self.ended += 1;
                bar.set_position(self.ended);
                // A short task may finish before its start is reported.
                let task = event.task.as_ref();
                if let Some(again) = task.and_then(|task| self.displaced.get_mut(task)) {
                    *again = again.or(since);
                }
            }
            EventKind::TaskRetried => self.retried += 1,
            EventKind::TaskDisplaced => {
                if let Some(task) = &event.task {
                    self.displaced.insert(task.clone(), None);
                }
            }
            EventKind::TaskStarted => {
                let again = event
                    .task
                    .as_ref()
                    .and_then(|task| self.displaced.get_mut(task));
                if let Some(again) = again {
                    *again = since;
                }
            }
            EventKind::JobFinished | EventKind::JobStopped => {
                if let Some(job) = &event.job {
                    self.open_jobs.remove(job);
                }
                bar.suspend(|| show::line(&event.message));
            }
            EventKind::NodeDead if by_victim && self.noticed.is_none() => {
                self.noticed = since;
                bar.suspend(|| show::line(&event.message));
            }
            // Every node reports the suspicion. Print it once.
            EventKind::NodeSuspect if by_victim && !self.suspected && self.noticed.is_none() => {
                self.suspected = true;
                bar.suspend(|| show::line(&event.message));
            }
            _ => {}
        }
    }
}
