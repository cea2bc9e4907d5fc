//! Tasks that are resized while they run.

use std::fs;
use std::time::{Duration, Instant};

use starling_api::{JobDetail, TaskState};
use starling_testing::skipped;

use crate::containers::runtime::{Runtime, docker};
use crate::world::{SOON, World, is_root, program, shell, until};

#[tokio::test]
async fn a_container_follows_its_ranges_without_a_restart() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let file = world.root().join("job.toml");
    let apply = async |world: &World, cpu: &str, memory: &str, expected: &str| {
        let image = &runtime.image;
        let job = format!(
            "project = 'p'\nname = 'sized'\nimage = '{image}'\npull = 'never'\ncommand = ['sleep', '600']\n\
             restart = 'always'\ngrace = '100ms'\ncpu = '{cpu}'\nmemory = '{memory}'"
        );
        fs::write(&file, job).unwrap();
        let args = ["apply", "-f", file.to_str().unwrap()];
        world.cli(0, &args).await.ok();
        let format =
            "{{.Id}} {{.HostConfig.CpuShares}} {{.HostConfig.CpuQuota}} {{.HostConfig.Memory}}";
        until("the container has its limits", SOON, async || {
            let name = Runtime::containers(&node).pop().unwrap_or_default();
            let found = docker(&["inspect", "-f", format, &name])?;
            let id = found.trim().strip_suffix(expected).map(str::to_owned);
            id.ok_or(found)
        })
        .await
    };
    let first = apply(&world, "0.25..0.25", "16MiB..64MiB", "256 25000 67108864").await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    // The next daemon raises the weight and the memory limit, and removes the CPU limit.
    let last = apply(&world, "1..", "16MiB..128MiB", "1024 -1 134217728").await;
    assert_eq!(last, first);
    runtime.end(world).await;
}

/// The time in which `xz` should compress its input on an idle machine.
const BEST: Duration = Duration::from_secs(8);
const XZ: &str = "exec xz -T1 -c \"$0\" >/dev/null";

/// Writes text that takes `xz` about [`BEST`] to compress, and returns the time that it took.
async fn write_input(path: &str) -> Duration {
    let time = async |bytes: f64| {
        let script = format!("head -c {bytes:.0} /dev/urandom | od -An -tx1 >\"$0\"");
        program("sh", &["-c", &script, path]).await.ok();
        let start = Instant::now();
        program("sh", &["-c", XZ, path]).await.ok();
        start.elapsed()
    };
    let trial = time(1e6).await;
    time(1e6 * BEST.div_duration_f64(trial)).await
}

#[tokio::test]
#[ignore = "takes four minutes, and needs the whole machine"]
async fn xz_meets_feasible_deadlines_beside_busy_loops_and_an_impossible_one_is_reported() {
    if !is_root() {
        return skipped("CPU weights need root");
    }
    let world = World::of(1).await;
    let input = world.root().join("input.txt");
    let input = input.to_str().unwrap();
    let best = write_input(input).await;
    // The loops leave one core unreserved, but use all. With the default weight, `xz` would get a fifth of a core.
    let cores = u32::try_from(std::thread::available_parallelism().unwrap().get()).unwrap();
    let loops = shell((10 * (cores - 1)).max(2), "while :; do :; done");
    let loops = world.client(0).submit(&loops).await.unwrap().job;
    let all_run = |job: &JobDetail| job.tasks.iter().all(|it| it.state == TaskState::Running);
    world.job_when(0, &loops, all_run).await;
    let run = async |allowed: Duration, flags: &[&str]| {
        let target = format!("--target=finish={}ms", allowed.as_millis());
        let progress = format!("--progress=file={input}");
        let args = [
            &["run", &target, &progress],
            flags,
            &["--", "sh", "-c", XZ, input],
        ];
        world.cli(0, &args.concat()).await.ok()
    };
    let mut met = 0;
    for factor in [1.5, 3.0].repeat(5) {
        let (allowed, start) = (best.mul_f64(factor), Instant::now());
        run(allowed, &["--wait"]).await;
        let ended = start.elapsed();
        println!("{factor} times {best:.1?}: finished after {ended:.1?} of {allowed:.1?}");
        met += u32::from(ended <= allowed);
    }
    let start = Instant::now();
    let job = run(best / 2, &[]).await;
    let limit = Duration::from_secs(30);
    until("the missed target is reported", limit, async || {
        let events = world.cli(0, &["events", "--json"]).await.ok();
        let is_it = |line: &str| line.contains("target-missed") && line.contains(job.trim());
        events.lines().any(is_it).then_some(()).ok_or(events)
    })
    .await;
    println!("0.5 times: reported after {:.1?}", start.elapsed());
    assert!(met >= 9, "{met} of 10 deadlines were met");
    world.end().await;
}
