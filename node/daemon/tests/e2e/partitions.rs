//! Network partitions between daemons in network namespaces. Needs root and iproute2.

use starling_api::{JobDetail, NodeState, SideView, TaskState};
use starling_fleet::network::TestNetwork;
use starling_testing::skipped;

use crate::leases::{pulse, runs, submit, wrote};
use crate::tracked_job::TrackedJob;
use crate::world::{SOON, World, all_succeeded_once, until};

/// Creates a test network. If namespaces are unavailable, the test is skipped.
pub(crate) fn wires(machines: usize) -> Option<TestNetwork> {
    let network = TestNetwork::create(machines);
    network
        .inspect_err(|error| skipped(&error.to_string()))
        .ok()
}

fn running_node(job: &JobDetail) -> Option<String> {
    let task = &job.tasks[0];
    let node = task.node.as_ref().map(|node| node.name.clone());
    node.filter(|_| task.state == TaskState::Running)
}

#[tokio::test]
async fn an_at_most_once_task_never_runs_twice_during_a_partition() {
    let Some(wires) = wires(3) else { return };
    let world = World::on(&wires, 3).await;
    let file = world.root().join("pulse");
    let job = submit(&world, &pulse(&file)).await;
    let seen = world
        .job_when(0, &job, |job| {
            running_node(job).is_some() && job.copies == 3
        })
        .await;
    wrote(&file, 1).await;
    // Isolate the task's node. The other two are a majority of the owners.
    let host = running_node(&seen).unwrap();
    let at = (0..3).find(|at| world.member(*at).name == host).unwrap();
    let other = (at + 1) % 3;
    wires.disconnect(at).unwrap();
    world
        .job_when(other, &job, |job| {
            running_node(job).is_some_and(|name| name != host)
        })
        .await;
    wrote(&file, 2).await;
    assert_eq!(runs(&file).len(), 2);
    wires.reconnect(at).unwrap();
    world.formed(3).await;
    // In a three-way partition no side has a majority.
    for at in 0..3 {
        wires.disconnect(at).unwrap();
    }
    until("nothing runs any more", SOON, async || {
        let before = std::fs::read(&file).unwrap().len();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let after = std::fs::read(&file).unwrap().len();
        if before == after {
            Ok(())
        } else {
            Err(format!("{before} and {after} bytes"))
        }
    })
    .await;
    let copies = runs(&file).len();
    for at in 0..3 {
        wires.reconnect(at).unwrap();
    }
    world.formed(3).await;
    world
        .job_when(0, &job, |job| running_node(job).is_some())
        .await;
    wrote(&file, copies + 1).await;
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    runs(&file);
    world.end().await;
}

#[tokio::test]
async fn both_sides_of_a_partition_accept_jobs_and_merge_afterwards() {
    let Some(wires) = wires(4) else { return };
    let world = World::on(&wires, 4).await;
    let old = TrackedJob::run(&world, 0, 8).await;
    for at in [2, 3] {
        wires.partition(at).unwrap();
    }
    for (at, lost) in [(0, 2), (1, 3), (2, 0), (3, 1)] {
        let name = &world.member(lost).name;
        world
            .node_when(at, name, SOON, |node| node.state == NodeState::Dead)
            .await;
    }
    // Each side accepts new jobs, and runs all tasks of the old job.
    let (mut finished, mut open) = (Vec::new(), Vec::new());
    for at in [0, 2] {
        let job = world.submit(at, &["--count", "3", "--", "true"]).await;
        all_succeeded_once(&world.over(at, &job).await, 3);
        finished.push(job);
        open.push(TrackedJob::run(&world, at, 4).await);
    }
    let all_run = |job: &JobDetail| job.summary.running == job.summary.count;
    for at in [1, 3] {
        world.job_when(at, old.id(), all_run).await;
    }
    for at in [2, 3] {
        wires.reconnect(at).unwrap();
    }
    world.formed(4).await;
    // Every node lists each job once.
    for at in 0..4 {
        for job in &finished {
            all_succeeded_once(&world.over(at, job).await, 3);
        }
        let client = world.client(at);
        until("all jobs are listed", SOON, async || {
            let jobs = client.jobs().await.map_err(|error| error.to_string())?;
            let mut listed: Vec<String> = jobs.items.into_iter().map(|job| job.id).collect();
            let open = open
                .iter()
                .chain([&old])
                .map(|tracked| tracked.id().to_owned());
            let mut all: Vec<String> = finished.iter().cloned().chain(open).collect();
            listed.sort();
            all.sort();
            if listed == all {
                Ok(())
            } else {
                Err(format!("{listed:?}"))
            }
        })
        .await;
    }
    // One instance of each task remains: the original, if it ran on the side of the job's first owner. Tasks that were
    // submitted during the partition keep running.
    let left = old.one_each(0..old.count()).await;
    for index in 0..old.count() {
        let near = |at: usize| old.began_on(index, &world.member(at).name);
        if near(0) || near(1) {
            let at = index as usize;
            assert_eq!(
                left[at], old.first[at],
                "task {index} should not have been replaced"
            );
        }
    }
    for tracked in &open {
        assert_eq!(tracked.one_each(0..tracked.count()).await, tracked.first);
    }
    assert_partition_report(&world, &finished).await;
    open.push(old);
    for tracked in &open {
        world.job_when(3, tracked.id(), all_run).await;
        for index in 0..tracked.count() {
            tracked.go(index);
        }
        for at in 0..4 {
            all_succeeded_once(&world.over(at, tracked.id()).await, tracked.count());
        }
    }
    // Each side started at most one instance.
    let old = open.pop().unwrap();
    assert!((0..old.count()).all(|index| old.pids(index).len() <= 2));
    for tracked in open {
        assert!((0..tracked.count()).all(|index| tracked.never_restarted(index)));
    }
    world.end().await;
}

/// Asserts that every node reports which jobs each side accepted and which tasks ran twice.
async fn assert_partition_report(world: &World, finished: &[String]) {
    let names = |side: &SideView| -> Vec<String> {
        let mut names: Vec<_> = side.nodes.iter().map(|node| node.name.clone()).collect();
        names.sort();
        names
    };
    let half =
        |a: usize, b: usize| vec![world.member(a).name.clone(), world.member(b).name.clone()];
    for at in 0..4 {
        let client = world.client(at);
        let of_halves = async || {
            let report = client.partitions().await.map_err(|e| e.to_string())?;
            let mut partitions = report.items.iter();
            let found = partitions.find(|report| {
                let mut sides: Vec<_> = report.sides.iter().map(names).collect();
                sides.sort();
                let mut halves = vec![half(0, 1), half(2, 3)];
                halves.sort();
                sides == halves && report.ended_at_ms.is_some()
            });
            let Some(found) = found else {
                return Err(format!("{report:?}"));
            };
            let doubled: u32 = found.sides.iter().map(|side| side.duplicated).sum();
            let both: u64 = found.sides.iter().map(|side| side.duplicate_ms).sum();
            let accepted = |job: &String| found.sides.iter().any(|side| side.jobs.contains(job));
            let replaced = found.sides.iter().any(|side| side.replaced > 0);
            if doubled > 0 && both > 0 && replaced && finished.iter().all(accepted) {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        };
        until("both sides are reported", SOON, of_halves).await;
    }
    let page = world.cli(3, &["partitions"]).await.ok();
    assert!(
        page.contains("could not reach") && page.contains("(longest running)"),
        "{page}"
    );
}

#[tokio::test]
async fn tasks_keep_running_through_a_short_partition() {
    let Some(wires) = wires(3) else { return };
    let world = World::on(&wires, 3).await;
    let tracked = TrackedJob::run(&world, 0, 9).await;
    let name = &world.member(1).name;
    wires.disconnect(1).unwrap();
    world
        .node_when(0, name, SOON, |node| node.state != NodeState::Alive)
        .await;
    wires.reconnect(1).unwrap();
    world.formed(3).await;
    for index in 0..tracked.count() {
        tracked.go(index);
    }
    for at in 0..3 {
        all_succeeded_once(&world.over(at, tracked.id()).await, tracked.count());
    }
    // On a busy machine the partition may have lasted long enough for the node to be marked dead.
    let output = world.cli(0, &["events", "--json"]).await.ok();
    if !output.contains("node-dead") {
        assert!((0..tracked.count()).all(|index| tracked.never_restarted(index)));
    }
    world.end().await;
}
