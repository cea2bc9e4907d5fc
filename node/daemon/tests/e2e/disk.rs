//! A full disk: submitting to that node fails with a clear error, its daemon survives, other nodes keep working, and
//! the node recovers when space is freed.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use starling_fleet::disks::Disk;
use starling_testing::skipped;

use crate::world::{
    SOON, World, all_succeeded_once, finish, is_root, program, starling, start, until,
};

/// A small file system, unmounted when dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) async fn mount(at: &Path, size: &str) -> Option<Self> {
        fs::create_dir_all(at).unwrap();
        let options = format!("size={size}");
        let output = program(
            "mount",
            &["-t", "tmpfs", "-o", &options, "tmpfs", at.to_str()?],
        )
        .await;
        (output.code == 0).then(|| Self(at.to_owned()))
    }

    pub(crate) async fn resize(&self, size: &str) {
        let options = format!("remount,size={size}");
        let at = self.0.to_str().unwrap();
        program("mount", &["-o", &options, at]).await.ok();
    }

    /// Fills the file system, and returns the path of the filler file.
    pub(crate) fn fill(&self) -> PathBuf {
        let path = self.0.join("ballast");
        let mut file = File::create(&path).unwrap();
        for block in [64 * 1024, 4096, 1] {
            while file.write_all(&vec![0; block]).is_ok() {}
        }
        // Also fill the last block of the daemon's log.
        let log = self.0.join("daemon.log");
        let mut log = File::options().append(true).open(log).unwrap();
        while log.write_all(b"\n").is_ok() {}
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because processes that use it are still being killed.
        let _ = std::process::Command::new("umount")
            .arg("-l")
            .arg(&self.0)
            .status();
    }
}

#[tokio::test]
async fn a_full_disk_is_reported_and_survived() {
    if !is_root() {
        return skipped("only root may mount a small file system");
    }
    let mut world = World::of(1).await;
    world.fleet.leave(0).await.unwrap();
    let dir = world.member(0).dir.clone();
    fs::remove_dir_all(&dir).unwrap();
    let Some(small) = SmallDisk::mount(&dir, "8m").await else {
        return skipped("no file system can be mounted here");
    };
    world.boot(0).await;
    let pid = world.member(0).pid();
    let before = world.submit(0, &["--", "true"]).await;
    world.over(0, &before).await;

    let ballast = small.fill();
    // Some pages may still be free in the store's file.
    let mut accepted = Vec::new();
    let error = until("the disk is full", SOON, async || {
        let long = "x".repeat(30_000);
        let output = world
            .cli(0, &["run", "--", "sh", "-c", "true", &long])
            .await;
        if output.code == 0 {
            accepted.push(output.out.trim().to_owned());
            return Err("the job was accepted".to_owned());
        }
        Ok(output.fails(1))
    })
    .await;
    assert!(error.contains("disk") || error.contains("space"), "{error}");
    assert!(error.contains("free"), "the error names no remedy: {error}");
    // The daemon still responds.
    world.cli(0, &["ps"]).await.ok();
    world.cli(0, &["nodes"]).await.ok();

    fs::remove_file(ballast).unwrap();
    let after = until("the node accepts jobs again", SOON, async || {
        let output = world.cli(0, &["run", "--", "true"]).await;
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(output.err)
        }
    })
    .await;
    all_succeeded_once(&world.over(0, &after).await, 1);
    for job in &accepted {
        world.over(0, job).await;
    }
    assert_eq!(world.member(0).pid(), pid);
    // Every acknowledged job is on disk.
    world.fleet.kill(0, false);
    world.boot(0).await;
    for job in accepted.iter().chain([&before, &after]) {
        world.over(0, job).await;
    }
    world.fleet.leave(0).await.unwrap();
    drop(small);
    world.end().await;
}

#[tokio::test]
async fn other_owners_keep_working_while_one_disk_is_full() {
    if !is_root() {
        return skipped("only root may mount a small file system");
    }
    let mut world = World::of(2).await;
    let Some(small) = SmallDisk::mount(&world.root().join("node-2"), "8m").await else {
        return skipped("no file system can be mounted here");
    };
    world.fleet.add().await.unwrap();
    world.formed(3).await;
    let pids: Vec<_> = (0..3).map(|at| world.member(at).pid()).collect();
    let job = ["--count", "6", "--", "true"];
    let before = world.submit(2, &job).await;
    all_succeeded_once(&world.over(2, &before).await, 6);
    // These tasks are running on the node when its disk fills, and finish afterwards. Their ends free some space, so a
    // lock delays them.
    let gate = world.root().join("gate");
    let lock = File::create(&gate).unwrap();
    lock.lock().unwrap();
    let there = [
        "--count",
        "60",
        "--cpu",
        "20m",
        "--constraint",
        "name=node-2",
        "--",
        "flock",
        "--shared",
        gate.to_str().unwrap(),
        "true",
    ];
    let running = world.submit(0, &there).await;
    world
        .job_when(0, &running, |job| job.summary.running == 60)
        .await;

    let ballast = small.fill();
    // Some pages may still be free in the store's file.
    let mut accepted = vec![before];
    let error = until("the disk is full", SOON, async || {
        let long = "x".repeat(30_000);
        let output = world
            .cli(2, &["run", "--", "sh", "-c", "true", &long])
            .await;
        if output.code == 0 {
            accepted.push(output.out.trim().to_owned());
            return Err("the job was accepted".to_owned());
        }
        Ok(output.fails(1))
    })
    .await;
    assert!(error.contains("disk") && error.contains("full"), "{error}");
    // The other nodes are a majority of the owners, so they accept and run jobs.
    for at in [0, 1, 0, 1] {
        let submitted = world.submit(at, &job).await;
        all_succeeded_once(&world.over(at, &submitted).await, 6);
        accepted.push(submitted);
    }
    // Every node sees that node-2 has no free disk space.
    for at in 0..3 {
        world
            .node_when(at, "node-2", SOON, |node| node.free.disk == 0)
            .await;
    }
    lock.unlock().unwrap();
    let finished = world.over(0, &running).await;
    all_succeeded_once(&finished, 60);
    assert!(
        finished
            .tasks
            .iter()
            .all(|task| (task.attempts, task.moves) == (1, 0))
    );
    accepted.push(running);

    fs::remove_file(ballast).unwrap();
    let after = until("the node accepts jobs again", SOON, async || {
        let output = world.cli(2, &["run", "--count", "6", "--", "true"]).await;
        if output.code == 0 {
            Ok(output.out.trim().to_owned())
        } else {
            Err(output.err)
        }
    })
    .await;
    all_succeeded_once(&world.over(2, &after).await, 6);
    accepted.push(after);
    // The node runs tasks again, and catches up on the jobs that it missed.
    let here = ["run", "--wait", "--constraint", "name=node-2", "--", "true"];
    world.cli(0, &here).await.ok();
    for (at, pid) in pids.into_iter().enumerate() {
        assert_eq!(world.member(at).pid(), pid);
        let log = world.member(at).log();
        assert!(!log.contains("panicked"), "{log}");
        for job in &accepted {
            world.job_when(at, job, |job| job.copies == 3).await;
            world.over(at, job).await;
        }
    }
    for at in [2, 1, 0] {
        world.fleet.leave(at).await.unwrap();
    }
    drop(small);
    world.end().await;
}

#[tokio::test]
async fn a_node_with_a_failed_disk_accepts_no_tasks() {
    if !is_root() {
        return skipped("only root may mount a small file system");
    }
    let mut world = World::with_timeouts(2, &[], "disk_check=1s").await;
    let mut disk = match Disk::create(world.root(), "node-2") {
        Ok(disk) => disk,
        Err(reason) => return skipped(&reason.to_string()),
    };
    world.fleet.add().await.unwrap();
    world.formed(3).await;
    disk.wear_out().unwrap();
    let seen = world
        .node_when(0, "node-2", SOON, |node| node.storage_fault.is_some())
        .await;
    let fault = seen.storage_fault.unwrap();
    assert!(fault.to_lowercase().contains("read-only"), "{fault}");
    for at in [0, 1].repeat(15) {
        let job = world.submit(at, &["--", "true"]).await;
        let finished = world.over(at, &job).await;
        all_succeeded_once(&finished, 1);
        let node = finished.tasks[0].node.as_ref().unwrap();
        assert_ne!(node.name, "node-2");
    }
    // A daemon that starts on that disk reports the cause.
    world.fleet.kill(2, false);
    let dir = world.member(2).dir.to_str().unwrap().to_owned();
    let error = finish(start(&mut starling(&["up", "--data-dir", &dir]))).await;
    let error = error.fails(1);
    assert!(
        error.contains("read-only") && error.contains(&dir),
        "{error}"
    );

    disk.recover().await.unwrap();
    world.boot(2).await;
    world
        .node_when(0, "node-2", SOON, |node| node.storage_fault.is_none())
        .await;
    let here = ["run", "--wait", "--constraint", "name=node-2", "--", "true"];
    world.cli(0, &here).await.ok();
    world.fleet.leave(2).await.unwrap();
    drop(disk);
    world.end().await;
}
