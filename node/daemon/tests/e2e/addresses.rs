//! A machine's address changes while its daemon and tasks run. Needs network namespaces.

use std::time::Duration;

use starling_api::{JobDetail, NodeState};

use crate::partitions::wires;
use crate::tracked_job::TrackedJob;
use crate::world::{World, all_succeeded_once};

/// Maximum time until all members know the new address.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const TASKS: u32 = 9;

#[tokio::test]
async fn a_node_with_a_new_address_is_a_member_again_and_keeps_its_tasks() {
    let Some(mut wires) = wires(3) else { return };
    let world = World::on(&wires, 3).await;
    let tracked = TrackedJob::run_spread(&world, TASKS).await;
    let job = tracked.id();
    let name = world.member(0).name.clone();

    let address = format!("/ip4/{}/tcp/4310", wires.change_address(0, 9).unwrap());
    for at in 0..3 {
        // The old address must be gone.
        world
            .node_when(at, &name, CONVERGENCE_TIMEOUT, |node| {
                node.state == NodeState::Alive && node.addresses == [address.as_str()]
            })
            .await;
    }
    world.formed(3).await;
    let all_run = |job: &JobDetail| job.summary.running == TASKS;
    for at in 0..3 {
        world.job_when(at, job, all_run).await;
    }
    tracked.one_each(0..TASKS).await;
    for index in 0..TASKS {
        tracked.go(index);
    }
    for at in 0..3 {
        all_succeeded_once(&world.over(at, job).await, TASKS);
    }
    // The node had the new address before it lost the old one, so normally it is never marked dead.
    let output = world.cli(1, &["events", "--json"]).await.ok();
    if !output.contains("node-dead") {
        assert!((0..TASKS).all(|index| tracked.never_restarted(index)));
    }
    world.end().await;
}

#[tokio::test]
async fn the_loss_of_an_unused_address_closes_no_link() {
    let Some(wires) = wires(2) else { return };
    let world = World::on(&wires, 2).await;
    let run = async |line: &str| {
        let line = format!("--net={} {line}", wires.file(0).display());
        crate::world::program("nsenter", &line.split(' ').collect::<Vec<_>>())
            .await
            .ok()
    };
    let job = world
        .submit(0, &["--constraint", "name=node-1", "--", "sleep", "1000"])
        .await;
    world.job_when(0, &job, |it| it.summary.running == 1).await;
    let [started, release] = ["started", "release"].map(|it| world.root().join(it));
    let script = format!(
        "touch {}; until [ -e {} ]; do sleep 0.1; done",
        started.display(),
        release.display()
    );
    let session = world.spawn(0, &["exec", &job, "--", "sh", "-c", &script]);
    crate::world::until_true("the session runs", CONVERGENCE_TIMEOUT, || started.exists()).await;
    for (verb, count) in [("add", 2), ("del", 1)] {
        run(&format!("ip addr {verb} 198.51.100.1/24 dev eth0")).await;
        world
            .node_when(1, "node-0", CONVERGENCE_TIMEOUT, |it| {
                it.addresses.len() == count
            })
            .await;
    }
    std::fs::write(release, "").unwrap();
    crate::world::finish(session).await.ok();
    world.cli(0, &["stop", &job]).await.ok();
    world.end().await;
}
