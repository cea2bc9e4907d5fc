//! Services whose tasks stay finished after a success, as in Compose without `restart: always`.

use starling_engine::declared::{Apply, Change, Progress, Provenance};
use starling_sim::sim::World;
use starling_wire::declared::Phase;
use starling_wire::{JobSpec, NodeId};

use super::{SECOND, apply, change, cluster, state, versions, web};
use crate::common::{finished, running};

/// A service whose tasks exit with `code` after `millis`.
fn exiting(version: &str, millis: u64, code: u32, attempts: u32) -> JobSpec {
    let mut spec = JobSpec {
        command: vec!["sim".into(), millis.to_string(), code.to_string()],
        attempts,
        ..web(version)
    };
    spec.set_ends_on_success(true);
    spec
}

fn apply_unchanged(world: &mut World, node: NodeId, spec: &JobSpec) {
    let apply = Apply {
        project: "home".into(),
        jobs: vec![spec.clone()],
        unchanged: vec![spec.name.clone()],
        prunes: true,
        provenance: Some(Provenance::default()),
        ..Apply::default()
    };
    change(world, node, Change::Apply(apply));
}

fn total_starts(world: &mut World) -> usize {
    world.run_for(120 * SECOND);
    world.starts.values().flatten().count()
}

#[test]
fn only_a_failed_task_is_restarted() {
    for (code, attempts, expected) in [(0, 1, 1), (0, 3, 1), (1, 1, 1), (1, 3, 3)] {
        let (mut world, nodes) = cluster(1, 3);
        apply(&mut world, nodes[0], &[exiting("1", 100, code, attempts)]);
        assert_eq!(total_starts(&mut world), expected, "{code}, {attempts}");
        assert_eq!(state(&world, nodes[0]).0.phase, Phase::Finished);
    }
}

#[test]
fn a_success_is_repeated_only_after_a_change_or_down() {
    for seed in 0..12 {
        let (mut world, nodes) = cluster(seed, 5);
        let node = |turn: usize| nodes[(seed as usize + turn) % nodes.len()];
        let (first, second) = (exiting("1", seed * 300, 0, 1), exiting("2", 100, 0, 1));
        apply(&mut world, node(0), std::slice::from_ref(&first));
        let job = state(&world, node(0)).0.job;
        assert!(world.run_until(10 * SECOND, |world| finished(world, node(0), job)));
        world.run_for(SECOND / 10);
        for turn in 1..3 {
            apply_unchanged(&mut world, node(turn), &first);
            assert_eq!(total_starts(&mut world), 1, "seed {seed}");
            assert_eq!(state(&world, node(turn)).1, Progress::Applied);
        }
        apply_unchanged(&mut world, node(3), &second);
        assert_eq!(total_starts(&mut world), 2, "seed {seed}");
        change(&mut world, node(4), Change::Down("home".into()));
        apply_unchanged(&mut world, node(4), &second);
        assert_eq!(total_starts(&mut world), 3, "seed {seed}");
    }
}

#[test]
fn an_update_to_a_version_that_succeeds_completes() {
    let (mut world, nodes) = cluster(1, 3);
    let lasting = exiting("1", 360_000_000, 0, 1);
    apply(&mut world, nodes[0], &[lasting]);
    apply(&mut world, nodes[1], &[exiting("2", 10, 0, 1)]);
    assert_eq!(total_starts(&mut world), 2);
    assert!(versions(&world).is_empty());
    let (current, progress) = state(&world, nodes[0]);
    assert_eq!(
        (current.phase, progress),
        (Phase::Finished, Progress::Applied)
    );
}

#[test]
fn a_running_service_outlasts_its_node_although_it_has_one_attempt() {
    for seed in 0..6 {
        let (mut world, nodes) = cluster(seed, 5);
        apply(&mut world, nodes[0], &[exiting("1", 360_000_000, 0, 1)]);
        let job = state(&world, nodes[0]).0.job;
        world.lose(running(&world, job)[0]);
        assert_eq!(total_starts(&mut world), 2, "seed {seed}");
        assert_eq!(versions(&world), ["1"]);
    }
}

#[test]
fn an_update_whose_only_attempt_fails_is_rolled_back_once() {
    for volumes in [vec![], vec!["data".to_owned()]] {
        let (mut world, nodes) = cluster(1, 3);
        for (version, millis) in [("1", 360_000_000), ("2", 10)] {
            let spec = JobSpec {
                volumes: volumes.clone(),
                ..exiting(version, millis, 1, 1)
            };
            apply(&mut world, nodes[0], &[spec]);
        }
        // With a volume, the old task stops first and starts again.
        assert_eq!(total_starts(&mut world), 2 + volumes.len());
        assert_eq!(versions(&world), ["1"]);
        assert!(matches!(state(&world, nodes[0]).1, Progress::Failed(_)));
    }
}
