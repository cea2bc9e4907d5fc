//! A virtual machine whose node's disk is full.

use std::time::Duration;

use starling_api::TaskState;
use starling_testing::skipped;

use super::guest::{job, machines, nothing_left, qemu, wait_for_output};
use super::programs::filling;
use crate::disk::SmallDisk;
use crate::world::{SOON, World, all_succeeded_once, is_root, until};

/// Starts a single-node cluster whose data directory is on a small file system.
async fn small_disk_cluster() -> Option<(World, SmallDisk)> {
    if !is_root() {
        skipped("only root may mount a small file system");
        return None;
    }
    let mut world = World::of(1).await;
    world.fleet.leave(0).await.unwrap();
    let dir = world.member(0).dir.clone();
    std::fs::remove_dir_all(&dir).unwrap();
    let Some(small) = SmallDisk::mount(&dir, "24m").await else {
        skipped("no file system can be mounted here");
        return None;
    };
    world.boot(0).await;
    Some((world, small))
}

/// Waits until the guest has filled the disk.
async fn is_full(world: &World) {
    until("the disk is full", SOON, async || {
        let free = rustix::fs::statvfs(&world.member(0).dir).unwrap().f_bavail;
        if free == 0 {
            Ok(())
        } else {
            Err(format!("{free} pages are left"))
        }
    })
    .await;
}

#[tokio::test]
async fn a_vm_paused_by_a_full_disk_resumes_when_space_is_freed() {
    if !qemu() {
        return;
    }
    let Some((mut world, small)) = small_disk_cluster().await else {
        return;
    };
    let image = filling(world.root());
    let job = world.client(0).submit(&job(&image)).await.unwrap().job;
    wait_for_output(&world, 0, &format!("{job}.0"), "up\n").await;
    is_full(&world).await;
    // The task is neither lost nor finished.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!machines(&world, 0).is_empty());
    small.resize("200m").await;
    let finished = world.over(0, &job).await;
    all_succeeded_once(&finished, 1);
    let log = world.member(0).log();
    assert!(log.contains("paused by a full disk has resumed"), "{log}");
    nothing_left(&world, 0).await;
    world.fleet.leave(0).await.unwrap();
    drop(small);
    world.end().await;
}

#[tokio::test]
async fn a_vm_paused_by_a_full_disk_can_be_stopped() {
    if !qemu() {
        return;
    }
    let Some((mut world, small)) = small_disk_cluster().await else {
        return;
    };
    let mut job = job(&filling(world.root()));
    job.grace = Some("10m".into());
    let job = world.client(0).submit(&job).await.unwrap().job;
    wait_for_output(&world, 0, &format!("{job}.0"), "up\n").await;
    is_full(&world).await;
    // A paused guest cannot react to the power button, so it is killed at once, which frees the space.
    world.cli(0, &["stop", &job]).await.ok();
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].state, TaskState::Stopped, "{finished:?}");
    nothing_left(&world, 0).await;
    world.fleet.leave(0).await.unwrap();
    drop(small);
    world.end().await;
}
