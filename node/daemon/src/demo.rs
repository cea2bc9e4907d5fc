//! `starling demo`: a cluster of real daemons on this machine hashes files and loses a node halfway. Every result is
//! checked against a direct computation. Then a service holds a latency target.

mod digest;
mod server;
mod show;
mod target;
mod watch;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use starling_api::text::report;
use starling_api::{Client, EventQuery, JobRequest, JobSummary};
use starling_cli::CliError;
use starling_fleet::fleet::Fleet;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::DemoArgs;
use digest::Plan;
pub(crate) use digest::digest_task;
pub(crate) use server::serve;
use watch::Watch;

/// The node that accepts the jobs. It is never killed.
const SUBMITTER: usize = 0;
/// Maximum duration of the demo's jobs.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the repeatedly killed node stays up, and then down.
const KILL_INTERVAL: Duration = Duration::from_secs(8);

fn failed(error: &dyn std::error::Error) -> CliError {
    CliError::Other(report(error))
}

pub(crate) fn demo(args: DemoArgs) -> Result<ExitCode, CliError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| CliError::Other(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        // All of the demo's files are in this directory, which is removed at the end.
        let root = tempfile::Builder::new()
            .prefix("starling-demo-")
            .tempdir()
            .map_err(|error| {
                CliError::Other(format!("cannot create a temporary directory: {error}"))
            })?;
        let interrupted = async {
            match (
                signal(SignalKind::interrupt()),
                signal(SignalKind::terminate()),
            ) {
                (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                },
                _ => std::future::pending().await,
            }
        };
        tokio::pin!(interrupted);
        let exe = std::env::current_exe().map_err(|error| {
            CliError::Other(format!("cannot find the path of this program: {error}"))
        })?;
        let plan = Plan::make(&args, root.path()).map_err(CliError::Other)?;
        show::heading(&plan, &args);
        let ingress = target::ingress_address()?;
        let started = Instant::now();
        let mut fleet = tokio::select! {
            fleet = start(&exe, root.path(), args.nodes as usize, ingress) => fleet?,
            () = &mut interrupted => return Ok(ExitCode::from(130)),
        };
        show::line(&format!(
            "{} daemons formed a cluster in {:.1} s",
            args.nodes,
            started.elapsed().as_secs_f64()
        ));
        if let Ok(page) = fleet.members[SUBMITTER].client.page().await {
            show::line(&format!("web UI: {}", page.url()));
        }
        let both = async {
            let right = work(&mut fleet, &plan).await?;
            restart_killed(&mut fleet).await?;
            target::hold(&mut fleet, &exe, ingress, args.load).await?;
            Ok::<_, CliError>(right)
        };
        let right = tokio::select! {
            right = both => right,
            () = &mut interrupted => {
                show::line("interrupted; stopping the daemons");
                fleet.stop().await;
                return Ok(ExitCode::from(130));
            }
        };
        if let (Ok(_), false) = (&right, args.exit) {
            show::try_it(&fleet, &exe);
            tokio::select! {
                lost = kill_repeatedly(&mut fleet) => lost?,
                () = target::vary_load(ingress) => {}
                () = &mut interrupted => {}
            }
            show::line("stopping the daemons");
        }
        fleet.stop().await;
        Ok(if right? {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    })
}

/// Starts the daemons. The submitter runs an ingress at this address.
async fn start(
    exe: &Path,
    root: &Path,
    nodes: usize,
    ingress: SocketAddr,
) -> Result<Fleet, CliError> {
    // The demo starts no virtual machines, and probing for QEMU can take each daemon seconds.
    let common = "--no-vms";
    let http = format!("--ingress-http={ingress}");
    let flags = [
        common,
        "--ingress",
        &http,
        "--ingress-https=127.0.0.1:0",
        "--acme=off",
    ];
    let mut fleet = Fleet::start(exe, root, 1, &flags).await?;
    fleet.set_flags(&[common]);
    for _ in 1..nodes {
        fleet.add().await?;
    }
    fleet.formed(nodes).await?;
    Ok(fleet)
}

/// Restarts the node that was killed.
async fn restart_killed(fleet: &mut Fleet) -> Result<(), CliError> {
    if let Some(killed) = fleet.members.iter().position(|it| it.pid().is_none()) {
        fleet.boot(killed).await?;
    }
    Ok(fleet.formed(fleet.members.len()).await?)
}

/// Submits the jobs, kills a node while they run, and verifies the results.
async fn work(fleet: &mut Fleet, plan: &Plan) -> Result<bool, CliError> {
    let client = fleet.members[SUBMITTER].client.clone();
    let api = |error: starling_api::ClientError| failed(&error);
    let events = client
        .events(&EventQuery {
            follow: true,
            new_only: true,
            ..EventQuery::default()
        })
        .await
        .map_err(api)?;
    let mut jobs = Vec::new();
    for request in jobs_to_submit(plan, &fleet.members[SUBMITTER].dir) {
        let submitted = client.submit(&request).await.map_err(api)?;
        let name = request.name.unwrap_or_default();
        show::line(&format!(
            "job {} ({name}): {} tasks",
            submitted.job, submitted.tasks
        ));
        jobs.push(submitted.job);
    }
    let mut watch = Watch::new(events, jobs.clone());
    let bar = show::bar(plan.total_tasks());
    // After a third of the tasks, many are still running.
    let middle = plan.total_tasks() / 3;
    watch
        .until(WORK_TIMEOUT, &bar, |watch| watch.ended() >= middle)
        .await
        .map_err(CliError::Other)?;
    let victim = busiest(fleet, &client).await?;
    let name = fleet.members[victim].name.clone();
    let killed = watch.kill(&name);
    fleet.kill(victim, false);
    bar.suspend(|| {
        show::line(&format!(
            "killing {name} with SIGKILL: its daemon, its runner and all its tasks"
        ));
    });
    watch
        // The victim may have had no task left, so that the jobs finish before its death is detected.
        .until(WORK_TIMEOUT, &bar, |watch| {
            watch.all_finished() && watch.noticed.is_some()
        })
        .await
        .map_err(CliError::Other)?;
    bar.finish_and_clear();
    let mut details = Vec::new();
    for job in &jobs {
        details.push(client.job(job).await.map_err(api)?);
    }
    let verified = plan.verify().map_err(CliError::Other)?;
    let summaries: Vec<&JobSummary> = details.iter().map(|detail| &detail.summary).collect();
    let good = summaries.iter().all(|job| job.succeeded == job.count);
    show::result(&details, &watch, fleet, &name, killed, &verified);
    Ok(good && verified.is_right())
}

/// Restarts and kills the same node in a loop, so that the web UI shows tasks being rescheduled.
async fn kill_repeatedly(fleet: &mut Fleet) -> Result<(), CliError> {
    let Some(victim) = fleet
        .members
        .iter()
        .position(|member| member.pid().is_none())
    else {
        std::future::pending::<()>().await;
        return Ok(());
    };
    let client = fleet.members[SUBMITTER].client.clone();
    let sleepers = JobRequest {
        name: Some("sleepers".to_owned()),
        count: digest::SLEEPERS,
        ..JobRequest::new(["sleep", "12"])
    };
    loop {
        fleet.boot(victim).await?;
        fleet.formed(fleet.members.len()).await?;
        let submitted = client.submit(&sleepers).await;
        submitted.map_err(|error| failed(&error))?;
        tokio::time::sleep(KILL_INTERVAL).await;
        fleet.kill(victim, false);
        tokio::time::sleep(KILL_INTERVAL).await;
    }
}

/// The node with the most tasks, other than the submitter.
async fn busiest(fleet: &Fleet, client: &Client) -> Result<usize, CliError> {
    let nodes = client.nodes().await.map_err(|error| failed(&error))?;
    let running = |name: &str| {
        nodes
            .items
            .iter()
            .find(|node| node.name == name)
            .map_or(0, |node| node.running)
    };
    (0..fleet.members.len())
        .filter(|at| *at != SUBMITTER)
        .max_by_key(|at| running(&fleet.members[*at].name))
        .ok_or_else(|| CliError::Other("there is no second daemon to kill".to_owned()))
}

fn jobs_to_submit(plan: &Plan, marks: &Path) -> Vec<JobRequest> {
    let digests = JobRequest {
        name: Some("digest".to_owned()),
        count: plan.tasks(),
        ..JobRequest::new(plan.command())
    };
    let sleepers = JobRequest {
        name: Some("sleepers".to_owned()),
        count: digest::SLEEPERS,
        ..JobRequest::new(["sleep", "2"])
    };
    // Each task fails on its first attempt and succeeds on its second.
    let marks: PathBuf = marks.join("tried");
    let script = format!(
        "mkdir -p '{0}'; if mkdir '{0}'/$STARLING_INDEX 2>/dev/null; then exit 7; fi",
        marks.display()
    );
    let flaky = JobRequest {
        name: Some("fails-once".to_owned()),
        count: digest::FLAKY,
        restart: Some(starling_api::RestartPolicy::OnFailure),
        ..JobRequest::new(["sh", "-c", &script])
    };
    vec![sleepers, digests, flaky]
}
