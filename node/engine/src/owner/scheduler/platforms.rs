//! The platforms that a batch job avoids while it waits for a much faster one.

use std::cell::OnceCell;
use std::time::Duration;

use starling_gossip::Gossip;
use starling_placement::delay::{MIN_RUNS, is_clearly_faster, platform_delay};
use starling_placement::select::Purpose;
use starling_placement::{Need, Speed};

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
    fastest: OnceCell<Option<Speed>>,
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
        let (class, learned) = (self.need.class, self.knowledge.own());
        let speed = |platform| {
            let is_measured = learned.is_none_or(|it| it.timed_on(class, platform) >= MIN_RUNS);
            self.knowledge
                .classes()
                .speed(class, platform)
                .filter(|_| is_measured)
        };
        let fastest = || {
            let nodes = self.gossip.members().filter_map(as_candidate(self.gossip));
            nodes
                .filter(|node| Purpose::Place.admits(&self.need, node))
                .filter_map(|node| speed(node.facts.platform))
                .max_by(|a, b| a.relative.total_cmp(&b.relative))
        };
        let here = speed(platform)?;
        let delay = platform_delay(&here, tasks, || {
            let fastest = self.fastest.get_or_init(fastest);
            fastest
                .filter(|it| is_clearly_faster(it, &here))
                .map_or(0.0, |it| it.relative)
        });
        delay.checked_sub(waited).filter(|left| !left.is_zero())
    }
}
