//! Containers that cannot run, and nodes that run none.

use starling_api::{JobRequest, PullPolicy, RestartPolicy, TaskState, VerdictView};

use super::running::in_container;
use super::runtime::{ARCH, Kind, Runtime, is_skipped_on_podman, none_left, taken_port};
use crate::world::World;

/// Submits a job that cannot start, and returns the failure reason.
async fn why_not(world: &World, job: &JobRequest) -> String {
    let job = world.client(0).submit(job).await.unwrap().job;
    let finished = world.over(0, &job).await;
    let task = &finished.tasks[0];
    assert_eq!(task.state, TaskState::Failed, "{task:?}");
    assert_eq!(task.exit_code, Some(127), "{task:?}");
    let page = world.cli(0, &["inspect", &task.id]).await.ok();
    assert!(page.contains("could not start"), "{page}");
    task.reason.clone().unwrap()
}

#[tokio::test]
async fn a_container_that_cannot_start_reports_why_and_leaves_nothing() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let (occupied, port) = taken_port();
    let unknown = |pull| JobRequest {
        image: Some("localhost:1/no/such-image:1".into()),
        pull: Some(pull),
        ..in_container(&runtime, "true")
    };
    let cases = [
        (unknown(PullPolicy::Never), "is not on this node"),
        (unknown(PullPolicy::Missing), "cannot pull image"),
        (unknown(PullPolicy::Always), "cannot pull image"),
        (
            JobRequest {
                command: vec!["/no/such/program".into()],
                ..in_container(&runtime, "")
            },
            "no such file",
        ),
        (
            JobRequest {
                ports: vec![format!("127.0.0.1:{port}:80")],
                ..in_container(&runtime, "true")
            },
            "address already in use; stop the program",
        ),
        (
            JobRequest {
                volumes: vec!["/no/such/folder:/x".into()],
                ..in_container(&runtime, "true")
            },
            "/no/such/folder",
        ),
        (
            JobRequest {
                user: Some("nosuchuser".into()),
                ..in_container(&runtime, "true")
            },
            "nosuchuser",
        ),
    ];
    for (job, part) in cases {
        if !job.volumes.is_empty() && is_skipped_on_podman("Podman creates a missing host path") {
            continue;
        }
        let reason = why_not(&world, &job).await;
        assert!(reason.contains(part), "{part}: {reason}");
        none_left(&node).await;
    }
    drop(occupied);
    // Start failures count towards the attempt limit.
    let again = JobRequest {
        restart: Some(RestartPolicy::OnFailure),
        attempts: Some(2),
        ..unknown(PullPolicy::Never)
    };
    let job = world.client(0).submit(&again).await.unwrap().job;
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].attempts, 2, "{finished:?}");
    runtime.end(world).await;
}

#[tokio::test]
async fn an_image_for_another_processor_is_not_placed() {
    let other = if ARCH == "amd64" { "arm64" } else { "amd64" };
    let Some(runtime) = Runtime::of_arch(other) else {
        return;
    };
    let world = World::of(1).await;
    let run = ["run", "--image", &runtime.image, "--", "true"];
    let refused = world.cli(0, &run).await.fails(1);
    let label = if other == "arm64" {
        "aarch64"
    } else {
        "x86_64"
    };
    assert!(refused.contains(&format!("arch in ({label})")), "{refused}");
    runtime.end(world).await;
}

#[tokio::test]
async fn a_node_without_a_runtime_gets_no_containers() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::with(1, &["--no-containers"]).await;
    let run = [
        "run",
        "--image",
        &runtime.image,
        "--pull",
        "never",
        "--",
        "true",
    ];
    let refused = world.cli(0, &run).await.fails(1);
    assert!(refused.contains("cannot run containers"), "{refused}");
    // A process may still run there.
    world.cli(0, &["run", "--wait", "--", "true"]).await.ok();

    // The fleet's flags apply to every daemon, so clear them before adding one.
    world.fleet.set_flags(&[]);
    let able = world.fleet.add().await.unwrap();
    world.formed(2).await;
    let node = world
        .node_when(0, "node-1", crate::world::SOON, |node| {
            node.containers.is_some()
        })
        .await;
    let engine = match Kind::under_test() {
        Kind::Installed | Kind::Docker29 => "docker",
        Kind::Podman => "podman",
    };
    assert_eq!(node.labels.get("containers"), Some(&engine.to_owned()));
    let table = world.cli(0, &["nodes"]).await.ok();
    assert!(
        table.contains("CONTAINERS") && table.contains(&format!("{engine} ")),
        "{table}"
    );
    let page = world.cli(0, &["inspect", "node-1"]).await.ok();
    assert!(
        page.contains(&format!("{engine} ")) && page.contains(ARCH),
        "{page}"
    );
    let page = world.cli(1, &["inspect", "node-0"]).await.ok();
    let none = |line: &str| line.starts_with("containers ") && line.ends_with(" none");
    assert!(page.lines().any(none), "{page}");
    let job = JobRequest {
        count: 6,
        ..in_container(&runtime, "exit 0")
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    let finished = world.over(0, &job).await;
    crate::world::all_succeeded_once(&finished, 6);
    for task in &finished.tasks {
        assert_eq!(task.node.as_ref().unwrap().name, "node-1", "{task:?}");
    }
    let why = world.client(0).why(&format!("{job}.0")).await.unwrap();
    let unable = why.candidates.iter().find(|c| c.node.name == "node-0");
    let unable = unable.unwrap();
    assert_eq!(unable.verdict, VerdictView::RuledOut, "{why:?}");
    let reason = unable.reason.as_deref().unwrap();
    assert!(reason.contains("cannot run containers"), "{reason}");

    // While no node can run containers, an accepted job stays pending and reports the reason.
    world.cli(0, &["drain", "node-1"]).await.ok();
    let job = world
        .client(0)
        .submit(&in_container(&runtime, "exit 0"))
        .await
        .unwrap()
        .job;
    let waits = world
        .job_when(0, &job, |job| {
            let waits = job.tasks[0].waits_for.as_deref().unwrap_or_default();
            waits.contains("can run containers")
        })
        .await;
    assert_eq!(waits.summary.pending, 1);
    world.cli(0, &["undrain", "node-1"]).await.ok();
    world.over(0, &job).await;
    assert_eq!(able, 1);
    runtime.end(world).await;
}

#[tokio::test]
async fn invalid_container_options_are_refused_by_name() {
    // Nothing here needs a container runtime.
    let world = World::with(1, &["--no-containers"]).await;
    for (args, part) in [
        (&["--image", "Not An Image", "--", "x"][..], "--image"),
        (&["--image", "a", "--volume", "x:y"], "--volume"),
        (&["--image", "a", "--port", "80"], "--port"),
    ] {
        let args = [&["run"], args].concat();
        let error = world.cli(0, &args).await.fails(2);
        assert!(error.contains(part), "{part}: {error}");
    }
    let run = ["run", "--image", "a", "--memory", "1MiB"];
    let error = world.cli(0, &run).await.fails(1);
    assert!(
        error.contains("memory") && error.contains("6MiB"),
        "{error}"
    );
    for args in [
        &["run", "--pull", "never", "--", "x"][..],
        &["run", "--read-only", "--", "x"],
        &["run", "--image", "a", "--pull", "often"],
        &["up", "--docker-host", "tcp://10.0.0.1:2375"],
        &["up", "--docker-host", "/x.sock", "--no-containers"],
    ] {
        let error = world.cli(0, args).await.fails(2);
        assert!(error.contains("--"), "{args:?}: {error}");
    }
    let file = world.root().join("job.toml");
    std::fs::write(&file, "command = ['x']\n\nvolumes = ['/a:/b']\n").unwrap();
    let error = world.cli(0, &["apply", "-f", file.to_str().unwrap()]).await;
    let error = error.fails(2);
    assert!(
        error.contains("job.toml:3") && error.contains("image"),
        "{error}"
    );
    world.end().await;
}
