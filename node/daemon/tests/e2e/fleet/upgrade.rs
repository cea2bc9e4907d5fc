//! Upgrades from archives. The test of the packages has those by dpkg, under systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use starling_api::fleet::UpgradeView;

use crate::world::{EXE, SOON, World, shell, until};

/// An archive whose program runs `script`, and then a copy of the program under test.
fn archive(root: &Path, name: &str, script: &str) -> String {
    let (dir, package) = (
        root.join(name),
        format!(
            "starling-{}-{}-unknown-linux-gnu",
            env!("CARGO_PKG_VERSION"),
            std::env::consts::ARCH
        ),
    );
    let program = dir.join(&package).join("usr/bin/starling");
    fs::create_dir_all(program.parent().unwrap()).unwrap();
    fs::write(
        &program,
        format!("#!/bin/sh\n{script}\nexec {}/real \"$@\"\n", root.display()),
    )
    .unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let file = format!("{}/{package}.tar.gz", dir.display());
    assert!(
        std::process::Command::new("tar")
            .args(["-czf", &file, &package])
            .current_dir(dir)
            .status()
            .unwrap()
            .success()
    );
    file
}

pub(crate) async fn upgrade_when(
    world: &World,
    at: usize,
    holds: impl Fn(&UpgradeView) -> bool,
) -> UpgradeView {
    until("the upgrade has the state", SOON, async || {
        let view = world
            .client(at)
            .upgrade()
            .await
            .map_err(|it| it.to_string())?;
        holds(&view)
            .then(|| view.clone())
            .ok_or_else(|| format!("{view:?}"))
    })
    .await
}

pub(crate) fn states(view: &UpgradeView) -> Vec<&str> {
    let mut states = Vec::from_iter(view.nodes.iter().map(|it| &*it.state));
    states.sort_unstable();
    states
}

#[tokio::test]
async fn a_bad_package_stops_at_the_first_node_and_a_good_one_reaches_an_offline_node() {
    let mut world = World::with_timeouts(0, &[], "trial=2s").await;
    // The test restarts the daemon, as systemd would.
    world.fleet.set_env("STARLING_LEAVE_STATUS", "0");
    let root = world.root().to_owned();
    fs::copy(EXE, root.join("real")).unwrap();
    for at in 0..3 {
        let program = root.join(format!("starling-{at}"));
        fs::hard_link(root.join("real"), &program).unwrap();
        world.fleet.set_program(&program);
        world.fleet.add().await.unwrap();
        world.keep_address(at).await;
    }
    let restart = async |world: &mut World, at: usize| {
        world
            .fleet
            .set_program(&root.join(format!("starling-{at}")));
        world.boot(at).await;
    };
    world.fleet.hang_up(2).await.unwrap();
    world.fleet.members[2].flags.push("--no-upgrade".into());
    restart(&mut world, 2).await;
    world.formed(3).await;

    let unable = archive(
        &root,
        "unable",
        r#"[ "$1" != check-state ] || { echo unknown format >&2; exit 1; }"#,
    );
    let refused = world.cli(2, &["upgrade", &unable]).await;
    assert!(
        refused.code == 1
            && refused
                .out
                .contains("cannot read a copy of the node's data: unknown format"),
        "{refused:?}"
    );

    let crashing = archive(&root, "crashing", r#"[ "$1" != up ] || exit 9"#);
    world.cli(2, &["upgrade", "--detach", &crashing]).await.ok();
    let is_lost = |it: &starling_api::fleet::NodeUpgrade| it.state == "installing" && !it.is_live;
    let view = upgrade_when(&world, 2, |it| it.nodes.iter().any(is_lost)).await;
    let name = &view.nodes.iter().find(|it| is_lost(it)).unwrap().node.name;
    let first = world
        .fleet
        .members
        .iter()
        .position(|it| it.name == *name)
        .unwrap();
    // A restart does not make a node forget the one that has disappeared.
    world.fleet.kill(first, true);
    world.fleet.hang_up(2).await.unwrap();
    restart(&mut world, 2).await;
    upgrade_when(&world, 2, |it| it.nodes.iter().any(is_lost)).await;
    restart(&mut world, first).await;
    // The halt is in the membership log and the failure in a node's record, so either can arrive first.
    let has_failed = |node: &starling_api::fleet::NodeUpgrade| node.state == "failed";
    let view = upgrade_when(&world, 2, |view| {
        view.halted.is_some() && view.nodes.iter().any(has_failed)
    })
    .await;
    assert_eq!(states(&view), ["failed", "skipped", "waiting"]);
    assert!(
        world
            .cli(2, &["status"])
            .await
            .out
            .contains("and is halted")
    );

    // A node that was offline takes its turn later.
    let late = 1 - first;
    let mut job = shell(1, "exec sleep 1000");
    job.constraints = vec![format!("name={name}")];
    let job = world.client(2).submit(&job).await.unwrap().job;
    let before = world.job_when(2, &job, |it| it.summary.running == 1).await;
    world.fleet.hang_up(late).await.unwrap();
    world
        .cli(2, &["upgrade", "--detach", &archive(&root, "good", "")])
        .await
        .ok();
    upgrade_when(&world, 2, |it| states(it) == ["done", "skipped", "waiting"]).await;
    restart(&mut world, late).await;
    upgrade_when(&world, 2, |it| states(it) == ["done", "done", "skipped"]).await;
    let is_script = |at: usize| {
        fs::metadata(root.join(format!("starling-{at}")))
            .unwrap()
            .len()
            < 1_000
    };
    assert_eq!([0, 1, 2].map(is_script), [true, true, false]);
    let after = world.job_when(2, &job, |it| it.summary.running == 1).await;
    assert_eq!(after.tasks[0].epoch, before.tasks[0].epoch);
    for at in [0, 1] {
        let environment = format!("/proc/{}/environ", world.member(at).pid().unwrap());
        until("the trial has ended", SOON, async || {
            let is_on_trial = String::from_utf8_lossy(&fs::read(&environment).unwrap())
                .contains("STARLING_INSTALLED_PROGRAM");
            (!is_on_trial && world.client(at).health().await.is_ok())
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_reload_continues_a_trial_and_a_shutdown_postpones_it() {
    let mut world = World::with_timeouts(0, &[], "trial=1h").await;
    let (root, program) = (world.root().to_owned(), world.root().join("starling"));
    fs::copy(EXE, root.join("real")).unwrap();
    fs::hard_link(root.join("real"), &program).unwrap();
    world.fleet.set_program(&program);
    world.fleet.add().await.unwrap();
    world
        .cli(0, &["upgrade", "--detach", &archive(&root, "good", "")])
        .await
        .ok();
    let is_on_trial = async |world: &World, since| {
        let node = world
            .node_when(0, "node-0", SOON, |it| it.incarnation > since)
            .await;
        let running = fs::read_link(format!("/proc/{}/exe", world.member(0).pid().unwrap()));
        (running.unwrap() == root.join("real"), node.incarnation)
    };
    let await_trial = async |world: &World| {
        until("the trial has begun", SOON, async || {
            Some(is_on_trial(world, 0).await)
                .filter(|it| it.0)
                .ok_or_else(String::new)
        })
        .await
        .1
    };
    let before = await_trial(&world).await;
    upgrade_when(&world, 0, |it| states(it) == ["installing"]).await;
    let before = before.max(is_on_trial(&world, 0).await.1);
    world.member(0).signal(rustix::process::Signal::USR2);
    assert!(is_on_trial(&world, before).await.0);
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    await_trial(&world).await;
    assert_eq!(world.client(0).upgrade().await.unwrap().halted, None);
    world.end().await;
}
