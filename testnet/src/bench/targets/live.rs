//! A `p95` target on real daemons. Two daemons are pinned to a core each, together with their tasks. A third runs no
//! tasks and is the service's acting owner. Batch tasks of a tenth of a core fill the capacity that the service does not
//! reserve, so their throughput shows what is saved.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use rand::RngExt;
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;
use starling_api::{Client, JobRequest};
use starling_fleet::fleet::Fleet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Args;
use super::inputs::random;
use super::table::{Bound, STARLING, Table, Unit, mean, share};
use crate::bench::classes::pinned_daemon;
use crate::bench::sharing::quantile;
use crate::bench::world::{WAIT_TIMEOUT, free_address};
use crate::bench::{BenchError, find_exe};

const NAME: &str = "web";
pub(crate) const HOST: &str = "web.test";
const TARGET_MS: f64 = 250.0;
/// Requests per second in each step.
const RATES: [f64; 4] = [5.0, 20.0, 40.0, 10.0];
/// Seconds in a window. The first window has the first rate, and is not judged.
const WINDOW: f64 = 10.0;
/// A request without a response after this time has failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The member that is the acting owner.
const OWNER: usize = 2;
/// A task that appends a byte to the file `$0` for each unit of work.
const BUSY: &str =
    "while :; do i=0; while [ $i -lt 5000 ]; do i=$((i+1)); done; printf . >>\"$0\"; done";

/// The measured program: an HTTP server on `STARLING_PORT`.
#[derive(clap::Args)]
pub(crate) struct Serve {
    /// Number of requests that are handled at a time
    workers: usize,
    /// Milliseconds for which each request sleeps, after 20 ms of CPU time
    sleep_ms: u64,
}

impl Serve {
    const CPU: Duration = Duration::from_millis(20);

    pub(crate) fn work(&self) -> ExitCode {
        let port = std::env::var("STARLING_PORT")
            .ok()
            .and_then(|port| port.parse().ok());
        let port = port
            .ok_or_else(|| io::Error::other("STARLING_PORT is not set; add `expose = [\"auto\"]`"));
        match port.and_then(|port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port))) {
            Ok(listener) => std::thread::scope(|scope| {
                for _ in 0..self.workers {
                    // An error concerns only its own request, which the client counts as failed.
                    scope.spawn(|| {
                        listener
                            .incoming()
                            .flatten()
                            .for_each(|stream| drop(self.respond(&stream)))
                    });
                }
            }),
            Err(error) => eprintln!("serve: {error}"),
        }
        ExitCode::FAILURE
    }

    fn respond(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        // A readiness check sends nothing.
        if lines.take_while(|line| !line.is_empty()).count() == 0 {
            return Ok(());
        }
        let used =
            || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or(Duration::MAX);
        let end = used().saturating_add(Self::CPU);
        while used() < end {
            (0..1_000).for_each(|_| std::hint::spin_loop());
        }
        std::thread::sleep(Duration::from_millis(self.sleep_ms));
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    }
}

struct Case {
    name: &'static str,
    /// The arguments of [`Serve`].
    server: [&'static str; 2],
    /// Whether the acting owner is killed half a window before the highest step.
    kills_owner: bool,
    /// The count and the cores of a static size for the peak, if the case has that baseline.
    fixed: Option<(u32, f64)>,
}

#[rustfmt::skip]
const CASES: [Case; 3] = [
    Case { name: "cpu-bound", server: ["16", "0"], kills_owner: false, fixed: Some((2, 0.7)) },
    Case { name: "owner killed", server: ["16", "0"], kills_owner: true, fixed: None },
    Case { name: "2 workers", server: ["2", "50"], kills_owner: false, fixed: Some((4, 0.4)) },
];

pub(super) async fn measure(args: &Args) -> Result<Table, BenchError> {
    let exe = find_exe(args.exe.clone())?;
    let mut table = Table::new(&[
        ("windows met", Unit::Fraction),
        ("most missed in a row", Unit::Count),
        ("p95 in ms", Unit::Count),
        ("failed", Unit::Count),
        ("reserved cores", Unit::Number),
        ("batch work / s", Unit::Number),
    ]);
    for case in CASES.iter().filter(|case| args.selects(case.name)) {
        if let Some((count, cores)) = case.fixed.filter(|_| !args.no_baselines) {
            let values = run(&exe, case, case.fixed, args).await?;
            table.add(
                case.name,
                &format!("static, {count} x {cores} cores"),
                &values,
            );
        }
        table.add(case.name, STARLING, &run(&exe, case, None, args).await?);
        table.aim(&[case.name], 0, Bound::AtLeast(0.95));
        table.aim(&[case.name], 1, Bound::AtMost(1.0));
    }
    table
        .notes
        .push("the figures are valid only on an otherwise idle machine".to_owned());
    Ok(table)
}

async fn start(exe: &Path, dir: &Path) -> Result<(Fleet, SocketAddr), BenchError> {
    let ingress = free_address()?;
    let (plain, http) = (
        ["--no-containers", "--no-vms"],
        format!("--ingress-http={ingress}"),
    );
    let first = [
        &plain[..],
        &[
            "--ingress",
            &http,
            "--ingress-https=127.0.0.1:0",
            "--acme=off",
        ],
    ]
    .concat();
    let mut fleet = Fleet::start(&pinned_daemon(exe, dir, 0, "")?, dir, 1, &first).await?;
    fleet.set_flags(&plain);
    for program in [&pinned_daemon(exe, dir, 1, "")?, exe] {
        fleet.set_program(program);
        fleet.add().await?;
    }
    fleet.formed(OWNER + 1).await?;
    Ok((fleet, ingress))
}

async fn submit(client: &Client, mut job: serde_json::Value) -> Result<String, BenchError> {
    job["constraints"] = json!([format!("name!=node-{OWNER}")]);
    let request = serde_json::from_value::<JobRequest>(job);
    let request = request.map_err(|error| BenchError::Wrong(format!("invalid job: {error}")))?;
    Ok(client.submit(&request).await?.job)
}

async fn run(
    exe: &Path,
    case: &Case,
    fixed: Option<(u32, f64)>,
    args: &Args,
) -> Result<[f64; 6], BenchError> {
    eprintln!("  {}, {}", case.name, fixed.map_or(STARLING, |_| "static"));
    let dir = tempfile::Builder::new().prefix("starling-bench-").tempdir();
    let dir = dir.map_err(BenchError::io("cannot create a temporary directory"))?;
    let this = std::env::current_exe().map_err(BenchError::io("cannot locate this executable"))?;
    let (mut fleet, ingress) = start(exe, dir.path()).await?;
    let mut service = json!({
        "name": NAME, "command": [this, "serve", case.server[0], case.server[1]], "restart": "always",
        "expose": ["auto"], "publish": [HOST], "ready": { "port": 0, "every": "200ms" },
    });
    match fixed {
        Some((count, cores)) => (service["count"], service["cpu"]) = (json!(count), json!(cores)),
        None => {
            (service["count"], service["target"]) =
                (json!("1..8"), json!({ "p95": format!("{TARGET_MS}ms") }))
        }
    }
    let (client, work) = (fleet.members[0].client.clone(), dir.path().join("work"));
    let service = submit(&fleet.members[OWNER].client, service).await?;
    let is_served = async {
        while fetch(ingress, Instant::now()).await.is_none() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let served = timeout(WAIT_TIMEOUT, is_served).await;
    served.map_err(|_| BenchError::Wrong("the ingress did not reach the server".to_owned()))?;
    let busy =
        json!({ "name": "busy", "command": ["sh", "-c", BUSY, work], "count": 20, "cpu": 0.1 });
    submit(&client, busy).await?;

    let step = args.by_size(5, 1);
    let rates: Vec<f64> = [RATES[0]]
        .into_iter()
        .chain(RATES.iter().flat_map(|rate| vec![*rate; step]))
        .collect();
    let origin = Instant::now();
    let at = |windows: f64| origin + Duration::from_secs_f64(windows * WINDOW);
    let work_done = || std::fs::metadata(&work).map_or(0.0, |file| file.len() as f64);
    let observe = async {
        let (mut sizes, mut early_work) = (Vec::new(), 0.0);
        for window in 0..rates.len() {
            sleep_until(at(window as f64 + 0.5)).await;
            sizes.push(sizes_of_replicas(&client, &service).await);
            if case.kills_owner && window == 2 * step {
                fleet.kill(OWNER, false);
            }
            sleep_until(at(window as f64 + 1.0)).await;
            if window == 0 {
                early_work = work_done();
            }
        }
        (sizes, work_done() - early_work)
    };
    let (latencies, (sizes, work)) =
        tokio::join!(send(ingress, origin, &rates, args.seed.into()), observe);
    let p95s: Vec<f64> = latencies
        .iter()
        .map(|window| quantile(window.iter().copied(), 0.95))
        .collect();
    if args.verbose {
        for (window, ((rate, p95), sizes)) in rates.iter().zip(&p95s).zip(&sizes).enumerate() {
            eprintln!("    window {window}: {rate}/s, p95 {p95:.0} ms, replicas {sizes:.2?}");
        }
        let mut why = std::process::Command::new(exe);
        why.args(["why", NAME])
            .env("STARLING_DATA_DIR", &fleet.members[0].dir)
            .env_remove("STARLING_API");
        why.stdout(io::stderr())
            .status()
            .map_err(BenchError::io("cannot run `starling why`"))?;
    }
    fleet.stop().await;
    let all = || latencies[1..].iter().flatten().copied();
    let met: Vec<bool> = p95s[1..].iter().map(|p95| *p95 <= TARGET_MS).collect();
    Ok([
        share(met.iter().copied()),
        met.split(|is_met| *is_met)
            .map(<[bool]>::len)
            .max()
            .unwrap_or(0) as f64,
        quantile(all(), 0.95),
        all().filter(|latency| latency.is_infinite()).count() as f64,
        mean(sizes[1..].iter().flatten().map(|sizes| sizes.iter().sum())),
        work / met.len() as f64 / WINDOW,
    ])
}

/// The cores that each of the service's tasks reserves, unless the cluster does not answer within half a window.
async fn sizes_of_replicas(client: &Client, job: &str) -> Option<Vec<f64>> {
    let answer = timeout(
        Duration::from_secs_f64(WINDOW / 2.0),
        client.job_performance(job),
    );
    let tasks = answer.await.ok()?.ok()?.tasks;
    Some(
        tasks
            .iter()
            .map(|task| f64::from(task.reserved.cpu_millis) / 1e3)
            .collect(),
    )
}

/// Sends requests at random times, without waiting for responses. Returns the latencies of each window in milliseconds,
/// which are infinite for failures.
async fn send(ingress: SocketAddr, origin: Instant, rates: &[f64], seed: u64) -> Vec<Vec<f64>> {
    let (mut rng, mut requests) = (random(seed, "requests"), JoinSet::new());
    for (window, rate) in rates.iter().enumerate() {
        let mut offset = 0.0;
        loop {
            offset -= libm::log(1.0 - rng.random::<f64>()) / rate;
            if offset >= WINDOW {
                break;
            }
            let due = origin + Duration::from_secs_f64(window as f64 * WINDOW + offset);
            sleep_until(due).await;
            requests.spawn(async move { (window, fetch(ingress, due).await) });
        }
    }
    let mut windows = vec![Vec::new(); rates.len()];
    for (window, latency) in requests.join_all().await {
        windows[window].push(latency.map_or(f64::INFINITY, |it| it.as_secs_f64() * 1e3));
    }
    windows
}

/// The time from `due` until a successful response.
pub(crate) async fn fetch(ingress: SocketAddr, due: Instant) -> Option<Duration> {
    let exchange = async {
        let mut stream = tokio::net::TcpStream::connect(ingress).await?;
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.map(|_| response)
    };
    let response = timeout(REQUEST_TIMEOUT, exchange).await.ok()?.ok()?;
    response.starts_with(b"HTTP/1.1 200").then(|| due.elapsed())
}
