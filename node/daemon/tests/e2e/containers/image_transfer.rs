//! Image transfers between the container runtimes of two nodes, without a registry.

use std::fs;
use std::path::{Path, PathBuf};

use starling_testing::skipped;

use super::large_image::LargeImage;
use super::private_runtime::PrivateRuntime;
use super::runtime::{ARCH, Kind, Runtime, SocketProxy, docker, or_skipped};
use crate::disk::SmallDisk;
use crate::world::{CommandResult, SOON, World, finish, until, until_true};

/// The chunks in a node's store, with their inodes. A chunk that was written again has a new inode.
fn chunks(dir: &Path) -> Vec<(PathBuf, u64)> {
    use std::os::unix::fs::MetadataExt;
    let mut found = Vec::new();
    for part in fs::read_dir(dir.join("content/chunks"))
        .into_iter()
        .flatten()
        .flatten()
    {
        for entry in fs::read_dir(part.path()).into_iter().flatten().flatten() {
            if let Ok(meta) = entry.metadata() {
                found.push((entry.path(), meta.ino()));
            }
        }
    }
    found
}

#[tokio::test]
async fn an_interrupted_image_transfer_resumes() {
    let Some(second) = PrivateRuntime::empty().await else {
        return;
    };
    let Some(image) = or_skipped(|| LargeImage::make(24)) else {
        return;
    };
    let mut foreign = Runtime::of_arch(if ARCH == "amd64" { "arm64" } else { "amd64" }).unwrap();
    let mut world = World::with(1, &["--transfer-rate", "4MiB"]).await;
    world.keep_address(0).await;
    world.fleet.set_flags(&["--docker-host", &second.socket()]);
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let run = |image: &str| {
        let args = [
            "run",
            "--wait",
            "--constraint",
            "name=node-1",
            "--image",
            image,
            "--",
        ];
        let args = [&args[..], &["sh", "-c", "wc -c < /random"]].concat();
        world.spawn(1, &args)
    };
    let waits = run(&image.0);
    let (here, there) = (world.member(1).dir.clone(), world.member(0).dir.clone());
    until_true("some chunks have arrived", SOON, || {
        chunks(&here).len() >= 6
    })
    .await;
    let (came, exported) = (chunks(&here), chunks(&there));
    assert!(
        came.len() < exported.len(),
        "{} of {}",
        came.len(),
        exported.len()
    );
    world.fleet.kill(0, false);
    world.fleet.set_flags(&["--transfer-rate", "100MiB"]);
    world.boot(0).await;
    let output = finish(waits).await.ok();
    assert_eq!(output.trim(), (24 << 20).to_string());
    // Both sides resumed without rewriting their chunks.
    for (before, dir) in [(came, &here), (exported, &there)] {
        let after = chunks(dir);
        assert!(before.iter().all(|chunk| after.contains(chunk)), "{dir:?}");
    }
    let id = |socket: &[&str]| {
        let args = [
            socket,
            &["image", "inspect", "--format", "{{.Id}}", &image.0],
        ]
        .concat();
        docker(&args).unwrap()
    };
    assert_eq!(id(&["-H", &second.socket()]), id(&[]));
    let events = world.cli(1, &["events", "--json"]).await.ok();
    assert!(events.contains(": received "), "{events}");
    // An image for another architecture is refused, even though a node has it.
    let args = [
        "run",
        "--wait",
        "--constraint",
        "name=node-1",
        "--image",
        &foreign.image,
        "--",
        "true",
    ];
    let output = world.cli(1, &args).await.fails(1);
    assert!(output.contains("arch in ("), "{output}");
    for at in [0, 1] {
        foreign.node(&world, at).await;
    }
    let left = second.docker(&["ps", "-aq"]).unwrap();
    drop(image);
    foreign.end(world).await;
    let left_then = second.docker(&["ps", "-aq"]).unwrap();
    assert_eq!(left_then.trim(), "", "{left}");
}

/// Runs an image on a node. The task prints the size of the image's random data.
fn run_on(world: &World, node: &str, image: &str, more: &[&str]) -> tokio::process::Child {
    let on = format!("name={node}");
    let args = ["run", "--wait", "--constraint", &on, "--image", image];
    let script = ["--", "sh", "-c", "wc -c < /random"];
    world.spawn(0, &[&args[..], more, &script].concat())
}

fn size(output: CommandResult) -> u64 {
    output.ok().trim().parse().unwrap()
}

/// Waits until some chunks have arrived.
async fn wait_for_chunks(dir: &Path) {
    until_true("some chunks have arrived", SOON, || chunks(dir).len() >= 4).await;
}

#[tokio::test]
async fn an_image_is_pulled_once_survives_the_loss_of_its_source_and_is_evicted_when_unused() {
    let Some(second) = PrivateRuntime::empty().await else {
        return;
    };
    let [Some(image), Some(other)] = [24, 1].map(|mib| or_skipped(|| LargeImage::make(mib))) else {
        return;
    };
    let mut world = World::with(3, &["--transfer-rate", "4MiB"]).await;
    let flags = ["--docker-host", &second.socket(), "--image-cache", "8MiB"];
    world.fleet.set_flags(&flags);
    world.fleet.add().await.unwrap();
    world.formed(4).await;
    let output = run_on(
        &world,
        "node-3",
        &image.0,
        &["--count", "12", "--cpu", "100m"],
    );
    wait_for_chunks(&world.member(3).dir).await;
    // Kill the sender. The receiver switches to another node.
    let events = world.cli(3, &["events", "--json"]).await.ok();
    let from = events.split(" MiB) from ").nth(1).unwrap();
    let from = from.split('"').next().unwrap();
    let nodes = world.client(3).nodes().await.unwrap().items;
    let holder = nodes.iter().find(|node| node.name == from).unwrap();
    let at: usize = holder.name.trim_start_matches("node-").parse().unwrap();
    world.fleet.kill(at, false);
    drop(output);
    let has = |image: &LargeImage| second.docker(&["image", "inspect", &image.0]).is_ok();
    until_true("the image has arrived", SOON, || has(&image)).await;
    let job = world.first_job(3).await;
    crate::world::all_succeeded_once(&world.over(3, &job).await, 12);
    let load = match Kind::under_test() {
        Kind::Installed | Kind::Docker29 => "event=load",
        Kind::Podman => "event=loadfromarchive",
    };
    let loads = ["events", "--since", "1h", "--until", "0s", "--filter", load];
    // Podman can end the list before it has read its log.
    let loads = until("the load is listed", SOON, async || {
        let listed = Some(second.docker(&loads)?).filter(|list| !list.is_empty());
        listed.ok_or_else(|| "no events".to_owned())
    })
    .await;
    assert_eq!(loads.lines().count(), 1, "{loads}");
    // The next image does not fit into the cache beside the first.
    assert!(has(&image));
    until_true("its containers are gone", SOON, || {
        second.docker(&["ps", "-aq"]).unwrap().is_empty()
    })
    .await;
    let other_node = usize::from(at == 0);
    let on = [
        "run",
        "--wait",
        "--constraint",
        "name=node-3",
        "--image",
        &other.0,
        "--",
        "true",
    ];
    world.cli(other_node, &on).await.ok();
    assert!(has(&other) && !has(&image));
    world.end().await;
}

#[tokio::test]
async fn an_image_transfer_survives_a_full_disk_a_corrupt_chunk_and_a_runtime_outage() {
    let Some(second) = PrivateRuntime::empty().await else {
        return;
    };
    let Some(image) = or_skipped(|| LargeImage::make(24)) else {
        return;
    };
    let mut world = World::with(1, &["--transfer-rate", "2MiB"]).await;
    let mut proxy = SocketProxy::to(world.root(), second.path("e.sock"));
    world.fleet.set_flags(&["--docker-host", proxy.path()]);
    // 64 MiB are kept free.
    let dir = world.root().join("node-1");
    let Some(small) = SmallDisk::mount(&dir, "80m").await else {
        return skipped("no file system can be mounted here");
    };
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let full = finish(run_on(&world, "node-1", &image.0, &[])).await;
    let output = full.fails(127);
    assert!(output.contains("not enough disk space"), "{output}");
    assert!(chunks(&dir).is_empty());
    small.resize("200m").await;

    let output = run_on(&world, "node-1", &image.0, &[]);
    wait_for_chunks(&dir).await;
    proxy.close().await;
    // Corrupt, at the source, a chunk that has not been transferred yet.
    let (here, there) = (chunks(&dir), chunks(&world.member(0).dir));
    let name = |chunk: &(PathBuf, u64)| chunk.0.file_name().unwrap().to_owned();
    let known: Vec<_> = here.iter().map(name).collect();
    let left: Vec<_> = there
        .iter()
        .filter(|chunk| !known.contains(&name(chunk)))
        .collect();
    fs::write(&left.last().unwrap().0, "spoilt").unwrap();
    until_true("all chunks have arrived", SOON, || {
        chunks(&dir).len() >= there.len()
    })
    .await;
    proxy.open();
    assert_eq!(size(finish(output).await), 24 << 20);
    drop(proxy);
    world.fleet.leave(1).await.unwrap();
    drop(small);
    world.end().await;
}
