//! Handover of a job whose acting owner has no route to a live node that the job involves. It could neither stop the
//! tasks there nor learn of them, so the member that reaches both becomes the acting owner.

use std::time::Duration;

use starling_wire::{JobId, NodeId};

use super::owner_set::may_act;
use crate::context::Ctx;
use crate::epoch::is_later_term;
use crate::job::Job;
use crate::owner::Owner;

/// Minimum interval between two handovers of a job by one node. If no node has all routes, the job comes back.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(60);

impl Owner {
    /// Hands over the jobs that need a route which this node lacks.
    pub(in crate::owner) fn pass_on_unrouted(&mut self, ctx: &mut Ctx<'_>) {
        let recent = &mut self.replication.unrouted;
        recent.retain(|_, at| ctx.now < *at + HANDOVER_INTERVAL);
        if ctx.gossip.intermediaries().next().is_some() {
            for id in self.jobs.values().map(|job| job.id).collect::<Vec<_>>() {
                self.pass_on_if_unrouted(id, ctx);
            }
        }
    }

    /// Begins or completes the handover of a job that needs a route which this node lacks. Returns whether it needs one.
    pub(super) fn pass_on_if_unrouted(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let job = self.jobs.get(&id);
        let Some(next) = job.and_then(|job| self.better_owner(job, ctx)) else {
            return false;
        };
        self.pass_on(id, next, ctx);
        if !self.is_acting(id, ctx.me) {
            self.replication.unrouted.insert(id, ctx.now);
        }
        true
    }

    /// The member that reaches a node which a job involves and this node does not reach.
    fn better_owner(&self, job: &Job, ctx: &Ctx<'_>) -> Option<NodeId> {
        // An update stays with the acting owner of the version that it replaces.
        if job.actor != ctx.me
            || job.is_updating()
            || self.replication.unrouted.contains_key(&job.id)
        {
            return None;
        }
        let is_involved = |node: &NodeId| {
            // An earlier acting owner may have placed tasks anywhere.
            is_later_term(job.term)
                || job.owners.contains(node)
                || (self.scheduler.placements().at(node)).any(|task| task.job == job.id)
        };
        let can_act = |node: &NodeId| {
            may_act(job, node, ctx)
                && !job.refused_by.contains(node)
                && ctx.gossip.member(node).is_some_and(|it| !it.load.draining)
        };
        let mut all = ctx.gossip.intermediaries();
        all.find_map(|(node, next)| (is_involved(&node) && can_act(&next)).then_some(next))
    }
}
