//! Every rule with every purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Purpose::{Copy, Hold, Home, Move, Place, Preempt};
use super::*;
use crate::{Demand, MeasuredFit, NodeFacts, NodeLoad, Resources};

const ALL: &[Purpose] = &[Place, Hold, Preempt, Move, Copy, Home];
static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();

type Change = fn(&mut Entry<'_, u8>);

fn cores(count: u32) -> Resources {
    Resources {
        cpu: count * 1_000,
        ..Resources::default()
    }
}

/// The tiers of two equal nodes after the first was changed, and the reason if that was excluded.
fn outcome(purpose: Purpose, change: Change) -> (Vec<Vec<u8>>, Option<String>) {
    let labels = BTreeMap::from([("os".to_owned(), "linux".to_owned())]);
    let constraints = ["os=linux".parse().unwrap()];
    let need = Demand::<()>::new(cores(2))
        .with_constraints(&constraints)
        .need();
    let mut nodes = [0, 1].map(|node| {
        let facts = NodeFacts {
            capacity: cores(4),
            labels: &labels,
            platform: "",
        };
        let load = NodeLoad {
            free: cores(4),
            ..NodeLoad::default()
        };
        (
            CachedNode {
                node,
                facts,
                load,
                age: Duration::ZERO,
            },
            Standing {
                has_data: true,
                replicas: Some(0),
                ..Standing::default()
            },
        )
    });
    change(&mut nodes[0]);
    let selection = select(need, purpose, nodes);
    let reason = selection
        .excluded
        .first()
        .map(|(_, reason)| reason.to_string());
    let tiers = selection.tiers(1, &MeasuredFit).into_iter();
    (
        tiers
            .map(|tier| tier.iter().map(|it| it.node).collect())
            .collect(),
        reason,
    )
}

#[test]
fn filters_exclude_with_a_reason() {
    let rules: [(Change, &str, &[Purpose]); 5] = [
        (
            |it| it.0.facts.labels = &NO_LABELS,
            "os=linux is not met",
            ALL,
        ),
        (|it| it.0.load.draining = true, "node is draining", ALL),
        (
            |it| it.1.obstacle = Some(Exclusion::Storage),
            "node cannot write",
            ALL,
        ),
        (
            |it| it.0.facts.capacity = cores(1),
            "insufficient cpu",
            &[Place, Hold, Preempt, Move, Home],
        ),
        (|it| it.0.load.free = cores(1), "insufficient cpu", &[Move]),
    ];
    for (change, text, purposes) in rules {
        for purpose in ALL {
            let (tiers, reason) = outcome(*purpose, change);
            let applies = purposes.contains(purpose);
            assert_eq!(
                reason.map(|it| it.starts_with(text)),
                applies.then_some(true),
                "{text}, {purpose:?}"
            );
            assert_eq!(tiers.concat().contains(&0), !applies, "{text}, {purpose:?}");
        }
    }
}

#[test]
fn preferences_order_and_exclude_nothing() {
    let rules: [(Change, &[Purpose]); 11] = [
        (|it| it.1.has_failed_job = true, ALL),
        (|it| it.1.is_metered = true, &[Copy]),
        (|it| it.1.is_served = true, ALL),
        (|it| it.1.has_data = false, ALL),
        (|it| it.1.has_predecessor = true, ALL),
        (|it| it.1.has_refused = true, ALL),
        (|it| it.1.replicas = Some(1), ALL),
        (|it| it.1.is_failing = true, ALL),
        (|it| it.1.was_asked = true, ALL),
        (|it| it.1.distance = 0.3, ALL),
        (|it| it.1.is_slow = true, ALL),
    ];
    for (rule, (change, purposes)) in rules.into_iter().enumerate() {
        for purpose in ALL {
            let tiers = if purposes.contains(purpose) {
                vec![vec![1], vec![0]]
            } else {
                vec![vec![0, 1]]
            };
            assert_eq!(
                outcome(*purpose, change),
                (tiers, None),
                "rule {rule}, {purpose:?}"
            );
        }
    }
    assert_eq!(
        outcome(Copy, |it| it.0.facts.capacity = cores(1)).0,
        [[1], [0]]
    );
    assert_eq!(outcome(Home, |it| it.0.load.free = cores(1)).0, [[1], [0]]);
}
