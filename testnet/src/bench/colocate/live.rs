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
use super::{BenchError, PEAK, PERIOD, Period, Policy, Run, STEP_PERIODS, schedule, share};
use crate::bench::real::lab::{Lab, Setup, merged, on};

const PROGRAMS: &[&str] = &[
    "taskset",
    "setpriv",
    "nginx",
    "redis-server",
    "gcc",
    "xz",
    "dd",
];
/// The `p95` target of each server.
const TARGET: Duration = Duration::from_millis(100);
/// The name and one item of each queue.
const QUEUES: [(&str, &str); 3] = [
    ("compile", "gcc -O2 -c source.c -o /dev/null"),
    ("compress", "head -c 1000000 sample | xz >/dev/null"),
    (
        "write",
        "dd if=/dev/zero of=out.$STARLING_TASK bs=1M count=64 conv=fsync 2>/dev/null; rm out.$STARLING_TASK",
    ),
];
const QUEUE_LENGTH: u32 = 20_000;
/// The items of each queue and the requests to each server from which their costs are measured.
const CALIBRATION_ITEMS: u32 = 6;
const CALIBRATION_REQUESTS: u32 = 400;
/// The cheapest of this many series of items counts. The first use of memory and files is much more expensive.
const CALIBRATION_SERIES: u32 = 3;
const ALL_SERVERS: [Server; 3] = [Server::Nginx, Server::Postgres, Server::Redis];
/// The periods at the lowest load before the first that is judged.
const WARM_UP: usize = 2;

/// The CPU seconds of one item of each queue, and of one request to each server. All runs use the same, so that they
/// get the same load and their work is comparable.
#[derive(Debug)]
pub(super) struct Costs {
    items: Vec<f64>,
    requests: Vec<f64>,
}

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

/// The CPU seconds that some work costs on the idle servers' core.
async fn cost_of(work: impl Future<Output = Result<(), BenchError>>) -> Result<f64, BenchError> {
    let (before, _) = core_times()?;
    work.await?;
    Ok(core_times()?.0 - before)
}

/// The CPU seconds of one request.
pub(super) async fn request_cost(client: &Client) -> Result<f64, BenchError> {
    let requests = async {
        for _ in 0..CALIBRATION_REQUESTS {
            if client.request(Instant::now()).await.is_infinite() {
                return Err(BenchError::Wrong(
                    "a request to an idle server failed".to_owned(),
                ));
            }
        }
        Ok(())
    };
    Ok(cost_of(requests).await? / f64::from(CALIBRATION_REQUESTS))
}

/// Sends each server an equal part of the load of each period. Returns the latencies by server and second.
async fn send_all(
    clients: &[(Arc<Client>, f64)],
    origin: Instant,
    loads: &[f64],
    seed: u64,
) -> Vec<Vec<Vec<f64>>> {
    let senders = clients.iter().map(|(client, cost)| {
        let rate = |load: &f64| [load / clients.len() as f64 / cost; PERIOD as usize];
        Arc::clone(client).send(origin, loads.iter().flat_map(rate).collect(), seed)
    });
    join_all(senders).await
}

/// Scales the costs until the peak load uses its part of the core. Requests that overlap cost more than single ones.
async fn correct_costs(clients: &mut [(Arc<Client>, f64)]) -> Result<(), BenchError> {
    // The first attempt may saturate the core, which hides a part of the error.
    for seed in 0..2 {
        let (busy_before, total_before) = core_times()?;
        send_all(clients, Instant::now(), &[PEAK], seed).await;
        let (busy, total) = core_times()?;
        for (_, cost) in &mut *clients {
            *cost *= (busy - busy_before) / (total - total_before) / PEAK;
        }
    }
    Ok(())
}

/// Writes the input of the compiler.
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

/// The CPU seconds of one item of a queue.
async fn item_cost(lab: &Lab, name: &str, item: &str) -> Result<f64, BenchError> {
    let keys = json!({ "count": CALIBRATION_ITEMS, "max_parallel": 1 });
    let keys = merged(on(SERVERS), &keys);
    let mut least = f64::INFINITY;
    for _ in 0..CALIBRATION_SERIES {
        let items = async { lab.run(name, item, &keys).await.map(drop) };
        least = least.min(cost_of(items).await?);
    }
    Ok(least / f64::from(CALIBRATION_ITEMS))
}

async fn measure_costs(lab: &Lab) -> Result<Costs, BenchError> {
    write_source(lab)?;
    let mut items = Vec::new();
    for (name, item) in QUEUES {
        items.push(item_cost(lab, name, item).await?);
    }
    let mut clients = Vec::new();
    for server in ALL_SERVERS {
        let client = server.start(lab, TARGET).await?;
        let cost = request_cost(&client).await?;
        clients.push((client, cost));
    }
    correct_costs(&mut clients).await?;
    let requests = clients.iter().map(|(_, cost)| *cost).collect();
    Ok(Costs { items, requests })
}

/// Starts the queues. Returns the job of each, with the cost of its items.
async fn start_queues(
    lab: &Lab,
    costs: &[f64],
    group: Option<&CpuGroup>,
) -> Result<Vec<(String, f64)>, BenchError> {
    let mut queues = Vec::new();
    for ((name, item), cost) in QUEUES.into_iter().zip(costs) {
        let mut keys = merged(on(SERVERS), &json!({ "count": QUEUE_LENGTH }));
        if group.is_some() {
            // The group limits them, so they must not wait for reservations too.
            keys = merged(
                keys,
                &json!({ "priority": "best-effort", "request": { "cpu": 0.001 }, "max_parallel": 3 }),
            );
        }
        let script = group.map_or_else(|| item.to_owned(), |group| group.around(item));
        queues.push((lab.submit(name, &script, &keys).await?, *cost));
    }
    Ok(queues)
}

/// The CPU seconds of the items that have succeeded.
async fn work_done(lab: &Lab, queues: &[(String, f64)]) -> Result<f64, BenchError> {
    let mut seconds = 0.0;
    for (job, cost) in queues {
        seconds += cost * f64::from(lab.client().job_summary(job).await?.succeeded);
    }
    Ok(seconds)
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
    costs: &Costs,
    policy: Policy,
    group: Option<&CpuGroup>,
    seed: u64,
    is_verbose: bool,
) -> Result<Run, BenchError> {
    write_source(lab)?;
    let mut clients = Vec::new();
    for (server, cost) in ALL_SERVERS.into_iter().zip(&costs.requests) {
        clients.push((server.start(lab, TARGET).await?, *cost));
    }
    let queues = match policy {
        Policy::Alone => Vec::new(),
        _ => start_queues(lab, &costs.items, group).await?,
    };
    let loads = [vec![schedule()[0]; WARM_UP], schedule()].concat();
    let origin = Instant::now();
    let observe = async {
        let mut readings = Vec::new();
        for (at, load) in (1..).zip(&loads) {
            if let Some((group, cores)) = group.zip(policy.allowance(*load)) {
                group.allow(cores)?;
            }
            sleep_until(origin + at * Duration::from_secs(PERIOD.into())).await;
            readings.push((core_times()?, work_done(lab, &queues).await?));
            if is_verbose {
                let tasks = lab.client().job_performance(&clients[1].0.job).await?.tasks;
                let notes = tasks.iter().flat_map(|task| &task.guard);
                notes.for_each(|note| eprintln!("    period {at}: {note}"));
            }
        }
        Ok::<_, BenchError>(readings)
    };
    let (latencies, readings) = tokio::join!(send_all(&clients, origin, &loads, seed), observe);
    let (readings, length) = (readings?, PERIOD as usize);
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

const fn setup(policy: Policy) -> Setup {
    Setup {
        learns: true,
        has_guard: matches!(policy, Policy::Guard),
        programs: PROGRAMS,
    }
}

/// Measures the costs in a cluster of its own, so that no run starts with knowledge of the peak.
pub(super) async fn calibrate(exe: &Path) -> Result<Costs, BenchError> {
    let lab = Lab::start(exe, setup(Policy::Alone), 0).await?;
    let costs = Box::pin(measure_costs(&lab)).await;
    lab.stop().await;
    costs
}

pub(super) async fn run(
    exe: &Path,
    costs: &Costs,
    policy: Policy,
    seed: u64,
    is_verbose: bool,
) -> Result<Run, BenchError> {
    // A rival confines all batch tasks in one group.
    let group = policy
        .allowance(0.0)
        .map(|_| CpuGroup::idle())
        .transpose()?;
    let lab = Lab::start(exe, setup(policy), seed).await?;
    let group = group.as_ref();
    let run = Box::pin(measure(&lab, costs, policy, group, seed, is_verbose)).await;
    lab.stop().await;
    run
}
