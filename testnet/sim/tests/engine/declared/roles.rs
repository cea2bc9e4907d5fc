//! Declarations on nodes whose role changes.

use starling_engine::declared::Change;
use starling_sim::sim::World;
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
