use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_wire::declared::Verb;
use starling_wire::{MAX_FRAME, NodeId, Restart};

use super::*;
use crate::testing::{A, B};

fn file(project: &str, version: u32, services: u32) -> Apply {
    let job = |at| JobSpec {
        project: project.into(),
        name: format!("s{at}"),
        count: 100_000,
        restart: Restart::Always,
        command: vec![version.to_string()],
        ..JobSpec::default()
    };
    let provenance = Some(Provenance::default());
    Apply {
        project: project.into(),
        jobs: (0..services).map(job).collect(),
        provenance,
        ..Apply::default()
    }
}

/// Applies a version of a project, or takes it down.
fn write(
    table: &mut Declarations,
    (node, at): (NodeId, u64),
    project: &str,
    version: Option<u32>,
) -> Vec<Entry> {
    let mut writer = Writer::new(table, project, node, Time(at));
    match version {
        Some(version) => writer.apply(file(project, version, 1)).unwrap(),
        None => writer.down(project.into()).unwrap(),
    }
    let rows = writer.rows;
    table.merge(rows.clone(), &mut Vec::new());
    rows
}

fn running(table: &Declarations) -> Vec<String> {
    let goals = table.services(None).map(|it| table.goal(it).unwrap());
    goals
        .filter(|it| it.runs)
        .map(|it| it.spec.command.concat())
        .collect()
}

#[test]
fn commands_merge_in_any_order_and_the_last_one_wins() {
    for seed in 0..100 {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let (mut sides, mut all, mut last) = (<[Declarations; 2]>::default(), Vec::new(), None);
        for step in 1..30 {
            let side = rng.random_range(0..2);
            last = rng.random_bool(0.7).then_some(step);
            all.push(write(
                &mut sides[side],
                ([A, B][side], step.into()),
                "p",
                last,
            ));
        }
        for table in &mut sides {
            all.shuffle(&mut rng);
            for rows in &all {
                table.merge(rows.clone(), &mut Vec::new());
            }
            assert_eq!(
                running(table),
                Vec::from_iter(last.map(|it| it.to_string()))
            );
            assert_eq!(
                (table.revisions("p").count(), table.references.len()),
                (10, 10)
            );
        }
        assert_eq!(sides[0].table.rows(), sides[1].table.rows());
        assert_eq!(sides[0].sums, sides[1].sums);
    }
}

#[test]
fn a_slow_clock_does_not_lose_against_a_command_that_it_has_seen() {
    let table = &mut Declarations::default();
    write(table, (A, 1_000), "p", Some(1));
    write(table, (B, 5), "p", Some(2));
    assert_eq!(running(table), ["2"]);
}

#[test]
fn only_concurrent_commands_conflict() {
    let [a, b] = &mut <[Declarations; 2]>::default();
    b.merge(write(a, (A, 1), "p", Some(1)), &mut Vec::new());
    let down = write(b, (B, 9), "p", None).remove(0);
    assert!(a.conflicts(&down, A).is_empty());
    write(a, (A, 2), "p", Some(2));
    assert!(matches!(
        a.conflicts(&down, A)[..],
        [(_, Verb::Apply, Verb::Down, _)]
    ));
}

#[test]
fn a_purged_project_does_not_return() {
    let table = &mut Declarations::default();
    let first = write(table, (A, 1), "p0", Some(1));
    for at in 0..300 {
        write(table, (A, 10 * at + 2), &format!("p{at}"), Some(1));
        write(table, (A, 10 * at + 3), &format!("p{at}"), None);
    }
    assert!(table.merge(first, &mut Vec::new()).is_empty());
    assert_eq!(
        (table.services(None).count(), table.references.len()),
        (256, 256)
    );
}

#[test]
fn the_largest_project_fits_into_frames() {
    let table = Declarations::default();
    let writer = || Writer::new(&table, "p", A, Time(1));
    assert!(writer().apply(file("p", 1, 2_001)).is_err());
    let mut largest = writer();
    largest.apply(file("p", 1, 2_000)).unwrap();
    for chunk in crate::table::chunks(&largest.rows) {
        assert!(starling_wire::encode(&Entry::message(chunk.to_vec())).len() < MAX_FRAME - 1_000);
    }
}

#[test]
fn the_newest_orders_remain_in_any_order_of_arrival() {
    let row = |at: u64| {
        Entry::Orders(Orders {
            service: JobId(at),
            stopped: Time(at),
            scaled: (Time::ZERO, 0),
        })
    };
    let (mut one, mut other) = (Declarations::default(), Declarations::default());
    for at in 1..2_000 {
        one.merge(vec![row(at)], &mut Vec::new());
        other.merge(vec![row(2_000 - at)], &mut Vec::new());
    }
    assert_eq!(
        (one.entries().count(), one.sum()),
        (MAX_ORDERS, other.sum())
    );
    assert!(one.orders(JobId(1_999)).is_some() && one.orders(JobId(1)).is_none());
}
