//! Daemons that are killed and restarted: their tasks keep running, and no acknowledged job is lost.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use starling_api::{JobRequest, TaskState};

use crate::world::{SOON, World, all_succeeded_once, lives, shell, until, until_true};

/// A script that records its process ID at each start, then waits for the file `go`.
fn gated_script(directory: &std::path::Path) -> String {
    let directory = directory.display();
    format!(
        "echo $$ >> {directory}/started.$STARLING_INDEX; \
         until [ -e {directory}/go ]; do sleep 0.05; done; echo done; exit 7"
    )
}

async fn started(directory: &std::path::Path, index: u32) -> Vec<u32> {
    let file = directory.join(format!("started.{index}"));
    until("the task records its start", SOON, async || {
        let text = std::fs::read_to_string(&file).map_err(|error| error.to_string())?;
        let pids: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
        if pids.is_empty() { Err(text) } else { Ok(pids) }
    })
    .await
}

async fn tasks_outlive_daemons(world: &mut World, at_once: bool) {
    let killed: Vec<usize> = (0..world.fleet.members.len()).collect();
    let state_dir = world.root().to_owned();
    let count = 4;
    // On a busy machine, the first daemon marks the others dead before they have started.
    let request = JobRequest {
        replace_after: Some("5m".into()),
        ..shell(count, &gated_script(&state_dir))
    };
    let job = world.client(0).submit(&request).await.unwrap().job;
    let before = world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.state == TaskState::Running)
        })
        .await;
    let mut pids = Vec::new();
    for index in 0..count {
        pids.push(started(&state_dir, index).await);
    }
    for at in &killed {
        world.keep_address(*at).await;
        if !at_once {
            world.noted(*at).await;
        }
    }
    world.fleet.kill_all(true);
    for pid in pids.iter().flatten() {
        assert!(lives(*pid));
    }
    for at in &killed {
        world.boot(*at).await;
    }
    world.formed(world.fleet.members.len()).await;
    let after = world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.state == TaskState::Running)
        })
        .await;
    for (before, after) in before.tasks.iter().zip(&after.tasks) {
        assert_eq!((&before.node, before.moves), (&after.node, after.moves));
    }
    for (index, pids) in (0..).zip(&pids) {
        assert!(lives(pids[0]));
        assert_eq!(
            &started(&state_dir, index).await,
            pids,
            "the task was restarted"
        );
    }
    std::fs::write(state_dir.join("go"), "").unwrap();
    let finished = world.over(0, &job).await;
    for task in &finished.tasks {
        assert_eq!((task.state, task.exit_code), (TaskState::Failed, Some(7)));
        assert_eq!(started(&state_dir, task.index).await.len(), 1);
        let output = world.cli(0, &["logs", &task.id]).await.ok();
        assert_eq!(output, "done\n");
    }
}

#[tokio::test]
async fn a_restarted_daemon_finds_its_running_tasks() {
    let mut world = World::of(1).await;
    tasks_outlive_daemons(&mut world, false).await;
    world.end().await;
}

#[tokio::test]
async fn all_restarted_daemons_of_a_cluster_find_their_tasks() {
    let mut world = World::of(3).await;
    world.has_address_book(2).await;
    tasks_outlive_daemons(&mut world, false).await;
    world.end().await;
}

#[tokio::test]
async fn a_daemon_killed_right_after_starting_tasks_finds_them() {
    let mut world = World::of(1).await;
    tasks_outlive_daemons(&mut world, true).await;
    world.end().await;
}

#[tokio::test]
async fn a_daemon_stopped_for_an_upgrade_leaves_its_tasks_running() {
    let mut world = World::of(1).await;
    let state_dir = world.root().to_owned();
    let request = shell(2, &gated_script(&state_dir));
    let job = world.client(0).submit(&request).await.unwrap().job;
    let pids = [started(&state_dir, 0).await, started(&state_dir, 1).await].concat();
    let status = world.fleet.hang_up(0).await.unwrap();
    assert!(status.success(), "{status}");
    assert!(pids.iter().all(|pid| lives(*pid)));
    world.boot(0).await;
    std::fs::write(state_dir.join("go"), "").unwrap();
    let finished = world.over(0, &job).await;
    for task in &finished.tasks {
        assert_eq!((task.exit_code, task.attempts, task.moves), (Some(7), 1, 0));
        assert_eq!(started(&state_dir, task.index).await.len(), 1);
    }
    world.end().await;
}

#[tokio::test]
async fn a_task_that_exited_while_the_daemon_was_down_is_reported() {
    let mut world = World::of(1).await;
    let state_dir = world.root().to_owned();
    let job = world
        .client(0)
        .submit(&shell(1, &gated_script(&state_dir)))
        .await
        .unwrap()
        .job;
    let pids = started(&state_dir, 0).await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    std::fs::write(state_dir.join("go"), "").unwrap();
    until_true("the task exits", SOON, || !lives(pids[0])).await;
    world.boot(0).await;
    let finished = world.over(0, &job).await;
    assert_eq!(
        (finished.tasks[0].exit_code, finished.tasks[0].attempts),
        (Some(7), 1)
    );
    world.end().await;
}

#[tokio::test]
async fn every_acknowledged_job_survives_kills_in_a_loop() {
    const ROUNDS: usize = 10;
    let mut world = World::of(1).await;
    let client = world.client(0);
    let (acknowledged, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let submitting = async {
        let mut jobs = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            match client.submit(&JobRequest::new(["true"])).await {
                Ok(submitted) => {
                    jobs.push(submitted.job);
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                // The daemon is down, or died before it acknowledged the job.
                Err(_) => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
        jobs
    };
    let killing = async {
        for round in 0..ROUNDS {
            // Kill the daemon at a different point each round.
            let enough = acknowledged.load(Ordering::Relaxed) + 1 + round * 3;
            until_true("jobs are acknowledged", SOON, || {
                acknowledged.load(Ordering::Relaxed) >= enough
            })
            .await;
            // Sometimes its tasks die as well.
            world.fleet.kill(0, round % 3 != 2);
            world.boot(0).await;
        }
        stop.store(true, Ordering::Relaxed);
    };
    let (jobs, ()) = tokio::join!(submitting, killing);
    assert!(jobs.len() > ROUNDS * 10, "{} jobs only", jobs.len());
    for job in &jobs {
        let finished = world.over(0, job).await;
        assert_eq!(finished.summary.over(), 1, "{finished:?}");
        if finished.summary.succeeded == 0 {
            // Only a task that died with its machine may have failed.
            assert!(finished.tasks[0].exit_code.is_none(), "{finished:?}");
        }
    }
    // No job is listed twice.
    let known = client.jobs().await.unwrap().items;
    let mut ids: Vec<&str> = known.iter().map(|job| job.id.as_str()).collect();
    ids.sort_unstable();
    let all = ids.len();
    ids.dedup();
    assert_eq!(ids.len(), all);
    world.end().await;
}

#[tokio::test]
async fn a_finished_job_stays_finished_after_a_kill() {
    let mut world = World::of(1).await;
    let job = world.submit(0, &["--count", "20", "--", "true"]).await;
    let before = world.over(0, &job).await;
    all_succeeded_once(&before, 20);
    world.fleet.kill(0, false);
    world.boot(0).await;
    let after = world.over(0, &job).await;
    all_succeeded_once(&after, 20);
    world.end().await;
}
