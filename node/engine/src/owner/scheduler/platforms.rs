//! The platforms that a batch job avoids while it waits for a much faster one.

use std::cell::OnceCell;
use std::time::Duration;

use starling_placement::delay::platform_delay;
use starling_placement::plan::CachedNode;
use starling_placement::{Need, could_ever, feasible};
use starling_wire::NodeId;

use super::preferences::prefer;
use super::queue::Queue;
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::job::Job;
use crate::replicas::is_service;

/// The platform delays of one job at one instant.
pub(super) struct PlatformDelays<'a> {
    need: Need<'a>,
    /// The number of ready tasks, and the time for which they have waited. `None` if the job never avoids a platform.
    waiting: Option<(usize, Duration)>,
    fastest: OnceCell<f64>,
}

impl<'a> PlatformDelays<'a> {
    pub(super) fn of(job: &'a Job, queue: &Queue, ctx: &Ctx<'_>) -> Self {
        // The view does not show whether a host-bound job could run on a faster node.
        let may_wait = ctx.config.policy.classes && !is_service(&job.spec) && !job.is_host_bound();
        let entry = queue.get(&job.queue_key()).filter(|_| may_wait);
        Self {
            need: need_of(&job.spec),
            waiting: entry.map(|entry| (entry.count(), entry.waited(ctx.now))),
            fastest: OnceCell::new(),
        }
    }

    /// The remaining time for which the job avoids `platform`, if it does.
    pub(super) fn remaining(&self, platform: &str, ctx: &Ctx<'_>) -> Option<Duration> {
        let (tasks, waited) = self.waiting?;
        let speed = |platform| ctx.knowledge.classes().speed(self.need.class, platform);
        let fastest = || {
            let nodes = ctx.gossip.members().filter_map(as_candidate(ctx.gossip));
            nodes
                .filter(|node| !node.load.draining && could_ever(&self.need, &node.facts).is_ok())
                .filter_map(|node| speed(node.facts.platform))
                .fold(0.0, |fastest, speed| speed.relative.max(fastest))
        };
        let delay = platform_delay(&speed(platform)?, tasks, || {
            *self.fastest.get_or_init(fastest)
        });
        delay.checked_sub(waited).filter(|left| !left.is_zero())
    }

    /// Removes the avoided nodes if one of them has free capacity and others could run the job. Returns the time until
    /// the first is accepted.
    pub(super) fn omit_slow(
        &self,
        view: &mut Vec<CachedNode<'_, NodeId>>,
        ctx: &Ctx<'_>,
    ) -> Option<Duration> {
        let remaining = |node: &CachedNode<'_, NodeId>| self.remaining(node.facts.platform, ctx);
        let free = view
            .iter()
            .filter(|node| feasible(&self.need, &node.facts, &node.load).is_ok());
        let (delay, before) = (free.filter_map(remaining).min()?, view.len());
        prefer(view, &self.need, |node| remaining(node).is_none());
        (view.len() < before).then_some(delay)
    }
}
