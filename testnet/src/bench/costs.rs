//! The CPU time of all of Starling's processes for a connection, a download, a task and an idle node. With a baseline,
//! the two programs take turns in each round.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_api::{HealthRequest, JobRequest, RestartPolicy};
use tokio::task::spawn_blocking;

use super::procs::{Usage, children_cpu, switches};
use super::rate::{NO_OP, finish};
use super::report::{Aim, Measure, Report};
use super::transfer::{download, name_source};
use super::world::{WAIT_TIMEOUT, World, free_address, job, retry, with_spawners};
use super::{BenchError, Scale};

const PART: &str = "CPU time of all processes";
const CONNECTIONS: u32 = 2_000;
const DOWNLOAD_MB: u32 = 512;
const WARM_UP_TASKS: u32 = 100;
const IDLE_SERVICES: u32 = 50;
/// Time after a change until the daemon's loops have slowed down.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// A row of the report, with the value of each program in each round.
struct Row {
    what: &'static str,
    nodes: usize,
    unit: &'static str,
    rounds: Vec<Vec<f64>>,
}

impl Row {
    const fn new(what: &'static str, nodes: usize, unit: &'static str) -> Self {
        Self {
            what,
            nodes,
            unit,
            rounds: Vec::new(),
        }
    }

    /// `aim` is for the value itself, and `relative` for its ratio to the baseline's.
    fn report(&self, report: &mut Report, aim: Option<f64>, relative: Option<f64>) {
        let mut add = |suffix, unit, aim: Option<f64>, value: fn(&[f64]) -> Option<f64>| {
            let values = Vec::from_iter(self.rounds.iter().filter_map(|it| value(it)));
            if !values.is_empty() {
                let what = format!("{}{suffix}", self.what);
                let measure =
                    Measure::median(PART, what, self.nodes, unit, &values.into_iter().collect());
                report.add(aim.map(Aim::Below).into_iter().fold(measure, Measure::aim));
            }
        };
        add("", self.unit, aim, |it| it.first().copied());
        add(", baseline", self.unit, None, |it| it.get(1).copied());
        add(", relative to the baseline", "x", relative, |it| {
            Some(it.first()? / it.get(1)?)
        });
    }
}

pub(crate) async fn run(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    let programs = Vec::from_iter(
        [&scale.exe]
            .into_iter()
            .chain(&scale.baseline)
            .map(|it| &**it),
    );
    if scale.baseline.is_none() {
        report.skip(
            "costs: no comparison with an earlier version (give its program with --baseline)",
        );
    }
    connections(report, scale, &programs).await?;
    match rustix::process::geteuid().is_root() {
        true => tasks(report, scale, &programs).await?,
        false => report.skip("costs of tasks: requires root"),
    }
    idle(report, scale, &programs).await
}

/// The seconds of CPU time that a cluster uses for `work`, without its tasks.
async fn cpu_of<T, E>(world: &World, work: impl Future<Output = Result<T, E>>) -> Result<f64, E> {
    let before = world.usage().cpu;
    work.await?;
    Ok(world.usage().cpu - before)
}

/// Opens connections one at a time. Each carries one byte in each direction.
async fn connect(listener: &Arc<TcpListener>, address: SocketAddr, count: u32) -> io::Result<()> {
    use std::io::{Read as _, Write as _};
    let listener = Arc::clone(listener);
    let exchange = move |_| {
        let mut client = std::net::TcpStream::connect(address)?;
        client.set_read_timeout(Some(WAIT_TIMEOUT))?;
        client.write_all(b"?")?;
        let (mut server, _) = listener.accept()?;
        server.read_exact(&mut [0])?;
        server.write_all(b"!")?;
        drop(server);
        client.read_to_end(&mut Vec::new()).map(drop)
    };
    spawn_blocking(move || (0..count).try_for_each(exchange)).await?
}

async fn connections(
    report: &mut Report,
    scale: &Scale,
    programs: &[&Path],
) -> Result<(), BenchError> {
    let failed = || BenchError::io("a connection failed");
    let mut clusters = Vec::new();
    for program in programs {
        let (world, source) = (World::start(program, 2).await?, free_address()?);
        let named = name_source(&world, source).await?;
        let listener = Arc::new(TcpListener::bind(source).map_err(failed())?);
        rustix::net::sockopt::set_socket_timeout(
            &listener,
            rustix::net::sockopt::Timeout::Recv,
            Some(WAIT_TIMEOUT),
        )
        .map_err(|error| failed()(error.into()))?;
        connect(&listener, named, CONNECTIONS / 10)
            .await
            .map_err(failed())?;
        clusters.push((world, listener, named));
    }
    let mut opened = Row::new("new connection by name, other node", 2, "µs");
    let mut downloaded = Row::new("download by name, other node, per MB", 2, "µs");
    for _ in 0..scale.rate_rounds {
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for (world, listener, named) in &clusters {
            let cpu = cpu_of(world, connect(listener, *named, CONNECTIONS)).await;
            one.push(1e6 * cpu.map_err(failed())? / f64::from(CONNECTIONS));
            let cpu = cpu_of(
                world,
                download(listener, *named, u64::from(DOWNLOAD_MB) * 1_000_000),
            )
            .await;
            other.push(1e6 * cpu.map_err(failed())? / f64::from(DOWNLOAD_MB));
        }
        opened.rounds.push(one);
        downloaded.rounds.push(other);
    }
    opened.report(report, None, Some(0.35));
    downloaded.report(report, None, Some(0.5));
    for (world, ..) in clusters {
        world.stop().await;
    }
    Ok(())
}

/// The milliseconds of CPU time per task of a job: of Starling's processes, and of the task's own.
async fn per_task(world: &World, request: &JobRequest) -> Result<(f64, f64), BenchError> {
    let runners = Vec::from_iter(world.members().iter().filter_map(|it| it.runner()));
    let children = || {
        let parents = runners.iter().copied().flat_map(with_spawners);
        parents.filter_map(children_cpu).sum::<f64>()
    };
    // An idle spawner would exit during the job, and take its CPU time with it.
    finish(world, &job(WARM_UP_TASKS, [NO_OP])).await?;
    let before = children();
    let own = cpu_of(world, finish(world, request)).await?;
    let count = f64::from(request.count);
    Ok((1e3 * own / count, 1e3 * (children() - before) / count))
}

async fn tasks(report: &mut Report, scale: &Scale, programs: &[&Path]) -> Result<(), BenchError> {
    let plain = job(scale.rate_tasks / 2, [NO_OP]);
    let mut limited = job(scale.rate_tasks / 5, [NO_OP]);
    limited.memory = Some("64MiB".into());
    let mut worlds = Vec::new();
    for program in programs {
        let world = World::with_flags(program, 4, &["--task-user=nobody"]).await?;
        finish(&world, &job(scale.rate_tasks / 10, [NO_OP])).await?;
        worlds.push(world);
    }
    let mut whole = Row::new("no-op task as another user, with its own process", 4, "ms");
    let mut limits = Row::new(
        "process of a task with limits, relative to one without",
        4,
        "x",
    );
    for _ in 0..scale.rate_rounds {
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for world in &worlds {
            let (own, task) = per_task(world, &plain).await?;
            one.push(own + task);
            other.push(per_task(world, &limited).await?.1 / task);
        }
        whole.rounds.push(one);
        limits.rounds.push(other);
    }
    whole.report(report, None, Some(0.75));
    limits.report(report, Some(3.0), None);
    for world in worlds {
        world.stop().await;
    }
    Ok(())
}

/// For each cluster during the same time: its percentage of a core, its wakeups per second, and its last usage.
async fn watch(worlds: &[World], time: Duration) -> Vec<(f64, f64, Usage)> {
    let read = |world: &World| {
        (
            world.usage(),
            world.pids().into_iter().filter_map(switches).sum::<f64>(),
        )
    };
    tokio::time::sleep(QUIET_TIME).await;
    let (first, began) = (Vec::from_iter(worlds.iter().map(read)), Instant::now());
    tokio::time::sleep(time).await;
    let seconds = began.elapsed().as_secs_f64();
    let both = first.into_iter().zip(worlds.iter().map(read));
    both.map(|(a, b)| {
        (
            100.0 * (b.0.cpu - a.0.cpu) / seconds,
            (b.1 - a.1) / seconds,
            b.0,
        )
    })
    .collect()
}

async fn idle(report: &mut Report, scale: &Scale, programs: &[&Path]) -> Result<(), BenchError> {
    let mut worlds = Vec::new();
    for program in programs {
        worlds.push(World::start(program, 1).await?);
    }
    let mut add = |what, unit, values: Vec<f64>, aim, relative| {
        let rounds = vec![values];
        Row {
            what,
            nodes: 1,
            unit,
            rounds,
        }
        .report(report, aim, relative);
    };
    let empty = watch(&worlds, scale.window).await;
    add(
        "empty node, wakeups",
        "/s",
        empty.iter().map(|it| it.1).collect(),
        Some(10.0),
        None,
    );
    add(
        "empty node, resident memory",
        "MB",
        empty.iter().map(|it| it.2.rss / 1e6).collect(),
        None,
        None,
    );
    for client in worlds.iter().map(|world| world.client(0)) {
        for number in 0..IDLE_SERVICES {
            let mut service = job(1, ["sleep", "100000"]);
            (service.name, service.restart) =
                (Some(format!("idle-{number}")), Some(RestartPolicy::Always));
            (service.cpu, service.grace) = (Some("0.01".into()), Some("1s".into()));
            service.health = Some(HealthRequest {
                test: vec!["CMD".to_owned(), NO_OP.to_owned()],
                interval: Some("10s".into()),
                ..HealthRequest::default()
            });
            client.submit(&service).await?;
        }
        let running = retry(async || {
            let jobs = client.jobs().await.map_err(io::Error::other)?.items;
            let is_all = jobs.iter().all(|job| job.running == 1);
            is_all
                .then_some(())
                .ok_or_else(|| io::Error::other("some do not run"))
        });
        running
            .await
            .map_err(BenchError::io("cannot start the services"))?;
    }
    let checks = |world: &World| {
        world.members()[0]
            .pid()
            .and_then(children_cpu)
            .unwrap_or(0.0)
    };
    let (before, began) = (Vec::from_iter(worlds.iter().map(checks)), Instant::now());
    let busy = watch(&worlds, scale.window).await;
    let checks = worlds
        .iter()
        .zip(before)
        .map(|(it, before)| 100.0 * (checks(it) - before) / began.elapsed().as_secs_f64());
    let shares = busy.iter().zip(checks).map(|(it, checks)| it.0 + checks);
    add(
        "50 idle services and their health checks, of one core",
        "%",
        shares.collect(),
        None,
        Some(0.4),
    );
    for world in worlds {
        world.stop().await;
    }
    Ok(())
}
