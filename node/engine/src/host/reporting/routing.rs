//! Selection of the owner that a host reports to: the acting owner, or the next in order if that one is gone.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::declared::Orphan;
use starling_wire::replicas::{Acting, MAX_OWNERS, MAX_REPLICAS_PER_MESSAGE};
use starling_wire::{JobId, NodeId, Outcome, TaskId};

use super::reports::audit_timeout;
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::declared::name_of;
use crate::host::Host;
use crate::host::placements::Stage;
use crate::invariant::violated;
use crate::{epoch, saved};

/// How long an interim owner may leave a result unacknowledged before the next owner is tried.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether an owner is this node, or is alive and not known to lack a route.
pub(in crate::host) fn is_reachable(owner: &NodeId, ctx: &Ctx<'_>) -> bool {
    *owner == ctx.me || (ctx.is_alive(owner) && ctx.gossip.intermediary(owner).is_none())
}

impl Host {
    /// Whether `node` is an owner of a job with allocations here.
    pub(in crate::host) fn is_owner(&self, node: NodeId, task: TaskId) -> bool {
        let held = self.held.get(&task);
        held.is_some_and(|held| held.owner() == node)
            || self
                .jobs
                .get(&task.job)
                .is_some_and(|entry| entry.owners.contains(&node))
    }

    /// Whether an allocation's current owner is reachable and precedes `node`. An interim owner that was partitioned
    /// and is still out of date must not stop healthy tasks.
    pub(in crate::host) fn is_outranked(&self, node: NodeId, task: TaskId, ctx: &Ctx<'_>) -> bool {
        let (Some(held), Some(entry)) = (self.held.get(&task), self.jobs.get(&task.job)) else {
            return false;
        };
        let rank = |node: NodeId| entry.owners.iter().position(|owner| *owner == node);
        let there = is_reachable(&held.owner(), ctx);
        held.owner() != node
            && there
            && rank(held.owner()).is_some_and(|first| rank(node).is_none_or(|rank| first < rank))
    }

    /// Handles an announcement of acting owners.
    pub(in crate::host) fn on_acting(
        &mut self,
        from: NodeId,
        items: Vec<Acting>,
        ctx: &mut Ctx<'_>,
    ) {
        for item in items.into_iter().take(MAX_REPLICAS_PER_MESSAGE) {
            let Some(entry) = self.jobs.get(&item.job) else {
                continue;
            };
            let first = self.held.of_job(item.job).next();
            let is_asked = first.is_some_and(|(_, held)| held.owner() == from);
            // A redirect can lead to a former owner, which must be able to pass the host on.
            let believed = is_asked || entry.owners.contains(&from) || item.owners.contains(&from);
            let follows = item.term >= entry.term && epoch::is_plausible(item.term, entry.term);
            if !believed || item.owners.len() > MAX_OWNERS {
                continue;
            }
            if !follows {
                // The owner of the later term may be gone for good. The owner that receives the reports instead then
                // knows where they must go.
                // If all owners of the later term are gone, only this one can learn of the tasks.
                let is_abandoned = !entry.owners.iter().any(|owner| ctx.is_alive(owner));
                // Until a handover has reached the new owner, each of the two names the other.
                let is_repeated = is_asked && ctx.now < entry.redirected + RESEND_DELAY;
                if (is_abandoned || (is_asked && item.actor != from))
                    && !is_repeated
                    && ctx.is_alive(&item.actor)
                {
                    self.jobs.note_redirect(item.job, ctx.now);
                    self.route_to(item.job, item.actor);
                }
                continue;
            }
            // A lower-ranked owner is accepted only if the current one announces it.
            let outranked = first.is_some_and(|(task, held)| {
                held.owner() != from && self.is_outranked(item.actor, *task, ctx)
            });
            if outranked {
                continue;
            }
            let (newer, has_new_owners) = (item.term > entry.term, entry.owners != item.owners);
            self.jobs.set_term(item.job, item.term);
            self.reporting.clear_orphaned(item.job);
            if has_new_owners {
                self.jobs.set_owners(item.job, item.owners);
                self.save_owners(item.job, ctx);
            }
            self.route_to(item.job, item.actor);
            if newer {
                // It may have received the last reports before it knew that it acts.
                self.report_job(item.job);
            }
        }
    }

    /// The services of projects that run here, and whose owners are gone or have forgotten them.
    pub(crate) fn orphans(&self, ctx: &Ctx<'_>) -> Vec<Orphan> {
        let orphans = self.jobs.iter().filter_map(|(job, entry)| {
            let spec = entry
                .spec
                .as_ref()
                .filter(|it| it.is_declarable() && self.is_orphan(*job, ctx))?;
            Some(Orphan {
                name: name_of(spec),
                job: *job,
                version: spec.version(),
            })
        });
        orphans.collect()
    }

    fn is_orphan(&self, job: JobId, ctx: &Ctx<'_>) -> bool {
        self.held.of_job(job).any(|(_, held)| {
            let is_forgotten = *held.stage() == Stage::Running
                && held.delivery.last_audit().max(held.since) + audit_timeout(ctx) <= ctx.now;
            !held.is_finished()
                && (is_forgotten
                    || (!is_reachable(&held.owner(), ctx)
                        && self.first_reachable_owner(job, ctx).is_none()))
        })
    }

    /// An admin answers for orphans.
    pub(crate) fn on_directions(
        &mut self,
        obsolete: &[JobId],
        owned: Vec<Acting>,
        ctx: &mut Ctx<'_>,
    ) {
        for job in obsolete {
            if self.is_orphan(*job, ctx) {
                for task in self.tasks_of(*job) {
                    self.stop(
                        task,
                        Outcome::Moved("its version is no longer declared".to_owned()),
                        ctx,
                    );
                }
            }
        }
        for item in owned {
            if let Some(&owner) = item
                .owners
                .first()
                .filter(|_| self.is_orphan(item.job, ctx))
            {
                self.on_acting(owner, vec![item], ctx);
            }
        }
    }

    /// Reports all allocations of a job again.
    fn report_job(&mut self, job: JobId) {
        for task in self.tasks_of(job) {
            self.force_report(task);
        }
    }

    /// Saves the current owners with each allocation of a job.
    fn save_owners(&self, job: JobId, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.jobs.get(&job) else {
            return violated!("cannot save the owners of {job}: it has no allocation");
        };
        for (task, held) in self.held.of_job(job) {
            let row = held.row(Some(entry));
            ctx.fx
                .saves
                .push(saved::save_allocation(*task, &row).lazy());
        }
    }

    /// Routes a job's reports to `actor`, and reports all its allocations.
    fn route_to(&mut self, job: JobId, actor: NodeId) {
        for task in self.tasks_of(job) {
            if let Some(before) = self.held.set_owner(task, actor) {
                self.reporting.cancel(before, task);
                self.force_report(task);
            }
        }
    }

    fn tasks_of(&self, job: JobId) -> Vec<TaskId> {
        self.held.of_job(job).map(|(task, _)| *task).collect()
    }

    /// Reports an allocation even if its owner has acknowledged it.
    pub(in crate::host) fn force_report(&mut self, task: TaskId) {
        if let Some(held) = self.held.get_mut(&task) {
            held.delivery.invalidate();
            if *held.stage() != Stage::Starting {
                self.reporting.queue(held.owner(), task);
            }
        }
    }

    /// Routes the reports for a departed owner's jobs to the next owner in order.
    pub(crate) fn owner_gone(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        // A route may be about to appear. An unanswered report is routed again.
        let any_live = |job| {
            self.jobs
                .get(&job)?
                .owners
                .iter()
                .find(|it| ctx.is_alive(it))
                .copied()
        };
        let mut successors: SortedMap<JobId, NodeId> = SortedMap::new();
        for (task, held) in &self.held {
            if held.owner() == node
                && !successors.contains_key(&task.job)
                && let Some(successor) = self
                    .first_reachable_owner(task.job, ctx)
                    .or_else(|| any_live(task.job))
            {
                successors.insert(task.job, successor);
            }
        }
        for (job, successor) in successors {
            self.route_to(job, successor);
            self.reporting.mark_orphaned(job);
        }
    }

    /// The first reachable owner in order.
    pub(in crate::host) fn first_reachable_owner(
        &self,
        job: JobId,
        ctx: &Ctx<'_>,
    ) -> Option<NodeId> {
        let owners = &self.jobs.get(&job)?.owners;
        owners.iter().find(|it| is_reachable(it, ctx)).copied()
    }

    /// Routes the reports of an allocation with an unreachable owner to a reachable one, if any.
    pub(super) fn reroute(&mut self, task: TaskId, ctx: &Ctx<'_>) {
        if let Some(held) = self.held.get(&task)
            && let owner = held.owner()
            // An owner that is not in the view yet may appear soon.
            && (ctx.gossip.state(&owner).is_some()
                || self.workloads.started() + ctx.config.recovery <= ctx.now
                    && self.workloads.started().max(held.since) + ctx.search_timeout() <= ctx.now)
            && let Some(successor) = self.first_reachable_owner(task.job, ctx)
            && successor != owner
        {
            self.route_to(task.job, successor);
            self.reporting.mark_orphaned(task.job);
        }
    }

    /// Tries the next reachable owner if the current one does not acknowledge a result. It may lack the job's record.
    pub(super) fn try_next_owner(&mut self, task: TaskId, ctx: &Ctx<'_>) {
        let (Some(entry), Some(held)) = (self.jobs.get(&task.job), self.held.get(&task)) else {
            return;
        };
        let waits = held
            .ended
            .is_some_and(|ended| ended + REROUTE_TIMEOUT <= ctx.now);
        if !self.reporting.is_orphaned(task.job)
            || !waits
            || entry.redirected + REROUTE_TIMEOUT > ctx.now
        {
            return;
        }

        let at = entry.owners.iter().position(|owner| *owner == held.owner());
        let from = at.map_or(0, |at| at + 1);
        let next = entry
            .owners
            .iter()
            .cycle()
            .skip(from)
            .take(entry.owners.len());
        let next = next.copied().find(|owner| is_reachable(owner, ctx));
        self.jobs.note_redirect(task.job, ctx.now);
        if let Some(next) = next {
            self.route_to(task.job, next);
        }
    }
}
