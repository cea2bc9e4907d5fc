//! Protocol parameters. The defaults suit a LAN. They are SWIM's protocol period and timeouts (Das et al. 2002),
//! shortened so that an unreachable node is detected within 2.5 s.

use std::time::Duration;

/// Maximum number of labels in a static part.
pub(crate) const MAX_LABELS: usize = 64;
/// Maximum number of addresses in a static part.
pub(crate) const MAX_ADDRS: usize = 16;
/// Maximum length of a string in a static part, in bytes.
pub(crate) const MAX_TEXT: usize = 512;

/// Gossip parameters. All nodes of a cluster should use the same values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipConfig {
    /// Members with a lower protocol version are refused, and count as dead.
    pub min_protocol: u32,
    /// Interval between the exchanges that a node opens, with 10% jitter.
    pub period: Duration,
    /// How long a watched node may be silent before it is pinged.
    pub watch_after: Duration,
    /// Replaces `watch_after` for ring neighbours in a cluster larger than `link_limit`, where a killed node is
    /// detected by its broken links. In such a cluster, hosts of this node's jobs may be silent for four times
    /// `watch_after`.
    pub watch_far: Duration,
    /// Timeout of a ping.
    pub ping_timeout: Duration,
    /// Suspicion timeout without an independent confirmation (Lifeguard's `Max`).
    pub suspicion_alone: Duration,
    /// Suspicion timeout once another node has confirmed the suspicion (Lifeguard's `Min`).
    pub suspicion_confirmed: Duration,
    /// How long a port must refuse connections before its node is marked dead.
    pub refused_grace: Duration,
    /// Interval at which an unchanged record is signed again. It is extended if the records of all members would
    /// otherwise use more than a quarter of the budget.
    pub idle_refresh: Duration,
    /// Minimum interval between two versions of a record after a large change of load.
    pub load_urgent: Duration,
    /// Minimum interval between two versions of a record after a small change of load.
    pub load_small: Duration,
    /// Initial backoff of the dial loop.
    pub dial_first: Duration,
    /// Maximum backoff of the dial loop.
    pub dial_longest: Duration,
    /// Time after which a dial without a result counts as failed.
    pub dial_timeout: Duration,
    /// How long the node with the greater id waits before it dials a new member.
    pub dial_courtesy: Duration,
    /// How late a tick must be for the process to count as starved.
    pub stall: Duration,
    /// Interval between saves of the address book.
    pub book_period: Duration,
    /// Maximum number of members in the view, including this node.
    pub view_limit: usize,
    /// Maximum number of stored observations, about 1 KiB each. 0 disables observations.
    pub table_limit: usize,
    /// Minimum interval between saves of observations.
    pub save_period: Duration,
    /// Maximum number of entries in the address book.
    pub book_limit: usize,
    /// Bytes per second for gossip, both directions together.
    pub byte_budget: u32,
    /// Maximum number of live members for which the nodes form a full mesh.
    pub link_limit: usize,
    /// How many neighbours in the ring of ids a node watches, half of them on each side.
    pub ring_watch: usize,
    /// How many neighbours in the ring a node keeps links to in a cluster beyond `link_limit`.
    pub ring_links: usize,
    /// Number of members that are asked to probe a silent node (SWIM's `k`).
    pub indirect: usize,
    /// Maximum number of linked members that all receive urgent rumours. With more links, only `fan_out` members do.
    pub tell_all: usize,
    /// Number of random members that receive urgent rumours in a large cluster.
    pub fan_out: usize,
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            min_protocol: 0,
            period: Duration::from_secs(1),
            watch_after: Duration::from_millis(500),
            watch_far: Duration::from_secs(10),
            ping_timeout: Duration::from_millis(400),
            suspicion_alone: Duration::from_millis(1_200),
            suspicion_confirmed: Duration::from_millis(900),
            refused_grace: Duration::from_millis(500),
            idle_refresh: Duration::from_secs(30),
            load_urgent: Duration::from_secs(1),
            load_small: Duration::from_secs(10),
            dial_first: Duration::from_secs(1),
            dial_longest: Duration::from_secs(30),
            dial_timeout: Duration::from_secs(5),
            dial_courtesy: Duration::from_millis(300),
            stall: Duration::from_millis(150),
            book_period: Duration::from_secs(5),
            view_limit: 512,
            table_limit: 8_192,
            save_period: Duration::from_secs(10),
            book_limit: 512,
            byte_budget: 4096,
            link_limit: 64,
            ring_watch: 2,
            ring_links: 8,
            indirect: 3,
            tell_all: 24,
            fan_out: 8,
        }
    }
}
