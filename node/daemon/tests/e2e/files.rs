//! Input files of jobs, and their cleanup.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use starling_api::{FileEntry, FileRequest, JobRequest, TaskState};

use crate::world::{SOON, World, temp_dir, until, until_true};

/// The files under a subdirectory of a node's content store.
pub(crate) fn stored(world: &World, at: usize, what: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![world.member(at).dir.join("content").join(what)];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.path() {
                path if path.is_dir() => open.push(path),
                path => found.push(path),
            }
        }
    }
    found
}

/// A directory with a program, 3 MiB of data and a symbolic link.
fn sample_directory() -> tempfile::TempDir {
    let dir = temp_dir();
    fs::create_dir(dir.path().join("bin")).unwrap();
    let program = dir.path().join("bin/sum");
    fs::write(&program, "#!/bin/sh\ncksum < \"$1\"\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(dir.path().join("data"), data(3 << 20, 7)).unwrap();
    symlink("bin/sum", dir.path().join("sum")).unwrap();
    dir
}

/// Pseudo-random bytes, so that no two chunks are equal.
fn data(size: usize, seed: u32) -> Vec<u8> {
    let mut state = seed;
    let bytes = (0..size).map(|_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    });
    bytes.collect()
}

fn cksum(path: &Path) -> String {
    let output = std::process::Command::new("cksum")
        .stdin(fs::File::open(path).unwrap())
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

/// At this rate the transfer takes longer than a lease lasts.
#[tokio::test]
async fn a_lease_is_renewed_while_the_task_fetches_its_files() {
    let world = World::with(2, &["--transfer-rate", "1MiB"]).await;
    let dir = temp_dir();
    let file = dir.path().join("data");
    fs::write(&file, data(10 << 20, 3)).unwrap();
    let on = [
        "--partition",
        "stop",
        "--constraint",
        "name=node-1",
        "--file",
    ];
    let run = [&on[..], &[file.to_str().unwrap(), "--", "true"]].concat();
    let job = world.submit(0, &run).await;
    let job = world.over(0, &job).await;
    assert_eq!(job.tasks[0].state, TaskState::Succeeded, "{job:?}");
    assert_eq!(job.tasks[0].moves, 0, "{job:?}");
    world.end().await;
}

/// The link's queue holds two seconds of data, which is longer than the failure detector waits.
#[tokio::test]
async fn a_transfer_over_a_slow_link_does_not_starve_heartbeats() {
    let Some(wires) = crate::partitions::wires(2) else {
        return;
    };
    let world = World::on(&wires, 2).await;
    wires.limit_rate("1mbit").unwrap();
    let dir = temp_dir();
    let file = dir.path().join("data");
    fs::write(&file, data(768 << 10, 3)).unwrap();
    let on = ["run", "--wait", "--constraint", "name=node-1", "--file"];
    let run = [&on[..], &[file.to_str().unwrap(), "--", "true"]].concat();
    world.cli(0, &run).await.ok();
    for at in 0..2 {
        let metrics = world.client(at).metrics().await.unwrap();
        let is_zero = |line: &str| line == "starling_gossip_deaths_total 0";
        assert!(metrics.lines().any(is_zero), "{metrics}");
    }
    world.end().await;
}

/// Waits until all task directories are removed.
async fn wait_for_cleanup(world: &World, members: usize) {
    let dirs: Vec<_> = (0..members)
        .map(|at| world.member(at).dir.join("tasks/files"))
        .collect();
    until_true("the task directories are removed", SOON, || {
        dirs.iter()
            .all(|dir| fs::read_dir(dir).unwrap().next().is_none())
    })
    .await;
}

#[tokio::test]
async fn files_and_directories_are_copied_to_the_task() {
    let world = World::of(3).await;
    let source = sample_directory();
    let expected = cksum(&source.path().join("data"));
    let with = format!("{}:in", source.path().display());
    let lone = source.path().join("data").display().to_string();
    let output = world
        .cli(
            0,
            &[
                "run",
                "--wait",
                "--constraint",
                "name=node-2",
                "--file",
                &with,
                "--file",
                &lone,
                "--",
                "sh",
                "-c",
                "in/sum data; in/sum in/data; pwd; echo $STARLING_DIR; ls -a",
            ],
        )
        .await
        .ok();
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[..2], [expected.trim(), expected.trim()], "{output}");
    assert_eq!(lines[2], lines[3]);
    assert_eq!(lines[4..], [".", "..", "data", "in"]);
    // Identical content is stored once: the listing, the program, and three chunks of data.
    assert_eq!(stored(&world, 2, "chunks").len(), 5);
    wait_for_cleanup(&world, 3).await;
    world.end().await;
}

#[tokio::test]
async fn files_of_an_acknowledged_job_survive_the_node_that_accepted_it() {
    let mut world = World::of(3).await;
    let source = temp_dir();
    fs::write(source.path().join("data"), data(2 << 20, 9)).unwrap();
    let expected = cksum(&source.path().join("data"));
    let lone = source.path().join("data").display().to_string();
    // Keep the task unplaced until the accepting node and its disk are gone.
    world.client(0).drain("node-2", None).await.unwrap();
    let args = [
        "run",
        "--json",
        "--constraint",
        "name=node-2",
        "--file",
        &lone,
        "--",
        "sh",
        "-c",
        "cksum < data",
    ];
    let submitted = world.cli(0, &args).await.json();
    assert_eq!(submitted["file_copies"], 2, "{submitted}");
    let job = submitted["job"].as_str().unwrap().to_owned();
    world.fleet.kill(0, false);
    fs::remove_dir_all(world.member(0).dir.join("content")).unwrap();
    until("the drain ends", SOON, async || {
        let undrained = world.client(1).undrain("node-2").await;
        undrained.map_err(|error| error.to_string())
    })
    .await;
    world.over(1, &job).await;
    let output = world.cli(1, &["logs", &job]).await.ok();
    assert_eq!(output.trim(), expected.trim());
    world.boot(0).await;
    world.end().await;
}

#[tokio::test]
async fn a_corrupt_chunk_is_refused_and_fetched_from_another_node() {
    let world = World::of(3).await;
    let source = temp_dir();
    fs::write(source.path().join("data"), data(1 << 20, 11)).unwrap();
    let expected = cksum(&source.path().join("data"));
    let lone = source.path().join("data").display().to_string();
    let run = async |on: &str| {
        let on = format!("name={on}");
        let args = [
            "run",
            "--wait",
            "--constraint",
            &on,
            "--file",
            &lone,
            "--",
            "sh",
            "-c",
            "cksum < data",
        ];
        world.cli(0, &args).await
    };
    assert_eq!(run("node-1").await.ok().trim(), expected.trim());
    // Corrupt the chunk on the node that accepted the job, which is asked first.
    let [chunk] = &stored(&world, 0, "chunks")[..] else {
        panic!("one chunk");
    };
    let mut bytes = fs::read(chunk).unwrap();
    bytes[17] ^= 1;
    fs::write(chunk, bytes).unwrap();
    for at in [1, 2] {
        let path = &stored(&world, at, "chunks");
        if at == 2 {
            for path in path {
                fs::write(path, data(1 << 20, 12)).unwrap();
            }
        }
    }
    assert_eq!(run("node-2").await.ok().trim(), expected.trim());
    world.end().await;
}

#[tokio::test]
async fn invalid_files_are_refused_with_a_reason() {
    let world = World::with(1, &["--content-cache", "2MiB"]).await;
    let source = temp_dir();
    let at = |name: &str| source.path().join(name).display().to_string();
    fs::write(at("large"), data(3 << 20, 1)).unwrap();
    fs::create_dir(at("links")).unwrap();
    symlink("../large", at("links/out")).unwrap();
    for (file, code, word) in [
        (at("none"), 2, "none"),
        (at("links"), 2, "points outside the directory"),
        (at("large"), 1, "cache"),
        (format!("{}:../x", at("large")), 1, "cache"),
        (":x".to_owned(), 2, "PATH:DEST"),
    ] {
        let output = world
            .cli(0, &["run", "--file", &file, "--", "true"])
            .await
            .fails(code);
        assert!(output.contains(word), "{output}");
    }
    fs::write(at("small"), "x").unwrap();
    for (dest, word) in [
        ("../x", "`..`"),
        ("/etc/x", "absolute"),
        ("a//b", "empty component"),
    ] {
        let file = format!("{}:{dest}", at("small"));
        let output = world
            .cli(0, &["run", "--file", &file, "--", "true"])
            .await
            .fails(1);
        assert!(output.contains(word), "{output}");
    }
    // An API request that refers to content that was never uploaded.
    let job = JobRequest {
        files: vec![FileRequest::Long(FileEntry {
            hash: Some("0".repeat(52)),
            size: Some(1),
            dest: Some("x".into()),
            ..FileEntry::default()
        })],
        ..JobRequest::new(["true"])
    };
    let error = world.client(0).submit(&job).await.unwrap_err().to_string();
    assert!(error.contains("is not on this node"), "{error}");
    world.end().await;
}

/// A running task is unaffected when no node stores its files any more, and can still be stopped.
#[tokio::test]
async fn a_running_task_survives_the_loss_of_its_stored_files() {
    let mut world = World::of(2).await;
    let source = temp_dir();
    fs::write(source.path().join("data"), data(100, 3)).unwrap();
    let lone = source.path().join("data").display().to_string();
    let job = world
        .submit(
            0,
            &[
                "--restart",
                "always",
                "--file",
                &lone,
                "--constraint",
                "name=node-1",
                "--",
                "sleep",
                "1000",
            ],
        )
        .await;
    world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    world.fleet.kill(1, true);
    let _ = fs::remove_dir_all(world.member(1).dir.join("content"));
    let _ = fs::remove_dir_all(world.member(0).dir.join("content/chunks"));
    fs::create_dir(world.member(0).dir.join("content/chunks")).unwrap();
    world.boot(1).await;
    // The task keeps running, because its directory already exists.
    let detail = world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    assert_eq!(detail.tasks[0].state, TaskState::Running);
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    wait_for_cleanup(&world, 2).await;
    world.end().await;
}

/// Inline text lets API clients send a file without computing its hash.
#[tokio::test]
async fn a_job_file_can_contain_inline_files() {
    let world = World::of(1).await;
    let source = temp_dir();
    fs::write(source.path().join("data"), "beside").unwrap();
    let text = "command = ['sh', '-c', 'cat a/b.conf data; stat -c %a a/b.conf']\n\
                files = [{ text = \"x = 1\\n\", dest = 'a/b.conf', mode = '400' }, 'data']\n";
    let path = source.path().join("job.toml");
    fs::write(&path, text).unwrap();
    let path = path.display().to_string();
    let output = world.cli(0, &["apply", "--wait", "-f", &path]).await.ok();
    assert_eq!(output, "x = 1\nbeside400\n");
    let job = world.first_job(0).await;
    let page = world.cli(0, &["inspect", &job, "--json"]).await.ok();
    assert!(page.contains("a/b.conf"), "{page}");
    world.end().await;
}

#[tokio::test]
async fn a_process_finds_its_volume_again() {
    let world = World::of(2).await;
    let log = "$STARLING_VOLUME_WEB_DATA/log";
    for (at, text, expected) in [(0, "one", "one\n"), (1, "two", "one\ntwo\n")] {
        let script = format!("echo {text} >> {log}; cat {log}");
        let job = ["--volume", "web-data", "--", "sh", "-c", &script];
        let args = [&["run", "--wait"], &job[..]].concat();
        assert_eq!(world.cli(at, &args).await.ok(), expected);
    }
    let listed = world.cli(1, &["volume", "ls"]).await.ok();
    assert!(listed.contains("web-data"), "{listed}");
    let mount = ["run", "--volume", "web-data:/data", "--", "true"];
    let error = world.cli(0, &mount).await.fails(2);
    assert!(error.contains("add --image"), "{error}");
    world.end().await;
}
