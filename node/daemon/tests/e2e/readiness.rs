//! The reports of a daemon to systemd, and the commands that run during a reload.

use tokio::net::UnixDatagram;

use crate::world::{SOON, World, finish, temp_dir};

async fn incarnation(world: &World) -> u32 {
    world.client(0).nodes().await.unwrap().items[0].incarnation
}

#[tokio::test]
async fn a_daemon_responds_once_it_has_reported_readiness() {
    let dir = temp_dir();
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    let mut world = World::of(1).await;
    world.fleet.set_env("NOTIFY_SOCKET", path.to_str().unwrap());
    world.fleet.kill(0, false);
    world.boot(0).await;
    let mut message = [0; 64];
    let length = tokio::time::timeout(SOON, systemd.recv(&mut message))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&message[..length], b"READY=1\n");
    let run = [
        "run",
        "--wait",
        "--",
        "sh",
        "-c",
        "echo ${NOTIFY_SOCKET-unset}",
    ];
    assert_eq!(world.cli(0, &run).await.ok(), "unset\n");
    world.end().await;
}

#[tokio::test]
async fn a_reload_returns_when_the_next_daemon_responds() {
    let world = World::of(1).await;
    let pid = world.member(0).pid().unwrap().to_string();
    for _ in 0..3 {
        let before = incarnation(&world).await;
        world.cli(0, &["service", "reload", &pid]).await.ok();
        assert!(incarnation(&world).await > before);
    }
    world.end().await;
}

#[tokio::test]
async fn a_command_waits_for_a_daemon_that_is_reloading() {
    let mut world = World::of(1).await;
    world.fleet.hang_up(0).await.unwrap();
    world.cli(0, &["nodes"]).await.fails(3);
    std::fs::write(world.member(0).dir.join(starling_api::RELOAD_FILE), "").unwrap();
    let waiting = world.spawn(0, &["nodes"]);
    world.boot(0).await;
    finish(waiting).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_reload_that_is_undone_fails_with_its_cause() {
    let world = World::of(1).await;
    let config = world.root().join("daemons.toml");
    let valid = std::fs::read_to_string(&config).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    std::fs::write(
        &config,
        format!("{valid}api = '{}'", taken.local_addr().unwrap()),
    )
    .unwrap();
    let pid = world.member(0).pid().unwrap().to_string();
    let error = world.cli(0, &["service", "reload", &pid]).await.fails(1);
    assert!(
        error.contains("previous configuration applies") && error.contains("in use"),
        "{error}"
    );
    world.cli(0, &["nodes"]).await.ok();
    world.end().await;
}
