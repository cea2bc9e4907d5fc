//! A planned reboot moves the services whose volumes fail over, with all their writes.

use std::time::Duration;

use starling_engine::{Command, EventKind};
use starling_sim::sim::World;
use starling_wire::NodeId;

use crate::volume_copies::{event_details, running, world};
use crate::volume_safety::{found, host_of, job, start, stop, written};

const SECOND: Duration = Duration::from_secs(1);
/// Neither a periodic copy nor a failover happens during a test.
const DATABASE: [&str; 2] = ["db:every=1h,lost_after=10m", "wal"];

fn shut_down(world: &mut World, node: NodeId) {
    world.command(node, Command::Leave);
    let has_left = world.run_until(15 * SECOND, |world| world.engine(node).is_none());
    assert!(has_left, "the shutdown takes too long");
}

fn home(world: &World, seen_by: NodeId) -> Option<NodeId> {
    world.engine(seen_by).unwrap().home_of("db")
}

#[test]
fn a_service_continues_elsewhere_through_each_reboot_and_leaves_no_old_data() {
    for (seed, nodes) in (0..8).zip([2, 3].into_iter().cycle()) {
        let (mut world, _) = world(seed, nodes);
        let (db, mut host, _) = start(&mut world, job("db", &DATABASE));
        for _ in 0..3 {
            shut_down(&mut world, host);
            let next = host_of(&mut world, db);
            for volume in ["db", "wal"] {
                let last_write = written(&world, host, volume);
                assert_eq!(found(&world, next, volume), last_write, "seed {seed}");
            }
            world.boot(host);
            world.run_for(60 * SECOND);
            assert_eq!(running(&world, db), [next], "seed {seed}");
            let disk = &world.machines[&host].volumes.disk;
            assert!(disk.is_empty(), "seed {seed}: {disk:?}");
            host = next;
        }
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn the_old_data_stays_if_the_new_home_is_lost() {
    let (mut world, _) = world(1, 2);
    let (db, host, others) = start(&mut world, job("db", &DATABASE));
    shut_down(&mut world, host);
    assert_eq!(host_of(&mut world, db), others[0]);
    world.lose(others[0]);
    world.boot(host);
    world.run_for(30 * SECOND);
    let disk = &world.machines[&host].volumes.disk;
    assert!(disk.keys().eq(["db.before-3", "wal.before-3"]), "{disk:?}");
}

#[test]
fn other_volumes_wait_for_their_node() {
    for (volumes, is_stopped) in [(&["db:copies=1"][..], false), (&DATABASE, true)] {
        let (mut world, _) = world(2, 3);
        let (db, host, others) = start(&mut world, job("db", volumes));
        if is_stopped {
            stop(&mut world, db);
            world.run_for(5 * SECOND);
        }
        shut_down(&mut world, host);
        world.run_for(30 * SECOND);
        assert_eq!(home(&world, others[0]), Some(host), "{volumes:?}");
    }
}

#[test]
fn a_shutdown_of_all_nodes_loses_no_write() {
    for seed in 0..24 {
        let (mut world, nodes) = world(seed, 3);
        let (db, host, others) = start(&mut world, job("db", &DATABASE));
        world.command(host, Command::Leave);
        world.run_for(Duration::from_millis(150 * seed));
        for node in others {
            world.command(node, Command::Leave);
        }
        let is_off = |world: &World| nodes.iter().all(|node| world.engine(*node).is_none());
        assert!(world.run_until(30 * SECOND, is_off), "seed {seed}");
        let writes = nodes
            .iter()
            .map(|node| &world.machines[node].volumes.written);
        let last_write = writes.filter_map(|all| all.get("db").copied()).max();
        nodes.iter().for_each(|node| world.boot(*node));
        let next = host_of(&mut world, db);
        assert_eq!(Some(found(&world, next, "db")), last_write, "seed {seed}");
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

/// A large copy is unpacked for longer than the reboot takes.
#[test]
fn a_home_that_returns_during_its_handover_starts_no_task() {
    let (mut world, _) = world(3, 3);
    let (db, host, others) = start(&mut world, job("db", &DATABASE));
    for node in others {
        world.machines.get_mut(&node).unwrap().volumes.unpack_delay = 150 * SECOND;
    }
    world.command(host, Command::Leave);
    assert!(world.run_until(90 * SECOND, |world| world.engine(host).is_none()));
    let last_write = written(&world, host, "db");
    world.boot(host);
    assert!(world.run_until(200 * SECOND, |world| !running(world, db).is_empty()));
    let next = running(&world, db)[0];
    assert_ne!(next, host);
    assert_eq!(found(&world, next, "db"), last_write);
    assert_eq!(event_details(&world, EventKind::VolumeMoved).len(), 2);
}
