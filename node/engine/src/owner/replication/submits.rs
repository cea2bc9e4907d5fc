//! Answering a submit request once enough owners have stored the job.

use starling_sorted::SortedMap;
use starling_wire::{JobId, NodeId};

use crate::config::REPLICATION_TIMEOUT;
use crate::context::Ctx;
use crate::effect::{Effect, Reply};
use crate::input::RequestId;
use crate::owner::Owner;
use crate::owner::timers::Timer;

/// Maximum number of times that a submit waits for other owners to store the job.
const MAX_WAITS: u32 = 3;

/// Unanswered submit requests by job, each with the number of times that it has timed out.
#[derive(Default)]
pub(super) struct Submits(SortedMap<JobId, (RequestId, u32)>);

impl Submits {
    fn insert(&mut self, job: JobId, request: RequestId) {
        self.0.insert(job, (request, 0));
    }

    pub(super) fn contains(&self, job: JobId) -> bool {
        self.0.contains_key(&job)
    }

    pub(super) fn take(&mut self, job: JobId) -> Option<RequestId> {
        self.0.remove(&job).map(|(request, _)| request)
    }

    fn count_timeouts(&mut self, job: JobId, count: u32) {
        if let Some((_, timeouts)) = self.0.get_mut(&job) {
            *timeouts = timeouts.saturating_add(count);
        }
    }

    /// Whether the request no longer waits for other owners.
    fn has_expired(&self, job: JobId) -> bool {
        self.0
            .get(&job)
            .is_some_and(|(_, timeouts)| *timeouts >= MAX_WAITS)
    }
}

impl Owner {
    /// Answers a command when a majority of the owners of a new job have stored it.
    pub(in crate::owner) fn reply_when_stored(
        &mut self,
        request: RequestId,
        id: JobId,
        ctx: &Ctx<'_>,
    ) {
        if self.jobs.get(&id).is_some_and(|job| job.owners.len() > 1) {
            self.timers
                .set(ctx.reply_deadline(REPLICATION_TIMEOUT), Timer::Submit(id));
        }
        self.replication.submits.insert(id, request);
    }

    /// Answers the submit of a job, if the job is on enough disks.
    pub(in crate::owner) fn acknowledge(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|_| self.replication.submits.contains(id))
        else {
            return;
        };
        if !job.durable {
            return;
        }
        let copies = self
            .replication
            .copies_of(job, |node| ctx.is_alive(node), ctx.me);
        let enough = u32::try_from(job.owners.len() / 2 + 1).unwrap_or(1);
        let may_come = |owner: &NodeId| {
            *owner != ctx.me
                && !job.refused_by.contains(owner)
                && !self.replication.is_up_to_date(owner, id)
        };
        let is_due = copies >= enough
            || self.replication.submits.has_expired(id)
            || !job.owners.iter().any(may_come);
        if is_due && let Some(request) = self.replication.submits.take(id) {
            self.liveness.partitions_mut().accepted(id);
            let reply = Ok(Reply::Submitted { job: id, copies });
            // The reply depends on no pending save, so the failure of an unrelated write must not revoke it.
            ctx.fx.now.push(Effect::Reply { request, reply });
        }
    }

    /// No other owner can be reached: the submit is answered now, before the job's end is announced.
    pub(in crate::owner) fn acknowledge_alone(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        self.replication.submits.count_timeouts(id, MAX_WAITS);
        self.acknowledge(id, ctx);
    }

    /// Replaces the owners that did not store a job in time. After the last timeout the submit is acknowledged with the
    /// existing replicas.
    pub(in crate::owner) fn on_submit_timeout(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|_| self.replication.submits.contains(id))
        else {
            return;
        };
        self.replication.submits.count_timeouts(id, 1);
        if self.replication.submits.has_expired(id) {
            return self.acknowledge(id, ctx);
        }
        self.timers
            .set(ctx.reply_deadline(REPLICATION_TIMEOUT), Timer::Submit(id));
        let late: Vec<NodeId> = job
            .owners
            .iter()
            .copied()
            .filter(|owner| *owner != ctx.me && !self.replication.is_up_to_date(owner, id))
            // After a takeover the new acting owner manages the owners.
            .filter(|_| job.actor == ctx.me)
            .collect();
        for owner in late {
            self.replication.companions.retain(|node| *node != owner);
            if !self.replace_owner(id, owner, ctx) {
                self.replication.replicator.unsend(&owner);
            }
        }
    }
}
