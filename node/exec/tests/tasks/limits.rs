//! Control group limits, where the host supports them, and usage measurement.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use starling_exec::sense::{Sensor, SizedJobs, TaskUsage};
use starling_exec::{ExecEvent, Launch, TaskLimits};
use starling_runner::cgroup::Hierarchies;
use starling_testing::skipped;
use starling_wire::Outcome;
use starling_wire::labels::MEMORY_CGROUP_REMEDY;

use crate::world::{EVENT_TIMEOUT, World, key, until};

/// The warning about unsupported limits, if the host gave one.
async fn warning(world: &mut World) -> Option<String> {
    // Warnings come before the end of the task that they concern.
    assert_eq!(
        world.run(world.task(90, &["true"])).await,
        Outcome::Exited(0)
    );
    let found = |event: &ExecEvent| match event {
        ExecEvent::Warning(text) => Some(Some(text.clone())),
        ExecEvent::Started { task, .. } if *task == key(90).0 => Some(None),
        _ => None,
    };
    world.find(found).await
}

fn groups(index: u32) -> usize {
    let name = format!("{}-1", key(index).0);
    let mut find = std::process::Command::new("find");
    let found = find
        .args(["/sys/fs/cgroup", "-name", &format!("{name}*")])
        .output()
        .unwrap();
    found
        .stdout
        .into_iter()
        .filter(|byte| *byte == b'\n')
        .count()
}

pub(crate) async fn another_user_can_read_its_memory_limit() {
    if !rustix::process::geteuid().is_root() {
        skipped("only root can run tasks as other users");
        return;
    }
    let mut world = World::new().await;
    // The tasks of other tests have cgroups of the same name.
    let script = "name=$(grep -o '[^/]*$' /proc/self/cgroup | grep -F \"TASK\" | head -n 1); \
                  for file in $(find /sys/fs/cgroup -path \"*/$name/memory.max\" -o -path \"*/$name/memory.limit_in_bytes\"); \
                  do if grep -qx $$ ${file%/*}/cgroup.procs; then cat $file; fi; done";
    let script = script.replace("TASK", &key(0).0.to_string());
    let launch = Launch {
        user: Some("nobody".into()),
        memory_limit: Some(32 << 20),
        ..world.sh(0, &script)
    };
    assert_eq!(world.run(launch).await, Outcome::Exited(0));
    match warning(&mut world).await {
        Some(text) => skipped(&text),
        None => assert_eq!(world.output(0), format!("{}\n", 32 << 20)),
    }
    world.finish().await;
}

pub(crate) async fn memory_is_limited_and_oom_kills_are_reported() {
    let mut world = World::new().await;
    let hog = "echo ready; x=$(head -c 200000000 /dev/zero | tr '\\0' x); echo survived";
    let limited = |launch| Launch {
        memory_limit: Some(32 << 20),
        ..launch
    };
    world.start(limited(world.sh(0, hog)));
    let outcome = world.ended(0).await;
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
        let has_remedy = text.contains("service install") || text.contains(MEMORY_CGROUP_REMEDY);
        assert!(text.contains("no memory limits") && has_remedy, "{text}");
        return world.finish().await;
    }
    assert_eq!(outcome, Outcome::OutOfMemory);
    assert_eq!(world.output(0), "ready\n");
    // Other exits of a limited task are not reported as out of memory.
    let cases = [
        ("kill -KILL $$", Outcome::Signalled(9)),
        ("exit 137", Outcome::Exited(137)),
        ("exit 0", Outcome::Exited(0)),
    ];
    for (index, (script, expected)) in (1..).zip(cases) {
        assert_eq!(world.run(limited(world.sh(index, script))).await, expected);
    }
    world.start(limited(world.sh(8, "echo ready; exec sleep 60")));
    world.output_of(8).await;
    assert!(groups(8) > 0);
    world.executor().stop(key(8).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(8).await, Outcome::Stopped);
    until(|| groups(8) == 0 && groups(0) == 0).await;
    world.finish().await;
}

pub(crate) async fn cpu_is_limited() {
    let mut world = World::new().await;
    let busy = "end=$(($(date +%s)+2)); while [ $(date +%s) -lt $end ]; do :; done; times";
    world.start(Launch {
        cpu_limit: Some(100),
        ..world.sh(0, busy)
    });
    assert_eq!(world.ended(0).await, Outcome::Exited(0));
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
        let has_remedy = text.contains("service install");
        assert!(text.contains("no CPU limits") && has_remedy, "{text}");
        return world.finish().await;
    }
    let seconds = |field: &str| {
        let (minutes, seconds) = field.trim_end_matches('s').split_once('m').unwrap();
        minutes.parse::<f64>().unwrap() * 60.0 + seconds.parse::<f64>().unwrap()
    };
    let used: f64 = world.output(0).split_whitespace().map(seconds).sum();
    assert!(
        used < 0.7,
        "a tenth of a core for two seconds became {used} s of CPU"
    );
    world.finish().await;
}

pub(crate) async fn a_limited_task_reports_its_start_failure() {
    let mut world = World::new().await;
    let program = world.dir().join("script");
    fs::write(&program, "#!/no/such/interpreter\n").unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&program, mode).unwrap();
    let launch = world.task(0, &[program.to_str().unwrap()]);
    match world
        .run(Launch {
            cpu_limit: Some(500),
            ..launch
        })
        .await
    {
        Outcome::NotStarted(reason) => assert!(reason.contains("interpreter"), "{reason}"),
        other => panic!("{other:?}"),
    }
    let launch = Launch {
        cpu_limit: Some(500),
        ..world.sh(1, "exit 127")
    };
    assert_eq!(world.run(launch).await, Outcome::Exited(127));
    until(|| groups(0) == 0 && groups(1) == 0).await;
    world.finish().await;
}

/// Starts a task whose detached child prints its PID, and returns that.
async fn start_with_request(
    world: &mut World,
    index: u32,
    millis: u32,
    is_best_effort: bool,
) -> u32 {
    let mut launch = world.sh(
        index,
        "(setsid sh -c 'echo $$; exec sleep 60' &); exec sleep 60",
    );
    launch.isolation.cpu_request = Some(millis);
    launch.isolation.is_best_effort = is_best_effort;
    world.start(launch);
    world.output_of(index).await;
    world.output(index).trim().parse().unwrap()
}

fn cpu_group(pid: u32) -> PathBuf {
    let hierarchies = Hierarchies::of(pid);
    let cpu = hierarchies.v1("cpu").or_else(|| hierarchies.v2());
    cpu.unwrap().current.clone().unwrap()
}

/// Whether a group has this weight in version 1, or that one in version 2.
fn has_weight(group: PathBuf, [shares, weight]: [&str; 2]) -> bool {
    let is =
        |file, value| fs::read_to_string(group.join(file)).is_ok_and(|text| text.trim() == value);
    is("cpu.shares", shares) || is("cpu.weight", weight)
}

pub(crate) async fn weights_follow_requests() {
    let mut world = World::new().await;
    let plain = start_with_request(&mut world, 20, 100, false).await;
    assert_eq!(
        cpu_group(plain),
        cpu_group(world.processes().runner_pid().get().unwrap())
    );
    let limited = Launch {
        cpu_limit: Some(500),
        ..world.task(21, &["true"])
    };
    assert_eq!(world.run(limited).await, Outcome::Exited(0));
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
    } else {
        let large = start_with_request(&mut world, 22, 1_500, false).await;
        until(|| {
            has_weight(cpu_group(plain), ["102", "10"])
                && has_weight(cpu_group(large), ["1536", "150"])
        })
        .await;
        assert_eq!(cpu_group(plain).parent(), cpu_group(large).parent());
    }
    for index in [20, 22] {
        world.executor().stop(key(index).0, 1, Outcome::Stopped);
        assert_eq!(world.ended(index).await, Outcome::Stopped);
    }
    until(|| groups(20) == 0 && groups(22) == 0).await;
    world.finish().await;
}

/// A service in a container competes with that parent.
pub(crate) async fn processes_get_a_parent_with_the_requested_weight() {
    let mut world = World::new().await;
    let pid = start_with_request(&mut world, 25, 100, false).await;
    let limited = Launch {
        cpu_limit: Some(500),
        ..world.task(26, &["true"])
    };
    assert_eq!(world.run(limited).await, Outcome::Exited(0));
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
    } else {
        let parent_has = |weight| has_weight(cpu_group(pid).with_file_name(""), weight);
        world.processes().weigh(Some(50));
        until(|| parent_has(["51", "5"])).await;
        world.processes().weigh(None);
        until(|| !parent_has(["51", "5"])).await;
    }
    world.executor().stop(key(25).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(25).await, Outcome::Stopped);
    world.finish().await;
}

pub(crate) async fn a_best_effort_task_has_the_lowest_priority() {
    const SCHED_IDLE: &str = "5";
    let mut world = World::new().await;
    let pid = start_with_request(&mut world, 30, 500, true).await;
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    assert_eq!(read("oom_score_adj"), "1000\n");
    assert_eq!(read("stat").split(' ').nth(40), Some(SCHED_IDLE));
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
    } else {
        let parent = cpu_group(pid).parent().unwrap().to_owned();
        match fs::read_to_string(parent.join("cpu.idle")) {
            Ok(idle) => assert_eq!(idle, "1\n"),
            Err(_) => assert!(has_weight(parent, ["2", "1"])),
        }
    }
    world.executor().stop(key(30).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(30).await, Outcome::Stopped);
    world.finish().await;
}

pub(crate) async fn the_kernel_kills_tasks_before_the_runner() {
    let mut world = World::new().await;
    let score = |text: String| text.trim().parse::<i32>().unwrap();
    let of = |pid: u32| score(fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap());
    let own = of(std::process::id());
    // The tasks of another user come from that user's spawner.
    let other = rustix::process::geteuid().is_root().then_some("nobody");
    let cases = [None, other].map(|user| [(user, true, 600), (user, false, 200)]);
    for (index, (user, is_batch, higher)) in (70..).zip(cases.concat()) {
        let mut launch = world.sh(index, "cat /proc/self/oom_score_adj | cat");
        (launch.user, launch.isolation.is_batch) = (user.map(str::to_owned), is_batch);
        assert_eq!(world.run(launch).await, Outcome::Exited(0));
        assert_eq!(score(world.output(index)), (own.max(0) + higher).min(999));
    }
    assert_eq!(of(world.processes().runner_pid().get().unwrap()), own);
    world.finish().await;
}

pub(crate) async fn own_cpu_is_measured() {
    let mut world = World::new().await;
    let mut sensor = Sensor::new(world.dir(), world.processes().runner_pid());
    sensor.sense();
    world.start(world.sh(0, "(while :; do :; done) & wait"));
    world.started(0).await;
    let begin = Instant::now();
    let mut most = 0;
    while most < 200 && begin.elapsed() < Duration::from_secs(20) {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let sample = sensor.sense();
        assert!(sample.own_cpu_used_millis <= sample.cpu_used_millis);
        most = most.max(sample.own_cpu_used_millis);
    }
    assert!(
        most >= 200,
        "a busy loop showed as {most} millicores at most"
    );
    world.executor().stop(key(0).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    world.finish().await;
}

/// The first word of a file of a process's group, which has one of two names depending on the cgroup version.
fn setting(pid: u32, controller: &str, files: [&str; 2]) -> String {
    let hierarchies = Hierarchies::of(pid);
    let hierarchy = hierarchies.v1(controller).or_else(|| hierarchies.v2());
    let group = hierarchy.unwrap().current.clone().unwrap();
    let text = files
        .iter()
        .flat_map(|file| fs::read_to_string(group.join(file)));
    let text: String = text.collect();
    text.split_whitespace().next().unwrap().to_owned()
}

pub(crate) async fn a_task_is_resized_in_place() {
    let mut world = World::new().await;
    assert!(world.processes().can_resize());
    let resize = |world: &World, request, cpu, memory: u64| {
        let limits = TaskLimits::new(request, cpu, Some(memory << 20));
        world.processes().resize(key(40).0, 1, limits);
    };
    let mut launch = world.sh(40, "echo $$; exec sleep 60");
    (launch.isolation.cpu_request, launch.memory_limit) = (Some(100), Some(64 << 20));
    launch.isolation.is_resizable = true;
    world.start(launch);
    // The task is still starting.
    resize(&world, 500, Some(700), 32);
    let pid: u32 = world.output_of(40).await.trim().parse().unwrap();
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
        return world.finish().await;
    }
    let quota = || setting(pid, "cpu", ["cpu.cfs_quota_us", "cpu.max"]);
    let memory = || setting(pid, "memory", ["memory.limit_in_bytes", "memory.max"]);
    until(|| has_weight(cpu_group(pid), ["512", "50"])).await;
    assert_eq!([quota(), memory()], ["70000", "67108864"]);

    world.disconnect();
    world.connect().await;
    resize(&world, 1_500, None, 128);
    until(|| memory() == "134217728").await;
    assert!(has_weight(cpu_group(pid), ["1536", "150"]));
    assert!(matches!(&*quota(), "-1" | "max"));
    world.executor().stop(key(40).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(40).await, Outcome::Stopped);
    until(|| groups(40) == 0).await;
    world.finish().await;
}

fn sensor(world: &World) -> Sensor {
    let mut sensor = Sensor::new(world.dir(), world.processes().runner_pid());
    sensor.follow([world.processes().task_pids()]);
    sensor
}

/// Samples until the usage of all tasks meets a condition.
async fn usage_when(
    sensor: &mut Sensor,
    sized: &SizedJobs,
    condition: impl Fn(&[TaskUsage]) -> bool,
) -> Vec<TaskUsage> {
    let deadline = Instant::now() + EVENT_TIMEOUT;
    loop {
        tokio::time::sleep(Duration::from_millis(250)).await;
        sensor.sense();
        let usage = sensor.usage(sized);
        if condition(&usage) {
            return usage;
        }
        assert!(Instant::now() < deadline, "{usage:?}");
    }
}

pub(crate) async fn usage_is_measured_with_and_without_a_group() {
    let world = World::new().await;
    // The shell holds 20 MB.
    let script = "head -c 1000 /dev/zero >input; exec 3<input; dd bs=300 count=1 of=/dev/null <&3; \
                  x=$(head -c 20000000 /dev/zero | tr '\\0' x); echo ready; sleep 60; echo $x";
    for (index, is_resizable) in [(50, false), (51, true)] {
        let mut launch = world.sh(index, script);
        launch.isolation.cpu_request = is_resizable.then_some(100);
        launch.isolation.is_resizable = is_resizable;
        world.start(launch);
        world.output_of(index).await;
    }
    let mut sensor = sensor(&world);
    let sized = [(key(50).0.job, Some("input".to_owned()))].into();
    for task in usage_when(&mut sensor, &sized, |all| all.len() == 2).await {
        assert_eq!(task.position, Some((300, 1_000)));
        assert!((20_000_000..100_000_000).contains(&task.memory), "{task:?}");
        assert!(task.cpu > Duration::ZERO && task.throttled.is_zero());
    }
    // Tasks without sizing settings keep their last memory reading.
    for _ in 0..3 {
        let all = usage_when(&mut sensor, &SizedJobs::new(), |_| true).await;
        assert_eq!(
            all.iter()
                .filter(|it| it.memory.min(it.read_bytes) > 20_000_000)
                .count(),
            2,
            "{all:?}"
        );
    }
    assert_eq!(sensor.usage(&sized).len(), 2);
    world.finish().await;
}

pub(crate) async fn a_cpu_limit_is_measured_as_throttling() {
    let mut world = World::new().await;
    let busy = "for i in 1 2 3 4 5 6; do while :; do :; done & done; echo ready; wait";
    let mut launch = world.sh(60, busy);
    (launch.isolation.cpu_request, launch.cpu_limit) = (Some(1_000), Some(100));
    world.start(launch);
    world.output_of(60).await;
    if let Some(text) = warning(&mut world).await {
        skipped(&text);
        return world.finish().await;
    }
    let mut sensor = sensor(&world);
    let has_run = |all: &[TaskUsage]| all.iter().any(|task| task.cpu.as_millis() > 200);
    let usage = usage_when(&mut sensor, &SizedJobs::new(), has_run).await[0];
    let time = sensor.tasks()[0];
    assert!(
        usage.throttled > time.over / 2 && time.lost < time.over / 4,
        "{usage:?} {time:?}"
    );
    world.finish().await;
}
