//! Services with one replica on each matching node. The replicas run apart from each other, and their number follows the
//! number of nodes.

use starling_placement::could_ever;
use starling_sorted::SortedSet;
use starling_wire::{JobId, JobSpec, NodeId};

use crate::context::Ctx;
use crate::demand::need_of;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::scheduler::candidates::facts_of;
use crate::trust::could_run;

/// The nodes that accept a service's tasks. A suspected node counts, so that a slow link causes no change.
pub(super) fn matching_nodes(spec: &JobSpec, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let need = need_of(spec);
    let open = ctx.gossip.members().filter(|member| !member.load.draining);
    let matching = open.map(|member| member.node).filter(|node| {
        facts_of(ctx, node).is_some_and(|facts| {
            could_ever(&need, &facts).is_ok() && could_run(ctx.gossip, node, facts.labels, spec)
        })
    });
    matching.collect()
}

impl Owner {
    /// Scales a service to the nodes that accept its tasks or already have one. A placed replica is thus never stopped, and
    /// one whose node is gone is not replaced. During a staged update, each version follows its own nodes.
    pub(super) fn follow_nodes(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let follows = |job: &&Job| job.remainder.is_some() || !self.is_replaced(id);
        let Some(job) = self.jobs.get(&id).filter(follows) else {
            return;
        };
        let placed = job.placed().filter_map(|(_, task)| task.node);
        let nodes = matching_nodes(&job.spec, ctx).into_iter().chain(placed);
        let nodes: SortedSet<NodeId> = nodes.filter(|it| !job.is_foreign(it, ctx.gossip)).collect();
        let count = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        if count != job.wanted() {
            self.set_count(id, count, ctx);
        }
    }
}
