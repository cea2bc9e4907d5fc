//! `starling history` and `starling source`.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Args;
use starling_api::{DeclaredState, RevisionView};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::units;

/// Maximum number of names in a row.
const MAX_NAMES: usize = 4;

/// List the last ten revisions of a project
///
/// Each `apply` that changes a file, and each rollback of the project, is a revision. `starling rollback PROJECT REVISION`
/// returns to one.
#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// Project name
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    project: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Print the files that were applied to a project
///
/// Secret values are replaced by [hidden]. Variables are not expanded, and files that the applied ones refer to are not included.
#[derive(Args, Debug)]
pub struct SourceArgs {
    #[command(flatten)]
    common: HistoryArgs,
    /// Revision number [default: the latest]
    revision: Option<u32>,
}

/// A line for each warning, with the consecutive revisions that have it.
fn warnings(revisions: &[RevisionView]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut earlier: &[String] = &[];
    for (at, first) in revisions.iter().enumerate() {
        for warning in first
            .warnings
            .iter()
            .filter(|warning| !earlier.contains(warning))
        {
            let end = revisions[at..]
                .iter()
                .find(|later| !later.warnings.contains(warning));
            lines.push(match end {
                Some(end) => format!(
                    "former warning, from revision {} until {}: {warning}",
                    first.revision, end.revision
                ),
                None => format!("warning since revision {}: {warning}", first.revision),
            });
        }
        earlier = &first.warnings;
    }
    lines
}

pub(crate) async fn history(args: HistoryArgs) -> Result<ExitCode, CliError> {
    let history = args.connect.client()?.history(&args.project).await?;
    if args.json {
        output::json(&history)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::line(&table(&history.items, Style::of_stdout()))?;
    for line in warnings(&history.items) {
        output::line(&output::plain(&line))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn table(revisions: &[RevisionView], style: Style) -> String {
    let mut rows = Rows::new(&["REVISION", "TIME", "AUTHOR", "CHANGED", "RESULT"]);
    for it in revisions {
        let (tone, state) = match it.result {
            DeclaredState::Applied => (Tone::Plain, "applied"),
            DeclaredState::Failed => (Tone::Bad, "failed"),
            DeclaredState::Superseded => (Tone::Dim, "superseded"),
            _ => (Tone::Busy, "updating"),
        };
        let mut result = state.to_owned();
        result.extend(it.restores.map(|it| format!(" (rollback to {it})")));
        result.extend(
            it.commit
                .as_ref()
                .map(|it| format!(" (commit {})", starling_api::fleet::short_commit(it))),
        );
        result.extend(it.reason.as_ref().map(|it| format!(": {it}")));
        let changed = match it.changed.len() {
            0 => "-".to_owned(),
            1..=MAX_NAMES => it.changed.join(", "),
            count => format!("{count} jobs"),
        };
        rows.row(
            tone,
            [
                it.revision.to_string(),
                units::moment(it.at_ms),
                it.author.clone(),
                changed,
                result,
            ],
        );
    }
    rows.render(style)
}

pub(crate) async fn source(args: SourceArgs) -> Result<ExitCode, CliError> {
    let files = args
        .common
        .connect
        .client()?
        .source(&args.common.project, args.revision)
        .await?;
    if args.common.json {
        output::json(&files)?;
        return Ok(ExitCode::SUCCESS);
    }
    for file in &files.items {
        if files.items.len() > 1 {
            output::line(&format!("# ==> {} <==", output::plain(&file.name)))?;
        }
        match std::io::stdout().is_terminal() {
            true => file
                .text
                .lines()
                .try_for_each(|line| output::line(&output::plain(&line.replace('\t', "    "))))?,
            false => output::line(file.text.strip_suffix('\n').unwrap_or(&file.text))?,
        }
    }
    Ok(ExitCode::SUCCESS)
}
