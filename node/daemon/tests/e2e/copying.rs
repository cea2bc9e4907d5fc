//! `starling cp` and `starling exec --new` with process tasks.

use std::fs;
use std::process::Stdio;

use starling_api::TaskState;
use tokio::io::AsyncWriteExt;

use crate::world::{CommandResult, World, finish, is_root, starling};

pub(crate) async fn with_input(world: &World, args: &[&str], input: &[u8]) -> CommandResult {
    let mut command = starling(args);
    command.env("STARLING_DATA_DIR", &world.member(0).dir);
    let piped = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).await.unwrap();
    finish(child).await
}

/// Copies files to the empty `directory` of the job `web` and back, and fails to copy others.
pub(crate) async fn round_trip(world: &World, directory: &str) {
    let local = |path: &str| format!("{}/{path}", world.root().display());
    let remote = |path: &str| format!("web:{directory}/{path}");
    let cp = async |from: &str, to: &str| world.cli(0, &["cp", from, to]).await;
    let data = Vec::from_iter((0..700_000_u32).map(|index| (index % 251) as u8));
    fs::create_dir_all(local("site/sub")).unwrap();
    fs::write(local("site/sub/data"), &data).unwrap();
    fs::write(local("site/note"), "first").unwrap();
    std::os::unix::fs::symlink("note", local("site/link")).unwrap();

    cp(&local("site"), &remote("")).await.ok();
    cp(&local("site/."), &remote("other")).await.ok();
    cp(&remote("site"), &local("back")).await.ok();
    assert!(fs::read(local("back/sub/data")).unwrap() == data);
    assert!(fs::read_link(local("back/link")).is_ok());

    // A link at the destination is followed, and `-L` follows one at the source.
    fs::write(local("note"), "second").unwrap();
    cp(&local("note"), &remote("other/link")).await.ok();
    cp(&remote("other/."), &local("back")).await.ok();
    assert_eq!(fs::read(local("back/note")).unwrap(), b"second");
    world
        .cli(0, &["cp", "-L", &remote("site/link"), &local("note")])
        .await
        .ok();
    assert_eq!(fs::read(local("note")).unwrap(), b"first");

    let archive = cp(&remote("site/sub"), "-").await.bytes;
    with_input(world, &["cp", "-", &remote("")], &archive)
        .await
        .ok();
    let error = with_input(world, &["cp", "-", &remote("")], &archive[..400_000])
        .await
        .fails(1);
    assert!(error.contains("truncated"), "{error}");
    for (from, to, problem) in [
        (remote("missing"), local("note"), "no such file"),
        (remote("site"), local("note"), "the source is a directory"),
        (local("missing"), remote("sub/data"), "no such file"),
        (
            local("site"),
            remote("sub/data"),
            "the source is a directory",
        ),
        (local("note"), remote("missing/"), "no such directory"),
        (local("note"), remote("missing/note"), "no such file"),
    ] {
        let error = cp(&from, &to).await.fails(1).to_lowercase();
        assert!(error.contains(problem), "{from} to {to}: {error}");
    }
    assert_eq!(fs::read(local("note")).unwrap(), b"first");
    cp(&remote("sub/data"), &local("note")).await.ok();
    assert!(fs::read(local("note")).unwrap() == data);
}

#[tokio::test]
async fn files_are_copied_to_and_from_a_process_on_another_node_as_its_user() {
    let world = World::of(2).await;
    let mut job = vec!["--name", "web", "--constraint", "name=node-1"];
    job.extend(["--user", "nobody"].into_iter().filter(|_| is_root()));
    let id = world
        .submit(0, &[&job[..], &["--", "sleep", "1000"]].concat())
        .await;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    round_trip(&world, ".").await;
    let error = world.cli(0, &["cp", "web:/etc/shadow", "-"]).await.fails(1);
    assert!(error.contains("Permission denied"), "{error}");
    let left = world
        .cli(0, &["exec", "web", "find", "-name", ".starling-cp-*"])
        .await;
    assert_eq!(left.ok(), "");
    let events = world.cli(0, &["events", "--job", &id]).await.ok();
    assert!(
        events.contains("copying from `./site` in task web.0"),
        "{events}"
    );
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}

#[tokio::test]
async fn a_node_without_exec_refuses_copies_and_new_tasks() {
    let world = World::with(1, &["--no-exec"]).await;
    let id = world
        .submit(0, &["--name", "web", "--", "sleep", "1000"])
        .await;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    for args in [&["cp", "web:.", "-"][..], &["exec", "--new", "web", "true"]] {
        let error = world.cli(0, args).await.fails(1);
        assert!(error.contains("exec is disabled"), "{error}");
    }
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), 1);
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}

#[tokio::test]
async fn a_new_process_runs_at_the_volume_of_a_job_that_has_failed() {
    let world = World::of(2).await;
    let script = "echo $WORD >>$STARLING_VOLUME_DATA/log; exit 3";
    let job = [
        "run", "--wait", "--name", "db", "--volume", "data", "--env", "WORD=hi", "--", "sh", "-c",
        script,
    ];
    world.cli(1, &job).await.fails(3);
    world.cli(0, &["exec", "--new", "db"]).await.fails(3);
    let read = [
        "exec",
        "--new",
        "db",
        "sh",
        "-c",
        "cat $STARLING_VOLUME_DATA/log",
    ];
    assert_eq!(world.cli(0, &read).await.ok(), "hi\nhi\n");
    world.end().await;
}
