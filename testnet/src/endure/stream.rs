//! Endurance test: runs a stream of jobs on five real daemons, of which four fail in turn (crash, partition, full disk,
//! read-only disk). Every acknowledged job must finish with its command's exit code, and no completion may be reported
//! twice.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_api::{Client, Event, EventKind, EventQuery, JobRequest};
use starling_fleet::disks::Disk;
use starling_fleet::fleet::Fleet;
use starling_fleet::network::TestNetwork;
use tokio::task::JoinSet;

use super::Args;
use super::verdict::{Completions, Job, Verdict};
use crate::bench::error::BenchError;
use crate::bench::find_exe;

/// Number of daemons. The first never fails and reports the results of all jobs.
const NODES: usize = 5;
/// Index of the node that suffers each fault.
const KILLED: usize = 1;
const PARTITIONED: usize = 2;
const FULL: usize = 3;
const READ_ONLY: usize = 4;
/// A submit request without a response by then counts as not acknowledged.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for jobs to finish after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(180);
/// Task duration in seconds. Tasks cycle through the exit codes in `CODES`.
const RUNS: &str = "0.3";
const CODES: [i32; 8] = [0, 0, 1, 0, 0, 3, 0, 42];

pub(super) async fn endure(args: &Args) -> Result<Verdict, BenchError> {
    let exe = find_exe(args.exe.clone())?;
    let network = TestNetwork::create(NODES)?;
    let root = tempfile::Builder::new()
        .prefix("starling-endure-")
        .tempdir()
        .map_err(BenchError::io("cannot create a temporary directory"))?;
    let exe = network
        .program(root.path(), &exe)
        .map_err(BenchError::io("cannot write the wrapper script"))?;
    // Drop order on every exit path: daemons, disks, network.
    let small = Disk::create(root.path(), &format!("node-{FULL}"))?;
    let mut worn = Disk::create(root.path(), &format!("node-{READ_ONLY}"))?;
    let flags = ["--no-containers", "--no-vms"];
    let mut fleet = Fleet::start(&exe, root.path(), NODES, &flags).await?;

    let clients: Vec<Client> = fleet.members.iter().map(|m| m.client.clone()).collect();
    let ends = Arc::new(Mutex::new(Completions::default()));
    let listening = tokio::spawn(listen(clients[0].clone(), Arc::clone(&ends)));
    let quarter = Duration::from_secs_f64(args.minutes * 60.0 / 4.0);
    let until = Instant::now() + quarter * 4;
    let stream = tokio::spawn(submit_all(clients.clone(), args.rate, until));

    let injected = inject_faults(&mut fleet, &network, &small, &mut worn, quarter).await;
    let jobs = match injected {
        Ok(()) => stream.await.unwrap_or_default(),
        Err(error) => {
            stream.abort();
            keep_logs(&fleet, args.logs.as_deref());
            return Err(error);
        }
    };
    eprintln!(
        "  {} jobs acknowledged; waiting for them to finish",
        jobs.len()
    );
    let verdict = Verdict::find(&clients[0], jobs, DRAIN_TIMEOUT).await;
    // The last events may still be in flight.
    tokio::time::sleep(Duration::from_secs(2)).await;
    listening.abort();
    keep_logs(&fleet, args.logs.as_deref());
    let verdict = verdict?.with(&ends.lock());
    fleet.stop().await;
    Ok(verdict)
}

/// Injects the faults one after another. Each lasts a third of its quarter and is then repaired.
async fn inject_faults(
    fleet: &mut Fleet,
    network: &TestNetwork,
    small: &Disk,
    worn: &mut Disk,
    quarter: Duration,
) -> Result<(), BenchError> {
    let (before, during) = (quarter / 6, quarter / 3);
    let after = quarter - before - during;

    tokio::time::sleep(before).await;
    eprintln!("  killing node-{KILLED} and its tasks");
    fleet.kill(KILLED, false);
    tokio::time::sleep(during).await;
    fleet.boot(KILLED).await?;
    tokio::time::sleep(after).await;

    tokio::time::sleep(before).await;
    eprintln!("  partitioning node-{PARTITIONED}");
    network.disconnect(PARTITIONED)?;
    tokio::time::sleep(during).await;
    network.reconnect(PARTITIONED)?;
    tokio::time::sleep(after).await;

    tokio::time::sleep(before).await;
    eprintln!("  filling the disk of node-{FULL}");
    small
        .fill()
        .map_err(BenchError::io("cannot fill the disk"))?;
    tokio::time::sleep(during).await;
    small
        .free()
        .map_err(BenchError::io("cannot free space on the disk"))?;
    tokio::time::sleep(after).await;

    tokio::time::sleep(before).await;
    eprintln!("  making the disk of node-{READ_ONLY} read-only");
    worn.wear_out()
        .map_err(BenchError::io("cannot make the disk read-only"))?;
    tokio::time::sleep(during).await;
    // Simulates an operator who shuts the node down and repairs the disk.
    fleet.kill(READ_ONLY, false);
    worn.recover().await?;
    fleet.boot(READ_ONLY).await?;
    tokio::time::sleep(after).await;
    Ok(())
}

/// Submits jobs to all daemons in turn, and returns those that were acknowledged.
async fn submit_all(clients: Vec<Client>, rate: u32, until: Instant) -> Vec<Job> {
    let mut tick = tokio::time::interval(Duration::from_secs(1) / rate);
    let mut in_flight = JoinSet::new();
    let (mut jobs, mut refused) = (Vec::new(), 0);
    for (client, code) in clients.iter().cycle().zip(CODES.iter().cycle()) {
        tick.tick().await;
        if Instant::now() >= until {
            break;
        }
        let (client, code) = (client.clone(), *code);
        in_flight.spawn(async move {
            let text = format!("sleep {RUNS}; exit {code}");
            let request = JobRequest::new(["sh", "-c", &text]);
            let answer = tokio::time::timeout(SUBMIT_TIMEOUT, client.submit(&request)).await;
            answer.ok()?.ok().map(|taken| Job {
                id: taken.job,
                code,
            })
        });
        while let Some(done) = in_flight.try_join_next() {
            count(done.ok().flatten(), &mut jobs, &mut refused);
        }
    }
    while let Some(done) = in_flight.join_next().await {
        count(done.ok().flatten(), &mut jobs, &mut refused);
    }
    eprintln!("  {refused} submit requests failed or timed out and are not counted");
    jobs
}

fn count(job: Option<Job>, jobs: &mut Vec<Job>, refused: &mut u32) {
    match job {
        Some(job) => jobs.push(job),
        None => *refused += 1,
    }
}

/// Records completion events.
async fn listen(client: Client, ends: Arc<Mutex<Completions>>) {
    let query = EventQuery {
        follow: true,
        job: None,
        kinds: vec![
            EventKind::JobFinished,
            EventKind::TaskEnded,
            EventKind::Missed,
        ],
        new_only: true,
    };
    let note = |event: &Event| {
        ends.lock().note(event);
    };
    let Ok(mut events) = client.events(&query).await else {
        return;
    };
    while let Some(Ok(event)) = events.next().await {
        note(&event);
    }
    ends.lock().cut_short = true;
}

fn keep_logs(fleet: &Fleet, dir: Option<&Path>) {
    let Some(dir) = dir else { return };
    for member in &fleet.members {
        let to = dir.join(format!("{}.log", member.name));
        let kept = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&to, member.log()));
        if let Err(error) = kept {
            eprintln!("  {}: {error}", to.display());
        }
    }
}
