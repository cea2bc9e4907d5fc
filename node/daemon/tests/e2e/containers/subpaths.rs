//! Mounts of a part of a volume.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use serde_json::json;
use starling_testing::skipped;

use super::runtime::Runtime;
use crate::world::{SOON, World, is_root};

#[tokio::test]
async fn a_subpath_that_becomes_a_link_during_the_start_stays_in_its_volume() {
    if !is_root() {
        return skipped("only root can pin a subpath");
    }
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let (volume, outside) = (world.root().join("volume"), world.root().join("outside"));
    for dir in [&volume, &outside] {
        fs::create_dir(dir).unwrap();
    }
    fs::write(outside.join("marker"), "outside").unwrap();
    fs::create_dir(volume.join("part")).unwrap();
    fs::write(volume.join("part/marker"), "inside").unwrap();
    let job = json!({
        "image": runtime.image,
        "pull": "never",
        "volumes": (["part", "next"].map(|name| format!("{}:/{name}:subpath={name}", volume.display()))),
        "command": ["cat", "/part/marker"],
    });
    let job = serde_json::from_value(job).unwrap();
    let job = world.client(0).submit(&job).await.unwrap().job;
    // The daemon creates the second subpath after it has checked the first, and before it calls the runtime.
    let checked = async {
        while !volume.join("next").exists() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, checked).await.unwrap();
    fs::rename(volume.join("part"), volume.join("moved")).unwrap();
    symlink(&outside, volume.join("part")).unwrap();

    world.over(0, &job).await;
    assert_eq!(world.cli(0, &["logs", &job]).await.ok().trim(), "inside");
    let pins = fs::read_dir(world.member(0).dir.join("tasks/subpaths"));
    assert_eq!(pins.unwrap().count(), 0);
    runtime.end(world).await;
}
