//! Tasks of another user, which that user's spawner starts.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use starling_exec::Launch;
use starling_exec::sense::Sensor;
use starling_runner::procfs::stat;
use starling_testing::skipped;
use starling_wire::Outcome;

use crate::world::{World, is_alive, key, until};

async fn world() -> Option<World> {
    if !rustix::process::geteuid().is_root() {
        skipped("only root can run tasks as other users");
        return None;
    }
    Some(World::new().await)
}

fn as_nobody(launch: Launch) -> Launch {
    Launch {
        user: Some("nobody".into()),
        ..launch
    }
}

/// Starts a script, and returns the PIDs of its process and of its spawner.
async fn start(world: &mut World, index: u32, script: &str) -> (u32, u32) {
    world.start(as_nobody(world.sh(index, script)));
    let pid = world.started(index).await;
    let parent = stat(pid).unwrap().parent;
    assert_eq!(stat(parent).unwrap().parent, world.runner());
    (pid, parent)
}

async fn stop(world: &mut World, index: u32) {
    world.executor().stop(key(index).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(index).await, Outcome::Stopped);
}

pub(crate) async fn a_task_gets_the_same_process_as_from_the_runner() {
    let Some(mut world) = world().await else {
        return;
    };
    let script = "umask; ulimit -n; ls /proc/self/fd; readlink /proc/self/fd/0; echo \"$0 ${#BIG}\"; \
                  grep -E '^Sig(Blk|Ign)' /proc/self/status; [ $(cut -d' ' -f5 /proc/$$/stat) = $$ ] && \
                  env | grep -vE '^(BIG|HOME|USER|LOGNAME|PWD|STARLING_RUN)=' | sort";
    for (index, user) in (0..).zip([None, Some("nobody".to_owned())]) {
        let mut launch = Launch {
            user,
            ..world.sh(index, script)
        };
        launch.env.insert("BIG".into(), "x".repeat(100_000));
        assert_eq!(world.run(launch).await, Outcome::Exited(0));
    }
    assert!(world.output(0).contains("sh 100000"));
    assert_eq!(world.output(1), world.output(0));
    let ids = as_nobody(world.sh(2, "grep -E '^(Uid|Gid|Groups|CapPrm):' /proc/$$/status"));
    assert_eq!(world.run(ids).await, Outcome::Exited(0));
    let output = world.output(2);
    assert!(output.contains("CapPrm:\t0000000000000000"), "{output}");
    assert!(output.split_whitespace().all(|it| it != "0"), "{output}");
    world.finish().await;
}

pub(crate) async fn every_way_to_end_is_reported() {
    let Some(mut world) = world().await else {
        return;
    };
    let (_, spawner) = start(&mut world, 99, "exec sleep 600").await;
    let cases = [
        ("exit 7", Outcome::Exited(7)),
        ("kill -KILL $$", Outcome::Signalled(9)),
        ("kill -40 $$", Outcome::Signalled(40)),
    ];
    for (index, (script, outcome)) in (0..).zip(cases) {
        let launch = as_nobody(world.sh(index, script));
        assert_eq!(world.run(launch).await, outcome);
    }
    let detach = as_nobody(world.sh(10, "env -i setsid sleep 600 & echo $!"));
    assert_eq!(world.run(detach).await, Outcome::Exited(0));
    assert!(!is_alive(world.output(10).trim().parse().unwrap()));
    let long = "x".repeat(200_000);
    for (index, (argument, expected)) in (20..).zip([(&*long, "too long"), ("a\0b", "nul")]) {
        let launch = as_nobody(world.task(index, &["true", argument]));
        let outcome = world.run(launch).await;
        let is_named = matches!(&outcome, Outcome::NotStarted(it) if it.contains(expected));
        assert!(is_named, "{outcome:?}");
    }
    assert!(is_alive(spawner));
    world.finish().await;
    until(|| !is_alive(spawner)).await;
}

pub(crate) async fn tasks_run_once_and_keep_their_status_when_they_attack_their_parent() {
    const COUNT: u32 = 300;
    let Some(mut world) = world().await else {
        return;
    };
    let (service, _) = start(&mut world, COUNT, "exec sleep 600").await;
    let launches = (0..COUNT).map(|index| {
        let signal = ["0", "KILL", "0", "STOP", "TERM"][index as usize % 5];
        let script = format!("kill -{signal} $PPID; echo once; exit {}", index % 100);
        as_nobody(world.sh(index, &script))
    });
    world.executor().start(launches.collect());
    for index in 0..COUNT {
        let code = (index % 100).cast_signed();
        assert_eq!(world.ended(index).await, Outcome::Exited(code));
        assert_eq!(world.output(index), "once\n");
    }
    assert_eq!(stat(service).unwrap().parent, world.runner());
    stop(&mut world, COUNT).await;

    // The runner notices a stop also while it has no request.
    let (task, spawner) = start(&mut world, COUNT + 1, "exec sleep 600").await;
    for (pid, signal) in [(spawner, Signal::STOP), (task, Signal::USR1)] {
        kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
    }
    let outcome = Outcome::Signalled(Signal::USR1.as_raw());
    assert_eq!(world.ended(COUNT + 1).await, outcome);
    world.finish().await;
}

pub(crate) async fn a_spawner_is_closed_to_its_user_and_ends_when_idle() {
    let Some(mut world) = world().await else {
        return;
    };
    let (_, spawner) = start(&mut world, 0, "exec sleep 600").await;
    let script = format!("[ $PPID = {spawner} ] && ! cat /proc/$PPID/maps && ! ls /proc/$PPID/fd");
    let launch = as_nobody(world.sh(1, &script));
    assert_eq!(world.run(launch).await, Outcome::Exited(0));
    stop(&mut world, 0).await;
    until(|| !is_alive(spawner)).await;
    world.finish().await;
}

pub(crate) async fn the_time_of_a_task_counts_once() {
    let Some(mut world) = world().await else {
        return;
    };
    let mut sensor = Sensor::new(world.dir(), world.processes().runner_pid());
    sensor.follow([world.processes().task_pids()]);
    let (pid, _) = start(&mut world, 0, "while :; do :; done").await;
    let nanos = || {
        let text = fs::read_to_string(format!("/proc/{pid}/schedstat")).unwrap();
        text.split(' ').next().unwrap().parse::<u64>().unwrap()
    };
    // A second busy process, so that the machine's total does not cap the result.
    let mut other = std::process::Command::new("sh");
    let mut other = other.args(["-c", "while :; do :; done"]).spawn().unwrap();
    sensor.sense();
    let (began, before) = (std::time::Instant::now(), nanos());
    until(|| Duration::from_nanos(nanos() - before) > Duration::from_secs(1)).await;
    let measured = f64::from(sensor.sense().own_cpu_used_millis);
    let used = (nanos() - before) as f64 / 1e6 / began.elapsed().as_secs_f64();
    other.kill().unwrap();
    other.wait().unwrap();
    assert!((0.6..1.4).contains(&(measured / used)), "{measured} {used}");
    stop(&mut world, 0).await;
    world.finish().await;
}
