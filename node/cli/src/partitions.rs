//! `starling partitions`: what each side of a partition did.

use std::process::ExitCode;

use clap::Args;
use starling_api::{JobSummary, NodeRef, PartitionView, ReconcilePolicy, SideView, Silence};
use starling_sorted::SortedMap;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::units;

/// Maximum number of jobs, tasks or duplicates to list.
const LISTED: usize = 5;

/// Show network partitions and what each side did
///
/// Lists the jobs that each side accepted, the tasks that it rescheduled, and the tasks that ran twice, with the
/// instance that was kept and why. Each node remembers its last 16 partitions.
#[derive(Args, Debug)]
pub struct PartitionsArgs {
    /// Maximum number of partitions to show, newest first
    #[arg(long, default_value_t = 10)]
    limit: usize,
    /// Print all partitions as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn partitions(args: PartitionsArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let mut history = client.partitions().await?;
    if args.json {
        output::json(&history)?;
        return Ok(ExitCode::SUCCESS);
    }
    if history.items.is_empty() {
        output::note("no network partitions were recorded");
    } else {
        use_names(&mut history.items, &client.jobs().await?.items);
    }
    let style = Style::of_stdout();
    for partition in history.items.iter().take(args.limit) {
        output::line(&partition_page(partition, style))?;
    }
    let more = history.items.len().saturating_sub(args.limit);
    if more > 0 {
        output::note(&format!(
            "{more} older not shown; raise --limit to see them"
        ));
    }
    silent(&history.silent);
    Ok(ExitCode::SUCCESS)
}

/// Replaces the IDs of jobs and tasks by their names. Jobs that have expired keep their IDs.
fn use_names(partitions: &mut [PartitionView], jobs: &[JobSummary]) {
    let named = jobs.iter().filter(|job| !job.name.is_empty());
    let named: SortedMap<&str, &JobSummary> = named.map(|job| (job.id.as_str(), job)).collect();
    for side in partitions.iter_mut().flat_map(|it| &mut it.sides) {
        let duplicates = side.duplicates.iter_mut().map(|two| &mut two.task);
        for id in side
            .jobs
            .iter_mut()
            .chain(&mut side.tasks)
            .chain(duplicates)
        {
            let (job, index) = id.split_at(id.find('.').unwrap_or(id.len()));
            if let Some(job) = named.get(job) {
                let slash = if job.project.is_empty() { "" } else { "/" };
                *id = output::plain(&format!("{}{slash}{}{index}", job.project, job.name));
            }
        }
    }
}

pub(crate) fn partition_page(partition: &PartitionView, style: Style) -> String {
    let began = units::moment(partition.began_at_ms);
    let heading = match partition.ended_at_ms {
        Some(ended) => {
            let length = units::span(ended.saturating_sub(partition.began_at_ms));
            style.paint(Tone::Plain, &format!("{began}  for {length}"))
        }
        None => style.paint(Tone::Busy, &format!("{began}  ongoing")),
    };
    let mut lines = vec![heading];
    for side in &partition.sides {
        side_lines(side, &mut lines);
    }
    for silent in &partition.silent {
        let why = match silent.why {
            Silence::Restarted => "was down or has restarted since",
            Silence::Unaware => "did not notice the partition",
            Silence::Unheard if partition.ended_at_ms.is_some() => {
                "has left, was removed or is unreachable"
            }
            Silence::Unheard => "is unreachable",
        };
        lines.push(format!("  {}: {why}", name(&silent.node)));
    }
    lines.join("\n") + "\n"
}

fn side_lines(side: &SideView, lines: &mut Vec<String>) {
    let missed = names(&side.missed);
    lines.push(format!("  {} could not reach {missed}", names(&side.nodes)));
    if side.accepted > 0 {
        let jobs = output::count(side.accepted.into(), "job");
        lines.push(format!(
            "    accepted {jobs}: {}",
            few(&side.jobs, side.accepted)
        ));
    }
    if side.replaced > 0 {
        let tasks = output::count(side.replaced.into(), "task");
        let few = few(&side.tasks, side.replaced);
        lines.push(format!("    rescheduled {tasks}: {few}"));
    }
    if side.duplicated == 0 {
        return;
    }
    let tasks = output::count(side.duplicated.into(), "task");
    let both = units::span(side.duplicate_ms);
    lines.push(format!("    {tasks} ran twice, for {both} in total"));
    for two in side.duplicates.iter().take(LISTED) {
        let why = match (&two.volume, two.reconcile) {
            (Some(volume), _) => &format!("home of volume {}", output::plain(volume)),
            (None, ReconcilePolicy::Original) => "the original",
            (None, ReconcilePolicy::Replacement) => "the replacement",
            (None, ReconcilePolicy::LongestRunning) => "longest running",
        };
        lines.push(format!(
            "      {}: kept the instance on {} ({why}), stopped the one on {}; both ran for {}",
            two.task,
            name(&two.kept),
            name(&two.stopped),
            units::span(two.both_ms)
        ));
    }
    let more = (side.duplicated as usize).saturating_sub(side.duplicates.len().min(LISTED));
    if more > 0 {
        lines.push(format!("      and {more} more"));
    }
}

fn few(ids: &[String], all: u32) -> String {
    let mut text = ids[..ids.len().min(LISTED)].join(", ");
    if all as usize > LISTED {
        text.push_str(", ..");
    }
    text
}

fn name(node: &NodeRef) -> String {
    output::plain(node.label())
}

fn names(nodes: &[NodeRef]) -> String {
    nodes.iter().map(name).collect::<Vec<_>>().join(", ")
}
