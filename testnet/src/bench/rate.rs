//! Throughput of no-op tasks: one job with many tasks, timed from submit to the job-finished event. The baseline
//! ("floor") is a bare loop that spawns the same command and waits. It runs immediately before and after each job.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use starling_api::EventKind;

use super::hq::Hq;
use super::procs::usage_of;
use super::report::{Aim, Measure, Report};
use super::stats::Sample;
use super::world::{EventStream, World, ensure_succeeded, job};
use super::{BenchError, Scale};

const PART: &str = "no-op tasks per second";
const OTHER_USER: &str = "no-op tasks per second, as another user";
/// The command that both the baseline and the tasks run.
pub(crate) const NO_OP: &str = "/bin/true";
/// Cluster size to which the targets apply.
const JUDGED: usize = 4;

/// Measurements per round.
#[derive(Default)]
struct Rounds {
    floors: Vec<f64>,
    floors_of_two: Vec<f64>,
    rates: Vec<f64>,
    of_floor: Vec<f64>,
    owner_cpu: Vec<f64>,
    rival: Vec<f64>,
    of_rival: Vec<f64>,
}

/// Measures a cluster of `nodes` nodes. If HyperQueue is installed, alternates with it, using as many workers. With
/// `changes_user`, tasks run as an unprivileged user, which is the default for a root daemon.
pub(crate) async fn run(
    report: &mut Report,
    scale: &Scale,
    nodes: usize,
    changes_user: bool,
) -> Result<(), BenchError> {
    let hq = Hq::find();
    if hq.is_none() && nodes == JUDGED {
        report.skip("HyperQueue: skipped (`hq` is not installed)");
    }
    let (part, flags) = match changes_user {
        true => (OTHER_USER, &["--task-user=nobody"][..]),
        false => (PART, &[][..]),
    };
    let world = World::with_flags(&scale.exe, nodes, flags).await?;
    through(&world, scale.rate_tasks / 10).await?;
    let owner_cpu = || {
        world.members()[0]
            .pid()
            .and_then(usage_of)
            .map_or(f64::NAN, |weight| weight.cpu)
    };
    let mut rounds = Rounds::default();
    for _ in 0..scale.rate_rounds {
        let before = floor(scale.floor_spawns, 1).await?;
        let cpu = owner_cpu();
        let rate = through(&world, scale.rate_tasks).await?;
        rounds
            .owner_cpu
            .push(1e3 * (owner_cpu() - cpu) / f64::from(scale.rate_tasks));
        let after = floor(scale.floor_spawns, 1).await?;
        rounds
            .floors_of_two
            .push(floor(scale.floor_spawns, 2).await?);
        rounds
            .of_floor
            .push(100.0 * rate / f64::midpoint(before, after));
        rounds.floors.extend([before, after]);
        rounds.rates.push(rate);
        if let Some(hq) = &hq {
            match hq.rate(nodes, scale.rate_tasks).await {
                Ok(rival) => {
                    rounds.rival.push(rival);
                    rounds.of_rival.push(100.0 * rate / rival);
                }
                Err(error) => report.skip(format!("hq with {nodes} worker(s) failed: {error}")),
            }
        }
    }
    world.stop().await;
    let mut add = |what, nodes, unit, values: Vec<f64>, aim: Option<Aim>| {
        if !values.is_empty() {
            let sample: Sample = values.into_iter().collect();
            let measure = Measure::median(part, what, nodes, unit, &sample);
            let aim = aim.filter(|_| nodes == JUDGED);
            report.add(aim.into_iter().fold(measure, Measure::aim));
        }
    };
    let at_least = |percent| Some(Aim::AtLeast(percent));
    add(
        "baseline: bare spawn-and-wait loop",
        0,
        "/s",
        rounds.floors,
        None,
    );
    add(
        "baseline on two threads",
        0,
        "/s",
        rounds.floors_of_two,
        None,
    );
    add("one job of no-op tasks", nodes, "/s", rounds.rates, None);
    add(
        "relative to the baseline",
        nodes,
        "%",
        rounds.of_floor,
        at_least(125.0),
    );
    add(
        "CPU of the owner's daemon per task",
        nodes,
        "ms",
        rounds.owner_cpu,
        Some(Aim::Below(0.2)),
    );
    add(
        "HyperQueue, one array of no-op tasks (workers)",
        nodes,
        "/s",
        rounds.rival,
        None,
    );
    add(
        "relative to HyperQueue",
        nodes,
        "%",
        rounds.of_rival,
        at_least(100.0),
    );
    Ok(())
}

async fn through(world: &World, tasks: u32) -> Result<f64, BenchError> {
    finish(world, &job(tasks, [NO_OP])).await
}

/// Runs a job, and returns its tasks per second.
pub(super) async fn finish(
    world: &World,
    request: &starling_api::JobRequest,
) -> Result<f64, BenchError> {
    let client = world.client(0);
    let mut news = EventStream::of(client, &[EventKind::JobFinished]).await?;
    let began = Instant::now();
    let job = client.submit(request).await?.job;
    news.finished(&job).await?;
    let took = began.elapsed();
    ensure_succeeded(client, &job).await?;
    Ok(f64::from(request.count) / took.as_secs_f64())
}

/// Measures spawns per second of bare loops on `threads` threads.
async fn floor(spawns: u32, threads: u32) -> Result<f64, BenchError> {
    let spawn = move || {
        let left = AtomicU32::new(spawns);
        let began = Instant::now();
        let one = || {
            while left
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1))
                .is_ok()
            {
                let mut command = Command::new(NO_OP);
                command
                    .stdin(Stdio::null())
                    .stdout(Stdio::null())
                    .stderr(Stdio::null());
                command.status()?;
            }
            Ok(())
        };
        let results: Vec<std::io::Result<()>> = std::thread::scope(|scope| {
            let running: Vec<_> = (0..threads).map(|_| scope.spawn(one)).collect();
            let gone = || Err(std::io::Error::other("a baseline thread panicked"));
            running
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|_| gone()))
                .collect()
        });
        results.into_iter().collect::<std::io::Result<()>>()?;
        Ok(f64::from(spawns) / began.elapsed().as_secs_f64())
    };
    let joined = tokio::task::spawn_blocking(spawn).await;
    let joined = joined.map_err(|error| BenchError::Wrong(format!("baseline failed: {error}")))?;
    joined.map_err(BenchError::io("cannot spawn the no-op command"))
}
