//! The anonymous volume of a service's only replica is moved and backed up like a named one.

use starling_testing::has_programs;

use super::private_runtime::PrivateRuntime;
use crate::backups::init;
use crate::world::{SOON, World, until};

const COMPOSE: &str = "name: shop
services:
  db:
    image: starling-e2e-own:1
    pull_policy: never
    init: true
    command: [sh, -c, 'echo started >>/data/log; exec sleep 1000']
    volumes:
      - /data
      - {type: volume, target: /cache, x-starling: {copies: 0, backup: false}}
";
const VOLUME: &str = "shop/db:volume:/data";

/// Waits until the service runs on data that has seen this number of starts.
async fn has_started(world: &World, times: usize) {
    until("the service runs on its data", SOON, async || {
        let read = ["exec", "shop/db", "--", "cat", "/data/log"];
        let read = world.cli(0, &read).await;
        let is_complete = read.out == "started\n".repeat(times);
        is_complete.then_some(()).ok_or(read.out + &read.err)
    })
    .await;
}

async fn home(world: &World) -> String {
    until("the volume has a home", SOON, async || {
        let volume = world.client(0).volume(VOLUME).await;
        volume.map(|it| it.node.name).map_err(|it| it.to_string())
    })
    .await
}

#[tokio::test]
async fn an_anonymous_volume_follows_a_drain_and_returns_from_a_backup() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (mut world, mut runtimes) = (World::of(0).await, Vec::new());
    for _ in 0..2 {
        let Some(runtime) = PrivateRuntime::with(&[]).await else {
            return;
        };
        world.fleet.set_flags(&["--docker-host", &runtime.socket()]);
        world.fleet.add().await.unwrap();
        runtimes.push(runtime);
    }
    world.formed(2).await;
    let file = world.root().join("compose.yaml");
    std::fs::write(&file, COMPOSE).unwrap();
    let apply = ["apply", "-f", file.to_str().unwrap()];
    world.cli(0, &apply).await.ok();
    has_started(&world, 1).await;

    // The second drain returns the data to a node that has set its own aside.
    for starts in [2, 3] {
        let before = home(&world).await;
        let drain = ["drain", &before, "--deadline", "1m"];
        world.cli(0, &drain).await.ok();
        has_started(&world, starts).await;
        assert_ne!(home(&world).await, before);
        world.cli(0, &["undrain", &before]).await.ok();
    }

    let repository = world.root().join("repository");
    let key = init(&world, world.root(), &[repository.to_str().unwrap()]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    world.cli(0, &["down", "shop"]).await.ok();
    world.cli(0, &["volume", "rm", "--yes", VOLUME]).await.ok();
    let restore = ["restore", &key, "--project", "shop"];
    let restored = world.cli(1, &restore).await.ok();
    assert!(restored.contains(VOLUME), "{restored}");
    assert!(
        !restored.contains("volume shop/db:volume:/cache on"),
        "{restored}"
    );
    has_started(&world, 4).await;

    world.cli(0, &["down", "shop"]).await.ok();
    for runtime in &runtimes {
        runtime.is_empty().await;
    }
    world.end().await;
}
