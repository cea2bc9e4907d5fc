//! A project continues with the data of Docker Compose.

use super::runtime::{Runtime, docker};
use crate::world::{SOON, World, until};

/// Writes a line to each kind of mount, and another one when it is stopped.
const WRITER: &str = "log() { for dir in named bound anonymous; do echo $1 >>/$dir/log; done; }; \
                      trap 'log stopped; exit' TERM; log started; echo ready; sleep 1000 & wait";

/// The container and the volumes that `docker compose up` leaves. They are removed when it is dropped.
struct Compose {
    container: String,
    volume: String,
}

impl Drop for Compose {
    fn drop(&mut self) {
        let _ = docker(&["rm", "-f", "-v", &self.container]);
        let _ = docker(&["volume", "rm", "-f", &self.volume]);
    }
}

impl Compose {
    async fn up(project: &str, path: &str, image: &str) -> Self {
        let compose = Self {
            container: format!("{project}-db-1"),
            volume: format!("{project}_data"),
        };
        let label = format!("--label=com.docker.compose.project={project}");
        let named = format!("--volume={}:/named", compose.volume);
        let bound = format!("--volume={path}:/bound");
        let name = format!("--name={}", compose.container);
        let service = "--label=com.docker.compose.service=db";
        let run = [
            "run",
            "--detach",
            "--restart=always",
            &name,
            &label,
            service,
        ];
        let mounts = [&named, &bound, "--volume=/anonymous"];
        docker(&[&run[..], &mounts, &[image, "sh", "-c", WRITER]].concat()).unwrap();
        until("Compose's container has written", SOON, async || {
            let output = docker(&["logs", &compose.container])?;
            output.contains("ready").then_some(()).ok_or(output)
        })
        .await;
        compose
    }

    fn state(&self) -> String {
        let format = "--format={{.State.Status}} {{.HostConfig.RestartPolicy.Name}}";
        let state = docker(&["inspect", format, &self.container]).unwrap();
        state.trim().to_owned()
    }
}

#[tokio::test]
async fn a_running_project_is_refused_and_then_taken_over_with_all_its_data() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let project = format!("moving{}", std::process::id());
    let path = world.root().join("bound");
    std::fs::create_dir(&path).unwrap();
    let path = path.to_str().unwrap();
    let compose = Compose::up(&project, path, &runtime.image).await;
    let file = world.root().join("compose.yaml");
    let text = format!(
        "name: {project}
services:
  db:
    image: {}
    pull_policy: never
    restart: always
    init: true
    command: sleep 1000
    volumes: ['data:/named', '{path}:/bound', /anonymous]
volumes:
  data:
",
        runtime.image
    );
    std::fs::write(&file, text).unwrap();
    let apply = ["apply", "-f", file.to_str().unwrap()];

    let refusal = world.cli(0, &apply).await.fails(1);
    assert!(refusal.contains(&compose.container), "{refusal}");
    assert!(refusal.contains("--take-over"), "{refusal}");
    assert_eq!(compose.state(), "running always");

    let take_over = [&apply[..], &["--take-over"]].concat();
    world.cli(0, &take_over).await.ok();
    assert_eq!(compose.state(), "exited unless-stopped");
    let logs = ["/named/log", "/bound/log", "/anonymous/log"];
    let read = [&["exec", "db", "--", "cat"], &logs[..]].concat();
    assert_eq!(
        world.cli(1, &read).await.ok(),
        "started\nstopped\n".repeat(3)
    );

    // The user starts the old container out of habit.
    docker(&["start", &compose.container]).unwrap();
    until("status reports the second writer", SOON, async || {
        let status = world.cli(1, &["status"]).await.out;
        status
            .contains(&compose.container)
            .then_some(())
            .ok_or(status)
    })
    .await;
    world.cli(0, &apply).await.fails(1);
    world.cli(0, &["down", &project]).await.ok();
    world.cli(0, &["start", &format!("{project}/db")]).await;
    until("the task refuses to start", SOON, async || {
        let status = world.cli(1, &["status"]).await.out;
        status
            .contains("Compose's container")
            .then_some(())
            .ok_or(status)
    })
    .await;
    docker(&["update", "--restart=always", &compose.container]).unwrap();
    docker(&["stop", &compose.container]).unwrap();

    world.cli(0, &["down", &project]).await.ok();
    let bound = format!("{project}/db:host:{path}");
    let refusal = world
        .cli(1, &["volume", "rm", "--yes", &bound])
        .await
        .fails(1);
    assert!(refusal.contains("never deletes"), "{refusal}");
    world.cli(1, &apply).await.ok();
    assert_eq!(compose.state(), "exited unless-stopped");
    assert_eq!(
        world.cli(1, &read).await.ok(),
        "started\nstopped\n".repeat(6)
    );

    world.cli(0, &["down", &project]).await.ok();
    drop(compose);
    runtime.end(world).await;
}
