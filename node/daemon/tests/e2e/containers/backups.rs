//! Backups and restores of containers, also of a Compose project with PostgreSQL under load.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use starling_testing::{free_port, has_programs};
use tokio::process::Command;

use super::private_runtime::PrivateRuntime;
use crate::backups::{init, noise};
use crate::world::{SOON, World, program, temp_dir, until, until_true};

/// Packs this machine's PostgreSQL.
const ROOT_FILE_SYSTEM: &str = r#"mkdir -p root/bin root/etc root/data root/tmp; cd root
libraries=$(ldd /usr/lib/postgresql/*/bin/* /usr/lib/postgresql/*/lib/plpgsql.so | grep -o '/[^ ]* (' | cut -d ' ' -f 1 | sort -u)
cp -L --parents $libraries .
cp -rL --parents /usr/lib/postgresql /usr/share/postgresql /usr/share/zoneinfo/UTC .
cp "$(command -v busybox)" bin/; for name in sh rm cat sleep; do ln -s busybox bin/$name; done
echo nobody:x:65534:65534::/tmp:/bin/sh >etc/passwd; chown 65534 data tmp; cp ../postgres.sh .; tar -cf ../root.tar ."#;

const COMPOSE: &str = r#"name: shop
services:
  db:
    image: shop-db:1
    restart: always
    user: "65534"
    working_dir: /tmp
    network_mode: none
    stop_grace_period: 1s
    command: [sh, -c, "cat /run/secrets/password; exec sh /postgres.sh"]
    environment: {STARLING_VOLUME_DB: /data, REPORT: /dev/stdout, SCALE: "2", CHECKPOINT_EVERY: "2"}
    secrets: [password]
    volumes: ["data:/data"]
volumes:
  data:
secrets:
  password: {file: password}
"#;

const SCHEDULE: &str = "project = 'ops'\nname = 'report'\nimage = 'shop-db:1'\ncommand = ['cat', '/etc/passwd']\nengine.no_network = true\nschedule = '0 0 29 2 *'";

async fn cluster() -> Option<(World, Vec<PrivateRuntime>)> {
    let (mut world, mut runtimes) = (World::of(0).await, Vec::new());
    for _ in 0..3 {
        runtimes.push(PrivateRuntime::empty().await?);
        world
            .fleet
            .set_flags(&["--docker-host", &runtimes.last()?.socket()]);
        world.fleet.add().await.unwrap();
    }
    world.formed(3).await;
    Some((world, runtimes))
}

/// Waits for the consistency check at the task's start, and returns the number of transactions.
async fn checked(world: &World) -> u64 {
    until("the database is checked", SOON * 3, async || {
        let logs = world.cli(0, &["logs", "shop/db"]).await;
        let logs = logs.out + &logs.err;
        let count = logs
            .lines()
            .find_map(|it| it.split_once(" ok ")?.1.parse().ok());
        count.filter(|_| logs.contains("hunter2")).ok_or(logs)
    })
    .await
}

async fn survives(dir: &Path, repository: &[&str]) {
    let Some((mut old, runtimes)) = cluster().await else {
        return;
    };
    for (name, text) in [
        ("postgres.sh", include_str!("../databases/postgres.sh")),
        ("compose.yaml", COMPOSE),
        ("report.toml", SCHEDULE),
        ("password", "hunter2\n"),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    let root = dir.display();
    let files = ["compose.yaml", "report.toml"].map(|it| format!("{root}/{it}"));
    program("sh", &["-ec", &format!("cd {root}; {ROOT_FILE_SYSTEM}")])
        .await
        .ok();
    runtimes[1]
        .docker(&["import", &format!("{root}/root.tar"), "shop-db:1"])
        .unwrap();
    for file in &files {
        old.cli(1, &["apply", "-f", file]).await.ok();
    }
    assert_eq!(checked(&old).await, 0);
    let key = init(&old, dir, repository).await;
    old.cli(2, &["backup", "now"]).await.ok();
    old.fleet.kill_all(false);
    drop((old, runtimes));

    let (new, runtimes) = cluster().await.unwrap();
    println!("{}", new.cli(2, &["restore", &key]).await.ok());
    assert!(checked(&new).await > 0);
    for file in &files {
        let plan = new.cli(0, &["plan", "-f", file]).await.ok();
        assert!(plan.contains("nothing to do"), "{plan}");
    }
    new.cli(0, &["trigger", "ops/report", "--wait"]).await.ok();
    new.cli(0, &["down", "shop"]).await.ok();
    for runtime in &runtimes {
        runtime.is_empty().await;
    }
    new.end().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL, and six container runtimes"]
async fn a_database_is_restored_from_a_directory() {
    if has_programs(&["restic", "pgbench"]) {
        let dir = temp_dir();
        survives(
            dir.path(),
            &[&format!("{}/repository", dir.path().display())],
        )
        .await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL, SeaweedFS, and six container runtimes"]
async fn a_database_is_restored_from_s3() {
    if !has_programs(&["restic", "pgbench", "weed", "curl"]) {
        return;
    }
    let (dir, port) = (temp_dir(), free_port());
    let variables = [
        ("AWS_ACCESS_KEY_ID", "starling"),
        ("AWS_SECRET_ACCESS_KEY", "not-a-real-key"),
    ];
    fs::write(
        dir.path().join("s3.env"),
        variables
            .map(|(name, value)| format!("{name}={value}\n"))
            .concat(),
    )
    .unwrap();
    let mut server = Command::new("weed");
    server.args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=256",
        "-s3",
        "-s3.port.iceberg=0",
    ]);
    let others = [
        "master.port",
        "master.port.grpc",
        "volume.port",
        "volume.port.grpc",
        "filer.port",
        "filer.port.grpc",
        "s3.port.grpc",
    ];
    server
        .arg(format!("-s3.port={port}"))
        .args(others.map(|it| format!("-{it}={}", free_port())));
    let _server = server
        .envs(variables)
        .current_dir(dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let url = format!("http://127.0.0.1:{port}");
    until("the server responds", SOON, async || {
        let shown = program("curl", &["-s", "--noproxy", "*", &url]).await.out;
        shown.contains("AccessDenied").then_some(()).ok_or(shown)
    })
    .await;
    survives(
        dir.path(),
        &[
            &format!("s3:{url}/backups"),
            "--env-file",
            &format!("{}/s3.env", dir.path().display()),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_daemon_that_is_killed_during_a_restore_replaces_the_part_by_the_whole_volume() {
    let Some(runtime) = PrivateRuntime::empty()
        .await
        .filter(|_| has_programs(&["restic"]))
    else {
        return;
    };
    let (dir, data) = (temp_dir(), noise(16 << 20));
    let root = dir.path().display();
    // The first read of an archive validates it. The second stalls in the middle, until the daemon is gone.
    let real = program("sh", &["-c", "command -v restic"]).await.ok();
    let wrapper = format!(
        "#!/bin/sh\ncase \"$*\" in *dump*/db.tar*) echo >>{root}/reads;; *) exec {0} \"$@\";; esac\n[ $(wc -l <{root}/reads) = 2 ] || exec {0} \"$@\"\n\
         {0} \"$@\" | head -c 8M; exec tail --pid=$PPID -f /dev/null",
        real.trim()
    );
    fs::write(dir.path().join("restic"), wrapper).unwrap();
    fs::set_permissions(dir.path().join("restic"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut world = World::with(0, &["--docker-host", &runtime.socket()]).await;
    world.fleet.set_env(
        "PATH",
        &format!("{root}:{}", std::env::var("PATH").unwrap()),
    );
    world.fleet.add().await.unwrap();
    fs::write(dir.path().join("table"), &data).unwrap();
    let archive = format!("{root}/table.tar");
    program("tar", &["-C", &root.to_string(), "-cf", &archive, "table"])
        .await
        .ok();
    world
        .cli(0, &["volume", "import", "db", &archive, "--kind=container"])
        .await
        .ok();
    let key = init(&world, dir.path(), &[&format!("{root}/repository")]).await;
    world.cli(0, &["backup", "now"]).await.ok();

    let (arguments, table) = (
        ["restore", &key, "--volume=db", "--as=copy"],
        runtime.path("data/volumes/copy/_data/table"),
    );
    let restore = world.spawn(0, &arguments);
    // With Podman, the files move up when the archive is complete.
    let staged = runtime.path("data/volumes/copy/_data/volume/table");
    until_true("a part is unpacked", SOON, || {
        table.exists() || staged.exists()
    })
    .await;
    world.fleet.kill(0, false);
    assert_ne!(crate::world::finish(restore).await.code, 0);
    world.boot(0).await;
    let is_whole = || fs::read(&table).is_ok_and(|bytes| bytes == data);
    until_true("the restore starts again", SOON, is_whole).await;
    // A backup waits for the end of a restore.
    world.cli(0, &["backup", "now"]).await.ok();
    world.fleet.kill(0, false);
    world.boot(0).await;
    world
        .cli(
            0,
            &["volume", "export", "copy", &format!("{root}/copy.tar")],
        )
        .await
        .ok();
    assert!(fs::read(&table).unwrap() == data);
    world.end().await;
}

#[tokio::test]
async fn all_names_of_an_image_are_restored_also_that_of_a_finished_job() {
    let Some(runtime) = PrivateRuntime::with(&[])
        .await
        .filter(|_| has_programs(&["restic"]))
    else {
        return;
    };
    let (dir, image) = (temp_dir(), PrivateRuntime::job("").image.unwrap());
    let id = |runtime: &PrivateRuntime, name: &str| {
        runtime
            .docker(&["image", "inspect", "--format={{.Id}}", name])
            .unwrap()
            .trim()
            .to_owned()
    };
    let own = id(&runtime, &image);
    let built = format!("app:{:.12}", own.trim_start_matches("sha256:"));
    let mut jobs = String::new();
    for (name, tag, rest) in [
        ("migrate", "migrate:1", ""),
        ("one", "one:1", "schedule = '0 0 29 2 *'"),
        ("app", &built, "schedule = '0 0 29 2 *'"),
    ] {
        runtime.docker(&["tag", &image, tag]).unwrap();
        jobs += &format!(
            "[[job]]\nproject = 'p'\nname = '{name}'\nimage = '{tag}'\ncommand = ['sh', '-c', 'exit 0']\n{rest}\n"
        );
    }
    let file = dir.path().join("p.toml");
    fs::write(&file, jobs).unwrap();
    let old = World::with(1, &["--docker-host", &runtime.socket()]).await;
    old.cli(0, &["apply", "-f", file.to_str().unwrap()])
        .await
        .ok();
    old.job_when(0, "p/migrate", |it| it.summary.succeeded == 1)
        .await;
    let key = init(
        &old,
        dir.path(),
        &[&format!("{}/repository", dir.path().display())],
    )
    .await;
    old.cli(0, &["backup", "now"]).await.ok();
    old.end().await;

    let runtime = PrivateRuntime::empty().await.unwrap();
    let new = World::with(1, &["--docker-host", &runtime.socket()]).await;
    new.cli(0, &["restore", &key]).await.ok();
    for name in ["migrate:1", "one:1", &built, "app"] {
        assert_eq!(id(&runtime, name), own, "{name}");
    }
    new.cli(0, &["backup", "resume"]).await.ok();
    let plan = new
        .cli(0, &["plan", "-f", file.to_str().unwrap()])
        .await
        .ok();
    assert!(plan.contains("nothing to do"), "{plan}");
    new.end().await;
}
