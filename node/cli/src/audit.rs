//! `starling audit`: the changes that users have made.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use starling_api::{AuditQuery, AuditRecord};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{units, values};

/// List changes and refused changes, with the users who made them
///
/// Each node records the requests that it receives. The command merges the records of all reachable nodes.
#[derive(Args, Debug)]
pub struct AuditArgs {
    /// Show records since this time: 2h, 08:30, 2026-12-20 or 2026-12-20T08:30
    #[arg(long, value_name = "TIME", value_parser = values::moment)]
    since: Option<u64>,
    /// Show only records of this user, for example alice or unix:root
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show only the newest N records, at most 100000
    #[arg(long, value_name = "N", default_value_t = AuditQuery::default().limit)]
    limit: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn audit(args: AuditArgs) -> Result<ExitCode, CliError> {
    let query = AuditQuery {
        since_ms: args.since.unwrap_or_default(),
        user: args.user,
        limit: args.limit,
    };
    let client = args.connect.client()?;
    let records = client.audit(&query).await?;
    if args.json {
        output::json(&records)?;
    } else if records.items.is_empty() {
        output::note("no records");
    } else {
        let jobs = client
            .jobs()
            .await
            .map(|jobs| jobs.items)
            .unwrap_or_default();
        let named = jobs.into_iter().filter(|job| !job.name.is_empty());
        let names = named.map(|job| match job.project.as_str() {
            "" => (job.id, job.name),
            project => (job.id, format!("{project}/{}", job.name)),
        });
        output::line(&table(&records.items, &names.collect(), Style::of_stdout()))?;
    }
    if records.items.len() >= args.limit as usize {
        output::note(&format!(
            "showing the newest {} records; --limit shows more",
            args.limit
        ));
    }
    for node in &records.silent {
        output::note(&format!(
            "warning: the records of {} are missing; it is unreachable",
            output::plain(node.label())
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// `names` has the names of jobs by ID.
fn table(records: &[AuditRecord], names: &BTreeMap<String, String>, style: Style) -> String {
    let mut rows = Rows::new(&["TIME", "USER", "NODE", "ACTION", "OBJECT", "RESULT"]);
    for record in records {
        let object = &record.object;
        let (job, index) = object.split_at(object.find('.').unwrap_or(object.len()));
        let object = match names.get(job) {
            Some(name) => format!("{name}{index} ({job})"),
            None => object.clone(),
        };
        let user = match (record.user.as_str(), &record.from) {
            ("-" | "token:api", Some(from)) => format!("{} ({from})", record.user),
            (user, _) => user.to_owned(),
        };
        let tone = match record.result.as_str() {
            "ok" | "started" => Tone::Plain,
            _ => Tone::Bad,
        };
        let result = match record.count {
            Some(count) if count > 1 => format!("{} ({count} times)", record.result),
            _ => record.result.clone(),
        };
        let (time, node) = (units::moment(record.at_ms), record.node.label().to_owned());
        rows.row(
            tone,
            [time, user, node, record.action.clone(), object, result],
        );
    }
    rows.render(style)
}
