//! Volume data survives lost disks, maintenance and failover, and stale data never comes back.

use std::time::Duration;

use starling_engine::{Command, CommandError, EventKind, Reply, Target};
use starling_sim::sim::{VolumeDir, World};
use starling_wire::{CopyPolicy, JobId, JobSpec, NodeId, Restart, Time, Update};

use crate::acting_owner::acting_job;
use crate::volume_copies::{event_details, running, service, world};

const SECOND: Duration = Duration::from_secs(1);

/// A service with these volumes, written as in a job file.
pub(crate) fn job(name: &str, volumes: &[&str]) -> JobSpec {
    let mut spec = service(SECOND, None);
    spec.name = name.to_owned();
    (spec.volumes, spec.volume_copies) = Default::default();
    for text in volumes {
        let (name, policy) = CopyPolicy::split(text).unwrap();
        spec.volume_copies.extend(policy.map(|p| (name.clone(), p)));
        spec.volumes.push(name);
    }
    spec
}

/// Waits until a job runs, and returns its node.
pub(crate) fn host_of(world: &mut World, job: JobId) -> NodeId {
    let runs = world.run_until(60 * SECOND, |world| running(world, job).len() == 1);
    assert!(runs, "it waits for {}", waits(world, job));
    running(world, job)[0]
}

pub(crate) fn waits(world: &World, job: JobId) -> String {
    let waits = acting_job(world, job).and_then(|job| job.waits.as_ref());
    waits.map(|(_, text)| text.clone()).unwrap_or_default()
}

/// Runs a job for 25 seconds. Returns it, its node and the other nodes.
pub(crate) fn start(world: &mut World, spec: JobSpec) -> (JobId, NodeId, Vec<NodeId>) {
    let job = world.submit(world.nodes()[0], spec).unwrap();
    let home = host_of(world, job);
    world.run_for(25 * SECOND);
    let others = world.nodes().into_iter().filter(|node| *node != home);
    (job, home, others.collect())
}

pub(crate) fn ask(
    world: &mut World,
    node: NodeId,
    command: Command,
) -> Result<Reply, CommandError> {
    let request = world.command(node, command);
    assert!(world.run_until(20 * SECOND, |world| world.replies.contains_key(&request)));
    world.replies[&request].clone()
}

pub(crate) fn stop(world: &mut World, job: JobId) {
    let actor = acting_job(world, job).unwrap().actor;
    ask(world, actor, Command::Stop(Target::Job(job))).unwrap();
    assert!(world.run_until(20 * SECOND, |world| running(world, job).is_empty()));
}

/// The holders of a volume's copies, with the last write in each.
pub(crate) fn copies(world: &World, seen_by: NodeId, volume: &str) -> Vec<(NodeId, Option<Time>)> {
    let engine = world.engine(seen_by).unwrap();
    let copies = engine.volume_copies().filter(|copy| copy.volume == volume);
    let content = copies.map(|copy| {
        let stored = &world.machines[&copy.node].volumes.copies;
        (copy.node, stored[&copy.parts[0].content].written)
    });
    content.collect()
}

pub(crate) fn found(world: &World, node: NodeId, volume: &str) -> Time {
    world.machines[&node].volumes.found[volume]
}

pub(crate) fn written(world: &World, node: NodeId, volume: &str) -> Time {
    world.machines[&node].volumes.written[volume]
}

pub(crate) fn set_dir(world: &mut World, node: NodeId, volume: &str, dir: Option<VolumeDir>) {
    let disk = &mut world.machines.get_mut(&node).unwrap().volumes.disk;
    disk.remove(volume);
    disk.extend(dir.map(|dir| (volume.to_owned(), dir)));
}

#[test]
fn volumes_that_share_a_job_fail_over_together_from_one_point_in_time() {
    for seed in 0..12 {
        let (mut world, _) = world(seed, 5);
        let volumes = ["conf:every=7s,lost_after=5s", "data:every=10s", "logs"];
        let (app, home, _) = start(&mut world, job("app", &volumes));
        // A second job links one more volume to the group.
        let (backup, ..) = start(&mut world, job("backup", &["data", "dumps"]));
        world.lose(home);
        let next = host_of(&mut world, app);
        assert_eq!(host_of(&mut world, backup), next, "seed {seed}");
        let times = ["conf", "logs", "dumps"].map(|name| found(&world, next, name));
        assert_eq!(times, [times[0]; 3], "seed {seed}");
        assert!(times[0] < written(&world, home, "conf"), "seed {seed}");
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn the_older_generation_is_promoted_if_the_newest_is_damaged() {
    let (mut world, _) = world(1, 3);
    let (db, home, others) = start(&mut world, job("db", &["db:every=10s,lost_after=5s"]));
    world.lose(home);
    let (holder, newest) = copies(&world, others[0], "db")[0];
    let stored = &mut world.machines.get_mut(&holder).unwrap().volumes.copies;
    stored.retain(|_, dir| dir.written != newest);
    assert_eq!(host_of(&mut world, db), holder);
    let lost = newest.unwrap().since(found(&world, holder, "db"));
    assert!(lost > 5 * SECOND && lost < 15 * SECOND, "{lost:?}");
    assert_eq!(world.violations(), [] as [String; 0]);
}

#[test]
fn a_user_promotes_either_generation_after_a_restart_of_its_holder() {
    for older in [false, true] {
        let (mut world, _) = world(2, 3);
        let (db, home, others) = start(&mut world, job("db", &["db:every=10s", "wal:every=10s"]));
        world.lose(home);
        let (holder, newest) = copies(&world, others[0], "db")[0];
        world.kill(holder, true);
        world.boot(holder);
        world.run_for(60 * SECOND);
        assert!(running(&world, db).is_empty());
        let volume = "db".to_owned();
        ask(&mut world, holder, Command::PromoteVolume { volume, older }).unwrap();
        assert_eq!(host_of(&mut world, db), holder);
        assert_eq!(found(&world, holder, "db") < newest.unwrap(), older);
        assert_eq!(found(&world, holder, "db"), found(&world, holder, "wal"));
    }
}

#[test]
fn a_home_that_has_lost_its_data_restores_the_newest_copy() {
    // The directory is missing, is a new empty one, or was emptied; after a power cut, or under the running task.
    for (loss, power_cut) in [(0, true), (1, true), (2, true), (0, false), (1, false)] {
        let (mut world, _) = world(3, 3);
        let (db, home, others) = start(&mut world, job("db", &["db:copies=2,every=10s"]));
        let mut emptied = world.machines[&home].volumes.disk["db"];
        emptied.written = None;
        let lost_at = world.now();
        if power_cut {
            world.kill(home, true);
        }
        set_dir(
            &mut world,
            home,
            "db",
            [None, Some(VolumeDir::default()), Some(emptied)][loss],
        );
        if power_cut {
            world.boot(home);
        }
        world.run_for(30 * SECOND);
        assert_eq!(
            event_details(&world, EventKind::VolumeDataLost).len(),
            1,
            "{loss}"
        );
        if (loss, power_cut) == (1, false) {
            // The task has written to the new directory: a user decides.
            assert!(waits(&world, db).contains("volume promote db"));
            let (volume, older) = ("db".to_owned(), false);
            ask(&mut world, home, Command::PromoteVolume { volume, older }).unwrap();
        }
        assert_eq!(host_of(&mut world, db), home);
        let data = found(&world, home, "db");
        assert!(
            data <= lost_at && lost_at.since(data) < 15 * SECOND,
            "{loss}"
        );
        assert_eq!(event_details(&world, EventKind::VolumeRestored).len(), 1);
        assert!(
            copies(&world, others[0], "db")
                .iter()
                .all(|copy| copy.1.is_some())
        );
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn without_a_copy_the_task_waits_until_the_data_is_back_or_the_loss_is_accepted() {
    for is_back in [true, false] {
        let (mut world, _) = world(4, 3);
        let (db, home, _) = start(&mut world, job("db", &["db"]));
        world.kill(home, true);
        let dir = world.machines[&home].volumes.disk["db"];
        set_dir(&mut world, home, "db", None);
        world.boot(home);
        world.run_for(120 * SECOND);
        assert!(running(&world, db).is_empty());
        let reason = waits(&world, db);
        assert!(
            reason.contains("its data is missing") && reason.contains("volume adopt db"),
            "{reason}"
        );
        if is_back {
            set_dir(&mut world, home, "db", Some(dir));
        } else {
            ask(&mut world, home, Command::AdoptVolume("db".into())).unwrap();
        }
        assert_eq!(host_of(&mut world, db), home);
        assert_eq!(Some(found(&world, home, "db")) == dir.written, is_back);
    }
}

#[test]
fn a_volume_of_the_previous_release_is_adopted_and_protected() {
    for is_lost in [false, true] {
        let (mut world, _) = world(5, 3);
        let (db, home, _) = start(&mut world, job("db", &["db:every=10s"]));
        world.kill(home, true);
        let last = written(&world, home, "db");
        let machine = world.machines.get_mut(&home).unwrap();
        machine.disk.rows.retain(|key, _| !key.starts_with(b"x/"));
        let mut dir = machine.volumes.disk["db"];
        dir.identity = None;
        set_dir(&mut world, home, "db", (!is_lost).then_some(dir));
        world.boot(home);
        assert_eq!(host_of(&mut world, db), home);
        assert_eq!(found(&world, home, "db") < last, is_lost);
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn a_manual_copy_of_a_lost_volume_does_not_replace_a_good_one() {
    let (mut world, _) = world(6, 2);
    let (db, home, others) = start(&mut world, job("db", &["db:every=10s"]));
    stop(&mut world, db);
    world.run_for(20 * SECOND);
    let good = copies(&world, home, "db");
    set_dir(&mut world, home, "db", Some(VolumeDir::default()));
    let (volume, to) = ("db".to_owned(), others[0]);
    ask(&mut world, home, Command::CopyVolume { volume, to }).unwrap();
    world.run_for(30 * SECOND);
    assert_eq!(copies(&world, home, "db"), good);
}

#[test]
fn the_volume_of_a_short_job_is_copied_once_after_its_end() {
    let (mut world, nodes) = world(7, 3);
    let mut spec = job("dump", &["dumps:every=1h"]);
    (spec.restart, spec.command[1]) = (Restart::Never, "200".into());
    let dump = world.submit(nodes[0], spec).unwrap();
    let home = host_of(&mut world, dump);
    world.run_for(30 * SECOND);
    let last = Some(written(&world, home, "dumps"));
    assert!(matches!(copies(&world, home, "dumps")[..], [(_, time)] if time == last));
    let taken = |world: &World| {
        world
            .engine(home)
            .unwrap()
            .volume_copies()
            .next()
            .unwrap()
            .taken
    };
    let first = taken(&world);
    world.run_for(4 * 3_600 * SECOND);
    assert_eq!(taken(&world), first, "an idle volume was copied again");
    assert_eq!(
        event_details(&world, EventKind::VolumeCopyOverdue),
        [] as [String; 0]
    );
}

#[test]
fn a_node_that_shuts_down_or_drains_loses_no_write() {
    let drain = Command::Drain {
        on: true,
        deadline: Some(10 * SECOND),
    };
    for seed in 0..8 {
        for (command, policy) in [
            (Command::Leave, "lost_after=20s"),
            (drain.clone(), "copies=1"),
        ] {
            let (mut world, _) = world(seed, 3);
            let volumes = ["db", "wal"].map(|name| format!("{name}:every=1h,{policy}"));
            let (db, home, _) = start(&mut world, job("db", &[&volumes[0], &volumes[1]]));
            ask(&mut world, home, command).unwrap();
            let moved = |world: &World| running(world, db).iter().any(|node| *node != home);
            assert!(
                world.run_until(90 * SECOND, moved),
                "seed {seed}: {}",
                waits(&world, db)
            );
            let next = host_of(&mut world, db);
            for volume in ["db", "wal"] {
                assert_eq!(
                    found(&world, next, volume),
                    written(&world, home, volume),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn a_node_leaves_even_if_its_final_copy_fails() {
    let (mut world, _) = world(8, 2);
    let (_, home, others) = start(&mut world, job("db", &["db:every=1h"]));
    world.cut(&[home], &others);
    world.command(home, Command::Leave);
    assert!(world.run_until(90 * SECOND, |world| world.engine(home).is_none()));
}

#[test]
fn a_former_home_sets_its_data_aside_and_a_new_volume_of_that_name_is_empty() {
    let (mut world, _) = world(9, 3);
    let (db, home, others) = start(&mut world, job("db", &["db:every=10s,lost_after=5s"]));
    world.kill(home, true);
    let last = Some(written(&world, home, "db"));
    host_of(&mut world, db);
    world.boot(home);
    world.run_for(20 * SECOND);
    let disk = &world.machines[&home].volumes.disk;
    assert!(disk.keys().eq(["db.before-3"]), "{disk:?}");
    assert_eq!(disk["db.before-3"].written, last);
    stop(&mut world, db);
    ask(&mut world, others[0], Command::ForgetVolume("db".into())).unwrap();
    world.run_for(5 * SECOND);
    let begun = world.now();
    let (_, next, _) = start(&mut world, job("new", &["db"]));
    assert!(found(&world, next, "db") >= begun);
}

#[test]
fn a_job_that_names_its_node_keeps_that_nodes_volume() {
    let (mut world, nodes) = world(10, 3);
    let on = |world: &World, node: NodeId| {
        let name = &world.machines[&node].fixed.name;
        let mut spec = job(name, &["state"]);
        spec.constraints
            .push(format!("name={name}").parse().unwrap());
        spec
    };
    let jobs = [0, 1, 2].map(|at| world.submit(nodes[at], on(&world, nodes[at])).unwrap());
    world.run_for(10 * SECOND);
    jobs.into_iter().for_each(|job| stop(&mut world, job));
    world.run_for(10 * SECOND);
    for node in nodes {
        assert!(world.machines[&node].volumes.disk.keys().eq(["state"]));
    }
}

#[test]
fn an_overdue_copy_is_reported_once_with_its_cause() {
    let (mut world, _) = world(11, 2);
    let (_, home, others) = start(&mut world, job("db", &["db:every=10s"]));
    let status = |world: &World| world.engine(home).unwrap().volume_status().remove(0);
    assert!(!status(&world).is_overdue && status(&world).wanted_copies == 1);
    world.kill(others[0], true);
    world.run_for(120 * SECOND);
    let events = event_details(&world, EventKind::VolumeCopyOverdue);
    assert!(
        matches!(&events[..], [event] if event.contains("no other node")),
        "{events:?}"
    );
    assert!(status(&world).is_overdue);
    world.boot(others[0]);
    world.run_for(60 * SECOND);
    assert!(!status(&world).is_overdue && status(&world).error.is_none());
}

/// The job, constrained to a node by name.
fn pinned(world: &World, node: NodeId, spec: JobSpec) -> JobSpec {
    let name = &world.engine(node).unwrap().gossip().my_fixed().name;
    JobSpec {
        constraints: vec![format!("name={name}").parse().unwrap()],
        ..spec
    }
}

#[test]
fn a_home_that_returns_as_the_acting_owner_leaves_the_replacement_running() {
    for seed in 0..24 {
        let (mut world, nodes) = world(seed, 3);
        let drain = |on| Command::Drain { on, deadline: None };
        for node in &nodes[1..] {
            ask(&mut world, *node, drain(true)).unwrap();
        }
        let (db, home, others) = start(&mut world, job("db", &["db:every=2s,lost_after=3s"]));
        for node in others {
            ask(&mut world, node, drain(false)).unwrap();
        }
        world.run_for(40 * SECOND);
        world.kill(home, true);
        let next = host_of(&mut world, db);
        world.run_for(SECOND);
        let starts = |world: &World| world.starts.values().map(Vec::len).sum::<usize>();
        let before = starts(&world);
        world.boot(home);
        world.run_for(20 * SECOND);
        assert_eq!(running(&world, db), [next], "seed {seed}");
        assert_eq!(starts(&world), before, "seed {seed}");
    }
}

#[test]
fn two_versions_never_use_a_volume_at_once_in_an_update_or_a_rollback() {
    for is_pinned in [false, true] {
        let (mut world, nodes) = world(1, 3);
        let mut spec = JobSpec {
            update: Some(Box::new(Update {
                watch_ms: 30_000,
                ..Update::default()
            })),
            ..job("db", &["db"])
        };
        if is_pinned {
            spec = pinned(&world, nodes[1], spec);
        }
        let (old, ..) = start(&mut world, spec.clone());
        spec.replaces = Some(old);
        let new = world.submit(nodes[0], spec).unwrap();
        let runs_alone = |world: &mut World, job, other| {
            assert!(world.run_until(60 * SECOND, |world| !running(world, job).is_empty()));
            assert_eq!(running(world, other), [], "pinned: {is_pinned}");
        };
        runs_alone(&mut world, new, old);
        world.run_for(5 * SECOND);
        let actor = acting_job(&world, new).unwrap().actor;
        ask(&mut world, actor, Command::CancelUpdate(new)).unwrap();
        runs_alone(&mut world, old, new);
    }
}

/// While the only admin is down, a former home believes the workers only about volumes that lack their lease. They
/// correct it one volume at a time, beginning with the one that has the group's policy.
#[test]
fn a_former_home_gives_up_the_whole_group_when_only_workers_know_of_the_failover() {
    let mut corrections = 0;
    for seed in 0..8 {
        let (mut world, nodes) = world(seed, 3);
        let (workers, admin) = (&nodes[..2], nodes[2]);
        world.lock(&[admin], workers);
        let drain = |on| Command::Drain { on, deadline: None };
        ask(&mut world, admin, drain(true)).unwrap();
        world.run_for(5 * SECOND);
        let spec = job("db", &["db:copies=2,every=5s,lost_after=30s", "wal"]);
        let db = world.submit(admin, spec).unwrap();
        let former = host_of(&mut world, db);
        ask(&mut world, admin, drain(false)).unwrap();
        world.run_for(60 * SECOND);

        // The admin must become the next home, whichever holder has the newer copy.
        let other = *workers.iter().find(|node| **node != former).unwrap();
        ask(&mut world, other, drain(true)).unwrap();
        world.kill(former, true);
        let last_on_former = world.now();
        assert_eq!(host_of(&mut world, db), admin, "seed {seed}");
        ask(&mut world, other, drain(false)).unwrap();
        world.run_for(20 * SECOND);
        world.kill(admin, true);
        world.boot(former);
        world.run_for(20 * SECOND);
        let homes = world.engine(former).unwrap().volumes();
        let homes: Vec<_> = homes.map(|home| home.node).collect();
        assert_eq!(homes[0], homes[1], "seed {seed}");
        corrections += usize::from(homes[0] == Some(admin));

        let next = host_of(&mut world, db);
        let (data, log) = (found(&world, next, "db"), found(&world, next, "wal"));
        assert_eq!(data, log, "seed {seed}");
        assert!(log > last_on_former, "seed {seed}");
        assert_eq!(world.violations(), [] as [String; 0]);
    }
    // It asks for a lease only if it is also the acting owner, which tries to start the task there.
    assert!(corrections > 0);
}
