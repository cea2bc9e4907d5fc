//! The platforms that a batch job avoids while it waits for a much faster one.

use std::cell::OnceCell;
use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::Need;
use starling_placement::delay::platform_delay;
use starling_placement::select::Purpose;

use crate::knowledge::Knowledge;

use super::queue::Queue;
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::job::Job;
use crate::replicas::is_service;

/// The platform delays of one job at one instant.
pub(super) struct PlatformDelays<'a> {
    need: Need<'a>,
    /// The number of ready tasks, and the time for which they have waited.
    waiting: (usize, Duration),
    gossip: &'a Gossip,
    knowledge: &'a Knowledge,
    fastest: OnceCell<f64>,
}

impl<'a> PlatformDelays<'a> {
    /// `None` if the job never avoids a platform.
    pub(super) fn of(job: &'a Job, queue: &Queue, ctx: &Ctx<'a>) -> Option<Self> {
        // The view does not show whether a host-bound job could run on a faster node.
        let may_wait = ctx.config.policy.classes && !is_service(&job.spec) && !job.is_host_bound();
        let entry = queue.get(&job.queue_key()).filter(|_| may_wait)?;
        Some(Self {
            need: need_of(&job.spec),
            waiting: (entry.count(), entry.waited(ctx.now)),
            gossip: ctx.gossip,
            knowledge: ctx.knowledge,
            fastest: OnceCell::new(),
        })
    }

    /// The remaining time for which the job avoids `platform`, if it does.
    pub(super) fn remaining(&self, platform: &str) -> Option<Duration> {
        let (tasks, waited) = self.waiting;
        let speed = |platform| self.knowledge.classes().speed(self.need.class, platform);
        let fastest = || {
            let nodes = self.gossip.members().filter_map(as_candidate(self.gossip));
            nodes
                .filter(|node| Purpose::Place.admits(&self.need, node))
                .filter_map(|node| speed(node.facts.platform))
                .fold(0.0, |fastest, speed| speed.relative.max(fastest))
        };
        let delay = platform_delay(&speed(platform)?, tasks, || {
            *self.fastest.get_or_init(fastest)
        });
        delay.checked_sub(waited).filter(|left| !left.is_zero())
    }
}
