//! A node on a single-board computer, with mock `sys`, `proc` and `run` directories.

use std::fs;

use crate::world::{SOON, World};

#[tokio::test]
async fn a_board_reports_its_model_and_conditions() {
    let mut world = World::of(1).await;
    let root = world.root().join("board");
    let put = |file: &str, text: &str| {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let model = "Raspberry Pi 4 Model B Rev 1.4\0";
    put("sys/firmware/devicetree/base/model", model);
    put("sys/fs/cgroup/cgroup.controllers", "cpu io pids\n");
    put("proc/uptime", "30.00 100.00\n");
    fs::create_dir_all(root.join("run/systemd/timesync")).unwrap();
    // All real CPUs are little ones.
    for cpu in 0..=512 {
        let capacity = if cpu == 512 { "1024" } else { "256" };
        let file = format!("sys/devices/system/cpu/cpu{cpu}/cpu_capacity");
        put(&file, capacity);
    }
    let mock = root.to_str().unwrap();
    world.fleet.set_env("STARLING_TEST_DEVICE_ROOT", mock);
    world.fleet.add().await.unwrap();
    world.formed(2).await;

    let plain = world.node_when(0, "node-0", SOON, |_| true).await;
    let board = world.node_when(0, "node-1", SOON, |_| true).await;
    assert!(
        board.platform.starts_with("Raspberry Pi 4 Model B ") && !board.platform.contains("Rev"),
        "{board:?}"
    );
    let cpus = rustix::thread::sched_getaffinity(None).unwrap().count();
    // A CPU quota caps both nodes.
    let weighted = plain.capacity.cpu_millis.min(cpus * 250);
    assert_eq!(board.capacity.cpu_millis, weighted);
    let listed = world.cli(0, &["nodes"]).await.ok();
    for text in ["cgroup_enable=memory", "clock of node-1 has not been"] {
        assert!(listed.contains(text), "{listed}");
    }

    for (flags, warns) in [
        (["--memory", "64MiB", "--constraint", "name=node-1"], true),
        (["--memory", "64MiB", "--constraint", "name=node-0"], false),
        (["--cpu", "10m", "--constraint", "name=node-1"], false),
    ] {
        let run = [&["run"], &flags[..], &["--", "true"]].concat();
        let output = world.cli(0, &run).await;
        let has_warned = output.err.contains("not enforced on node-1");
        assert_eq!((output.code, has_warned), (0, warns), "{}", output.err);
    }

    put("run/systemd/timesync/synchronized", "");
    put("sys/class/thermal/thermal_zone0/temp", "84000\n");
    world
        .node_when(0, "node-1", SOON, |node| {
            node.labels.contains_key("cpu-throttled") && !node.labels.contains_key("clock-sync")
        })
        .await;
    let listed = world.cli(0, &["nodes"]).await.ok();
    assert!(listed.contains("node-1 is throttled by heat"), "{listed}");
    world.end().await;
}
