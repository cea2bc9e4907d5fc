use starling_placement::{Capability, Resources};
use starling_sim::sim::{Options, World};
use starling_wire::{JobId, JobSpec, NodeId, Readiness, Schedule};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn solo() -> JobSpec {
    JobSpec {
        name: "solo".into(),
        command: ["sim", "3600000", "0"].map(Into::into).into(),
        count: 1,
        attempts: 1,
        need: Resources {
            cpu: 100,
            ..Resources::default()
        },
        restart: Restart::Always,
        partition: Partition::Stop,
        ..JobSpec::default()
    }
}

fn running_solo() -> (World, Vec<NodeId>, JobId) {
    let mut options = Options::new(2);
    for machine in &mut options.machines {
        machine.labels.push(("readiness".into(), "checked".into()));
    }
    let mut world = World::new(0, options);
    let nodes = world.nodes();
    world.run_for(10 * SECOND);
    let id = world.submit(nodes[0], solo()).unwrap();
    world.run_for(10 * SECOND);
    (world, nodes, id)
}

fn condition(world: &World, node: NodeId, id: JobId) -> JobCondition {
    let engine = world.engine(node).unwrap();
    views::summary(engine, engine.job(id).unwrap(), Dates::default())
        .health
        .unwrap()
        .state
}

#[test]
fn an_owner_that_does_not_act_reports_no_outage() {
    let (world, nodes, id) = running_solo();
    assert_eq!(condition(&world, nodes[0], id), JobCondition::Healthy);
    assert_eq!(condition(&world, nodes[1], id), JobCondition::Degraded);
}

#[test]
fn a_new_service_that_one_node_could_not_start_is_still_starting() {
    let (mut world, nodes, _) = running_solo();
    let mut spec = JobSpec {
        name: "dns".into(),
        count: 2,
        partition: Partition::Keep,
        ..solo()
    };
    spec.ready = Some(Box::new(Readiness {
        command: ["never", "0"].map(Into::into).into(),
        interval_ms: 1_000,
        timeout_ms: 1_000,
        ..Readiness::default()
    }));
    world.cannot_start(nodes[1], "port in use");
    let id = world.submit(nodes[0], spec).unwrap();
    world.run_for(5 * SECOND);
    let tasks = &world.job(nodes[0], id).unwrap().tasks;
    assert!(tasks.iter().any(|task| task.moves > 0));
    assert_eq!(condition(&world, nodes[0], id), JobCondition::Starting);
}

#[test]
fn an_update_whose_only_task_stays_unready_is_down() {
    let (mut world, nodes, old) = running_solo();
    let mut spec = JobSpec {
        replaces: Some(old),
        ..solo()
    };
    spec.ready = Some(Box::new(Readiness {
        command: ["never", "0"].map(Into::into).into(),
        interval_ms: 1_000,
        timeout_ms: 1_000,
        ..Readiness::default()
    }));
    let new = world.submit(nodes[0], spec).unwrap();
    world.run_for(UPDATE_GRACE);
    assert_eq!(condition(&world, nodes[0], new), JobCondition::Updating);
    world.run_for(UPDATE_GRACE);
    assert_eq!(condition(&world, nodes[0], new), JobCondition::Down);
}

#[test]
fn a_service_that_lost_its_lease_stays_down_when_an_update_begins() {
    let (mut world, nodes, old) = running_solo();
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(30 * SECOND);
    world.heal();
    assert!(world.run_until(30 * SECOND, |it| {
        it.engine(nodes[0])
            .unwrap()
            .gossip()
            .live()
            .any(|it| it == nodes[1])
    }));
    let new = world
        .submit(
            nodes[0],
            JobSpec {
                replaces: Some(old),
                ..solo()
            },
        )
        .unwrap();
    assert_eq!(condition(&world, nodes[0], new), JobCondition::Down);
}

#[test]
fn a_schedule_is_degraded_while_a_run_blocks_later_ones() {
    for (runtime_ms, condition) in [
        ("1000", JobCondition::Scheduled),
        ("3600000", JobCondition::Degraded),
    ] {
        let mut world = World::new(0, Options::new(1));
        let node = world.nodes()[0];
        let spec = JobSpec {
            name: "backup".into(),
            command: ["sim", runtime_ms, "0"].map(Into::into).into(),
            count: 1,
            attempts: 1,
            need: Resources {
                cpu: 100,
                ..Resources::default()
            },
            schedule: Some(Box::new(Schedule {
                pattern: "* * * * *".into(),
                time_zone: "UTC".into(),
                late_ms: 30_000,
                overlap: Overlap::Skip,
                ..Schedule::default()
            })),
            ..JobSpec::default()
        };
        world.run_for(Duration::from_secs(10));
        let id = world.submit(node, spec).unwrap();
        world.run_for(RUN_GRACE * 2);
        let engine = world.engine(node).unwrap();
        assert_eq!(
            schedule(engine, engine.job(id).unwrap(), Dates::default()).0,
            condition
        );
    }
}

#[test]
fn an_update_does_not_hide_the_loss_of_the_only_replica() {
    let mut options = Options::new(3);
    options.config.lease = Duration::from_secs(20);
    let mut world = World::new(0, options);
    let nodes = world.nodes();
    world.run_for(Duration::from_secs(10));
    let mut spec = solo();
    let old = world.submit(nodes[0], spec.clone()).unwrap();
    world.run_for(Duration::from_secs(10));
    world.unplug(world.job(nodes[0], old).unwrap().tasks[0].node.unwrap());
    world.run_for(Duration::from_secs(3));
    let owner = world.actor(old).unwrap();
    spec.replaces = Some(old);
    let new = world.submit(owner, spec).unwrap();
    let mut condition_after = |seconds| {
        world.run_for(Duration::from_secs(seconds));
        condition(&world, owner, new)
    };
    assert_eq!(condition_after(4), JobCondition::Down);
    assert_eq!(condition_after(120), JobCondition::Healthy);
}

#[test]
fn jobs_on_each_node_are_degraded_once_the_cluster_outgrows_a_view() {
    let mut options = Options::new(30);
    let gossip = &mut options.config.gossip;
    (gossip.view_limit, gossip.link_limit, gossip.ring_links) = (24, 12, 4);
    let Capability { label, value, .. } = Capability::SHARING;
    for machine in &mut options.machines {
        machine.labels.push((label.into(), value.into()));
    }
    let mut world = World::new(0, options);
    let nodes = world.nodes();
    world.cut(&nodes[..10], &nodes[10..]);
    world.run_for(Duration::from_secs(30));

    let spec = |name: &str| JobSpec {
        name: name.into(),
        command: ["sim", "3600000", "0"].map(Into::into).into(),
        count: 1,
        attempts: 1,
        need: Resources {
            cpu: 100,
            ..Resources::default()
        },
        ..JobSpec::default()
    };
    let (mut agent, mut backup, mut web) = (spec("agent"), spec("backup"), spec("web"));
    (agent.restart, agent.sharing.each_node) = (Restart::Always, true);
    web.restart = Restart::Always;
    backup.schedule = Some(Box::new(Schedule {
        pattern: "0 3 * * *".into(),
        time_zone: "UTC".into(),
        late_ms: 30_000,
        each_node: true,
        ..Schedule::default()
    }));
    let jobs = [agent, backup, web].map(|spec| world.submit(nodes[0], spec).unwrap());
    let conditions = |world: &mut World| {
        world.run_for(Duration::from_secs(120));
        let engine = world.engine(nodes[0]).unwrap();
        jobs.map(|id| {
            let summary = views::summary(engine, engine.job(id).unwrap(), Dates::default());
            summary.health.unwrap().state.to_string()
        })
    };
    assert_eq!(conditions(&mut world), ["healthy", "scheduled", "healthy"]);
    world.heal();
    assert_eq!(conditions(&mut world), ["degraded", "degraded", "healthy"]);
}

#[test]
fn an_owner_that_was_paused_learns_at_once_that_the_replica_has_ended() {
    for (seed, seconds) in (0..).zip(30..40) {
        let mut world = World::new(seed, Options::new(2));
        let owner = world.nodes()[0];
        world.run_for(10 * SECOND);
        let id = world.submit(owner, solo()).unwrap();
        world.run_for(10 * SECOND);
        let epoch = |world: &World| world.job(owner, id).unwrap().tasks[0].epoch;
        let before = epoch(&world);
        world.pause(owner, seconds * SECOND);
        // The link has timed out, so the owner's first messages are lost.
        world.cut(&[owner], &world.nodes()[1..]);
        world.run_for(seconds * SECOND + SECOND / 10);
        world.heal();
        world.run_for(4 * SECOND);
        assert!(
            epoch(&world) != before || condition(&world, owner, id) != JobCondition::Healthy,
            "seed {seed}"
        );
    }
}
