//! The data directories and the backup that the releases have stored. `.ci/record` writes them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use starling_testing::has_programs;

use crate::world::{SOON, World, program, until};

/// The end of the output of `db` at its second start. Releases before 0.3.0 lack its secret, and 0.1.0 also its volume.
const SECRET_AND_VOLUME: &str = "a secret\nstart\nstart\n";

fn recorded(version: &str, file: &str) -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    tests.join("recorded").join(version).join(file)
}

async fn unpack(archive: &Path, into: &Path) {
    fs::create_dir_all(into).unwrap();
    let paths = [archive, into].map(|path| path.to_str().unwrap());
    program("tar", &["-xzf", paths[0], "-C", paths[1]])
        .await
        .ok();
}

/// Whether `current` has all that `recorded` has. Objects may gain fields, and lists items.
fn contains(current: &Value, recorded: &Value) -> bool {
    match (current, recorded) {
        (Value::Object(current), Value::Object(recorded)) => recorded
            .iter()
            .all(|(key, value)| current.get(key).is_some_and(|found| contains(found, value))),
        (Value::Array(current), Value::Array(recorded)) => {
            let mut rest = current.iter();
            let mut items = recorded.iter();
            items.all(|item| rest.any(|found| contains(found, item)))
        }
        // jq writes 1.0 as 1.
        (Value::Number(current), Value::Number(recorded)) => current.as_f64() == recorded.as_f64(),
        _ => current == recorded,
    }
}

/// Waits until the node gives the recorded answer on each route that `is_kept` selects.
async fn gives_the_answers(world: &World, version: &str, is_kept: fn(&str) -> bool) {
    let socket = world.member(0).dir.join(starling_api::SOCKET_FILE);
    let lines = fs::read_to_string(recorded(version, "answers.jsonl")).unwrap();
    for line in lines.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let route = line["route"].as_str().unwrap();
        if !is_kept(route) {
            continue;
        }
        let url = format!("http://localhost{route}");
        let args = ["-sS", "--unix-socket", socket.to_str().unwrap(), &url];
        until("the answer is the recorded one", SOON, async || {
            let answer = program("curl", &args).await.json();
            let is_equal = contains(&answer, &line["answer"]);
            is_equal
                .then_some(())
                .ok_or_else(|| format!("{answer}\nrecorded: {line}"))
        })
        .await;
    }
}

/// Waits until the service `db` has started again, and has printed its variable, its input file and `rest`.
async fn database_has_its_data(world: &World, rest: &str) {
    let expected = format!("hello\nan input file\n{rest}");
    until("the service has its data", SOON, async || {
        let output = world.cli(0, &["logs", "db"]).await;
        let is_whole = output.out == expected;
        is_whole.then_some(()).ok_or_else(|| format!("{output:?}"))
    })
    .await;
}

async fn opens_whole(version: &str, database: &str) {
    if !has_programs(&["curl"]) {
        return;
    }
    let flags = ["--label", "zone=attic", "--retention", "100y"];
    let mut world = World::with(0, &flags).await;
    let dir = world.root().join("node-0");
    unpack(&recorded(version, "data.tar.gz"), &dir).await;
    // The file belongs to one boot of one machine.
    fs::remove_file(dir.join("clock")).unwrap();
    world.fleet.add().await.unwrap();

    gives_the_answers(&world, version, |_| true).await;
    database_has_its_data(&world, database).await;
    let output = world.cli(0, &["logs", "report.1"]).await.ok();
    assert_eq!(output, "report 1\n");
    world.end().await;
}

#[tokio::test]
async fn the_data_directory_of_0_1_0_opens_whole() {
    opens_whole("0.1.0", "\nstart\n").await;
}

#[tokio::test]
async fn the_data_directory_of_0_2_0_opens_whole() {
    opens_whole("0.2.0", "\nstart\nstart\n").await;
}

#[tokio::test]
async fn the_data_directory_of_0_3_0_opens_whole() {
    opens_whole("0.3.0", SECRET_AND_VOLUME).await;
}

#[tokio::test]
async fn the_data_directory_of_0_4_0_opens_whole() {
    opens_whole("0.4.0", SECRET_AND_VOLUME).await;
}

#[tokio::test]
async fn the_backup_of_0_4_0_is_restored() {
    if !has_programs(&["curl", "restic"]) {
        return;
    }
    let world = World::of(1).await;
    let dir = world.root().join("backup");
    unpack(&recorded("0.4.0", "backup.tar.gz"), &dir).await;
    let [key, repository] = ["backup.key", "repository"].map(|name| dir.join(name));
    let [key, repository] = [&key, &repository].map(|path| path.to_str().unwrap());
    let restore = ["restore", key, "--repository", repository];
    world.cli(0, &restore).await.ok();

    database_has_its_data(&world, SECRET_AND_VOLUME).await;
    // The others name the former node, or the IDs of its jobs.
    let is_restored =
        |route: &str| ["/v1/users", "/v1/projects", "/v1/projects/home/source"].contains(&route);
    gives_the_answers(&world, "0.4.0", is_restored).await;
    let web = world.job_when(0, "web", |job| job.summary.running == 2);
    assert_eq!(web.await.spec.command, ["sleep", "2000000"]);
    world.cli(0, &["backup", "resume"]).await.ok();
    let cleanup = world.job_when(0, "cleanup", |_| true).await;
    assert_eq!(cleanup.spec.schedule.as_deref(), Some("0 3 29 2 *"));
    world.end().await;
}
