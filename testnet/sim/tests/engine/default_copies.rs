//! Volumes without a policy: their default copy, and their move in a drain.

use std::time::Duration;

use starling_engine::Command;
use starling_placement::Constraint;
use starling_sim::sim::World;
use starling_wire::{JobSpec, NodeId, Restart};

use crate::volume_copies::{running, world};
use crate::volume_safety::{
    ask, copies, found, host_of, job, set_dir, start, stop, waits, written,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn service(volumes: &[&str]) -> JobSpec {
    let mut spec = job("db", volumes);
    spec.separate_declined_copies();
    spec
}

fn drain(world: &mut World, node: NodeId, deadline: Duration) {
    let deadline = Some(deadline);
    ask(world, node, Command::Drain { on: true, deadline }).unwrap();
}

fn promote(world: &mut World, node: NodeId) {
    let promote = Command::PromoteVolume {
        volume: "db".into(),
        older: false,
    };
    ask(world, node, promote).unwrap();
}

fn risk(world: &World, home: NodeId) -> Option<String> {
    world.engine(home).unwrap().volume_status().remove(0).risk
}

#[test]
fn only_a_user_promotes_the_default_copy_of_a_lost_home() {
    for seed in 0..8 {
        let (mut world, _) = world(seed, 2 + seed as usize % 3);
        let (db, home, others) = start(&mut world, service(&["db", "wal"]));
        world.run_for(20 * MINUTE);
        assert_eq!(risk(&world, home), None);
        let [(holder, Some(last_write))] = copies(&world, others[0], "db")[..] else {
            panic!("seed {seed}: not one copy");
        };
        assert!(world.now().since(last_write) < 10 * MINUTE, "seed {seed}");
        world.kill(home, true);
        world.run_for(30 * MINUTE);
        assert!(running(&world, db).is_empty(), "seed {seed}");
        promote(&mut world, holder);
        assert_eq!(host_of(&mut world, db), holder);
        for volume in ["db", "wal"] {
            assert_eq!(found(&world, holder, volume), last_write, "seed {seed}");
        }
        world.boot(home);
        world.run_for(MINUTE);
        assert_eq!(running(&world, db), [holder], "seed {seed}");
    }
}

#[test]
fn the_default_copy_does_not_replace_missing_data_by_itself() {
    let (mut world, _) = world(1, 3);
    let (db, home, _) = start(&mut world, service(&["db"]));
    world.run_for(MINUTE);
    let last_write = copies(&world, home, "db")[0].1;
    world.kill(home, true);
    set_dir(&mut world, home, "db", None);
    world.boot(home);
    world.run_for(30 * MINUTE);
    assert!(running(&world, db).is_empty());
    let reason = waits(&world, db);
    assert!(reason.contains("volume promote db"), "{reason}");
    promote(&mut world, home);
    assert_eq!(host_of(&mut world, db), home);
    assert_eq!(Some(found(&world, home, "db")), last_write);
}

#[test]
fn the_default_copy_delays_no_start_after_a_power_cut() {
    let delay = |volume| {
        let (mut world, nodes) = world(1, 3);
        let (db, home, _) = start(&mut world, service(&[volume]));
        world.run_for(MINUTE);
        nodes.iter().for_each(|node| world.kill(*node, true));
        world.boot(home);
        let begin = world.now();
        assert!(world.run_until(MINUTE, |world| running(world, db) == [home]));
        world.now().since(begin).as_secs()
    };
    assert_eq!(delay("db"), delay("db:copies=0"));
}

#[test]
fn a_volume_without_a_copy_is_at_risk_until_the_user_declines_it() {
    for (size, fails) in [(1, false), (3, true)] {
        let (mut world, _) = world(1, size);
        let (db, home, _) = start(&mut world, service(&["db"]));
        world.machines.get_mut(&home).unwrap().volumes.fails_copies = fails;
        world.run_for(MINUTE);
        assert!(risk(&world, home).is_some(), "{size} nodes");
        stop(&mut world, db);
        start(&mut world, service(&["db:copies=0"]));
        assert_eq!(risk(&world, home), None, "{size} nodes");
    }
}

#[test]
fn declining_removes_the_default_copy_but_not_that_of_a_user() {
    let (mut world, _) = world(1, 3);
    let (db, home, _) = start(&mut world, service(&["db"]));
    world.run_for(MINUTE);
    let (volume, to) = ("db".to_owned(), copies(&world, home, "db")[0].0);
    ask(&mut world, home, Command::CopyVolume { volume, to }).unwrap();
    world.run_for(10 * SECOND);
    let own = copies(&world, home, "db");
    world.run_for(40 * MINUTE);
    assert_eq!(copies(&world, home, "db").len(), 2);
    stop(&mut world, db);
    start(&mut world, service(&["db:copies=0"]));
    assert_eq!(copies(&world, home, "db"), own[..1]);
}

#[test]
fn a_drain_moves_all_volumes_of_a_service_with_their_last_writes() {
    for seed in 0..8 {
        for volumes in [
            ["db", "wal"],
            ["db:copies=1", "wal"],
            ["db:copies=0", "wal:copies=0"],
        ] {
            let (mut world, _) = world(seed, 2 + seed as usize % 3);
            let (db, home, _) = start(&mut world, service(&volumes));
            drain(&mut world, home, 60 * MINUTE);
            let has_moved = |world: &World| running(world, db).iter().any(|node| *node != home);
            assert!(
                world.run_until(MINUTE, has_moved),
                "seed {seed}: {volumes:?}"
            );
            let next = host_of(&mut world, db);
            for volume in ["db", "wal"] {
                assert_eq!(found(&world, next, volume), written(&world, home, volume));
            }
        }
    }
}

#[test]
fn a_drain_avoids_a_former_home_that_cannot_set_its_old_data_aside() {
    for seed in 0..8 {
        let (mut world, _) = world(seed, 3);
        let (db, first, _) = start(&mut world, service(&["db"]));
        let mounted = &mut world.machines.get_mut(&first).unwrap().volumes.mounted;
        mounted.insert("db".into());
        let mut home = first;
        for deadline in [20 * SECOND, 10 * MINUTE] {
            drain(&mut world, home, deadline);
            let has_moved = |world: &World| running(world, db).iter().any(|node| *node != home);
            assert!(world.run_until(MINUTE, has_moved), "seed {seed}");
            let (on, deadline) = (false, None);
            ask(&mut world, home, Command::Drain { on, deadline }).unwrap();
            home = host_of(&mut world, db);
            world.run_for(3 * MINUTE);
        }
        let error = world.engine(first).unwrap().stale_volume_error("db");
        assert!(error.is_some(), "seed {seed}");
    }
}

#[test]
fn a_service_whose_volume_cannot_move_runs_until_the_deadline() {
    let (mut world, _) = world(1, 3);
    let (db, home, _) = start(&mut world, service(&["db"]));
    world.machines.get_mut(&home).unwrap().volumes.fails_copies = true;
    drain(&mut world, home, 10 * MINUTE);
    world.run_for(9 * MINUTE);
    assert_eq!(running(&world, db), [home]);
    world.run_for(2 * MINUTE);
    let status = world.engine(home).unwrap().volume_status().remove(0);
    assert!(status.error.is_some() && running(&world, db).is_empty());
}

#[test]
fn a_drain_moves_the_volume_of_a_finished_job_unless_it_was_pinned() {
    for is_pinned in [false, true] {
        let (mut world, nodes) = world(1, 3);
        let mut spec = JobSpec {
            restart: Restart::Never,
            ..service(&["db"])
        };
        let name = &world.machines[&nodes[1]].fixed.name;
        let pin = format!("name={name}").parse::<Constraint>().unwrap();
        spec.constraints.extend(is_pinned.then_some(pin));
        let (db, home, _) = start(&mut world, spec);
        stop(&mut world, db);
        drain(&mut world, home, SECOND);
        world.run_for(MINUTE);
        let now_at = world.engine(home).unwrap().home_of("db");
        assert_eq!(now_at == Some(home), is_pinned);
    }
}
