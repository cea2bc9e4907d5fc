//! Restores that lose their client or their daemon, and the jobs and keys that they depend on.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use starling_testing::has_programs;

use super::{has_problem, import, init, notes, text};
use crate::world::{SOON, World, program, temp_dir, until, until_true};

const STORE: &str = r#"[[job]]
project = "shop"
name = "store"
restart = "always"
volumes = ["one", "two"]
command = ["sh", "-c", "cat $STARLING_VOLUME_ONE/notes.txt $STARLING_VOLUME_TWO/notes.txt; exec sleep 1000"]
"#;

#[tokio::test]
async fn a_restore_outlasts_its_client_and_its_daemon_and_keeps_its_service_stopped() {
    if !has_programs(&["restic"]) {
        return;
    }
    let dir = temp_dir();
    let root = text(dir.path());
    // While `gate` exists, the second reading of the second volume waits. The first one only checks it.
    let real = program("sh", &["-c", "command -v restic"]).await.ok();
    let wrapper = format!(
        "#!/bin/sh\ncase $* in *dump*two.tar*) echo >>{root}/reads\n\
         while [ -e {root}/gate ] && [ $(wc -l <{root}/reads) -gt 1 ]; do touch {root}/waiting; sleep 0.1; done; esac\n\
         exec {} \"$@\"",
        real.trim()
    );
    fs::write(dir.path().join("restic"), wrapper).unwrap();
    fs::set_permissions(dir.path().join("restic"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut world = World::of(0).await;
    world.fleet.set_env(
        "PATH",
        &format!("{root}:{}", std::env::var("PATH").unwrap()),
    );
    world.fleet.add().await.unwrap();
    let fill = async |world: &World, data: &[u8]| {
        import(world, 0, "one", data).await;
        import(world, 0, "two", data).await;
    };
    fill(&world, b"old ").await;
    let file = crate::declared::write(&world, STORE);
    world.cli(0, &["apply", "-f", &file]).await.ok();
    let key = init(&world, dir.path(), &[&format!("{root}/repository")]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    fill(&world, b"new ").await;

    fs::write(dir.path().join("gate"), "").unwrap();
    let mut client = world.spawn(0, &["restore", &key, "--force"]);
    until_true("the restore is between the volumes", SOON, || {
        dir.path().join("waiting").exists()
    })
    .await;
    client.kill().await.unwrap();
    assert!(has_problem(&world, 0, "is restoring backup").await);
    for command in [&["start", "shop/store"][..], &["apply", "-f", &file]] {
        let error = world.cli(0, command).await.fails(1);
        assert!(error.contains("is restored"), "{error}");
    }
    world.fleet.kill(0, false);
    fs::remove_file(dir.path().join("gate")).unwrap();
    world.boot(0).await;
    until("the service has both restored volumes", SOON, async || {
        let logs = world.cli(0, &["logs", "shop/store"]).await.out;
        logs.contains("old old").then_some(()).ok_or(logs)
    })
    .await;
    assert_eq!(notes(&world, 0, "two"), b"old ");
    world.end().await;
}

#[tokio::test]
async fn a_stopped_service_is_restored_and_its_excluded_volume_is_not() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, mut old) = (temp_dir(), World::of(1).await);
    import(&old, 0, "one", b"kept ").await;
    import(&old, 0, "two", b"excluded ").await;
    let file = crate::declared::write(&old, &STORE.replace("\"two\"", "\"two:backup=false\""));
    old.cli(0, &["apply", "-f", &file]).await.ok();
    old.cli(0, &["stop", "shop/store"]).await.ok();
    let key = init(&old, dir.path(), &[text(&dir.path().join("repository"))]).await;
    let stored = old.cli(0, &["backup", "now", "--json"]).await.json();
    assert_eq!(stored["backups"][0]["volumes"], serde_json::json!(["one"]));
    old.fleet.kill_all(false);

    let new = World::of(1).await;
    assert!(
        new.cli(0, &["restore", &key])
            .await
            .ok()
            .contains("job shop/store, which is stopped")
    );
    assert_eq!(new.client(0).jobs().await.unwrap().items, []);
    new.cli(0, &["start", "shop/store"]).await.ok();
    new.job_when(0, "shop/store", |job| job.summary.running == 1)
        .await;
    assert_eq!(notes(&new, 0, "one"), b"kept ");

    // The finished restore must not pass for that of the present data.
    import(&new, 0, "one", b"later ").await;
    let error = new
        .cli(0, &["restore", &key, "--volume=one"])
        .await
        .fails(1);
    assert!(error.contains("other data for volume one"), "{error}");
    new.end().await;
}

#[tokio::test]
async fn a_key_file_is_private_and_never_overwritten_and_a_lost_recovery_key_is_replaced() {
    let (dir, world) = (temp_dir(), World::of(1).await);
    let [first, second] = ["first", "second"].map(|name| text(&dir.path().join(name)).to_owned());
    assert_eq!(
        world
            .cli(0, &["recovery-key", "--output", &first])
            .await
            .ok(),
        ""
    );
    assert_eq!(
        fs::metadata(&first).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let key = fs::read(&first).unwrap();
    for command in [
        &["recovery-key", "--replace-lost"][..],
        &["backup", "init", "/none"],
    ] {
        let refused = world
            .cli(0, &[command, &["--output", &first]].concat())
            .await;
        assert!(
            refused.code != 0 && refused.err.contains("exists"),
            "{}",
            refused.err
        );
    }
    assert_eq!(fs::read(&first).unwrap(), key);
    let error = world
        .cli(0, &["recovery-key", "--output", &second])
        .await
        .fails(1);
    assert!(error.contains("--replace-lost"), "{error}");
    world
        .cli(0, &["recovery-key", "--replace-lost", "--output", &second])
        .await
        .ok();
    world
        .cli(0, &["recovery-key", "--recovery-key", &second])
        .await
        .ok();
    world.end().await;
}
