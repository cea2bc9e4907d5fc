//! Backups with the real restic, and restores into new clusters.

mod replacement;
mod restores;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::Signal;
use starling_fleet::disks::Disk;
use starling_testing::{has_programs, skipped};

use crate::volume_archives::{WRITER, assert_consistent};
use crate::world::{SOON, World, is_root, program, temp_dir, until, until_true};

/// A schedule that no test waits for.
const YEARLY: &str = "--schedule=0 0 29 2 *";

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Sets backups up through the first node, and returns the path of the key file.
pub(crate) async fn init(world: &World, dir: &Path, arguments: &[&str]) -> String {
    let key = text(&dir.join("backup.key")).to_owned();
    let line = ["backup", "init", YEARLY, "--output", &key];
    world.cli(0, &[&line, arguments].concat()).await.ok();
    key
}

/// Creates a volume with one file.
async fn import(world: &World, at: usize, volume: &str, data: &[u8]) {
    let dir = temp_dir();
    let (root, archive) = (text(dir.path()), format!("{}/all.tar", text(dir.path())));
    fs::write(dir.path().join("notes.txt"), data).unwrap();
    program("tar", &["-C", root, "-cf", &archive, "notes.txt"])
        .await
        .ok();
    world
        .cli(
            at,
            &[
                "volume",
                "import",
                volume,
                &archive,
                "--kind=process",
                "--force",
            ],
        )
        .await
        .ok();
}

fn notes(world: &World, at: usize, volume: &str) -> Vec<u8> {
    fs::read(
        world
            .member(at)
            .dir
            .join("volumes")
            .join(volume)
            .join("notes.txt"),
    )
    .unwrap()
}

pub(crate) fn noise(len: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    std::io::copy(
        &mut std::io::Read::take(fs::File::open("/dev/urandom").unwrap(), len),
        &mut bytes,
    )
    .unwrap();
    bytes
}

async fn has_problem(world: &World, at: usize, part: &str) -> bool {
    world
        .client(at)
        .status()
        .await
        .unwrap()
        .problems
        .iter()
        .any(|it| it.text.contains(part))
}

async fn ids(world: &World) -> Vec<String> {
    let listed = world.cli(0, &["backup", "ls", "--json"]).await.json();
    listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["id"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_lost_cluster_is_restored_with_one_command() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, flags) = (temp_dir(), ["--content-cache=4MiB"]);
    let (mut old, file) = (World::with(3, &flags).await, dir.path().join("shop.toml"));
    let jobs = format!(
        r#"[[job]]
project = "shop"
name = "db"
restart = "always"
secrets = ["password"]
files = ["input.txt"]
volumes = ["shop-db", "shop-cache:backup=false"]
constraints = ["name!=node-0"]
command = ["sh", "-c", """cat input.txt $STARLING_SECRETS/password; cd $STARLING_VOLUME_SHOP_DB; [ -e big ] && exec sleep 1000
touch big; {WRITER}"""]
[[job]]
project = "shop"
name = "report"
schedule = "0 0 29 2 *"
command = ["true"]
"#
    );
    fs::write(&file, jobs).unwrap();
    fs::write(dir.path().join("input.txt"), "hello ").unwrap();
    fs::write(dir.path().join("password"), "hunter2\n").unwrap();
    old.cli(
        0,
        &[
            "secret",
            "set",
            "shop/password",
            "--file",
            text(&dir.path().join("password")),
        ],
    )
    .await
    .ok();
    old.cli(
        0,
        &["project", "set", "shop", "--weight=2", "--quota=cpu=8"],
    )
    .await
    .ok();
    old.cli(0, &["apply", "-f", text(&file)]).await.ok();
    let script = "[ -e $STARLING_VOLUME_OWN/notes.txt ] || echo $$ >$STARLING_VOLUME_OWN/notes.txt; exec sleep 1000";
    old.submit(
        0,
        &[
            "--name=pinned",
            "--restart=always",
            "--constraint=name=node-2",
            "--volume=own",
            "--",
            "sh",
            "-c",
            script,
        ],
    )
    .await;
    let volume = |world: &World| {
        world
            .fleet
            .members
            .iter()
            .map(|it| it.dir.join("volumes/shop-db"))
            .find(|it| it.join("z").exists())
    };
    until_true("the tasks write", SOON, || {
        volume(&old).is_some() && old.member(2).dir.join("volumes/own/notes.txt").exists()
    })
    .await;
    let key = init(
        &old,
        dir.path(),
        &[text(&dir.path().join("repository")), "--node=node-0"],
    )
    .await;
    assert!(
        old.cli(1, &["backup", "init", "/other"])
            .await
            .fails(1)
            .contains("already go to")
    );
    let stored = old.cli(2, &["backup", "now", "--json"]).await.json();
    assert_eq!(
        stored["backups"][0]["volumes"].as_array().unwrap().len(),
        2,
        "{stored}"
    );
    assert!(
        old.cli(1, &["backup", "ls"])
            .await
            .ok()
            .contains("not covered: the volume shop-cache")
    );
    let (big, own) = (
        fs::read(volume(&old).unwrap().join("m")).unwrap(),
        notes(&old, 2, "own"),
    );
    old.fleet.kill_all(false);
    drop(old);

    let new = World::with(2, &flags).await;
    let wrong = dir.path().join("wrong.key");
    fs::write(
        &wrong,
        fs::read_to_string(&key)
            .unwrap()
            .replace("PASSWORD='", "PASSWORD='x"),
    )
    .unwrap();
    assert!(
        new.cli(0, &["restore", text(&wrong)])
            .await
            .fails(1)
            .contains("does not open")
    );
    let error = new.cli(0, &["restore", &key]).await.fails(1);
    assert!(error.contains("--map node-2=NODE"), "{error}");
    new.cli(0, &["restore", &key, "--map=node-2=node-1"])
        .await
        .ok();
    until("the task has its file and secret", SOON, async || {
        let logs = new.cli(0, &["logs", "shop/db"]).await.out;
        logs.contains("hello hunter2").then_some(()).ok_or(logs)
    })
    .await;
    new.job_when(0, "pinned", |job| job.summary.running == 1)
        .await;
    assert_consistent(&volume(&new).unwrap());
    assert!(fs::read(volume(&new).unwrap().join("m")).unwrap() == big);
    assert_eq!(notes(&new, 1, "own"), own);
    assert!(has_problem(&new, 1, "paused the schedules of shop/report").await);
    new.cli(1, &["start", "shop/report"]).await.ok();
    let plan = new.cli(1, &["plan", "-f", text(&file)]).await.ok();
    assert!(plan.contains("nothing to do"), "{plan}");
    assert_eq!(
        new.cli(1, &["source", "shop"]).await.ok().trim(),
        fs::read_to_string(&file).unwrap().trim()
    );
    assert_eq!(
        new.cli(1, &["projects", "--json"]).await.json()["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["name"] == "shop")
            .unwrap()["weight"],
        2.0
    );
    assert!(has_problem(&new, 1, "backups are paused").await);
    assert!(
        new.cli(1, &["backup", "now"])
            .await
            .fails(1)
            .contains("backup resume")
    );
    new.end().await;
}

#[tokio::test]
async fn a_migration_is_not_repeated_and_one_node_takes_the_volume_of_a_job_on_each_node() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, mut old) = (temp_dir(), World::of(1).await);
    crate::membership::add(&mut old, 0, &["--role=worker"], 2).await;
    let file = dir.path().join("shop.toml");
    let apply = async |world: &World, version: u32| {
        let jobs = format!(
            r#"[[job]]
project = "shop"
name = "migrate"
volumes = ["db"]
command = ["sh", "-c", "echo {version} >>$STARLING_VOLUME_DB/notes.txt"]
[[job]]
project = "shop"
name = "app"
restart = "always"
volumes = ["db"]
after = ["migrate:succeeded"]
command = ["sleep", "1000"]
[[job]]
project = "shop"
name = "agent"
restart = "always"
on = "each-node"
volumes = ["own"]
command = ["sh", "-c", "echo run >>$STARLING_VOLUME_OWN/notes.txt; exec sleep 1000"]
"#
        );
        fs::write(&file, jobs).unwrap();
        world.cli(0, &["apply", "-f", text(&file)]).await.ok();
        world
            .job_when(0, "shop/migrate", |it| it.summary.succeeded == 1)
            .await;
        world
            .job_when(0, "shop/app", |it| it.summary.running == 1)
            .await;
    };
    let agent_wrote = async |world: &World, at: usize, expected: &'static str| {
        let path = world.member(at).dir.join("volumes/own/notes.txt");
        until_true(expected, SOON, move || {
            fs::read_to_string(&path).is_ok_and(|it| it == expected)
        })
        .await;
    };
    apply(&old, 1).await;
    agent_wrote(&old, 0, "run\n").await;
    agent_wrote(&old, 1, "run\n").await;
    let key = init(&old, dir.path(), &[text(&dir.path().join("repository"))]).await;
    let stored = old.cli(0, &["backup", "now", "--json"]).await.json();
    assert_eq!(
        stored["backups"][0]["volumes"].as_array().unwrap().len(),
        3,
        "{stored}"
    );
    old.fleet.kill_all(false);
    drop(old);

    let new = World::of(1).await;
    new.cli(0, &["restore", &key]).await.ok();
    agent_wrote(&new, 0, "run\nrun\n").await;
    let plan = new.cli(0, &["plan", "-f", text(&file)]).await.ok();
    assert!(plan.contains("nothing to do"), "{plan}");
    apply(&new, 1).await;
    assert_eq!(notes(&new, 0, "db"), b"1\n");

    // The data returns to the time before the second migration, so that one is due again.
    apply(&new, 2).await;
    assert_eq!(notes(&new, 0, "db"), b"1\n2\n");
    new.cli(0, &["restore", &key, "--force"]).await.ok();
    assert_eq!(notes(&new, 0, "db"), b"1\n");
    apply(&new, 2).await;
    assert_eq!(notes(&new, 0, "db"), b"1\n2\n");
    new.end().await;
}

#[tokio::test]
async fn a_volume_that_no_job_has_used_on_its_worker_is_backed_up() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, mut world) = (temp_dir(), World::of(1).await);
    crate::membership::add(&mut world, 0, &["--role=worker"], 2).await;
    let (root, archive) = (text(dir.path()), dir.path().join("all.tar"));
    fs::write(dir.path().join("notes.txt"), "idle").unwrap();
    program("tar", &["-C", root, "-cf", text(&archive), "notes.txt"])
        .await
        .ok();
    world
        .cli(
            0,
            &[
                "volume",
                "import",
                "idle",
                text(&archive),
                "--kind=process",
                "--node=node-1",
            ],
        )
        .await
        .ok();
    let key = init(&world, dir.path(), &[text(&dir.path().join("repository"))]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    world.fleet.kill(1, false);
    assert!(
        world
            .cli(0, &["backup", "now"])
            .await
            .fails(1)
            .contains("volume idle")
    );
    world
        .node_when(0, "node-1", SOON, |it| {
            it.state == starling_api::NodeState::Dead
        })
        .await;
    world
        .cli(0, &["restore", &key, "--volume=idle", "--as=near"])
        .await
        .ok();
    assert_eq!(notes(&world, 0, "near"), b"idle");
    world.end().await;
}

#[tokio::test]
async fn the_loss_of_the_settings_is_reported_but_their_removal_is_not() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, mut world) = (temp_dir(), World::with_timeouts(4, &[], "notify=1s").await);
    init(&world, dir.path(), &[text(&dir.path().join("first"))]).await;
    let other = until("only three admins hold the settings", SOON, async || {
        let secrets = world.cli(0, &["secret", "ls", "--json"]).await.json();
        let holders = secrets["items"][0]["holders"].to_string();
        (0..4)
            .find(|at| !holders.contains(&world.member(*at).name))
            .ok_or(holders)
    })
    .await;
    let journal = world.member(other).dir.join("backup/journal.json");
    until_true("the other admin expects backups", SOON, || journal.exists()).await;
    let holders = Vec::from_iter((0..4).filter(|at| *at != other));
    holders
        .iter()
        .for_each(|at| world.member(*at).signal(Signal::STOP));
    holders.iter().for_each(|at| world.fleet.kill(*at, false));
    assert!(has_problem(&world, other, "backups have stopped").await);

    let second = text(&dir.path().join("second")).to_owned();
    world
        .cli(other, &["backup", "init", YEARLY, &second])
        .await
        .ok();
    assert!(!has_problem(&world, other, "backups have").await);
    world.cli(other, &["backup", "stop"]).await.ok();
    assert!(!has_problem(&world, other, "backups have").await);
    assert!(
        world
            .cli(other, &["backup", "now"])
            .await
            .fails(1)
            .contains("backup init")
    );
    world.end().await;
}

#[tokio::test]
async fn a_restore_replaces_nothing_without_force_or_from_a_damaged_repository() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, world, first) = (temp_dir(), World::of(1).await, noise(3 << 20));
    import(&world, 0, "shop-db", &first).await;
    let key = init(&world, dir.path(), &[text(&dir.path().join("repository"))]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    import(&world, 0, "shop-db", b"second").await;
    assert!(
        world
            .cli(0, &["restore", &key])
            .await
            .fails(1)
            .contains("other data for volume shop-db")
    );
    world
        .cli(0, &["restore", &key, "--volume=shop-db", "--as=earlier"])
        .await
        .ok();
    assert!(notes(&world, 0, "earlier") == first);

    let page = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/storage/backups.md"),
    )
    .unwrap();
    let commands = page
        .split("## Without Starling")
        .nth(1)
        .unwrap()
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("sh");
    program(
        "sh",
        &[
            "-ec",
            &format!(
                "cd {}; export RESTIC_CACHE_DIR=$PWD/cache; {commands}",
                text(dir.path())
            ),
        ],
    )
    .await
    .ok();
    assert!(fs::read(dir.path().join("volume/notes.txt")).unwrap() == first);

    let packs = fs::read_dir(dir.path().join("repository/data"))
        .unwrap()
        .flat_map(|it| fs::read_dir(it.unwrap().path()).unwrap());
    let pack = packs
        .map(|it| it.unwrap().path())
        .max_by_key(|it| it.metadata().unwrap().len())
        .unwrap();
    let sound = fs::read(&pack).unwrap();
    let mut damaged = sound.clone();
    damaged[sound.len() / 2] ^= 1;
    fs::set_permissions(&pack, fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(&pack, damaged).unwrap();
    assert!(
        world
            .cli(0, &["restore", &key, "--force"])
            .await
            .fails(1)
            .contains("nothing was changed")
    );
    assert_eq!(notes(&world, 0, "shop-db"), b"second");
    assert!(
        world
            .cli(0, &["backup", "verify"])
            .await
            .fails(1)
            .contains("damaged")
    );
    assert!(has_problem(&world, 0, "backups are unreliable").await);

    fs::write(&pack, sound).unwrap();
    world.cli(0, &["backup", "verify"]).await.ok();
    assert!(!has_problem(&world, 0, "backups").await);
    world.cli(0, &["restore", &key, "--force"]).await.ok();
    assert!(notes(&world, 0, "shop-db") == first);
    world.end().await;
}

#[tokio::test]
async fn an_unreachable_volume_keeps_its_archive_and_is_reported() {
    if !has_programs(&["restic"]) {
        return;
    }
    let dir = temp_dir();
    let (repository, sent) = (
        dir.path().join("repository"),
        dir.path().join("notifications"),
    );
    let mut world = World::with_timeouts(
        2,
        &["--notify", &format!("command=cat >>{}", text(&sent))],
        "notify=1s",
    )
    .await;
    let is_sent = |part: &'static str| {
        let sent = sent.clone();
        until_true(part, SOON, move || {
            fs::read_to_string(&sent).is_ok_and(|it| it.contains(part))
        })
    };
    import(&world, 1, "far", b"far away").await;
    until("the volume is known", SOON, async || {
        world
            .client(0)
            .volume("far")
            .await
            .map_err(|it| it.to_string())
    })
    .await;
    let key = init(&world, dir.path(), &[text(&repository), "--keep=1"]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    world.fleet.kill(1, false);
    assert!(
        world
            .cli(0, &["backup", "now"])
            .await
            .fails(1)
            .contains("volume far")
    );
    assert!(has_problem(&world, 0, "the last backup is partial").await);
    assert!(
        world
            .client(0)
            .metrics()
            .await
            .unwrap()
            .contains("starling_backup_healthy 0")
    );
    is_sent("the last backup is partial").await;
    assert_eq!(ids(&world).await.len(), 2);
    world
        .cli(0, &["restore", &key, "--volume=far", "--as=near"])
        .await
        .ok();
    assert_eq!(notes(&world, 0, "near"), b"far away");
    fs::rename(&repository, dir.path().join("unmounted")).unwrap();
    world.cli(0, &["backup", "now"]).await.fails(1);
    is_sent("the last backup failed").await;
    world.end().await;
}

#[tokio::test]
#[ignore = "takes several minutes"]
async fn a_backup_that_is_killed_at_any_step_or_fills_its_target_leaves_all_backups_restorable() {
    if !is_root() || !has_programs(&["restic"]) {
        return skipped("needs root and restic");
    }
    let dir = temp_dir();
    let (root, disk) = (text(dir.path()), Disk::create(dir.path(), "disk").unwrap());
    // At the chosen call that locks the repository, the daemon dies while restic runs. The last 100 bytes of an upload are lost.
    let real = program("sh", &["-c", "command -v restic"]).await.ok();
    let wrapper = format!(
        "#!/bin/sh\ncase $2 in dump|snapshots) exec {0} \"$@\"; esac\nleft=$(cat {root}/left); echo $((left - 1)) >{root}/left\n[ $left = 0 ] || exec {0} \"$@\"\n\
         head -c -100 >{root}/input; kill -9 $PPID; <{root}/input {0} \"$@\" >/dev/null 2>&1; touch {root}/ended",
        real.trim()
    );
    let arm = |calls: i32| fs::write(dir.path().join("left"), calls.to_string()).unwrap();
    fs::write(dir.path().join("restic"), wrapper).unwrap();
    fs::set_permissions(dir.path().join("restic"), fs::Permissions::from_mode(0o755)).unwrap();
    arm(-1);
    let mut world = World::of(0).await;
    world.fleet.set_env(
        "PATH",
        &format!("{root}:{}", std::env::var("PATH").unwrap()),
    );
    world.fleet.add().await.unwrap();
    import(&world, 0, "data", &noise(1 << 20)).await;
    let key = init(
        &world,
        dir.path(),
        &[&format!("{root}/disk/repository"), "--keep=2"],
    )
    .await;
    let all_restore = async |world: &World| {
        let ids = ids(world).await;
        assert!(!ids.is_empty());
        for id in ids {
            world
                .cli(
                    0,
                    &[
                        "restore",
                        &key,
                        "--volume=data",
                        "--as=check",
                        "--force",
                        "--at",
                        &id,
                    ],
                )
                .await
                .ok();
            assert_eq!(notes(world, 0, "check").len(), 1 << 20);
            world.cli(0, &["volume", "rm", "check", "--yes"]).await.ok();
        }
    };
    for _ in 0..2 {
        world.cli(0, &["backup", "now"]).await.ok();
    }
    for step in 0.. {
        import(&world, 0, "data", &noise(1 << 20)).await;
        arm(step);
        let code = world.cli(0, &["backup", "now"]).await.code;
        arm(-1);
        if code == 0 {
            assert!(step >= 8, "{step}");
            break;
        }
        until_true("restic has ended", SOON, || {
            fs::remove_file(dir.path().join("ended")).is_ok()
        })
        .await;
        world.fleet.kill(0, false);
        world.boot(0).await;
        assert!(
            has_problem(&world, 0, "exited during the run").await,
            "{step}"
        );
        all_restore(&world).await;
    }
    assert_eq!(ids(&world).await.len(), 2);

    import(&world, 0, "large", &noise(140 << 20)).await;
    let error = crate::world::finish_within(world.spawn(0, &["backup", "now"]), SOON * 20)
        .await
        .fails(1);
    assert!(error.contains("no space left"), "{error}");
    all_restore(&world).await;
    world.cli(0, &["volume", "rm", "large", "--yes"]).await.ok();
    world.cli(0, &["backup", "now"]).await.ok();
    world.cli(0, &["backup", "verify"]).await.ok();
    world.end().await;
    drop(disk);
}

#[tokio::test]
#[ignore = "waits for the next minute"]
async fn another_node_schedules_backups_to_sftp_also_after_a_reload() {
    if !has_programs(&["restic", "/usr/lib/openssh/sftp-server"]) {
        return;
    }
    let dir = temp_dir();
    let root = text(dir.path());
    fs::write(
        dir.path().join("ssh"),
        "#!/bin/sh\nexec /usr/lib/openssh/sftp-server",
    )
    .unwrap();
    fs::set_permissions(dir.path().join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut world = World::with_timeouts(0, &[], "notify=1s").await;
    world.fleet.set_env(
        "PATH",
        &format!("{root}:{}", std::env::var("PATH").unwrap()),
    );
    for _ in 0..3 {
        world.fleet.add().await.unwrap();
    }
    world.formed(3).await;
    import(&world, 0, "data", b"data").await;
    init(
        &world,
        dir.path(),
        &[
            &format!("sftp:localhost:{root}/repository"),
            "--node=node-1",
        ],
    )
    .await;
    world.member(1).signal(Signal::USR2);
    until_true("the daemon has reloaded", SOON, || {
        world.member(1).log().contains("rejoining cluster")
    })
    .await;
    world
        .cli(0, &["backup", "set", "--schedule=* * * * *"])
        .await
        .ok();
    until("a backup is complete", SOON * 3, async || {
        let status = world.client(2).backup_status().await.unwrap();
        status.complete_at_ms.ok_or_else(|| format!("{status:?}"))
    })
    .await;
    world.fleet.kill(1, false);
    until("the loss of the node is reported", SOON * 3, async || {
        has_problem(&world, 0, "node-1, which runs restic")
            .await
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn no_service_starts_with_a_part_of_its_volumes_a_later_version_or_a_failed_migration() {
    if !has_programs(&["restic"]) {
        return;
    }
    let (dir, world) = (temp_dir(), World::of(1).await);
    let file = dir.path().join("shop.toml");
    let apply = async |version: u32, ready: bool| {
        let jobs = format!(
            r#"[[job]]
project = "shop"
name = "store"
restart = "always"
volumes = ["one", "two"]
ready = {{ command = ["{ready}"] }}
update = {{ watch = "1s" }}
command = ["sh", "-c", "for it in $STARLING_VOLUME_ONE $STARLING_VOLUME_TWO; do echo {version} >>$it/notes.txt; done; exec sleep 1000"]
"#
        );
        fs::write(&file, jobs).unwrap();
        let detach = if ready { "--json" } else { "--detach" };
        world
            .cli(0, &["apply", detach, "-f", text(&file)])
            .await
            .ok();
    };
    let has = |expected: &'static str| {
        let volumes = world.member(0).dir.join("volumes");
        until_true(expected, SOON, move || {
            ["one", "two"].iter().all(|it| {
                fs::read_to_string(volumes.join(it).join("notes.txt"))
                    .is_ok_and(|it| it == expected)
            })
        })
    };
    apply(1, true).await;
    has("1\n").await;
    let gated = "[[job]]\nproject = 'p'\nname = 'migrate'\ncommand = ['sleep', '1000']\n\
                 [[job]]\nproject = 'p'\nname = 'app'\nrestart = 'always'\nafter = ['migrate:succeeded']\ncommand = ['sleep', '1000']";
    fs::write(&file, gated).unwrap();
    world
        .cli(0, &["apply", "--detach", "-f", text(&file)])
        .await
        .ok();
    apply(2, false).await;
    has("1\n2\n").await;
    let key = init(&world, dir.path(), &[text(&dir.path().join("repository"))]).await;
    world.cli(0, &["backup", "now"]).await.ok();
    world.cli(0, &["down", "p"]).await.ok();
    let error = world.cli(0, &["restore", &key, "--force"]).await.fails(1);
    assert!(
        error.contains("p/app: it was still waiting for migrate"),
        "{error}"
    );
    has("1\n2\n1\n").await;
    world.end().await;
}
