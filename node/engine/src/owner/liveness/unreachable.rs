//! Rescheduling the tasks of unreachable nodes, immediately or after the job's `replace_after`.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_sorted::SortedMap;
use starling_units::Backoff;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::{Epoch, NodeId, TaskId, Time};

use crate::context::Ctx;
use crate::effect::EventKind;
use crate::invariant::violated;
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::timers::Timer;

/// Losses of a node count as consecutive if they are less than this apart.
const LOSS_WINDOW: Duration = Duration::from_secs(60);
/// Number of consecutive losses after which a node's tasks are still rescheduled immediately.
const SUDDEN_LOSSES: u32 = 2;
/// Grace period after the next loss. Each further loss doubles it.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Maximum grace period.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of nodes whose losses are counted.
const MAX_LOSSES: usize = 1_024;

/// Recent losses per node, so that a flapping link does not restart the tasks behind it every time. Those
/// during which this node was cut off from all others are counted apart, because the lost node is not their cause.
#[derive(Debug, Default)]
pub(super) struct Losses(SortedMap<(NodeId, bool), (u32, Time)>);

impl Losses {
    pub(super) fn lost(&mut self, node: NodeId, is_cut_off: bool, now: Time) {
        let key = (node, is_cut_off);
        if self.0.len() >= MAX_LOSSES {
            self.0.retain(|_, (_, last)| *last + LOSS_WINDOW > now);
        }
        if self.0.len() >= MAX_LOSSES && !self.0.contains_key(&key) {
            return;
        }
        let (count, last) = self.0.entry(key).or_insert((0, now));
        if *last + LOSS_WINDOW <= now {
            *count = 0;
        }
        (*count, *last) = (count.saturating_add(1), now);
    }

    /// Minimum wait for a lost node before its tasks are rescheduled.
    pub(super) fn grace_period(&self, node: &NodeId, now: Time) -> Duration {
        let kinds = self.0.range((*node, false)..=(*node, true));
        let known = kinds.map(|it| it.1).max_by_key(|(_, last)| *last);
        let Some((count, _)) = known.filter(|(_, last)| *last + LOSS_WINDOW > now) else {
            return Duration::ZERO;
        };
        match count.checked_sub(SUDDEN_LOSSES + 1) {
            None => Duration::ZERO,
            Some(more) => Backoff::new(MIN_GRACE_PERIOD, MAX_GRACE_PERIOD).nth(more),
        }
    }
}

impl Owner {
    /// Reschedules the tasks of a node that is dead or has left.
    pub(crate) fn node_gone(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        self.scheduler.on_node_gone(node);
        self.liveness.duplicates.retain(|host, _| host != node);
        self.forget_moves_at(node);
        let left = ctx.gossip.has_left(&node);
        let since = self.liveness.absent_since(&node).unwrap_or(ctx.now);
        let grace = self.liveness.grace_period(&node, ctx.now);
        let (mut due, mut bound) = (Vec::new(), false);
        let mut next: Option<Time> = None;
        for id in self.scheduler.placements().at(&node) {
            let Some(job) = self.jobs.get(&id.job) else {
                continue;
            };
            let replace_after = Duration::from_millis(job.spec.replace_after_ms);
            let until = since + replace_after.max(grace);
            let halting = job.task(id.index).is_none_or(|task| task.halting);
            if left || halting {
                due.push(id);
            } else if job.spec.waits_for_host(job.owners.len())
                || self.scheduler.is_bound_to(job, node, &self.jobs, ctx)
            {
                bound = true;
            } else if until <= ctx.now {
                due.push(id);
            } else {
                next = Some(next.map_or(until, |next| next.min(until)));
            }
        }
        match next {
            Some(next) => {
                self.liveness.wait_for(node, since);
                self.timers.set(next, Timer::Absent(node));
            }
            None if bound => {
                self.liveness.wait_for(node, since);
            }
            None => self.liveness.stop_waiting_for(&node),
        }
        for id in due {
            self.displace(id, node, ctx);
        }
    }

    /// Records in the partition log that a node is unreachable or has left.
    pub(crate) fn note_gone(&mut self, node: NodeId, left: bool, ctx: &Ctx<'_>) {
        let mut members = ctx.gossip.members();
        let is_cut_off = !members.any(|it| it.node != ctx.me && it.state == MemberState::Alive);
        self.liveness.on_gone(node, left, is_cut_off, ctx.now);
        // The next audit saves the log.
        self.ensure_audit(ctx);
    }

    /// Since when tasks have been waiting for an unreachable node.
    pub(crate) fn absent_since(&self, node: &NodeId) -> Option<Time> {
        self.liveness.absent_since(node)
    }

    /// Abandons a task's placement on an unreachable node, and reschedules the task.
    pub(in crate::owner) fn displace(&mut self, id: TaskId, node: NodeId, ctx: &mut Ctx<'_>) {
        self.scheduler.remove_placement(Some(node), id, &self.jobs);
        let Some(mut task) = self
            .jobs
            .task_mut(id)
            .filter(|task| !task.state.is_over() && task.node == Some(node))
        else {
            return violated!("{id} is indexed at {node:?} but is not placed there");
        };

        let detail = "its node is unreachable or has left".to_owned();
        task.abandon_placement(node, detail.clone(), ctx.now);
        emit(ctx, EventKind::TaskDisplaced, id, Some(node), detail);
        self.liveness.partitions_mut().displaced(node, id);
        self.replicate_task(id, ctx.me);
        self.reschedule(id, Duration::ZERO, ctx);
    }

    /// A host has placements that it had reported as lost: its reports about them count again.
    pub(in crate::owner) fn on_found(&mut self, node: NodeId, tasks: &[(TaskId, Epoch)]) {
        for (id, epoch) in tasks.iter().take(MAX_TASKS) {
            if let Some(mut task) = self.jobs.task_mut(*id) {
                task.remember_orphan(node, *epoch);
            }
        }
    }

    /// A node has been unreachable for the `replace_after` of one of its tasks.
    pub(in crate::owner) fn on_absence_timeout(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        if self.liveness.absent_since(&node).is_some() && !ctx.is_alive(&node) {
            self.node_gone(node, ctx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_period_grows_with_repeated_losses() {
        let (mut losses, node) = (Losses::default(), NodeId([1; 32]));
        let mut now = Time::ZERO;
        let mut waits = Vec::new();
        for _ in 0..7 {
            now = now + Duration::from_secs(4);
            losses.lost(node, false, now);
            waits.push(losses.grace_period(&node, now).as_secs());
        }
        assert_eq!(waits, [0, 0, 10, 20, 40, 60, 60]);
        now = now + LOSS_WINDOW;
        losses.lost(node, false, now);
        assert_eq!(losses.grace_period(&node, now), Duration::ZERO);
    }
}
