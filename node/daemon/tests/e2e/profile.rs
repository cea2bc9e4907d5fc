//! `profile`: a job's copies beside programs that press one resource at a time.

use rustix::process::{Pid, Signal, kill_process};
use starling_api::JobState;

use crate::needs::{Part, need};
use crate::world::{SOON, World, finish, until};

/// Whether all jobs are over, as a member tells.
async fn all_over(world: &World) -> bool {
    let jobs = world.client(0).jobs().await.unwrap().items;
    jobs.iter().all(|job| job.state.is_over())
}

#[tokio::test]
async fn a_profile_shows_what_each_resource_costs_and_leaves_nothing() {
    need(Part::Canary);
    let world = World::of(1).await;
    let script = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
    let job = world
        .submit(0, &["--class", "counts", "--", "sh", "-c", script])
        .await;
    world.over(0, &job).await;
    let args = [
        "profile",
        &job,
        "--resource",
        "cpu",
        "--intensity",
        "100",
        "--json",
    ];
    let profile = world.cli(0, &args).await.json();
    let rows = profile.as_array().unwrap();
    assert_eq!(rows.len(), 2, "{profile}");
    assert!(rows[0]["resource"].is_null() && rows[1]["resource"] == "cpu");
    for row in rows {
        assert!(row["seconds"].as_f64().unwrap() > 0.0 && row["copies"].as_u64().unwrap() > 0);
    }
    assert!(all_over(&world).await);
    // The copies count as runs of the class, and those who pressed have classes of their own.
    until("the class is known", SOON, async || {
        let classes = world.cli(0, &["classes", "counts", "--json"]).await.json();
        let cells = classes["items"][0]["cells"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let times = cells.iter().filter(|cell| {
            cell["column"]
                .as_str()
                .is_some_and(|name| name.starts_with("platform:"))
        });
        let count: f64 = times.filter_map(|cell| cell["count"].as_f64()).sum();
        if count > 2.5 {
            Ok(())
        } else {
            Err(classes.to_string())
        }
    })
    .await;
    // What it found of the machine is kept.
    assert!(world.member(0).dir.join("probe.json").exists());
    world.end().await;
}

#[tokio::test]
async fn a_profile_that_is_broken_off_leaves_nothing() {
    need(Part::Canary);
    let world = World::of(1).await;
    // Never over, and silent: each copy would be waited for until its time is up.
    let job = world.submit(0, &["--", "sleep", "3600"]).await;
    let profile = world.spawn(0, &["profile", &job, "--limit", "600"]);
    let pid = Pid::from_raw(i32::try_from(profile.id().unwrap()).unwrap()).unwrap();
    until("a copy is there", SOON, async || {
        let jobs = world.client(0).jobs().await.unwrap().items;
        let active = jobs.iter().filter(|job| job.state == JobState::Active);
        let running: u32 = active.map(|job| job.running).sum();
        if running == 2 {
            Ok(())
        } else {
            Err(format!("{jobs:?}"))
        }
    })
    .await;
    kill_process(pid, Signal::INT).unwrap();
    let said = finish(profile).await;
    assert_eq!(said.code, 130, "{said:?}");
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    assert!(all_over(&world).await);
    // What cannot be compared says so, and a bad line is refused.
    let said = world
        .cli(0, &["profile", &job, "--limit", "1"])
        .await
        .fails(1);
    assert!(said.contains("STARLING_PROGRESS"), "{said}");
    assert!(all_over(&world).await);
    world
        .cli(0, &["profile", &job, "--resource", "gpu"])
        .await
        .fails(2);
    world.cli(0, &["profile", "1abc"]).await.fails(1);
    world.end().await;
}
