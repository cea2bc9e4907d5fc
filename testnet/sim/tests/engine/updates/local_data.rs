//! A service stays with the data in its host paths and anonymous volumes.

use starling_engine::Input;
use starling_engine::{Command, EventKind, Target};
use starling_placement::constraint::REPLACES_LABEL;
use starling_sim::sim::{IMAGE_VOLUME, Options, World};
use starling_wire::{JobId, JobSpec, NodeId};

use super::host_paths::mounting;
use super::{HEALTHY, SECOND, complete, formed, replacing};
use crate::common::with_containers;
use crate::common::{ask, running};
use crate::declared::others;
use crate::volume_copies::event_details;
use crate::volume_safety::{copies, found, set_dir, waits};

const PATH_ROW: &str = "web:host:/srv/db";
const VOLUME_ROW: &str = "web:volume:/db";

/// A service with each kind of local data, and the name of its row.
fn databases() -> [(JobSpec, &'static str); 2] {
    let mut anonymous = mounting("/etc/db:/etc/db:ro", 1, HEALTHY);
    anonymous.env.insert(IMAGE_VOLUME.into(), "/db".into());
    [
        (mounting("/srv/db:/data", 1, HEALTHY), PATH_ROW),
        (anonymous, VOLUME_ROW),
    ]
}

/// Returns the job and the node of its task.
fn start(world: &mut World, spec: JobSpec) -> (JobId, NodeId) {
    let job = world.submit(world.nodes()[0], spec).unwrap();
    world.run_for(10 * SECOND);
    (job, running(world, job)[0])
}

fn leaves(world: &mut World, job: JobId, home: NodeId) -> bool {
    world.run_until(90 * SECOND, |world| {
        running(world, job).iter().any(|node| *node != home)
    })
}

#[test]
fn a_task_waits_for_its_node_in_a_partition_and_a_reboot() {
    for (seed, (spec, row)) in (0..).zip([databases(), databases()].concat()) {
        let (mut world, nodes) = formed(seed, 3);
        let (job, home) = start(&mut world, spec);
        world.cut(&[home], &others(&nodes, &[home]));
        assert!(!leaves(&mut world, job, home), "partition, {row}");
        world.heal();
        world.kill(home, true);
        assert!(!leaves(&mut world, job, home), "reboot, {row}");
        world.boot(home);
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job), [home], "{row}");
    }
}

#[test]
fn a_drain_moves_an_anonymous_volume_with_all_its_writes_but_no_host_path() {
    for (seed, (spec, row)) in (0..).zip([databases(), databases()].concat()) {
        let (mut world, _) = formed(seed, 3);
        let (job, home) = start(&mut world, spec);
        let deadline = Some(600 * SECOND);
        world.command(home, Command::Drain { on: true, deadline });
        assert_eq!(leaves(&mut world, job, home), row == VOLUME_ROW, "{row}");
        if row == VOLUME_ROW {
            let node = running(&world, job)[0];
            let last_write = world.machines[&home].volumes.written[row];
            assert_eq!(found(&world, node, row), last_write, "seed {seed}");
        }
    }
}

#[test]
fn the_default_copy_of_an_anonymous_volume_outlasts_its_node() {
    let (mut world, nodes) = formed(1, 3);
    let [_, (spec, row)] = databases();
    let (job, home) = start(&mut world, spec);
    world.run_for(90 * SECOND);
    let [(holder, Some(last_write))] = copies(&world, nodes[0], row)[..] else {
        panic!("not one copy");
    };
    world.kill(home, true);
    assert!(!leaves(&mut world, job, home));
    let (volume, older) = (row.to_owned(), false);
    ask(&mut world, holder, Command::PromoteVolume { volume, older }).unwrap();
    assert!(leaves(&mut world, job, home));
    assert_eq!(running(&world, job), [holder]);
    assert_eq!(found(&world, holder, row), last_write);
}

#[test]
fn a_task_does_not_start_on_an_anonymous_volume_that_has_lost_its_data() {
    let (mut world, _) = formed(1, 3);
    let [_, (spec, row)] = databases();
    let (job, home) = start(&mut world, spec);
    world.kill(home, true);
    set_dir(&mut world, home, row, None);
    world.boot(home);
    let is_explained = |world: &World| waits(world, job).contains("its data is missing");
    assert!(world.run_until(60 * SECOND, is_explained));
    assert!(!world.run_until(90 * SECOND, |world| !running(world, job).is_empty()));
}

#[test]
fn a_drain_does_not_replace_the_anonymous_volume_of_another_replica() {
    let (mut world, nodes) = formed(1, 2);
    let [_, (spec, _)] = databases();
    let (job, home) = start(&mut world, spec);
    ask(&mut world, nodes[0], Command::Scale { job, count: 3 }).unwrap();
    assert!(leaves(&mut world, job, home));
    let deadline = Some(20 * SECOND);
    world.command(home, Command::Drain { on: true, deadline });
    world.run_for(90 * SECOND);
    assert_eq!(running(&world, job), [others(&nodes, &[home])[0]; 3]);
    assert_eq!(event_details(&world, EventKind::VolumeMoved), [""; 0]);
}

#[test]
fn the_data_that_the_first_replica_of_a_scaled_job_leaves_is_reported() {
    let (mut world, nodes) = formed(1, 3);
    let [_, (spec, _)] = databases();
    let (job, home) = start(&mut world, spec);
    ask(&mut world, nodes[0], Command::Scale { job, count: 2 }).unwrap();
    assert!(leaves(&mut world, job, home));
    world.kill(home, true);
    world.run_for(30 * SECOND);
    world.boot(home);
    let is_reported = |world: &World| world.machines[&home].volumes.has_diverged();
    assert!(world.run_until(60 * SECOND, is_reported));
}

#[test]
fn an_adopted_anonymous_volume_is_copied_although_its_task_starts_late() {
    let (mut world, nodes) = formed(1, 2);
    let [_, (spec, row)] = databases();
    ask(&mut world, nodes[0], Command::AdoptVolume(row.into())).unwrap();
    world.run_for(20 * SECOND);
    start(&mut world, spec);
    let is_copied = |world: &World| !copies(world, nodes[0], row).is_empty();
    assert!(world.run_until(90 * SECOND, is_copied));
}

#[test]
fn an_update_stops_first_also_if_the_image_was_unknown_at_its_submission() {
    let (mut world, nodes) = formed(1, 3);
    let [_, (spec, _)] = databases();
    let (old, _) = start(&mut world, spec.clone());
    let new = world.submit(nodes[0], replacing(old, spec)).unwrap();
    assert!(world.run_until(60 * SECOND, |world| !running(world, new).is_empty()));
    assert_eq!(running(&world, old), []);
}

#[test]
fn updates_stay_on_the_node_with_the_data() {
    for (spec, row) in databases() {
        let (mut world, nodes) = formed(1, 4);
        let (mut job, home) = start(&mut world, spec.clone());
        for _ in 0..5 {
            job = world
                .submit(nodes[0], replacing(job, spec.clone()))
                .unwrap();
            assert!(complete(&mut world, 60 * SECOND, job));
            assert_eq!(running(&world, job), [home], "{row}");
        }
    }
}

#[test]
fn the_user_gives_the_data_up_or_names_its_new_node() {
    for (spec, row) in databases() {
        let (mut world, nodes) = formed(1, 3);
        let (job, home) = start(&mut world, spec);
        let rest = others(&nodes, &[home]);
        world.kill(home, true);
        world.run_for(30 * SECOND);
        ask(&mut world, rest[1], Command::AdoptVolume(row.into())).unwrap();
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job), [rest[1]], "{row}");
        world.boot(home);
        world.run_for(30 * SECOND);
        world.kill(rest[1], true);
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job), [], "{row}");
        ask(&mut world, rest[0], Command::ForgetVolume(row.into())).unwrap();
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job).len(), 1, "{row}");
    }
}

#[test]
fn a_shared_or_read_only_path_ties_no_task() {
    for mount in ["/srv/db:/data:shared", "/srv/db:/data:ro", "/run/x.sock:/x"] {
        let (mut world, _) = formed(1, 3);
        let (job, home) = start(&mut world, mounting(mount, 1, HEALTHY));
        world.kill(home, true);
        assert!(leaves(&mut world, job, home), "{mount}");
    }
}

#[test]
fn the_services_of_a_project_that_mount_one_path_run_on_one_node() {
    for seed in 0..5 {
        let (mut world, nodes) = formed(seed, 5);
        let mounts = [
            ("db", "/srv/db:/data"),
            ("logs", "/srv/db/log:/log"),
            ("dump", "/srv:/all:ro"),
        ];
        let jobs = mounts.map(|(name, mount)| {
            let spec = JobSpec {
                project: "shop".into(),
                name: name.into(),
                ..mounting(mount, 1, HEALTHY)
            };
            world.submit(nodes[0], spec).unwrap()
        });
        world.run_for(20 * SECOND);
        let hosts = jobs.map(|job| running(&world, job));
        assert_eq!(hosts[0].len(), 1);
        assert!(
            hosts.iter().all(|one| *one == hosts[0]),
            "seed {seed}: {hosts:?}"
        );
    }
}

#[test]
fn further_replicas_with_anonymous_volumes_use_other_nodes() {
    let (mut world, nodes) = formed(1, 3);
    let [_, (spec, _)] = databases();
    let (job, home) = start(&mut world, spec);
    ask(&mut world, nodes[0], Command::Scale { job, count: 3 }).unwrap();
    assert!(leaves(&mut world, job, home));
}

#[test]
fn a_stopped_service_continues_on_its_node() {
    for (seed, (spec, row)) in (0..).zip([databases(), databases()].concat()) {
        let (mut world, nodes) = formed(seed, 5);
        let (job, home) = start(&mut world, spec.clone());
        world.command(nodes[0], Command::Stop(Target::Job(job)));
        world.run_for(20 * SECOND);
        assert_eq!(start(&mut world, spec).1, home, "{row}");
    }
}

#[test]
fn a_pinned_service_does_not_start_empty_on_its_reinstalled_machine() {
    let named = (mounting("db:/data", 1, HEALTHY), "db");
    for (mut spec, row) in databases().into_iter().chain([named]) {
        let mut options = Options::new(4);
        for machine in &mut options.machines {
            for (key, value) in [("containers", "docker"), ("readiness", "checked")] {
                machine.labels.push((key.to_owned(), value.to_owned()));
            }
        }
        options.machines[3].name = "n2".into();
        options.machines[3].up = false;
        options.acquaintances = 3;
        let mut world = World::new(1, options);
        assert!(world.run_until(10 * SECOND, World::is_formed));
        let spare = world
            .machines
            .iter()
            .find(|machine| machine.engine.is_none());
        let spare = spare.unwrap().node;
        let entry = world
            .machines
            .iter()
            .find(|machine| machine.fixed.name == "n0");
        let entry = entry.unwrap().node;
        spec.constraints.push("name=n2".parse().unwrap());
        let job = world.submit(entry, spec).unwrap();
        world.run_for(10 * SECOND);
        let home = running(&world, job)[0];
        world.lose(home);
        let names_node = |world: &World| waits(world, job).contains("n2");
        assert!(world.run_until(60 * SECOND, names_node), "{row}");
        world.boot(spare);
        assert!(!leaves(&mut world, job, home), "{row}");
        ask(&mut world, entry, Command::ForgetVolume(row.into())).unwrap();
        assert!(leaves(&mut world, job, home), "{row}");
    }
}

#[test]
fn a_replacement_runs_a_pinned_service_only_with_its_data() {
    let named = (mounting("db:/data", 1, HEALTHY), "db");
    for (mut spec, row) in databases().into_iter().chain([named]) {
        let (mut world, nodes) = with_containers(1, 3);
        let (entry, old, new) = (nodes[0], nodes[1], nodes[2]);
        let name = world.machines[&old].fixed.name.clone();
        spec.ready = None;
        spec.constraints
            .push(format!("name={name}").parse().unwrap());
        let job = world.submit(entry, spec).unwrap();
        world.run_for(10 * SECOND);
        world.lose(old);
        let mut fixed = world.engine(new).unwrap().gossip().my_fixed().clone();
        fixed
            .labels
            .insert(REPLACES_LABEL.into(), format!("earlier+{name}"));
        world.input(new, Input::Fixed(fixed));
        assert!(!leaves(&mut world, job, old), "{row}");
        ask(&mut world, entry, Command::ForgetVolume(row.into())).unwrap();
        assert!(leaves(&mut world, job, old), "{row}");
        assert_eq!(running(&world, job), [new]);
    }
}
