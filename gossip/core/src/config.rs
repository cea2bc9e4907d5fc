//! Protocol parameters. The defaults suit a LAN. They are SWIM's protocol period and timeouts (Das et al. 2002),
//! shortened so that an unreachable node is detected within 2.5 s.

use std::time::Duration;

/// Maximum number of labels in a static part.
pub(crate) const MAX_LABELS: usize = 64;
/// Maximum number of addresses in a static part.
pub(crate) const MAX_ADDRS: usize = 16;
/// Maximum length of a string in a static part, in bytes.
pub(crate) const MAX_TEXT: usize = 512;

/// Replaces `watch_after` for ring neighbours in a cluster larger than `link_limit`, where a killed node is
/// detected by its broken links. In such a cluster, hosts of this node's jobs may be silent for four times
/// `watch_after`.
pub(crate) const WATCH_FAR: Duration = Duration::from_secs(10);
/// Timeout of a ping.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_millis(400);
/// Suspicion timeout without an independent confirmation (Lifeguard's `Max`).
pub(crate) const SUSPICION_ALONE: Duration = Duration::from_millis(1_200);
/// Suspicion timeout once another node has confirmed the suspicion (Lifeguard's `Min`).
pub(crate) const SUSPICION_CONFIRMED: Duration = Duration::from_millis(900);
/// How long a port must refuse connections before its node is marked dead.
pub(crate) const REFUSED_GRACE: Duration = Duration::from_millis(500);
/// Minimum interval between two versions of a record after a large change of load.
pub(crate) const LARGE_LOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two versions of a record after a small change of load.
pub(crate) const SMALL_LOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Initial backoff of the dial loop.
pub(crate) const FIRST_DIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum backoff of the dial loop.
pub(crate) const MAX_DIAL_BACKOFF: Duration = Duration::from_secs(30);
/// Time after which a dial without a result counts as failed.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the node with the greater id waits before it dials a new member.
pub(crate) const DIAL_COURTESY: Duration = Duration::from_millis(300);
/// How late a tick must be for the process to count as starved.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(150);
/// Interval between saves of the address book.
pub(crate) const ADDRESS_SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between saves of observations.
pub(crate) const OBSERVATION_SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How many neighbours in the ring of ids a node watches, half of them on each side.
pub(crate) const RING_WATCH: usize = 2;
/// Number of members that are asked to probe a silent node (SWIM's `k`).
pub(crate) const INDIRECT_PROBES: usize = 3;
/// Maximum number of linked members that all receive urgent rumours. With more links, only [`RUMOUR_FANOUT`] members do.
pub(crate) const MAX_BROADCAST_LINKS: usize = 24;
/// Number of random members that receive urgent rumours in a large cluster.
pub(crate) const RUMOUR_FANOUT: usize = 8;

/// Gossip parameters. All nodes of a cluster should use the same values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipConfig {
    /// Members with a lower protocol version are refused, and count as dead.
    pub min_protocol: u32,
    /// Interval between the exchanges that a node opens, with 10% jitter.
    pub period: Duration,
    /// How long a watched node may be silent before it is pinged.
    pub watch_after: Duration,
    /// Interval at which an unchanged record is signed again. It is extended if the records of all members would
    /// otherwise use more than a quarter of the budget.
    pub idle_refresh: Duration,
    /// Maximum number of members in the view, including this node.
    pub view_limit: usize,
    /// Maximum number of stored observations, about 1 KiB each. 0 disables observations.
    pub table_limit: usize,
    /// Maximum number of entries in the address book.
    pub book_limit: usize,
    /// Bytes per second for gossip, both directions together.
    pub byte_budget: u32,
    /// Maximum number of live members for which the nodes form a full mesh.
    pub link_limit: usize,
    /// How many neighbours in the ring a node keeps links to in a cluster beyond `link_limit`.
    pub ring_links: usize,
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            min_protocol: 0,
            period: Duration::from_secs(1),
            watch_after: Duration::from_millis(500),
            idle_refresh: Duration::from_secs(30),
            view_limit: 512,
            table_limit: 8_192,
            book_limit: 512,
            byte_budget: 4096,
            link_limit: 64,
            ring_links: 8,
        }
    }
}
