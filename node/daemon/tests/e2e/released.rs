//! Released versions beside this one, and upgrades of their data directories. `.ci/released` builds them. The tests are
//! skipped unless `STARLING_RELEASED` lists their paths, oldest first and separated by colons.

mod upgrade;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use starling_api::{DeclaredState, JobRequest, RestartPolicy, TaskState, TaskView};
use starling_testing::skipped;

use crate::declared::{self, processes_are};
use crate::world::{EXE, SOON, World, finish, lives, start, temp_dir, until, until_true};

fn released() -> Vec<PathBuf> {
    let Some(paths) = std::env::var_os("STARLING_RELEASED") else {
        skipped("STARLING_RELEASED is not set");
        return Vec::new();
    };
    std::env::split_paths(&paths).collect()
}

/// The only release that works in a cluster with this version.
fn previous() -> Option<PathBuf> {
    released().pop()
}

/// Stops all daemons, but not their tasks, and starts them with this version.
async fn upgrade_while_stopped(world: &mut World) {
    let count = world.fleet.members.len();
    for at in 0..count {
        world.has_address_book(at).await;
        world.keep_address(at).await;
    }
    for at in 0..count {
        world.fleet.hang_up(at).await.unwrap();
    }
    world.fleet.set_program(Path::new(EXE));
    for at in 0..count {
        world.boot(at).await;
    }
    world.formed(count).await;
}

fn service(count: u32) -> JobRequest {
    let mut request = JobRequest::new(["sleep", "1000"]);
    request.count = count;
    request.restart = Some(RestartPolicy::Always);
    request
}

async fn runs(world: &World, at: usize, job: &str, count: u32) {
    world
        .job_when(at, job, |job| job.summary.running == count)
        .await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn a_mixed_version_cluster_runs_jobs_and_survives_the_loss_of_owners() {
    let Some(old) = previous() else { return };
    let mut world = World::start(temp_dir(), &old, 2, &[]).await;
    world.fleet.set_program(Path::new(EXE));
    for _ in 0..2 {
        world.fleet.add().await.unwrap();
    }
    world.formed(4).await;
    let mut jobs = Vec::new();
    for at in 0..4 {
        let mut request = JobRequest::new(["sh", "-c", "echo from $STARLING_INDEX"]);
        request.count = 8;
        jobs.push(world.client(at).submit(&request).await.unwrap().job);
    }
    for job in &jobs {
        for at in 0..4 {
            let detail = world.over(at, job).await;
            assert_eq!(detail.summary.succeeded, 8, "{job} as {at} sees it");
            let task = format!("{job}.3");
            let output = world.cli(at, &["logs", &task]).await.ok();
            assert_eq!(output, "from 3\n", "{task} as {at} sees it");
        }
    }
    let script = "echo $STARLING_INDEX >$STARLING_INDEX.out";
    for (name, tasks) in [("plain", "--count=8"), ("items", "--array=1-8")] {
        let into = world.root().join(name);
        let into = into.to_str().unwrap();
        let run = ["run", tasks, "--collect=*.out", "--merge", "--into", into];
        let run = [&run[..], &["--", "sh", "-c", script]].concat();
        world.cli(2, &run).await.ok();
        assert_eq!(std::fs::read_dir(into).unwrap().count(), 8);
    }
    // One service's owner runs the old version, and the other's runs this version.
    let services = [
        world.client(1).submit(&service(4)).await.unwrap().job,
        world.client(2).submit(&service(4)).await.unwrap().job,
    ];
    for job in &services {
        runs(&world, 0, job, 4).await;
    }
    world.fleet.kill(1, true);
    world.fleet.kill(2, true);
    for job in &services {
        for at in [0, 3] {
            runs(&world, at, job, 4).await;
        }
        world.client(3).stop_job(job).await.unwrap();
        assert_eq!(world.over(0, job).await.summary.stopped, 4);
    }
    world.end().await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn an_upgrade_keeps_results_and_running_tasks() {
    for old in released() {
        upgrade(&old).await;
    }
}

async fn upgrade(old: &Path) {
    let mut world = World::start(temp_dir(), old, 1, &[]).await;
    let done = JobRequest::new(["sh", "-c", "echo kept; exit 3"]);
    let done = world.client(0).submit(&done).await.unwrap().job;
    world.over(0, &done).await;
    let service = world.client(0).submit(&service(2)).await.unwrap().job;
    runs(&world, 0, &service, 2).await;
    let before = world.client(0).job(&service).await.unwrap();
    world.fleet.hang_up(0).await.unwrap();
    world.fleet.set_program(Path::new(EXE));
    world.boot(0).await;
    until("the tasks are found", SOON, async || {
        let after = world
            .client(0)
            .job(&service)
            .await
            .map_err(|e| e.to_string())?;
        let same =
            |(a, b): (&TaskView, &TaskView)| a.epoch == b.epoch && b.state == TaskState::Running;
        let retained = before.tasks.iter().zip(&after.tasks).all(same);
        retained.then_some(()).ok_or_else(|| format!("{after:#?}"))
    })
    .await;
    // The old runner still holds the tasks.
    let task = format!("{service}.1");
    let index = ["exec", &task, "--", "printenv", "STARLING_INDEX"];
    assert_eq!(world.cli(0, &index).await.ok(), "1\n");
    let detail = world.client(0).job(&done).await.unwrap();
    assert_eq!(detail.tasks[0].exit_code, Some(3));
    let output = world.cli(0, &["logs", &done]).await;
    assert!(output.out.contains("kept"), "{output:?}");
    world.end().await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn a_cluster_is_upgraded_and_locked_without_restarting_a_task() {
    // 0.2.0 is the last release without the membership log.
    if let Some(old) = released().get(1) {
        upgrade_and_lock(old).await;
    }
}

/// Waits until `trust lock` is refused for this reason and no other.
async fn lock_is_refused(world: &World, reason: &str, nodes: usize) {
    until("the lock is refused", SOON, async || {
        let error = world.cli(0, &["trust", "lock"]).await.fails(1);
        let counts = (error.matches(reason).count(), error.lines().count() - 1);
        (counts == (nodes, nodes)).then_some(()).ok_or(error)
    })
    .await;
}

async fn upgrade_and_lock(old: &Path) {
    let mut world = World::start(temp_dir(), old, 3, &[]).await;
    let (token, starts) = (
        world.member(0).token().await.unwrap(),
        world.root().join("starts"),
    );
    let script = format!("echo $$ >>{}; exec sleep 1000", starts.display());
    let mut jobs = Vec::new();
    for at in 0..3 {
        let request = JobRequest {
            command: ["sh", "-c", &script].map(str::to_owned).into(),
            constraints: vec![format!("name=node-{}", (at + 1) % 3)],
            // A daemon may take long to restart on a busy machine.
            replace_after: Some("5m".into()),
            ..service(1)
        };
        jobs.push(world.client(at).submit(&request).await.unwrap().job);
        runs(&world, at, &jobs[at], 1).await;
    }
    upgrade_while_stopped(&mut world).await;
    world.cli(0, &["trust", "enable"]).await.fails(2);
    world.cli(0, &["trust", "enable", "--yes"]).await.ok();
    let error = world.cli(0, &["expel", "node-1"]).await.fails(1);
    assert!(error.contains("shared secret"), "{error}");
    world.fleet.add_with_token(token.clone()).await.unwrap();
    world.formed(4).await;
    lock_is_refused(&world, "trust confirm", 1).await;
    world.cli(0, &["trust", "confirm", "node-3"]).await.ok();
    world.cli(0, &["trust", "lock"]).await.ok();
    for at in 0..4 {
        let secret = world.member(at).dir.join("cluster.key");
        until_true("the secret is deleted", SOON, || !secret.exists()).await;
    }
    crate::membership::refusal(&token).await;
    world.fleet.hang_up(1).await.unwrap();
    world.boot(1).await;
    world.formed(4).await;
    for job in &jobs {
        runs(&world, 3, job, 1).await;
    }
    let pids = std::fs::read_to_string(&starts).unwrap();
    let running = pids.lines().map(|pid| lives(pid.parse().unwrap()));
    assert_eq!(running.collect::<Vec<_>>(), [true; 3]);
    for job in &jobs {
        world.client(3).stop_job(job).await.unwrap();
        world.over(0, job).await;
    }
    world.end().await;
}

/// The estimated run time of a class in a single-node cluster, in seconds.
async fn estimate(world: &World, class: &str) -> Result<f64, String> {
    let classes = world.client(0).classes().await.map_err(|e| e.to_string())?;
    let found = classes.items.into_iter().find(|known| known.name == class);
    let cells = found.into_iter().flat_map(|known| known.cells);
    let mut cells = cells.filter(|cell| cell.column.starts_with("platform:"));
    let cell = cells.next().ok_or("the class is unknown")?;
    match cells.next() {
        None => Ok(cell.value),
        Some(other) => Err(format!(
            "one machine has two platforms: {cell:?} and {other:?}"
        )),
    }
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn estimates_survive_an_upgrade_and_adapt_to_new_observations() {
    for old in released() {
        upgrade_with_classes(&old).await;
    }
}

async fn upgrade_with_classes(old: &Path) {
    let mut world = World::start(temp_dir(), old, 1, &[]).await;
    let run = async |world: &World, seconds: &str| {
        let mut request = JobRequest::new(["sleep", seconds]);
        request.class = Some("nap".into());
        let job = world.client(0).submit(&request).await.unwrap().job;
        world.over(0, &job).await;
    };
    for _ in 0..10 {
        run(&world, "0.2").await;
    }
    // On a busy machine 0.1.0 overcorrects for contention, down to a quarter of the true value.
    let is_short = |value: f64| value > 0.0 && value < 0.5;
    until("the estimate is saved", SOON, async || {
        let value = estimate(&world, "nap").await?;
        let metrics = world.client(0).metrics().await.map_err(|e| e.to_string())?;
        let is_saved = metrics.contains("starling_observations_unsaved 0");
        match is_short(value) && is_saved {
            true => Ok(()),
            false => Err(format!("{value}, saved: {is_saved}")),
        }
    })
    .await;
    world.fleet.hang_up(0).await.unwrap();
    world.fleet.set_program(Path::new(EXE));
    world.boot(0).await;
    let value = estimate(&world, "nap").await.unwrap();
    assert!(is_short(value), "{value}");
    // The class now takes five times as long.
    for _ in 0..5 {
        run(&world, "1").await;
    }
    until("the old value is forgotten", SOON, async || {
        let value = estimate(&world, "nap").await?;
        match (0.85..1.5).contains(&value) {
            true => Ok(()),
            false => Err(value.to_string()),
        }
    })
    .await;
    world.end().await;
}

#[tokio::test]
#[ignore = "needs builds of the released versions"]
async fn a_project_is_adopted_during_an_update_and_obeys_the_old_client() {
    // 0.3.0 is the last release without declarations.
    let [_, _, old, .., previous] = &released()[..] else {
        return;
    };
    let mut world = World::start(temp_dir(), old, 3, &[]).await;
    let cli = async |program: &Path, world: &World, args: &[&str]| {
        let mut command = tokio::process::Command::new(program);
        command
            .args(args)
            .env("STARLING_DATA_DIR", &world.member(1).dir);
        finish(start(command.stdout(Stdio::piped()).stderr(Stdio::piped())))
            .await
            .ok()
    };
    let file = |world: &World, version: u32| {
        // A daemon may take long to restart on a busy machine.
        let patient = "replace_after = '5m'";
        let ready = format!(
            "{patient}\nready = {{ command = ['test', '-e', '{}/go{version}'], timeout = '30s' }}",
            world.root().display()
        );
        // The command of 0.4.0 cannot read `wait`, which is now the default policy of a schedule.
        let backup = "[[job]]\nproject = 'home'\nname = 'backup'\nschedule = '0 3 29 2 *'\npartition = 'keep'\ncommand = ['true']";
        let db = declared::service(world, "db", 1, &format!("{patient}\nvolumes = ['data']"));
        declared::write(
            world,
            &(db + &declared::service(world, "web", version, &ready) + backup),
        )
    };
    let release = |world: &World, version: u32| {
        std::fs::write(world.root().join(format!("go{version}")), "").unwrap()
    };
    release(&world, 1);
    cli(old, &world, &["apply", "-f", &file(&world, 1)]).await;
    processes_are(&world, &["db-1", "web-1"]).await;
    cli(old, &world, &["apply", "--detach", "-f", &file(&world, 2)]).await;
    processes_are(&world, &["db-1", "web-1", "web-2"]).await;

    upgrade_while_stopped(&mut world).await;
    until("the jobs are adopted", SOON, async || {
        let all = world.client(2).declared("home").await.unwrap().services;
        let expected = [
            DeclaredState::Applied,
            DeclaredState::Applied,
            DeclaredState::Updating,
        ];
        all.iter()
            .map(|it| it.state)
            .eq(expected)
            .then_some(())
            .ok_or_else(|| format!("{all:?}"))
    })
    .await;
    release(&world, 2);
    world.cli(2, &["apply", "-f", &file(&world, 2)]).await.ok();
    assert_eq!(processes_are(&world, &["db-1", "web-2"]).await, 3);
    let jobs = world.client(0).jobs().await.unwrap().items;
    assert_eq!(jobs.iter().filter(|it| it.project == "home").count(), 4);

    release(&world, 3);
    cli(previous, &world, &["apply", "-f", &file(&world, 3)]).await;
    cli(previous, &world, &["scale", "web", "2"]).await;
    cli(previous, &world, &["stop", "db"]).await;
    assert_eq!(processes_are(&world, &["web-3", "web-3"]).await, 5);
    assert_eq!(
        world.client(0).declared("home").await.unwrap().services[1].state,
        DeclaredState::Stopped
    );
    cli(previous, &world, &["down", "home"]).await;
    processes_are(&world, &[]).await;
    world.end().await;
}
