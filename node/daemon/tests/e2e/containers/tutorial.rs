//! Runs docs/start/compose-tutorial.md on three machines, each with its own container runtime.

use starling_testing::has_programs;

use super::private_runtime::PrivateRuntime;
use crate::partitions::wires;
use crate::tutorial::{FLAGS, NODES, follow};
use crate::world::World;

/// The page's image. Tests cannot pull it, so this machine's busybox stands in for it.
const IMAGE: &str = "busybox:1.37";

#[tokio::test]
async fn the_compose_tutorial_keeps_its_data_through_a_restore_and_a_power_failure() {
    let Some(network) = wires(NODES) else { return };
    if !has_programs(&["restic", "curl"]) {
        return;
    }
    let busybox = PrivateRuntime::job("").image.unwrap();
    let mut runtimes = Vec::new();
    for at in 0..NODES {
        let Some(runtime) = PrivateRuntime::in_network(network.file(at)).await else {
            return;
        };
        runtime.docker(&["tag", &busybox, IMAGE]).unwrap();
        runtimes.push(runtime);
    }
    let mut world = World::on(&network, 0).await;
    for runtime in &runtimes {
        let socket = runtime.socket();
        let flags = [&FLAGS[..], &["--docker-host", &socket]].concat();
        world.fleet.set_flags(&flags);
        world.fleet.add().await.unwrap();
    }
    world.formed(NODES).await;
    let end_containers = |at: usize| runtimes[at].lose_containers();
    let page = "compose-tutorial.md";
    let after_failover = follow(page, "visits_data", &mut world, &network, end_containers).await;
    assert_eq!(after_failover, ["visits: 2 (version 2)"]);
    for runtime in &runtimes {
        runtime.is_empty().await;
    }
    world.end().await;
}
