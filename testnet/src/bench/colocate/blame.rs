//! Whether the guard names the neighbour that slows a database, and no other.

use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tokio::time::Instant;

use super::clients::{Client, SERVERS, Server};
use super::live::{PROGRAMS, request_cost};
use super::{BenchError, Bound, STARLING, Table, Unit};
use crate::bench::real::lab::{Lab, Setup, merged, on, pause};

const TRIALS: u32 = 10;
/// The part of the core that the database uses.
const LOAD: f64 = 0.25;
/// The seconds for which the innocent neighbours run alone, and the most for which the noisy one runs.
const CALM: u64 = 12;
const NOISY: u64 = 40;
/// Each resource, and a program that takes it from the database.
const CULPRITS: [(&str, &str); 2] = [
    (
        "cpu",
        "for i in 1 2 3 4; do while :; do xz -c sample >/dev/null; done & done; wait",
    ),
    (
        "disk",
        "trap 'rm -f big.*' TERM; for i in 1 2 3 4; do while :; do dd if=/dev/zero of=big.$i bs=64M count=8 oflag=direct 2>/dev/null; done & done; wait",
    ),
];
/// Neighbours that are idle, or compute or write a little.
const INNOCENT: [&str; 4] = [
    "exec sleep infinity",
    "while sleep 1; do cksum sample >/dev/null; done",
    "while sleep 0.5; do head -c 100000 sample | xz >/dev/null; done",
    "while sleep 1; do dd if=/dev/zero of=small bs=512k count=1 conv=fsync 2>/dev/null; done",
];

/// Runs one noisy neighbour beside the innocent ones, each as a new class. Returns whether it was named, and the number
/// of other classes that were.
async fn trial(
    lab: &Lab,
    db: &Client,
    name: &str,
    script: &str,
) -> Result<(bool, usize), BenchError> {
    let quiet = format!("quiet-{name}-");
    let mut jobs = Vec::new();
    for (at, script) in INNOCENT.iter().enumerate() {
        jobs.push(
            lab.submit(&format!("{quiet}{at}"), script, &on(SERVERS))
                .await?,
        );
    }
    pause(CALM).await;
    let keys = merged(on(SERVERS), &json!({ "grace": "1s" }));
    jobs.push(lab.submit(name, script, &keys).await?);
    let mut named = Vec::new();
    for _ in 0..NOISY {
        pause(1).await;
        named = lab.client().job_performance(&db.job).await?.slowed_by;
        if named.iter().any(|it| it.class == name) {
            break;
        }
    }
    for job in jobs {
        lab.cluster.end(&job).await?;
    }
    let innocent = named.iter().filter(|it| it.class.starts_with(&quiet));
    Ok((named.iter().any(|it| it.class == name), innocent.count()))
}

async fn measure(lab: &Lab, is_verbose: bool) -> Result<Table, BenchError> {
    let db = Server::Postgres.start(lab).await?;
    let rate = LOAD / request_cost(&db).await?;
    let seconds = 2 * (CALM + NOISY) * u64::from(TRIALS) * CULPRITS.len() as u64;
    let load = Arc::clone(&db).send(Instant::now(), vec![rate; seconds as usize], 1);
    let trials = async {
        let mut table = Table::new(&[
            ("named, of 10", Unit::Count),
            ("innocent named, of 40", Unit::Count),
        ]);
        for (resource, script) in CULPRITS {
            let (mut named, mut blamed) = (0, 0);
            for number in 0..TRIALS {
                let result = trial(lab, &db, &format!("{resource}{number}"), script).await?;
                if is_verbose {
                    eprintln!(
                        "    {resource} {number}: named {}, innocent {}",
                        result.0, result.1
                    );
                }
                named += u32::from(result.0);
                blamed += result.1;
            }
            table.add(resource, STARLING, &[named.into(), blamed as f64]);
            table.aim(&[resource], 0, Bound::AtLeast(9.0));
            table.aim(&[resource], 1, Bound::AtMost(1.0));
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
    let lab = Lab::start(exe, setup, 1).await?;
    let table = Box::pin(measure(&lab, is_verbose)).await;
    lab.stop().await;
    table
}
