//! Runs small projects under Docker Compose and under Starling, and compares what their containers observe.

use std::path::Path;
use std::process::Command;

use starling_testing::has_programs;

use super::runtime::{Runtime, docker};
use crate::world::{SOON, World, finish, starling, start, until};

/// Each begins with `#### NAME`. `#! TEXT` names the warning of a known difference. The service `probe` prints what it
/// observes, `done`, and whatever it observes when it is stopped.
const PROJECTS: &str = include_str!("differential.yaml");
const MANUAL: &str = include_str!("../../../../../docs/reference/compose.md");
/// The files beside each project's Compose file.
const FILES: [(&str, &str); 4] = [
    (".env", "FROM_FILE=dot\nEMPTY=\nNESTED=${FROM_FILE}-x\n"),
    (
        "app.env",
        "# comment\nA=1\nB='single $A'\nC=\"double $A\"\nD=plain # note\n",
    ),
    ("secret.txt", "hunter\n"),
    ("site/index.html", "page\n"),
];

fn compose(directory: &Path, args: &[&str]) -> String {
    let output = Command::new("docker-compose")
        .current_dir(directory)
        .args(args)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The probe's container as tools such as Traefik see it.
fn inspect(project: &str) -> String {
    let labels = [
        "own",
        "com.docker.compose.project",
        "com.docker.compose.service",
        "com.docker.compose.container-number",
    ];
    let labels = labels
        .map(|it| format!("{{{{index .Config.Labels \"{it}\"}}}}"))
        .join(" ");
    let format = format!("{labels} {{{{json .Config.ExposedPorts}}}}");
    docker(&["inspect", "-f", &format, &format!("{project}-probe-1")])
        .unwrap()
        .replace("{}\n", "null\n")
}

/// Waits for `done`, stops the probe, and returns its whole output.
async fn observe(
    project: &str,
    logs: impl AsyncFn() -> String,
    stop: impl AsyncFnOnce(),
) -> String {
    until(project, SOON, async || {
        let seen = logs().await;
        seen.contains("done\n").then_some(()).ok_or(seen)
    })
    .await;
    let container = if project.starts_with("labels") {
        inspect(project)
    } else {
        String::new()
    };
    stop().await;
    logs().await + &container
}

async fn under_compose(directory: &Path, project: &str) -> String {
    compose(directory, &["up", "--detach"]);
    let container = compose(directory, &["ps", "--all", "--quiet", "probe"]);
    let logs = async || docker(&["logs", container.trim()]).unwrap();
    let seen = observe(project, logs, async || {
        drop(compose(directory, &["stop", "probe"]))
    })
    .await;
    compose(directory, &["down", "--volumes", "--timeout", "0"]);
    seen
}

/// Also returns the warnings.
async fn under_starling(world: &World, directory: &Path, project: &str) -> (String, String) {
    let mut command = starling(&["apply", "--detach", "--on", "node-0"]);
    let applied = finish(start(
        command
            .current_dir(directory)
            .env("STARLING_DATA_DIR", &world.member(0).dir),
    ))
    .await;
    let (warnings, probe) = (applied.err.clone(), format!("{project}/probe"));
    let id = applied
        .ok()
        .lines()
        .find(|it| it.split("  ").nth(1) == Some("probe"))
        .unwrap()
        .split(' ')
        .next()
        .unwrap()
        .to_owned();
    let stop = async || {
        world.cli(0, &["stop", &probe]).await;
        world.over(0, &id).await;
    };
    let seen = observe(
        project,
        async || world.cli(0, &["logs", &id]).await.out,
        stop,
    )
    .await;
    world.cli(0, &["down", project]).await.ok();
    let volumes = docker(&["volume", "ls", "-q", "-f", &format!("name={project}_")]).unwrap();
    for volume in volumes.lines() {
        until("the volume is unused", SOON, async || {
            docker(&["volume", "rm", volume])
        })
        .await;
    }
    (seen, warnings)
}

#[tokio::test]
#[ignore = "long: runs every project twice"]
async fn containers_observe_the_same_as_under_docker_compose() {
    let Some(runtime) = Runtime::get().filter(|_| has_programs(&["docker-compose", "dnsmasq"]))
    else {
        return;
    };
    let (world, mut differences) = (World::of(1).await, Vec::new());
    let mut parts = PROJECTS.split("\n#### ");
    let common = parts.next().unwrap().replace("IMAGE", &runtime.image);
    for part in parts {
        let (name, text) = part.split_once('\n').unwrap();
        let project = format!("{name}{}", std::process::id());
        let directory = world.root().join(&project);
        std::fs::create_dir_all(directory.join("site")).unwrap();
        let text = format!("{common}\n{}\n", text.replace("PROJECT", &project));
        for (name, text) in FILES.into_iter().chain([("compose.yaml", &*text)]) {
            std::fs::write(directory.join(name), text).unwrap();
        }
        let expected = under_compose(&directory, &project).await;
        let (seen, warnings) = under_starling(&world, &directory, &project).await;
        let is_explained = match text.lines().find_map(|it| it.strip_prefix("#! ")) {
            Some(known) => seen != expected && warnings.contains(known) && MANUAL.contains(known),
            None => seen == expected,
        };
        if !is_explained {
            differences.push(format!(
                "{name}:\n--- Compose\n{expected}--- Starling\n{seen}--- warnings\n{warnings}"
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    runtime.end(world).await;
}

/// Appends its version to a file in each kind of mount, the named volume last.
const WRITER: &str = "services:
  db:
    image: IMAGE
    pull_policy: never
    init: true
    environment: {VERSION: vVERSION_NUMBER}
    command: [sh, -c, 'for dir in anonymous bound named; do echo $$VERSION >>/$$dir/log; done; sleep 1000']
    volumes: ['data:/named', './bound:/bound', /anonymous]
volumes:
  data:
";

#[derive(Clone, Copy, Debug)]
enum Change {
    /// Applies the file with this version.
    Up(u32),
    Restart,
    Down,
}

/// The files of the named volume, the bind mount and the anonymous volume after each start.
async fn lifecycle(directory: &Path, image: &str, run: impl AsyncFn(Change)) -> Vec<[String; 3]> {
    std::fs::create_dir_all(directory).unwrap();
    let project = directory.file_name().unwrap().to_str().unwrap();
    let filter = format!("label=com.docker.compose.project={project}");
    let mut seen = Vec::new();
    for change in [
        Change::Up(1),
        Change::Up(2),
        Change::Restart,
        Change::Down,
        Change::Up(2),
        Change::Down,
    ] {
        if let Change::Up(version) = change {
            let text = WRITER.replace("IMAGE", image);
            let text = text.replace("VERSION_NUMBER", &version.to_string());
            std::fs::write(directory.join("compose.yaml"), text).unwrap();
        }
        run(change).await;
        if matches!(change, Change::Down) {
            continue;
        }
        let files = until("the new container has written", SOON, async || {
            let container = docker(&["ps", "--quiet", "--filter", &filter])?;
            let read = |dir| docker(&["exec", container.trim(), "cat", &format!("/{dir}/log")]);
            let named = read("named")?;
            match named.lines().count() > seen.len() {
                true => Ok([named, read("bound")?, read("anonymous")?]),
                false => Err(format!("{change:?}: {named}")),
            }
        });
        let files = files.await;
        seen.push(files);
    }
    docker(&["volume", "rm", &format!("{project}_data")]).ok();
    seen
}

#[tokio::test]
#[ignore = "long: needs Docker Compose"]
async fn data_outlasts_an_update_a_restart_and_down_as_under_docker_compose() {
    let Some(runtime) = Runtime::get().filter(|_| has_programs(&["docker-compose"])) else {
        return;
    };
    let world = World::of(1).await;
    let [theirs, ours] =
        ["theirs", "ours"].map(|name| world.root().join(format!("{name}{}", std::process::id())));
    let mut expected = lifecycle(&theirs, &runtime.image, async |change| {
        let args: &[&str] = match change {
            Change::Up(_) => &["up", "--detach"],
            Change::Restart => &["restart"],
            Change::Down => &["down"],
        };
        compose(&theirs, args);
    })
    .await;
    let seen = lifecycle(&ours, &runtime.image, async |change| {
        let args: &[&str] = match change {
            Change::Up(_) => &["apply"],
            Change::Restart => &["restart", "db"],
            Change::Down => &["down"],
        };
        let mut command = starling(args);
        command.current_dir(&ours);
        command.env("STARLING_DATA_DIR", &world.member(0).dir);
        finish(start(&mut command)).await.ok();
    })
    .await;
    // The documented difference: Compose does not reattach an anonymous volume after `down`.
    let [named, _, anonymous] = expected.last_mut().unwrap();
    assert_eq!(anonymous, "v2\n");
    anonymous.clone_from(named);
    assert_eq!(seen, expected);
    runtime.end(world).await;
}
