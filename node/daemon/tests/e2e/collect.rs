//! Downloading the output files of tasks.

use std::fs;

use starling_testing::has_programs;

use crate::items::script;
use crate::world::{SOON, World, finish, temp_dir, until, until_true};

#[tokio::test]
async fn output_files_are_downloaded_to_a_directory_per_task() {
    let world = World::of(3).await;
    let dir = temp_dir();
    let into = dir.path().join("results");
    let into_text = into.display().to_string();
    let script = "mkdir -p out/deep; echo $STARLING_INDEX >out/index; head -c 3000000 /dev/zero >out/deep/zeros; \
                  ln -s /etc/passwd out/passwd; ln -s /etc out/etc; echo not >other; echo done";
    let args = [
        "run",
        "--count",
        "3",
        "--collect",
        "out/**",
        "--into",
        &into_text,
        "--",
        "sh",
        "-c",
        script,
    ];
    let output = world.cli(1, &args).await;
    assert_eq!(output.code, 0, "{output:?}");
    let jobs = world.client(0).jobs().await.unwrap().items;
    let job = jobs[0].id.clone();
    for index in 0..3 {
        let task = into.join(format!("{job}.{index}"));
        let text = fs::read_to_string(task.join("out/index")).unwrap();
        assert_eq!(text.trim(), index.to_string());
        assert_eq!(
            fs::read(task.join("out/deep/zeros")).unwrap(),
            vec![0; 3_000_000]
        );
        // Files that do not match and symbolic links are not collected.
        for name in ["other", "out/passwd", "out/etc"] {
            assert!(fs::symlink_metadata(task.join(name)).is_err(), "{name}");
        }
    }
    // The files are retained, so a client can download them later through another node.
    let again = dir.path().join("again").display().to_string();
    world
        .cli(2, &["collect", &job, "--into", &again])
        .await
        .ok();
    assert!(dir.path().join(format!("again/{job}.2/out/index")).exists());
    let output = world.cli(2, &["collect", &job, "--into", &again]).await;
    assert_eq!(
        (output.code, output.err.lines().count()),
        (0, 1),
        "{output:?}"
    );
    assert!(output.err.contains("6 files already there"), "{output:?}");
    // Merging keeps a file whose name is taken in the directory of its task.
    let merged = dir.path().join("merged");
    let args = [
        "collect",
        &job,
        "--merge",
        "--into",
        merged.to_str().unwrap(),
    ];
    for _ in 0..2 {
        let output = world.cli(0, &args).await.fails(1);
        assert!(output.contains("2 name collisions"), "{output}");
        let read = |path: &str| fs::read_to_string(merged.join(path)).unwrap();
        assert_eq!(
            read("out/index") + &read(&format!("{job}.2/out/index")),
            "0\n2\n"
        );
        assert!(!merged.join(format!("{job}.2/out/deep")).exists());
    }
    // Nothing is overwritten.
    fs::write(dir.path().join(format!("again/{job}.1/out/index")), "mine").unwrap();
    let output = world
        .cli(2, &["collect", &format!("{job}.1"), "--into", &again])
        .await
        .fails(1);
    assert!(output.contains("exists"), "{output}");
    let plain = world.submit(0, &["--", "true"]).await;
    let output = world.cli(0, &["collect", &plain]).await.fails(1);
    assert!(output.contains("has no output files"), "{output}");
    world.end().await;
}

/// Output files survive a daemon crash. They are also collected from a failed task, where users need them most.
#[tokio::test]
async fn results_of_a_task_that_outlived_its_daemon() {
    let mut world = World::of(1).await;
    let dir = temp_dir();
    let gate = dir.path().join("gate");
    let path = dir.path().join("job.toml");
    let script = format!(
        "echo before >log; until [ -e {} ]; do sleep 0.05; done; echo after >>log; exit 3",
        gate.display()
    );
    fs::write(
        &path,
        format!("command = ['sh', '-c', '{script}']\ncollect = ['*']\n"),
    )
    .unwrap();
    let output = world
        .cli(0, &["apply", "-f", &path.display().to_string()])
        .await
        .ok();
    let job = output.trim();
    world.job_when(0, job, |job| job.summary.running == 1).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    fs::write(&gate, "").unwrap();
    world.over(0, job).await;
    let into = dir.path().display().to_string();
    world.cli(0, &["collect", job, "--into", &into]).await.ok();
    let log = fs::read_to_string(dir.path().join(format!("{job}.0/log"))).unwrap();
    assert_eq!(log, "before\nafter\n");
    world.end().await;
}

/// Output files are collected even if the task exits while the daemon is down.
#[tokio::test]
async fn results_of_a_task_that_exited_without_its_daemon() {
    let mut world = World::of(1).await;
    let dir = temp_dir();
    let gate = dir.path().join("gate");
    let done = dir.path().join("done");
    let script = format!(
        "until [ -e {} ]; do sleep 0.05; done; echo late >log; touch {}",
        gate.display(),
        done.display()
    );
    let path = dir.path().join("job.toml");
    fs::write(
        &path,
        format!("command = ['sh', '-c', '{script}']\ncollect = ['log']\n"),
    )
    .unwrap();
    let output = world
        .cli(0, &["apply", "-f", &path.display().to_string()])
        .await
        .ok();
    let job = output.trim();
    world.job_when(0, job, |job| job.summary.running == 1).await;
    world.fleet.kill(0, true);
    fs::write(&gate, "").unwrap();
    until_true("the task has exited", SOON, || done.exists()).await;
    world.boot(0).await;
    world.over(0, job).await;
    let into = dir.path().display().to_string();
    world.cli(0, &["collect", job, "--into", &into]).await.ok();
    let log = fs::read_to_string(dir.path().join(format!("{job}.0/log"))).unwrap();
    assert_eq!(log, "late\n");
    world.end().await;
}

/// Oversized output files are not stored, and the error gives their size.
#[tokio::test]
async fn results_have_a_size_limit() {
    let world = World::with(1, &["--content-cache", "4MiB"]).await;
    let dir = temp_dir();
    let into = dir.path().display().to_string();
    let script = "head -c 2000000 /dev/zero >large";
    let args = [
        "run",
        "--collect",
        "large",
        "--into",
        &into,
        "--",
        "sh",
        "-c",
        script,
    ];
    let output = world.cli(0, &args).await.fails(1);
    assert!(output.contains("2000000 bytes"), "{output}");
    let job = until("the job is listed", SOON, async || {
        let jobs = world
            .client(0)
            .jobs()
            .await
            .map_err(|error| error.to_string())?;
        jobs.items.first().cloned().ok_or_else(|| "none".to_owned())
    })
    .await;
    assert_eq!(job.succeeded, 1, "{job:?}");
    world.end().await;
}

/// Files go in and out as tar archives through any node, also after the task's host has failed.
#[tokio::test]
async fn results_survive_their_host_and_are_served_as_tar() {
    if !has_programs(&["curl"]) {
        return;
    }
    let mut world = World::of(3).await;
    let dir = temp_dir();
    let curl =
        r#"api() { curl -sS --fail-with-body --unix-socket "$STARLING_DATA_DIR/api.sock" "$@"; }"#;
    let submit = r#"
        mkdir -p in/deep; seq 400000 >in/deep/numbers
        content=$(tar -c -C in . | api --data-binary @- http://localhost/v1/content/tar | tr -d '{}')
        api http://localhost/v1/jobs -d '{"name": "copy", "count": 2, "constraints": ["name=node-2"], "collect": ["**"],
            "files": [{'"$content"', "dest": "."}], "command": ["sh", "-c", "echo >$STARLING_INDEX"]}'
        starling wait copy"#;
    finish(script(&world, 0, dir.path(), &format!("{curl}{submit}")))
        .await
        .ok();
    world.fleet.kill(2, false);
    let download = r#"
        mkdir task job
        api http://localhost/v1/tasks/copy.1/results.tar | tar -x -C task
        api 'http://localhost/v1/jobs/copy/results.tar?merge=true' | tar -x -C job
        starling collect copy --merge --into collected
        diff -r job collected; cmp in/deep/numbers job/deep/numbers; echo task/* job/*"#;
    let output = finish(script(&world, 1, dir.path(), &format!("{curl}{download}"))).await;
    assert_eq!(output.ok(), "task/1 task/deep job/0 job/1 job/deep\n");
    world.boot(2).await;
    world.end().await;
}

#[tokio::test]
async fn a_pipeline_passes_results_on_and_reruns_only_what_is_needed() {
    let world = World::of(2).await;
    let dir = temp_dir();
    let gate = dir.path().join("gate");
    let write = |word: &str| {
        let text = format!(
            r#"project = "p"
            [[job]]
            name = "join"
            inputs = ["make:in"]
            constraints = ["name=node-1"]
            command = ["sh", "-c", "cat in/* >all"]
            collect = ["all"]
            [[job]]
            name = "make"
            count = 2
            constraints = ["name=node-0"]
            command = ["sh", "-c", "echo {word} >$STARLING_INDEX; test -e {}"]
            collect = ["*"]"#,
            gate.display()
        );
        fs::write(dir.path().join("jobs.toml"), text).unwrap();
    };
    let run = async |at, text: &str| finish(script(&world, at, dir.path(), text)).await;
    write("one");
    let output = run(0, "starling apply --wait").await.fails(1);
    assert!(
        output.contains("`join` cannot start because `make` failed"),
        "{output}"
    );
    fs::write(&gate, "").unwrap();
    run(0, "starling retry make; starling wait join").await.ok();
    let apply = |into: &str| format!("starling apply --wait --merge --into {into}; cat {into}/*");
    let output = run(0, &apply("first")).await.ok();
    assert!(
        output.matches("unchanged").count() == 2 && output.ends_with("\none\none\n"),
        "{output}"
    );
    write("two");
    let output = run(1, "starling plan").await.out;
    assert!(output.contains("a new run of `make`"), "{output}");
    // The first node still has the previous run of `make`, which must not count.
    let output = run(1, &apply("second")).await.ok();
    assert!(output.ends_with("\ntwo\ntwo\n"), "{output}");
    world.end().await;
}
