//! Stopping tasks, and cleaning up after them.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use starling_exec::Launch;
use starling_wire::Outcome;

use crate::world::{EVENT_TIMEOUT, LONG_GRACE_MS, World, is_alive, key, kill, until};

const IGNORES_TERM: &str = "trap '' TERM; echo ready; while :; do sleep 0.01; done";

pub(crate) async fn a_stopped_task_ends_in_its_grace_or_is_killed() {
    let mut world = World::new().await;
    let (willing, stubborn, polite, frozen, patient) = (0, 1, 2, 3, 4);
    let start_with_long_grace = |index, script| {
        world.start(Launch {
            grace_ms: LONG_GRACE_MS,
            ..world.sh(index, script)
        });
    };
    start_with_long_grace(willing, "echo ready; exec sleep 60");
    start_with_long_grace(patient, IGNORES_TERM);
    world.start(Launch {
        grace_ms: 300,
        ..world.sh(stubborn, IGNORES_TERM)
    });
    let script = "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.01; done";
    start_with_long_grace(polite, script);
    start_with_long_grace(frozen, "echo ready; kill -STOP $$; exit 0");
    let mut pids = Vec::new();
    for index in [willing, stubborn, polite, frozen] {
        pids.push(world.started(index).await);
        world.output_of(index).await;
    }
    let patient_pid = world.started(patient).await;
    world.output_of(patient).await;
    let begin = Instant::now();
    for index in [patient, willing, stubborn, polite, frozen] {
        let (task, epoch) = key(index);
        world.executor().stop(task, epoch, Outcome::Stopped);
        world.executor().stop(task, epoch, Outcome::Stopped);
    }
    for index in [willing, polite, frozen] {
        assert_eq!(world.ended(index).await, Outcome::Stopped);
    }
    assert_eq!(world.ended(stubborn).await, Outcome::Stopped);
    assert!(begin.elapsed() >= Duration::from_millis(300));
    assert!(is_alive(patient_pid), "each task has its own grace period");
    kill(patient_pid);
    assert_eq!(world.ended(patient).await, Outcome::Stopped);
    assert_eq!(world.output(polite), "ready\nbye\n");
    assert!(!pids.into_iter().any(is_alive));
    // A stop after the exit has no effect.
    world.executor().stop(key(0).0, 1, Outcome::Evicted);
    assert_eq!(world.run(world.sh(9, "exit 0")).await, Outcome::Exited(0));
    world.finish().await;
}

pub(crate) async fn a_stop_overrides_an_eviction() {
    let mut world = World::new().await;
    for (index, words) in [
        (0, [Outcome::Evicted, Outcome::Stopped]),
        (1, [Outcome::Stopped, Outcome::Evicted]),
        (2, [Outcome::Evicted, Outcome::Evicted]),
    ] {
        world.start(Launch {
            grace_ms: 100,
            ..world.sh(index, IGNORES_TERM)
        });
        world.output_of(index).await;
        let expected = words.iter().find(|word| **word == Outcome::Stopped);
        let expected = expected.unwrap_or(&Outcome::Evicted).clone();
        for word in words {
            world.executor().stop(key(index).0, 1, word);
        }
        assert_eq!(world.ended(index).await, expected);
    }
    world.finish().await;
}

pub(crate) async fn stopping_an_unknown_task_prevents_its_start() {
    let mut world = World::new().await;
    world.executor().stop(key(0).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    // A restarted daemon sends the start after the stop.
    world.disconnect();
    world.connect().await;
    world.start(world.sh(0, "echo ran"));
    assert_eq!(world.run(world.sh(1, "exit 0")).await, Outcome::Exited(0));
    assert_eq!(world.output(0), "");
    world.executor().acknowledge(vec![key(0), key(1), key(2)]);
    world.executor().acknowledge(vec![key(0)]);
    world.disconnect();
    world.connect().await;
    assert_eq!(world.allocations, []);
    world.finish().await;
}

pub(crate) async fn shutdown_evicts_and_ends_the_runner() {
    let mut world = World::new().await;
    world.start(world.sh(0, "echo ready; exec sleep 60"));
    world.start(Launch {
        grace_ms: LONG_GRACE_MS,
        ..world.sh(1, IGNORES_TERM)
    });
    world.output_of(0).await;
    world.output_of(1).await;
    let runner = world.runner();
    let shutdown = world.executor().shutdown(Duration::from_millis(300));
    tokio::time::timeout(EVENT_TIMEOUT, shutdown).await.unwrap();
    assert!(!is_alive(runner));
    for index in [0, 1] {
        assert_eq!(world.ended(index).await, Outcome::Evicted);
    }
    // The exits were not acknowledged, so the next daemon receives them.
    world.disconnect();
    world.connect().await;
    assert!(world.allocations.len() == 2 && world.runner() != runner);
    assert!(
        world
            .allocations
            .iter()
            .all(|allocations| allocations.ended == Some(Outcome::Evicted))
    );
    world.finish().await;
}

pub(crate) async fn sigterm_shuts_the_runner_down_gracefully() {
    let mut world = World::new().await;
    world.start(world.sh(0, "echo ready; exec sleep 60"));
    let pid = world.started(0).await;
    world.output_of(0).await;
    let runner = world.runner();
    let process = Pid::from_raw(i32::try_from(runner).unwrap()).unwrap();
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT] {
        kill_process(process, signal).unwrap();
    }
    assert_eq!(world.run(world.sh(1, "exit 0")).await, Outcome::Exited(0));
    world.disconnect();
    kill_process(process, Signal::TERM).unwrap();
    until(|| !is_alive(runner)).await;
    assert!(!is_alive(pid));
    world.connect().await;
    let outcomes: Vec<_> = world
        .allocations
        .iter()
        .map(|allocations| allocations.ended.clone().unwrap())
        .collect();
    assert_eq!(outcomes, [Outcome::Evicted, Outcome::Exited(0)]);
    world.finish().await;
}

pub(super) async fn a_token_file_exists_until_its_task_must_stop() {
    let mut world = World::new().await;
    // The task prints each new token, and on SIGTERM whether the file still exists.
    let script = r#"
        echo "$(cat "$STARLING_TOKEN_FILE")"
        trap 'test -e "$STARLING_TOKEN_FILE" && echo kept || echo gone; exit 0' TERM
        last=1
        while :; do
            token=$(cat "$STARLING_TOKEN_FILE")
            test "$token" = "$last" || echo "$token"
            last=$token
            sleep 0.05
        done"#;
    let mut launch = world.sh(0, script);
    launch.fence = true;
    world.start(launch);
    world.started(0).await;
    assert_eq!(world.output_of(0).await, "1\n");
    let (task, epoch) = key(0);
    world.processes().token(task, epoch, 77);
    until(|| world.output(0) == "1\n77\n").await;
    world.executor().stop(task, epoch, Outcome::Evicted);
    assert_eq!(world.ended(0).await, Outcome::Evicted);
    // The file was removed before the signal was sent.
    until(|| world.output(0).ends_with("gone\n")).await;

    // The file is removed when a task exits by itself, and is not created unless the job requests it.
    let mut launch = world.sh(1, r#"test -e "$STARLING_TOKEN_FILE""#);
    launch.fence = true;
    assert_eq!(world.run(launch).await, Outcome::Exited(0));
    let launch = world.sh(2, r#"test -z "$STARLING_TOKEN_FILE""#);
    assert_eq!(world.run(launch).await, Outcome::Exited(0));
    // It is also removed when the program cannot be started.
    let broken = world.dir().join("broken");
    std::fs::write(&broken, "#!/nowhere\n").unwrap();
    std::fs::set_permissions(&broken, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut launch = world.task(3, &[broken.to_str().unwrap()]);
    launch.fence = true;
    let outcome = world.run(launch).await;
    assert!(matches!(outcome, Outcome::NotStarted(_)), "{outcome:?}");
    let left = std::fs::read_dir(world.dir().join("tokens")).unwrap();
    assert_eq!(left.count(), 0);
    world.finish().await;
}
