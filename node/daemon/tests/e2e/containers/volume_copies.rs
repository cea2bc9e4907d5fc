//! Volume copies between nodes that each have their own container runtime, and the permanent loss of a node.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use starling_api::{JobDetail, JobRequest, RestartPolicy, TaskState};

use super::private_runtime::PrivateRuntime;
use crate::world::{SOON, World, until};

/// The job's copy interval. A copy is at most this old, plus the time needed to make it.
const COPY_INTERVAL: Duration = Duration::from_secs(2);
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// Appends the time to a file ten times a second.
const DATABASE: &str =
    "echo started >>/data/starts; while :; do date +%s >>/data/log; sleep 0.1; done";

fn seconds() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap().as_secs()
}

/// The path of a file in a runtime's volume `db`.
fn data(runtime: &PrivateRuntime, name: &str) -> PathBuf {
    runtime.path("data/volumes/db/_data").join(name)
}

#[tokio::test]
async fn a_database_runs_elsewhere_with_its_copy_when_its_node_is_lost() {
    let (Some(one), Some(other)) = (
        PrivateRuntime::with(&[]).await,
        PrivateRuntime::with(&[]).await,
    ) else {
        return;
    };
    let mut runtimes = [one, other];
    let mut world = World::with(1, &["--no-containers"]).await;
    for runtime in &runtimes {
        world.fleet.set_flags(&["--docker-host", &runtime.socket()]);
        world.fleet.add().await.unwrap();
    }
    world.formed(3).await;
    let database = JobRequest {
        name: Some("db".to_owned()),
        restart: Some(RestartPolicy::Always),
        volumes: vec![
            "db:/data:copies=1,every=2s,lost_after=3s,before=echo yes >/data/ready".into(),
        ],
        ..PrivateRuntime::job(DATABASE)
    };
    world.client(0).submit(&database).await.unwrap();
    let runs = |job: &JobDetail| job.summary.running == 1;
    let placed = world.job_when(0, "db", runs).await;
    let home = placed.tasks[0].node.clone().unwrap();
    let at = usize::from(home.name.as_bytes()[5] - b'0');
    let successor = 3 - at;
    let begun = seconds();
    until("the volume was copied several times", SOON, async || {
        let volume = world.client(0).volume("db").await.unwrap();
        let copy = volume.copies.first().ok_or_else(|| format!("{volume:?}"))?;
        let is_late = copy.taken_at_ms / 1000 > begun + 4;
        is_late.then_some(()).ok_or_else(|| format!("{copy:?}"))
    })
    .await;
    let shown = world.cli(0, &["volume", "inspect", "db"]).await.ok();
    assert!(shown.contains(&format!("on node-{successor}")), "{shown}");
    let lost = seconds();
    world.fleet.kill(at, true);
    until(
        "the container is killed without its daemon",
        SOON,
        async || {
            let running = runtimes[at - 1].docker(&["ps", "--quiet"])?;
            running.trim().is_empty().then_some(()).ok_or(running)
        },
    )
    .await;
    runtimes[at - 1].end(Signal::KILL);
    let moved = |job: &JobDetail| {
        let task = &job.tasks[0];
        let host = task
            .node
            .as_ref()
            .filter(|_| task.state == TaskState::Running);
        host.is_some_and(|node| *node != home)
    };
    world.job_when(0, "db", moved).await;
    let there = &runtimes[successor - 1];
    let read = |name: &str| std::fs::read_to_string(data(there, name)).unwrap();
    until("the task has restarted", SOON, async || {
        let starts = read("starts");
        (starts.lines().count() == 2).then_some(()).ok_or(starts)
    })
    .await;
    assert_eq!(read("ready"), "yes\n");
    let log = read("log");
    let written: Vec<u64> = log.lines().filter_map(|line| line.parse().ok()).collect();
    assert!(written[0] <= begun + 2, "the first writes are missing");
    let last = written
        .iter()
        .filter(|second| **second <= lost)
        .max()
        .unwrap();
    assert!(
        lost - last <= (COPY_INTERVAL + COPY_TIMEOUT).as_secs(),
        "{last} of {lost}"
    );
    let events = world.cli(0, &["events", "--since", "1h"]).await.ok();
    let expected = format!("volume db moved to node-{successor}: {} is lost", home.name);
    assert!(
        events.contains(&expected) && events.contains(" old"),
        "{events}"
    );
    let why = world.cli(0, &["why", "db.0"]).await.ok();
    assert!(why.contains("from a copy made"), "{why}");
    world.cli(0, &["stop", "db"]).await.ok();
    world.over(0, "db").await;
    there.is_empty().await;
    world.end().await;
}

#[tokio::test]
async fn a_removed_volume_is_restored_and_a_former_home_renames_its_own() {
    let (Some(one), Some(other)) = (
        PrivateRuntime::with(&[]).await,
        PrivateRuntime::with(&[]).await,
    ) else {
        return;
    };
    let runtimes = [one, other];
    let mut world = World::with(1, &["--no-containers"]).await;
    for runtime in &runtimes {
        world.fleet.set_flags(&["--docker-host", &runtime.socket()]);
        world.fleet.add().await.unwrap();
    }
    world.formed(3).await;
    // Appends a line, and returns the index of the home once the final copy is made.
    let append = async |name: &str| {
        let job = JobRequest {
            name: Some(name.to_owned()),
            volumes: vec!["db:/data:every=1h".into()],
            ..PrivateRuntime::job(&format!("echo {name} >>/data/log"))
        };
        world.client(0).submit(&job).await.unwrap();
        world.over(0, name).await;
        until("the final copy is made", SOON, async || {
            let list = world.client(0).volume_status().await.unwrap();
            let volume = list.items.iter().find(|volume| volume.up_to_date);
            let at = volume.map(|volume| usize::from(volume.node.name.as_bytes()[5] - b'1'));
            at.ok_or_else(|| format!("{list:?}"))
        })
        .await
    };
    let at = append("first").await;
    let home = &runtimes[at];
    until("the volume is removed", SOON, async || {
        home.docker(&["volume", "rm", "db"])
    })
    .await;
    append("second").await;
    let log = |path: PathBuf| std::fs::read_to_string(path).map_err(|error| error.to_string());
    assert_eq!(log(data(home, "log")).unwrap(), "first\nsecond\n");

    let next = format!("node-{}", 2 - at);
    world
        .cli(0, &["volume", "copy", "db", &next, "--move"])
        .await
        .ok();
    until("the old data is set aside", SOON, async || {
        let is_left = data(home, "log").exists();
        (!is_left)
            .then_some(())
            .ok_or_else(|| "the old volume is not renamed yet".to_owned())
    })
    .await;
    let leftover = home.path("data/volumes/db.before-3/_data/log");
    assert_eq!(log(leftover.clone()).unwrap(), "first\nsecond\n");
    world
        .cli(0, &["volume", "rm", "db", "--leftovers", "-y"])
        .await
        .ok();
    assert!(!leftover.exists() && data(&runtimes[1 - at], "log").exists());
    let again = world
        .cli(0, &["volume", "rm", "db", "--leftovers", "-y"])
        .await;
    assert!(again.ok().contains("nothing was deleted"));
    world.end().await;
}
