//! Rumours to piggyback on pings, acks and exchanges, as in SWIM's infection-style dissemination (Das et al. 2002).
//! Each is retransmitted a number of times that is logarithmic in the cluster size. Unlike in SWIM, urgent rumours are
//! also sent immediately (see `dissemination`), so piggybacking serves the members that had no link at the time.

use std::time::Duration;

use starling_sorted::{Order as _, SortedMap};
use starling_types::gossip::{Claim, Rumour};
use starling_types::{NodeId, Time};

/// Maximum number of queued rumours. The one with the fewest remaining transmissions is evicted first.
const LIMIT: usize = 64;
/// A suspicion has been confirmed or refuted by this time.
const SUSPICION_TTL: Duration = Duration::from_secs(3);
/// Every member has received the rumour by this time.
const GONE_TTL: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Item {
    rumour: Rumour,
    left: u32,
    until: Time,
}

/// At most one rumour per node, the strongest.
#[derive(Debug, Default)]
pub(crate) struct Rumours {
    items: SortedMap<NodeId, Item>,
}

impl Rumours {
    /// Queues a rumour for `times` transmissions.
    pub(crate) fn add(&mut self, now: Time, rumour: Rumour, times: u32) {
        let queued = self.items.get(&rumour.node);
        if queued.is_some_and(|queued| {
            queued.until > now && strength(&queued.rumour) >= strength(&rumour)
        }) {
            return;
        }
        if queued.is_none() && self.items.len() >= LIMIT {
            let least = self.items.iter().min_by_key(|(node, i)| (i.left, **node));
            if let Some(node) = least.map(|(node, _)| *node) {
                self.items.remove(&node);
            }
        }
        let ttl = match rumour.claim {
            Claim::Silent | Claim::Refused => SUSPICION_TTL,
            Claim::Dead | Claim::Left => GONE_TTL,
        };
        let item = Item {
            rumour,
            left: times,
            until: now + ttl,
        };
        self.items.insert(rumour.node, item);
    }

    /// Drops the rumour about `node` if `incarnation` refutes it.
    pub(crate) fn refuted(&mut self, node: &NodeId, incarnation: u32) {
        let queued = self.items.get(node).map(|item| item.rumour.incarnation);
        if queued.is_some_and(|queued| queued < incarnation) {
            self.items.remove(node);
        }
    }

    /// Forgets a suspicion, but not a death.
    pub(crate) fn settled(&mut self, node: &NodeId) {
        let queued = self.items.get(node).map(|item| item.rumour.claim);
        if matches!(queued, Some(Claim::Silent | Claim::Refused)) {
            self.items.remove(node);
        }
    }

    /// Up to `most` rumours for a message, those with the most remaining transmissions first.
    pub(crate) fn take(&mut self, now: Time, most: usize) -> Vec<Rumour> {
        if self.items.is_empty() {
            return Vec::new();
        }
        self.items
            .retain(|_, item| item.left > 0 && item.until > now);
        let mut owed: Vec<(u32, NodeId)> =
            self.items.iter().map(|(n, item)| (item.left, *n)).collect();
        owed.order_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
        owed.truncate(most);
        let mut taken = Vec::with_capacity(owed.len());
        for (_, node) in owed {
            if let Some(item) = self.items.get_mut(&node) {
                item.left -= 1;
                taken.push(item.rumour);
            }
        }
        taken
    }
}

/// The precedence of rumours about one node, as in SWIM's override rules.
const fn strength(rumour: &Rumour) -> (u32, u8) {
    let rank = match rumour.claim {
        Claim::Silent => 0,
        Claim::Refused => 1,
        Claim::Dead => 2,
        Claim::Left => 3,
    };
    (rumour.incarnation, rank)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rumour(node: u8, incarnation: u32, claim: Claim) -> Rumour {
        Rumour {
            node: NodeId([node; 32]),
            incarnation,
            claim,
            by: NodeId([9; 32]),
        }
    }

    #[test]
    fn retransmissions_are_limited_and_the_stronger_rumour_wins() {
        let mut rumours = Rumours::default();
        rumours.add(Time::ZERO, rumour(1, 1, Claim::Silent), 2);
        rumours.add(Time::ZERO, rumour(1, 1, Claim::Dead), 2);
        rumours.add(Time::ZERO, rumour(1, 1, Claim::Silent), 9);
        rumours.add(Time::ZERO, rumour(2, 1, Claim::Left), 1);
        assert_eq!(rumours.take(Time::ZERO, 8).len(), 2);
        assert_eq!(rumours.take(Time::ZERO, 8), [rumour(1, 1, Claim::Dead)]);
        assert!(rumours.take(Time::ZERO, 8).is_empty());
        rumours.add(Time::ZERO, rumour(1, 2, Claim::Silent), 5);
        rumours.refuted(&NodeId([1; 32]), 3);
        assert!(rumours.take(Time::ZERO, 8).is_empty());
    }

    #[test]
    fn the_list_is_bounded() {
        let mut rumours = Rumours::default();
        for node in 0..=255 {
            rumours.add(Time::ZERO, rumour(node, 1, Claim::Dead), 3);
        }
        assert_eq!(rumours.items.len(), LIMIT);
    }
}
