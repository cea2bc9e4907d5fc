//! Cleanup of the processes that a task starts besides its main process.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use starling_exec::Launch;
use starling_wire::Outcome;

use crate::world::{LONG_GRACE_MS, World, is_alive, key, until};

/// Ways to detach from a task's main process. Each prints its PID.
const DETACH_METHODS: [&str; 5] = [
    // In the task's own process group.
    "sh -c 'echo $$; exec sleep 61' &",
    // In a session of its own.
    "setsid sh -c 'echo $$; exec sleep 62' &",
    // As a daemon: its parent is gone.
    "(setsid sh -c 'echo $$; exec sleep 63' &)",
    // The same with an empty environment.
    "(env -i setsid sh -c 'echo $$; exec sleep 64' &)",
    // A daemon that starts another daemon.
    "setsid sh -c '(env -i setsid sh -c \"echo \\$\\$; exec sleep 65\" &); exec sleep 66' &",
];

fn pids(text: &str) -> Vec<u32> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// A script that detaches a process in each way, waits for the file `go`, and runs `then`.
fn detach_script(then: &str) -> String {
    format!(
        "{}\nuntil [ -e go ]; do sleep 0.01; done; {then}",
        DETACH_METHODS.join("\n")
    )
}

async fn detached_pids(world: &World, index: u32) -> Vec<u32> {
    until(|| world.output(index).lines().count() == DETACH_METHODS.len()).await;
    let pids = pids(&world.output(index));
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    pids
}

pub(crate) async fn detached_processes_are_killed_with_their_task() {
    let mut world = World::new().await;
    world.start(world.sh(0, &detach_script("exit 5")));
    // With a control group, where this host has any.
    world.start(Launch {
        memory_limit: Some(64 << 20),
        ..world.sh(1, &detach_script("exit 6"))
    });
    for (index, code) in [(0, 5), (1, 6)] {
        let pids = detached_pids(&world, index).await;
        std::fs::write(world.work(index).join("go"), "").unwrap();
        assert_eq!(world.ended(index).await, Outcome::Exited(code));
        // The exit is reported only after the last process is gone.
        assert!(!pids.into_iter().any(is_alive));
    }
    world.finish().await;
}

pub(crate) async fn processes_of_other_tasks_are_spared() {
    let mut world = World::new().await;
    world.start(world.sh(0, &detach_script("exit 5")));
    let pids = detached_pids(&world, 0).await;
    for index in 1..10 {
        let script = "(setsid sleep 67 &); exit 1";
        assert_eq!(world.run(world.sh(index, script)).await, Outcome::Exited(1));
    }
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    world.executor().stop(key(0).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    assert!(!pids.into_iter().any(is_alive));
    world.finish().await;
}

pub(crate) async fn a_stop_signals_detached_processes_with_a_grace_period() {
    let mut world = World::new().await;
    // The daemon cleans up after its task's main process has exited.
    let daemon =
        "trap \"sleep 0.3; echo bye; exit\" TERM; echo ready; while :; do sleep 0.01; done";
    world.start(Launch {
        grace_ms: LONG_GRACE_MS,
        ..world.sh(0, &format!("(setsid sh -c '{daemon}' &); exec sleep 60"))
    });
    // This daemon ignores SIGTERM.
    let daemon = "trap \"\" TERM; echo ready; while :; do sleep 0.01; done";
    world.start(Launch {
        grace_ms: 700,
        ..world.sh(
            1,
            &format!("(env -i setsid sh -c '{daemon}' &); exec sleep 60"),
        )
    });
    for index in [0, 1] {
        world.output_of(index).await;
        let begin = Instant::now();
        world.executor().stop(key(index).0, 1, Outcome::Stopped);
        assert_eq!(world.ended(index).await, Outcome::Stopped);
        let (least, last_words) = [(300, "ready\nbye\n"), (700, "ready\n")][index as usize];
        assert!(begin.elapsed() >= Duration::from_millis(least));
        assert_eq!(world.output(index), last_words);
    }
    world.finish().await;
}

pub(crate) async fn a_chain_of_processes_is_caught() {
    let mut world = World::new().await;
    // Each process starts the next one as a daemon and ends.
    let (script, count) = (world.dir().join("next"), world.dir().join("count"));
    let next = "echo x >> COUNT; sleep 0.02; setsid sh NEXT &";
    let next = next.replace("COUNT", count.to_str().unwrap());
    std::fs::write(&script, next.replace("NEXT", script.to_str().unwrap())).unwrap();
    let length = || std::fs::read_to_string(&count).unwrap_or_default().len();
    world.start(Launch {
        grace_ms: 100,
        ..world.sh(0, &format!("sh {}; exec sleep 60", script.display()))
    });
    until(|| length() > 10).await;
    world.executor().stop(key(0).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    let before = length();
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(length(), before);
    world.finish().await;
}
