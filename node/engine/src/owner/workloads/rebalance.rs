//! Restores the spread of a service's replicas, for example after a cold start or a rolling reboot.
//!
//! One replica moves at a time, and it keeps running until its replacement is ready. Replicas that cannot overlap with their
//! replacement never move.

use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::select::Purpose;
use starling_sorted::SortedMap;
use starling_wire::job::Partition;
use starling_wire::update::Order;
use starling_wire::{JobId, JobSpec, NodeId, TaskId, Time};

use super::moves::MoveReason;
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::effect::{CommandError, Reply};
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::zones::{Domain, Spread};
use crate::replicas::is_service;
use crate::trust::could_run;

/// Time for which an imbalance must last before a replica moves by itself, and the interval between such moves of a job.
const MOVE_INTERVAL: Duration = Duration::from_secs(30);
/// The same after a move that did not improve the spread.
const FAILURE_DELAY: Duration = Duration::from_secs(600);

/// The distance of a service's replicas from an even spread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imbalance {
    /// Number of replicas that have yet to move, including one that is moving.
    pub moves: u32,
    /// The reason why no replica can move now, for users.
    pub obstacle: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The earliest time of a move that no user has requested.
    next: Time,
    is_requested: bool,
    /// The number of moves that remained before the last one.
    before: Option<u32>,
    has_failed: bool,
}

/// The services whose replicas are not spread evenly.
#[derive(Debug, Default)]
pub(super) struct Rebalancing {
    jobs: SortedMap<JobId, Progress>,
    moves: u64,
}

impl Rebalancing {
    pub(super) const fn moves(&self) -> u64 {
        self.moves
    }
}

/// The number of moves from the fullest domain to the emptiest of `targets` until they differ by at most one replica.
fn moves_needed(
    mut counts: SortedMap<Domain<'_>, u32>,
    is_target: impl Fn(&Domain<'_>) -> bool,
) -> u32 {
    let mut moves = 0;
    loop {
        let most = counts
            .iter()
            .max_by_key(|(_, count)| **count)
            .map(|(domain, count)| (*domain, *count));
        let fewest = counts
            .iter_mut()
            .filter(|(domain, _)| is_target(domain))
            .map(|(_, count)| count)
            .min();
        let Some(((source, most), fewest)) = most
            .zip(fewest)
            .filter(|((_, most), fewest)| *most > **fewest + 1)
        else {
            return moves;
        };
        *fewest += 1;
        counts.insert(source, most - 1);
        moves += 1;
    }
}

/// The reason why a job's replicas never move.
pub(in crate::owner) fn permanent_obstacle(spec: &JobSpec) -> Option<&'static str> {
    if spec.named_volumes().next().is_some() || spec.has_anonymous_volumes() {
        Some("its replicas use volumes")
    } else if spec.state_paths().next().is_some() {
        Some("its replicas write to a host path")
    } else if spec.partition == Partition::Stop
        || spec
            .update
            .as_ref()
            .is_some_and(|it| it.order == Order::StopFirst)
    {
        Some("a replica would have to stop before its replacement starts")
    } else if spec.sizing.has_backlog() {
        Some("its workers may be processing items")
    } else if !spec.sharing.near.is_empty() {
        Some("its replicas run near other jobs")
    } else {
        None
    }
}

impl Owner {
    pub(crate) fn imbalance(&self, id: JobId, gossip: &Gossip) -> Imbalance {
        let job = self.jobs.get(&id).filter(|job| job.actor == gossip.me());
        let mut imbalance = job
            .map(|job| self.next_move(job, gossip).0)
            .unwrap_or_default();
        if self.workloads.moves.is_rebalancing(id) {
            return Imbalance {
                moves: imbalance.moves + 1,
                obstacle: None,
            };
        }
        if imbalance.moves > 0
            && self
                .workloads
                .rebalancing
                .jobs
                .get(&id)
                .is_some_and(|it| it.has_failed)
        {
            imbalance
                .obstacle
                .get_or_insert("the last replacement failed or did not improve the spread");
        }
        imbalance
    }

    fn replicas_on(&self, job: &Job, node: &NodeId) -> usize {
        self.scheduler
            .placements()
            .at(node)
            .filter(|task| task.job == job.id)
            .count()
    }

    /// Whether a node with free capacity is stable and can take another replica.
    fn can_receive(&self, job: &Job, node: &NodeId, now: Time) -> bool {
        let own_name = job.spec.resolve_name(&job.spec.name);
        let is_exclusive = job
            .spec
            .sharing
            .apart
            .iter()
            .any(|name| job.spec.resolve_name(name) == own_name);
        !(is_exclusive && self.replicas_on(job, node) > 0)
            && self.liveness.grace_period(node, now).is_zero()
    }

    /// A job's imbalance, and the task that moves next unless there is an obstacle.
    fn next_move(&self, job: &Job, gossip: &Gossip) -> (Imbalance, Option<TaskId>) {
        // The workers of a pool hold state, and only their framework knows which one may go.
        let is_pool = job.spec.batch.keep_alive_ms.is_some();
        let is_active = job.state == JobState::Active && is_service(&job.spec) && !is_pool;
        let Some(spread) = Spread::of(job, std::iter::empty(), gossip).filter(|_| is_active) else {
            return Default::default();
        };
        let need = need_of(&job.spec);
        let nodes = gossip.members().filter_map(as_candidate(gossip));
        let nodes: Vec<_> = nodes
            .filter(|it| Purpose::Place.admits(&need, it))
            .filter(|it| could_run(gossip, &it.node, it.facts.labels, &job.spec))
            .collect();
        let counts: SortedMap<_, _> = nodes
            .iter()
            .map(|it| (spread.domain(&it.node), spread.beside(&it.node)))
            .collect();
        let moves = moves_needed(counts.clone(), |_| true);
        if moves == 0 {
            return Default::default();
        }
        let open = self.move_targets(job, need, nodes.iter().copied(), gossip);
        let open = open
            .iter()
            .flatten()
            .filter(|it| self.can_receive(job, &it.node, gossip.now()));
        let open: Vec<Domain<'_>> = open.map(|known| spread.domain(&known.node)).collect();
        let is_changing = job.is_updating()
            || self.workloads.successor(job.id, &self.jobs).is_some()
            || job.role.paused_until().is_some();
        let obstacle = permanent_obstacle(&job.spec)
            .or_else(|| {
                is_changing.then_some("it is being updated, or its acting owner has just changed")
            })
            .or_else(|| {
                (self.unavailable(job) > 0 || self.workloads.moves.has_job(job.id))
                    .then_some("not all its replicas are ready")
            })
            .or_else(|| {
                (moves_needed(counts, |it| open.contains(it)) == 0)
                    .then_some("the nodes with fewer replicas have no free capacity")
            });
        let placed = (0..)
            .zip(&job.tasks)
            .filter(|(_, task)| task.state.is_placed());
        let movable = placed
            .filter_map(|(index, task)| Some((index, task.node?)))
            .filter(|(_, node)| nodes.iter().any(|it| it.node == *node));
        let beside = |node: &NodeId| (spread.beside(node), self.replicas_on(job, node));
        let next = movable
            .max_by_key(|(_, node)| beside(node))
            .map(|(index, _)| job.task_id(index));
        (
            Imbalance { moves, obstacle },
            next.filter(|_| obstacle.is_none()),
        )
    }

    /// Moves a service's replicas without the delays, on a user's request.
    pub(crate) fn request_rebalancing(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        if !self.is_acting(id, ctx.me) {
            return Err(CommandError::UnknownJob(id));
        }
        let fresh = Progress {
            next: ctx.now,
            is_requested: true,
            before: None,
            has_failed: false,
        };
        let progress = self.workloads.rebalancing.jobs.entry(id).or_insert(fresh);
        // A client that repeats its request must see a failure first.
        if !progress.has_failed || progress.next <= ctx.now + (FAILURE_DELAY - MOVE_INTERVAL) {
            (progress.is_requested, progress.has_failed) = (true, false);
        }
        self.rebalance(id, false, ctx);
        Ok(Reply::Done)
    }

    /// Begins the moves that are due. Each call begins at most one that no user has requested.
    pub(in crate::owner) fn rebalance_all(&mut self, ctx: &mut Ctx<'_>) {
        let services = self.jobs.values().filter(|job| {
            job.actor == ctx.me && job.state == JobState::Active && is_service(&job.spec)
        });
        let services: Vec<JobId> = services.map(|job| job.id).collect();
        self.workloads
            .rebalancing
            .jobs
            .retain(|id, _| services.binary_search(id).is_ok());
        let mut may_move = !self.replication.is_handing_over();
        for id in services {
            may_move &= !self.rebalance(id, may_move, ctx);
        }
    }

    /// Continues the rebalancing that users have requested.
    pub(super) fn rebalance_requested(&mut self, ctx: &mut Ctx<'_>) {
        let requested = self
            .workloads
            .rebalancing
            .jobs
            .iter()
            .filter(|(_, progress)| progress.is_requested);
        for id in requested.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.rebalance(id, false, ctx);
        }
    }

    /// Begins a job's next move if it was requested, or if it is due and `may_move`. Returns whether it did.
    fn rebalance(&mut self, id: JobId, may_move: bool, ctx: &mut Ctx<'_>) -> bool {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| job.actor == ctx.me && !self.workloads.moves.has_job(id));
        let Some((imbalance, next)) = job.map(|job| self.next_move(job, ctx.gossip)) else {
            return false;
        };
        let jobs = &mut self.workloads.rebalancing.jobs;
        if imbalance.moves == 0 {
            jobs.remove(&id);
            return false;
        }
        let fresh = Progress {
            next: ctx.now + MOVE_INTERVAL,
            is_requested: false,
            before: None,
            has_failed: false,
        };
        let progress = jobs.entry(id).or_insert(fresh);
        if progress
            .before
            .take()
            .is_some_and(|before| before <= imbalance.moves)
        {
            *progress = Progress {
                next: ctx.now + FAILURE_DELAY,
                has_failed: true,
                ..fresh
            };
        }
        progress.is_requested &= next.is_some();
        let Some(task) =
            next.filter(|_| progress.is_requested || (may_move && progress.next <= ctx.now))
        else {
            return false;
        };
        *progress = Progress {
            is_requested: progress.is_requested,
            before: Some(imbalance.moves),
            ..fresh
        };
        self.workloads.rebalancing.moves += 1;
        self.begin_voluntary_move(task, MoveReason::Rebalanced, ctx);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_move_until_domains_differ_by_at_most_one() {
        let moves = |counts: [u32; 3], targets: &[&str]| {
            let counts = ["a", "b", "c"].map(Ok).into_iter().zip(counts).collect();
            moves_needed(counts, |domain| {
                domain.is_ok_and(|name| targets.contains(&name))
            })
        };
        assert_eq!(moves([6, 0, 0], &["a", "b", "c"]), 4);
        assert_eq!(moves([6, 0, 0], &["b"]), 3);
        assert_eq!(moves([2, 1, 1], &["a", "b", "c"]), 0);
    }
}
