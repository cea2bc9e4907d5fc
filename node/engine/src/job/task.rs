//! A task as the acting owner of its job sees it.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Decision, Predicted};
use starling_wire::jobs::{Progress, Report, Slowed};
use starling_wire::{Epoch, Health, NodeId, Outcome, Time};

use super::SearchLog;

/// How many earlier placements of a task are remembered, by the acting owner of its job.
pub const MAX_PAST: usize = 8;
/// How a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// It has no place.
    Pending,
    /// A node was asked to run it, or has accepted it and not yet reported it running.
    Starting,
    /// It runs.
    Running,
    /// It ended with exit code 0.
    Succeeded,
    /// It ended otherwise and is not tried again.
    Failed,
    /// It was stopped on request.
    Stopped,
}

impl TaskState {
    /// Whether it has ended for good.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Stopped)
    }

    /// Whether it has a place.
    pub(crate) const fn is_placed(self) -> bool {
        matches!(self, Self::Starting | Self::Running)
    }

    /// The word for people and programs.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        }
    }
}

/// A placement of a task that came to nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Past {
    /// When that was.
    pub at: Time,
    /// Where it had been placed.
    pub node: NodeId,
    /// What became of it, in words.
    pub why: String,
}

/// Whether a task that runs can do its work: what was asked of it says so, where its job has such a check, or else its
/// health.
pub(crate) fn can_work(is_checked: bool, ready: Option<bool>, health: Option<Health>) -> bool {
    match is_checked {
        true => ready == Some(true),
        false => health.is_none_or(|health| health == Health::Healthy),
    }
}

/// A task of a job that this node owns.
#[derive(Clone, Debug)]
pub struct Task {
    /// How it is.
    pub state: TaskState,
    /// Where it is or was last.
    pub node: Option<NodeId>,
    /// Its last placement's fencing number; 0 before the first.
    pub epoch: Epoch,
    /// How often it was started and ended by itself.
    pub attempts: u32,
    /// Attempts that exited with code 0 after being ready for the update's `watch` time. Not saved or replicated.
    pub(crate) clean_exits: u32,
    /// How often in a row it ended without having run for long.
    pub(crate) short_runs: u32,
    /// How often it was placed again because its node was lost or gave it up.
    pub moves: u32,
    /// How it ended last.
    pub outcome: Option<Outcome>,
    /// When it was last seen to start.
    pub started: Option<Time>,
    /// When it ended for good.
    pub ended: Option<Time>,
    /// How long it ran, by its host's clock.
    pub ran: Option<Duration>,
    /// The progress that the copy which counts has reported, if any.
    pub progress: Option<Progress>,
    /// Earlier placements, oldest first, at most [`MAX_PAST`].
    pub past: Vec<Past>,
    /// Why it is where it is.
    pub decision: Option<Arc<Decision<NodeId>>>,
    /// The offers and refusals that led to that decision.
    pub search: Option<Arc<SearchLog>>,
    /// What the checks of the copy that counts say while it runs, if it has any.
    pub health: Option<Health>,
    /// Since when it can do its work, as far as anybody checks that.
    pub ready_since: Option<Time>,
    /// When it is told to give its place up, which others need.
    pub leaves_at: Option<Time>,
    /// How its promise fares there, if that is watched, and when that was told.
    pub slowed: Option<(Slowed, Time)>,
    /// Whether its node waits until a majority of the job's owners leases it.
    pub leasing: bool,
    /// Somebody asked to stop it.
    pub halting: bool,
    /// Whether its host reported it running in this life of the owner.
    pub(crate) confirmed: bool,
    /// The node that it is run on again when its pause is over.
    pub(crate) retry_node: Option<NodeId>,
    /// Until when it is not placed again, for it failed or lost its place.
    pub pauses_until: Option<Time>,
    /// Since when the copy that counts has run, as its host reported.
    pub(crate) began: Option<Time>,
    /// What the token file of the copy that counts is to say, if that is not its epoch; else 0.
    pub(crate) token: Epoch,
    /// The greatest epoch of any copy that was seen.
    pub(crate) highest_epoch: Epoch,
    /// The greatest epoch of the copies that have ended: delayed reports of those are ignored.
    pub(crate) ended_epoch: Epoch,
    /// Placements that were given up unseen: they may come back.
    pub(crate) orphaned: Vec<(NodeId, Epoch)>,
    /// How often an end on record turned out not to be the task's, see
    /// [`TaskCopy::generation`](starling_wire::copies::TaskCopy::generation).
    pub(crate) generation: u32,
    /// On how many nodes in a row it could not start.
    pub(crate) not_started: u32,
}

impl Task {
    pub(crate) const fn new() -> Self {
        Self {
            state: TaskState::Pending,
            node: None,
            epoch: 0,
            attempts: 0,
            clean_exits: 0,
            short_runs: 0,
            moves: 0,
            outcome: None,
            started: None,
            ended: None,
            ran: None,
            progress: None,
            past: Vec::new(),
            decision: None,
            search: None,
            health: None,
            ready_since: None,
            leaves_at: None,
            slowed: None,
            leasing: false,
            halting: false,
            confirmed: false,
            retry_node: None,
            pauses_until: None,
            began: None,
            token: 0,
            highest_epoch: 0,
            ended_epoch: 0,
            orphaned: Vec::new(),
            generation: 0,
            not_started: 0,
        }
    }

    /// It ran for so long and ended. Runs shorter than `reset` in a row make the pauses between them longer.
    pub(crate) fn note_attempt(&mut self, ran: Duration, reset: Duration) {
        self.not_started = 0;
        self.ready_since = None;
        self.attempts = self.attempts.saturating_add(1);
        self.ran = Some(ran);
        if ran >= reset {
            self.short_runs = 0;
        }
        self.short_runs = self.short_runs.saturating_add(1);
    }

    /// What was predicted of its run on a node, and how many seconds it, or a unit of its work, took there.
    pub(crate) fn predicted(&self, node: NodeId, ran: Duration) -> Option<(&Predicted, f64)> {
        let predicted = self.decision.as_ref()?.predicted(node)?;
        let unit = self.progress.and_then(|told| told.seconds_per_unit(ran));
        Some((predicted, unit.unwrap_or(ran.as_secs_f64())))
    }

    /// It is placed on a node, which is still to accept it.
    pub(crate) fn place(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        decision: Option<&Arc<Decision<NodeId>>>,
        search: Option<Arc<SearchLog>>,
    ) {
        self.epoch = epoch;
        self.node = Some(node);
        self.outcome = None;
        self.confirmed = false;
        self.leasing = false;
        self.started = None;
        self.began = None;
        self.health = None;
        self.ready_since = None;
        self.leaves_at = None;
        self.slowed = None;
        self.token = 0;
        if let Some(decision) = decision {
            self.decision = Some(Arc::clone(decision));
            self.search = search;
        }
    }

    /// Its host tells how it does since it began: it is ready if the checks that it has say so.
    pub(crate) fn note_checks(
        &mut self,
        report: &Report,
        is_checked: bool,
        began: Time,
        now: Time,
    ) {
        self.health = report.health;
        let since = match (is_checked, report.health) {
            (false, None) => Some(began),
            _ => can_work(is_checked, report.ready, report.health).then_some(now),
        };
        self.ready_since = match (since, self.ready_since) {
            (Some(_), Some(before)) => Some(before),
            (since, _) => since,
        };
    }

    /// Remembers what became of a placement.
    pub(crate) fn note_past(&mut self, at: Time, node: NodeId, why: String) {
        if self.past.len() == MAX_PAST {
            self.past.remove(0);
        }
        self.past.push(Past { at, node, why });
    }
}
