//! The owner of a job declares the home of its volumes lost.

use std::time::Duration;

use starling_wire::jobs::JobMessage;

use super::Manager;
use crate::members::{disk_hangs, is_down};
use crate::volumes::quorum::Voters;

impl Manager<'_> {
    /// Requests the promotion of copies whose home has been unreachable for longer than `lost_after`, for the jobs that
    /// this node acts for.
    pub(super) fn replace_homes(&mut self) {
        let now = self.now;
        let gossip = self.gossip;

        let mut absent = std::mem::take(&mut self.volumes.copies.absent);
        absent.retain(|node, _| !self.ctx.is_alive(node) || disk_hangs(node, gossip));

        let mut requests = Vec::new();
        for job in self.owner.records() {
            let policies = job.spec.volume_copies.values();
            let Some(lost_after) = policies.filter_map(|policy| policy.lost_after_ms).max() else {
                continue;
            };
            let is_open = job.actor == gossip.me() && !job.is_stopping() && !job.state.is_over();
            // Its host paths would stay behind.
            let is_tied = job.spec.state_paths().next().is_some();
            if !is_open || is_tied || job.role.paused_until().is_some() {
                continue;
            }
            let mut lost = Vec::new();
            let mut is_due = true;
            for home in job
                .spec
                .binding_volumes()
                .filter_map(|n| self.volumes.get(n))
            {
                if let Some(gone) = home
                    .node
                    .filter(|node| is_down(node, gossip) || disk_hangs(node, gossip))
                {
                    let voters = Voters::on(gone, None, self.ctx.members, gossip);
                    if voters.live() < voters.majority() {
                        is_due = false;
                        continue;
                    }
                    let since = *absent.entry(gone).or_insert(now);
                    is_due &= now.since(since) >= Duration::from_millis(lost_after);
                    lost.push(home);
                }
            }
            // The other side may have more owners than this one.
            let seen = job
                .owners
                .iter()
                .filter(|node| self.ctx.is_alive(node))
                .count();
            if is_due
                && !lost.is_empty()
                && 2 * seen >= job.owners.len()
                && let Some(node) = self
                    .volumes
                    .successor(&job.spec, &job.owners, &lost, gossip)
            {
                requests.extend(lost.iter().map(|h| (node, h.volume.clone(), h.term)));
            }
        }
        self.volumes.copies.absent = absent;
        for (node, volume, term) in requests {
            let (_, _, mut ctx) = self.split();
            ctx.send(node, JobMessage::TakeVolume { volume, term });
        }
    }
}
