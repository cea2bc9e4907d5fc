//! `starling upgrade` from the previous release to this version.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use starling_api::JobRequest;

use super::{previous, released};
use crate::declared::{self, processes_are};
use crate::fleet::upgrade::{states, upgrade_when};
use crate::world::{EXE, SOON, World, finish_within, program, shell, until, until_true};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SERVICES: [&str; 3] = ["web0-1", "web1-1", "web2-1"];

/// The installed program of a node, which the upgrade replaces.
fn installed(world: &World, at: usize) -> PathBuf {
    world.root().join(format!("bin-{at}/starling"))
}

/// A cluster with a node for each of these programs, and a service on each node.
async fn cluster(programs: [&Path; 3], timeouts: Option<&str>) -> World {
    let mut world = World::of(0).await;
    if let Some(timeouts) = timeouts {
        world.fleet.set_env("STARLING_TEST_TIMEOUTS", timeouts);
    }
    // The test restarts a daemon, as systemd would.
    world.fleet.set_env("STARLING_LEAVE_STATUS", "0");
    let mut file = String::new();
    for (at, source) in programs.into_iter().enumerate() {
        let program = installed(&world, at);
        fs::create_dir(program.parent().unwrap()).unwrap();
        fs::copy(source, &program).unwrap();
        world.fleet.set_program(&program);
        world.fleet.add().await.unwrap();
        // A reload keeps the arguments, so the daemon needs its fixed port from the start.
        world.has_address_book(at).await;
        world.keep_address(at).await;
        world.fleet.hang_up(at).await.unwrap();
        world.boot(at).await;
        let keys = format!("constraints = ['name=node-{at}']\nreplace_after = '5m'");
        file += &declared::service(&world, &format!("web{at}"), 1, &keys);
    }
    world.formed(3).await;
    let file = declared::write(&world, &file);
    world.cli(0, &["apply", "-f", &file]).await.ok();
    processes_are(&world, &SERVICES).await;
    world
}

/// An archive with this version's programs.
async fn package(world: &World) -> String {
    let name = format!(
        "starling-{VERSION}-{}-unknown-linux-gnu",
        std::env::consts::ARCH
    );
    let root = world.root().to_str().unwrap();
    let script = r#"cd "$0" && mkdir -p "$1/usr/bin" && cp "$2" "$2-runner" "$1/usr/bin" &&
        tar -I 'gzip -1' -cf "$1.tar.gz" "$1""#;
    program("sh", &["-c", script, root, &name, EXE]).await.ok();
    format!("{root}/{name}.tar.gz")
}

/// The version that a node's daemon reports, unless it is reloading.
async fn running_version(world: &World, at: usize) -> Option<String> {
    Some(world.client(at).health().await.ok()?.version)
}

async fn is_upgraded(world: &World, at: usize) -> bool {
    let shown = program(installed(world, at).to_str().unwrap(), &["--version"]).await;
    shown.ok().trim() == format!("starling {VERSION}")
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn three_nodes_are_upgraded_under_load_without_restarting_a_task() {
    let Some(old) = previous() else { return };
    let world = cluster([&old; 3].map(PathBuf::as_path), Some("trial=5s")).await;
    let package = package(&world).await;
    let starts = world.root().join("load");
    let script = format!("echo $STARLING_INDEX >>{}; sleep 0.3", starts.display());
    let load = JobRequest {
        max_parallel: Some(6),
        ..shell(50_000, &script)
    };
    let load = world.client(1).submit(&load).await.unwrap().job;

    let upgrade = world.spawn(0, &["upgrade", &package]);
    finish_within(upgrade, 10 * SOON).await.ok();
    for at in 0..3 {
        until("the node runs this version", SOON, async || {
            let version = running_version(&world, at).await;
            let is_new = version.as_deref() == Some(VERSION);
            is_new.then_some(()).ok_or_else(|| format!("{version:?}"))
        })
        .await;
        assert!(is_upgraded(&world, at).await);
    }

    let started = || fs::read_to_string(&starts).unwrap();
    let before = started().lines().count();
    until_true("the load continues", SOON, || {
        started().lines().count() > before + 20
    })
    .await;
    let job = world.job_when(0, &load, |_| true).await;
    let repeated = job
        .tasks
        .iter()
        .filter(|task| task.attempts > 1 || task.moves > 0);
    let repeated = Vec::from_iter(repeated);
    let started = started();
    let distinct = BTreeSet::from_iter(started.lines());
    assert_eq!(distinct.len(), started.lines().count(), "{repeated:#?}");
    assert_eq!(
        (job.summary.failed, job.summary.retries),
        (0, 0),
        "{repeated:#?}"
    );
    assert_eq!(processes_are(&world, &SERVICES).await, SERVICES.len());
    world.end().await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn a_failed_trial_returns_to_the_previous_release_with_all_that_was_stored() {
    let Some(old) = previous() else { return };
    let mut world = cluster([&old; 3].map(PathBuf::as_path), Some("trial=1h")).await;
    let upgrade = ["upgrade", "--detach", &package(&world).await];
    world.cli(0, &upgrade).await.ok();
    let first = until("a trial has begun", 5 * SOON, async || {
        for at in 0..3 {
            if running_version(&world, at).await.as_deref() == Some(VERSION) {
                return Ok(at);
            }
        }
        Err(String::new())
    })
    .await;
    world.formed(3).await;

    let keys =
        format!("constraints = ['name=node-{first}']\nreplace_after = '5m'\nvolumes = ['data']");
    let file = declared::write(&world, &declared::service(&world, "db", 1, &keys));
    world.cli(first, &["apply", "-f", &file]).await.ok();
    let all = [&["db-1"], &SERVICES[..]].concat();
    processes_are(&world, &all).await;
    world.noted(first).await;

    world.fleet.kill(first, true);
    world.fleet.set_program(&installed(&world, first));
    world.boot(first).await;
    let view = upgrade_when(&world, first, |view| view.halted.is_some()).await;
    assert_eq!(states(&view), ["failed", "waiting", "waiting"]);
    assert_ne!(running_version(&world, first).await.unwrap(), VERSION);
    world
        .job_when(first, "db", |job| job.summary.running == 1)
        .await;
    assert_eq!(processes_are(&world, &all).await, all.len());
    world.cli(first, &["stop", "db"]).await.ok();
    processes_are(&world, &SERVICES).await;
    world.end().await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn a_member_of_an_earlier_release_halts_the_upgrade_before_anything_changes() {
    let [.., earlier, old] = &released()[..] else {
        return;
    };
    let world = cluster([old, old, earlier], None).await;
    let incarnation = async |at: usize| {
        let name = format!("node-{at}");
        world.node_when(at, &name, SOON, |_| true).await.incarnation
    };
    let before = [incarnation(0).await, incarnation(1).await];

    let upgrade = world.spawn(0, &["upgrade", &package(&world).await]);
    let refused = finish_within(upgrade, 5 * SOON).await;
    assert_eq!(refused.code, 1, "{refused:?}");
    for part in ["node-2 (0.3.0", "upgrade these to 0.4.0", "nodes rm"] {
        assert!(refused.err.contains(part), "{refused:?}");
    }
    assert!(!is_upgraded(&world, 0).await && !is_upgraded(&world, 1).await);
    assert_eq!([incarnation(0).await, incarnation(1).await], before);
    assert_eq!(processes_are(&world, &SERVICES).await, SERVICES.len());
    world.end().await;
}
