//! Whether the guard names the neighbour that slows a database, and no other.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::clients::{Client, SERVERS, Server};
use super::cpu_group::CpuGroup;
use super::{BenchError, Bound, STARLING, Table, Unit, mean};
use crate::bench::real::lab::{Lab, Setup, merged, on, pause};

const PROGRAMS: &[&str] = &["taskset", "setpriv", "xz", "dd"];
const TRIALS: u32 = 10;
/// The `p95` target of the database, and the part of the core that its queries use when they do not overlap.
const TARGET: Duration = Duration::from_millis(100);
const LOAD: f64 = 0.25;
/// The requests from which their cost is estimated.
const CALIBRATION_REQUESTS: u32 = 400;
/// The seconds for which the innocent neighbours run alone, and the most for which the noisy one runs.
const CALM: u64 = 12;
const NOISY: u64 = 60;
const COMPRESSORS: &str = "for i in 1 2 3 4; do xz -1 </dev/urandom >/dev/null & done; wait";
/// With the weight of a batch task, the compressors would not slow the database. They join a group with this multiple
/// of its weight.
const COMPRESSORS_WEIGHT: u32 = 6;
const WRITERS: &str = "trap 'rm -f big.*' TERM; for i in 1 2 3 4; do while :; do \
    dd if=/dev/zero of=big.$i bs=64M count=8 oflag=direct 2>/dev/null; done & done; wait";
/// Neighbours that are idle, or compute or write a little.
const INNOCENT: [&str; 4] = [
    "exec sleep infinity",
    "while sleep 1; do cksum sample >/dev/null; done",
    "while sleep 0.5; do head -c 100000 sample | xz >/dev/null; done",
    "while sleep 1; do dd if=/dev/zero of=small bs=512k count=1 conv=fsync 2>/dev/null; done",
];

/// A program that takes a resource from the database.
struct Culprit {
    resource: &'static str,
    script: String,
}

/// The result of one trial.
#[derive(Debug)]
struct Verdict {
    /// The seconds after which the culprit was named.
    named_after: Option<u64>,
    /// The number of other classes that were named.
    innocent: usize,
}

/// The CPU seconds of one request to an idle server.
async fn request_cost(client: &Client) -> Result<f64, BenchError> {
    let before = client.server_cpu();
    for _ in 0..CALIBRATION_REQUESTS {
        if client.request(Instant::now()).await.is_infinite() {
            return Err(BenchError::Wrong(
                "a request to an idle server failed".to_owned(),
            ));
        }
    }
    Ok((client.server_cpu() - before) / f64::from(CALIBRATION_REQUESTS))
}

/// Runs a culprit beside the innocent neighbours, each as a new class.
async fn trial(
    lab: &Lab,
    db: &Client,
    culprit: &Culprit,
    number: u32,
) -> Result<Verdict, BenchError> {
    let name = format!("{}{number}", culprit.resource);
    let quiet = format!("quiet-{name}-");
    let mut jobs = Vec::new();
    for (at, script) in INNOCENT.iter().enumerate() {
        let name = format!("{quiet}{at}");
        jobs.push(lab.submit(&name, script, &on(SERVERS)).await?);
    }
    pause(CALM).await;
    let keys = merged(on(SERVERS), &json!({ "grace": "1s" }));
    jobs.push(lab.submit(&name, &culprit.script, &keys).await?);
    let mut verdict = Verdict {
        named_after: None,
        innocent: 0,
    };
    for second in 1..=NOISY {
        pause(1).await;
        let named = lab.client().job_performance(&db.job).await?.slowed_by;
        let innocent = named.iter().filter(|noisy| noisy.class.starts_with(&quiet));
        verdict.innocent = verdict.innocent.max(innocent.count());
        if named.iter().any(|noisy| noisy.class == name) {
            verdict.named_after = Some(second);
            break;
        }
    }
    for job in jobs {
        lab.cluster.end(&job).await?;
    }
    Ok(verdict)
}

async fn measure(lab: &Lab, culprits: &[Culprit], is_verbose: bool) -> Result<Table, BenchError> {
    let db = Server::Postgres.start(lab, TARGET).await?;
    let rate = LOAD / request_cost(&db).await?;
    let seconds = 2 * (CALM + NOISY) * u64::from(TRIALS) * culprits.len() as u64;
    let rates = std::iter::repeat_n(rate, seconds as usize);
    let load = Arc::clone(&db).send(Instant::now(), rates, 1);
    let trials = async {
        let mut table = Table::new(&[
            ("named, of 10", Unit::Count),
            ("innocent named, of 40", Unit::Count),
            ("mean time to name", Unit::Seconds),
        ]);
        for culprit in culprits {
            let (mut times, mut innocent) = (Vec::new(), 0);
            for number in 0..TRIALS {
                let verdict = trial(lab, &db, culprit, number).await?;
                if is_verbose {
                    eprintln!("    {} {number}: {verdict:?}", culprit.resource);
                }
                times.extend(verdict.named_after.map(|seconds| seconds as f64));
                innocent += verdict.innocent;
            }
            let values = [times.len() as f64, innocent as f64, mean(times)];
            table.add(culprit.resource, STARLING, &values);
            table.aim(&[culprit.resource], 0, Bound::AtLeast(9.0));
            table.aim(&[culprit.resource], 1, Bound::AtMost(1.0));
        }
        Ok(table)
    };
    tokio::select! {
        table = trials => table,
        _ = load => Err(BenchError::Wrong("the trials have outlasted their load".to_owned())),
    }
}

pub(super) async fn run(exe: &Path, is_verbose: bool) -> Result<Table, BenchError> {
    let setup = Setup {
        learns: true,
        has_guard: true,
        programs: PROGRAMS,
    };
    let group = CpuGroup::heavy(COMPRESSORS_WEIGHT)?;
    let culprits = [
        Culprit {
            resource: "cpu",
            script: group.around(COMPRESSORS),
        },
        Culprit {
            resource: "disk",
            script: WRITERS.to_owned(),
        },
    ];
    let lab = Lab::start(exe, setup, 1).await?;
    let table = Box::pin(measure(&lab, &culprits, is_verbose)).await;
    lab.stop().await;
    table
}
