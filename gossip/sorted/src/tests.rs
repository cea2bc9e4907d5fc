//! Comparisons with the standard collections and sorts.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::{Order, SortedMap, SortedSet};

type Bounds = (Bound<u8>, Bound<u8>);

#[derive(Clone, Debug)]
enum Operation {
    Insert(u8, u32),
    Remove(u8),
    Count(u8),
    Extend(Vec<(u8, u32)>),
    PopFirst,
    PopLast,
    Retain(u32),
    /// The range, a divisor of the values, and the number of entries after which the iterator is dropped.
    Extract(Bounds, u32, usize),
    Increment(Bounds),
    /// Splits the map at a key, and keeps the upper part if the flag is set.
    Split(u8, bool),
}

fn key() -> impl Strategy<Value = u8> {
    0..60_u8
}

fn entries() -> impl Strategy<Value = Vec<(u8, u32)>> {
    vec((key(), 0..100_u32), 0..40)
}

fn bounds() -> impl Strategy<Value = Bounds> {
    let bound = |key, kind| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][kind];
    (key(), 1..40_u8, 0..3_usize, 0..3_usize).prop_map(move |(start, length, lower, upper)| {
        (bound(start, lower), bound(start + length, upper))
    })
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        6 => (key(), 0..100_u32).prop_map(|(key, value)| Operation::Insert(key, value)),
        6 => key().prop_map(Operation::Remove),
        2 => key().prop_map(Operation::Count),
        2 => entries().prop_map(Operation::Extend),
        2 => Just(Operation::PopFirst),
        2 => Just(Operation::PopLast),
        1 => (1..4_u32).prop_map(Operation::Retain),
        2 => (bounds(), 1..4_u32, 0..30_usize)
            .prop_map(|(range, divisor, most)| Operation::Extract(range, divisor, most)),
        1 => bounds().prop_map(Operation::Increment),
        1 => (key(), any::<bool>()).prop_map(|(key, upper)| Operation::Split(key, upper)),
    ]
}

/// Applies an operation to either kind of map, and returns its result as text.
macro_rules! apply {
    ($map:ident, $operation:expr) => {
        match $operation.clone() {
            Operation::Insert(key, value) => format!("{:?}", $map.insert(key, value)),
            Operation::Remove(key) => format!("{:?}", $map.remove(&key)),
            Operation::Count(key) => {
                let entry = $map.entry(key).and_modify(|count| *count += 1);
                entry.or_default().to_string()
            }
            Operation::Extend(entries) => {
                $map.append(&mut entries.into_iter().collect());
                String::new()
            }
            Operation::PopFirst => format!("{:?}", $map.pop_first()),
            Operation::PopLast => format!("{:?}", $map.pop_last()),
            Operation::Retain(divisor) => {
                $map.retain(|_, value| *value % divisor != 0);
                String::new()
            }
            Operation::Extract(range, divisor, most) => {
                let extracted = $map.extract_if(range, |_, value| *value % divisor == 0);
                format!("{:?}", Vec::from_iter(extracted.take(most)))
            }
            Operation::Increment(range) => {
                $map.range_mut(range).for_each(|(_, value)| *value += 1);
                $map.values_mut().for_each(|value| *value += 1);
                String::new()
            }
            Operation::Split(key, keeps_upper) => {
                let mut other = $map.split_off(&key);
                if keeps_upper {
                    std::mem::swap(&mut $map, &mut other);
                }
                format!("{} {other:?}", other.len())
            }
        }
    };
}

/// Takes items from alternating ends, so that the ends meet.
fn from_both_ends<I: DoubleEndedIterator>(mut items: I) -> Vec<I::Item> {
    let mut taken = Vec::new();
    while let Some(item) = items.next() {
        taken.push(item);
        taken.extend(items.next_back());
    }
    taken
}

proptest! {
    #[test]
    fn a_map_behaves_like_the_standard_one(steps in vec((operation(), key(), bounds()), 0..120)) {
        let mut map = SortedMap::<u8, u32>::new();
        let mut standard = BTreeMap::<u8, u32>::new();
        for (operation, key, range) in steps {
            prop_assert_eq!(apply!(map, operation), apply!(standard, operation));
            prop_assert_eq!(map.len(), standard.len());
            prop_assert!(map.iter().eq(&standard));
            prop_assert!(map.keys().rev().eq(standard.keys().rev()));
            prop_assert_eq!(map.values().skip(1).len(), standard.values().skip(1).len());
            prop_assert_eq!(map.get(&key), standard.get(&key));
            prop_assert_eq!(map.first_key_value(), standard.first_key_value());
            prop_assert_eq!(map.last_key_value(), standard.last_key_value());
            prop_assert_eq!(from_both_ends(map.range(range)), from_both_ends(standard.range(range)));
            let sizes = map.entries.sizes();
            prop_assert!(sizes.len() < 2 || sizes.iter().all(|size| (1..=4).contains(size)), "{:?}", sizes);
        }
        prop_assert_eq!(from_both_ends(map.into_iter()), from_both_ends(standard.into_iter()));
    }

    #[test]
    fn maps_are_encoded_hashed_and_compared_like_the_standard_ones(first in entries(), second in entries()) {
        let maps = [&first, &second].map(|entries| SortedMap::from_iter(entries.clone()));
        let standard = [first, second].map(BTreeMap::from_iter);
        let bytes = serde_cbor::to_vec(&standard).unwrap();
        prop_assert_eq!(&serde_cbor::to_vec(&maps).unwrap(), &bytes);
        prop_assert_eq!(&serde_cbor::from_slice::<[SortedMap<u8, u32>; 2]>(&bytes).unwrap(), &maps);
        let hasher = RandomState::new();
        prop_assert_eq!(hasher.hash_one(&maps), hasher.hash_one(&standard));
        prop_assert_eq!(maps[0].cmp(&maps[1]), standard[0].cmp(&standard[1]));
        prop_assert_eq!(maps[0] == maps[1], standard[0] == standard[1]);
    }

    #[test]
    fn sets_behave_like_the_standard_ones(first in vec(0..12_u8, 0..20), second in vec(0..12_u8, 0..20)) {
        let [a, b] = [&first, &second].map(|values| SortedSet::from_iter(values.clone()));
        let [standard_a, standard_b] = [first, second].map(BTreeSet::from_iter);
        prop_assert!(a.union(&b).eq(standard_a.union(&standard_b)));
        prop_assert!(a.intersection(&b).eq(standard_a.intersection(&standard_b)));
        prop_assert!(a.difference(&b).eq(standard_a.difference(&standard_b)));
        prop_assert!(a.symmetric_difference(&b).eq(standard_a.symmetric_difference(&standard_b)));
        prop_assert_eq!(a.is_subset(&b), standard_a.is_subset(&standard_b));
        prop_assert_eq!(a.is_superset(&b), standard_a.is_superset(&standard_b));
        prop_assert_eq!(a.is_disjoint(&b), standard_a.is_disjoint(&standard_b));
        prop_assert_eq!(format!("{a:?}"), format!("{standard_a:?}"));
        let bytes = serde_cbor::to_vec(&standard_a).unwrap();
        prop_assert_eq!(&serde_cbor::to_vec(&a).unwrap(), &bytes);
        prop_assert_eq!(serde_cbor::from_slice::<SortedSet<u8>>(&bytes).unwrap(), a);
    }

    #[test]
    fn ordering_equals_the_standard_stable_sort(entries in entries()) {
        let mut sorted = entries.clone();
        sorted.sort_by_key(|(key, _)| key % 7);
        let mut ordered = entries.clone();
        ordered.order_by_key(|(key, _)| key % 7);
        prop_assert_eq!(&ordered, &sorted);
        let mut cached = entries;
        cached.order_by_cached_key(|(key, _)| key % 7);
        prop_assert_eq!(cached, sorted);
    }
}

#[test]
fn scattered_survivors_share_chunks() {
    let mut set = SortedMap::from_iter((0..400).map(|key| (key, ())));
    assert_eq!(set.entries.sizes(), [4; 100]);
    set.retain(|key, ()| key % 4 == 0);
    assert_eq!(set.entries.sizes(), [2; 50]);
}

#[test]
fn a_reversed_range_is_empty() {
    let set = SortedSet::from_iter(0..20);
    assert_eq!(
        set.range((Bound::Included(15), Bound::Included(3))).next(),
        None
    );
}
