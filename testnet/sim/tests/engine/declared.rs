//! Declared services and schedules. The composed fuzzer covers concurrent commands.

mod completion;
mod roles;
mod sets;

use std::time::Duration;

use starling_engine::declared::{Apply, Change, Progress, Provenance};
use starling_engine::{Command, EventKind, Reply, Target};
use starling_placement::Capability;
use starling_sim::sim::{Options, UNFETCHABLE, World};
use starling_wire::declared::{Current, OFFLINE_WAIT};
use starling_wire::job::Partition;
use starling_wire::{After, Condition, Digest, JobFile, JobSpec, NodeId, Schedule};

use crate::common::{ask, plain_service, running};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// The size of the clusters that get small views.
pub(crate) const PARTIAL: usize = 150;

pub(crate) fn cluster(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(nodes);
    if nodes > 64 {
        options.acquaintances = 16;
    }
    if nodes == PARTIAL {
        (
            options.config.gossip.view_limit,
            options.config.gossip.link_limit,
        ) = (48, 24);
    }
    for machine in &mut options.machines {
        machine.labels.extend(
            Capability::ALL
                .iter()
                .map(|it| (it.label.to_owned(), it.value.to_owned())),
        );
    }
    let mut world = World::new(seed, options);
    world.run_for(20 * SECOND);
    let nodes = world.nodes();
    (world, nodes)
}

fn web(version: &str) -> JobSpec {
    JobSpec {
        project: "home".into(),
        env: [("VERSION".into(), version.into())].into(),
        ..plain_service(1)
    }
}

fn change(world: &mut World, node: NodeId, change: Change) {
    let request = world.declare(node, change);
    assert!(world.run_until(5 * SECOND, |world| world.replies.contains_key(&request)));
    assert_eq!(world.replies[&request], Ok(Reply::Done));
    world.run_for(2 * SECOND);
}

fn apply(world: &mut World, node: NodeId, jobs: &[JobSpec]) {
    let apply = Apply {
        project: "home".into(),
        jobs: jobs.to_vec(),
        provenance: Some(Provenance::default()),
        ..Apply::default()
    };
    change(world, node, Change::Apply(apply));
}

fn state(world: &World, node: NodeId) -> (Current, Progress) {
    let table = world.engine(node).unwrap().declarations();
    let service = table.service(&("home".into(), "web".into())).unwrap();
    (service.current.clone().unwrap(), table.progress(service))
}

/// The versions of all processes.
fn versions(world: &World) -> Vec<String> {
    let tasks = world.machines.iter().flat_map(|it| it.tasks.values());
    let mut all: Vec<_> = tasks
        .filter(|it| it.ended.is_none())
        .map(|it| it.spec.env["VERSION"].clone())
        .collect();
    all.sort();
    all
}

pub(crate) fn others(nodes: &[NodeId], some: &[NodeId]) -> Vec<NodeId> {
    nodes
        .iter()
        .copied()
        .filter(|it| !some.contains(it))
        .collect()
}

#[test]
fn a_service_returns_after_all_its_owners_were_wiped() {
    for (seed, size) in [
        (1, 4),
        (2, 5),
        (3, 7),
        (4, 100),
        (5, PARTIAL),
        (6, PARTIAL),
        (7, PARTIAL),
    ] {
        let (mut world, nodes) = cluster(seed, size);
        apply(
            &mut world,
            nodes[0],
            &[JobSpec {
                count: 4,
                ..web("1")
            }],
        );
        let current = state(&world, nodes[0]).0;
        let lost = 4 - others(&running(&world, current.job), &current.owners).len();
        current.owners.iter().for_each(|it| world.lose(*it));
        world.run_for(150 * SECOND);

        assert_eq!(versions(&world), ["1"; 4], "{size} nodes");
        if size < 64 {
            assert_eq!(
                world.starts.values().flatten().count(),
                4 + lost,
                "surviving tasks keep running"
            );
        }
        apply(&mut world, others(&nodes, &current.owners)[0], &[web("2")]);
        world.run_for(40 * SECOND);
        assert_eq!(versions(&world), ["2"], "{size} nodes");
    }
}

#[test]
fn an_at_most_once_service_waits_until_its_lost_grantors_are_removed() {
    for lost in [2, 3] {
        let (mut world, nodes) = cluster(5, 5);
        apply(
            &mut world,
            nodes[0],
            &[JobSpec {
                partition: Partition::Stop,
                ..web("1")
            }],
        );
        let owners = state(&world, nodes[0]).0.owners;
        owners[..lost].iter().for_each(|it| world.lose(*it));
        world.run_for(200 * SECOND);
        assert!(versions(&world).is_empty());
        for &node in &owners[..lost] {
            ask(
                &mut world,
                others(&nodes, &owners)[0],
                Command::RemoveNode { node, force: false },
            )
            .unwrap();
        }
        world.run_for(40 * SECOND);
        assert_eq!(versions(&world), ["1"]);
    }
}

#[test]
fn a_node_that_was_isolated_restarts_nothing_on_its_return() {
    let (mut world, nodes) = cluster(6, 4);
    apply(&mut world, nodes[0], &[web("1")]);
    let current = state(&world, nodes[0]).0;
    let host = running(&world, current.job);
    world.cut(&current.owners, &others(&nodes, &current.owners));
    world.run_for(120 * SECOND);
    world.heal();
    world.run_for(60 * SECOND);
    assert_eq!(
        (
            running(&world, current.job),
            world.starts.values().flatten().count()
        ),
        (host, 2)
    );
}

#[test]
fn down_stops_tasks_whose_owners_are_lost() {
    let (mut world, nodes) = cluster(7, 5);
    apply(
        &mut world,
        nodes[0],
        &[JobSpec {
            count: 5,
            ..web("1")
        }],
    );
    let owners = state(&world, nodes[0]).0.owners;
    owners.iter().for_each(|it| world.lose(*it));
    assert!(!versions(&world).is_empty());
    change(
        &mut world,
        others(&nodes, &owners)[0],
        Change::Down("home".into()),
    );
    world.run_for(25 * SECOND);
    assert!(versions(&world).is_empty());
}

#[test]
fn the_overruled_command_is_reported_once() {
    let (mut world, nodes) = cluster(8, 3);
    apply(&mut world, nodes[0], &[web("1")]);
    world.cut(&nodes[..2], &nodes[2..]);
    world.run_for(20 * SECOND);
    apply(&mut world, nodes[0], &[web("2")]);
    change(&mut world, nodes[2], Change::Down("home".into()));
    world.heal();
    world.run_for(40 * SECOND);
    let reports: Vec<_> = world
        .events
        .iter()
        .map(|it| &it.2.detail)
        .filter(|it| it.contains("concurrent"))
        .collect();
    assert!(
        matches!(reports[..], [text] if text.starts_with("`apply` on") && text.contains("later `down`")),
        "{reports:?}"
    );
    assert!(versions(&world).is_empty());
}

fn database(version: &str) -> JobSpec {
    let file = JobFile {
        hash: Digest([1; 32]),
        size: 1,
        mode: 0o644,
        dest: "input".into(),
        step: String::new(),
    };
    JobSpec {
        volumes: vec!["data".into()],
        files: vec![file],
        ..web(version)
    }
}

#[test]
fn the_old_task_runs_until_the_new_version_is_fetched_and_stays_if_that_fails() {
    let (mut world, nodes) = cluster(9, 3);
    apply(&mut world, nodes[0], &[database("1")]);
    let mut broken = database("2");
    broken.env.insert(UNFETCHABLE.into(), "1".into());
    apply(&mut world, nodes[1], &[broken]);
    world.run_for(60 * SECOND);
    assert!(
        matches!(state(&world, nodes[2]).1, Progress::Failed(why) if why.contains("no node has the file"))
    );
    assert_eq!(
        world
            .events
            .iter()
            .filter(|it| it.2.kind == EventKind::UpdateTakenBack)
            .count(),
        1
    );

    world.start_slowly(100 * SECOND);
    apply(&mut world, nodes[1], &[database("3")]);
    world.run_for(90 * SECOND);
    assert_eq!(
        (versions(&world), world.starts.values().flatten().count()),
        (vec!["1".to_owned()], 1)
    );
    world.run_for(20 * SECOND);
    assert_eq!(versions(&world), ["3"]);
}

#[test]
fn an_update_waits_for_the_home_of_its_volume_without_timing_out() {
    let (mut world, nodes) = cluster(10, 3);
    apply(&mut world, nodes[0], &[database("1")]);
    let home = running(&world, state(&world, nodes[0]).0.job);
    let other = others(&nodes, &home)[0];
    world.kill(home[0], true);
    world.run_for(20 * SECOND);
    apply(&mut world, other, &[database("2")]);
    world.run_for(1_000 * SECOND);
    let current = state(&world, other).0;
    assert_eq!(
        world
            .engine(current.actor)
            .unwrap()
            .update_reason(current.next.unwrap()),
        Some(OFFLINE_WAIT)
    );
    world.boot(home[0]);
    world.run_for(40 * SECOND);
    assert_eq!(versions(&world), ["2"]);
}

#[test]
fn an_update_follows_that_of_its_dependency_and_fails_with_it() {
    let (mut world, nodes) = cluster(11, 3);
    let file = |version: &str| {
        let after = vec![After {
            name: "db".into(),
            condition: Condition::Healthy,
        }];
        [
            JobSpec {
                name: "db".into(),
                ..database(&format!("db{version}"))
            },
            JobSpec {
                after,
                ..web(version)
            },
        ]
    };
    apply(&mut world, nodes[0], &file("1"));
    apply(&mut world, nodes[1], &file("2"));
    world.run_for(3 * SECOND);
    assert_eq!(versions(&world), ["1", "db2"]);
    world.run_for(30 * SECOND);
    let mut broken = file("3");
    broken[0].env.insert(UNFETCHABLE.into(), "1".into());
    apply(&mut world, nodes[2], &broken);
    world.run_for(30 * SECOND);
    assert_eq!(versions(&world), ["2", "db2"]);
    assert!(
        matches!(state(&world, nodes[2]).1, Progress::Failed(why) if why.contains("dependency db"))
    );
}

fn every_minute(version: &str) -> JobSpec {
    let schedule = Schedule {
        pattern: "* * * * *".into(),
        time_zone: "UTC".into(),
        late_ms: 3_600_000,
        ..Schedule::default()
    };
    JobSpec {
        schedule: Some(Box::new(schedule)),
        restart: starling_wire::Restart::Never,
        command: ["sim", "100", "0"].map(String::from).into(),
        ..web(version)
    }
}

#[test]
fn a_schedule_runs_once_a_minute_however_often_it_changes() {
    let (mut world, nodes) = cluster(12, 5);
    let minute = |world: &World| world.now().as_millis() / 60_000;
    let first = minute(&world);
    for version in 0..150 {
        apply(
            &mut world,
            nodes[version % 5],
            &[every_minute(&version.to_string())],
        );
    }
    assert_eq!(world.starts.len() as u64, minute(&world) - first);
}

#[test]
fn an_owner_that_has_lost_its_disk_does_not_repeat_the_last_run() {
    let (mut world, nodes) = cluster(13, 2);
    apply(&mut world, nodes[0], &[every_minute("1")]);
    assert!(world.run_until(70 * SECOND, |world| !world.starts.is_empty()));
    world.run_for(2 * SECOND);
    world.lose(nodes[1]);
    world.boot(nodes[1]);
    world.run_for(25 * SECOND);
    world.kill(nodes[0], true);
    world.run_for(25 * SECOND);
    assert_eq!(world.starts.values().flatten().count(), 1);
    world.run_for(20 * SECOND);
    assert_eq!(world.starts.values().flatten().count(), 2);
}

#[test]
fn the_next_owner_repeats_no_run_of_a_schedule_that_changed_after_a_clock_step() {
    let (mut world, nodes) = cluster(21, 3);
    nodes.iter().for_each(|it| world.set_clock(*it, 600));
    world.run_for(20 * SECOND);
    apply(&mut world, nodes[0], &[every_minute("1")]);
    assert!(world.run_until(70 * SECOND, |world| !world.starts.is_empty()));
    apply(&mut world, nodes[0], &[every_minute("2")]);
    world.kill(state(&world, nodes[0]).0.actor, true);
    world.run_for(40 * SECOND);
    assert_eq!(world.starts.len(), 1);
    world.run_for(30 * SECOND);
    assert_eq!(world.starts.len(), 2);
}

#[test]
fn an_owner_that_was_paused_repeats_no_run() {
    let (mut world, nodes) = cluster(22, 3);
    apply(&mut world, nodes[0], &[every_minute("1")]);
    assert!(world.run_until(70 * SECOND, |world| !world.starts.is_empty()));
    let owner = state(&world, nodes[0]).0.actor;
    world.run_for(50 * SECOND);
    // Its links time out, so no message waits for it.
    world.cut(&[owner], &others(&nodes, &[owner]));
    world.pause(owner, 25 * SECOND);
    world.run_for(25 * SECOND);
    world.heal();
    world.run_for(20 * SECOND);
    let submitted = world
        .events
        .iter()
        .filter(|it| it.2.kind == EventKind::JobSubmitted);
    assert_eq!(submitted.count(), 3);
    assert_eq!(world.starts.values().flatten().count(), 2);
}

#[test]
fn a_rebuilt_schedule_catches_up_on_the_run_that_it_missed() {
    let (mut world, nodes) = cluster(16, 4);
    apply(&mut world, nodes[0], &[every_minute("1")]);
    assert!(world.run_until(70 * SECOND, |world| !world.starts.is_empty()));
    world.run_for(40 * SECOND);
    state(&world, nodes[0])
        .0
        .owners
        .iter()
        .for_each(|it| world.lose(*it));
    world.run_for(75 * SECOND);
    assert_eq!(world.starts.values().flatten().count(), 2);
}

#[test]
fn an_at_most_once_schedule_that_changes_in_a_partition_runs_once() {
    for seed in 0..24 {
        let (mut world, nodes) = cluster(seed, 2 + seed as usize % 3);
        let file = |version| {
            [JobSpec {
                partition: Partition::Stop,
                ..every_minute(version)
            }]
        };
        apply(&mut world, nodes[0], &file("1"));
        world.cut(&nodes[..1], &nodes[1..]);
        world.run_for(15 * SECOND);
        apply(&mut world, nodes[seed as usize % 2], &file("2"));
        world.run_for(35 * SECOND);
        world.heal();
        world.run_for(65 * SECOND);
        assert_eq!(world.starts.values().flatten().count(), 2, "seed {seed}");
    }
}

#[test]
fn an_at_most_once_run_is_not_repeated_after_its_record_has_expired() {
    let (mut world, nodes) = cluster(18, 3);
    let file = |version| {
        [JobSpec {
            partition: Partition::Stop,
            ..every_minute(version)
        }]
    };
    apply(&mut world, nodes[0], &file("1"));
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(15 * SECOND);
    apply(&mut world, nodes[0], &file("2"));
    world.run_for(Options::new(3).config.retention + 220 * SECOND);
    world.heal();
    world.run_for(60 * SECOND);
    assert_eq!(
        world.starts.values().flatten().count() as u64,
        world.now().as_millis() / 60_000
    );
}

#[test]
fn triggers_of_two_versions_in_one_second_are_separate_runs() {
    let (mut world, nodes) = cluster(19, 1);
    for version in ["1", "2"] {
        let jobs = vec![JobSpec {
            partition: Partition::Stop,
            ..every_minute(version)
        }];
        world.declare(
            nodes[0],
            Change::Apply(Apply {
                project: "home".into(),
                jobs,
                ..Apply::default()
            }),
        );
        world.run_for(SECOND / 10);
        let job = state(&world, nodes[0]).0.job;
        ask(&mut world, nodes[0], Command::Trigger(job)).unwrap();
        world.run_for(SECOND / 2);
    }
    assert_eq!(world.starts.len(), 2);
}

#[test]
fn a_rebuilt_schedule_starts_or_reports_each_run() {
    for delay in [50, 55, 59] {
        let (mut world, nodes) = cluster(20, 4);
        apply(&mut world, nodes[0], &[every_minute("1")]);
        assert!(world.run_until(70 * SECOND, |world| !world.starts.is_empty()));
        world.run_for(delay * SECOND);
        state(&world, nodes[0])
            .0
            .owners
            .iter()
            .for_each(|it| world.lose(*it));
        world.run_for((118 - delay) * SECOND);
        let missed = world
            .events
            .iter()
            .filter(|it| it.2.kind == EventKind::RunMissed);
        assert_eq!(world.starts.len() + missed.count(), 2, "{delay}");
    }
}

#[test]
fn a_restart_does_not_undo_an_update_that_its_node_has_missed() {
    let (mut world, nodes) = cluster(17, 3);
    apply(&mut world, nodes[0], &[web("1")]);
    let replaces = Some(state(&world, nodes[0]).0.job);
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(20 * SECOND);
    apply(&mut world, nodes[1], &[web("2")]);
    world
        .submit(
            nodes[0],
            JobSpec {
                replaces,
                ..web("1")
            },
        )
        .unwrap();
    world.run_for(30 * SECOND);
    world.heal();
    world.run_for(60 * SECOND);
    assert_eq!(versions(&world), ["2"]);
}

#[test]
fn a_key_gives_one_job_on_both_sides_of_a_partition() {
    let (mut world, nodes) = cluster(14, 6);
    world.cut(&nodes[..3], &nodes[3..]);
    world.run_for(20 * SECOND);
    let spec = JobSpec {
        project: String::new(),
        key: "k".into(),
        ..web("1")
    };
    let [one, other] = [0, 3].map(|at| world.submit(nodes[at], spec.clone()).unwrap());
    world.run_for(5 * SECOND);
    world.heal();
    world.run_for(60 * SECOND);
    assert_eq!((one, versions(&world).len()), (other, 1));
}

#[test]
fn a_stop_by_job_id_is_not_undone_and_neither_is_a_renaming_update() {
    let (mut world, nodes) = cluster(15, 3);
    let first = world.submit(nodes[0], web("1")).unwrap();
    world.run_for(2 * SECOND);
    let second = world
        .submit(
            nodes[0],
            JobSpec {
                name: "site".into(),
                replaces: Some(first),
                ..web("2")
            },
        )
        .unwrap();
    world.run_for(100 * SECOND);
    assert_eq!(versions(&world), ["2"]);
    ask(&mut world, nodes[0], Command::Stop(Target::Job(second))).unwrap();
    world.run_for(100 * SECOND);
    assert!(versions(&world).is_empty());
}

/// Bytes per second and node of an idle cluster with 1,000 services. Without a project they are not declared.
fn idle_traffic(size: usize, project: &str) -> u64 {
    let (mut world, nodes) = cluster(16, size);
    for at in 0..1_000 {
        let spec = JobSpec {
            name: format!("s{at}"),
            project: project.into(),
            ..web("1")
        };
        world.command(nodes[at % 5], Command::Submit(Box::new(spec)));
        world.run_for(Duration::from_millis(10));
    }
    world.run_for(400 * SECOND);
    assert_eq!(versions(&world).len(), 1_000);
    assert_eq!(world.starts.values().flatten().count(), 1_000);
    let before = world.bytes_sent();
    world.run_for(360 * SECOND);
    (world.bytes_sent() - before) / 360 / size as u64
}

fn compare_idle_traffic(size: usize) {
    let (declared, plain) = (idle_traffic(size, "home"), idle_traffic(size, ""));
    println!("{size} nodes: {declared} B/s per node with declarations, {plain} without");
    assert!(declared * 10 < plain * 11);
}

#[test]
fn declarations_add_little_idle_traffic() {
    compare_idle_traffic(5);
}

#[test]
#[ignore = "takes minutes"]
fn declarations_add_little_idle_traffic_on_500_nodes() {
    compare_idle_traffic(500);
}

#[test]
fn a_restart_without_a_project_keeps_the_count_from_the_other_side() {
    let (mut world, nodes) = cluster(1, 3);
    let spec = JobSpec {
        project: String::new(),
        ..web("1")
    };
    let job = world.submit(nodes[0], spec.clone()).unwrap();
    world.run_for(5 * SECOND);
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(15 * SECOND);
    ask(&mut world, nodes[0], Command::Scale { job, count: 3 }).unwrap();
    world.run_for(2 * SECOND);
    let actor = world.job(nodes[1], job).unwrap().actor;
    world
        .submit(
            actor,
            JobSpec {
                replaces: Some(job),
                ..spec
            },
        )
        .unwrap();
    world.run_for(30 * SECOND);
    world.heal();
    world.run_for(60 * SECOND);
    assert_eq!(versions(&world).len(), 3);
}
