//! Volumes under partitions, shutdowns and disks that go back in time.

use std::time::Duration;

use starling_engine::{Command, EventKind, Target};
use starling_gossip::MemberState;
use starling_sim::sim::{Condition, World};
use starling_wire::{CopyPolicy, JobId, JobSpec, NodeId};

use crate::common::{ask, plain_service, running};
use crate::declared::{PARTIAL, SECOND, cluster, others};

/// A running database with up to two copies.
struct Database {
    world: World,
    job: JobId,
    home: NodeId,
    rest: Vec<NodeId>,
}

fn database() -> JobSpec {
    let policy = CopyPolicy {
        count: 2,
        every_ms: 3_000,
        lost_after_ms: Some(8_000),
        ..CopyPolicy::default()
    };
    JobSpec {
        volumes: vec!["data".into()],
        volume_copies: [("data".into(), policy)].into(),
        ..plain_service(1)
    }
}

impl Database {
    fn on(size: usize, spec: JobSpec) -> Self {
        let (mut world, nodes) = cluster(size as u64, size);
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(20 * SECOND);
        let home = running(&world, job)[0];
        Self {
            world,
            job,
            home,
            rest: others(&nodes, &[home]),
        }
    }

    fn writers_after(&mut self, seconds: u32) -> Vec<NodeId> {
        self.world.run_for(seconds * SECOND);
        running(&self.world, self.job)
    }

    fn events(&self, kind: EventKind) -> usize {
        self.world
            .events
            .iter()
            .filter(|it| it.2.kind == kind)
            .count()
    }

    fn age_of_copy(&self) -> Duration {
        let copies = self.world.engine(self.home).unwrap().volume_copies();
        self.world
            .now()
            .since(copies.map(|it| it.taken).max().unwrap())
    }

    fn has_diverged(&self) -> bool {
        self.world.machines[&self.home].volumes.has_diverged()
    }

    /// The age of the data that the home's last task started with, before now.
    fn age_of_found(&self) -> Duration {
        self.world
            .now()
            .since(self.world.machines[&self.home].volumes.found["data"])
    }
}

#[test]
fn an_isolated_home_stops_writing_before_the_others_promote() {
    for (size, kills_daemon) in [
        (3, false),
        (3, true),
        (4, false),
        (5, true),
        (70, false),
        (PARTIAL, false),
    ] {
        let mut db = Database::on(size, database());
        match kills_daemon {
            true => db.world.kill(db.home, false),
            false => db.world.cut(&[db.home], &db.rest),
        }
        assert_eq!(db.writers_after(8), []);
        let writers = db.writers_after(12);
        assert!(
            writers.len() == 1 && writers != [db.home],
            "{size}: {writers:?}"
        );
        match kills_daemon {
            true => db.world.boot(db.home),
            false => db.world.heal(),
        }
        assert_eq!(db.writers_after(40), writers);
        assert!(!db.has_diverged());
    }
}

#[test]
fn writes_beside_a_promoted_copy_are_reported() {
    for (size, writes_in_minority) in [(2, false), (3, true)] {
        let mut spec = database();
        spec.set_writes_in_minority(writes_in_minority);
        let mut db = Database::on(size, spec);
        db.world.cut(&[db.home], &db.rest);
        assert_eq!(db.writers_after(18).len(), 2);
        db.world.heal();
        assert_eq!(db.writers_after(40).len(), 1);
        assert!(db.has_diverged());
    }
}

#[test]
fn writes_are_reported_although_their_task_exits_before_the_partition_heals() {
    let mut db = Database::on(2, database());
    db.world.cut(&[db.home], &db.rest);
    db.world.run_for(10 * SECOND);
    db.world.command(
        db.home,
        Command::Drain {
            on: true,
            deadline: Some(SECOND),
        },
    );
    assert_eq!(db.writers_after(20), db.rest);
    db.world.heal();
    db.world.run_for(40 * SECOND);
    assert!(db.has_diverged());
}

#[test]
fn half_of_four_members_keeps_the_home_and_promotes_nothing() {
    let mut db = Database::on(4, database());
    db.world.cut(&[db.home, db.rest[0]], &db.rest[1..]);
    assert_eq!(db.writers_after(60), [db.home]);
}

#[test]
fn members_that_have_shut_down_neither_stop_the_home_nor_replace_it_unseen() {
    let mut db = Database::on(3, database());
    for node in db.rest.clone() {
        db.world.command(node, Command::Leave);
        assert_eq!(db.writers_after(20), [db.home]);
    }
    db.world.kill(db.home, true);
    db.world.boot(db.home);
    assert_eq!(db.writers_after(20), [db.home]);
    db.world.cut(&[db.home], &db.rest);
    db.rest.iter().for_each(|it| db.world.boot(*it));
    assert_eq!(db.writers_after(60), [db.home]);

    db.world.heal();
    db.world.run_for(60 * SECOND);
    db.world.kill(db.home, true);
    assert_eq!(db.writers_after(20).len(), 1);
}

#[test]
fn a_restart_does_not_hide_a_dead_member() {
    let (mut world, nodes) = cluster(0, 3);
    world.unplug(nodes[2]);
    world.run_for(30 * SECOND);
    world.kill(nodes[0], false);
    world.boot(nodes[0]);
    assert!(
        world
            .engine(nodes[0])
            .unwrap()
            .missing_members()
            .map(|it| it.node)
            .eq([nodes[2]])
    );
}

#[test]
fn a_home_that_boots_alone_lists_the_missing_members_and_waits_for_the_user() {
    let mut db = Database::on(3, database());
    db.world
        .nodes()
        .iter()
        .for_each(|it| db.world.kill(*it, true));
    db.world.boot(db.home);
    assert_eq!(db.writers_after(60), []);
    assert_eq!(db.world.starts.values().flatten().count(), 1);
    let engine = db.world.engine(db.home).unwrap();
    assert!(
        engine
            .missing_members()
            .map(|it| it.state)
            .eq([MemberState::Dead; 2])
    );
    assert!(
        engine.volume_status()[0]
            .unavailable
            .as_ref()
            .unwrap()
            .contains("volume adopt")
    );
    ask(&mut db.world, db.home, Command::AdoptVolume("data".into())).unwrap();
    assert_eq!(db.writers_after(30), [db.home]);
}

#[test]
fn a_copy_is_restored_only_if_the_data_went_back_with_the_state() {
    for restores_data in [false, true] {
        let mut db = Database::on(2, database());
        let machine = &db.world.machines[&db.home];
        let (rows, data) = (machine.disk.rows.clone(), machine.volumes.disk.clone());
        db.world.run_for(100 * SECOND);
        db.world.kill(db.home, true);
        let machine = db.world.machines.get_mut(&db.home).unwrap();
        machine.disk.rows = rows;
        if restores_data {
            machine.volumes.disk = data;
        }
        db.world.boot(db.home);
        assert_eq!(db.writers_after(20), [db.home]);
        assert!(db.age_of_found() < 30 * SECOND);
        assert_eq!(
            db.events(EventKind::VolumeRestored),
            usize::from(restores_data)
        );
        assert_eq!(db.world.starts.values().flatten().count(), 2);
    }
}

/// Restores the home from a backup of 200 s ago. It then reaches only `count` nodes, which were off in that time.
fn restore_beside_uninformed_nodes(size: usize, count: usize) -> Database {
    let mut spec = database();
    let policy = spec.volume_copies.get_mut("data").unwrap();
    (policy.count, policy.lost_after_ms) = (1, None);
    let mut db = Database::on(size, spec);
    let mut copies = db.world.engine(db.home).unwrap().volume_copies();
    let uninformed = others(&db.rest, &[copies.next().unwrap().node])[..count].to_vec();
    drop(copies);
    uninformed.iter().for_each(|it| db.world.kill(*it, true));
    db.world.run_for(10 * SECOND);
    let machine = &db.world.machines[&db.home];
    let backup = (machine.disk.rows.clone(), machine.volumes.disk.clone());
    db.world.run_for(200 * SECOND);
    db.world.kill(db.home, true);
    let machine = db.world.machines.get_mut(&db.home).unwrap();
    (machine.disk.rows, machine.volumes.disk) = backup;
    db.world.cut(
        &[&uninformed[..], &[db.home]].concat(),
        &others(&db.rest, &uninformed),
    );
    db.world.boot(db.home);
    db.world.run_for(20 * SECOND);
    uninformed.iter().for_each(|it| db.world.boot(*it));
    db
}

#[test]
fn a_restored_home_without_a_majority_sends_no_copy() {
    let mut db = restore_beside_uninformed_nodes(4, 1);
    db.world.run_for(60 * SECOND);
    assert!(db.age_of_copy() > 200 * SECOND);
    db.world.heal();
    assert_eq!(db.writers_after(60), [db.home]);
    assert_eq!(db.events(EventKind::VolumeRestored), 1);
    assert!(db.age_of_copy() < 7 * SECOND);
}

#[test]
fn a_newer_copy_that_appears_late_becomes_a_leftover() {
    for size in [3, 4] {
        let mut db = restore_beside_uninformed_nodes(size, size - 2);
        let restored = db.world.now() - 20 * SECOND;
        db.world.run_for(8 * SECOND);
        assert!(db.age_of_copy() > 200 * SECOND);
        db.world.run_for(60 * SECOND);
        assert!(db.age_of_copy() < 7 * SECOND);
        db.world.kill(db.home, false);
        db.world.boot(db.home);
        db.world.heal();
        assert_eq!(db.writers_after(60), [db.home]);
        let written = db.world.machines[&db.home].volumes.disk["data.before-2"]
            .written
            .unwrap();
        assert!((restored - 7 * SECOND..=restored).contains(&written));
        assert!(db.has_diverged());
        assert_eq!(db.events(EventKind::VolumeSetAside), 1);
        assert_eq!(db.world.engine(db.home).unwrap().volume_copies().count(), 1);
    }
}

#[test]
fn a_home_with_an_empty_disk_restores_the_copy() {
    let mut db = Database::on(3, database());
    db.world.lose(db.home);
    db.world
        .machines
        .get_mut(&db.home)
        .unwrap()
        .volumes
        .disk
        .clear();
    db.world.boot(db.home);
    assert_eq!(db.writers_after(30), [db.home]);
    assert_eq!(db.events(EventKind::VolumeRestored), 1);
}

#[test]
fn an_earlier_directory_waits_for_the_user() {
    let mut db = Database::on(3, database());
    let data = db.world.machines[&db.home].volumes.disk.clone();
    db.world.run_for(30 * SECOND);
    db.world.kill(db.home, true);
    db.world.machines.get_mut(&db.home).unwrap().volumes.disk = data;
    db.world.boot(db.home);
    assert_eq!(db.writers_after(30), []);
    ask(&mut db.world, db.home, Command::AdoptVolume("data".into())).unwrap();
    assert_eq!(db.writers_after(30), [db.home]);
}

#[test]
fn copies_resume_soon_after_a_failure_that_is_reported_once() {
    let mut db = Database::on(3, database());
    for (fails, seconds) in [(true, 15), (false, 7)] {
        db.world
            .machines
            .get_mut(&db.home)
            .unwrap()
            .volumes
            .fails_copies = fails;
        assert_eq!(db.writers_after(seconds), [db.home]);
    }
    assert!(db.age_of_copy() < 7 * SECOND);
    assert_eq!(db.events(EventKind::VolumeNotCopied), db.rest.len());
}

#[test]
fn copies_continue_and_become_overdue_after_the_clock_was_set_back() {
    let mut db = Database::on(3, database());
    db.world.set_clock(db.home, 3_600);
    db.writers_after(20);
    db.world.set_clock(db.home, 0);
    db.writers_after(60);
    let newest = db.world.machines[&db.rest[0]]
        .volumes
        .copies
        .values()
        .filter_map(|it| it.written)
        .max();
    assert!(db.world.now().since(newest.unwrap()) < 10 * SECOND);
    let overdue = db.events(EventKind::VolumeCopyOverdue);
    db.world
        .machines
        .get_mut(&db.home)
        .unwrap()
        .volumes
        .fails_copies = true;
    db.writers_after(40);
    assert_eq!(db.events(EventKind::VolumeCopyOverdue), overdue + 1);
}

#[test]
fn a_failed_holder_delays_no_other() {
    let mut db = Database::on(3, database());
    // No gossip notices this, because the other holder vouches for both.
    db.world.cut(&[db.home], &db.rest[..1]);
    for _ in 0..60 {
        assert_eq!(db.writers_after(1), [db.home]);
        assert!(db.age_of_copy() < 12 * SECOND);
    }
}

#[test]
fn an_idle_volume_regains_its_copies_after_damage_and_after_a_move() {
    let mut db = Database::on(4, database());
    let owner = db.world.nodes()[0];
    ask(&mut db.world, owner, Command::Stop(Target::Job(db.job))).unwrap();
    db.world.run_for(30 * SECOND);
    db.rest.iter().for_each(|it| {
        db.world
            .machines
            .get_mut(it)
            .unwrap()
            .volumes
            .copies
            .clear()
    });
    db.world.run_for(60 * SECOND);
    assert_eq!(
        db.world
            .machines
            .iter()
            .filter(|it| !it.volumes.copies.is_empty())
            .count(),
        2
    );

    ask(
        &mut db.world,
        db.home,
        Command::Drain {
            on: true,
            deadline: Some(SECOND),
        },
    )
    .unwrap();
    db.world.run_for(60 * SECOND);
    let engine = db.world.engine(owner).unwrap();
    let home = engine.volumes().next().unwrap();
    assert_ne!(home.node, Some(db.home));
    assert_eq!(
        engine.volume_copies().filter(|it| it.is_of(home)).count(),
        2
    );
}

#[test]
fn the_home_of_a_large_cluster_outlasts_most_of_its_first_voters() {
    let mut db = Database::on(70, database());
    for lost in db.rest.clone().chunks(6).take(9) {
        lost.iter().for_each(|it| db.world.kill(*it, true));
        assert_eq!(db.writers_after(45), [db.home]);
    }
    assert_eq!(db.world.starts.values().flatten().count(), 1);
}

#[test]
fn one_of_two_creates_a_copied_volume_only_on_request_or_after_a_clean_shutdown() {
    for (writes_in_minority, is_clean) in [(false, false), (true, false), (false, true)] {
        let (mut world, nodes) = cluster(1, 2);
        match is_clean {
            true => _ = world.command(nodes[1], Command::Leave),
            false => world.kill(nodes[1], true),
        }
        world.run_for(20 * SECOND);
        let mut spec = database();
        spec.set_writes_in_minority(writes_in_minority);
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(30 * SECOND);
        assert_eq!(
            running(&world, job).len(),
            usize::from(writes_in_minority || is_clean)
        );
        let waits = &world.job(nodes[0], job).unwrap().waits;
        assert_eq!(
            waits.iter().any(|it| it.1.contains("majority")),
            !writes_in_minority && !is_clean
        );
        world.boot(nodes[1]);
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job).len(), 1);
    }
}

#[test]
fn the_writes_until_the_end_of_a_long_lease_are_reported() {
    for kills_daemon in [false, true] {
        let mut spec = database();
        spec.volume_copies.get_mut("data").unwrap().lost_after_ms = Some(20_000);
        let mut db = Database::on(3, spec);
        match kills_daemon {
            true => db.world.kill(db.home, false),
            false => db.world.cut(&[db.home], &db.rest),
        }
        db.world.run_for(40 * SECOND);
        match kills_daemon {
            true => db.world.boot(db.home),
            false => db.world.heal(),
        }
        assert_ne!(db.writers_after(30), [db.home]);
        assert!(db.has_diverged());
    }
}

#[test]
fn a_home_whose_disk_hangs_gives_up_its_lease_and_a_full_one_does_not() {
    for size in [2, 3, 5] {
        for (condition, fails_over) in [(Condition::Stalls, true), (Condition::Refuses, false)] {
            let mut db = Database::on(size, database());
            db.world.machines.get_mut(&db.home).unwrap().disk.condition = condition;
            let writers = db.writers_after(60);
            assert_eq!(writers.len(), 1, "{size} {condition:?}");
            assert_eq!(writers != [db.home], fails_over, "{size} {condition:?}");
            db.world.machines.get_mut(&db.home).unwrap().disk.condition = Condition::Healthy;
            assert_eq!(db.writers_after(40), writers, "{size} {condition:?}");
        }
    }
}
