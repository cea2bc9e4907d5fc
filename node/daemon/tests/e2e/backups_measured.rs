//! The daemon's peak memory, and the time of a backup and a restore beside that of restic alone.
//!
//! `STARLING_PROGRAM` names another build of the daemon.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use starling_testing::has_programs;
use tokio::process::Command;

use crate::backups::init;
use crate::world::{EXE, SOON, World, finish_within, start, temp_dir};

/// Runs a command of a daemon, and describes its cost.
async fn measure(world: &World, arguments: &[&str]) -> String {
    let began = Instant::now();
    finish_within(world.spawn(0, arguments), SOON * 60)
        .await
        .ok();
    let status =
        fs::read_to_string(format!("/proc/{}/status", world.member(0).pid().unwrap())).unwrap();
    let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    format!("{:.1?}, {}", began.elapsed(), peak.unwrap().trim())
}

async fn shell(script: &str) {
    finish_within(start(Command::new("sh").args(["-ec", script])), SOON * 60)
        .await
        .ok();
}

#[tokio::test]
#[ignore = "a measurement that needs 20 GB of disk"]
async fn memory_for_small_and_large_volumes() {
    if !has_programs(&["restic"]) {
        return;
    }
    let exe = std::env::var_os("STARLING_PROGRAM").map_or_else(|| EXE.into(), PathBuf::from);
    let cluster = || {
        World::start(
            temp_dir(),
            &exe,
            1,
            &["--no-containers", "--content-cache=64MiB"],
        )
    };
    for files in [5, 50] {
        let (dir, old) = (temp_dir(), cluster().await);
        let job = old.submit(0, &["--volume=data", "--", "true"]).await;
        old.over(0, &job).await;
        let (root, volume) = (dir.path().display(), old.member(0).dir.join("volumes/data"));
        let volume = volume.display();
        shell(&format!(
            "cd {volume}; for it in $(seq {files}); do head -c 100MB /dev/urandom >$it; done; sync"
        ))
        .await;
        let restic = format!("RESTIC_PASSWORD=x restic -q --no-cache -r {root}/floor");
        shell(&format!("{restic} init")).await;
        let began = Instant::now();
        shell(&format!("tar -C {volume} -c . | {restic} backup --stdin")).await;
        let floor = began.elapsed();
        fs::remove_dir_all(dir.path().join("floor")).unwrap();
        let key = init(&old, dir.path(), &[&format!("{root}/repository")]).await;
        let backup = measure(&old, &["backup", "now"]).await;
        old.end().await;
        let new = cluster().await;
        let restore = measure(&new, &["restore", &key]).await;
        assert_eq!(
            fs::read_dir(new.member(0).dir.join("volumes/data"))
                .unwrap()
                .count(),
            files
        );
        println!("{files}00 MB: tar and restic {floor:.1?}; backup {backup}; restore {restore}");
        new.end().await;
    }
}
