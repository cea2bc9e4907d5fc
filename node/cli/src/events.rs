//! `starling events`: the cluster's event log.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::{Event, EventKind, EventQuery, codes};
use starling_sorted::SortedMap;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::reconnect::Reconnect;
use crate::units;

/// Delay before reconnecting to the daemon.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Show recent cluster events
#[derive(Args, Debug)]
pub struct EventsArgs {
    /// Keep streaming new events
    #[arg(short, long)]
    follow: bool,
    /// Show retained events since this time: 2h, 08:30, 2026-12-20 or 2026-12-20T08:30
    #[arg(long, value_name = "TIME", value_parser = crate::values::moment)]
    since: Option<u64>,
    /// Show only events of this job
    #[arg(long)]
    job: Option<String>,
    /// Print JSON, one event per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn events(args: EventsArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let style = Style::of_stdout();
    let job = match &args.job {
        // Events are retained for longer than their job.
        Some(id) => Some(match client.job_summary(id).await {
            Err(error) if error.api().is_some_and(|it| it.code == codes::NOT_FOUND) => id.clone(),
            found => found?.id,
        }),
        None => None,
    };
    let query = EventQuery {
        follow: args.follow,
        job,
        ..EventQuery::default()
    };
    let since = args.since.unwrap_or_default();
    let mut events = client.events_since(&query, since).await?;
    let mut reconnect = Reconnect::default();
    // Sequence number and time of each node's last event. The sequence resets when a node restarts.
    let mut last: SortedMap<String, (u64, u64)> = SortedMap::new();
    loop {
        let error = match events.next().await {
            None => return Ok(ExitCode::SUCCESS),
            Some(Ok(event)) => {
                reconnect.reset();
                let (seq, at_ms) = last.get(&event.node.id).copied().unwrap_or_default();
                if event.seq <= seq && event.at_ms <= at_ms {
                    continue;
                }
                last.insert(event.node.id.clone(), (event.seq, event.at_ms));
                if args.json {
                    output::json_line(&event)?;
                } else {
                    output::line(&event_line(&event, style))?;
                }
                continue;
            }
            Some(Err(error)) => error,
        };
        if !args.follow || !reconnect.wait(&error) {
            return Err(error.into());
        }
        // The nodes retain the events that were missed in the meantime.
        events = loop {
            match client.events_since(&query, since).await {
                Ok(events) => break events,
                Err(error) if reconnect.wait(&error) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error.into()),
            }
        };
    }
}

pub(crate) fn event_line(event: &Event, style: Style) -> String {
    let tone = match event.kind {
        EventKind::NodeDead
        | EventKind::TaskDisplaced
        | EventKind::TaskPreempted
        | EventKind::PeerRefused
        | EventKind::TargetMissed
        | EventKind::PromiseBroken => Tone::Bad,
        EventKind::NodeSuspect
        | EventKind::TaskRetried
        | EventKind::TaskWaiting
        | EventKind::TaskReconciled
        | EventKind::Draining
        | EventKind::AddressFailed
        | EventKind::RunMissed
        | EventKind::VolumeMoved
        | EventKind::VolumeCopyOverdue
        | EventKind::VolumeDataLost
        | EventKind::VolumeRestored
        | EventKind::VolumeSetAside
        | EventKind::VolumeNotCopied
        | EventKind::UpdateTakenBack
        | EventKind::UpdatePaused
        | EventKind::Missed => Tone::Busy,
        EventKind::JobFinished
        | EventKind::JobUpdated
        | EventKind::NodeJoined
        | EventKind::NodeAlive
        | EventKind::PromiseKept => Tone::Good,
        _ => Tone::Plain,
    };
    let kind = style.paint(tone, &format!("{:<15}", event.kind.name()));
    let time = format!("{}.{:03}", units::moment(event.at_ms), event.at_ms % 1000);
    let node = output::plain(event.node.label());
    format!(
        "{}  {node:<10}  {kind}  {}",
        style.paint(Tone::Dim, &time),
        output::plain(&event.message)
    )
}
