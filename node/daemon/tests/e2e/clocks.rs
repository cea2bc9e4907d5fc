//! Machines without a real-time clock boot with the time of their last shutdown, and are corrected later.

use std::time::{SystemTime, UNIX_EPOCH};

use starling_api::JobRequest;

use crate::world::{SOON, World};

/// Clock error at boot, in microseconds.
const CLOCK_ERROR_MICROS: u64 = 8 * 86_400 * 1_000_000;

/// The daemon's internal time continues from the first clock reading, which it has stored.
#[tokio::test]
async fn timestamps_follow_the_corrected_clock() {
    let mut world = World::of(1).await;
    assert!(world.fleet.hang_up(0).await.unwrap().success());
    let note = world.member(0).dir.join("clock");
    let noted = std::fs::read_to_string(&note).unwrap();
    let (boot, micros) = noted.trim().split_once(' ').unwrap();
    let micros: u64 = micros.parse().unwrap();
    std::fs::write(&note, format!("{boot} {}\n", micros - CLOCK_ERROR_MICROS)).unwrap();
    world.boot(0).await;
    let job = JobRequest::new(["sleep", "600"]);
    let job = world.client(0).submit(&job).await.unwrap().job;
    let running = world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now = u64::try_from(now.as_millis()).unwrap();
    let timestamps = [
        Some(running.summary.submitted_at_ms),
        running.tasks[0].started_at_ms,
        world
            .client(0)
            .why(&running.tasks[0].id)
            .await
            .unwrap()
            .decided_at_ms,
    ];
    let soon = u64::try_from(SOON.as_millis()).unwrap();
    for at in timestamps {
        assert!(
            at.is_some_and(|at| now.abs_diff(at) < 2 * soon),
            "{timestamps:?}, {now}"
        );
    }
    let listed = world.cli(0, &["ps", &job]).await.ok();
    // The last cell is the run time, which includes seconds only below an hour.
    let ran = listed.split_whitespace().last().unwrap();
    assert!(ran.ends_with('s'), "{listed}");
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    world.end().await;
}
