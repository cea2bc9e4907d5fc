//! The search for other groups of owners. After a partition, two groups may have no live node in common. Both would run
//! the job, or show different results. A node that gets a job's state and has a record merges the two.

use starling_wire::NodeId;

use crate::context::Ctx;
use crate::epoch::FIRST_TERM;
use crate::job::Job;
use crate::owner::Owner;
use crate::versions::knows_v7;

/// Number of members that are asked with each audit if views are partial.
const FANOUT: usize = 4;

/// Whether a job's results could be replaced by those of other owners, or replace them.
const fn has_open_result(job: &Job) -> bool {
    job.state.is_over() && (job.counts.failed > 0 || job.generation > 0)
}

/// Of two groups that run a job, at least one has taken it over.
const fn may_run_twice(job: &Job) -> bool {
    !job.state.is_over() && job.term > FIRST_TERM
}

impl Owner {
    /// Asks a node that has returned. A partial view changes too often to ask every new member.
    pub(super) fn seek_owners_at(&mut self, node: NodeId, ctx: &Ctx<'_>) {
        if node != ctx.me && (ctx.gossip.sees_all() || self.replication.co_owners.contains(&node)) {
            let is_due =
                |job: &&Job| has_open_result(job) || (may_run_twice(job) && !job.lists(&node));
            for job in self.jobs.values().filter(is_due) {
                self.replication.send_state(node, job.id, None);
            }
        }
    }

    /// Asks the next few members of a partial view about the jobs that were retried or have changed their owners.
    pub(in crate::owner) fn seek_owners_in_turn(&mut self, ctx: &Ctx<'_>) {
        let is_due = |job: &&Job| {
            let has_changed = job.term > FIRST_TERM || !job.former.is_empty() || job.generation > 0;
            (has_open_result(job) && has_changed) || (may_run_twice(job) && job.actor == ctx.me)
        };
        let mut jobs = self.jobs.values().filter(is_due).peekable();
        if ctx.gossip.sees_all() || jobs.peek().is_none() {
            return;
        }
        let mut nodes = ctx.members_in_turn(knows_v7, FANOUT, self.liveness.audits());
        nodes.retain(|node| !ctx.gossip.is_metered(&ctx.me) && !ctx.gossip.is_metered(node));
        for job in jobs {
            for node in &nodes {
                self.replication.send_state(*node, job.id, None);
            }
        }
    }
}
