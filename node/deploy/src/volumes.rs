//! Warnings about the volumes of a job.

use starling_api::{JobRequest, NodeState};
use starling_spec::CopyPolicy;

use crate::Deployer;

impl Deployer<'_> {
    /// Warns of `lost_after` in a cluster of two nodes, where neither can distinguish a dead peer from a broken link.
    pub async fn warn_of_two_nodes(&self, jobs: &[&JobRequest]) {
        let fails_over = |text: &String| {
            let policy = CopyPolicy::split(text).ok().and_then(|(_, policy)| policy);
            policy.is_some_and(|policy| policy.lost_after_ms.is_some())
        };
        let steps = jobs.iter().flat_map(|job| job.steps());
        let own = jobs.iter().flat_map(|job| &job.volumes);
        if !own
            .chain(steps.flat_map(|step| &step.volumes))
            .any(fails_over)
        {
            return;
        }
        let Ok(nodes) = self.client.nodes().await else {
            return;
        };
        let live = nodes
            .items
            .iter()
            .filter(|node| matches!(node.state, NodeState::Alive | NodeState::Suspect))
            .count();
        let total = nodes.items.len();
        if total > 2 && live.saturating_sub(1) <= total / 2 {
            self.warn(&format!("`lost_after` promotes a copy only if most members agree, and only {live} of {total} are up, too few for another failure; remove those that will not return with `starling nodes rm`"));
        } else if total == 2 {
            self.warn(
                "with two nodes, `lost_after` also promotes the copy when only the link fails, and the writes on the old \
                 home since that copy are set aside; add a third node, or omit `lost_after` and use `starling volume \
                 promote`",
            );
        }
    }
}
