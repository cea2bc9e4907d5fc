//! The daemon of the acting owner is paused until another owner has taken over. Its runner and its tasks keep running.

use rustix::process::Signal;
use starling_api::NodeState;

use crate::completions::Completions;
use crate::needs::{Part, need};
use crate::tracked_job::TrackedJob;
use crate::world::{SOON, World, all_succeeded_once};

const TASKS: u32 = 12;

#[tokio::test]
async fn an_acting_owner_that_is_paused_and_resumed_does_no_harm() {
    need(Part::FastFailureDetection);
    let world = World::of(3).await;
    let tracked = TrackedJob::run_spread(&world, TASKS).await;
    let job = tracked.id().to_owned();
    let name = world.member(0).name.clone();
    world.job_when(0, &job, |job| job.copies == 3).await;
    let ends = Completions::at_each(&world, &[1, 2]).await;

    world.member(0).signal(Signal::STOP);
    for at in [1, 2] {
        world
            .node_when(at, &name, SOON, |node| node.state == NodeState::Dead)
            .await;
        world
            .job_when(at, &job, |job| {
                job.summary.owner.name != name && job.summary.running == TASKS
            })
            .await;
    }
    // The next owner records task completions.
    for index in (0..TASKS).step_by(2) {
        tracked.go(index);
    }
    for at in [1, 2] {
        world
            .job_when(at, &job, |job| job.summary.succeeded == TASKS / 2)
            .await;
    }
    world.member(0).signal(Signal::CONT);
    world.formed(3).await;
    for at in 0..3 {
        world
            .job_when(at, &job, |job| {
                job.summary.owner.name == name
                    && job.summary.running == TASKS / 2
                    && job.summary.succeeded == TASKS / 2
            })
            .await;
    }
    // One instance of each task remains. Tasks that ran on other nodes keep their original instance.
    let rest = (1..TASKS).step_by(2);
    tracked.one_each(rest.clone()).await;
    for index in rest {
        tracked.go(index);
    }
    for at in 0..3 {
        all_succeeded_once(&world.over(at, &job).await, TASKS);
    }
    for ends in &ends {
        ends.assert_reported_once(&job, TASKS).await;
    }
    for index in 0..TASKS {
        if tracked.began_on(index, &name) {
            let starts = tracked.pids(index).len();
            assert_eq!(starts, 2, "task {index} should have been restarted once");
        } else {
            assert!(
                tracked.never_restarted(index),
                "task {index} should not have been restarted"
            );
        }
    }
    world.end().await;
}
