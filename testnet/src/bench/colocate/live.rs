//! The experiment on real daemons. One core runs the clients and their proxies, and the other the servers and the queues.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::clients::{Client, SERVERS, Server};
use super::cpu_group::CpuGroup;
use super::pacer::Pacer;
use super::{BenchError, PERIOD, Period, Policy, Run, STEP_PERIODS, schedule, share};
use crate::bench::procs::tree_cpu;
use crate::bench::real::lab::{Lab, Setup, merged, on};
use crate::bench::sharing::quantile;

const PROGRAMS: &[&str] = &[
    "taskset",
    "setpriv",
    "nginx",
    "redis-server",
    "gcc",
    "xz",
    "dd",
];
/// The `p95` target of each server. The servers alone must be able to meet it at the peak, where they share one core.
const TARGET: Duration = Duration::from_millis(250);
/// The name and one item of each queue.
const QUEUES: [(&str, &str); 3] = [
    ("compile", "gcc -O2 -c source.c -o /dev/null"),
    ("compress", "head -c 1000000 sample | xz >/dev/null"),
    (
        "write",
        "dd if=/dev/zero of=out.$STARLING_TASK bs=1M count=64 conv=fsync 2>/dev/null && rm out.$STARLING_TASK",
    ),
];
const QUEUE_LENGTH: u32 = 20_000;
/// The file to which each item appends its process ID, and the one to which it appends its CPU times on success.
const PID_FILE: &str = "pids";
const WORK_FILE: &str = "times";
/// The servers' own part of their load. The kernel and the proxy need the rest, as a run of the services alone shows.
const SERVERS_PART: f64 = 0.92;
/// The periods at the lowest load before the first that is judged.
const WARM_UP: usize = 2;

/// The seconds for which the servers' core has been busy, and has existed.
fn core_times() -> Result<(f64, f64), BenchError> {
    let text =
        fs::read_to_string("/proc/stat").map_err(BenchError::io("cannot read /proc/stat"))?;
    let line = text
        .lines()
        .find(|line| line.starts_with(&format!("cpu{SERVERS} ")));
    let fields = line.into_iter().flat_map(|line| line.split(' '));
    let ticks: Vec<f64> = fields.flat_map(str::parse).collect();
    let [user, nice, system, idle, waiting, hard, soft, ..] = ticks[..] else {
        return Err(BenchError::Wrong("two cores are required".to_owned()));
    };
    let busy = user + nice + system + hard + soft;
    Ok((busy / 100.0, (busy + idle + waiting) / 100.0))
}

/// Sends each server an equal part of the load of each period. Returns the latencies by server and second.
async fn send_all(
    clients: &[Arc<Client>],
    origin: Instant,
    loads: &[f64],
    seed: u64,
) -> Vec<Vec<Vec<f64>>> {
    let senders = clients.iter().map(|client| {
        let mut pacer = Pacer::new(client);
        let seconds = loads.iter().flat_map(|load| [*load; PERIOD as usize]);
        let rates = seconds.map(move |load| pacer.rate(SERVERS_PART * load / clients.len() as f64));
        Arc::clone(client).send(origin, rates, seed)
    });
    join_all(senders).await
}

fn write_source(lab: &Lab) -> Result<(), BenchError> {
    let function = |at| {
        format!(
            "int f{at}(int *a, int n) {{ int s = {at}; while (n--) s += a[n] * s % {}; return s; }}\n",
            at + 3
        )
    };
    fs::write(
        lab.file("source.c"),
        (0..150).map(function).collect::<String>(),
    )
    .map_err(BenchError::io("cannot write the source file"))
}

async fn start_queues(lab: &Lab, group: Option<&CpuGroup>) -> Result<(), BenchError> {
    write_source(lab)?;
    for (name, item) in QUEUES {
        let mut keys = merged(on(SERVERS), &json!({ "count": QUEUE_LENGTH }));
        if group.is_some() {
            // The group limits them, so they must not wait for reservations too.
            keys = merged(
                keys,
                &json!({ "priority": "best-effort", "request": { "cpu": 0.001 }, "max_parallel": 3 }),
            );
        }
        let item = format!("echo $$ >>{PID_FILE}; {item} && times >>{WORK_FILE}");
        let script = group.map_or_else(|| item.clone(), |group| group.around(&item));
        lab.submit(name, &script, &keys).await?;
    }
    Ok(())
}

/// The CPU seconds of the items that have succeeded or still run. An item that is evicted loses its work.
fn work_done(lab: &Lab) -> f64 {
    // The shell prints times as `0m1.25s`.
    let seconds = |time: &str| {
        let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
        Some(60.0 * minutes.parse::<f64>().ok()? + seconds.parse::<f64>().ok()?)
    };
    let read = |name| fs::read_to_string(lab.file(name)).unwrap_or_default();
    let (times, pids) = (read(WORK_FILE), read(PID_FILE));
    let completed = times.split_whitespace().filter_map(seconds);
    let running = pids.lines().flat_map(str::parse).map(tree_cpu);
    completed.chain(running).sum()
}

fn slow_share<'a>(latencies: impl IntoIterator<Item = &'a Vec<f64>>) -> f64 {
    let latencies = latencies.into_iter().flatten();
    share(latencies.map(|seconds| *seconds > TARGET.as_secs_f64()))
}

/// The seconds after a step until a target holds for five seconds in a row.
fn absorbed(seconds: &[Vec<f64>]) -> f64 {
    let holds = |span: &[Vec<f64>]| slow_share(&span[..1]) <= 0.05 && slow_share(span) <= 0.05;
    seconds.windows(5).position(holds).unwrap_or(seconds.len()) as f64
}

async fn measure(
    lab: &Lab,
    policy: Policy,
    group: Option<&CpuGroup>,
    seed: u64,
    is_verbose: bool,
) -> Result<Run, BenchError> {
    let mut clients = Vec::new();
    for server in [Server::Nginx, Server::Postgres, Server::Redis] {
        clients.push(server.start(lab, TARGET).await?);
    }
    if policy != Policy::Alone {
        start_queues(lab, group).await?;
    }
    let loads = [vec![schedule()[0]; WARM_UP], schedule()].concat();
    let origin = Instant::now();
    let observe = async {
        let mut readings = Vec::new();
        for (at, load) in (1..).zip(&loads) {
            if let Some((group, cores)) = group.zip(policy.allowance(*load)) {
                group.allow(cores)?;
            }
            sleep_until(origin + at * Duration::from_secs(PERIOD.into())).await;
            readings.push((core_times()?, work_done(lab)));
            if is_verbose {
                let tasks = lab.client().job_performance(&clients[1].job).await?.tasks;
                let notes = tasks.iter().flat_map(|task| &task.guard);
                notes.for_each(|note| eprintln!("    period {at}: {note}"));
            }
        }
        Ok::<_, BenchError>(readings)
    };
    let (latencies, readings) = tokio::join!(send_all(&clients, origin, &loads, seed), observe);
    let (readings, length) = (readings?, PERIOD as usize);
    for (client, seconds) in clients.iter().zip(&latencies).filter(|_| is_verbose) {
        let p95 = |period: &[Vec<f64>]| 1e3 * quantile(period.concat(), 0.95);
        let all: Vec<f64> = seconds.chunks(length).skip(WARM_UP).map(p95).collect();
        eprintln!("    p95 of {:?} in ms: {all:.0?}", client.server);
    }
    let periods = (WARM_UP..loads.len()).map(|at| {
        let ((busy, total), work) = readings[at];
        let ((busy_before, total_before), work_before) = readings[at - 1];
        let slow = latencies
            .iter()
            .map(|seconds| slow_share(&seconds[at * length..][..length]));
        Period {
            used: (busy - busy_before) / (total - total_before),
            work: (work - work_before) / f64::from(PERIOD),
            slow: slow.collect(),
        }
    });
    let rises = (1..loads.len()).filter(|at| loads[*at] > loads[at - 1]);
    let delays = rises.flat_map(|at| {
        let step = move |seconds: &Vec<Vec<f64>>| {
            absorbed(&seconds[at * length..][..STEP_PERIODS * length])
        };
        latencies.iter().map(step)
    });
    Ok(Run {
        periods: periods.collect(),
        absorbed: delays.fold(0.0, f64::max),
    })
}

pub(super) async fn run(
    exe: &Path,
    policy: Policy,
    seed: u64,
    is_verbose: bool,
) -> Result<Run, BenchError> {
    // A rival confines all batch tasks in one group.
    let group = policy
        .allowance(0.0)
        .map(|_| CpuGroup::idle())
        .transpose()?;
    let setup = Setup {
        learns: true,
        has_guard: policy == Policy::Guard,
        programs: PROGRAMS,
    };
    let lab = Lab::start(exe, setup, seed).await?;
    let run = Box::pin(measure(&lab, policy, group.as_ref(), seed, is_verbose)).await;
    lab.stop().await;
    run
}
