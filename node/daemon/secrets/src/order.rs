//! The order of a secret's versions. A version follows all that its node knew, and the cluster's time orders the others.

use starling_peer::secrets::{Entry, Order};
use starling_sorted::Order as _;

/// The versions of one secret with their times, oldest first, including the removed ones.
pub(crate) struct History<'a>(Vec<(u64, &'a Entry)>);

impl<'a> History<'a> {
    /// Orders the versions of one secret, which must be sorted by ID.
    pub(crate) fn of(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let entries = Vec::from_iter(entries);
        let (mut timed, mut earliest) = (Vec::new(), 0);
        for equals in entries.chunk_by(|a, b| a.id.version.number == b.id.version.number) {
            // Without an order, the number still shows that the node knew one version with the previous number.
            let time = |entry: &Entry| match &entry.order {
                Some(order) => order.at_ms,
                None => entry.created_at_ms.max(earliest),
            };
            let times = Vec::from_iter(equals.iter().map(|entry| (time(entry), *entry)));
            let first = times.iter().map(|(time, _)| *time).min();
            earliest = first.unwrap_or_default().saturating_add(1);
            timed.extend(times);
        }
        timed.order_by_key(|(time, entry)| (*time, entry.id.version));
        Self(timed)
    }

    /// The history of each secret. The entries must be sorted by ID.
    pub(crate) fn each(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<Self> {
        let entries = Vec::from_iter(entries);
        let secrets = entries.chunk_by(|a, b| a.id.is_same_secret(&b.id));
        secrets.map(|it| Self::of(it.iter().copied())).collect()
    }

    /// The versions that are not removed, oldest first.
    pub(crate) fn live(&self) -> impl DoubleEndedIterator<Item = &'a Entry> {
        let entries = self.0.iter().map(|(_, entry)| *entry);
        entries.filter(|entry| !entry.is_removed)
    }

    /// The version that a new job gets.
    pub(crate) fn latest(&self) -> Option<&'a Entry> {
        self.live().next_back()
    }

    /// The versions that were unknown to the node that stored the latest one.
    pub(crate) fn concurrent(&self) -> Vec<&'a Entry> {
        let Some(latest) = self.latest() else {
            return Vec::new();
        };
        let was_known = |entry: &Entry| match &latest.order {
            Some(order) => order.is_after(entry.id.version),
            None => entry.id.version.number < latest.id.version.number,
        };
        let others = self.live().filter(|entry| entry.id != latest.id);
        others.filter(|entry| !was_known(entry)).collect()
    }

    /// The number of the next version. It exceeds all others, because versions without an order are sorted by it.
    pub(crate) fn next_number(&self) -> u32 {
        let numbers = self.0.iter().map(|(_, entry)| entry.id.version.number);
        numbers.max().map_or(1, |last| last.saturating_add(1))
    }

    /// The order of a value that is stored at the cluster's time `now_ms`.
    pub(crate) fn next_order(&self, now_ms: u64) -> Order {
        let after = self.0.last().map_or(0, |(time, _)| time.saturating_add(1));
        Order::new(now_ms.max(after), self.live().map(|entry| entry.id.version))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use proptest::prelude::*;
    use starling_peer::secrets::SecretId;
    use starling_sorted::SortedMap;

    use super::*;
    use crate::catalog::tests::entry;

    type Entries = SortedMap<SecretId, Entry>;

    /// Stores a version at the time `now_ms`, as this version or as an older one does.
    fn set(known: &mut Entries, now_ms: u64, tag: u32, is_older: bool) -> SecretId {
        let history = History::of(known.values());
        let mut new = entry("db", history.next_number());
        (new.id.version.tag, new.created_at_ms) = (tag, now_ms);
        new.order = (!is_older).then(|| history.next_order(now_ms));
        known.insert(new.id.clone(), new.clone());
        new.id
    }

    #[test]
    fn the_later_rotation_wins_and_the_other_is_reported() {
        for is_older in [false, true] {
            let mut one = Entries::new();
            set(&mut one, 10, 0, is_older);
            let mut other = one.clone();
            let earlier = [20, 30].map(|now_ms| set(&mut one, now_ms, 1, is_older));
            let later = set(&mut other, 40, 2, is_older);
            one.extend(other);
            let history = History::of(one.values());
            assert_eq!(history.latest().unwrap().id, later);
            assert!(history.concurrent().iter().map(|it| &it.id).eq(&earlier));
            set(&mut one, 0, 3, false);
            assert!(History::of(one.values()).concurrent().is_empty());
        }
    }

    proptest! {
        #[test]
        fn a_version_wins_against_those_that_its_node_knows_with_any_clocks(
            steps in prop::collection::vec((0..3_usize, prop::option::of(0..3_usize), 0..50_u64), 0..80),
            is_older: bool,
        ) {
            let mut nodes = [(); 3].map(|()| Entries::new());
            for (tag, (node, source, now_ms)) in (0..).zip(steps) {
                let learned = source.map(|it| nodes[it].clone());
                nodes[node].extend(learned.unwrap_or_default());
                // Versions that early releases stored have no order, so only a history without forks is certain.
                let is_older = is_older && nodes[node].len() + 1 == History::of(nodes[node].values()).next_number() as usize;
                let new = set(&mut nodes[node], now_ms, tag, is_older);
                let history = History::of(nodes[node].values());
                prop_assert_eq!(&history.latest().unwrap().id, &new);
                prop_assert!(history.concurrent().is_empty());
            }
        }
    }
}
