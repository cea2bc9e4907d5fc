//! Predicts a job's final state from the times of the user's commands and their replies. It knows nothing of stamps,
//! tables or owners.

use std::time::Duration;

use starling_engine::RequestId;
use starling_sorted::SortedSet;
use starling_wire::{NodeId, Time};

use super::client::Submitted;
use super::run::Run;

/// Maximum time until a daemon handles a command that it never answers.
const MAX_PAUSE: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Version,
    Count,
    /// 1 or 0.
    Runs,
}

/// The request of one command for one field.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wish {
    pub(super) field: Field,
    pub(super) value: u32,
    pub(super) request: RequestId,
    pub(super) node: NodeId,
    pub(super) sent: Time,
    /// The time of the reply, and whether another node must have had the command by then.
    pub(super) acknowledged: Option<(Time, bool)>,
    /// Whether the command sets the field only in some states.
    pub(super) is_conditional: bool,
}

impl Run<'_> {
    /// The wishes for a field that no later command has certainly replaced, and whether any is certain.
    pub(super) fn last_wishes<'a>(
        &self,
        job: &'a Submitted,
        field: Field,
    ) -> (Vec<&'a Wish>, bool) {
        let all = job.wishes.iter().filter(|it| it.field == field);
        let is_certain = |it: &&Wish| {
            let is_stored = |(_, is_copied)| {
                // A demotion deletes the node's declarations.
                let losses = self.erased.len() + self.demoted.len();
                let is_lost = self.erased.contains(&it.node) || self.demoted.contains_key(&it.node);
                !is_lost || (is_copied && losses == 1)
            };
            !it.is_conditional && it.acknowledged.is_some_and(is_stored)
        };
        let last = all.clone().filter(is_certain).map(|it| it.sent).max();
        let is_replaced = |it: &Wish| {
            last.is_some_and(|last| {
                it.acknowledged.map_or(it.sent + MAX_PAUSE, |it| it.0) + self.skew(last) <= last
                    && it.sent < last
            })
        };
        (all.filter(|it| !is_replaced(it)).collect(), last.is_some())
    }

    /// The values that a field may have at the end. A job without a certain command need not run.
    pub(super) fn predicted(&self, job: &Submitted, field: Field) -> SortedSet<u32> {
        let (wishes, is_certain) = self.last_wishes(job, field);
        wishes
            .iter()
            .map(|it| it.value)
            .chain((field == Field::Runs && !is_certain).then_some(0))
            .collect()
    }

    /// The time within which a wrong clock can reorder commands. Without faults, a node knows the earlier ones.
    fn skew(&self, at: Time) -> Duration {
        let Some(clock) = self.plan.steps.iter().find(|step| step.verb == "clock") else {
            return Duration::ZERO;
        };
        match self.first_fault.is_some_and(|first| first <= at) {
            true => Duration::from_secs(clock.number("ahead").into()) + at.since(Time::ZERO) / 100,
            false => Duration::from_secs(if self.plan.uses("large") { 30 } else { 1 }),
        }
    }
}
