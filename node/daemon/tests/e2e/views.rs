//! The CLI commands: inspect, why, events, nodes, ps, stop, apply, completions.

use starling_api::TaskState;

use crate::world::{SOON, World, finish, starling, start, until};

#[tokio::test]
async fn a_job_and_its_tasks_are_shown_from_any_node() {
    let world = World::of(2).await;
    let args = [
        "--name", "greeting", "--count", "2", "--env", "A=b", "--", "sh", "-c", "exit 3",
    ];
    let job = world.submit(0, &args).await;
    world.over(0, &job).await;
    for at in 0..2 {
        let page = world.cli(at, &["inspect", &job]).await.ok();
        for part in ["greeting", "failed", "2", "sh -c", "exit 3", "A="] {
            assert!(page.contains(part), "no {part} in:\n{page}");
        }
        assert!(
            !page.contains("A=b"),
            "environment values may be secret:\n{page}"
        );
        let page = world.cli(at, &["inspect", "--show-env", &job]).await.ok();
        assert!(page.contains("A=b"), "{page}");
        let page = world.cli(at, &["inspect", &format!("{job}.1")]).await.ok();
        for part in ["failed", "node-", "3", "greeting"] {
            assert!(page.contains(part), "no {part} in:\n{page}");
        }
        let json = world
            .cli(at, &["inspect", &format!("{job}.1"), "--json"])
            .await
            .json();
        assert_eq!(
            (&json["state"], &json["exit_code"]),
            (&"failed".into(), &3.into())
        );
        // A unique ID prefix is enough.
        let json = world
            .cli(at, &["inspect", &job[..6], "--json"])
            .await
            .json();
        assert_eq!(json["id"], job.as_str());
        let table = world.cli(at, &["ps"]).await.ok();
        assert!(
            table.contains(&job) && table.contains("greeting"),
            "{table}"
        );
        let table = world.cli(at, &["ps", &job]).await.ok();
        assert!(
            table.contains(&format!("{job}.0")) && table.contains("failed"),
            "{table}"
        );
        assert!(!table.contains('\x1b'), "colours without a terminal");
    }
    for words in [
        ["inspect", "zzzz"],
        ["ps", "zzzz"],
        ["why", "zzzz.0"],
        ["stop", "zzzz"],
    ] {
        let error = world.cli(1, &words).await.fails(1);
        assert!(error.contains("zzzz"), "{error}");
    }
    let error = world
        .cli(1, &["inspect", &format!("{job}.9")])
        .await
        .fails(1);
    assert!(error.contains("0 to 1"), "{error}");
    world.end().await;
}

#[tokio::test]
async fn why_explains_a_placed_and_a_pending_task() {
    let world = World::of(2).await;
    let placed = world.submit(0, &["--", "sleep", "600"]).await;
    let job = world
        .job_when(0, &placed, |job| job.tasks[0].state == TaskState::Running)
        .await;
    let host = job.tasks[0].node.as_ref().unwrap().name.clone();
    for at in 0..2 {
        let page = world.cli(at, &["why", &format!("{placed}.0")]).await.ok();
        assert!(page.contains("chosen") && page.contains(&host), "{page}");
        let json = world.cli(at, &["why", &placed, "--json"]).await.json();
        let candidates = json["candidates"].as_array().unwrap();
        assert!(candidates.iter().any(|candidate| {
            candidate["verdict"] == "chosen" && candidate["node"]["name"] == host.as_str()
        }));
    }
    // A task that requests all CPUs of a busy node stays pending.
    let nodes = world.client(0).nodes().await.unwrap().items;
    let cpu = format!(
        "{}m",
        nodes
            .iter()
            .map(|node| node.capacity.cpu_millis)
            .max()
            .unwrap()
    );
    let on = format!("name={host}");
    let waiting = world
        .submit(0, &["--cpu", &cpu, "--constraint", &on, "--", "true"])
        .await;
    until("`why` explains the wait", SOON, async || {
        let page = world.cli(1, &["why", &waiting]).await.ok();
        let matches =
            page.contains("pending") && page.contains("waits for") && page.contains(&host);
        if matches && page.contains("CPU") && page.contains("is not met") {
            Ok(())
        } else {
            Err(page)
        }
    })
    .await;
    let table = world.cli(1, &["ps", &waiting]).await.ok();
    assert!(table.contains("waits for"), "{table}");
    // The task runs as soon as there is free capacity.
    world.cli(1, &["stop", &placed]).await.ok();
    world.over(1, &placed).await;
    let finished = world.over(1, &waiting).await;
    assert_eq!(finished.summary.succeeded, 1);
    world.end().await;
}

#[tokio::test]
async fn events_show_history_and_can_be_followed() {
    let world = World::of(2).await;
    let go = world.root().join("go");
    let script = format!("until [ -e {} ]; do sleep 0.05; done", go.display());
    let first = world
        .submit(0, &["--name", "early", "--", "sh", "-c", &script])
        .await;
    world
        .job_when(0, &first, |job| job.summary.running == 1)
        .await;
    std::fs::write(&go, "").unwrap();
    world.over(0, &first).await;
    for at in 0..2 {
        // The last event is reported only once it is on disk, which may be after the state changes.
        let output = until("the completion is reported", SOON, async || {
            let output = world.cli(at, &["events", "--json"]).await.ok();
            let matches = output.contains("job-finished");
            if matches { Ok(output) } else { Err(output) }
        })
        .await;
        let events: Vec<serde_json::Value> = output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        for kind in [
            "job-submitted",
            "task-placed",
            "task-started",
            "task-ended",
            "job-finished",
        ] {
            let of_job = |event: &&serde_json::Value| {
                event["kind"] == kind && event["job"] == first.as_str()
            };
            assert_eq!(
                events.iter().filter(of_job).count(),
                1,
                "{kind} in\n{output}"
            );
        }
        let output = world.cli(at, &["events", "--job", &first]).await.ok();
        assert!(
            output.contains("job-finished") && !output.contains("node-alive"),
            "{output}"
        );
        assert!(
            output.contains(&format!("job early ({first}) accepted: 1 task\n")),
            "{output}"
        );
    }
    // A follower on the other node sees new jobs.
    let mut following = world.spawn(1, &["events", "-f", "--json"]);
    let second = world.submit(0, &["--", "true"]).await;
    let mut lines = {
        use tokio::io::{AsyncBufReadExt, BufReader};
        BufReader::new(following.stdout.take().unwrap()).lines()
    };
    loop {
        let line = tokio::time::timeout(SOON, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        if event["kind"] == "job-finished" && event["job"] == second.as_str() {
            break;
        }
    }
    following.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn nodes_lists_state_labels_and_capacity() {
    let world = World::with(2, &["--label", "zone=attic"]).await;
    for at in 0..2 {
        let json = world.cli(at, &["nodes", "--json"]).await.json();
        let nodes = json["items"].as_array().unwrap();
        assert_eq!(nodes.len(), 2);
        for node in nodes {
            assert_eq!(node["state"], "alive");
            assert_eq!(node["self"], node["name"] == format!("node-{at}").as_str());
            assert_eq!(node["labels"]["zone"], "attic");
            assert_eq!(node["labels"]["name"], node["name"]);
            assert_eq!(node["arch"], std::env::consts::ARCH);
            assert_eq!(node["os"], std::env::consts::OS);
            assert!(node["capacity"]["cpu_millis"].as_u64().unwrap() >= 100);
            assert!(node["capacity"]["memory"].as_u64().unwrap() > 1 << 20);
            assert!(node["record_age_ms"].as_u64().is_some());
        }
        let table = world.cli(at, &["nodes"]).await.ok();
        for part in ["node-0", "node-1", "alive", &format!("node-{at} *")] {
            assert!(table.contains(part), "no {part} in\n{table}");
        }
    }
    world.end().await;
}

#[tokio::test]
async fn a_job_or_a_task_is_stopped_once() {
    let world = World::of(2).await;
    let job = world
        .submit(0, &["--count", "4", "--", "sleep", "600"])
        .await;
    world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.state == TaskState::Running)
        })
        .await;
    let one = format!("{job}.2");
    let output = world.cli(1, &["stop", &one]).await.ok();
    assert!(output.contains(&one), "{output}");
    world
        .job_when(1, &job, |job| job.tasks[2].state == TaskState::Stopped)
        .await;
    let error = world.cli(1, &["stop", &one]).await.fails(1);
    assert!(error.contains("already"), "{error}");
    let others = world.client(1).job(&job).await.unwrap();
    assert_eq!(others.summary.running, 3);
    let output = world.cli(1, &["stop", &job]).await.ok();
    assert!(output.contains("3 tasks"), "{output}");
    let finished = world.over(1, &job).await;
    assert_eq!(finished.summary.stopped, 4);
    let error = world.cli(1, &["stop", &job]).await.fails(1);
    assert!(error.contains("already"), "{error}");
    world.end().await;
}

#[tokio::test]
async fn a_job_file_is_equivalent_to_flags() {
    let world = World::of(1).await;
    let file = world.root().join("job.toml");
    std::fs::write(
        &file,
        "name = 'from-file'\ncount = 3\ncommand = ['sh', '-c', 'echo $A']\n[env]\nA = 'b'\n",
    )
    .unwrap();
    let path = file.to_str().unwrap();
    world.cli(0, &["apply", "-f", path, "--wait"]).await.ok();
    let jobs = world.client(0).jobs().await.unwrap().items;
    assert_eq!((jobs[0].name.as_str(), jobs[0].succeeded), ("from-file", 3));
    for (text, part) in [
        ("command = ['true']\ncolour = 'red'\n", "colour"),
        ("count = 0\ncommand = ['true']\n", "count"),
        ("command = []\n", "command"),
        ("command = ['true'\n", "job.toml"),
        ("command = ['true']\ncpu = '-1'\n", "cpu"),
        ("command = ['true']\nmax_slowdown = 0.9\n", "max_slowdown"),
        ("command = ['true']\nconstraints = ['arch']\n", "KEY=VALUE"),
    ] {
        std::fs::write(&file, text).unwrap();
        let error = world.cli(0, &["apply", "-f", path]).await.fails(2);
        assert!(
            error.contains(part) && error.contains("job.toml"),
            "{text}: {error}"
        );
    }
    let error = world
        .cli(0, &["apply", "-f", "/nowhere/job.toml"])
        .await
        .fails(2);
    assert!(error.contains("/nowhere/job.toml"), "{error}");
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), 1);
    let flags = ["run", "--max-slowdown", "1.25", "--", "true"];
    let job = world.cli(0, &flags).await.ok();
    let page = world.cli(0, &["inspect", job.trim()]).await.ok();
    assert!(page.contains("at most 1.25x slowdown"), "{page}");
    world.end().await;
}

#[tokio::test]
async fn help_version_and_completions_are_printed() {
    for shell in ["bash", "zsh", "fish"] {
        let script = finish(start(&mut starling(&["completions", shell])))
            .await
            .ok();
        assert!(script.contains("drain"), "{shell}");
    }
    let help = finish(start(&mut starling(&["--help"]))).await.ok();
    for word in [
        "up",
        "token",
        "run",
        "apply",
        "ps",
        "inspect",
        "logs",
        "stop",
        "events",
        "nodes",
        "drain",
        "undrain",
        "why",
        "demo",
        "completions",
        "Exit codes",
    ] {
        assert!(help.contains(word), "{word}");
    }
    assert!(
        finish(start(&mut starling(&["--version"])))
            .await
            .ok()
            .starts_with("starling ")
    );
}
