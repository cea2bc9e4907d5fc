//! Graceful shutdown and draining of members.

use starling_api::{NodeState, TaskState};

use crate::world::{SOON, World, all_succeeded_once, nothing_runs_in, until};

#[tokio::test]
async fn a_member_that_leaves_is_gone_at_once_and_its_tasks_run_elsewhere() {
    let mut world = World::of(3).await;
    world.has_address_book(2).await;
    let gate = tempfile::NamedTempFile::new().unwrap();
    gate.as_file().lock().unwrap();
    let wait = ["flock", "--shared", gate.path().to_str().unwrap(), "true"];
    let job = world
        .submit(0, &[&["--count", "30", "--"], &wait[..]].concat())
        .await;
    world
        .job_when(0, &job, |job| {
            job.tasks.iter().any(|task| {
                task.state == TaskState::Running
                    && task.node.as_ref().is_some_and(|node| node.name == "node-2")
            })
        })
        .await;
    // `leave` fails unless the daemon exits in time.
    let status = world.fleet.leave(2).await.unwrap();
    assert!(status.success(), "{status}");
    let dir = world.member(2).dir.clone();
    nothing_runs_in(&dir).await;
    for at in [0, 1] {
        // The node announced its departure, so it is never suspected or marked dead.
        assert_eq!(world.state_of(at, "node-2").await, Some(NodeState::Left));
    }
    gate.as_file().unlock().unwrap();
    let finished = world.over(1, &job).await;
    all_succeeded_once(&finished, 30);
    let there = |task: &&starling_api::TaskView| {
        task.moves == 0 || task.node.as_ref().is_some_and(|node| node.name != "node-2")
    };
    assert!(finished.tasks.iter().all(|task| there(&task)));
    assert!(finished.tasks.iter().any(|task| task.moves > 0));
    // The node can rejoin without a token.
    world.boot(2).await;
    world.formed(3).await;
    world.end().await;
}

#[tokio::test]
async fn a_member_that_leaves_right_after_joining_can_rejoin() {
    let mut world = World::of(2).await;
    world.fleet.leave(1).await.unwrap();
    world.boot(1).await;
    world.formed(2).await;
    world.end().await;
}

#[tokio::test]
async fn a_single_daemon_with_running_tasks_exits_within_seconds() {
    let mut world = World::of(1).await;
    let job = world
        .submit(0, &["--count", "3", "--", "sleep", "600"])
        .await;
    world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.state == TaskState::Running)
        })
        .await;
    assert!(world.fleet.leave(0).await.unwrap().success());
    nothing_runs_in(world.root()).await;
    // The job is still known, and its tasks restart.
    world.boot(0).await;
    world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.state == TaskState::Running)
        })
        .await;
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    world.end().await;
}

#[tokio::test]
async fn a_member_is_drained_by_name_from_another() {
    let world = World::of(3).await;
    let output = world.cli(0, &["drain", "node-1"]).await.ok();
    assert!(output.contains("node-1 is draining"), "{output}");
    for at in 0..3 {
        world
            .node_when(at, "node-1", SOON, |node| node.draining)
            .await;
    }
    world
        .cli(2, &["run", "--count", "40", "--wait", "--", "true"])
        .await
        .ok();
    let jobs = world.client(2).jobs().await.unwrap().items;
    let job = world.client(2).job(&jobs[0].id).await.unwrap();
    let on = |name: &str| {
        let there = |task: &&starling_api::TaskView| task.node.as_ref().unwrap().name == name;
        job.tasks.iter().filter(there).count()
    };
    assert_eq!(on("node-1"), 0);
    // A task that needs the drained node waits, `why` gives the reason, and the task runs after `undrain`.
    let waiting = world
        .submit(0, &["--constraint", "name=node-1", "--", "true"])
        .await;
    until("`why` mentions the drain", SOON, async || {
        let why = world.cli(2, &["why", &waiting]).await.ok();
        if why.contains("drain") {
            Ok(())
        } else {
            Err(why)
        }
    })
    .await;
    let output = world.cli(2, &["undrain", "node-1"]).await.ok();
    assert!(output.contains("node-1"), "{output}");
    all_succeeded_once(&world.over(0, &waiting).await, 1);
    // Unknown and ambiguous names.
    assert!(
        world
            .cli(0, &["drain", "node-9"])
            .await
            .fails(1)
            .contains("node-9")
    );
    assert!(world.cli(0, &["drain", ""]).await.fails(1).contains("node"));
    world.end().await;
}

#[tokio::test]
async fn a_drain_with_a_deadline_moves_running_tasks() {
    let world = World::of(2).await;
    // Place all tasks on the node that will be drained.
    world.cli(0, &["drain", "node-0"]).await.ok();
    let args = ["--count", "10", "--", "sleep", "600"];
    let job = world.submit(0, &args).await;
    world
        .job_when(0, &job, |job| {
            job.tasks.iter().all(|task| {
                task.state == TaskState::Running
                    && task.node.as_ref().is_some_and(|node| node.name == "node-1")
            })
        })
        .await;
    world.cli(0, &["undrain", "node-0"]).await.ok();
    world
        .cli(0, &["drain", "node-1", "--deadline", "300ms"])
        .await
        .ok();
    world
        .node_when(0, "node-1", SOON, |node| node.draining && node.running == 0)
        .await;
    let moved = world
        .job_when(0, &job, |job| {
            job.tasks
                .iter()
                .all(|task| task.node.as_ref().is_some_and(|node| node.name == "node-0"))
        })
        .await;
    assert!(moved.tasks.iter().all(|task| task.moves > 0));
    world.cli(1, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    world.end().await;
}

#[tokio::test]
#[ignore = "waits for a task that needs 15 seconds to stop"]
async fn a_shutdown_honours_a_long_grace() {
    let world = World::of(1).await;
    let (up, done) = (world.root().join("up"), world.root().join("done"));
    let script = format!(
        "trap 'sleep 15; touch {}; exit' TERM; touch {}; while :; do sleep 0.1; done",
        done.display(),
        up.display()
    );
    world
        .submit(0, &["--grace", "60s", "--", "sh", "-c", &script])
        .await;
    until("the task has set its trap", SOON, async || {
        up.exists().then_some(()).ok_or_else(String::new)
    })
    .await;
    world.member(0).signal(rustix::process::Signal::TERM);
    until("the task has finished its work", SOON * 2, async || {
        done.exists().then_some(()).ok_or_else(String::new)
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn a_task_on_a_dead_node_is_not_shown_as_running() {
    let mut world = World::of(2).await;
    let start = async |name, how: [&str; 2]| {
        let job = [
            "--name",
            name,
            "--restart",
            "always",
            "--constraint",
            "name!=node-0",
        ];
        world
            .submit(0, &[&job[..], &how, &["--", "sleep", "600"]].concat())
            .await;
        world
            .job_when(0, name, |job| job.summary.running == 1)
            .await;
    };
    start("db", ["--volume", "data"]).await;
    start("patient", ["--replace-after", "1h"]).await;
    until("the volume's home is known", SOON, async || {
        let known = world.cli(0, &["volume", "ls"]).await.ok();
        known.contains("data").then_some(()).ok_or(known)
    })
    .await;
    world.fleet.kill(1, true);
    for (name, reason) in [("db", "volume data"), ("patient", "rescheduled after 1h")] {
        let job = world
            .job_when(0, name, |job| job.summary.running == 0)
            .await;
        assert_eq!(
            (job.summary.pending, job.tasks[0].state),
            (1, TaskState::Pending)
        );
        let why = world.cli(0, &["why", name]).await.ok();
        assert!(why.contains("node-1") && why.contains(reason), "{why}");
    }

    // A changed service that needs the dead node does not hold up the rest of the file.
    let file = world.root().join("jobs.toml");
    for seconds in [600, 700] {
        let job = |name: &str, node: &str| {
            format!(
                "[[job]]\nname = '{name}'\nrestart = 'always'\nconstraints = ['name={node}']\n\
                 command = ['sleep', '{seconds}']\nupdate = {{ watch = '1ms' }}\n"
            )
        };
        std::fs::write(&file, job("away", "node-1") + &job("here", "node-0")).unwrap();
        let apply = ["apply", "-p", "home", "-f", file.to_str().unwrap()];
        let output = world.cli(0, &apply).await;
        assert!(output.err.contains("waiting for node-1"), "{}", output.err);
        output.ok();
    }
    world.end().await;
}
