//! `starling nodes replace`.

use starling_api::{MemberRole, NodeState, TaskState};
use starling_testing::has_programs;

use super::{import, init, notes, text};
use crate::world::{SOON, World, temp_dir};

const OLD: usize = 1;
const NEW: usize = 3;

/// A service that is pinned to the old node, and that prints the file of its volume.
async fn pinned(world: &World, volume: &str) -> String {
    let script = format!(
        "cat $STARLING_VOLUME_{}/notes.txt; exec sleep 1000",
        volume.to_uppercase()
    );
    let volume = format!("--volume={volume}:copies=0");
    let flags = [
        "--restart=always",
        "--on=node-1",
        "--constraint=disk=ssd",
        "--grace=0s",
    ];
    let line = [&flags[..], &[&volume, "--", "sh", "-c", &script]].concat();
    let job = world.submit(0, &line).await;
    runs_on(world, &job, "node-1").await;
    job
}

async fn runs_on(world: &World, job: &str, node: &str) {
    world
        .job_when(0, job, |job| {
            let task = &job.tasks[0];
            task.state == TaskState::Running
                && task.node.as_ref().is_some_and(|host| host.name == node)
        })
        .await;
}

async fn check_replacement(role: MemberRole) {
    let (dir, mut world) = (temp_dir(), World::with(3, &["--failure-timeout=3s"]).await);
    if role == MemberRole::Worker {
        let demotion = [
            "trust",
            "grant",
            "node-1",
            "--role=worker",
            "--label=disk=ssd",
        ];
        world.cli(0, &demotion).await.ok();
    }
    world
        .cli(0, &["nodes", "label", "node-1", "disk=ssd"])
        .await
        .ok();
    let import_on_old = async |volume: &str, data: &str| {
        import(&world, 0, volume, data.as_bytes()).await;
        world
            .cli(0, &["volume", "copy", volume, "node-1", "--move"])
            .await
            .ok();
    };
    import_on_old("saved", "only in the backup").await;
    import_on_old("copied", "older in the backup").await;
    let saved = pinned(&world, "saved").await;
    let repository = dir.path().join("repository");
    let runner = if role == MemberRole::Admin {
        "--node=node-1"
    } else {
        "--node=node-2"
    };
    init(&world, dir.path(), &[text(&repository), runner]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    let file = world.member(OLD).dir.join("volumes/copied/notes.txt");
    std::fs::write(file, "newer in the copy").unwrap();
    world
        .cli(0, &["volume", "copy", "copied", "node-2"])
        .await
        .ok();
    let script = "echo data >$STARLING_VOLUME_LOST/notes.txt; exec sleep 1000";
    let flags = [
        "--restart=always",
        "--on=node-1",
        "--volume=lost:copies=0",
        "--grace=0s",
    ];
    let lost = world
        .submit(0, &[&flags[..], &["--", "sh", "-c", script]].concat())
        .await;
    runs_on(&world, &lost, "node-1").await;

    world.fleet.add().await.unwrap();
    world.formed(4).await;
    let command = ["nodes", "replace", "node-1", "node-3"];
    assert!(world.cli(0, &command).await.fails(1).contains("is alive"));
    world.fleet.kill(OLD, false);
    let is_dead = |node: &starling_api::NodeView| node.state == NodeState::Dead;
    world.node_when(0, "node-1", SOON, is_dead).await;

    let errors = world.cli(0, &command).await.fails(1);
    let problems = Vec::from_iter(errors.lines().filter(|line| line.starts_with("error")));
    assert!(
        matches!(problems[..], [only] if only.contains("volume forget lost")),
        "{errors}"
    );
    assert!(!errors.contains("volume forget saved"), "{errors}");
    assert_eq!(notes(&world, NEW, "saved"), b"only in the backup");
    assert_eq!(notes(&world, NEW, "copied"), b"newer in the copy");
    runs_on(&world, &saved, "node-3").await;
    let why = world.cli(0, &["why", &lost]).await.ok();
    assert!(
        !world
            .member(NEW)
            .dir
            .join("volumes/lost/notes.txt")
            .exists(),
        "{why}"
    );
    let members = world.client(0).trust().await.unwrap().members;
    let new = members
        .iter()
        .find(|member| member.node.name == "node-3")
        .unwrap();
    assert_eq!(new.role, Some(role));

    world.cli(0, &["volume", "forget", "lost"]).await.ok();
    world.cli(0, &command).await.ok();
    runs_on(&world, &lost, "node-3").await;
    let volumes = world.client(0).volumes().await.unwrap().items;
    assert!(
        volumes.iter().all(|volume| volume.node.name == "node-3"),
        "{volumes:?}"
    );
    world.cli(0, &["backup", "now"]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_new_node_takes_the_place_of_the_admin_that_made_the_backups() {
    if has_programs(&["restic"]) {
        check_replacement(MemberRole::Admin).await;
    }
}

#[tokio::test]
async fn a_new_node_takes_the_place_of_a_worker() {
    if has_programs(&["restic"]) {
        check_replacement(MemberRole::Worker).await;
    }
}
