//! Decides which node orders each certificate, and when. All times are seconds since 1970, supplied by the caller.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use starling_units::Backoff;
use starling_wire::NodeId;

use crate::acme::Suggestion;

const HOUR: u64 = 3_600;
/// Delay after the first failure, in seconds. It doubles with each further failure.
const FIRST_RETRY_DELAY: u64 = 5 * 60;
/// Maximum delay in seconds.
const MAX_RETRY_DELAY: u64 = 12 * HOUR;
/// The first and the maximum delay after a failure to reach the CA, in seconds.
pub(crate) const CA_RETRY_DELAYS: (u64, u64) = (60, 15 * 60);
/// Delay that remains after a restart, in seconds. It protects the CA from a daemon that keeps restarting.
const RESTART_RETRY_DELAY: u64 = 60;
/// Maximum `Retry-After` in seconds. The longest rate limit of Let's Encrypt lasts a week.
const MAX_RETRY_AFTER: u64 = 7 * 24 * HOUR;
/// Interval between queries for renewal information in seconds, unless the CA specifies one.
const CHECK_INTERVAL: u64 = 6 * HOUR;
/// Time after its expiry at which a certificate may be deleted, in seconds.
const DELETION_DELAY: u64 = 30 * 86_400;

/// The failed orders since the last success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedOrders {
    failed: u32,
    last: u64,
    /// The end of the delay that the CA demanded.
    #[serde(default)]
    not_before: u64,
    /// The end of the backoff. It is not stored, so that a reload retries after the user has corrected the cause.
    #[serde(skip)]
    backoff_end: u64,
}

impl FailedOrders {
    /// Records a failed order. The delay doubles from `first` to `max`. The CA's `retry_after` may exceed that.
    pub(crate) fn fail(&mut self, now: u64, (first, max): (u64, u64), retry_after: u64) {
        self.backoff_end = now + Backoff::seconds(first, max).nth(self.failed).as_secs();
        self.not_before = now + retry_after.min(MAX_RETRY_AFTER);
        self.failed = self.failed.saturating_add(1);
        self.last = now;
    }

    /// The earliest time for a retry.
    pub(crate) fn next(self) -> u64 {
        let stored = self.not_before.max(self.last + RESTART_RETRY_DELAY);
        stored.max(self.backoff_end)
    }
}

/// The first and the maximum delay for a host. The maximum shrinks as the current certificate approaches its expiry.
pub(crate) fn retry_delays(expiry: Option<u64>, now: u64) -> (u64, u64) {
    let remaining = expiry.and_then(|expiry| expiry.checked_sub(now));
    let delay = remaining.map_or(MAX_RETRY_DELAY, |remaining| remaining / 4);
    (
        FIRST_RETRY_DELAY,
        delay.clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY),
    )
}

/// When to renew one certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    pub(crate) validity: (u64, u64),
    /// The time of the next query for renewal information.
    pub(crate) check_at: u64,
    suggested: Option<u64>,
}

impl Renewal {
    pub(crate) const fn new(validity: (u64, u64)) -> Self {
        Self {
            validity,
            check_at: 0,
            suggested: None,
        }
    }

    /// For a certificate that was just issued. The first query waits, so that a CA which always suggests the present
    /// causes no loop of orders.
    pub(crate) const fn after_order(validity: (u64, u64), now: u64) -> Self {
        Self {
            check_at: now + HOUR,
            ..Self::new(validity)
        }
    }

    /// Records the result of a query. The host name selects a time within the window, which spreads the CA's load.
    pub(crate) fn update(&mut self, host: &str, suggestion: Option<Suggestion>, now: u64) {
        let interval = suggestion.map(|it| it.retry_after).filter(|it| *it > 0);
        self.check_at = now + interval.unwrap_or(CHECK_INTERVAL).clamp(60, 24 * HOUR);
        if let Some((start, end)) = suggestion.map(|it| it.window) {
            let share = u64::from(Sha256::digest(host)[0]);
            self.suggested = Some(start + end.saturating_sub(start) * share / 256);
        }
    }

    pub(crate) const fn is_suggested(self) -> bool {
        self.suggested.is_some()
    }

    /// After two thirds of the lifetime. The CA can move that time, but not beyond three quarters.
    pub(crate) fn time(self) -> u64 {
        let (from, until) = self.validity;
        let lifetime = until.saturating_sub(from);
        match self.suggested {
            Some(suggested) => suggested.min(from + lifetime / 4 * 3),
            None => from + lifetime / 3 * 2,
        }
    }
}

/// The node that orders a host's certificate. Rendezvous hashing gives all nodes the same result, spreads the hosts,
/// and selects the next node if that one is lost.
pub(crate) fn orderer(host: &str, nodes: &[NodeId]) -> Option<NodeId> {
    let weight = |node: &&NodeId| {
        Sha256::new()
            .chain_update(host)
            .chain_update(node.0)
            .finalize()
    };
    nodes.iter().max_by_key(weight).copied()
}

/// Like [`orderer`], but passes over a node that reports that it cannot order. Each node comes with its report. A node
/// without one keeps its own hosts and takes over no others.
pub(crate) fn acting_orderer(host: &str, nodes: &[(NodeId, Option<bool>)]) -> Option<NodeId> {
    let first = orderer(host, &Vec::from_iter(nodes.iter().map(|(node, _)| *node)))?;
    if !nodes.contains(&(first, Some(false))) {
        return Some(first);
    }
    let able = nodes.iter().filter(|(_, report)| *report == Some(true));
    orderer(host, &Vec::from_iter(able.map(|(node, _)| *node)))
}

/// Whether a certificate is in the last sixth of its lifetime, so that its renewal is long overdue.
pub(crate) const fn expires_soon((from, until): (u64, u64), now: u64) -> bool {
    now + until.saturating_sub(from) / 6 >= until
}

/// Whether a certificate expired long enough ago to be deleted.
pub(crate) const fn is_obsolete((_, until): (u64, u64), now: u64) -> bool {
    until + DELETION_DELAY < now
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    #[test]
    fn retry_delays_double_up_to_twelve_hours() {
        let mut tries = FailedOrders::default();
        let pauses: Vec<u64> = (0..40)
            .map(|_| {
                tries.fail(1_000, retry_delays(None, 1_000), 0);
                (tries.next() - 1_000) / 60
            })
            .collect();
        assert_eq!(pauses[..9], [5, 10, 20, 40, 80, 160, 320, 640, 720]);
        assert!(pauses[9..].iter().all(|pause| *pause == 720));
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_life() {
        let validity = (100 * DAY, 190 * DAY);
        let due = |day: u64| Renewal::new(validity).time() <= day * DAY;
        assert_eq!([159, 160, 200].map(due), [false, true, true]);
        let soon = |day: u64| expires_soon(validity, day * DAY);
        assert_eq!([174, 175, 200].map(soon), [false, true, true]);
        assert!(!is_obsolete(validity, 220 * DAY) && is_obsolete(validity, 221 * DAY));
    }

    #[test]
    fn retries_become_more_frequent_before_the_expiry() {
        let (mut tries, mut now, mut last) = (FailedOrders::default(), DAY / 3 * 2, 0);
        while now < DAY {
            tries.fail(now, retry_delays(Some(DAY), now), 0);
            (last, now) = (now, tries.next());
        }
        assert!(DAY - last <= FIRST_RETRY_DELAY);
    }

    #[test]
    fn the_retry_state_of_older_versions_is_read() {
        let tries = serde_json::from_str::<FailedOrders>(r#"{"failed":9,"last":1000}"#);
        assert_eq!(tries.ok().map(FailedOrders::next), Some(1_060));
    }

    #[test]
    fn the_authority_can_move_a_renewal_within_limits() {
        let mut renewal = Renewal::new((0, 120 * DAY));
        let mut suggest = |window: Option<(u64, u64)>, retry_after| {
            let suggestion = window.map(|(start, end)| Suggestion {
                window: (start * DAY, end * DAY),
                retry_after,
            });
            renewal.update("a.b", suggestion, 0);
            (renewal.time() / DAY, renewal.check_at)
        };
        assert_eq!(suggest(None, 0), (80, 6 * HOUR));
        assert_eq!(suggest(Some((200, 201)), u64::MAX), (90, DAY));
        assert_eq!(suggest(Some((3, 4)), 1), (3, 60));
        assert_eq!(suggest(None, 0), (3, 6 * HOUR));
    }

    #[test]
    fn only_nodes_that_can_order_take_over() {
        let nodes = [0, 1, 2].map(|n| NodeId([n; 32]));
        let reports = [
            (nodes[0], Some(false)),
            (nodes[1], None),
            (nodes[2], Some(true)),
        ];
        for host in (0..40).map(|n| format!("{n}.example.com")) {
            let first = orderer(&host, &nodes).filter(|first| *first != nodes[0]);
            assert_eq!(acting_orderer(&host, &reports), first.or(Some(nodes[2])));
        }
        assert_eq!(acting_orderer("a.b", &reports[..1]), None);
    }

    #[test]
    fn each_host_has_one_orderer_with_failover() {
        let all: Vec<NodeId> = (0..4).map(|n| NodeId([n; 32])).collect();
        let mut first = Vec::new();
        for host in 0..40 {
            let host = format!("{host}.example.com");
            let chosen = orderer(&host, &all);
            let mut turned = all.clone();
            turned.reverse();
            assert_eq!(orderer(&host, &turned), chosen);
            turned.retain(|node| Some(*node) != chosen);
            let next = orderer(&host, &turned);
            assert!(next.is_some() && next != chosen);
            first.extend(chosen);
        }
        assert!(all.iter().all(|node| first.contains(node)));
        assert_eq!(orderer("a.b", &[]), None);
    }
}
