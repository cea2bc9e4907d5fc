//! `starling exec --new` with containers.

use starling_api::{JobDetail, JobState, TaskState};
use tokio::io::AsyncReadExt;

use super::runtime::{Runtime, docker};
use crate::copying::with_input;
use crate::world::{World, finish};

/// `web` crashes until it has been repaired.
const COMPOSE: &str = r#"name: PROJECT
services:
  db:
    image: IMAGE
    pull_policy: never
    stop_signal: SIGKILL
    command: [nc, -ll, -p, "5432", -e, echo, rows]
  web:
    image: IMAGE
    pull_policy: never
    restart: always
    read_only: true
    stop_signal: SIGKILL
    entrypoint: [env, ENTERED=yes]
    command: [sh, -c, "cat /data/repaired || exit 9; exec sleep 1000"]
    environment: {WORD: hi}
    configs: [{source: motd, target: /motd}]
    volumes: ["./data:/data"]
configs:
  motd: {content: "welcome\n"}
"#;

#[tokio::test]
async fn a_new_container_repairs_its_service_and_leaves_nothing() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let (world, project) = (
        World::of(1).await,
        format!("one-off-{}", std::process::id()),
    );
    let file = world.root().join("compose.yaml");
    let text = COMPOSE
        .replace("IMAGE", &runtime.image)
        .replace("PROJECT", &project);
    std::fs::write(&file, text).unwrap();
    let apply = ["apply", "--detach", "-f", file.to_str().unwrap()];
    world.cli(0, &apply).await.ok();
    let jobs = world.client(0).jobs().await.unwrap().items;
    let web = jobs.iter().find(|job| job.name == "web").unwrap();
    let has_crashed = |job: &JobDetail| job.tasks.iter().any(|task| task.attempts > 0);
    world.job_when(0, &web.id, has_crashed).await;
    let new = async |args: &[&str]| world.cli(0, &[&["exec", "--new"], args].concat()).await;

    new(&["web"]).await.fails(9);
    let script =
        "echo $WORD $ENTERED; cat /motd; until nc db 5432; do sleep 0.1; done; touch /x || exit 7";
    let output = new(&["web", "sh", "-c", script]).await;
    assert_eq!(
        (output.code, &*output.out),
        (7, "hi yes\nwelcome\nrows\n"),
        "{output:?}"
    );
    let plain = new(&["--entrypoint", "", "web", "sh", "-c", "echo $ENTERED"]).await;
    assert_eq!(plain.ok(), "\n");

    world.cli(0, &["stop", "web"]).await.ok();
    let repair = ["exec", "--new", "-i", "web", "tee", "/data/repaired"];
    assert_eq!(with_input(&world, &repair, b"fixed").await.ok(), "fixed");
    assert!(world.root().join("data/repaired").exists());
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), 2);
    let volumes = world.client(0).volumes().await.unwrap().items;
    assert!(
        volumes.iter().all(|volume| !volume.name.contains("-run-")),
        "{volumes:?}"
    );

    let mut client = world.spawn(
        0,
        &["exec", "--new", "db", "sh", "-c", "echo; exec sleep 1000"],
    );
    client.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let jobs = world.client(0).jobs().await.unwrap().items;
    let one_off = jobs
        .iter()
        .find(|job| job.name.starts_with("db-run-"))
        .unwrap();
    let filter = format!("name={}", one_off.name);
    let container = docker(&["ps", "-q", "--filter", &filter]).unwrap();
    let volume = docker(&[
        "inspect",
        "-f",
        "{{range .Mounts}}{{.Name}}{{end}}",
        container.trim(),
    ])
    .unwrap();
    client.start_kill().unwrap();
    finish(client).await;
    world
        .job_when(0, &one_off.id, |job| {
            job.summary.state == JobState::Stopped && job.tasks[0].state == TaskState::Stopped
        })
        .await;
    world.cli(0, &["down", &project]).await.ok();
    runtime.end(world).await;
    assert!(
        docker(&["volume", "inspect", volume.trim()]).is_err(),
        "{volume}"
    );
}
