//! Services with one replica on each matching node. The replicas run apart from each other, and their number follows the
//! number of nodes.

use std::collections::BTreeSet;

use starling_placement::could_ever;
use starling_wire::{JobId, NodeId};

use crate::context::Ctx;
use crate::demand::need_of;
use crate::owner::Owner;
use crate::owner::scheduler::candidates::facts_of;
use crate::trust::could_run;

impl Owner {
    /// Scales a service to the nodes that accept its tasks or already have one. A placed replica is thus never stopped, and
    /// one whose node is gone is not replaced.
    pub(super) fn follow_nodes(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let is_replaced = self.is_replaced(id);
        let Some(job) = self.jobs.get(&id).filter(|_| !is_replaced) else {
            return;
        };
        let need = need_of(&job.spec);
        // A suspected node counts, so that a slow link causes no change.
        let open = ctx
            .gossip
            .members()
            .filter(|member| !member.load.draining)
            .map(|member| member.node);
        let matching = open.filter(|node| {
            facts_of(ctx, node).is_some_and(|facts| {
                could_ever(&need, &facts).is_ok()
                    && could_run(ctx.gossip, node, facts.labels, &job.spec)
            })
        });
        let placed = job
            .tasks
            .iter()
            .filter(|task| task.state.is_placed())
            .filter_map(|task| task.node);
        let nodes: BTreeSet<NodeId> = matching.chain(placed).collect();
        let count = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        if count != job.wanted() {
            self.set_count(id, count, ctx);
        }
    }
}
