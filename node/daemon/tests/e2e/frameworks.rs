//! Retries, pools and offers through a node that does not act for the job.

use starling_api::{
    Client, DeclineRequest, JobRequest, JobState, LaunchRequest, OfferQuery, TaskOffer, TaskState,
    codes,
};
use starling_content::pack_bytes;

use crate::world::World;

#[tokio::test]
async fn retry_runs_only_failed_tasks_and_scale_removes_the_chosen_worker() {
    let world = World::of(2).await;
    // Odd tasks fail on their first run.
    let script = "echo >> $0/run$STARLING_INDEX; [ $((STARLING_INDEX % 2)) = 0 ] || [ $(wc -l < $0/run$STARLING_INDEX) = 2 ]";
    let shared = crate::world::temp_dir();
    let anyone = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(shared.path(), anyone).unwrap();
    let dir = shared.path().to_str().unwrap();
    let run = [
        "run", "--name", "odd", "--count", "4", "--", "sh", "-c", script, dir,
    ];
    world.cli(0, &run).await.ok();
    let report = world.cli(1, &["wait", "odd"]).await.fails(1);
    assert!(report.contains("2 succeeded, 2 failed"), "{report}");
    let error = world.cli(1, &["restart", "odd"]).await.fails(1);
    assert!(error.contains("`starling retry odd`"), "{error}");
    let job = world.cli(1, &["retry", "odd", "--wait", "--json"]).await;
    assert_eq!(job.json()["succeeded"], 4);
    let runs = |index| std::fs::read(format!("{dir}/run{index}")).unwrap().len();
    assert_eq!([0, 1, 2, 3].map(runs), [1, 2, 1, 2]);
    let output = world.cli(1, &["retry", "odd"]).await.ok();
    assert!(output.contains("nothing to retry"), "{output}");

    let pool = r#"{"name": "pool", "count": 0, "restart": "always", "keep_alive": "1h", "command": ["sleep", "1000"]}"#;
    let pool: JobRequest = serde_json::from_str(pool).unwrap();
    world.client(0).submit(&pool).await.unwrap();
    world.cli(1, &["scale", "pool", "3"]).await.ok();
    world
        .job_when(1, "pool", |job| job.summary.running == 3)
        .await;
    let renewed = world.client(1).renew_job("pool").await.unwrap();
    assert_eq!(renewed.keep_alive_ms, 3_600_000);
    world
        .cli(1, &["scale", "pool", "2", "--remove", "0"])
        .await
        .ok();
    let job = world
        .job_when(1, "pool", |job| job.summary.running == 2)
        .await;
    let running = job
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Running);
    assert_eq!(running.map(|task| task.index).collect::<Vec<_>>(), [1, 2]);
    assert!(job.tasks[1].address.is_some());
    let error = world
        .cli(1, &["wait", "odd", "pool", "--timeout", "1ms"])
        .await;
    assert!(error.fails(124).contains("timed out waiting for job pool"));
    world.end().await;
}

async fn next_offer(client: &Client, job: &str) -> TaskOffer {
    let found = client.offers(job, &OfferQuery::new(20_000, vec![])).await;
    found.unwrap().offers.pop().expect("an offer")
}

#[tokio::test]
async fn a_framework_declines_one_node_and_launches_its_file_on_the_other() {
    let world = World::of(2).await;
    let request = serde_json::from_str(r#"{"count": 0, "offers": true}"#).unwrap();
    let job = world.client(0).submit(&request).await.unwrap().job;
    let client = world.client(1);
    let idle = client.offers(&job, &OfferQuery::default()).await.unwrap();
    assert!(idle.offers.is_empty() && idle.state == JobState::Active);

    let (first, scaled) = tokio::join!(next_offer(&client, &job), client.scale_job(&job, 1));
    scaled.unwrap();
    assert_eq!(first.labels["name"], first.node.name);
    let shown = client.job_with_task(&job, first.index).await.unwrap();
    assert!(shown.tasks[0].offered, "{shown:?}");
    let decline = DeclineRequest {
        avoid: Some("1h".to_owned().into()),
        epoch: Some(first.epoch),
    };
    client.decline_task(&first.task, &decline).await.unwrap();
    let second = next_offer(&client, &job).await;
    assert_ne!(second.node, first.node);

    let script = pack_bytes(b"exit $CODE".to_vec());
    let launch = serde_json::json!({
        "command": ["sh", "script"],
        "env": {"CODE": "7"},
        "files": [{"hash": script.name().to_string(), "size": script.list.size(), "dest": "script"}],
    });
    let mut launch: LaunchRequest = serde_json::from_value(launch).unwrap();
    let refusal = async |task: &str, launch: &LaunchRequest| {
        let error = client.launch_task(task, launch).await.unwrap_err();
        error.api().unwrap().code.clone()
    };
    assert_eq!(refusal(&second.task, &launch).await, codes::INVALID);
    let (name, chunk) = (
        script.name().to_string(),
        script.list.chunks[0].hash.to_string(),
    );
    client
        .offer_content(&name, script.list.to_bytes())
        .await
        .unwrap();
    client
        .send_chunk(&chunk, script.chunk(0).unwrap())
        .await
        .unwrap();
    client
        .offer_content(&name, script.list.to_bytes())
        .await
        .unwrap();
    launch.epoch = Some(first.epoch);
    assert_eq!(refusal(&first.task, &launch).await, codes::GONE);
    // The second offer may have expired on a slow machine.
    let offer = next_offer(&client, &job).await;
    launch.epoch = Some(offer.epoch);
    client.launch_task(&offer.task, &launch).await.unwrap();
    let query = OfferQuery::new(20_000, vec![offer.index]);
    let finished = client.offers(&job, &query).await.unwrap().finished;
    assert_eq!(finished[0].exit_code, Some(7), "{finished:?}");
    assert_eq!(finished[0].node.as_ref(), Some(&second.node));
    client.stop_job(&job).await.unwrap();
    let stopped = world.over(1, &job).await;
    assert_eq!((stopped.tasks.len(), stopped.summary.stopped), (1, 0));
    world.cli(1, &["logs", "-f", &job]).await.ok();
    world.end().await;
}
