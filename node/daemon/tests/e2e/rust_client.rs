//! `starling::client` and its examples.

use std::time::Duration;

use starling::client::{self, JobDefinition};
use starling_testing::built_beside;
use tokio::process::Command;

use crate::needs::{Part, need};
use crate::world::{EXE, World, finish, start};

/// Runs an example against a new cluster, and returns its output.
async fn example(name: &str, args: &[&str]) -> Option<String> {
    let mut command = Command::new(built_beside(EXE, &format!("examples/{name}"))?);
    let world = World::with(3, &["--label", "chaos=yes"]).await;
    command
        .args(args)
        .env_clear()
        .env("STARLING_DATA_DIR", &world.member(0).dir);
    let output = finish(start(&mut command)).await.ok();
    world.end().await;
    Some(output)
}

#[tokio::test]
async fn the_submit_example_prints_the_output_of_each_task() {
    let Some(output) = example("submit", &[]).await else {
        return;
    };
    for index in 0..3 {
        assert!(
            output.contains(&format!("hello from task {index}\n")),
            "{output}"
        );
    }
    assert!(output.ends_with("3 tasks succeeded\n"), "{output}");
}

#[tokio::test]
async fn the_events_example_follows_a_job_to_its_end() {
    let Some(output) = example("events", &[]).await else {
        return;
    };
    assert!(output.starts_with("job-submitted: "), "{output}");
    assert!(output.contains("\njob-finished: "), "{output}");
}

#[tokio::test]
async fn the_partition_example_runs_a_job_without_the_isolated_node() {
    need(Part::FastFailureDetection);
    let Some(output) = example("partition", &["node-2"]).await else {
        return;
    };
    assert_eq!(
        output,
        "node-2 is unreachable\n4 tasks succeeded without it\nnode-2 is back\n"
    );
}

#[tokio::test]
async fn waiting_outlasts_a_restart_of_the_daemon_but_fails_for_an_unknown_job() {
    let mut world = World::of(1).await;
    let client = world.client(0);
    client::wait(&client, "unknown").await.unwrap_err();
    let job = JobDefinition::process(["sleep", "1000"]);
    let id = job.submit(&client).await.unwrap().job;
    let mut waiting = Box::pin(client::wait(&client, &id));
    // It is longer than the interval between two requests.
    let polling = Duration::from_millis(1_500);
    tokio::time::timeout(polling, &mut waiting)
        .await
        .unwrap_err();
    world.fleet.hang_up(0).await.unwrap();
    tokio::time::timeout(polling, &mut waiting)
        .await
        .unwrap_err();
    world.boot(0).await;
    client.stop_job(&id).await.unwrap();
    assert_eq!(waiting.await.unwrap().summary.stopped, 1);
    world.end().await;
}
