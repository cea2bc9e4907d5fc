//! Declarations on nodes whose role changes.

use starling_engine::declared::Change;
use starling_sim::sim::World;
use starling_wire::Message;
use starling_wire::jobs::JobMessage;
use starling_wire::trust::NodeRole;

use super::{SECOND, apply, change, cluster, versions, web};
use crate::signed_jobs::grant;

#[test]
fn a_former_admin_does_not_restart_a_service_that_was_stopped_meanwhile() {
    for seed in 0..4 {
        let (mut world, nodes) = cluster(seed, 3);
        let (admin, former) = (nodes[0], nodes[2]);
        world.lock(&nodes, &[]);
        world.run_for(10 * SECOND);
        apply(&mut world, admin, &[web("1")]);
        world.run_for(10 * SECOND);
        assert_eq!(versions(&world), ["1"]);
        grant(&mut world, admin, former, NodeRole::Worker);
        world.run_for(10 * SECOND);
        change(&mut world, admin, Change::Down("home".into()));
        world.run_for(30 * SECOND);
        grant(&mut world, admin, former, NodeRole::Admin);
        let is_promoted = |it: &World| it.engine(former).unwrap().roster().is_admin(&former);
        assert!(world.run_until(5 * SECOND, is_promoted));
        // The other admins are lost before they have sent their rows.
        nodes[..2].iter().for_each(|node| world.lose(*node));
        for _ in 0..2 {
            let runs = world.run_until(400 * SECOND, |world| !versions(world).is_empty());
            assert!(!runs, "seed {seed}");
            world.kill(former, true);
            world.boot(former);
        }
    }
}

#[test]
fn down_stops_a_service_whose_declaration_was_lost_with_its_owners() {
    let (mut world, nodes) = cluster(1, 4);
    let host = nodes[3];
    world.lock(&nodes[..3], &[host]);
    world.run_for(10 * SECOND);
    let mut spec = web("1");
    let name = &world.machines[&host].fixed.name;
    spec.constraints
        .push(format!("name={name}").parse().unwrap());
    apply(&mut world, nodes[0], &[spec]);
    world.run_for(10 * SECOND);
    nodes[1..3].iter().for_each(|node| world.lose(*node));
    world.loses = Some(Box::new(|_, _, message| {
        !matches!(message, Message::Jobs(JobMessage::Trust(_)))
    }));
    grant(&mut world, nodes[0], host, NodeRole::Admin);
    world.run_for(SECOND);
    world.lose(nodes[0]);
    world.loses = None;
    world.run_for(200 * SECOND);
    let table = world.engine(host).unwrap().declarations();
    assert_eq!(table.services(None).count(), 0);
    assert_eq!(versions(&world), ["1"]);
    change(&mut world, host, Change::Down("home".into()));
    assert!(world.run_until(60 * SECOND, |world| versions(world).is_empty()));
}
