//! Observability: history, metrics and traces.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;
use starling_testing::{has_programs, path_from};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use crate::world::{SOON, World, program, until};

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

#[tokio::test]
async fn history_survives_restarts_and_job_expiry() {
    let mut world = World::with(2, &["--retention", "1s"]).await;
    let job = world
        .submit(0, &["--count", "3", "--", "sleep", "0.5"])
        .await;
    world.over(0, &job).await;
    let then = now_ms();
    until("the job is forgotten", SOON, async || {
        match world.client(0).job(&job).await {
            Ok(_) => Err("the job is still known".to_owned()),
            Err(_) => Ok(()),
        }
    })
    .await;
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    let events = world
        .cli(1, &["events", "--since", "1h", "--json", "--job", &job])
        .await;
    let events = events.ok();
    let kinds = |kind: &str| events.lines().filter(|line| line.contains(kind)).count();
    assert_eq!(
        (kinds("task-started"), kinds("job-finished")),
        (3, 1),
        "{events}"
    );
    // Any node explains a past placement, but not for a time before the history begins.
    let why = world
        .client(1)
        .why_at(&format!("{job}.2"), then)
        .await
        .unwrap();
    let chosen = why
        .candidates
        .iter()
        .filter(|it| it.verdict.to_string() == "chosen");
    assert_eq!(chosen.count(), 1, "{why:?}");
    let early = world
        .cli(1, &["why", &format!("{job}.2"), "--at", "3h"])
        .await;
    assert!(early.fails(1).contains("no node has a history"));
}

/// A line of the recording has a metric's name, its type and its labels.
#[tokio::test]
async fn the_recorded_metrics_keep_their_names_types_and_labels() {
    let world = World::of(1).await;
    let metrics = world.client(0).metrics().await.unwrap();
    for line in include_str!("../recorded/metrics-0.4.0.txt").lines() {
        let [name, kind, expected @ ..] = &Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}");
        };
        assert!(
            metrics.contains(&format!("# TYPE {name} {kind}\n")),
            "{line}"
        );
        let help = metrics
            .lines()
            .find(|line| line.starts_with(&format!("# HELP {name} ")));
        let (_, labels) = help.unwrap().split_once(" Labels: ").unwrap_or_default();
        let labels = Vec::from_iter(labels.trim_end_matches('.').split(", "));
        assert!(
            expected.iter().all(|label| labels.contains(label)),
            "{line}: {labels:?}"
        );
    }
    world.end().await;
}

#[tokio::test]
async fn the_generated_metrics_are_up_to_date() {
    let world = World::of(1).await;
    let metrics = world.client(0).metrics().await.unwrap();
    let families = metrics.split("# HELP ").skip(1).map(|family| {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let (help, labels) = help.split_once(" Labels: ").unwrap_or((help, ""));
        format!(
            "| `{name}` | {kind} | {} | {help} |\n",
            labels.trim_end_matches('.')
        )
    });
    let mut rows = Vec::from_iter(families);
    rows.sort();
    let head = "Each node serves these at `/metrics`. [Monitoring](../operate/monitoring.md#prometheus-and-grafana) explains how to \
        scrape and sum them.\n\n| metric | type | labels | meaning |\n| --- | --- | --- | --- |\n";
    starling_testing::generated_page("metrics", "Metrics", &(head.to_owned() + &rows.concat()));
    world.end().await;
}

#[tokio::test]
async fn any_node_serves_valid_prometheus_metrics_for_all_nodes() {
    if !has_programs(&["curl"]) {
        return;
    }
    let world = World::of(2).await;
    let job = world
        .submit(
            0,
            &["--name", "we\"b", "--count", "2", "--", "sleep", "1000"],
        )
        .await;
    let client = world.client(0);
    let ask = |path: String| {
        let socket = world.member(0).dir.join("api.sock");
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["--silent", "--fail", "--unix-socket"])
            .arg(socket);
        async move {
            let answer = curl
                .arg(format!("http://localhost{path}"))
                .output()
                .await
                .unwrap();
            String::from_utf8(answer.stdout).unwrap()
        }
    };
    let targets: Value = serde_json::from_str(&ask("/v1/targets".into()).await).unwrap();
    let nodes = targets.as_array().unwrap();
    assert_eq!(nodes.len(), 2);
    let mut text = String::new();
    until("both tasks are measured", SOON, async || {
        text.clear();
        for node in nodes {
            let id = node["labels"]["__param_node"].as_str().unwrap();
            text.push_str(&ask(format!("/metrics?node={id}")).await);
        }
        let is_task =
            |line: &&str| line.starts_with("starling_task_memory_bytes{") && line.contains(&job);
        let tasks = text.lines().filter(is_task).count();
        (tasks == 2).then_some(()).ok_or_else(|| text.clone())
    })
    .await;
    for family in text.split("# HELP ").skip(1) {
        let help = family.lines().next().unwrap();
        let described = help
            .split_once(" Labels: ")
            .map_or("", |it| it.1)
            .trim_end_matches('.');
        for sample in family
            .lines()
            .filter(|it| it.contains('{') && !it.contains("{le="))
        {
            let labels = sample
                .split(['{', ','])
                .filter_map(|it| Some(it.split_once("=\"")?.0));
            assert_eq!(Vec::from_iter(labels).join(", "), described, "{sample}");
        }
    }
    let own = client.metrics().await.unwrap();
    assert!(
        own.contains("starling_placement_duration_seconds_count 2"),
        "{own}"
    );
    let Some(promtool) = path_from("STARLING_PROMTOOL") else {
        return;
    };
    let mut check = Command::new(promtool)
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    check
        .stdin
        .take()
        .unwrap()
        .write_all(own.as_bytes())
        .unwrap();
    let output = check.wait_with_output().unwrap();
    let output = [output.stdout, output.stderr].concat();
    let output = String::from_utf8(output).unwrap();
    // This metric keeps its name from 0.1.0.
    let old = "starling_tasks_duplicated_milliseconds_total";
    let complaints = output
        .lines()
        .filter(|line| !line.is_empty() && !line.contains(old));
    assert_eq!(complaints.count(), 0, "{output}");
}

#[tokio::test]
async fn prometheus_scrapes_all_nodes_as_in_the_manual_and_the_dashboard_counts_each_task_once() {
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(promtool) = path_from("STARLING_PROMTOOL") else {
        return;
    };
    let world = World::of(3).await;
    world
        .submit(
            0,
            &["--count", "4", "--restart", "always", "--", "sleep", "1000"],
        )
        .await;
    world
        .cli(0, &["run", "--count", "2", "--wait", "--", "true"])
        .await
        .ok();
    let api = world.client(0).page().await.unwrap();
    let (token, config) = (
        world.root().join("token"),
        world.root().join("prometheus.yml"),
    );
    fs::write(&token, api.token).unwrap();
    let manual = include_str!("../../../../docs/operate/monitoring.md");
    let example = manual
        .split("```yaml\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let example = example
        .replace("127.0.0.1:7700", &api.address)
        .replace("/etc/prometheus/starling.token", token.to_str().unwrap());
    fs::write(
        &config,
        format!("global: {{ scrape_interval: 1s }}\n{example}"),
    )
    .unwrap();
    let mut prometheus =
        tokio::process::Command::new(Path::new(&promtool).with_file_name("prometheus"))
            .args(["--web.listen-address=127.0.0.1:0", "--config.file"])
            .args([
                config.as_os_str(),
                "--storage.tsdb.path".as_ref(),
                world.root().join("tsdb").as_os_str(),
            ])
            .stderr(fs::File::create(world.root().join("prometheus.out")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
    let url = until("Prometheus listens", SOON, async || {
        let log = fs::read_to_string(world.root().join("prometheus.out")).unwrap();
        let address = log
            .split_once("msg=\"Listening on\" address=")
            .and_then(|(_, rest)| rest.split_once('\n'));
        address
            .map(|(address, _)| format!("http://{address}/api/v1/query"))
            .ok_or_else(|| log.clone())
    })
    .await;
    let query = async |expression: &str| {
        let form = format!("query={expression}");
        let response = program("curl", &["--silent", "--data-urlencode", &form, &url]).await;
        serde_json::from_str::<Value>(&response.out).unwrap_or_default()
    };
    let dashboard: Value =
        serde_json::from_str(include_str!("../../../../docs/grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for (title, expected) in [
        ("Tasks by state", "running=4 succeeded=2"),
        ("Jobs by health", "healthy=1"),
    ] {
        let panel = panels.iter().find(|panel| panel["title"] == title).unwrap();
        until(title, SOON, async || {
            let scraped = query("count(up == 1) == 3").await;
            let response = query(&format!(
                "{} > 0",
                panel["targets"][0]["expr"].as_str().unwrap()
            ))
            .await;
            let series = response["data"]["result"].as_array().into_iter().flatten();
            let mut found = Vec::from_iter(
                series.map(|it| format!("{}={}", it["metric"]["state"], it["value"][1])),
            );
            found.sort();
            let is_right = scraped["data"]["result"][0].is_object()
                && found.join(" ").replace('"', "") == expected;
            is_right
                .then_some(())
                .ok_or_else(|| format!("{scraped} {response}"))
        })
        .await;
    }
    for target in panels
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap())
    {
        assert_eq!(
            query(target["expr"].as_str().unwrap()).await["status"],
            "success",
            "{target}"
        );
    }
    prometheus.kill().await.unwrap();
    world.end().await;
}

/// Accepts one HTTP request, responds with `status` and any headers after it, and returns the request's body.
pub(crate) async fn collect(listener: &TcpListener, status: &str) -> String {
    let (stream, _) = listener.accept().await.unwrap();
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).await.unwrap();
        let line = line.trim().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).await.unwrap();
    let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    reader
        .into_inner()
        .write_all(answer.as_bytes())
        .await
        .unwrap();
    String::from_utf8(body).unwrap()
}

#[tokio::test]
async fn a_job_trace_is_sent_to_an_otlp_collector() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let world = World::with(1, &["--otlp", &url]).await;
    let body = tokio::spawn(async move { collect(&listener, "200 OK").await });
    let job = world.submit(0, &["--", "sleep", "0.5"]).await;
    world.over(0, &job).await;
    let body = tokio::time::timeout(SOON, body).await.unwrap().unwrap();
    let received: Value = serde_json::from_str(&body).unwrap();
    let spans = received["resourceSpans"][0]["scopeSpans"][0]["spans"]
        .as_array()
        .unwrap();
    let names: Vec<&str> = spans
        .iter()
        .map(|span| span["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["place", "start", "run", "job"], "{body}");
}
