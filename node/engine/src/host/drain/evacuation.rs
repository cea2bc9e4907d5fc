//! Emptying this node during a drain with a deadline, or before it leaves.
//!
//! Owners move the replicas of services on this node's request (`owner/workloads/moves.rs`). The node itself evicts
//! tasks that no replacement can precede, and all that remain at the deadline.

use std::time::Duration;

use starling_placement::select::is_free;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::local_data::is_host_path;
use starling_wire::{Epoch, JobSpec, NodeId, Outcome, TaskId, Time};

use crate::context::Ctx;
use crate::demand::need_of;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::replicas::{DRAIN_PERIOD, destinations, is_service, takes_connections};

/// Interval at which an evacuation is advanced and its requests are repeated.
const STEP_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Evacuation {
    /// When the next step is due.
    next: Option<Time>,
    /// Placements that are out of service, and when each is stopped.
    withdrawn: SortedMap<(TaskId, Epoch), Time>,
    /// Owners whose latest request was not empty.
    asked: SortedSet<NodeId>,
}

impl Evacuation {
    pub(super) fn is_withdrawn(&self, task: TaskId, epoch: Epoch) -> bool {
        self.withdrawn.contains_key(&(task, epoch))
    }

    pub(super) const fn next_step(&self) -> Option<Time> {
        self.next
    }

    pub(super) const fn schedule(&mut self, at: Option<Time>) {
        self.next = at;
    }

    /// Takes a placement out of service. It is stopped at `at`.
    fn withdraw(&mut self, task: TaskId, epoch: Epoch, at: Time) {
        self.withdrawn.insert((task, epoch), at);
    }

    /// Removes and returns the withdrawn placements that are to be stopped now.
    fn take_due(&mut self, now: Time) -> Vec<(TaskId, Epoch)> {
        let due = self.withdrawn.iter().filter(|(_, at)| **at <= now);
        let due = due.map(|(placement, _)| *placement).collect();
        self.withdrawn.retain(|_, at| *at > now);
        due
    }

    /// Records which owners get a request. Adds an empty one for each owner whose previous request is to be cancelled.
    fn note_requests(&mut self, moves: &mut SortedMap<NodeId, Vec<(TaskId, Epoch)>>) {
        let asked = moves.keys().copied().collect();
        for owner in std::mem::replace(&mut self.asked, asked) {
            moves.entry(owner).or_default();
        }
    }
}

/// The treatment of a placement before the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Ask its owner for a replacement.
    Move,
    Evict,
    /// Let it run until the deadline. A leaving node stops it after the moves, whose replacements may depend on it.
    Keep,
}

impl Host {
    /// The drain settings have changed.
    pub(super) fn restart_evacuation(&mut self, ctx: &mut Ctx<'_>) {
        if self.drain.eviction_time().is_some() {
            self.drain.evacuation.schedule(Some(ctx.now));
        } else {
            self.request_moves(SortedMap::new(), ctx);
            self.drain.evacuation = Evacuation::default();
        }
    }

    /// Makes one step, and schedules the next one.
    pub(in crate::host) fn evacuate(&mut self, ctx: &mut Ctx<'_>) {
        self.drain.evacuation.schedule(None);
        let Some(deadline) = self.drain.eviction_time().filter(|_| !self.drain.left) else {
            return;
        };
        let mut moves: SortedMap<NodeId, Vec<(TaskId, Epoch)>> = SortedMap::new();
        let (mut evicted, mut kept) = (Vec::new(), Vec::new());
        for (task, held) in &self.held {
            let is_ending = held.is_finished() || *held.stage() == Stage::Stopping;
            if is_ending || self.drain.is_withdrawn(*task, held.epoch) {
                continue;
            }
            let is_due = deadline <= ctx.now;
            match if is_due {
                Action::Evict
            } else {
                self.action(*task, held, ctx)
            } {
                Action::Move => moves
                    .entry(held.owner())
                    .or_default()
                    .push((*task, held.epoch)),
                Action::Evict => evicted.push(*task),
                Action::Keep => kept.push(*task),
            }
        }
        if self.is_leaving() && moves.is_empty() {
            evicted.append(&mut kept);
        }
        for task in evicted {
            self.evict(task, ctx);
        }
        self.stop_withdrawn(ctx);
        self.request_moves(moves, ctx);
        if self.is_leaving() {
            self.limit_leave(ctx);
        }
        if self.is_leaving() || self.held.running() > 0 {
            let next = ctx.now + STEP_INTERVAL;
            let next = if deadline > ctx.now {
                next.min(deadline)
            } else {
                next
            };
            self.drain.evacuation.schedule(Some(next));
        }
    }

    fn action(&self, task: TaskId, held: &Allocation, ctx: &Ctx<'_>) -> Action {
        let spec = self.spec(&task.job);
        let Some(spec) = spec.filter(|spec| is_service(spec) && *held.stage() == Stage::Running)
        else {
            return if self.is_leaving() {
                Action::Evict
            } else {
                Action::Keep
            };
        };
        let ties = ctx.volumes.ties(&spec, task.index == 0);
        let is_tied = ties.iter().any(|home| is_host_path(&home.volume));
        if is_tied || destinations(&spec, ctx.me, ctx).next().is_none() {
            return Action::Keep;
        }
        if spec.binding_volumes().next().is_some() || !ties.is_empty() {
            // The replacement starts only after the volumes have moved, which needs the task to have ended.
            let is_free = |node| is_free(&need_of(&spec), &node);
            let moves = !self.is_leaving()
                && self.can_release_volumes(&spec, ctx)
                && destinations(&spec, ctx.me, ctx).any(is_free);
            return match (moves, &spec.sharing.set) {
                (false, _) => Action::Keep,
                (true, None) => Action::Evict,
                // Its owner knows whether the set can spare it.
                (true, Some(_)) => Action::Move,
            };
        }
        let owner = ctx.gossip.member(&held.owner());
        let owner = owner.filter(|owner| owner.state.is_live());
        if held.owner() == ctx.me || owner.and_then(|owner| owner.fixed).is_some() {
            Action::Move
        } else {
            Action::Keep
        }
    }

    /// Whether a job's volumes have copies, and no task that runs until the deadline holds them here.
    fn can_release_volumes(&self, spec: &JobSpec, ctx: &Ctx<'_>) -> bool {
        let own = ctx.volumes.kept_by(spec);
        let shares = |other: &JobSpec| own.iter().any(|name| other.uses_volume(name));
        let is_copied = |other: &JobSpec| {
            let names = ctx.volumes.kept_by(other);
            !names.is_empty()
                && !other.is_pinned()
                && names.iter().all(|name| {
                    other.volume_copies.contains_key(*name) || ctx.volumes.is_ready_to_move(name)
                })
        };
        let open = (&self.held)
            .into_iter()
            .filter(|(_, held)| !held.is_finished());
        let mut specs = open.filter_map(|(task, _)| self.spec(&task.job));
        specs.all(|other| !shares(&other) || (is_service(&other) && is_copied(&other)))
    }

    /// Stops a placement. A replica is first removed from service, unless no other node is left to route clients to it.
    fn evict(&mut self, task: TaskId, ctx: &mut Ctx<'_>) {
        let serves = |spec: &JobSpec| is_service(spec) && takes_connections(spec);
        let mut members = ctx.gossip.members();
        let has_clients = self.spec(&task.job).is_some_and(|spec| serves(&spec))
            && members.any(|member| member.node != ctx.me && member.state.is_live());
        match self.held.get(&task) {
            Some(held) if has_clients && *held.stage() == Stage::Running => {
                let at = ctx.now + DRAIN_PERIOD;
                self.drain.evacuation.withdraw(task, held.epoch, at);
            }
            _ => self.stop(task, Outcome::Evicted, ctx),
        }
    }

    fn stop_withdrawn(&mut self, ctx: &mut Ctx<'_>) {
        for (task, epoch) in self.drain.evacuation.take_due(ctx.now) {
            if self.current(task, epoch).is_some() {
                self.stop(task, Outcome::Evicted, ctx);
            }
        }
    }

    /// Sends each owner its list. An owner with nothing left to move gets one empty list.
    fn request_moves(
        &mut self,
        mut moves: SortedMap<NodeId, Vec<(TaskId, Epoch)>>,
        ctx: &mut Ctx<'_>,
    ) {
        self.drain.evacuation.note_requests(&mut moves);
        let urgent = self.is_leaving();
        for (owner, mut tasks) in moves {
            tasks.truncate(MAX_TASKS);
            ctx.send(owner, JobMessage::Evacuate { tasks, urgent });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, at, task};

    #[test]
    fn a_request_is_cancelled_by_one_empty_request() {
        let mut evacuation = Evacuation::default();
        evacuation.note_requests(&mut SortedMap::from([(A, vec![(task(1, 0), 1)])]));
        let counts = [0, 1].map(|_| {
            let mut moves = SortedMap::new();
            evacuation.note_requests(&mut moves);
            moves.len()
        });
        assert_eq!(counts, [1, 0]);
    }

    #[test]
    fn a_placement_stays_withdrawn_until_it_is_due() {
        let mut evacuation = Evacuation::default();
        evacuation.withdraw(task(1, 0), 7, at(2));
        assert!(evacuation.take_due(at(1)).is_empty() && evacuation.is_withdrawn(task(1, 0), 7));
        assert_eq!(evacuation.take_due(at(2)), [(task(1, 0), 7)]);
        assert!(!evacuation.is_withdrawn(task(1, 0), 7));
    }
}
