//! Named resources with mock device files, and the CPU priority of containers. Needs root.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use starling_api::{JobDetail, TaskState};
use starling_testing::skipped;
use tempfile::TempDir;

use crate::containers::running::in_container;
use crate::containers::runtime::Runtime;
use crate::world::{SOON, World, is_root, program, until_true};

/// Prints the mock devices that can be read, and the assigned cards.
const PROBE: &str = r#"for file in $DEV/*; do head -c1 $file >/dev/null 2>&1 && printf '%s ' ${file##*/}; done
                       echo "[${CUDA_VISIBLE_DEVICES-unset}]""#;

/// Starts a node with two detected cards that every user may open, and a declared stick that only root may. Each is a
/// second `/dev/zero`. Also returns their directory and its owner.
async fn node_with_devices() -> Option<(World, PathBuf, TempDir)> {
    if !is_root()
        || !program("unshare", &["--mount", "true"])
            .await
            .err
            .is_empty()
    {
        skipped("device files and mount namespaces need root");
        return None;
    }
    let mut world = World::of(0).await;
    // Other file systems may be mounted with `nodev`, also in a container.
    let mocks = tempfile::tempdir_in("/dev").unwrap();
    let root = mocks.path();
    let dev = root.join("dev");
    fs::set_permissions(world.root(), PermissionsExt::from_mode(0o755)).unwrap();
    fs::create_dir(&dev).unwrap();
    fs::set_permissions(root, PermissionsExt::from_mode(0o755)).unwrap();
    for (name, mode) in [("nvidia0", 0o666), ("nvidia1", 0o666), ("stick", 0o600)] {
        let file = dev.join(name);
        mknodat(
            CWD,
            &file,
            FileType::CharacterDevice,
            Mode::empty(),
            makedev(1, 5),
        )
        .unwrap();
        fs::set_permissions(file, PermissionsExt::from_mode(mode)).unwrap();
    }
    for minor in 0..2 {
        let dir = root.join(format!("proc/driver/nvidia/gpus/0000:0{minor}:00.0"));
        fs::create_dir_all(&dir).unwrap();
        let text = format!("GPU UUID: \t GPU-{minor}\nDevice Minor: \t {minor}\n");
        fs::write(dir.join("information"), text).unwrap();
    }
    world
        .fleet
        .set_env("STARLING_TEST_DEVICE_ROOT", root.to_str().unwrap());
    let configuration = crate::needs::configuration(world.root());
    let stick = format!("zigbee={}/stick", dev.display());
    world
        .fleet
        .set_flags(&["--config", &configuration, "--resource", &stick]);
    world.fleet.add().await.unwrap();
    Some((world, dev, mocks))
}

/// Runs [`PROBE`] as a job with these flags.
async fn probe(world: &World, dev: &Path, flags: &[&str]) -> String {
    let dev = format!("DEV={}", dev.display());
    let args = [
        &["run", "--wait", "--env", &dev],
        flags,
        &["--", "sh", "-c", PROBE],
    ];
    world.cli(0, &args.concat()).await.ok().trim().to_owned()
}

/// Starts a job with these flags that runs until it is stopped.
async fn occupy(world: &World, dev: &Path, flags: &[&str]) -> String {
    let dev = format!("DEV={}", dev.display());
    let command = ["--env", &dev, "--grace", "100ms", "--", "sleep", "1000"];
    let job = world.submit(0, &[flags, &command].concat()).await;
    world.job_when(0, &job, is_running).await;
    job
}

fn is_running(job: &JobDetail) -> bool {
    job.tasks
        .first()
        .is_some_and(|task| task.state == TaskState::Running)
}

async fn stop(world: &World, job: &str) {
    world.cli(0, &["stop", job]).await.ok();
    world.over(0, job).await;
}

#[tokio::test]
async fn a_process_opens_only_its_own_devices_also_after_a_restart() {
    let Some((mut world, dev, _mocks)) = node_with_devices().await else {
        return;
    };
    let forged = format!("STARLING_RESOURCE_ZIGBEE={}/stick", dev.display());
    assert_eq!(
        probe(&world, &dev, &["--env", &forged]).await,
        "nvidia0 nvidia1 [unset]"
    );
    let flags = ["--resource", "zigbee=1", "--user", "nobody"];
    assert_eq!(
        probe(&world, &dev, &flags).await,
        "nvidia0 nvidia1 stick [unset]"
    );

    let gpu = ["--resource", "gpu=1"];
    let first = occupy(&world, &dev, &gpu).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    world.job_when(0, &first, is_running).await;
    assert_eq!(probe(&world, &dev, &gpu).await, "nvidia1 [GPU-1]");
    let inside = world
        .cli(0, &["exec", &first, "--", "sh", "-c", PROBE])
        .await;
    assert_eq!(inside.ok(), "nvidia0 [GPU-0]\n");
    stop(&world, &first).await;
    let both = probe(&world, &dev, &["--resource", "gpu=2"]).await;
    assert_eq!(both, "nvidia0 nvidia1 [GPU-0,GPU-1]");

    // Nothing has changed for the rest of the machine.
    assert_eq!(fs::read_dir(&dev).unwrap().count(), 3);
    assert!(fs::File::open(dev.join("stick")).is_ok());
    world.end().await;
}

#[tokio::test]
async fn a_container_gets_its_device_and_its_priority() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let Some((mut world, dev, _mocks)) = node_with_devices().await else {
        return;
    };
    let image = ["--image", &runtime.image, "--pull", "never"];
    let with = |flags: &[&'static str]| [&image[..], flags].concat();
    assert_eq!(probe(&world, &dev, &image).await, "[unset]");
    let mut direct = in_container(&runtime, "true");
    direct.devices = vec![format!("{}/stick", dev.display())];
    let direct = world.client(0).submit(&direct).await.unwrap().job;
    let refused = format!("{:?}", world.over(0, &direct).await.tasks);
    assert!(refused.contains("resources = { zigbee = 1 }"), "{refused}");

    let flags = with(&["--resource", "zigbee=1", "--priority", "best-effort"]);
    let first = occupy(&world, &dev, &flags).await;
    let script = format!("{PROBE}; cat /proc/1/oom_score_adj");
    let inside = world
        .cli(0, &["exec", &first, "--", "sh", "-c", &script])
        .await;
    assert_eq!(inside.ok(), "stick [unset]\n1000\n");
    until_true("the container's parent group is idle", SOON, || {
        ["cpu/starling_idle.slice", "starling_idle.slice"]
            .iter()
            .any(|group| {
                let read = |file| fs::read_to_string(format!("/sys/fs/cgroup/{group}/{file}"));
                let lowest = [
                    ("cpu.idle", "1\n"),
                    ("cpu.shares", "2\n"),
                    ("cpu.weight", "1\n"),
                ];
                lowest
                    .iter()
                    .any(|(file, value)| read(file).is_ok_and(|text| text == *value))
            })
    })
    .await;

    // The item stays assigned while the daemon restarts, so another task gets it only after the first has ended.
    world.fleet.kill(0, true);
    world.boot(0).await;
    world.job_when(0, &first, is_running).await;
    let flags = with(&[
        "--resource",
        "zigbee=1",
        "--priority",
        "best-effort",
        "--",
        "true",
    ]);
    let second = world.submit(0, &flags).await;
    assert_eq!(probe(&world, &dev, &image).await, "[unset]");
    let waiting = world.client(0).job(&second).await.unwrap();
    assert_eq!(waiting.summary.pending, 1, "{waiting:?}");
    stop(&world, &first).await;
    assert_eq!(world.over(0, &second).await.summary.succeeded, 1);
    runtime.end(world).await;
}
