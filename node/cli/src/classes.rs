//! `starling classes`: learned performance of workload classes.

mod table;

use std::process::ExitCode;

use clap::Args;
use starling_api::{CellView, ClassView};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::table::Rows;
use crate::units;

/// Confidence below which the prior outweighs the measurements.
const LOW_CONFIDENCE: f64 = 0.5;

/// Show the learned performance of workload classes
///
/// A class is the name under which the cluster learns a job's performance. Set it with `run --class`; by default it is
/// derived from the program and the job name.
///
/// For each class, the table shows the run time alone on each platform (per unit of work if the task reports progress),
/// the number of runnable threads, the slowdown under contention for each resource (at levels 2 to 4), and the slowdown
/// it causes for work that needs only that resource.
///
/// Each estimate has an 80% range, a sample count with excluded outliers, a confidence, an age and the nodes that
/// measured it. On platforms without measurements, speed is estimated from the similar classes that are listed with
/// their weights.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct ClassesArgs {
    #[command(subcommand)]
    command: Option<table::TableCommand>,
    /// Show only classes with this name prefix
    #[arg(default_value = "", hide_default_value = true)]
    class: String,
    /// Discard a class's measurements on all nodes, for example after its program has changed
    #[arg(long, value_name = "NAME", conflicts_with = "class")]
    forget: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn classes(args: ClassesArgs) -> Result<ExitCode, CliError> {
    if let Some(command) = args.command {
        return command.run().await;
    }
    let client = args.connect.client()?;
    if let Some(class) = &args.forget {
        let forgotten = client.forget_class(class).await?;
        if args.json {
            output::json(&forgotten)?;
        } else {
            output::line(&format!(
                "discarded the measurements of class {}",
                output::plain(&forgotten.class)
            ))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut classes = client.classes().await?;
    classes
        .items
        .retain(|class| class.name.starts_with(&args.class));
    if args.json {
        output::json(&classes)?;
    } else if classes.items.is_empty() {
        output::note("no classes yet; they are learned from tasks that succeed");
    } else {
        output::line(&classes_table(&classes.items, Style::of_stdout()))?;
        silent(&classes.silent);
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn classes_table(classes: &[ClassView], style: Style) -> String {
    let mut rows = Rows::new(&[
        "CLASS",
        "METRIC",
        ">VALUE",
        ">80% RANGE",
        ">SAMPLES",
        ">CONFIDENCE",
        ">AGE",
        "NODES",
    ]);
    for class in classes {
        for (at, cell) in class.cells.iter().enumerate() {
            let tone = if cell.confidence < LOW_CONFIDENCE {
                Tone::Dim
            } else {
                Tone::Plain
            };
            let name = if at == 0 { &class.name } else { "" };
            let by = cell.observers.iter().map(|seen| seen.node.label());
            rows.row(
                tone,
                [
                    name.to_owned(),
                    column(&cell.column),
                    value(cell, cell.value),
                    format!("{} .. {}", value(cell, cell.low), value(cell, cell.high)),
                    match cell.set_aside {
                        0 => format!("{:.0}", cell.count),
                        aside => format!("{:.0} ({aside} excluded)", cell.count),
                    },
                    units::percent(cell.confidence),
                    units::span(cell.age_ms),
                    by.collect::<Vec<_>>().join(" "),
                ],
            );
        }
        if !class.neighbours.is_empty() {
            let like = class.neighbours.iter();
            let like = like.map(|like| format!("{} {}", like.class, units::percent(like.share)));
            let mut row: [String; 8] = Default::default();
            (row[1], row[7]) = ("resembles".to_owned(), like.collect::<Vec<_>>().join(", "));
            rows.row(Tone::Dim, row);
        }
    }
    rows.render(style)
}

/// Returns the display name of a column.
fn column(name: &str) -> String {
    if let Some(platform) = name.strip_prefix("platform:") {
        return format!("alone on {platform}");
    }
    if let Some(platform) = name.strip_prefix("per-mb:") {
        return format!("per MB of input on {platform}");
    }
    if let Some(victim) = name.strip_prefix("stalls:") {
        return format!("slows {victim}");
    }
    if let Some(resource) = name.strip_prefix("exerts:") {
        return format!("contention on {resource}");
    }
    let pressed = name.strip_prefix("pressed:");
    match pressed.and_then(|pressed| pressed.split_once('/')) {
        Some((resource, level)) => format!("under {resource}, {level} of 4"),
        None => match name {
            "size:cpu" => "CPU of a task",
            "size:memory" => "memory of a task",
            "size:need" => "CPU of all tasks",
            "size:knee" => "most CPU of a task",
            "size:work" => "CPU time of a task",
            "size:serial" => "serial part",
            name => name,
        }
        .to_owned(),
    }
}

/// Formats a value in its column's unit.
fn value(cell: &CellView, value: f64) -> String {
    match cell.column.split_once(':').unwrap_or((&cell.column, "")) {
        ("platform" | "per-mb", _) | ("size", "work") => units::seconds(value),
        ("threads", _) => format!("{value:.2}"),
        ("exerts", _) => format!("+{:.0}%", (value * 100.0).max(0.0)),
        ("size", "memory") => format!("{value:.0}MiB"),
        ("size", "serial") => units::percent(value.min(1.0)),
        ("size", _) => format!("{value:.2} cores"),
        _ => format!("{value:.2}x"),
    }
}
