//! After a partition, one side's result must not end a task that the other side runs. Needs root and iproute2.

use starling_api::{JobDetail, JobState, TaskState};

use crate::partitions::wires;
use crate::world::World;

/// Submits a task that runs on member 1 and could run anywhere.
async fn on_member_1(world: &World, args: &[&str]) -> String {
    let others = [0, 2].map(|at| world.member(at).name.clone());
    for name in &others {
        world.cli(0, &["drain", name]).await.ok();
    }
    let job = world.submit(0, args).await;
    runs_on(world, 0, &job, |name| name == world.member(1).name).await;
    for name in &others {
        world.cli(0, &["undrain", name]).await.ok();
    }
    // A draining node receives no job replicas.
    world.job_when(0, &job, |job| job.copies == 3).await;
    job
}

fn node_name(job: &JobDetail) -> Option<&str> {
    let task = job.tasks.first()?;
    let node = task.node.as_ref()?;
    (task.state == TaskState::Running).then_some(node.name.as_str())
}

/// Waits until a member reports the task as running on a matching node, and returns that node's name.
async fn runs_on(world: &World, at: usize, job: &str, matches: impl Fn(&str) -> bool) -> String {
    let seen = world.job_when(at, job, |job| node_name(job).is_some_and(&matches));
    node_name(&seen.await).unwrap().to_owned()
}

/// Asserts that all members agree that the task keeps running on `node_name` after the partition, and that it can be
/// stopped.
async fn assert_keeps_running(world: &World, job: &str, node_name: &str) {
    world.formed(3).await;
    for at in 0..3 {
        runs_on(world, at, job, |name| name == node_name).await;
    }
    // Run another task to give delayed messages time to arrive.
    world
        .cli(0, &["run", "--wait", "--", "sleep", "2"])
        .await
        .ok();
    for at in 0..3 {
        runs_on(world, at, job, |name| name == node_name).await;
    }
    world.cli(2, &["stop", job]).await.ok();
    for at in 0..3 {
        let finished = world.over(at, job).await;
        assert_eq!(finished.summary.state, JobState::Stopped, "{finished:?}");
    }
}

#[tokio::test]
async fn a_replaced_fenced_writer_exits_and_its_replacement_continues() {
    let Some(wires) = wires(3) else { return };
    let world = World::on(&wires, 3).await;
    let shared = world.root().join("shared");
    std::fs::create_dir(&shared).unwrap();
    // The recipe of docs/operate/recovery.md.
    let script = format!(
        r#"cd {} || exit 9
        while sleep 0.1; do
            exec 9>lock && flock 9
            token=$(cat "$STARLING_TOKEN_FILE") || exit 1
            newest=$(cat token 2>/dev/null || echo 0)
            [ "$newest" -le "$token" ] || exit 1
            echo "$token" >token && echo "$STARLING_NODE" >writer
            exec 9>&-
        done"#,
        shared.display()
    );
    let job = on_member_1(&world, &["--fence", "--", "sh", "-c", &script]).await;
    wires.disconnect(1).unwrap();
    let healthy = runs_on(&world, 0, &job, |name| name != world.member(1).name).await;
    let failed = world.over(1, &job).await;
    assert_eq!(failed.tasks[0].state, TaskState::Failed);
    wires.reconnect(1).unwrap();
    world.formed(3).await;
    let _ = std::fs::remove_file(shared.join("writer"));
    crate::world::until(
        "the replacement keeps writing",
        crate::world::SOON,
        async || {
            let writer = std::fs::read_to_string(shared.join("writer"));
            let writer = writer.map_err(|error| error.to_string())?;
            if writer.is_empty() {
                return Err("nothing yet".to_owned());
            }
            assert_eq!(writer.trim(), healthy);
            Ok(())
        },
    )
    .await;
    assert_keeps_running(&world, &job, &healthy).await;
    world.end().await;
}
