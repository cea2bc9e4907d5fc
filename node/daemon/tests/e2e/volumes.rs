//! Commands for named volumes.

use starling_api::{JobDetail, NodeState, NodeView};

use crate::files::stored;
use crate::world::{SOON, World, until};

const LOG: &str = "$STARLING_VOLUME_DB/log";

/// A process that keeps its data in the volume `db`.
fn service(name: &str) -> Vec<String> {
    let script = format!("echo started >> {LOG}; exec sleep 1000");
    let words = ["run", "--name", name, "--volume", "db", "--", "sh", "-c"];
    words
        .map(str::to_owned)
        .into_iter()
        .chain([script])
        .collect()
}

async fn run(world: &World, at: usize, args: &[String]) {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    world.cli(at, &args).await.ok();
}

async fn starts(world: &World, at: usize) -> String {
    let script = format!("cat {LOG}");
    let args = ["run", "--wait", "--volume", "db", "--", "sh", "-c", &script];
    world.cli(at, &args).await.ok()
}

#[tokio::test]
async fn a_volume_is_shown_and_deleted_unless_a_task_uses_it() {
    let world = World::of(2).await;
    run(&world, 0, &service("db")).await;
    let runs = |job: &JobDetail| job.summary.running == 1;
    let job = world.job_when(0, "db", runs).await;
    let home = job.tasks[0].node.clone().unwrap();
    for at in [0, 1] {
        until("both nodes know the volume's home", SOON, async || {
            let known = world.cli(at, &["volume", "ls"]).await.ok();
            known.contains("db").then_some(()).ok_or(known)
        })
        .await;
        let shown = world.cli(at, &["volume", "inspect", "db"]).await.ok();
        for part in [
            &home.name[..],
            "(available)",
            "8B",
            &job.tasks[0].id,
            "(db)",
        ] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let error = world
            .cli(at, &["volume", "rm", "db", "--yes"])
            .await
            .fails(1);
        assert!(error.contains("volume db is in use by task"), "{error}");
    }
    let unknown = ["volume", "inspect", "unknown"];
    assert!(
        world
            .cli(0, &unknown)
            .await
            .fails(1)
            .contains("volume `unknown` not found")
    );
    world.cli(1, &["stop", "db"]).await.ok();
    world
        .job_when(0, "db", |job| job.summary.running == 0)
        .await;
    assert_eq!(starts(&world, 1).await, "started\n");
    // Without a terminal there is no confirmation prompt.
    let error = world.cli(1, &["volume", "rm", "db"]).await.fails(2);
    assert!(error.contains("--yes"), "{error}");
    assert_eq!(starts(&world, 0).await, "started\n");
    let other = 1 - usize::from(home.name.as_bytes()[5] - b'0');
    let gone = ["volume", "rm", "db", "--yes", "--json"];
    assert!(world.cli(other, &gone).await.ok().contains("\"db\""));
    let left = world.client(other).volumes().await.unwrap().items;
    assert_eq!(left, []);
    let directory = ["run", "--wait", "--volume", "db", "--", "sh", "-c"];
    let script = "ls -A $STARLING_VOLUME_DB | wc -l";
    let args = [&directory[..], &[script]].concat();
    assert_eq!(world.cli(0, &args).await.ok().trim(), "0");
    world.end().await;
}

#[tokio::test]
async fn the_volume_of_an_active_job_without_a_task_is_not_deleted() {
    let world = World::of(1).await;
    world
        .submit(
            0,
            &[
                "--name",
                "db",
                "--restart",
                "always",
                "--volume",
                "db",
                "--",
                "sleep",
                "1000",
            ],
        )
        .await;
    world
        .job_when(0, "db", |job| job.summary.running == 1)
        .await;
    world.cli(0, &["scale", "db", "0"]).await.ok();
    world
        .job_when(0, "db", |job| job.summary.running == 0)
        .await;
    let error = world
        .cli(0, &["volume", "rm", "db", "--yes"])
        .await
        .fails(1);
    assert!(error.contains("active job db"), "{error}");
    world.end().await;
}

/// The name of the home node of the volume `db`.
async fn home(world: &World) -> String {
    let volume = world.client(0).volume("db").await.unwrap();
    volume.node.name
}

#[tokio::test]
async fn a_holder_repairs_a_damaged_copy_from_another_holder() {
    let mut world = World::of(3).await;
    let make = "head -c 100000 /dev/urandom >$STARLING_VOLUME_DB/data";
    world
        .cli(
            0,
            &[
                "run", "--wait", "--on", "node-0", "--volume", "db", "--", "sh", "-c", make,
            ],
        )
        .await
        .ok();
    for holder in ["node-1", "node-2"] {
        world.cli(0, &["volume", "copy", "db", holder]).await.ok();
    }
    world.fleet.leave(1).await.unwrap();
    let chunk = stored(&world, 1, "chunks").remove(0);
    let intact = std::fs::read(&chunk).unwrap();
    std::fs::write(&chunk, vec![1; intact.len()]).unwrap();
    world.boot(1).await;
    until("the chunk is repaired", SOON, async || {
        let found = std::fs::read(&chunk).map_err(|it| it.to_string())?;
        (found == intact)
            .then_some(())
            .ok_or_else(|| "it is damaged".to_owned())
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn a_volume_is_copied_and_moved_with_its_data() {
    let world = World::of(2).await;
    let make = "mkdir $STARLING_VOLUME_DB/part; echo kept >$STARLING_VOLUME_DB/part/text; \
                head -c 3000000 /dev/urandom >$STARLING_VOLUME_DB/large; sha256sum <$STARLING_VOLUME_DB/large";
    let job = |script| ["run", "--wait", "--volume", "db", "--", "sh", "-c", script];
    let sum = world.cli(0, &job(make)).await.ok();
    let at = usize::from(home(&world).await.as_bytes()[5] - b'0');
    let (here, there) = (format!("node-{at}"), format!("node-{}", 1 - at));
    let error = world
        .cli(0, &["volume", "copy", "db", &here])
        .await
        .fails(1);
    assert!(error.contains("already"), "{error}");
    let error = world
        .cli(0, &["volume", "copy", "db", "nowhere"])
        .await
        .fails(1);
    assert!(error.contains("nowhere"), "{error}");
    let output = world
        .cli(1 - at, &["volume", "copy", "db", &there])
        .await
        .ok();
    assert!(output.contains(&format!("{there} has db")), "{output}");
    until("its copy is known", SOON, async || {
        let shown = world.cli(at, &["volume", "inspect", "db"]).await.ok();
        shown
            .contains(&format!("on {there}: 2.9MiB"))
            .then_some(())
            .ok_or(shown)
    })
    .await;
    // A volume in use cannot be moved.
    run(&world, 0, &service("db")).await;
    let runs = |job: &JobDetail| job.summary.running == 1;
    world.job_when(0, "db", runs).await;
    let moves = ["volume", "copy", "db", &there, "--move", "--json"];
    let error = world.cli(at, &moves).await.fails(1);
    assert!(error.contains("volume db is in use by task"), "{error}");
    assert_eq!(home(&world).await, here);
    world.cli(0, &["stop", "db"]).await.ok();
    world
        .job_when(0, "db", |job| job.summary.running == 0)
        .await;
    let moved = world.cli(at, &moves).await.json();
    assert_eq!(moved["done"], true, "{moved}");
    until("both nodes know the volume's home", SOON, async || {
        let homes = [0, 1].map(|at| world.client(at));
        for client in homes {
            let volume = client.volume("db").await.unwrap();
            (volume.node.name == there)
                .then_some(())
                .ok_or_else(|| format!("{volume:?}"))?;
        }
        Ok(())
    })
    .await;
    let read = "cat $STARLING_VOLUME_DB/part/text $STARLING_VOLUME_DB/log; sha256sum <$STARLING_VOLUME_DB/large; \
                echo $STARLING_NODE";
    let found = world.cli(0, &job(read)).await.ok();
    assert_eq!(found, format!("kept\nstarted\n{sum}{there}\n"));
    // Move it back. The old data on that node is retained under another name.
    let back = ["volume", "copy", "db", &here, "--move"];
    world.cli(0, &back).await.ok();
    let beside = std::fs::read_dir(world.member(at).dir.join("volumes")).unwrap();
    let names = beside.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
    assert!(
        names.contains(&"db.before-3".to_owned()) && names.len() == 2,
        "{names:?}"
    );
    world.end().await;
}

/// Waits until the output of a command contains a text.
async fn shows(world: &World, at: usize, args: &[&str], text: &str) {
    until(text, SOON, async || {
        let shown = world.cli(at, args).await.ok();
        shown.contains(text).then_some(()).ok_or(shown)
    })
    .await;
}

#[tokio::test]
async fn a_volume_is_restored_promoted_and_adopted_and_its_copy_is_protected() {
    let mut world = World::of(2).await;
    let write = format!("echo first >> {LOG}");
    let job = [
        "run",
        "--wait",
        "--volume",
        "db:every=1h",
        "--",
        "sh",
        "-c",
        &write,
    ];
    world.cli(0, &job).await.ok();
    shows(&world, 0, &["volume", "ls"], "up to date").await;
    let here = home(&world).await;
    let at = usize::from(here.as_bytes()[5] - b'0');
    let other = 1 - at;
    shows(&world, other, &["volume", "ls"], "1/1").await;
    for refused in [
        &["forget", "db"][..],
        &["rm", "db", "-y"],
        &["promote", "db"],
    ] {
        let error = world
            .cli(other, &[&["volume"], refused].concat())
            .await
            .fails(1);
        assert!(error.contains("--force"), "{error}");
    }

    let directory = world.member(at).dir.join("volumes/db");
    std::fs::remove_dir_all(&directory).unwrap();
    assert_eq!(starts(&world, 0).await, "first\n");
    shows(
        &world,
        other,
        &["events", "--since", "1h"],
        "volume db was restored",
    )
    .await;

    world.keep_address(at).await;
    world.fleet.kill(at, true);
    std::fs::write(directory.join("log"), "only on the old home\n").unwrap();
    let is_dead = |node: &NodeView| node.state == NodeState::Dead;
    world.node_when(other, &here, SOON, is_dead).await;
    world.cli(other, &["volume", "promote", "db"]).await.ok();
    assert_eq!(starts(&world, other).await, "first\n");

    world.boot(at).await;
    let leftover = format!("leftover db.before-3 on {here}");
    shows(&world, other, &["volume", "inspect", "db"], &leftover).await;
    assert!(!directory.exists());
    let adopt = ["volume", "adopt", "db", &here, "--force"];
    world.cli(other, &adopt[..4]).await.fails(1);
    world.cli(other, &adopt).await.ok();
    assert_eq!(starts(&world, at).await, "only on the old home\n");

    shows(
        &world,
        at,
        &["volume", "inspect", "db"],
        "leftover db.before-4",
    )
    .await;
    world
        .cli(at, &["volume", "rm", "db", "-y", "--force"])
        .await
        .ok();
    let left = world.client(at).volume_status().await.unwrap();
    assert!(
        left.items.is_empty() && left.leftovers.is_empty(),
        "{left:?}"
    );
    world.end().await;
}
