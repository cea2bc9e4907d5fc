//! Rolling updates of services.

use std::time::Duration;

use starling_api::{HealthRequest, JobRequest, JobState, JobSummary, RestartPolicy, UpdateState};

use crate::world::{World, until};

/// A service of three tasks, each of which is ready a moment after its start.
fn service(seconds: u32, check: &str) -> String {
    format!(
        "[[job]]
name = 'web'
count = 3
cpu = 0.01
restart = 'always'
grace = '1s'
command = ['sh', '-c', 'sleep 0.2; touch up; exec sleep {seconds}']
ready = {{ command = ['test', '-e', '{check}'], every = '100ms' }}
update = {{ watch = '200ms', within = '6s' }}
"
    )
}

/// The jobs that have running tasks.
async fn running(world: &World) -> Vec<JobSummary> {
    let jobs = world.client(1).jobs().await.unwrap().items;
    jobs.into_iter().filter(|job| job.running > 0).collect()
}

#[tokio::test]
async fn a_service_is_updated_scaled_and_rolled_back() {
    let world = World::of(3).await;
    let file = world.root().join("web.toml");
    let args = ["apply", "-f", file.to_str().unwrap()];
    let apply = async |at: usize, text: String| {
        std::fs::write(&file, text).unwrap();
        world.cli(at, &args).await
    };
    let id = |output: &str| output.split("  ").next().unwrap().to_owned();
    let first = id(&apply(0, service(1_000, "up")).await.ok());
    world
        .job_when(2, &first, |job| job.summary.running == 3)
        .await;

    // Apply through a node other than the acting owner.
    let output = apply(2, service(2_000, "up")).await;
    assert!(
        output.err.contains("updating web: 1 of 3 new tasks ready"),
        "{output:?}"
    );
    let second = id(&output.ok());
    let there = running(&world).await;
    assert!(there.len() == 1 && there[0].id == second, "{there:?}");
    let update = there[0].update.as_ref().unwrap();
    assert_eq!(
        (&update.replaces, update.state),
        (&first, UpdateState::Complete)
    );

    // A version that never becomes ready is rolled back automatically, without restarting the previous version's tasks.
    let error = apply(1, service(3_000, "never")).await.fails(1);
    let expected = format!(
        "was rolled back, and {second} keeps running: no further task became ready in time"
    );
    assert!(error.contains(&expected), "{error}");
    assert!(error.contains("(last result: exit status: 1)"), "{error}");
    let back = world
        .job_when(0, &second, |job| job.summary.running == 3)
        .await;
    assert_eq!(back.summary.retries, 0, "{back:?}");

    world.cli(0, &["scale", "web", "5"]).await.ok();
    let more = world
        .job_when(0, &second, |job| job.summary.running == 5)
        .await;
    assert!(
        more.tasks[..3].iter().all(|task| task.moves == 0),
        "{more:?}"
    );
    // Applying the file restores the count of three.
    apply(2, service(2_000, "up")).await.ok();
    world
        .job_when(0, &second, |job| job.summary.running == 3)
        .await;

    let third = world.cli(2, &["rollback", "web"]).await.ok();
    let spec = world.client(0).job(third.trim()).await.unwrap().spec;
    assert!(spec.command[2].ends_with("sleep 1000"), "{spec:?}");
    world.cli(1, &["stop", "web"]).await.ok();
    until("no task is running", Duration::from_secs(20), async || {
        let there = running(&world).await;
        there
            .is_empty()
            .then_some(())
            .ok_or_else(|| format!("{there:?}"))
    })
    .await;
    let jobs = world.client(0).jobs().await.unwrap().items;
    assert!(
        jobs.iter().all(|job| job.state == JobState::Stopped),
        "{jobs:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn a_failed_update_shows_its_output_and_its_outage() {
    let world = World::of(1).await;
    let file = world.root().join("web.toml");
    let apply = async |script: &str| {
        let text = format!(
            "project = 'shop'\n[[job]]\nname = 'web'\nrestart = 'always'\ncommand = ['sh', '-c', '{script}']\n\
             update = {{ order = 'stop-first', watch = '3s' }}"
        );
        std::fs::write(&file, text).unwrap();
        world.cli(0, &["apply", "-f", file.to_str().unwrap()]).await
    };
    apply("exec sleep 1000").await.ok();
    let error = apply("echo no such host $((6 * 7)) >&2; exit 1")
        .await
        .fails(1);
    assert!(
        error.contains("starts again after an outage") && error.contains("| no such host 42"),
        "{error}"
    );
    let failed = error
        .split("see `starling logs ")
        .nth(1)
        .unwrap()
        .split('`')
        .next()
        .unwrap();
    let logs = world.cli(0, &["logs", failed]).await;
    assert!(logs.err.contains("no such host 42"), "{logs:?}");
    world.end().await;
}

#[tokio::test]
async fn a_process_that_fails_its_health_check_is_restarted() {
    let world = World::of(2).await;
    // The check passes for one second, then fails.
    let script = "touch up; sleep 1; rm up; exec sleep 1000";
    let job = JobRequest {
        restart: Some(RestartPolicy::Always),
        health: Some(HealthRequest {
            test: ["CMD-SHELL", "test -e up"].map(str::to_owned).to_vec(),
            interval: Some("100ms".into()),
            retries: Some(2),
            ..HealthRequest::default()
        }),
        ..JobRequest::new(["sh", "-c", script])
    };
    let id = world.client(0).submit(&job).await.unwrap().job;
    let again = world
        .job_when(1, &id, |job| job.tasks[0].attempts > 1)
        .await;
    assert!(again.summary.failed == 0, "{again:?}");
    let events = world.cli(1, &["events", "--job", &id]).await.ok();
    assert!(events.contains("unhealthy: exit status: 1"), "{events}");
    world.cli(0, &["stop", &id]).await.ok();
    world.over(1, &id).await;
    world.end().await;
}

#[tokio::test]
async fn rollback_skips_restarts_and_apply_fails_while_an_update_is_paused() {
    let world = World::of(1).await;
    let file = world.root().join("web.toml");
    let path = file.to_str().unwrap();
    let apply = async |text: String| {
        std::fs::write(&file, text.replace("count = 3", "count = 1")).unwrap();
        world.cli(0, &["apply", "-f", path]).await
    };
    let patient = |seconds, check| service(seconds, check).replace("'6s'", "'10m'");
    apply(patient(1_000, "up")).await.ok();
    apply(patient(2_000, "up")).await.ok();
    world.cli(0, &["restart", "web"]).await.ok();
    let restored = world.cli(0, &["rollback", "web"]).await.ok();
    let spec = world.client(0).job(restored.trim()).await.unwrap().spec;
    assert!(spec.command[2].ends_with("sleep 1000"), "{spec:?}");

    let broken = service(3_000, "never").replace("'6s'", "'500ms', on_failure = 'pause'");
    for _ in 0..2 {
        let error = apply(broken.clone()).await.fails(1);
        assert!(error.contains("starling rollback"), "{error}");
    }
    world.cli(0, &["stop", "web"]).await.ok();
    world.over(0, restored.trim()).await;
    world.end().await;
}
