//! The failure detector's timeouts for each link. A wired LAN keeps those of [`GossipConfig`](crate::GossipConfig). Other
//! links stall now and then, so a node behind one may be silent for longer. Labels describe what a measurement cannot
//! show, and the more tolerant end of a link decides.

use std::time::Duration;

use starling_types::gossip::GossipMessage;
use starling_types::link::{LINK_LABEL, METERED, failure_timeout};
use starling_types::{NodeId, NodeStatic, Time};

use crate::config::PING_TIMEOUT;
use crate::round_trip::RoundTrip;
use crate::timers::Timer;
use crate::{Gossip, Output};

/// A node behind a far link is pinged after this fraction of its timeout.
const PINGS_PER_TIMEOUT: u32 = 3;
/// A node that suspects all its peers waits this much longer, because its own link has probably failed.
const ISOLATION_DELAY: Duration = Duration::from_secs(10);
/// Minimum interval between the pings of a suspect on a far link, where they would pile up during a stall.
const FAR_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which an unanswered sample is repeated.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between the samples of a far link in a large cluster, where most watches are shorter than this.
const SPARSE_INTERVAL: Duration = Duration::from_secs(30);
/// The most that round trips add to a timeout.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(3);

/// Whether a node's traffic is paid for.
pub fn is_metered(fixed: &NodeStatic) -> bool {
    fixed.labels.get(LINK_LABEL).is_some_and(|it| it == METERED)
}

impl Gossip {
    /// Whether a member, which may be this node, is known to have a metered link.
    pub fn is_metered(&self, node: &NodeId) -> bool {
        let fixed = self.view.get(node).and_then(|entry| self.fixed_of(entry));
        fixed.is_some_and(is_metered)
    }

    /// The silence after which a member is marked dead. `None` on a wired LAN, where that takes about two seconds.
    pub fn failure_timeout(&self, node: &NodeId) -> Option<Duration> {
        let theirs = self.view.get(node).and_then(|entry| self.fixed_of(entry));
        let ends = [theirs.unwrap_or(&self.own.fixed), &self.own.fixed];
        let link = self.links.round_trip(node);
        let factor = link.map_or(1, |link| link.timeout_factor(self.now));
        let is_far = link.is_some_and(RoundTrip::is_far);
        failure_timeout(ends.map(|it| &it.labels), is_far, factor)
    }

    /// The time that a reply may need over the slowest far link; zero on a LAN. Timeouts for replies should add it.
    pub const fn longest_round_trip(&self) -> Duration {
        self.detect.longest_round_trip
    }

    /// How long a node behind a far link may be silent before it is pinged; zero for others.
    pub(crate) fn far_silence(&self, node: &NodeId) -> Duration {
        self.failure_timeout(node).unwrap_or_default() / PINGS_PER_TIMEOUT
    }

    pub(crate) fn ping_timeout(&self, node: &NodeId) -> Duration {
        let measured = self.links.round_trip(node).map(RoundTrip::timeout);
        let measured = measured.unwrap_or_default().min(MAX_ROUND_TRIP);
        PING_TIMEOUT.max(measured)
    }

    /// The interval between the pings of a suspect.
    pub(crate) fn retry_interval(&self, node: &NodeId) -> Duration {
        let far = self.far_silence(node).min(FAR_RETRY_INTERVAL);
        far.max(self.ping_timeout(node) / 2)
    }

    /// The minimum duration of a suspicion behind a far link; zero for others.
    pub(crate) fn far_suspicion(&self, node: &NodeId, is_isolated: bool) -> Duration {
        self.failure_timeout(node)
            .map_or(Duration::ZERO, |timeout| {
                let delay = ISOLATION_DELAY.min(timeout) * u32::from(is_isolated);
                timeout - timeout / PINGS_PER_TIMEOUT + delay
            })
    }

    /// Starts to measure a link, unless that has begun.
    pub fn measure(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if !self
            .links
            .round_trip(&node)
            .is_some_and(RoundTrip::is_sampled)
        {
            self.send_sample(now, node, out);
        }
    }

    /// Sends a ping that only measures the round-trip time.
    pub(crate) fn send_sample(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if !self.links.is_linked(&node) {
            return;
        }
        let is_needed = self.links.full || self.detect.watch.contains(&node);
        let Some(link) = self.links.round_trip_mut(&node) else {
            return;
        };
        if !is_needed && link.is_far() {
            return link.reset_samples();
        }
        let (seq, rumours) = (self.detect.seq, Vec::new());
        self.detect.seq = seq.wrapping_add(1);
        link.begin_sample(seq, now);
        self.timers.set(Timer::Sample(node), now + SAMPLE_TIMEOUT);
        self.send(now, node, GossipMessage::Ping { seq, rumours }, true, out);
    }

    pub(crate) fn on_ack(&mut self, now: Time, from: NodeId, seq: u32) {
        let is_large = !self.links.full;
        let link = self.links.round_trip_mut(&from);
        let Some(link) = link.filter(|link| link.is_pending(seq)) else {
            return;
        };
        match link.end_sample(now) {
            Some(interval) if is_large && link.is_far() => {
                let next = now + interval.max(SPARSE_INTERVAL);
                self.timers.set(Timer::Sample(from), next);
            }
            Some(interval) => self.timers.set(Timer::Sample(from), now + interval),
            None => self.timers.cancel(Timer::Sample(from)),
        }
        let linked = self.links.linked().iter();
        let links = linked.filter_map(|node| self.links.round_trip(node));
        let longest = links.filter(|link| link.is_far()).map(RoundTrip::timeout);
        self.detect.longest_round_trip = longest.max().unwrap_or_default().min(MAX_ROUND_TRIP);
    }
}
