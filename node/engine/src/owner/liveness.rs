//! Liveness of peers: unreachable nodes, audits, partitions and the duplicate tasks that they cause.

pub(super) mod duplicates;
mod recover;
pub(super) mod reopen;
mod unreachable;
mod unresolved;

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::{JobId, NodeId, Time};

use super::timers::{Timer, Timers};
use crate::context::Ctx;
use crate::effect::Save;
use crate::partitions::PartitionLog;
use duplicates::Duplicates;
use reopen::Returned;
use unreachable::Losses;

/// The owner's knowledge of which peers are reachable, and of the effects of their absence.
#[derive(Default)]
pub(super) struct Liveness {
    /// Unreachable nodes whose tasks still wait for them, and since when.
    absent: SortedMap<NodeId, Time>,
    /// Peers that are not in the gossip view, and the deadline of the search for each.
    searches: SortedMap<NodeId, Time>,
    /// Whether the node has restarted and its view is still filling.
    recovering: bool,
    losses: Losses,
    duplicates: Duplicates,
    returned: Returned,
    partitions: PartitionLog,
    audits: u32,
    audit_scheduled: bool,
}

impl Liveness {
    /// Whether a node is dead or has left, or the search for it has timed out. Starts that search if necessary.
    pub(super) fn is_gone(&mut self, node: NodeId, timers: &mut Timers, ctx: &Ctx<'_>) -> bool {
        if let Some(state) = ctx.gossip.state(&node) {
            return !state.is_live();
        }
        !ctx.gossip.is_linked(&node) && self.search(node, ctx.now, ctx.search_timeout(), timers)
    }

    /// Searches for a node that is not in the view. Returns whether the search has timed out.
    fn search(&mut self, node: NodeId, now: Time, timeout: Duration, timers: &mut Timers) -> bool {
        if self.recovering {
            return false;
        }
        self.searches.entry(node).or_insert_with(|| {
            timers.set(now + timeout, Timer::Unresolved(node));
            now + timeout
        });
        self.has_search_expired(node, now)
    }

    fn has_search_expired(&self, node: NodeId, now: Time) -> bool {
        self.searches.get(&node).is_some_and(|at| *at <= now)
    }

    fn retain_searches(&mut self, is_needed: impl Fn(&NodeId) -> bool) {
        self.searches.retain(|node, _| is_needed(node));
    }

    pub(super) const fn is_recovering(&self) -> bool {
        self.recovering
    }

    const fn set_recovering(&mut self, recovering: bool) {
        self.recovering = recovering;
    }

    fn on_alive(&mut self, node: NodeId, now: Time) {
        self.searches.remove(&node);
        self.absent.remove(&node);
        self.partitions.back(node, now);
    }

    /// A node was marked dead, or has `left` the cluster. `is_cut_off` is whether no other node responds either.
    fn on_gone(&mut self, node: NodeId, left: bool, is_cut_off: bool, now: Time) {
        if left {
            self.partitions.back(node, now);
        } else {
            self.partitions.lost(node, now);
            self.losses.lost(node, is_cut_off, now);
        }
    }

    /// Minimum time to wait for an unreachable node. It grows if the node is lost repeatedly.
    pub(super) fn grace_period(&self, node: &NodeId, now: Time) -> Duration {
        self.losses.grace_period(node, now)
    }

    /// Since when tasks have been waiting for an unreachable node.
    pub(super) fn absent_since(&self, node: &NodeId) -> Option<Time> {
        self.absent.get(node).copied()
    }

    pub(super) fn absent_nodes(&self) -> Vec<NodeId> {
        self.absent.keys().copied().collect()
    }

    fn wait_for(&mut self, node: NodeId, since: Time) {
        self.absent.insert(node, since);
    }

    fn stop_waiting_for(&mut self, node: &NodeId) {
        self.absent.remove(node);
    }

    /// Sets the audit timer, unless it is set or an audit is running.
    pub(super) fn schedule_audit(&mut self, at: Time, timers: &mut Timers) {
        if !std::mem::replace(&mut self.audit_scheduled, true) {
            timers.set(at, Timer::Audit);
        }
    }

    /// Counts an audit interval, and returns its number.
    const fn count_audit(&mut self) -> u32 {
        self.audits = self.audits.wrapping_add(1);
        self.audits
    }

    /// Ends an audit. Returns the partition records if they need saving.
    fn end_audit(&mut self) -> Option<Save> {
        self.audit_scheduled = false;
        self.partitions.news()
    }

    /// Number of audits so far, wrapping.
    pub(super) const fn audits(&self) -> u32 {
        self.audits
    }

    /// Another owner acts for a job, so its duplicates are no longer stopped from here.
    pub(super) fn forget_job(&mut self, job: JobId) {
        self.duplicates.retain(|_, task| task.job != job);
    }

    pub(super) const fn partitions(&self) -> &PartitionLog {
        &self.partitions
    }

    pub(super) const fn partitions_mut(&mut self) -> &mut PartitionLog {
        &mut self.partitions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, at};

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn a_missing_node_is_gone_only_after_a_search() {
        let (mut liveness, mut timers) = (Liveness::default(), Timers::default());
        liveness.set_recovering(true);
        assert!(!liveness.search(A, at(0), Duration::ZERO, &mut timers));
        liveness.set_recovering(false);
        assert!(!liveness.search(A, at(1), TIMEOUT, &mut timers));
        assert_eq!(timers.next_deadline(), Some(at(11)));
        assert!(liveness.search(A, at(11), TIMEOUT, &mut timers));
        liveness.on_alive(A, at(12));
        assert!(!liveness.search(A, at(13), TIMEOUT, &mut timers));
    }

    #[test]
    fn a_returning_node_ends_its_absence_and_its_partition() {
        let mut liveness = Liveness::default();
        liveness.on_gone(A, false, false, at(1));
        liveness.wait_for(A, at(1));
        assert_eq!(liveness.absent_nodes(), [A]);
        liveness.on_alive(A, at(5));
        assert_eq!(liveness.absent_since(&A), None);
        assert!(
            liveness
                .partitions()
                .iter()
                .map(|it| it.ended())
                .eq([Some(at(5))])
        );
        assert!(liveness.end_audit().is_some() && liveness.end_audit().is_none());
    }

    #[test]
    fn one_audit_is_scheduled_at_a_time() {
        let (mut liveness, mut timers) = (Liveness::default(), Timers::default());
        liveness.schedule_audit(at(2), &mut timers);
        liveness.schedule_audit(at(1), &mut timers);
        assert_eq!(timers.pop_due(at(2)), Some(Timer::Audit));
        assert_eq!(timers.next_deadline(), None);
        liveness.end_audit();
        liveness.schedule_audit(at(4), &mut timers);
        assert_eq!(timers.next_deadline(), Some(at(4)));
    }
}
