//! The owner's exclusions and preferences among the candidates of a round.

use std::collections::BTreeSet;

use starling_placement::plan::CachedNode;
use starling_placement::{Miss, Need, could_ever, feasible};
use starling_wire::{NodeId, TaskId};

use super::Placer;
use crate::context::Ctx;
use crate::job::Job;
use crate::owner::zones::spread_replicas;

impl Placer<'_> {
    /// Filters the candidates for a round of at most `most` tasks. Returns the remaining ones, those excluded by a
    /// port, and the number of tasks to place: one if replicas are spread over zones. Nodes where the job fails and
    /// nodes that were `asked` before are excluded if there are others.
    pub(super) fn usable<'a>(
        &self,
        mut view: Vec<CachedNode<'a, NodeId>>,
        job: &Job,
        need: &Need<'_>,
        most: u32,
        asked: &BTreeSet<NodeId>,
        ctx: &Ctx<'a>,
    ) -> (Vec<CachedNode<'a, NodeId>>, Vec<(NodeId, Miss)>, u32) {
        view.retain(|known| !job.batch.avoids(&known.node, ctx.now));
        let mut port_conflicts = Vec::new();
        view.retain(|known| {
            let port = self.scheduler.port_taken(job, &known.node, self.jobs);
            port_conflicts.extend(port.map(|port| (known.node, Miss::Port(port))));
            port.is_none()
        });
        prefer(&mut view, need, |known| {
            !job.is_backed_off(&known.node, ctx.now)
        });
        if job.spec.sharing.each_node {
            let is_own = |task: TaskId| task.job == job.id || Some(task.job) == job.spec.replaces;
            prefer(&mut view, need, |known| {
                !self.scheduler.placements.at(&known.node).any(is_own)
            });
        }
        let with_data = self.nodes_with_anonymous_volumes(job);
        prefer(&mut view, need, |known| {
            with_data.contains(&known.node) && feasible(need, &known.facts, &known.load).is_ok()
        });
        // Hosts do not check the ports that a job may share with its predecessor, so this owner places one task at a time.
        let shares_ports = job.spec.required_ports() != job.spec.reserved_ports();
        if shares_ports {
            prefer(&mut view, need, |known| {
                let mut tasks = self.scheduler.placements.at(&known.node);
                feasible(need, &known.facts, &known.load).is_ok()
                    && tasks.all(|task| job.spec.replaces != Some(task.job))
            });
        }
        if job.needs_host() {
            prefer(&mut view, need, |known| !asked.contains(&known.node));
        }
        let one_by_one =
            spread_replicas(job, need, &mut view, ctx) || shares_ports || !with_data.is_empty();
        // Failures of other jobs only break ties between the nodes that spread the replicas best.
        prefer(&mut view, need, |known| {
            !self.scheduler.failing.avoids(&known.node, ctx.now)
        });
        if !asked.is_empty() {
            prefer(&mut view, need, |known| !asked.contains(&known.node));
        }
        let most = if one_by_one { 1 } else { most };
        self.prefer_site(&mut view, job, need, most, ctx);
        (view, port_conflicts, most)
    }
}

/// Keeps only the preferred nodes, if one of them could run the task.
pub(super) fn prefer(
    view: &mut Vec<CachedNode<'_, NodeId>>,
    need: &Need<'_>,
    is_preferred: impl Fn(&CachedNode<'_, NodeId>) -> bool,
) {
    let is_able = |known: &CachedNode<'_, NodeId>| {
        !known.load.draining && could_ever(need, &known.facts).is_ok()
    };
    if view
        .iter()
        .any(|known| is_able(known) && is_preferred(known))
    {
        view.retain(is_preferred);
    }
}
