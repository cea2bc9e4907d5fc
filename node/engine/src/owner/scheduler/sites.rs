//! The distance of each candidate from a job's files and from the services that it uses.

use std::collections::BTreeSet;

use starling_placement::plan::CachedNode;
use starling_placement::{Need, site};
use starling_wire::NodeId;

use super::Placer;
use crate::context::Ctx;
use crate::job::Job;

impl Placer<'_> {
    /// Restricts the view to the best site for `tasks` tasks of a job.
    pub(super) fn prefer_site(
        &self,
        view: &mut Vec<CachedNode<'_, NodeId>>,
        job: &Job,
        need: &Need<'_>,
        tasks: u32,
        ctx: &Ctx<'_>,
    ) {
        let gossip = ctx.gossip;
        // Hosts may refuse a task although their load allows it, so a job that has found no place considers all sites.
        if job.waits.is_some() || job.needs_host() || !gossip.has_remote_members() {
            return;
        }
        let mut homes = self.hosts_of_used_services(job, ctx);
        if homes.is_empty() {
            homes.insert(job.taker);
        }
        let sizes = job.spec.files.iter().map(|file| file.size);
        let bytes = sizes.fold(0, u64::saturating_add);
        let penalty = |node: &NodeId| {
            let is_elsewhere = !homes.iter().any(|home| gossip.share_site(home, node));
            site::penalty(is_elsewhere, if gossip.is_remote(node) { bytes } else { 0 })
        };
        ctx.knowledge.judge(&ctx.config.policy, |fit| {
            site::keep_nearest(view, need, tasks, fit, penalty);
        });
    }

    /// The hosts of the jobs that a job connects to or waits for, among the jobs that this node acts for.
    fn hosts_of_used_services(&self, job: &Job, ctx: &Ctx<'_>) -> BTreeSet<NodeId> {
        let spec = &job.spec;
        let awaited = spec.after.iter().map(|after| &after.name);
        let names = spec.services.iter().chain(awaited);
        let names: Vec<String> = names.map(|name| spec.resolve_name(name)).collect();
        if names.is_empty() {
            return BTreeSet::new();
        }
        let open = self.jobs.values();
        let open = open.filter(|other| other.actor == ctx.me && !other.state.is_over());
        let used = open.filter(|other| names.contains(&other.spec.resolve_name(&other.spec.name)));
        let tasks = used.flat_map(|other| &other.tasks);
        let placed = tasks.filter(|task| task.state.is_placed());
        placed.filter_map(|task| task.node).collect()
    }
}
