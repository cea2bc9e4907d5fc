//! Priorities, quotas, services on each node and rebalancing, through the command line.

use starling_api::{JobDetail, JobRequest};

use crate::ingress::reboots::{is_complete_without, load};
use crate::ingress::{listeners, service};
use crate::partitions::wires;
use crate::world::{SOON, World, until};

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Waits until a command's output contains `part`. Runs of spaces count as one.
pub(crate) async fn prints(world: &World, at: usize, line: &str, part: &str) {
    until(part, SOON, async || {
        let output = world.cli(at, &words(line)).await.out;
        let text = output.split_whitespace().collect::<Vec<_>>().join(" ");
        text.contains(part).then_some(()).ok_or(output)
    })
    .await;
}

async fn running(world: &World, job: &str, tasks: u32) -> JobDetail {
    world
        .job_when(0, job, |job| job.summary.running == tasks)
        .await
}

#[tokio::test]
async fn a_service_preempts_a_batch_task_which_runs_again_later() {
    let world = World::with(1, &["--resource", "licence=only"]).await;
    // The task outlasts SIGTERM until its directory has a file, so the test can observe the hold.
    let script = "trap 'until [ -e release ]; do sleep 0.1; done; exit 1' TERM; pwd; while :; do sleep 0.1; done";
    let flags = words("--name batch --resource licence=1 --grace 1m -- sh -c");
    let batch = world.submit(0, &[&flags[..], &[script]].concat()).await;
    prints(&world, 0, "logs batch", "/").await;
    prints(&world, 0, "why batch", "items licence only").await;
    let directory = world.cli(0, &["logs", "batch"]).await.ok();

    let web = "--name web --restart always --resource licence=1 -- sleep 600";
    let web = world.submit(0, &words(web)).await;
    prints(&world, 0, "events --json", "task-preempted").await;
    world
        .submit(0, &words("--name next --resource licence=1 -- true"))
        .await;
    prints(&world, 0, "why next", "holds for web (service) on node-0").await;
    std::fs::write(format!("{}/release", directory.trim()), "").unwrap();
    running(&world, &web, 1).await;
    prints(&world, 0, "why batch", "preempted").await;
    let metrics = world.client(0).metrics().await.unwrap();
    assert!(
        metrics.contains("starling_preemptions_total{reason=\"priority\"} 1"),
        "{metrics}"
    );

    world.cli(0, &["stop", "web"]).await.ok();
    assert_eq!(running(&world, &batch, 1).await.summary.failed, 0);
}

#[tokio::test]
async fn a_quota_limits_a_project_on_all_nodes() {
    let world = World::of(2).await;
    world
        .cli(0, &words("project set lab --weight 2 --quota gpu=0"))
        .await
        .ok();
    let manifest = world.root().join("quota.yaml");
    let text = "apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: q, namespace: lab}\nspec: {hard: {cpu: 20m}}\n";
    std::fs::write(&manifest, text).unwrap();
    let file = async |command| {
        world
            .cli(0, &[command, "-f", manifest.to_str().unwrap()])
            .await
    };
    assert!(
        file("plan")
            .await
            .out
            .contains("~ quota of project lab: cpu=0.02 (was gpu=0)")
    );
    file("apply").await.ok();
    file("plan").await.ok();
    prints(&world, 1, "projects", "lab 2 cpu=0.02").await;

    let error = world
        .cli(1, &words("run --project lab --cpu 30m -- true"))
        .await
        .fails(1);
    assert!(error.contains("quota"), "{error}");
    let job = "--project lab --name sum --count 3 --request cpu=10m -- sleep 600";
    let job = world.submit(1, &words(job)).await;
    running(&world, &job, 2).await;
    prints(&world, 0, "why sum.2", "quota").await;
    let lab = &world.cli(0, &["projects", "--json"]).await.json()["items"][0];
    assert_eq!(
        (lab["usage"]["cpu"].as_u64(), lab["waiting"].as_u64()),
        (Some(20), Some(1))
    );
    world
        .cli(0, &words("project set lab --no-quota"))
        .await
        .ok();
    running(&world, &job, 3).await;
    world.end().await;
}

#[tokio::test]
async fn a_service_on_each_node_follows_the_members_and_stays_unchanged() {
    let mut world = World::of(2).await;
    let path = world.root().join("agent.toml");
    let text = "[[job]]\nproject = 'all'\nname = 'agent'\ncommand = ['sleep', '600']\nrestart = 'always'\n\
                on = 'each-node'\nupdate = { watch = '1ms' }\n";
    std::fs::write(&path, text).unwrap();
    let path = path.to_str().unwrap();
    world.cli(0, &["apply", "-f", path]).await.ok();
    running(&world, "agent", 2).await;
    world.fleet.add().await.unwrap();
    running(&world, "agent", 3).await;
    world.cli(2, &["plan", "-f", path]).await.ok();

    world.cli(1, &["restart", "agent"]).await.ok();
    let tasks = running(&world, "agent", 3).await.tasks;
    let mut nodes: Vec<_> = tasks
        .iter()
        .flat_map(|task| &task.node)
        .map(|node| node.label())
        .collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["node-0", "node-1", "node-2"]);

    world.fleet.leave(2).await.unwrap();
    world
        .job_when(0, "agent", |job| job.summary.count == 2)
        .await;
    world.cli(1, &["plan", "-f", path]).await.ok();
    world.cli(1, &["scale", "agent", "5"]).await.fails(1);
}

#[tokio::test]
async fn rebalancing_moves_a_replica_to_a_new_zone_and_fails_no_request() {
    let Some(wires) = wires(4) else { return };
    let flags = words(
        "--ingress --ingress-http=127.0.0.1:0 --ingress-https=127.0.0.1:0 --acme=off --label=zone=attic",
    );
    let mut world = World::on_with(&wires, 3, &flags).await;
    let mut web = JobRequest {
        count: 2,
        constraints: vec!["name!=node-0".into()],
        ..service("web", 0, &["app.example.com"])
    };
    web.update.get_or_insert_default().watch = Some("500ms".into());
    world.client(1).submit(&web).await.unwrap();
    world
        .job_when(0, "web", |job| is_complete_without(job, "node-0"))
        .await;
    prints(&world, 0, "services", "node-1").await;
    prints(&world, 0, "services", "node-2").await;
    let (requesting, requests) = load(wires.file(0), listeners(&world, 0).await.0);

    let configuration = crate::needs::configuration(world.root());
    world
        .fleet
        .set_flags(&["--config", &configuration, "--label=zone=cellar"]);
    world.fleet.add().await.unwrap();
    world.formed(4).await;
    world.cli(0, &["rebalance"]).await.ok();
    let moved = world.client(0).job("web").await.unwrap();
    assert!(
        moved
            .tasks
            .iter()
            .flat_map(|task| &task.node)
            .any(|node| node.name == "node-3"),
        "{moved:?}"
    );

    drop(requesting);
    let results = requests.join().unwrap();
    assert!(
        !results.is_empty() && results.iter().all(Result::is_ok),
        "{results:?}"
    );
}
