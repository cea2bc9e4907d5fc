//! The failure detector's timeouts for each link. A wired LAN keeps those of [`GossipConfig`](crate::GossipConfig). Other
//! links stall now and then, so a node behind one may be silent for longer. Labels describe what a measurement cannot
//! show, and the more tolerant end of a link decides.

use std::time::Duration;

use starling_types::gossip::GossipMessage;
use starling_types::{NodeId, NodeStatic, Time};

use crate::round_trip::RoundTrip;
use crate::timers::Timer;
use crate::{Gossip, Output};

/// The label of a node whose network connection is [`WIRELESS`] or [`METERED`].
pub const LINK_LABEL: &str = "link-type";
/// A connection that may stall although its round trips are short.
pub const WIRELESS: &str = "wireless";
/// A connection whose traffic is paid for.
pub const METERED: &str = "metered";
/// The label with the seconds of silence after which a node is dead. It replaces the timeout that its links would get.
pub const FAILURE_TIMEOUT_LABEL: &str = "failure-timeout";

/// The silence after which a node is dead, on a far link and on a metered one. It is pinged after a third of that.
const FAR_TIMEOUT: Duration = Duration::from_secs(15);
const METERED_TIMEOUT: Duration = Duration::from_secs(60);
const PINGS_PER_TIMEOUT: u32 = 3;
/// False deaths lengthen a timeout up to this.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
/// The greatest value of [`FAILURE_TIMEOUT_LABEL`] that is honoured.
pub const MAX_FAILURE_TIMEOUT: Duration = Duration::from_secs(600);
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

fn stated_timeout(fixed: &NodeStatic) -> Option<Duration> {
    let seconds = fixed.labels.get(FAILURE_TIMEOUT_LABEL)?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(MAX_FAILURE_TIMEOUT))
}

fn implied_timeout(fixed: &NodeStatic) -> Option<Duration> {
    match fixed.labels.get(LINK_LABEL)?.as_str() {
        METERED => Some(METERED_TIMEOUT),
        WIRELESS => Some(FAR_TIMEOUT),
        _ => None,
    }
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
        let ends = || theirs.into_iter().chain([&self.own.fixed]);
        ends().filter_map(stated_timeout).max().or_else(|| {
            let link = self.links.round_trip(node);
            let measured = link.is_some_and(RoundTrip::is_far).then_some(FAR_TIMEOUT);
            let timeout = ends().filter_map(implied_timeout).max().or(measured)?;
            let factor = link.map_or(1, |link| link.timeout_factor(self.now));
            Some(MAX_TIMEOUT.min(timeout * factor))
        })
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
        self.config.ping_timeout.max(measured)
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
    #[doc(hidden)]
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
