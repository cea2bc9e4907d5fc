//! Starting stopped jobs, scaling to zero, restarting one replica, and retiring nodes.

use rustix::process::Signal;
use starling_api::{JobDetail, NodeState, VerdictView};

use crate::world::{SOON, World, finish, starling, start, until, until_true};

const FILE: &str = "project = 'home'
[[job]]
name = 'web'
count = 2
cpu = 0.01
restart = 'always'
files = ['serve.sh']
command = ['sh', 'serve.sh']
update = { watch = '100ms' }
[[job]]
name = 'backup'
schedule = '0 3 * * *'
command = ['true']
";

async fn apply(world: &World) {
    let file = world.root().join("home.toml");
    std::fs::write(world.root().join("serve.sh"), "exec sleep 1000").unwrap();
    std::fs::write(&file, FILE).unwrap();
    world
        .cli(0, &["apply", "-f", file.to_str().unwrap()])
        .await
        .ok();
}

async fn web_has(world: &World, count: u32) -> JobDetail {
    let has = |job: &JobDetail| (job.summary.count, job.summary.running) == (count, count);
    world.job_when(1, "web", has).await
}

#[tokio::test]
async fn a_stopped_project_starts_again_once() {
    let world = World::of(2).await;
    apply(&world).await;
    let error = world.cli(1, &["start", "web"]).await.fails(1);
    assert!(error.contains("job home/web is already running"), "{error}");
    world.cli(1, &["scale", "web", "3"]).await.ok();
    let before = web_has(&world, 3).await;
    for job in ["web", "backup"] {
        world.cli(0, &["stop", job]).await.ok();
        world.over(1, job).await;
    }
    let [one, other] = [0, 1].map(|at| world.spawn(at, &["start", "web"]));
    let (one, other) = tokio::join!(finish(one), finish(other));
    let both = format!("{one:?} {other:?}");
    assert!(
        both.contains("starting web") && both.contains("already running"),
        "{both}"
    );
    assert_eq!(web_has(&world, 3).await.spec, before.spec);
    let started = world.cli(1, &["start", "-p", "home"]).await.ok();
    assert!(
        started.ends_with("starting home/backup\n") && started.lines().count() == 1,
        "{started}"
    );
    let jobs = world.client(0).jobs().await.unwrap().items;
    assert_eq!(jobs.iter().filter(|job| !job.state.is_over()).count(), 2);
    let error = world.cli(0, &["start", "nothing"]).await.fails(1);
    assert!(error.contains("expires"), "{error}");
    world.end().await;
}

#[tokio::test]
async fn a_service_returns_from_zero_and_restarts_one_replica() {
    let world = World::of(2).await;
    apply(&world).await;
    for by_file in [true, false] {
        world.cli(1, &["scale", "web", "0"]).await.ok();
        web_has(&world, 0).await;
        let error = world.cli(1, &["restart", "web"]).await.fails(1);
        assert!(error.contains("starling start home/web"), "{error}");
        match by_file {
            true => apply(&world).await,
            false => drop(world.cli(1, &["start", "web"]).await.ok()),
        }
        web_has(&world, 2).await;
    }
    let before = web_has(&world, 2).await;
    assert_eq!(before.summary.retries, 0);
    let output = world.cli(1, &["restart", "web.1"]).await.ok();
    assert!(output.starts_with("web.1 is ready on node-"), "{output}");
    let after = world.client(0).job("web").await.unwrap().tasks;
    assert_eq!(after[0].epoch, before.tasks[0].epoch);
    assert!(after[1].epoch > before.tasks[1].epoch && after[1].ready == Some(true));
    world.end().await;
}

#[tokio::test]
async fn a_reload_keeps_placement_decisions() {
    let world = World::of(1).await;
    let job = world
        .submit(0, &["--count", "2", "--", "sleep", "600"])
        .await;
    let before = world
        .job_when(0, &job, |job| job.summary.running == 2)
        .await;
    let (client, task) = (world.client(0), format!("{job}.1"));
    let decided = client.why(&task).await.unwrap().decided_at_ms;
    world.member(0).signal(Signal::USR2);
    world
        .node_when(0, "node-0", SOON, |node| node.incarnation > 1)
        .await;
    let after = world
        .job_when(0, &job, |job| job.summary.running == 2)
        .await;
    assert_eq!(after.tasks[1].epoch, before.tasks[1].epoch);
    let why = client.why(&task).await.unwrap();
    assert_eq!(
        (why.decided_at_ms, why.candidates[0].verdict),
        (decided, VerdictView::Chosen)
    );
    world.end().await;
}

#[tokio::test]
async fn a_reload_with_an_invalid_configuration_keeps_the_daemon_running() {
    let world = World::of(1).await;
    let file = crate::needs::configuration(world.root());
    let check = async || finish(start(&mut starling(&["config", "check", &file]))).await;
    let valid = std::fs::read_to_string(&file).unwrap();
    if rustix::process::geteuid().is_root() {
        std::fs::write(&file, "task_user = 'no-such-user'").unwrap();
        assert!(check().await.fails(2).contains("no-such-user"));
    }
    std::fs::write(&file, "ingres = true").unwrap();
    assert!(check().await.fails(2).contains("did you mean `ingress`"));
    world.member(0).signal(Signal::USR2);
    until_true("the reload is refused", SOON, || {
        world.member(0).log().contains("ingres: unknown key")
    })
    .await;
    world.cli(0, &["nodes"]).await.ok();

    std::fs::write(&file, format!("label = {{ rack = 'a' }}\n{valid}")).unwrap();
    check().await.ok();
    world.member(0).signal(Signal::USR2);
    world
        .node_when(0, "node-0", SOON, |node| node.labels.contains_key("rack"))
        .await;
    world.end().await;
}

#[tokio::test]
async fn one_node_leaves_and_a_dead_one_is_removed_until_it_returns() {
    let mut world = World::of(3).await;
    world.has_address_book(2).await;
    let error = world.cli(0, &["nodes", "rm", "node-2"]).await.fails(1);
    assert!(error.contains("starling leave node-2"), "{error}");
    world.fleet.kill(2, false);
    for at in [0, 1] {
        world
            .node_when(at, "node-2", SOON, |node| node.state == NodeState::Dead)
            .await;
    }
    let error = world.cli(0, &["leave", "node-2"]).await.fails(1);
    assert!(error.contains("starling nodes rm node-2"), "{error}");
    assert_eq!(
        world.cli(0, &["nodes", "rm", "node-2"]).await.ok(),
        "removed node node-2\n"
    );
    until("the other node has removed it", SOON, async || {
        world
            .state_of(1, "node-2")
            .await
            .map_or(Ok(()), |state| Err(state.to_string()))
    })
    .await;
    let partitions = world.client(1).partitions().await.unwrap().items;
    assert!(
        partitions.iter().all(|it| it.ended_at_ms.is_some()),
        "{partitions:?}"
    );
    world.boot(2).await;
    world.formed(3).await;
    assert_eq!(
        world.cli(0, &["leave", "node-1"]).await.ok(),
        "node-1 has left the cluster\n"
    );
    assert_eq!(
        world.cli(2, &["leave"]).await.ok(),
        "node-2 has left the cluster\n"
    );
    world.end().await;
}
