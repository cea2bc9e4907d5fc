//! Tests of aggregation: how far a faulty reporter can move a total, and when totals are published.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use starling_placement::ClassId;
use starling_placement::learn::{MAX_PAIRS, Pair, PlatformId};
use starling_types::observation::{ALL, MAX_TOTALS};
use starling_types::pairs::PairColumn;
use starling_types::{NodeId, SignedObservation, Signer, Tally, Time, Total};

use super::super::report::RANK_DELAY;
use super::super::tests::PermissiveSigner;
use super::super::{Limits, Observations};
use super::{AggregateStore, MAX_CLASSES, MAX_REPORTERS};

const ME: NodeId = NodeId([200; 32]);

fn tally(class: &str, mean: f32, count: u32) -> Tally {
    let total = Total {
        column: "p".into(),
        mean,
        variance: 0.0,
        count,
    };
    Tally {
        class: class.into(),
        totals: vec![total],
    }
}

fn at(second: u64) -> Time {
    Time::from_millis(second * 1_000)
}

/// Publishes all due observations into the table.
fn publish_due(
    store: &mut AggregateStore,
    me: NodeId,
    table: &mut Observations,
    now: Time,
) -> usize {
    let mut published = 0;
    while let Some((seen, pairs)) = store.next_observation(me, table, now, now) {
        let signed = Arc::new(SignedObservation::sign_with_pairs(
            &seen,
            &pairs,
            &PermissiveSigner,
        ));
        table.insert(PermissiveSigner.open_seen(&signed).unwrap());
        published += 1;
    }
    published
}

fn beside(neighbour: u16) -> Pair {
    Pair::new(PlatformId(1), Some(ClassId(neighbour)))
}

/// Reports one value of the class `c`.
fn report(store: &mut AggregateStore, node: u8, column: String, mean: f32, now: Time) {
    let mut tally = tally("c", mean, 1);
    tally.totals[0].column = column;
    store.take(NodeId([node; 32]), &tally, Duration::ZERO, now);
}

#[test]
fn the_best_pair_cells_fit_in_one_observation_with_the_totals() {
    let (mut store, mut table) = (
        AggregateStore::default(),
        Observations::new(Limits::of(100)),
    );
    for at in 0..MAX_TOTALS {
        report(
            &mut store,
            1,
            format!("platform:{at:020}"),
            19.0,
            Time::ZERO,
        );
    }
    report(
        &mut store,
        1,
        PairColumn::Failure(beside(900)).name(),
        0.0,
        at(0),
    );
    for (node, mean) in [(1, 0.5), (2, 0.6), (3, 19.0)] {
        report(
            &mut store,
            node,
            PairColumn::Time(beside(901)).name(),
            mean,
            at(0),
        );
    }
    for neighbour in 1..500 {
        report(
            &mut store,
            1,
            PairColumn::Time(beside(neighbour)).name(),
            1.0,
            at(1),
        );
    }
    assert_eq!(publish_due(&mut store, ME, &mut table, at(10)), 1);
    let cells = table.pairs("c", at(10));
    let [.., failing, measured] = cells[..] else {
        panic!("{cells:?}")
    };
    assert_eq!(
        (cells.len(), failing.pair, measured.pair),
        (MAX_PAIRS, beside(900), beside(901))
    );
    assert!(
        failing.failures > 0.5 && (measured.mean - 0.6).abs() < 1e-3,
        "{cells:?}"
    );
    assert!(table.columns("c").count() > 24);
    // A failure expires after a week.
    assert!(
        table
            .pairs("c", at(8 * 24 * 3_600))
            .iter()
            .all(|cell| cell.failures <= 0.0)
    );
}

#[test]
fn a_restarted_aggregator_keeps_its_pair_cells_and_does_not_repeat_them() {
    let mut table = Observations::new(Limits::of(100));
    for neighbour in 1..=3 {
        let (mut store, now) = (AggregateStore::default(), u64::from(neighbour) * 100);
        for (delay, published) in [(0, 1), (40, 0)] {
            report(
                &mut store,
                1,
                PairColumn::Time(beside(neighbour)).name(),
                1.0,
                at(now + delay),
            );
            assert_eq!(
                publish_due(&mut store, ME, &mut table, at(now + delay + 10)),
                published
            );
        }
        assert_eq!(table.pairs("c", at(now + 50)).len(), usize::from(neighbour));
    }
}

#[test]
fn one_of_many_aggregators_corrects_a_pair_only_after_an_interval() {
    for (is_view_partial, expected) in [(false, [1, 1, 0]), (true, [1, 0, 1])] {
        let mut table = Observations::new(Limits::of(100));
        let mut stores = [(); 2].map(|()| AggregateStore {
            is_view_partial,
            ..AggregateStore::default()
        });
        let published = [(0, 1.0, 0), (1, 2.0, 100), (1, 2.0, 400)].map(|(index, mean, now)| {
            let store = &mut stores[usize::from(index)];
            for node in 1..=3 {
                report(
                    store,
                    node,
                    PairColumn::Time(beside(1)).name(),
                    mean,
                    at(now),
                );
            }
            publish_due(store, NodeId([100 + index; 32]), &mut table, at(now + 10))
        });
        assert_eq!(published, expected);
    }
}

/// The aggregated mean after one node has reported each of `means`.
fn summed(means: &[f32]) -> f64 {
    let (mut store, mut table) = (
        AggregateStore::default(),
        Observations::new(Limits::of(100)),
    );
    for (node, mean) in (0..).zip(means) {
        store.take(
            NodeId([node; 32]),
            &tally("c", *mean, 1),
            Duration::ZERO,
            at(1),
        );
    }
    assert_eq!(publish_due(&mut store, ME, &mut table, at(10)), 1);
    table.summary("c", "p", at(10)).unwrap().mean
}

proptest! {
    /// With at least two honest reporters, a liar cannot move the total outside their range.
    #[test]
    fn a_liar_moves_a_total_only_within_what_the_honest_measured(
        honest in prop::collection::vec(-3.0f32..3.0, 2..20),
        lie in -20.0f32..=20.0,
        position in 0usize..20,
    ) {
        let mut all = honest.clone();
        all.insert(position.min(honest.len()), lie);
        let low = honest.iter().copied().fold(f32::INFINITY, f32::min);
        let high = honest.iter().copied().fold(f32::NEG_INFINITY, f32::max);
        let mean = summed(&all);
        // Totals are encoded in thousandths.
        let within = f64::from(low) - 6e-4..=f64::from(high) + 6e-4;
        prop_assert!(within.contains(&mean), "{mean} in {low}..{high}");
    }
}

#[test]
fn many_reports_make_one_observation_that_is_updated_as_they_grow() {
    let (mut store, mut table) = (
        AggregateStore::default(),
        Observations::new(Limits::of(100)),
    );
    let mut published = 0;
    for second in 0..1_200_u64 {
        if second % 10 == 0 {
            let node = NodeId([u8::try_from(second / 10).unwrap(); 32]);
            let mean = if second % 20 == 0 { 1.0 } else { 1.2 };
            store.take(node, &tally("c", mean, 1), Duration::ZERO, at(second));
        }
        published += publish_due(&mut store, ME, &mut table, at(second));
    }
    assert!((3..=8).contains(&published), "{published}");
    assert_eq!(table.len(), 1);
    assert_eq!(table.columns("c").collect::<Vec<_>>(), ["p"]);
    let summary = table.summary("c", "p", at(1_200)).unwrap();
    assert!((summary.mean - 1.1).abs() < 0.06, "{summary:?}");
    assert!(summary.count >= 8.0, "{summary:?}");
}

#[test]
fn the_first_value_of_a_cell_is_always_published() {
    let (mut store, mut table) = (
        AggregateStore::default(),
        Observations::new(Limits::of(100)),
    );
    for node in 0..20 {
        store.take(
            NodeId([node; 32]),
            &tally("c", 1.0, 8),
            Duration::ZERO,
            at(1),
        );
    }
    assert_eq!(publish_due(&mut store, ME, &mut table, at(10)), 1);
    let mut other = tally("c", 2.0, 1);
    other.totals[0].column = "q".into();
    store.take(NodeId([30; 32]), &other, Duration::ZERO, at(100));
    assert_eq!(publish_due(&mut store, ME, &mut table, at(110)), 1);
    assert!(table.summary("c", "q", at(110)).is_some());
}

#[test]
fn other_aggregators_correct_but_do_not_repeat() {
    let mut table = Observations::new(Limits::of(100));
    let reported = |mean: f32, rank: u32, second: u64| {
        let mut store = AggregateStore::default();
        for node in 0..10 {
            store.take(
                NodeId([node; 32]),
                &tally("c", mean, 1),
                RANK_DELAY * rank,
                at(second),
            );
        }
        store
    };
    let [second, third] = [201, 202].map(|id| NodeId([id; 32]));
    assert_eq!(
        publish_due(&mut reported(1.0, 0, 1), ME, &mut table, at(10)),
        1
    );
    assert_eq!(
        publish_due(&mut reported(1.0, 1, 1), second, &mut table, at(100)),
        0
    );
    // Now the first one lies: the others outvote it.
    assert_eq!(
        publish_due(&mut reported(-4.0, 0, 200), ME, &mut table, at(210)),
        1
    );
    assert_eq!(
        publish_due(&mut reported(1.0, 1, 220), second, &mut table, at(400)),
        1
    );
    assert_eq!(
        publish_due(&mut reported(1.0, 2, 220), third, &mut table, at(400)),
        1
    );
    let summary = table.summary("c", "p", at(400)).unwrap();
    assert!((summary.mean - 1.0).abs() < 1e-6, "{summary:?}");
    assert_eq!(summary.observers, 3);
    // Values that all three have aggregated count once.
    assert!(summary.count <= 64.0, "{summary:?}");
}

#[test]
fn drift_is_detected_from_the_latest_reporters() {
    let (mut store, mut table) = (
        AggregateStore::default(),
        Observations::new(Limits::of(100)),
    );
    for node in 0..25 {
        let mean = if node < 20 { 1.0 } else { 2.0 };
        let second = 10 * u64::from(node);
        store.take(
            NodeId([node; 32]),
            &tally("c", mean, 1),
            Duration::ZERO,
            at(second),
        );
        publish_due(&mut store, ME, &mut table, at(second + 9));
    }
    publish_due(&mut store, ME, &mut table, at(400));
    let summary = table.summary("c", "p", at(400)).unwrap();
    assert!((summary.mean - 2.0).abs() < 1e-6, "{summary:?}");
}

#[test]
fn invented_classes_evict_only_classes_with_one_reporter() {
    let mut store = AggregateStore::default();
    for node in 0..100 {
        store.take(
            NodeId([node; 32]),
            &tally("true", 1.0, 1),
            Duration::ZERO,
            at(1),
        );
    }
    for name in 0..1_000 {
        let invented = tally(&format!("invented-{name}"), 1.0, 1);
        store.take(NodeId([101; 32]), &invented, Duration::ZERO, at(2 + name));
    }
    assert_eq!(store.classes.len(), MAX_CLASSES);
    assert!(store.due.len() <= MAX_CLASSES);
    assert_eq!(store.classes["true"].cells["p"].len(), MAX_REPORTERS);
    assert!(
        store.classes["true"]
            .totals(0)
            .iter()
            .all(|t| t.column != ALL)
    );
}
