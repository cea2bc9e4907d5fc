//! Updates of a service that keeps its data in a directory of its node.

use starling_engine::{Command, Target};
use starling_sim::sim::{SLOW_STOP, World};
use starling_wire::update::Order;
use starling_wire::update_options::UpdateOptions;
use starling_wire::{Container, JobId, JobSpec};

use super::{HEALTHY, NEVER, SECOND, complete, formed, replacing, running, service};

/// A service whose tasks take three seconds to exit.
pub(super) fn mounting(mount: &str, count: u32, check: &[&str]) -> JobSpec {
    let container = Container {
        image: "db".into(),
        volumes: vec![mount.parse().unwrap()],
        ..Container::default()
    };
    JobSpec {
        container: Some(Box::new(container)),
        env: [(SLOW_STOP.to_owned(), "1".to_owned())].into(),
        grace_ms: 3_000,
        ..service(count, check)
    }
}

fn database(count: u32, check: &[&str]) -> JobSpec {
    mounting("/srv/db:/data", count, check)
}

fn start(world: &mut World, spec: JobSpec) -> JobId {
    let job = world.submit(world.nodes()[0], spec).unwrap();
    world.run_for(5 * SECOND);
    job
}

/// Runs for a minute. Returns whether a machine ever ran tasks of two jobs at once.
fn versions_overlap(world: &mut World) -> bool {
    world.run_until(60 * SECOND, |world| {
        world.machines.iter().any(|machine| {
            let tasks = machine.tasks.iter();
            let mut jobs = tasks.filter_map(|(id, runs)| runs.ended.is_none().then_some(id.job));
            jobs.next()
                .is_some_and(|one| jobs.any(|other| other != one))
        })
    })
}

#[test]
fn the_old_task_exits_first_if_one_version_writes_what_the_other_mounts() {
    for (before, after, overlaps) in [
        ("/srv/db:/data", "/srv/db:/data", false),
        ("/srv/db:/data", "/srv:/data:ro", false),
        ("/srv/db:/data:ro", "/srv/db/wal:/data", false),
        ("/srv/db:/data:ro", "/srv/db:/data:ro", true),
        ("/srv/db:/data", "/srv/other:/data", true),
        ("/run/docker.sock:/api", "/run/docker.sock:/api", true),
    ] {
        let (mut world, nodes) = formed(1, 1);
        let old = start(&mut world, mounting(before, 1, HEALTHY));
        let new = replacing(old, mounting(after, 1, HEALTHY));
        let new = world.submit(nodes[0], new).unwrap();
        assert_eq!(versions_overlap(&mut world), overlaps, "{before} {after}");
        assert!(complete(&mut world, 30 * SECOND, new), "{before} {after}");
    }
}

#[test]
fn an_explicit_start_first_is_obeyed() {
    let (mut world, nodes) = formed(1, 1);
    let old = start(&mut world, database(1, HEALTHY));
    let mut new = replacing(old, database(1, HEALTHY));
    new.update.as_mut().unwrap().order = Order::StartFirst;
    let new = world.submit(nodes[0], new).unwrap();
    assert!(versions_overlap(&mut world));
    assert!(complete(&mut world, 30 * SECOND, new));
}

#[test]
fn replicas_on_separate_nodes_never_meet_the_other_version_in_an_update_or_its_rollback() {
    for (seed, count) in (0..9).zip([1, 2, 3].into_iter().cycle()) {
        let (mut world, nodes) = formed(seed, count as usize);
        let database = |count, check| mounting("/srv/db:/data:shared", count, check);
        let old = start(&mut world, database(count, HEALTHY));
        let new = replacing(old, database(count, HEALTHY));
        let new = world.submit(nodes[0], new).unwrap();
        assert!(!versions_overlap(&mut world), "update, seed {seed}");
        assert!(complete(&mut world, SECOND, new), "seed {seed}");
        let broken = replacing(new, database(count, NEVER));
        world.submit(nodes[0], broken).unwrap();
        assert!(!versions_overlap(&mut world), "rollback, seed {seed}");
        assert_eq!(running(&world, new).len(), count as usize, "seed {seed}");
    }
}

#[test]
fn a_canary_replaces_the_old_task_instead_of_joining_it() {
    let (mut world, nodes) = formed(1, 1);
    let old = start(&mut world, database(1, HEALTHY));
    let mut new = replacing(old, database(1, HEALTHY));
    new.set_update_options(Some(UpdateOptions {
        canary: 1,
        ..UpdateOptions::default()
    }));
    let new = world.submit(nodes[0], new).unwrap();
    assert!(!versions_overlap(&mut world));
    assert_eq!(running(&world, new).len(), 1);
}

#[test]
fn an_update_that_supersedes_another_waits_for_its_task() {
    let (mut world, nodes) = formed(1, 1);
    let old = start(&mut world, database(1, HEALTHY));
    let stuck = replacing(old, database(1, NEVER));
    let stuck = world.submit(nodes[0], stuck).unwrap();
    assert!(world.run_until(15 * SECOND, |world| !running(world, stuck).is_empty()));
    let new = replacing(stuck, database(1, HEALTHY));
    let new = world.submit(nodes[0], new).unwrap();
    assert!(!versions_overlap(&mut world));
    assert!(complete(&mut world, SECOND, new));
}

#[test]
fn a_service_that_is_stopped_and_submitted_again_waits_for_its_old_task() {
    let (mut world, nodes) = formed(1, 1);
    let old = start(&mut world, database(1, HEALTHY));
    world.command(nodes[0], Command::Stop(Target::Job(old)));
    let new = world.submit(nodes[0], database(1, HEALTHY)).unwrap();
    assert!(!versions_overlap(&mut world));
    assert_eq!(running(&world, new).len(), 1);
}

#[test]
fn a_renamed_service_waits_for_the_task_of_its_old_name() {
    for mount in ["/srv/db:/data", "db:/data"] {
        let (mut world, nodes) = formed(1, 1);
        let old = start(&mut world, mounting(mount, 1, HEALTHY));
        world.command(nodes[0], Command::Stop(Target::Job(old)));
        let renamed = JobSpec {
            name: "store".into(),
            ..mounting(mount, 1, HEALTHY)
        };
        let new = world.submit(nodes[0], renamed).unwrap();
        assert!(!versions_overlap(&mut world), "{mount}");
        assert_eq!(running(&world, new).len(), 1, "{mount}");
    }
}
