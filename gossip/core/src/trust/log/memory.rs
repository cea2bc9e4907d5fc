//! The facts about a log that only this node knows, and the entries with which an admin makes them known to all.

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_types::trust::{Action, EntryHash, KeyId};
use starling_types::{NodeId, Time};

use super::Log;
use crate::trust::Conflict;
use crate::trust::evaluate::Evaluation;
use crate::trust::graph::Principal;
use crate::trust::retained::{Subject, is_decided};
use crate::trust::rules::{Status, Verdict};

/// The state that a node stores besides the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// The restrictions that were in force here before they became void.
    voided: SortedSet<EntryHash>,
    /// The admins that this node has demoted while they were unreachable, until they are back.
    awaited: SortedSet<NodeId>,
    /// The tokens and credentials whose deadline this node has seen pass.
    pub(super) passed: SortedMap<KeyId, Time>,
}

impl Log {
    pub const fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Completes [`Log::restore`].
    pub fn recall(&mut self, memory: Memory) {
        let voided = memory.voided.iter();
        self.applied = voided.filter_map(|it| self.graph.position(it)).collect();
        self.memory = memory;
        self.refresh();
    }

    /// Sets whether the restrictions of a demoted admin still count as applied when they arrive. It could not deliver
    /// them before its demotion.
    pub fn set_awaited(&mut self, node: NodeId, is_awaited: bool) {
        match is_awaited {
            true => self.memory.awaited.insert(node),
            false => self.memory.awaited.remove(&node),
        };
    }

    pub fn is_awaited(&self, node: &NodeId) -> bool {
        self.memory.awaited.contains(node)
    }

    /// A time that has passed: the median of the valid entries, which a few wrong clocks cannot move.
    pub const fn date(&self) -> Time {
        self.date
    }

    /// The earliest deadline of a token or credential that is not known to have passed.
    pub const fn next_expiry(&self) -> Option<Time> {
        self.next_expiry
    }

    /// Ends the tokens and credentials that have expired at the wall-clock time `date`, whatever the clock shows later.
    pub fn expire(&mut self, date: Time) {
        let passed = self.roster.open_deadlines().filter(|(_, end)| *end <= date);
        self.memory.passed.extend(passed);
        self.refresh();
    }

    /// Whether other nodes may keep a void restriction of this node, so that confirming its rights has an effect.
    pub fn is_contested(&self, node: NodeId) -> bool {
        self.undecided_actions()
            .any(|it| Subject::of(it) == Some(Subject::Node(node)))
    }

    /// The actions that put this node's kept restrictions in force on all nodes.
    pub fn upholding(&self) -> Vec<Action> {
        let uphold = |action: &Action| match action {
            Action::Expel { node, .. } | Action::Suspend { node } => {
                Some(Action::Suspend { node: *node })
            }
            Action::Grant { node, .. } => {
                // A grant would also confirm the node where its expulsion is kept.
                let is_out = self.undecided_actions().any(|it| {
                    matches!(it, Action::Expel { node: other, .. } | Action::Suspend { node: other } if other == node)
                });
                let member = self.roster.member(node).filter(|_| !is_out)?;
                Some(Action::Grant {
                    node: *node,
                    role: member.role,
                    labels: member.labels.clone(),
                })
            }
            other => Some(other.clone()),
        };
        let mut actions = Vec::new();
        for conflict in self.roster.conflicts() {
            if let Conflict::Kept { action, .. } = conflict {
                actions.extend(uphold(action).filter(|it| !actions.contains(it)));
            }
        }
        actions
    }

    fn undecided_actions(&self) -> impl Iterator<Item = &Action> {
        let undecided = self.undecided.iter();
        undecided.map(|at| &self.graph.entry(*at).action)
    }

    /// Counts the void restrictions of awaited nodes as applied. Returns whether there are new ones.
    pub(super) fn accept_awaited(&mut self, verdict: &Verdict) -> bool {
        let (graph, before) = (&self.graph, self.applied.len());
        for node in &self.memory.awaited {
            let principal = Principal::Node(*node);
            let removals = graph.entries().enumerate().filter(|(at, entry)| {
                verdict.status[*at] == Status::Valid
                    && Principal::removed_by(entry) == Some(principal)
            });
            let removals: Vec<_> = removals.collect();
            if removals
                .iter()
                .any(|(_, it)| !matches!(it.action, Action::Grant { .. }))
            {
                continue;
            }
            let unseen = graph.entries().enumerate().filter(|(at, entry)| {
                Principal::signer_of(entry) == principal
                    && Subject::restricted_by(entry).is_some()
                    && !verdict.disputed.contains(at)
                    && removals.iter().any(|(it, _)| !graph.precedes(*it, *at))
            });
            self.applied.extend(unseen.map(|(at, _)| at));
        }
        self.applied.len() > before
    }

    /// Records the restrictions that are in force.
    pub(super) fn remember(&mut self, evaluation: &Evaluation) {
        let (graph, status) = (&self.graph, &evaluation.verdict.status);
        let all = 0..graph.len();
        let (valid, mut void): (Vec<usize>, Vec<usize>) = all
            .filter(|at| Subject::restricted_by(graph.entry(*at)).is_some())
            .partition(|at| status[*at] == Status::Valid);
        void.retain(|at| !is_decided(graph, status, *at));
        self.applied.extend(valid);
        let dates = graph
            .entries()
            .zip(status)
            .filter(|it| *it.1 == Status::Valid);
        let mut dates: Vec<Time> = dates.map(|(entry, _)| entry.at).collect();
        dates.sort_unstable();
        self.date = dates.get(dates.len() / 2).copied().unwrap_or_default();
        self.undecided = void;
        let voided = evaluation.voided.iter();
        self.memory.voided = voided.map(|at| graph.entry(*at).hash).collect();
        self.next_expiry = evaluation.roster.open_deadlines().map(|it| it.1).min();
    }
}
