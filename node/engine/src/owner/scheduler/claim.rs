//! Claims. An owner asks a host to run tasks, and claims the next candidate if the host refuses.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::select::is_free;
use starling_placement::{Decision, Resources};
use starling_sorted::SortedSet;
use starling_units::Backoff;
use starling_wire::jobs::{JobMessage, MAX_TASKS, Refusal};
use starling_wire::{Epoch, JobId, Load, NodeId, TaskId};

use super::Placer;
use super::pending_claims::PendingClaim;
use crate::config::{CLAIM_TRIES, RESEND_DELAY};
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::effect::{Event, EventKind};
use crate::invariant::{invariant, violated};
use crate::job::{Job, QueueKey, TaskState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::saved;

/// Delay after a refused claim. An immediate retry would use the same stale load.
pub(in crate::owner) const REFUSAL_DELAY: Duration = Duration::from_millis(5);

/// The delay doubles after this many refusals in a row for each unplaced task. Races between owners cause fewer.
const REFUSALS_PER_DOUBLING: u32 = 8;
/// Maximum number of tasks whose refusals are assumed to come from one race.
const MAX_RACING: u32 = 16;

fn doublings(job: &Job) -> u32 {
    let racing = (job.counts.pending + job.counts.starting).clamp(1, MAX_RACING);
    job.refusals / (REFUSALS_PER_DOUBLING * racing)
}

fn refusal_delay(job: &Job) -> Duration {
    Backoff::new(REFUSAL_DELAY, Duration::from_secs(1)).nth(doublings(job))
}

/// A host's answer to a claim.
pub(in crate::owner) struct Claimed {
    pub(in crate::owner) job: JobId,
    pub(in crate::owner) accepted: Vec<(u32, Epoch)>,
    pub(in crate::owner) refused: Vec<(u32, Epoch, Refusal)>,
    /// The free capacity that the host reports.
    pub(in crate::owner) free: Resources,
}

/// The origin of a claim, which determines the tasks that it takes from the queue.
#[derive(Clone, Copy)]
pub(in crate::owner) enum ClaimSource<'a> {
    /// A round chose the node, by its `load`, for the job's next `tasks` tasks.
    Round {
        tasks: u32,
        decision: &'a Arc<Decision<NodeId>>,
        load: Load,
    },
    /// The node offered capacity for the job's next `tasks` tasks.
    Offer {
        tasks: u32,
        decision: &'a Arc<Decision<NodeId>>,
    },
    /// A hold on the node has capacity for the job's next task.
    Hold { decision: &'a Arc<Decision<NodeId>> },
    /// The node has locked capacity for the next `tasks` members of a gang, which all get the same `epoch`.
    Gang {
        tasks: u32,
        decision: &'a Arc<Decision<NodeId>>,
        epoch: Epoch,
    },
    /// One task is retried on its previous node. It does not wait for its turn.
    Retry { index: u32 },
}

impl Placer<'_> {
    /// Binds pending tasks of a job to `node` and claims capacity there. Every claim starts here.
    pub(in crate::owner) fn bind(
        &mut self,
        key: QueueKey,
        node: NodeId,
        source: ClaimSource<'_>,
        ctx: &mut Ctx<'_>,
    ) {
        let (tasks, decision, mut load, epoch) = match source {
            ClaimSource::Round {
                tasks,
                decision,
                load,
            } => (tasks, Some(decision), Some(load), None),
            ClaimSource::Offer { tasks, decision } => (tasks, Some(decision), None, None),
            ClaimSource::Hold { decision } => (1, Some(decision), None, None),
            ClaimSource::Gang {
                tasks,
                decision,
                epoch,
            } => (tasks, Some(decision), None, Some(epoch)),
            ClaimSource::Retry { .. } => (1, None, None, None),
        };
        let indices = if let ClaimSource::Retry { index } = source {
            self.scheduler.queue.remove(&key, index);
            vec![index]
        } else {
            self.take_tasks(&key, tasks, ctx)
        };
        self.account_for(key.job, indices.len(), source, ctx);
        invariant!(
            !indices.is_empty(),
            "cannot claim {node:?} for {}: no task is queued",
            key.job
        );
        let tasks = self.assign(key.job, (node, epoch), indices, decision, ctx);
        self.scheduler.queue.claimed(&key);
        if let Some((index, _)) = tasks.first() {
            self.note_volume_maker(key.job, *index, ctx);
        }
        for chunk in tasks.chunks(MAX_TASKS) {
            let claim = PendingClaim {
                job: key.job,
                node,
                tasks: chunk.to_vec(),
                tries: 1,
                // The first claim changes the load, so the others do not carry it.
                load: load.take(),
            };
            let request = self.scheduler.request();
            self.send_claim(request, &claim, ctx);
            self.scheduler.claims.insert(request, claim);
        }
    }

    /// Notes that `tasks` tasks of a job are about to be claimed.
    fn account_for(&mut self, id: JobId, tasks: usize, source: ClaimSource<'_>, ctx: &Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        invariant!(
            self.is_covered(job, tasks, ctx),
            "{id} is claimed beyond its project's allowance"
        );
        self.scheduler.accounts.touch();
        self.scheduler.preemptions.on_placed(id);
        let is_free = matches!(
            source,
            ClaimSource::Round { .. } | ClaimSource::Offer { .. }
        );
        if let Some(account) = self
            .scheduler
            .accounts
            .get_mut(&job.spec.project)
            .filter(|_| is_free)
        {
            account.starvation.take_if(|it| !it.is_reclaiming(ctx.now));
        }
    }

    /// Records `node` as the host of pending tasks. Returns each task's index and new epoch.
    fn assign(
        &mut self,
        id: JobId,
        (node, common_epoch): (NodeId, Option<Epoch>),
        indices: Vec<u32>,
        decision: Option<&Arc<Decision<NodeId>>>,
        ctx: &Ctx<'_>,
    ) -> Vec<(u32, Epoch)> {
        let Some(job) = self.jobs.get_mut(&id) else {
            violated!("cannot assign tasks of {id}: unknown job");
            return Vec::new();
        };
        invariant!(
            job.actor == ctx.me,
            "cannot assign tasks of {}: not the acting owner",
            job.id
        );
        invariant!(
            job.durable,
            "cannot assign tasks of {}: the job is not on disk",
            job.id
        );
        let mut tasks = Vec::new();
        for index in indices {
            let Some(task) = job.task(index) else {
                violated!("cannot assign {}.{index}: unknown task", job.id);
                continue;
            };
            let (last, state) = (task.epoch.max(task.highest_epoch()), task.state);
            invariant!(
                state == TaskState::Pending,
                "cannot assign {}.{index}: it is {state:?}",
                job.id
            );
            let gone = job.role.takeover().and_then(|takeover| takeover.from);
            if let Some(gone) = gone.filter(|_| last == 0) {
                // No host has reported the task since the takeover.
                self.partitions.displaced(gone, job.task_id(index));
            }
            let epoch = common_epoch.unwrap_or_else(|| job.next_epoch(last));

            let search = job.search.clone();
            if let Some(mut task) = job.task_mut(index) {
                task.place(node, epoch, decision, search);
            }
            let id = job.task_id(index);
            self.scheduler.placements.insert(node, id);
            tasks.push((index, epoch));
        }
        tasks
    }

    pub(super) fn send_claim(&mut self, request: u64, claim: &PendingClaim, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&claim.job) else {
            return violated!("cannot send a claim for {}: unknown job", claim.job);
        };
        self.timers
            .set(ctx.now + RESEND_DELAY, Timer::Claim(request));
        if !ctx.proofs.is_authorized(job.id, ctx.gossip) {
            // The claim times out, unless an admin signs the job until then.
            return;
        }
        let proof = (ctx.proofs).issue_to_host(job, claim.node, ctx.now, ctx.gossip);
        let (spec, tasks) = (Arc::clone(&job.spec), claim.tasks.clone());
        let owners = job.owners.clone();
        ctx.send_with(
            claim.node,
            JobMessage::Claim {
                request,
                job: claim.job,
                spec,
                tasks,
                owners,
                load: claim.load,
            },
            Vec::from_iter(proof),
        );
    }
}

impl Owner {
    /// A host answered a claim.
    pub(in crate::owner) fn on_claimed(
        &mut self,
        from: NodeId,
        request: u64,
        answer: Claimed,
        ctx: &mut Ctx<'_>,
    ) {
        let Claimed {
            job: id,
            accepted,
            refused,
            free,
        } = answer;
        self.scheduler.claims.answered(request, from);
        if refused.is_empty() {
            self.scheduler.distrusted.clear(&from);
            if let Some(job) = self.jobs.get_mut(&id)
                && self.scheduler.queue.get(&job.queue_key()).is_none()
            {
                job.waits = None;
                if !self.scheduler.claims.has_job(id) {
                    job.search = None;
                }
            }
        } else if let Some(job) = self.jobs.get(&id)
            && refused.iter().any(|(.., why)| *why == Refusal::Full)
            && job.spec.need.fits(&free)
            && !job.is_host_bound()
        {
            self.scheduler.distrusted.add(from, ctx.now);
        }
        if refused.is_empty() {
            self.placer().release_unneeded_holds(id, ctx);
        }
        let (is_refused, mut pause) = (accepted.is_empty(), REFUSAL_DELAY);
        for (index, epoch) in accepted.into_iter().take(MAX_TASKS) {
            self.accepted(from, TaskId { job: id, index }, epoch, ctx);
        }
        if let Some(job) = self.jobs.get_mut(&id) {
            job.refusals = if is_refused {
                job.refusals.saturating_add(1)
            } else {
                0
            };
            pause = refusal_delay(job);
            // A host at which projects compete serves only its waitlist, which a job joins after a probe.
            job.asks_hosts |=
                doublings(job) > 0 || refused.iter().any(|(.., why)| *why == Refusal::Slowed);
            job.is_repelled |= refused.iter().any(|(.., why)| *why == Refusal::Constraint);
        }
        let mut rejected = Vec::new();
        for (index, epoch, refusal) in refused.into_iter().take(MAX_TASKS) {
            let task = TaskId { job: id, index };
            if !self.is_starting_at(from, task, epoch) {
                continue;
            }
            tracing::debug!(%task, node = ?from, ?refusal, "a claim was refused");
            self.counters.refused += 1;
            self.placer()
                .log_search(id, |log| log.on_refusal(from, refusal));
            if matches!(refusal, Refusal::Full | Refusal::Changed) && ctx.config.policy.bounce {
                rejected.push(index);
            } else {
                self.reschedule(task, pause, ctx);
            }
        }
        if !rejected.is_empty() {
            self.claim_next(id, &rejected, from, ctx);
        }
    }

    /// A host accepted a placement. It is stopped if it has been abandoned meanwhile.
    fn accepted(&mut self, from: NodeId, id: TaskId, epoch: Epoch, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id.job) else {
            return;
        };
        let Some(task) = job.task(id.index) else {
            return;
        };
        let is_current = task.epoch == epoch && task.node == Some(from);
        let starts = is_current && task.state == TaskState::Starting;
        if starts {
            ctx.fx.saves.push(saved::save_task(id, task).lazy());
            Self::emit_placed(job, id.index, from, ctx);
        }
        if !is_current || (starts && task.halting) {
            ctx.send(from, JobMessage::Halt(vec![(id, epoch)]));
        } else if starts {
            self.offer(id, epoch, from, ctx);
        }
    }

    /// Whether a placement is the current one, and its host has not reported it running.
    fn is_starting_at(&self, node: NodeId, id: TaskId, epoch: Epoch) -> bool {
        let task = self.jobs.task(id);
        task.is_some_and(|task| {
            task.epoch == epoch && task.node == Some(node) && task.state == TaskState::Starting
        })
    }

    /// Resends a claim that timed out. After the last attempt its tasks are rescheduled.
    pub(in crate::owner) fn on_claim_timeout(&mut self, request: u64, ctx: &mut Ctx<'_>) {
        let Some(mut claim) = self.scheduler.claims.remove(request) else {
            return;
        };
        // Some may have been reported running, or have ended, or been placed elsewhere, meanwhile.
        let mut tasks = std::mem::take(&mut claim.tasks);
        tasks.retain(|(index, epoch)| {
            let id = TaskId {
                job: claim.job,
                index: *index,
            };
            self.is_starting_at(claim.node, id, *epoch)
        });
        claim.tasks = tasks;
        if claim.tasks.is_empty() {
            return;
        }
        // A stalled link delivers the claim later, so another claim would start the tasks twice.
        let stall = ctx.gossip.failure_timeout(&claim.node).unwrap_or_default();
        if claim.tries < CLAIM_TRIES || RESEND_DELAY * claim.tries < stall {
            claim.tries += 1;
            self.placer().send_claim(request, &claim, ctx);
            self.scheduler.claims.insert(request, claim);
            return;
        }
        let id = |index| TaskId {
            job: claim.job,
            index,
        };
        let halts = claim.tasks.iter().map(|(i, epoch)| (id(*i), *epoch));
        ctx.send(claim.node, JobMessage::Halt(halts.collect()));
        for (index, _) in &claim.tasks {
            self.reschedule(id(*index), Duration::ZERO, ctx);
        }
    }

    /// Places tasks that `from` refused because of newer arrivals on the next best candidates of the same decision.
    fn claim_next(&mut self, id: JobId, tasks: &[u32], from: NodeId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return violated!("cannot place refused tasks of {id}: unknown job");
        };
        let (key, need) = (job.queue_key(), need_of(&job.spec));
        let first = tasks.first().and_then(|index| job.task(*index));
        let decision = first.and_then(|task| task.decision.as_ref());
        let found = decision.map_or(&[][..], |decision| &decision.candidates);
        let has_room = |node: &NodeId| {
            let member = ctx.gossip.member(node).and_then(as_candidate(ctx.gossip));

            self.scheduler.distrusted.trusts(node, ctx.now)
                && member.is_some_and(|known| is_free(&need, &known))
        };
        let others = found.iter().map(|candidate| candidate.node);
        let others = others.filter(|node| *node != from);
        let places: SortedSet<NodeId> = others.filter(has_room).collect();
        // Tasks under a limit are queued later, and without a pause their new round could choose `from` again.
        let is_limited = self.replica_limit(job).is_some() || !job.spec.batch.is_default();
        let next = !places.is_empty() && !job.is_host_bound() && !is_limited;
        let pause = if next {
            Duration::ZERO
        } else {
            refusal_delay(job)
        };
        for index in tasks {
            let task = TaskId {
                job: id,
                index: *index,
            };
            self.reschedule(task, pause, ctx);
        }
        let entry = self.scheduler.queue.get(&key);
        if next && entry.is_some_and(|entry| entry.round().is_none()) {
            self.counters.bounced += tasks.len() as u64;
            let request = self.scheduler.request();
            self.scheduler.queue.begin_round(&key, request);
            self.placer().plan_round(request, key, Some(&places), ctx);
        }
    }

    /// Publishes the event for an accepted placement.
    pub(super) fn emit_placed(job: &Job, index: u32, node: NodeId, ctx: &mut Ctx<'_>) {
        ctx.event(Event {
            kind: EventKind::TaskPlaced,
            job: Some(job.id),
            task: Some(TaskId { job: job.id, index }),
            node: Some(node),
            detail: String::new(),
        });
    }
}
