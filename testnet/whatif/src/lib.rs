//! Answers what-if questions about a [snapshot](starling_api::whatif::Snapshot) of a real cluster.
//!
//! ```text
//!   Snapshot ─ cluster: validate ─ boot: stored rows ─ trial: engines in virtual time ─ outcome, diagnose
//! ```
//!
//! Each simulated node boots from the rows that the real one has stored, with its tasks running, as after a restart of
//! the daemon. The engines then decide everything with their default timeouts. `diagnose` only explains their result.
//! [`Replay`] boots a cluster in the same way, for the faults of a scenario.
//!
//! An internal package of `starling-testnet`, without a stable API.

mod apply;
mod boot;
mod cluster;
mod diagnose;
mod needs;
mod outcome;
mod replay;
mod trial;
mod waits;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use starling_api::whatif::{
    Cause, Experiment, FileChanges, PredictedOutcome, Prediction, Question, Weakness,
};
use starling_engine::Config;
use starling_sorted::Order as _;

use crate::cluster::{Cluster, Job};
pub use crate::replay::Replay;
use crate::trial::{Fault, FaultKind, Trial};

/// Number of runs of the event in question. Their timers have different phases. Each loss of a survey has one run.
const RUNS: u64 = 5;

/// The snapshot or the question is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("the snapshot has format {0}, which this version cannot read; upgrade Starling")]
    Format(u32),
    #[error("invalid snapshot: {0}; take a new one with `starling snapshot`")]
    Snapshot(String),
    #[error("there is no {kind} `{name}`; the cluster has {known}")]
    Unknown {
        kind: &'static str,
        name: String,
        known: String,
    },
    #[error("job {job} would be refused: {reason}")]
    Refused { job: String, reason: String },
}

/// One event to simulate.
enum Event {
    /// The nodes that are added, or the file that is applied.
    Change(String),
    /// A fault, after that change if there is one.
    Fault(Fault),
}

/// Answers a question on `threads` threads. `progress` gets the numbers of finished and of all events.
pub fn predict(
    experiment: &Experiment,
    threads: usize,
    progress: &(dyn Fn(usize, usize) + Sync),
) -> Result<Prediction, Invalid> {
    let Experiment { snapshot, question } = experiment;
    let mut cluster = Cluster::read(snapshot)?;
    cluster.jobs.iter_mut().for_each(Job::shorten_waits);
    let unchanged = FileChanges::default();
    let (first, change) = match question {
        Question::Survey => (None, None),
        Question::Down { targets, killed } => {
            let kind = if *killed {
                FaultKind::Kill
            } else {
                FaultKind::PowerOff
            };
            (Some(Event::Fault(cluster.fault(targets, kind)?)), None)
        }
        Question::Cut { targets } => {
            let fault = cluster.fault(targets, FaultKind::Partition)?;
            (Some(Event::Fault(fault)), None)
        }
        Question::Add { like, count } => {
            let names = cluster.add_like(like, *count)?.join(", ");
            let verb = if *count == 1 { "joins" } else { "join" };
            (
                Some(Event::Change(format!("{names} {verb}"))),
                Some(&unchanged),
            )
        }
        Question::Apply(file) => (
            Some(Event::Change("the file is applied".into())),
            Some(file),
        ),
    };
    let is_survey = !matches!(first, Some(Event::Fault(_)));
    let losses = if is_survey {
        cluster.losses()
    } else {
        Vec::new()
    };
    let has_outcome = first.is_some();
    let faults = losses.iter().cloned().map(Event::Fault);
    let events: Vec<Event> = first.into_iter().chain(faults).collect();
    let results = in_parallel(&events, threads, progress, |event| {
        let is_loss = is_survey && matches!(event, Event::Fault(_));
        simulate(&cluster, change, event, if is_loss { 1 } else { RUNS })
    });
    let results = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    let (mut outcomes, warnings): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    let outcome = has_outcome.then(|| outcomes.remove(0));
    let silent = (!snapshot.silent.is_empty()).then(|| {
        let nodes = snapshot.silent.join(", ");
        format!(
            "the snapshot lacks the jobs of nodes that did not respond or need an upgrade: {nodes}"
        )
    });
    Ok(Prediction {
        taken_at_ms: snapshot.taken_at_ms,
        outcome,
        weaknesses: weaknesses(&losses, &outcomes),
        losses: outcomes,
        warnings: silent
            .into_iter()
            .chain(warnings.into_iter().flatten().take(1))
            .chain(ingress_advice(snapshot).filter(|_| *question == Question::Survey))
            .collect(),
    })
}

/// Advice if clients depend on one of several ingress nodes. A single ingress is a weakness instead.
fn ingress_advice(snapshot: &starling_api::whatif::Snapshot) -> Option<String> {
    use starling_wire::labels::{INGRESS, INGRESS_ADDRESS};

    let ingresses = Vec::from_iter(
        snapshot
            .nodes
            .iter()
            .filter(|it| it.labels.contains_key(INGRESS)),
    );
    let lists = ingresses
        .iter()
        .filter_map(|it| it.labels.get(INGRESS_ADDRESS));
    let addresses = Vec::from_iter(lists.flat_map(|it| it.split(',')));
    let cause = match addresses
        .iter()
        .find(|address| addresses.iter().filter(|it| it == address).count() == 1)
    {
        _ if ingresses.len() < 2 || snapshot.jobs.iter().all(|it| !it.published) => return None,
        Some(address) => format!("only one node can hold {address}"),
        None if addresses.is_empty() => "the ingress has no floating address".to_owned(),
        None => return None,
    };
    Some(format!(
        "{cause}, so clients that know one address depend on one node; set the same `ingress_address` on the ingress nodes"
    ))
}

/// The outcome of an event, and a warning if the simulated cluster did not stay like the snapshot.
fn simulate(
    cluster: &Cluster,
    change: Option<&FileChanges>,
    event: &Event,
    runs: u64,
) -> Result<(PredictedOutcome, Option<String>), Invalid> {
    let (mut outcomes, mut warning) = (Vec::new(), None);
    for seed in 0..runs {
        let mut trial = Trial::begin(cluster, boot::world(cluster, seed, Config::default()), seed);
        warning = warning.or_else(|| trial.drift());
        let changed = change.map(|file| trial.change(file)).transpose()?;
        outcomes.push(match event {
            Event::Fault(fault) => trial.inject(fault),
            Event::Change(text) => PredictedOutcome {
                event: text.clone(),
                ..changed.unwrap_or_default()
            },
        });
    }
    Ok((median(outcomes), warning))
}

/// The run with the median recovery time, among those in which the most services stay down.
fn median(mut runs: Vec<PredictedOutcome>) -> PredictedOutcome {
    let names = |run: &PredictedOutcome| -> BTreeSet<String> {
        run.down.iter().map(|it| it.job.clone()).collect()
    };
    let sets: Vec<_> = runs.iter().map(names).collect();
    let varies = |job: &&String| !sets.iter().all(|set| set.contains(*job));
    let uncertain: BTreeSet<String> = sets.iter().flatten().filter(varies).cloned().collect();
    let services = |run: &PredictedOutcome| run.down.iter().filter(|it| it.service).count();
    let worst = runs.iter().map(services).max();
    runs.retain(|run| Some(services(run)) == worst);
    runs.order_by_key(|run| run.recovery_ms);
    let middle = runs.len() / 2;
    PredictedOutcome {
        uncertain: uncertain.into_iter().collect(),
        ..runs.into_iter().nth(middle).unwrap_or_default()
    }
}

/// The services that a loss leaves without tasks or short of capacity, and the lost data, ingresses and relays. The
/// loss of a zone does not repeat those of its nodes.
fn weaknesses(losses: &[Fault], outcomes: &[PredictedOutcome]) -> Vec<Weakness> {
    let mut found: Vec<Weakness> = Vec::new();
    for (fault, outcome) in losses.iter().zip(outcomes) {
        let services = outcome.down.iter().filter(|it| it.service);
        let services = services.filter(|it| it.running == 0 || it.cause == Cause::Capacity);
        let services = services.map(|it| Weakness {
            loss: fault.name.clone(),
            cause: it.cause,
            subject: it.job.clone(),
            problem: match it.running {
                0 => format!("{} stays down: {}", it.job, it.reason),
                left => format!(
                    "{} keeps {left} of {} replicas: {}",
                    it.job, it.wanted, it.reason
                ),
            },
            remedy: it.remedy.clone(),
        });
        let is_new = |new: &Weakness| {
            let mut same = found
                .iter()
                .filter(|it| (it.cause, &it.subject) == (new.cause, &new.subject));
            !same.any(|it| outcome.lost.contains(&it.loss))
        };
        let new: Vec<_> = services
            .chain(outcome.problems.clone())
            .filter(is_new)
            .collect();
        found.extend(new);
    }
    found
}

/// Maps the items in order.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    progress: &(dyn Fn(usize, usize) + Sync),
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let worker = || {
        let mut results = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else {
                return results;
            };
            results.push((at, work(item)));
            progress(done.fetch_add(1, Ordering::Relaxed) + 1, items.len());
        }
    };
    progress(0, items.len());
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let count = threads.min(items.len()).max(1);
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(worker)).collect();
        let joined = workers.into_iter().map(|worker| worker.join());
        joined
            .flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    results.order_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
