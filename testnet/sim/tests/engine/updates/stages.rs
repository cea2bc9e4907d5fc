//! Canaries and waves.

use starling_sim::load::{App, Workload};
use starling_sim::sim::{BROKEN, Options};
use starling_sorted::SortedSet;
use starling_wire::update_options::{PROMOTION_WAIT, UpdateOptions};

use super::*;
use crate::common::running as hosts;

const MINUTE: Duration = Duration::from_secs(60);

/// The next version of a job.
fn staged(before: JobId, mut spec: JobSpec, options: UpdateOptions) -> JobSpec {
    spec.env.insert("AFTER".into(), before.to_string());
    spec.set_update_options(Some(options));
    replacing(before, spec)
}

fn canaries(canary: u32, promote_ms: Option<u64>) -> UpdateOptions {
    UpdateOptions {
        canary,
        promote_ms,
        ..UpdateOptions::default()
    }
}

fn waves(promote_ms: Option<u64>) -> UpdateOptions {
    let waves = ["ring=0", "ring=1"].map(|it| it.parse().unwrap()).into();
    UpdateOptions {
        waves,
        promote_ms,
        ..UpdateOptions::default()
    }
}

fn on_each_node(check: &[&str], at_once: u32) -> JobSpec {
    let mut spec = service(1, check);
    spec.sharing.each_node = true;
    spec.update.iter_mut().for_each(|it| it.at_once = at_once);
    spec
}

/// A cluster with `sizes[RING]` nodes in each ring, and a service on each node. Its owner is the last node.
fn sites(seed: u64, sizes: [usize; 3]) -> (World, [Vec<NodeId>; 3], JobId) {
    let mut options = Options::new(sizes.iter().sum());
    let rings = (0..3).flat_map(|ring| std::iter::repeat_n(ring, sizes[ring]));
    let sharing = starling_placement::Capability::SHARING;
    for (machine, ring) in options.machines.iter_mut().zip(rings) {
        let labels = [
            ("ring", &*ring.to_string()),
            ("readiness", "checked"),
            (sharing.label, sharing.value),
        ];
        machine
            .labels
            .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    options.acquaintances = 1 + options.machines.len() / 12;
    let mut world = World::new(seed, options);
    assert!(settles(&mut world, World::is_formed), "{}", world.views());
    let ring = |ring: &str| {
        Vec::from_iter(
            world
                .nodes()
                .into_iter()
                .filter(|it| world.machines[it].fixed.labels["ring"] == ring),
        )
    };
    let rings = ["0", "1", "2"].map(ring);
    let job = world
        .submit(*rings[2].last().unwrap(), on_each_node(HEALTHY, 1))
        .unwrap();
    assert!(settles(&mut world, |it| hosts(it, job).len()
        == sizes.iter().sum::<usize>()));
    (world, rings, job)
}

fn settles(world: &mut World, holds: impl Fn(&World) -> bool) -> bool {
    (0..600).any(|_| {
        world.run_for(SECOND);
        holds(world)
    })
}

fn reason(world: &World, job: JobId) -> String {
    let actor = acting_job(world, job).map(|it| it.actor);
    actor
        .and_then(|it| world.engine(it)?.update_reason(job))
        .unwrap_or_default()
        .to_owned()
}

fn waits(world: &World, job: JobId) -> bool {
    reason(world, job).ends_with(PROMOTION_WAIT)
}

fn promote(world: &mut World, job: JobId) -> Result<Reply, CommandError> {
    let actor = acting_job(world, job).unwrap().actor;
    let request = world.command(actor, Command::Promote { job, all: false });
    assert!(world.run_until(5 * SECOND, |it| it.replies.contains_key(&request)));
    world.replies[&request].clone()
}

/// The nodes on which a job has ever started a task.
fn reached(world: &World, job: JobId) -> SortedSet<NodeId> {
    world
        .starts
        .iter()
        .filter(|it| it.0.job == job)
        .flat_map(|it| it.1)
        .map(|it| it.1)
        .collect()
}

#[test]
fn a_bad_version_reaches_only_the_first_wave_of_200_sites_and_a_good_one_all() {
    let (mut world, rings, old) = sites(1, [10, 40, 150]);
    let owner = *rings[2].last().unwrap();
    let bad = world
        .submit(
            owner,
            staged(old, on_each_node(NEVER, 25), waves(Some(5_000))),
        )
        .unwrap();
    assert!(settles(&mut world, |it| count_events(
        it,
        bad,
        EventKind::UpdateTakenBack
    ) == 1));
    assert!(settles(&mut world, |it| hosts(it, old).len() == 200
        && hosts(it, bad).is_empty()));
    assert_eq!(reached(&world, bad), rings[0].iter().copied().collect());
    assert_eq!(starts(&world, old).iter().sum::<usize>(), 210);

    let offline = [&rings[0][..4], &rings[1][..6], &rings[2][..10]].concat();
    let online = Vec::from_iter(world.nodes().into_iter().filter(|it| !offline.contains(it)));
    // Half of them lose their link and keep their task, and the others their power.
    world.cut(&offline[..10], &online);
    offline[10..].iter().for_each(|it| world.kill(*it, true));
    world.run_for(20 * SECOND);
    let good = world
        .submit(
            owner,
            staged(old, on_each_node(HEALTHY, 25), waves(Some(5_000))),
        )
        .unwrap();
    assert!(settles(&mut world, |it| acting_job(it, good)
        .is_some_and(|it| it.update.complete)));
    assert_eq!(hosts(&world, good).len(), 180);
    world.heal();
    offline[10..].iter().for_each(|it| world.boot(*it));
    assert!(settles(&mut world, |it| hosts(it, good).len() == 200
        && hosts(it, old).is_empty()));
}

#[test]
fn a_site_that_returns_runs_the_version_of_its_wave() {
    for seed in 0..10 {
        let (mut world, rings, old) = sites(seed, [2, 2, 3]);
        let (owner, offline) = (rings[2][2], [rings[0][0], rings[1][0]]);
        offline.iter().for_each(|it| world.kill(*it, true));
        world.run_for(20 * SECOND);
        let new = world
            .submit(owner, staged(old, on_each_node(HEALTHY, 1), waves(None)))
            .unwrap();
        assert!(settles(&mut world, |it| waits(it, new)));
        offline.iter().for_each(|it| world.boot(*it));
        world.kill(owner, false);
        world.run_for(MINUTE);
        world.boot(owner);
        world.run_for(MINUTE);
        assert_eq!(
            reached(&world, new),
            rings[0].iter().copied().collect(),
            "{seed}"
        );
        assert_eq!(
            (hosts(&world, new).len(), hosts(&world, old).len()),
            (2, 5),
            "{seed}"
        );
        for updated in [4, 7] {
            assert!(settles(&mut world, |it| waits(it, new)), "{seed}");
            promote(&mut world, new).unwrap();
            world.run_for(MINUTE);
            assert_eq!(
                (hosts(&world, new).len(), hosts(&world, old).len()),
                (updated, 7 - updated),
                "{seed}"
            );
        }
        assert!(
            acting_job(&world, new).unwrap().update.complete && promote(&mut world, new).is_err()
        );
    }
}

#[test]
fn a_minority_does_not_pass_the_waves_that_it_cannot_reach() {
    let (mut world, rings, old) = sites(1, [3, 3, 3]);
    let new = world
        .submit(
            rings[2][2],
            staged(old, on_each_node(HEALTHY, 1), waves(Some(5_000))),
        )
        .unwrap();
    world.cut(&rings[2], &rings[..2].concat());
    world.run_for(MINUTE);
    // After a restart, the other nodes are not even in the view.
    for node in &rings[2] {
        world.kill(*node, false);
    }
    rings[2].iter().for_each(|it| world.boot(*it));
    world.run_for(3 * MINUTE);
    assert!(rings[2].iter().all(|it| !reached(&world, new).contains(it)));
    world.heal();
    assert!(settles(&mut world, |it| hosts(it, new).len() == 9
        && hosts(it, old).is_empty()));
}

#[test]
fn canaries_wait_beside_the_old_tasks_without_a_timeout() {
    let (mut world, nodes) = formed(1, 4);
    let old = world.submit(nodes[0], service(3, HEALTHY)).unwrap();
    world.run_for(5 * SECOND);
    let new = world
        .submit(
            nodes[0],
            staged(old, service(3, HEALTHY), canaries(2, None)),
        )
        .unwrap();
    assert!(
        promote(&mut world, new).is_err(),
        "the canaries are not ready"
    );
    world.run_for(5 * MINUTE);
    assert!(waits(&world, new));
    assert_eq!(
        (running(&world, old).len(), running(&world, new).len()),
        (3, 2)
    );
    promote(&mut world, new).unwrap();
    world.kill(nodes[0], false);
    assert!(settles(&mut world, |it| acting_job(it, new)
        .is_some_and(|it| it.update.complete)));
}

#[test]
fn a_canary_is_rolled_back_only_if_it_answers_clearly_worse() {
    for (status, speed, cause) in [
        (None, 1.0, None),
        (Some("500"), 1.0, Some("failed")),
        (Some("404"), 1.0, Some("4xx")),
        (None, 0.1, Some("p95")),
    ] {
        let mut options = Options::new(4);
        options.enable_sizing(2);
        let mut world = World::new(1, options);
        assert!(world.run_until(MINUTE, World::is_formed));
        let (node, workload) = (
            world.nodes()[0],
            Workload::requests(App::new(0.02, 0.0, 64, 1_000.0), 20.0),
        );
        let mut spec = workload.spec("web", SECOND);
        (spec.count, spec.need.cpu) = (3, 1_000);
        spec.publish = vec!["web.example.org=80".parse().unwrap()];
        world.set_workload("web", workload);
        let old = world.submit(node, spec.clone()).unwrap();
        world.run_for(20 * SECOND);
        spec.env
            .extend(status.map(|status| (BROKEN.to_owned(), status.to_owned())));
        let new = world
            .submit(node, staged(old, spec, canaries(1, Some(120_000))))
            .unwrap();
        assert!(settles(&mut world, |it| !running(it, new).is_empty()));
        world.slow_task(running(&world, new)[0], speed);
        let has_ended = |it: &World| {
            it.job(node, new)
                .is_some_and(|it| it.update.complete || it.update.given_up)
        };
        assert!(settles(&mut world, has_ended));
        let rollback = world
            .events
            .iter()
            .find(|it| it.2.kind == EventKind::UpdateTakenBack)
            .map(|it| &it.2.detail);
        assert_eq!(rollback.is_some(), cause.is_some(), "{rollback:?}");
        assert!(
            rollback
                .zip(cause)
                .is_none_or(|(text, cause)| text.contains(cause)),
            "{rollback:?}"
        );
        assert!(cause.is_none() || starts(&world, new).len() == 1);
    }
}
