//! Typical home server Compose files, unmodified except for their images. Small substitutes listen on the same ports
//! and have the same dependencies as the real programs.

use std::path::PathBuf;

use starling_api::JobState;
use starling_testing::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::runtime::{Runtime, docker};
use crate::world::{SOON, World, is_root, until};

/// The script that replaces the images' programs.
const STAND_IN: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/e2e/containers/stacks/stand-in.sh"
);
/// Programs that the health checks call.
const TOOLS: [&str; 3] = ["pg_isready", "redis-cli", "curl"];

/// A directory with a Compose file, and the substitutes for its images.
struct Stack {
    images: Vec<String>,
    directory: PathBuf,
    project: String,
}

impl Stack {
    /// Prepares a file from [`stacks/`](.), with `variables` as its `.env` file.
    fn make(runtime: &Runtime, world: &World, name: &str, variables: &str) -> Self {
        let directory = world.root().join(name);
        std::fs::create_dir(&directory).unwrap();
        let file = PathBuf::from(STAND_IN).with_file_name(format!("{name}.yaml"));
        let text = std::fs::read_to_string(file).unwrap();
        let project = format!("{}-{name}", runtime.image.split(':').next().unwrap());
        let mut images = Vec::new();
        let lines = text.lines().map(|line| {
            let Some((before, image)) = line.split_once("image: ") else {
                return line.to_owned();
            };
            let program = image.rsplit('/').next().unwrap().split(':').next().unwrap();
            let stand_in = format!("{project}-{program}:1");
            if !images.contains(&stand_in) {
                make_image(runtime, program, &stand_in);
                images.push(stand_in.clone());
            }
            format!("{before}image: {stand_in}")
        });
        let text: Vec<String> = lines.collect();
        std::fs::write(directory.join("compose.yaml"), text.join("\n")).unwrap();
        std::fs::write(directory.join(".env"), variables).unwrap();
        Self {
            images,
            directory,
            project,
        }
    }

    async fn run(
        &self,
        world: &World,
        verb: &str,
        on: Option<&str>,
    ) -> crate::world::CommandResult {
        let file = self.directory.join("compose.yaml");
        let on = on.map(|on| ["--on", on]);
        let mut args = vec![
            verb,
            "-f",
            file.to_str().unwrap(),
            "--project",
            &self.project,
        ];
        args.extend(on.iter().flatten());
        world.cli(0, &args).await
    }

    /// Applies the file on one node. Returns the job IDs and the keys that caused warnings.
    async fn apply(&self, world: &World) -> (Vec<String>, Vec<String>) {
        let output = self.run(world, "apply", Some("node-0")).await;
        let messages = output
            .err
            .lines()
            .filter(|line| !line.starts_with("waiting ") && !line.starts_with("updating "));
        let warnings = messages.map(|line| {
            let (location, text) = line.split_once(": `").unwrap_or_else(|| panic!("{line}"));
            assert!(location.starts_with("warning: "), "{line}");
            text.split('`').next().unwrap().to_owned()
        });
        let warnings = warnings.collect();
        let lines = output.ok();
        let jobs = lines.lines().map(|line| line.split("  ").next().unwrap());
        let jobs: Vec<_> = jobs.map(str::to_owned).collect();
        for job in &jobs {
            crate::deploy::assert_export_is_unchanged(world, job).await;
        }
        // A plan right after an apply has no changes.
        self.run(world, "plan", Some("node-0")).await.ok();
        (jobs, warnings)
    }

    /// Gives all services new image tags, applies the file again and checks that volume data is retained. Returns the
    /// job IDs.
    async fn update(&self, world: &World) -> Vec<String> {
        let filter = format!("name={}_", self.project);
        let volumes = docker(&["volume", "ls", "-q", "--filter", &filter]).unwrap();
        let mark = |volume: &str| {
            let format = "{{.Mountpoint}}";
            let directory = docker(&["volume", "inspect", "-f", format, volume]).unwrap();
            PathBuf::from(directory.trim()).join("mark")
        };
        for volume in volumes.lines() {
            std::fs::write(mark(volume), volume).unwrap();
        }
        let path = self.directory.join("compose.yaml");
        let mut text = std::fs::read_to_string(&path).unwrap();
        for image in &self.images {
            let next = image.replace(":1", ":2");
            docker(&["tag", image, &next]).unwrap();
            text = text.replace(image, &next);
        }
        std::fs::write(path, text).unwrap();
        let (jobs, _) = self.apply(world).await;
        for volume in volumes.lines() {
            assert_eq!(std::fs::read_to_string(mark(volume)).unwrap(), volume);
        }
        jobs
    }

    /// Stops all jobs, and removes their volumes.
    async fn end(self, world: &World, jobs: &[String]) {
        for job in jobs {
            let summary = world.client(0).job_summary(job).await.unwrap();
            assert_eq!((summary.retries, summary.failed), (0, 0), "{summary:?}");
            if summary.state == JobState::Active {
                world.cli(0, &["stop", job]).await.ok();
            }
        }
        for job in jobs {
            world.over(0, job).await;
        }
        let filter = format!("name={}_", self.project);
        until("its volumes are unused", SOON, async || {
            let volumes = docker(&["volume", "ls", "-q", "--filter", &filter])?;
            volumes
                .lines()
                .try_for_each(|volume| docker(&["volume", "rm", volume]).map(drop))
        })
        .await;
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        for image in &self.images {
            super::runtime::remove_own_tags(image);
            super::runtime::remove_own_tags(&image.replace(":1", ":2"));
            let _ = docker(&["rmi", "-f", image, &image.replace(":1", ":2")]);
        }
    }
}

fn make_image(runtime: &Runtime, program: &str, image: &str) {
    let container = docker(&["create", &runtime.image, "sh"]).unwrap();
    let container = container.trim();
    docker(&["cp", STAND_IN, &format!("{container}:/bin/stand-in")]).unwrap();
    let tools = crate::world::temp_dir();
    for tool in TOOLS {
        let path = tools.path().join(tool);
        std::fs::write(&path, format!("#!/bin/sh\nexec stand-in {tool} \"$@\"\n")).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&path, mode).unwrap();
        let to = format!("{container}:/bin/{tool}");
        docker(&["cp", path.to_str().unwrap(), &to]).unwrap();
    }
    let change = format!("ENTRYPOINT [\"/bin/stand-in\", \"{program}\"]");
    docker(&["commit", "--change", &change, container, image]).unwrap();
    docker(&["rm", container]).unwrap();
}

/// Ports that are free now.
fn free_ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| free_port())
}

/// Waits until the server on a port returns this page.
async fn wait_for_page(port: u16, expected: &str) {
    until("the page is served", SOON, async || {
        let output = get(port).await.map_err(|error| error.to_string())?;
        match output.split_once("\r\n\r\n") {
            Some((_, page)) if page.trim() == expected => Ok(()),
            _ => Err(output),
        }
    })
    .await;
}

async fn get(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut output = Vec::new();
    stream.read_to_end(&mut output).await?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

#[tokio::test]
async fn a_web_application_with_database_and_cache() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let [port] = free_ports();
    let variables = format!("DB_PASSWORD=\"a b\"\nHTTP_PORT={port}\n");
    let stack = Stack::make(&runtime, &world, "web", &variables);
    // The plan warns of references that would not resolve: only daemons that run as root resolve names across nodes.
    let output = stack.run(&world, "plan", None).await;
    for pair in [
        "`migrate` refers to `db`",
        "`web` refers to `cache` (REDIS_URL)",
    ] {
        assert_ne!(output.err.contains(pair), is_root(), "{output:?}");
    }
    let (jobs, warnings) = stack.apply(&world).await;
    assert_eq!(warnings, ["healthcheck"]);
    wait_for_page(port, "postgres and redis").await;
    let listed = world.cli(0, &["ps", jobs.last().unwrap()]).await.ok();
    assert!(listed.contains("running ("), "{listed}");
    let jobs = stack.update(&world).await;
    wait_for_page(port, "postgres and redis").await;
    stack.end(&world, &jobs).await;
    runtime.end(world).await;
}

#[tokio::test]
#[ignore = "takes half a minute"]
async fn a_media_stack() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let media = world.root().join("media-files");
    std::fs::create_dir_all(media.join("downloads")).unwrap();
    let ports: [u16; 4] = free_ports();
    let variables = format!(
        "MEDIA={}\nJELLYFIN_PORT={}\nSONARR_PORT={}\nTORRENT_PORT={}\nHTTP_PORT={}\n",
        media.display(),
        ports[0],
        ports[1],
        ports[2],
        ports[3],
    );
    let stack = Stack::make(&runtime, &world, "media", &variables);
    let elsewhere = stack.run(&world, "apply", Some("node-1")).await.fails(2);
    assert!(elsewhere.contains("must run on node-1"), "{elsewhere}");
    let (_, mut warnings) = stack.apply(&world).await;
    warnings.dedup();
    assert_eq!(warnings, ["container_name"]);
    // Bind mount directories next to the file are created on this machine.
    let config = std::fs::read_to_string(stack.directory.join("config/jellyfin/system.xml"));
    assert_eq!(config.unwrap(), "of 1000:1000\n");
    let jellyfin = "jellyfin has downloads";
    let pages = [jellyfin, "sonarr", "qbittorrent", jellyfin];
    for (port, page) in ports.into_iter().zip(pages) {
        wait_for_page(port, page).await;
    }
    let jobs = stack.update(&world).await;
    for (port, page) in ports.into_iter().zip(pages) {
        wait_for_page(port, page).await;
    }
    stack.end(&world, &jobs).await;
    runtime.end(world).await;
}

#[tokio::test]
#[ignore = "takes half a minute"]
async fn a_monitoring_stack() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let [port, node] = free_ports();
    let variables = format!("GRAFANA_PORT={port}\nNODE_PORT={node}\n");
    let stack = Stack::make(&runtime, &world, "monitoring", &variables);
    let targets = format!("host.docker.internal:{node} cadvisor:8080\n");
    std::fs::write(stack.directory.join("prometheus.yml"), targets).unwrap();
    std::fs::write(stack.directory.join("grafana-password.txt"), "hunter2").unwrap();
    let (_, warnings) = stack.apply(&world).await;
    assert_eq!(warnings, ["deploy.restart_policy.delay", "rslave"]);
    let prometheus = "prometheus of node-exporter cadvisor";
    let page = format!("{prometheus}  for who knows hunter2");
    wait_for_page(port, &page).await;
    let jobs = stack.update(&world).await;
    wait_for_page(port, &page).await;
    stack.end(&world, &jobs).await;
    runtime.end(world).await;
}
