//! One health value per job, in every client.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;

use serde_json::{Value, json};
use starling_api::{Client, JobRequest};
use starling_testing::has_programs;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::browser::Browser;
use crate::world::{EXE, SOON, World, until};

/// A job that needs almost no capacity.
fn request(name: &str, script: &str, mut keys: Value) -> JobRequest {
    keys["name"] = name.into();
    keys["command"] = json!(["sh", "-c", script]);
    keys["cpu"] = "10m".into();
    keys["memory"] = "16MiB".into();
    serde_json::from_value(keys).unwrap()
}

fn service(name: &str, count: u32, ready: &str) -> JobRequest {
    let ready = json!({ "command": ["sh", "-c", ready], "every": "200ms", "timeout": "10s" });
    let keys = json!({ "restart": "always", "count": count, "ready": ready });
    request(name, "exec sleep 1000", keys)
}

async fn submit(client: &Client, job: JobRequest) -> String {
    client.submit(&job).await.unwrap().job
}

async fn becomes(world: &World, job: &str, label: &str) {
    world
        .job_when(1, job, |job| job.summary.health().label == label)
        .await;
}

/// Puts a job into each health state. Returns their IDs and labels. The job that is stopping exits when `release` exists.
async fn one_of_each(world: &World, release: &str) -> Vec<(String, &'static str)> {
    let client = world.client(0);
    let broken = world.root().join("broken").display().to_string();
    let intact = format!("[ ! -e {broken} ]");
    let one_left = format!("{intact} || [ $STARLING_INDEX = 0 ]");
    let stubborn = format!("trap '' TERM; echo up; until [ -e {release} ]; do sleep 0.1; done");
    let (always, yearly) = (
        json!({ "restart": "always" }),
        json!({ "schedule": "0 0 29 2 *" }),
    );
    let sleeps = json!({ "restart": "always", "sleep_after": "1s", "expose": ["auto"] });
    let mut jobs = Vec::new();
    for (job, label) in [
        (service("a", 2, &one_left), "degraded 1/2"),
        (service("b", 1, &intact), "down 0/1"),
        (service("c", 1, "true"), "replaced"),
        (request("d", "sleep 1000", json!({})), "stopped"),
        (
            request("e", &stubborn, json!({ "grace": "10m" })),
            "stopping",
        ),
        (request("f", "exit 4", yearly.clone()), "failed"),
        (service("g", 3, "true"), "healthy 3/3"),
        (service("h", 1, "false"), "starting 0/1"),
        (
            request(
                "i",
                "exit 7",
                json!({ "restart": "always", "ready": { "command": ["false"] } }),
            ),
            "crash-looping 0/1",
        ),
        (request("j", "sleep 1000", sleeps), "asleep"),
        (request("k", "true", yearly), "scheduled"),
        (
            request("l", "true", json!({ "after": ["absent"], "project": "p" })),
            "pending",
        ),
        (request("m", "sleep 1000", json!({})), "running"),
        (request("n", "true", json!({})), "succeeded"),
        (request("o", "exit 3", json!({})), "failed"),
        (request("q", "sleep 1000", always), "healthy 1/1"),
    ] {
        jobs.push((submit(&client, job).await, label));
    }
    let [degraded, down, replaced, stopped, stopping, schedule] =
        [0, 1, 2, 3, 4, 5].map(|at| jobs[at].0.clone());
    for (job, label) in [
        (&degraded, "healthy 2/2"),
        (&down, "healthy 1/1"),
        (&replaced, "healthy 1/1"),
    ] {
        becomes(world, job, label).await;
    }
    fs::write(broken, "").unwrap();
    let update = service("c", 1, "false");
    let update = client.submit_in_place_of(&replaced, &update).await.unwrap();
    jobs.push((update.job, "updating"));
    until("the task ignores SIGTERM", SOON, async || {
        let output = world.cli(0, &["logs", &stopping]).await;
        output.out.contains("up").then_some(()).ok_or(output.err)
    })
    .await;
    for job in [stopped, stopping] {
        client.stop_job(&job).await.unwrap();
    }
    client.trigger_job(&schedule).await.unwrap();
    for (job, label) in &jobs {
        becomes(world, job, label).await;
    }
    jobs
}

/// Draws terminal output that consists of text and cursor positions.
fn screen(output: &str) -> String {
    let mut lines: BTreeMap<usize, Vec<char>> = BTreeMap::new();
    let (mut row, mut column) = (1, 1);
    for part in output.split("\x1b[").skip(1) {
        let Some(end) = part.find(|c: char| c.is_ascii_alphabetic()) else {
            continue;
        };
        if let Some((y, x)) = part[..=end]
            .strip_suffix('H')
            .and_then(|at| at.split_once(';'))
        {
            (row, column) = (y.parse().unwrap(), x.parse().unwrap());
        }
        for letter in part[end + 1..].chars() {
            let line = lines.entry(row).or_default();
            line.resize(line.len().max(column), ' ');
            line[column - 1] = letter;
            column += 1;
        }
    }
    let lines = lines.values().map(String::from_iter);
    lines.collect::<Vec<_>>().join("\n")
}

/// The first job whose line in a table lacks its label.
fn mismatch<'a>(table: &str, jobs: &'a [(String, &str)]) -> Option<&'a String> {
    let is_shown = |(job, label): &&(String, &str)| {
        let has = |line: &str| {
            line.contains(job) && format!("{line}  ").contains(&format!("  {label}  "))
        };
        table.lines().any(has)
    };
    jobs.iter().find(|job| !is_shown(job)).map(|(job, _)| job)
}

/// Runs `starling top` in a terminal until its list of jobs shows every label.
async fn top_shows(world: &World, jobs: &[(String, &str)]) {
    if !has_programs(&["script"]) {
        return;
    }
    let mut top = Command::new("script")
        .args([
            "-qec",
            "stty cols 200 rows 40; exec \"$STARLING\" top",
            "/dev/null",
        ])
        .env("STARLING", EXE)
        .env("STARLING_DATA_DIR", &world.member(1).dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let (mut keys, mut terminal) = (top.stdin.take().unwrap(), top.stdout.take().unwrap());
    let mut output = Vec::new();
    let watch = async {
        loop {
            assert_ne!(terminal.read_buf(&mut output).await.unwrap(), 0);
            let shown = screen(&String::from_utf8_lossy(&output));
            if shown.contains("PRESSURE") {
                keys.write_all(b"2").await.unwrap();
            } else if mismatch(&shown, jobs).is_none() {
                break;
            }
        }
    };
    let result = tokio::time::timeout(SOON, watch).await;
    assert!(
        result.is_ok(),
        "{}",
        screen(&String::from_utf8_lossy(&output))
    );
    keys.write_all(b"q").await.unwrap();
    assert!(top.wait_with_output().await.unwrap().status.success());
}

#[tokio::test]
async fn ps_top_the_web_ui_and_the_metrics_agree_on_each_health_state() {
    let world = World::of(2).await;
    let release = world.root().join("release").display().to_string();
    let jobs = one_of_each(&world, &release).await;
    let current = jobs.iter().filter(|(_, label)| *label != "replaced");

    let table = world.cli(1, &["ps", "--all"]).await.ok();
    assert_eq!(mismatch(&table, &jobs), None, "{table}");
    top_shows(&world, &jobs).await;

    let metrics =
        world.client(0).metrics().await.unwrap() + &world.client(1).metrics().await.unwrap();
    for (job, label) in current.clone() {
        let values = |name: &str| {
            let prefix = format!("starling_job_{name}{{job=\"{job}\",");
            Vec::from_iter(
                metrics
                    .lines()
                    .filter_map(|line| line.strip_prefix(&prefix)),
            )
        };
        let (state, replicas) = label.split_once(' ').unwrap_or((label, ""));
        let health = values("health");
        assert!(
            health.len() == 1 && health[0].contains(&format!("state=\"{state}\"")),
            "{label}: {health:?}"
        );
        if !replicas.is_empty() {
            let number = |name| values(name)[0].rsplit(' ').next().unwrap();
            assert_eq!(
                [number("replicas_ready"), number("replicas_wanted")].join("/"),
                replicas
            );
        }
    }

    let status = world.cli(1, &["status"]).await;
    for problem in [
        "a is degraded 1/2: task 1 on node-",
        "b is down 0/1: task 0 on node-",
        "f failed: in the last run, task 0 ended on node-",
        "i is crash-looping 0/1: task 0 exited ",
        "o failed: task 0 ended on node-",
        "exit code 7",
    ] {
        assert!(status.out.contains(problem), "{problem}: {}", status.out);
    }
    status.fails(1);

    if Browser::is_installed() {
        let mut browser = Browser::open();
        browser.go(&world.client(1).page().await.unwrap().url());
        browser.until("document.querySelector('.problems li') !== null");
        browser.eval("location.hash = '#/jobs'");
        for (job, label) in current {
            let cell = format!("document.querySelector('[data-job=\"{job}\"] .health')");
            browser.until(&format!("{cell}?.textContent === '{label}'"));
        }
        browser.close();
    }
    fs::write(release, "").unwrap();
    world.end().await;
}

#[tokio::test]
async fn a_service_on_a_lost_node_is_down_until_the_node_returns() {
    let mut world = World::of(3).await;
    let keys = json!({ "restart": "always", "constraints": ["name=node-2"] });
    let job = submit(&world.client(0), request("db", "sleep 1000", keys)).await;
    becomes(&world, &job, "healthy 1/1").await;
    world.fleet.kill(2, false);
    becomes(&world, &job, "down 0/1").await;
    world
        .node_when(0, "node-2", SOON, |node| {
            node.state == starling_api::NodeState::Dead
        })
        .await;
    let status = world.cli(0, &["status"]).await;
    for problem in ["node-2 is unreachable", "db is down 0/1: task 0 waits for"] {
        assert!(status.out.contains(problem), "{}", status.out);
    }
    status.fails(1);
    world.boot(2).await;
    becomes(&world, &job, "healthy 1/1").await;
    let problems = world.client(0).status().await.unwrap().problems;
    // The test machine's disk may be nearly full.
    assert!(
        problems.iter().all(|it| it.text.contains("the disk of")),
        "{problems:?}"
    );
    world.end().await;
}
