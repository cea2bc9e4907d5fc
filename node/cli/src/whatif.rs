//! `starling snapshot` and `starling whatif`.

mod incident;
mod render;

use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::text::qualified;
use starling_api::whatif::{Experiment, FileChanges, Prediction, Question, Snapshot, SnapshotJob};
use starling_api::{Client, ClientError, EventQuery, JobRequest, PlanAction};
use starling_deploy::plan::{Plan, UpdateStrategy};
use starling_deploy::simulator::{self, SimulatorError};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_request::{amount, scheduling_request, spec_from_request};
use starling_sorted::{Order as _, SortedSet};

use crate::apply::{FileArgs, deployer};
use crate::connect::Connect;
use crate::error::CliError;
use crate::images;
use crate::output::{self, Style};
use crate::signals::{INTERRUPTED, Stop};

/// Exit code when there are single points of failure.
const WEAKNESSES: u8 = 4;
/// Maximum size of a snapshot file, in bytes.
const MAX_SNAPSHOT: u64 = 256 << 20;
/// Maximum number of events from which `--since` builds a scenario.
const MAX_EVENTS: usize = 500_000;
/// Progress is shown after this time. Outside a terminal, it is also the minimum interval between two lines.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

/// Print the cluster's nodes, links, jobs and volumes as a scenario
///
/// The output is TOML, for `whatif --snapshot` and `starling-testnet sim`. It contains no commands, variables, files or secrets.
#[derive(Args, Debug)]
pub struct SnapshotArgs {
    /// Add the faults since this time, and begin before the first: 1h, 08:30 or 2026-12-20T08:30
    #[arg(long, value_name = "TIME", value_parser = crate::values::moment)]
    since: Option<u64>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Predict the effect of a failure or a change, without affecting the cluster
///
/// Runs the scheduler on a snapshot of the cluster in virtual time. Without a command, it tries the loss of each node
/// and each zone, lists the single points of failure, and exits with 4 if there are any.
#[derive(Args, Debug)]
#[command(mut_args = |arg| arg.global(true))]
pub struct WhatifArgs {
    #[command(subcommand)]
    command: Option<WhatifCommand>,
    /// Use this file from `starling snapshot` instead of the running cluster; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Subcommand, Debug)]
enum WhatifCommand {
    /// Predict a power failure of nodes, zones or sites
    Down {
        /// Nodes, zones or sites; `zone=NAME` and `site=NAME` resolve ambiguous names
        #[arg(required = true, value_name = "TARGET")]
        targets: Vec<String>,
        /// Kill the daemons and their tasks instead; the connections close, so other nodes notice sooner
        #[arg(long)]
        killed: bool,
    },
    /// Predict a network partition between nodes, zones or sites and the rest of the cluster
    Cut {
        /// Nodes, zones or sites; `zone=NAME` and `site=NAME` resolve ambiguous names
        #[arg(required = true, value_name = "TARGET")]
        targets: Vec<String>,
    },
    /// Predict the effect of additional nodes, and the single points of failure that remain
    Add {
        /// The node whose capacity, labels and links the new nodes have
        #[arg(long, value_name = "NODE")]
        like: String,
        /// Number of new nodes
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
        count: u32,
    },
    /// Predict the effect of `starling apply`, and the single points of failure afterwards
    Apply {
        #[command(flatten)]
        file: FileArgs,
    },
}

impl From<SimulatorError> for CliError {
    fn from(error: SimulatorError) -> Self {
        match error {
            SimulatorError::Invalid(text) => Self::Usage(text),
            other => Self::Other(other.to_string()),
        }
    }
}

pub(crate) async fn snapshot(args: SnapshotArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let snapshot = client.snapshot().await?;
    let silent = output::plain(&snapshot.silent.join(", "));
    if let Some(since_ms) = args.since {
        let history = history(&client, &snapshot, since_ms).await?;
        let scenario = incident::scenario(snapshot, &history);
        print(&scenario, args.json)?;
        for note in &scenario.incident.notes {
            output::note(&output::plain(note));
        }
    } else {
        print(&snapshot, args.json)?;
    }
    if !silent.is_empty() {
        output::note(&format!(
            "no response from {silent}; the jobs that they schedule are missing"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

fn print(value: &impl serde::Serialize, is_json: bool) -> Result<(), CliError> {
    if is_json {
        return Ok(output::json(value)?);
    }
    let text = toml::to_string(value)
        .map_err(|error| CliError::Other(format!("cannot write TOML: {error}; use --json")))?;
    Ok(output::bytes(text.as_bytes())?)
}

/// The partitions, and the events of the nodes and of the snapshot's jobs.
async fn history(
    client: &Client,
    snapshot: &Snapshot,
    since_ms: u64,
) -> Result<incident::History, CliError> {
    let query = EventQuery {
        kinds: incident::KINDS.to_vec(),
        ..EventQuery::default()
    };
    let jobs: SortedSet<&String> = snapshot.jobs.iter().map(|job| &job.id).collect();
    let (mut stream, mut events) = (client.events_since(&query, since_ms).await?, Vec::new());
    while let Some(event) = stream.next().await.transpose()? {
        if events.len() == MAX_EVENTS {
            let text = format!("there are more than {MAX_EVENTS} events; use a later --since");
            return Err(CliError::Usage(text));
        }
        if event.job.as_ref().is_none_or(|job| jobs.contains(job)) {
            events.push(event);
        }
    }
    events.order_by_key(|event| event.at_ms);
    Ok(incident::History {
        since_ms,
        partitions: client.partitions().await?.items,
        events,
    })
}

pub(crate) async fn whatif(args: WhatifArgs) -> Result<ExitCode, CliError> {
    let (snapshot, client) = match &args.snapshot {
        Some(path) => (read(path)?, None),
        None => {
            let client = args.connect.client()?;
            (client.snapshot().await?, Some(client))
        }
    };
    let question = match args.command {
        None => Question::Survey,
        Some(WhatifCommand::Down { targets, killed }) => Question::Down { targets, killed },
        Some(WhatifCommand::Cut { targets }) => Question::Cut { targets },
        Some(WhatifCommand::Add { like, count }) => Question::Add { like, count },
        Some(WhatifCommand::Apply { file }) => {
            Question::Apply(changes(&file, &snapshot, client.as_ref()).await?)
        }
    };
    let experiment = Experiment { snapshot, question };
    let Some(prediction) = predict(&experiment).await? else {
        return Ok(ExitCode::from(INTERRUPTED));
    };
    for warning in &prediction.warnings {
        output::note(&format!("warning: {}", output::plain(warning)));
    }
    if args.json {
        output::json(&prediction)?;
    } else {
        output::line(&render::prediction(&prediction, Style::of_stdout()))?;
    }
    let fails = experiment.question == Question::Survey && !prediction.weaknesses.is_empty();
    Ok(ExitCode::from(if fails { WEAKNESSES } else { 0 }))
}

/// Runs the simulator and shows its progress. Returns `None` after Ctrl-C.
pub(crate) async fn predict(experiment: &Experiment) -> Result<Option<Prediction>, CliError> {
    let mut stop = Stop::new()?;
    let (mut bar, mut shown) = (None, Instant::now());
    let progress = |done: usize, total: usize| {
        let is_due = shown.elapsed() >= PROGRESS_DELAY;
        if !std::io::stderr().is_terminal() {
            if is_due {
                output::note(&format!("simulated {done} of {total} events"));
                shown = Instant::now();
            }
            return;
        }
        let bar = bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template(
                "simulating {bar:30} {pos} of {len} events, {elapsed}",
            );
            let bar = ProgressBar::new(total as u64)
                .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar.enable_steady_tick(Duration::from_millis(500));
            bar
        });
        bar.set_position(done as u64);
    };
    let prediction = tokio::select! {
        biased;
        () = stop.asked() => None,
        prediction = simulator::predict(experiment, false, progress) => Some(prediction),
    };
    bar.inspect(ProgressBar::finish_and_clear);
    Ok(prediction.transpose()?)
}

fn read(path: &Path) -> Result<Snapshot, CliError> {
    let unreadable = |cause: &dyn std::fmt::Display| {
        let cause = output::plain(&starling_api::clipped(&cause.to_string()));
        let path = path.display();
        CliError::Usage(format!(
            "cannot read the snapshot {path}: {cause}; `starling snapshot` writes one"
        ))
    };
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(path).map_err(|error| unreadable(&error))?),
    };
    let mut text = String::new();
    let size = source.take(MAX_SNAPSHOT).read_to_string(&mut text);
    if size.map_err(|error| unreadable(&error))? as u64 == MAX_SNAPSHOT {
        return Err(unreadable(&"it is larger than 256MiB"));
    }
    if text.trim_start().starts_with('{') {
        return serde_json::from_slice(text.as_bytes()).map_err(|error| unreadable(&error));
    }
    toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        unreadable(&format!("line {line}: {}", error.message()))
    })
}

fn label(job: &JobRequest) -> Option<String> {
    qualified(
        job.project.as_deref().unwrap_or_default(),
        job.name.as_deref()?,
    )
}

/// Reduces a job file to its effect on scheduling. Only a running cluster shows which jobs differ in other settings.
async fn changes(
    args: &FileArgs,
    snapshot: &Snapshot,
    client: Option<&Client>,
) -> Result<FileChanges, CliError> {
    let mut file = args.read(client).await?;
    file.prepare_files().await?;
    let mut steps = Vec::new();
    if let Some(client) = client {
        images::last_built(client, &mut file.wanted.jobs).await?;
        file.fit_to_predict(deployer(client)).await?;
        steps = Plan::make(deployer(client), &file, args.prune).await?.steps;
    }
    let mut changes = FileChanges::default();
    for (at, wanted) in file.wanted.jobs.iter().enumerate() {
        let step = steps.get(at);
        let how = step.and_then(|step| step.how);
        if step.is_some_and(|it| it.action == PlanAction::Unchanged)
            || how == Some(UpdateStrategy::Retargeted)
        {
            continue;
        }
        if matches!(
            how,
            Some(UpdateStrategy::Updated | UpdateStrategy::Replaced)
        ) {
            changes.replaced.extend(label(&wanted.job));
        }
        let job = unplaced(wanted).map_err(|error| file.located(at, error))?;
        changes.jobs.push(job);
    }
    let labels =
        |jobs: &[DesiredJob]| -> Vec<_> { jobs.iter().filter_map(|it| label(&it.job)).collect() };
    let listed = labels(&file.wanted.jobs);
    let is_pruned = |job: &&JobRequest| {
        let project = job.project.as_ref().filter(|it| !it.is_empty());
        args.prune && project.is_some_and(|it| file.projects.contains(it))
    };
    let pruned = snapshot.jobs.iter().map(|it| &it.spec).filter(is_pruned);
    changes.stopped = labels(&file.wanted.off);
    changes
        .stopped
        .extend(pruned.filter_map(label).filter(|it| !listed.contains(it)));
    for (project, quota) in &file.wanted.quotas {
        let limits = quota
            .iter()
            .map(|(name, limit)| Ok((name.clone(), amount(name, limit)?)));
        let limits = limits
            .collect::<Result<_, _>>()
            .map_err(ClientError::Refused)?;
        changes.quotas.insert(project.clone(), limits);
    }
    Ok(changes)
}

fn unplaced(wanted: &DesiredJob) -> Result<SnapshotJob, ClientError> {
    // Without `after`, the prediction is for the time when the dependencies are met.
    let mut request = wanted.job.clone();
    request.inputs.clear();
    let mut spec = spec_from_request(request).map_err(ClientError::Refused)?;
    let needs = starling_request::snapshot_needs(&spec);
    spec.after.clear();
    Ok(SnapshotJob {
        id: String::new(),
        owners: Vec::new(),
        acting_owner: String::new(),
        published: spec.is_published(),
        needs: Some(needs),
        startup_ms: 0,
        pending: 0,
        spec: scheduling_request(&spec),
        tasks: Vec::new(),
    })
}
