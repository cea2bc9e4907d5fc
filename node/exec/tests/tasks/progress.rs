//! Progress reports from tasks.
#![allow(clippy::unwrap_used)]

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use starling_exec::ExecEvent;
use starling_testing::skipped;
use starling_wire::Outcome;
use starling_wire::jobs::Progress;

use super::world::{World, key};

impl World {
    /// Waits until a task has reported at least `done` thousandths of a unit.
    async fn reported(&mut self, index: u32, done: u64) -> Progress {
        let wanted = key(index);
        self.find(|event| match event {
            ExecEvent::Progress {
                task,
                epoch,
                progress,
            } if (*task, *epoch) == wanted && progress.done >= done => Some(*progress),
            _ => None,
        })
        .await
    }
}

pub(super) async fn a_task_reports_its_progress() {
    let mut world = World::new().await;
    let script = r#"
        echo 2 >> "$STARLING_PROGRESS"
        read answer < go
        printf '0.5\nfive\n' >> "$STARLING_PROGRESS""#;
    let mut launch = world.sh(0, script);
    launch.progress = true;
    let go = world.work(0).join("go");
    launch.command[2] = format!("mkfifo go; {script}");
    world.start(launch);
    world.started(0).await;
    let reported = world.reported(0, 1).await;
    assert_eq!((reported.done, reported.ignored), (2_000, 0));
    // Let the task continue. Its last report arrives before its exit.
    std::fs::write(go, "\n").unwrap();
    let reported = world.reported(0, 2_001).await;
    assert_eq!((reported.done, reported.ignored), (2_500, 1));
    assert_eq!(world.ended(0).await, Outcome::Exited(0));
    // The pipe exists only on request.
    let launch = world.sh(1, r#"test -z "$STARLING_PROGRESS""#);
    assert_eq!(world.run(launch).await, Outcome::Exited(0));
    let left = std::fs::read_dir(world.dir().join("progress")).unwrap();
    assert_eq!(left.count(), 0);
    world.finish().await;
}

pub(super) async fn a_flood_makes_its_writer_wait() {
    let mut world = World::new().await;
    let mut launch = world.sh(0, r#"yes 1 > "$STARLING_PROGRESS""#);
    launch.progress = true;
    let begin = std::time::Instant::now();
    world.start(launch);
    world.started(0).await;
    // The runner reads 64 KiB of two-byte lines per second, which bounds the total.
    let reported = world.reported(0, 64 << 20).await;
    let pauses = begin.elapsed().as_secs() + 2;
    assert!(reported.done <= pauses * (32 << 10) * 1_000, "{reported:?}");
    // The runner still serves other tasks.
    let launch = world.sh(1, "exit 3");
    assert_eq!(world.run(launch).await, Outcome::Exited(3));
    let (task, epoch) = key(0);
    world.executor().stop(task, epoch, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    world.finish().await;
}

pub(super) async fn another_user_has_a_pipe() {
    if !rustix::process::geteuid().is_root() {
        return skipped("only root can run tasks as other users");
    }
    let mut world = World::new().await;
    // A daemon that runs tasks as other users gives its data directory the same mode.
    let parent = world.dir().parent().unwrap();
    std::fs::set_permissions(parent, Permissions::from_mode(0o711)).unwrap();
    let mut launch = world.sh(0, r#"id -un; echo 3 > "$STARLING_PROGRESS"; sleep 60"#);
    launch.progress = true;
    launch.user = Some("nobody".to_owned());
    world.start(launch);
    assert_eq!(world.reported(0, 3).await.done, 3_000);
    let (task, epoch) = key(0);
    world.executor().stop(task, epoch, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    world.finish().await;
}
