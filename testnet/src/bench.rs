//! Benchmarks. `bench` measures real daemons on this machine from the outside, against baselines without Starling.
//! `bench placement`, `bench sharing` and `bench targets` measure scheduling in virtual time. Results are in
//! docs/internals/measured.md.

mod best_effort;
pub(crate) mod classes;
mod colocate;
mod costs;
pub(crate) mod error;
pub(crate) mod host;
mod hq;
mod idle;
mod ingress;
mod interference;
mod large;
mod latency;
mod loaded;
pub(crate) mod placement;
mod procs;
mod rate;
mod real;
mod recovery;
mod report;
mod sharing;
pub(crate) mod stamp;
mod stats;
pub(crate) mod targets;
mod transfer;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::ValueEnum;
use tokio::signal::unix::{SignalKind, signal};

use self::error::BenchError;
use self::report::Report;
pub(crate) use self::world::find_exe;

/// Selects the benchmarks to run and their sample sizes.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Option<Suite>,
    /// Benchmarks to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Also write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Take fewer samples: about one minute in total, with less precise results
    #[arg(long)]
    quick: bool,
    /// For `beliefs`: measure only programs whose name contains TEXT
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    only: String,
    /// Path to the `starling` executable [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<PathBuf>,
    /// For `costs`: the `starling` executable of an earlier version to compare with
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
}

/// Benchmarks with their own options.
#[derive(clap::Subcommand)]
enum Suite {
    /// Compare the production engine with baseline policies on the same cases, in virtual time
    Placement(placement::Args),
    /// Run only the learning benchmark: placement from a cold start, compared with an oracle
    Learning(placement::Args),
    /// Compare fair shares, quotas, preemption and gangs with central schedulers, in virtual time
    Sharing(sharing::Args),
    /// Compare performance targets and right-sizing with static sizes, autoscalers and an oracle
    Targets(targets::Args),
    /// Run unmodified programs on real daemons, with learning and with placement by load
    Real(real::Args),
    /// Fill machines with batch work beside services with latency targets, with the guard and with its rivals
    Colocate(colocate::Args),
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Latency from submit to running
    Latency,
    /// No-op tasks per second, compared with a bare spawn loop and, if installed, HyperQueue
    Rate,
    /// CPU per HTTP request of the ingress, compared with nginx and, if installed, Traefik and Caddy
    Ingress,
    /// Bulk transfer by service name between two nodes, compared with direct TCP
    Transfer,
    /// CPU time of a connection, a download, a task and an idle node, compared with `--baseline`
    Costs,
    /// Memory, CPU and gossip traffic of idle clusters of 1, 5 and 20 nodes
    Idle,
    /// Gossip traffic of a busy cluster of 20 nodes
    Busy,
    /// A cluster of 100 daemons starts a service and loses five of its hosts
    Large,
    /// Time from killing a host or an owner until its tasks run elsewhere
    Recovery,
    /// Recovery time after a network partition; requires root and iproute2
    Cut,
    /// Outage that a client sees after a power cut, without and with a volume; requires root and iproute2
    Outage,
    /// Nodes falsely marked dead while all cores are saturated
    Loaded,
    /// Accuracy of run time and slowdown estimates; requires two cores, taskset and xz
    Beliefs,
    /// Placement by estimates versus by load when one machine is faster; requires cgroups
    Speeds,
    /// Placement by estimates versus by load when tasks interfere, and enforcement of slowdown limits
    Apart,
    /// Latency of a service beside batch and best-effort busy loops; requires root and nginx
    BestEffort,
}

/// Sample sizes and durations.
pub(crate) struct Scale {
    exe: PathBuf,
    baseline: Option<PathBuf>,
    latency_samples: usize,
    rate_tasks: u32,
    rate_rounds: usize,
    floor_spawns: u32,
    idle_clusters: &'static [usize],
    large_cluster: usize,
    settle: Duration,
    window: Duration,
    recovery_clusters: &'static [usize],
    kills: usize,
    partitions: usize,
    loaded: Duration,
    drifts: bool,
    trials: usize,
    only: String,
}

impl Scale {
    const fn thorough(exe: PathBuf) -> Self {
        Self {
            exe,
            baseline: None,
            latency_samples: 1000,
            rate_tasks: 5000,
            rate_rounds: 5,
            floor_spawns: 2000,
            idle_clusters: &[1, 5, 20],
            large_cluster: 100,
            settle: Duration::from_secs(10),
            window: Duration::from_secs(30),
            recovery_clusters: &[3, 5, 20],
            kills: 20,
            partitions: 20,
            loaded: Duration::from_secs(600),
            drifts: true,
            trials: 10,
            only: String::new(),
        }
    }

    const fn quick(exe: PathBuf) -> Self {
        Self {
            exe,
            baseline: None,
            latency_samples: 200,
            rate_tasks: 2000,
            rate_rounds: 1,
            floor_spawns: 1000,
            idle_clusters: &[1, 5],
            large_cluster: 20,
            settle: Duration::from_secs(2),
            window: Duration::from_secs(5),
            recovery_clusters: &[3],
            kills: 3,
            partitions: 2,
            loaded: Duration::from_secs(10),
            drifts: false,
            trials: 3,
            only: String::new(),
        }
    }
}

/// Runs the benchmark and prints the results.
pub(crate) fn main(args: Args) -> ExitCode {
    match args.what {
        Some(Suite::Placement(args)) => return placement::main(&args),
        Some(Suite::Learning(args)) => return placement::learn(args),
        Some(Suite::Sharing(args)) => return sharing::main(&args),
        Some(Suite::Targets(args)) => return targets::main(&args),
        Some(Suite::Real(args)) => return run_until_interrupted("bench", real::run(&args)),
        Some(Suite::Colocate(args)) => return run_until_interrupted("bench", colocate::run(&args)),
        None => {}
    }
    run_until_interrupted("bench", async {
        measure(args).await?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Runs `work`, which starts daemons, until it finishes or a signal arrives. `name` prefixes error messages.
pub(crate) fn run_until_interrupted(
    name: &str,
    work: impl Future<Output = Result<ExitCode, BenchError>>,
) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("{name}: cannot start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(until_interrupted(name, work));
    // A baseline spawn loop that is still running must not delay the exit.
    runtime.shutdown_timeout(Duration::from_millis(100));
    code
}

/// On every exit path, dropping `work` kills the daemons and removes their directories.
async fn until_interrupted(
    name: &str,
    work: impl Future<Output = Result<ExitCode, BenchError>>,
) -> ExitCode {
    let interrupted = async {
        let mut terminate = signal(SignalKind::terminate()).ok()?;
        let mut interrupt = signal(SignalKind::interrupt()).ok()?;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        Some(())
    };
    let stopped = async {
        if interrupted.await.is_none() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = stopped => {
            eprintln!("{name}: interrupted; cleaning up");
            ExitCode::from(130)
        }
        result = work => result.unwrap_or_else(|error| {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        })
    }
}

async fn measure(args: Args) -> Result<(), BenchError> {
    let exe = find_exe(args.exe)?;
    let mut scale = if args.quick {
        Scale::quick(exe)
    } else {
        Scale::thorough(exe)
    };
    (scale.only, scale.baseline) = (args.only, args.baseline);
    let mut report = Report::new(args.quick);
    if let Some(path) = &args.json {
        // Fail now rather than after the run if the file is not writable.
        std::fs::write(path, "").map_err(BenchError::io("cannot write the JSON file"))?;
    }
    // A failed part does not prevent the others from running.
    let mut failed = false;
    for part in Part::value_variants() {
        if args.parts.is_empty() || args.parts.contains(part) {
            let name = part.to_possible_value();
            eprintln!("{}", name.as_ref().map_or("", |name| name.get_name()));
            if let Err(error) = one(*part, &mut report, &scale).await {
                let name = name.as_ref().map_or("", |name| name.get_name());
                report.skip(format!("{name}: FAILED: {error}"));
                failed = true;
            }
        }
    }
    print!("{}", report.table());
    if let Some(path) = &args.json {
        let json = report.json().map_err(std::io::Error::other);
        json.and_then(|json| std::fs::write(path, json))
            .map_err(BenchError::io("cannot write the JSON file"))?;
    }
    if failed {
        return Err(BenchError::Wrong(
            "some benchmarks failed; see the lines marked FAILED".to_owned(),
        ));
    }
    Ok(())
}

async fn one(part: Part, report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    match part {
        Part::Latency => {
            for nodes in [1, 4] {
                latency::run(report, scale, nodes).await?;
            }
        }
        Part::Rate => {
            for nodes in [1, 4] {
                rate::run(report, scale, nodes, false).await?;
            }
            if rustix::process::geteuid().is_root() {
                rate::run(report, scale, 4, true).await?;
            }
        }
        Part::Ingress => ingress::run(report, scale).await?,
        Part::Transfer => transfer::run(report, scale).await?,
        Part::Costs => costs::run(report, scale).await?,
        Part::Idle => {
            for nodes in scale.idle_clusters {
                idle::idle(report, scale, *nodes).await?;
            }
        }
        Part::Busy => idle::busy(report, scale, 20).await?,
        Part::Large => large::run(report, scale).await?,
        Part::Recovery => recovery::kills(report, scale).await?,
        Part::Cut => recovery::partitions(report, scale).await?,
        Part::Outage => recovery::outages(report, scale).await?,
        Part::Loaded => loaded::run(report, scale).await?,
        Part::Beliefs => classes::run(report, scale).await?,
        Part::Speeds => interference::speeds(report, scale).await?,
        Part::BestEffort => best_effort::run(report, scale).await?,
        Part::Apart => interference::run(report, scale).await?,
    }
    Ok(())
}
