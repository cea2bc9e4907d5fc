//! `starling cp` with containers.

use starling_api::{JobRequest, TaskState};

use super::running::in_container;
use super::runtime::Runtime;
use crate::copying::round_trip;
use crate::world::World;

#[tokio::test]
async fn files_are_copied_to_and_from_a_container_and_belong_to_its_user() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let job = JobRequest {
        name: Some("web".into()),
        user: Some("12:34".into()),
        constraints: vec!["name=node-1".into()],
        stop_signal: Some("SIGKILL".into()),
        ..in_container(&runtime, "exec sleep 1000")
    };
    let id = world.client(0).submit(&job).await.unwrap().job;
    world
        .job_when(0, &id, |job| job.tasks[0].state == TaskState::Running)
        .await;
    round_trip(&world, "/shared").await;
    let owners = [
        "exec",
        "web",
        "stat",
        "-c",
        "%u:%g",
        "/shared",
        "/shared/site/note",
    ];
    assert_eq!(world.cli(0, &owners).await.ok(), "0:0\n12:34\n");

    // Docker would report success, and write below the mount.
    let note = world.root().join("note");
    let copied = world
        .cli(0, &["cp", note.to_str().unwrap(), "web:/dev/shm"])
        .await;
    let found = world.cli(0, &["exec", "web", "ls", "/dev/shm/note"]).await;
    assert_eq!(copied.code, found.code, "{copied:?}");
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    runtime.end(world).await;
}
