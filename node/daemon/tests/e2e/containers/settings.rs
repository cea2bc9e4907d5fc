//! Container settings: health checks, networks, privileges and tmpfs mounts.

use starling_api::{HealthRequest, HealthState, JobRequest, RestartPolicy, TaskState};

use super::running::in_container;
use super::runtime::{Kind, Runtime, docker, none_left};
use crate::world::{SOON, World, until};

fn checked(runtime: &Runtime, script: &str, check: &str) -> JobRequest {
    JobRequest {
        health: Some(HealthRequest {
            test: vec!["CMD".into(), "sh".into(), "-c".into(), check.into()],
            interval: Some("200ms".into()),
            timeout: Some("5s".into()),
            retries: Some(2),
            ..HealthRequest::default()
        }),
        grace: Some("1s".into()),
        ..in_container(runtime, script)
    }
}

async fn health(world: &World, job: &str, expected: HealthState) {
    world
        .job_when(0, job, |job| job.tasks[0].health == Some(expected))
        .await;
}

#[tokio::test]
async fn health_checks_survive_a_daemon_crash_and_an_unhealthy_task_fails() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let shared = world.root().join("shared");
    std::fs::create_dir(&shared).unwrap();
    let volume = format!("{}:/shared", shared.display());
    let job = JobRequest {
        volumes: vec![volume],
        restart: Some(RestartPolicy::OnFailure),
        attempts: Some(2),
        ..checked(
            &runtime,
            "sleep 600",
            "test -e /shared/good || { echo nothing there; exit 5; }",
        )
    };
    std::fs::write(shared.join("good"), "").unwrap();
    let job = world.client(0).submit(&job).await.unwrap().job;
    health(&world, &job, HealthState::Healthy).await;
    let listed = world.cli(0, &["ps", &job]).await.ok();
    assert!(listed.contains("running (healthy)"), "{listed}");
    world.noted(0).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    health(&world, &job, HealthState::Healthy).await;
    assert_eq!(Runtime::containers(&node).len(), 1);

    // The task is stopped, retried according to its policy, and finally fails.
    std::fs::remove_file(shared.join("good")).unwrap();
    let finished = world.over(0, &job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.state, task.attempts), (TaskState::Failed, 2));
    let reason = task.reason.as_deref().unwrap();
    // Podman records the code 1 for every failed check.
    let code = if Kind::under_test() == Kind::Podman {
        1
    } else {
        5
    };
    assert_eq!(
        reason,
        format!("unhealthy: health check exited with code {code}: nothing there")
    );
    none_left(&node).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_task_without_a_check_or_with_a_disabled_one_has_no_health_state() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let mut off = checked(&runtime, "sleep 600", "exit 1");
    off.health.as_mut().unwrap().test = vec!["NONE".into()];
    for job in [off, in_container(&runtime, "sleep 600")] {
        let job = JobRequest {
            grace: Some("0s".into()),
            ..job
        };
        let job = world.client(0).submit(&job).await.unwrap().job;
        let running = world
            .job_when(0, &job, |job| job.summary.running == 1)
            .await;
        assert_eq!(running.tasks[0].health, None);
        world.cli(0, &["stop", &job]).await.ok();
        world.over(0, &job).await;
    }
    runtime.end(world).await;
}

/// The container networks of a node.
fn networks(node: &str) -> Vec<String> {
    let filter = format!("label=starling.node={node}");
    let names = docker(&[
        "network",
        "ls",
        "--filter",
        &filter,
        "--format",
        "{{.Name}}",
    ]);
    names.unwrap().lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn a_network_connects_its_containers_and_is_removed_with_the_last() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let within = |alias: &str, script: &str| JobRequest {
        networks: ["shop", "zoo"]
            .map(|network| (network.to_owned(), vec![format!("{alias}.{network}")]))
            .into(),
        grace: Some("0s".into()),
        ..in_container(&runtime, script)
    };
    let serve =
        "mkdir -p /tmp/www; echo the data > /tmp/www/index.html; exec httpd -f -p 80 -h /tmp/www";
    let ask = "until wget -q -O - http://db.shop/ http://db.zoo/; do sleep 0.1; done";
    let db = world.client(0).submit(&within("db", serve)).await.unwrap();
    let web = world.client(0).submit(&within("web", ask)).await.unwrap();
    world.over(0, &web.job).await;
    let output = world.cli(0, &["logs", &web.job]).await.ok();
    assert_eq!(output, "the data\nthe data\n");
    assert_eq!(networks(&node).len(), 2);
    // A container outside the network cannot resolve the name.
    let stranger = in_container(&runtime, "wget -q -T 2 -O - http://db.shop/");
    let stranger = world.client(0).submit(&stranger).await.unwrap();
    let finished = world.over(0, &stranger.job).await;
    assert_eq!(finished.tasks[0].state, TaskState::Failed, "{finished:?}");

    // A restarted daemon keeps networks that are in use.
    world.noted(0).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    let again = world.client(0).submit(&within("web", ask)).await.unwrap();
    world.over(0, &again.job).await;
    assert_eq!(networks(&node).len(), 2);
    world.cli(0, &["stop", &db.job]).await.ok();
    world.over(0, &db.job).await;
    until("the networks are gone", SOON, async || {
        let left = networks(&node);
        if left.is_empty() {
            Ok(())
        } else {
            Err(format!("{left:?}"))
        }
    })
    .await;
    // A node that leaves removes its remaining networks.
    world.client(0).submit(&within("db", serve)).await.unwrap();
    until("the networks exist", SOON, async || {
        match networks(&node).len() {
            2 => Ok(()),
            count => Err(count.to_string()),
        }
    })
    .await;
    runtime.end(world).await;
    assert_eq!(networks(&node), [""; 0]);
}

#[tokio::test]
async fn container_settings_are_applied() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let script = "hostname; cat /etc/hosts | grep 10.9.8.7; mount | grep /scratch; df /dev/shm; \
                  grep -E 'CapBnd|NoNewPrivs' /proc/self/status; cat /proc/1/comm; \
                  trap 'echo interrupted; exit 0' INT; echo ready; while :; do sleep 0.05; done";
    let job = JobRequest {
        hostname: Some("web-1".into()),
        extra_hosts: vec!["nas:10.9.8.7".into()],
        tmpfs: vec!["/scratch:size=1m".into()],
        shm_size: Some("2MiB".into()),
        cap_drop: vec!["ALL".into()],
        cap_add: vec!["NET_ADMIN".into()],
        no_new_privileges: Some(true),
        init: Some(true),
        stop_signal: Some("SIGINT".into()),
        labels: [("traefik.enable".to_owned(), "true".to_owned())].into(),
        ..in_container(&runtime, script)
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    let output = until("the task is ready", SOON, async || {
        let output = world.cli(0, &["logs", &job]).await.out;
        if output.contains("ready") {
            Ok(output)
        } else {
            Err(output)
        }
    })
    .await;
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "web-1",
        "10.9.8.7 nas",
        "tmpfs on /scratch",
        "2048",
        // NET_ADMIN is bit 12.
        "CapBnd: 0000000000001000",
        "NoNewPrivs: 1",
    ] {
        assert!(words(&output).contains(part), "{part}: {output}");
    }
    assert!(
        !output.contains("\nsh\n"),
        "process 1 should be an init: {output}"
    );
    // Other tests' containers may have such a label too.
    let task = format!("label=starling.task={job}.0");
    let labelled = "label=traefik.enable=true";
    let filter = ["ps", "-q", "--filter", labelled, "--filter", &task];
    assert_eq!(docker(&filter).unwrap().lines().count(), 1);
    let page = world.cli(0, &["inspect", &job]).await.ok();
    for part in [
        "traefik.enable=true",
        "+NET_ADMIN -ALL",
        "SIGINT",
        "/scratch:size=1m",
    ] {
        assert!(page.contains(part), "{part}: {page}");
    }
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    let output = world.cli(0, &["logs", &job]).await.ok();
    assert!(output.ends_with("interrupted\n"), "{output}");
    runtime.end(world).await;
}
