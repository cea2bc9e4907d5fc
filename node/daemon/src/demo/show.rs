//! The demo's output.

use std::path::Path;
use std::time::Instant;

use comfy_table::Table;
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::JobDetail;
use starling_cli::output::line as print_line;
use starling_fleet::fleet::Fleet;
use starling_sorted::SortedMap;

use super::digest::{Plan, Verified};
use super::watch::Watch;
use crate::cli::DemoArgs;

/// Prints a line. A closed pipe does not stop the demo.
pub(super) fn line(text: &str) {
    let _ = print_line(text);
}

pub(super) fn heading(plan: &Plan, args: &DemoArgs) {
    line(&format!(
        "hashing {} files ({} MiB) in {} with {} tasks on {} daemons",
        plan.files(),
        plan.bytes >> 20,
        plan.dir.display(),
        plan.tasks(),
        args.nodes
    ));
}

pub(super) fn bar(total: u64) -> ProgressBar {
    let bar = ProgressBar::new(total);
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} tasks finished, {elapsed}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}

pub(super) fn result(
    details: &[JobDetail],
    watch: &Watch,
    fleet: &Fleet,
    victim: &str,
    killed: Instant,
    verified: &Verified,
) {
    // Also list the nodes on which no task finished.
    let names = fleet.members.iter().map(|member| member.name.clone());
    let mut per_node: SortedMap<String, (u32, u32)> = names.map(|name| (name, (0, 0))).collect();
    for task in details.iter().flat_map(|detail| &detail.tasks) {
        let name = task.node.as_ref().map_or("nowhere", |node| node.label());
        let (tasks, moved) = per_node.entry(name.to_owned()).or_default();
        *tasks += 1;
        *moved += task.moves;
    }
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(["node", "finished tasks", "rescheduled after the kill"]);
    for (name, (tasks, moved)) in per_node {
        let name = if name == victim {
            format!("{name} (killed)")
        } else {
            name
        };
        table.add_row([name, tasks.to_string(), moved.to_string()]);
    }
    line(&format!("\n{table}\n\n"));
    let seconds = |time: Option<std::time::Duration>| {
        time.map_or_else(
            || "never".to_owned(),
            |time| format!("{:.2} s", time.as_secs_f64()),
        )
    };
    line(&format!(
        "retries after a failure          {}",
        watch.retried
    ));
    line(&format!(
        "tasks lost with the node         {}",
        watch.displaced.len()
    ));
    line(&format!(
        "kill to marked dead              {}",
        seconds(watch.noticed)
    ));
    if !watch.displaced.is_empty() {
        line(&format!(
            "kill to all rescheduled          {}",
            seconds(watch.recovered())
        ));
    }
    line(&format!(
        "kill to all finished             {}",
        seconds(Some(killed.elapsed()))
    ));
    line(&format!(
        "results verified                 {} of {} files, {} of {} tasks{}",
        verified.right,
        verified.files,
        verified.tasks_found,
        verified.tasks,
        if verified.is_right() {
            ": all correct"
        } else {
            ": WRONG"
        }
    ));
}

pub(super) fn try_it(fleet: &Fleet, exe: &Path) {
    let lost = fleet.members.iter().find(|member| member.pid().is_none());
    if let Some(lost) = lost {
        let name = &lost.name;
        line(&format!(
            "\nThe cluster runs until Ctrl-C. Every 16 s, {name} restarts, gets new tasks and is killed again, and the load on web rises and falls. Watch it in the web UI."
        ));
    }
    line("\nTry these in another terminal:\n\n");
    let exe = exe.display();
    for (member, words) in fleet
        .members
        .iter()
        .filter(|member| member.pid().is_some())
        .cycle()
        .zip([
            ["nodes", ""],
            ["ps", ""],
            [
                "run",
                " --count 20 --wait -- sh -c 'echo hello from $STARLING_NODE'",
            ],
            ["why", " web"],
            ["events", " -f"],
        ])
    {
        let [command, rest] = words;
        line(&format!(
            "  {exe} {command} --data-dir {}{rest}",
            member.dir.display()
        ));
    }
    line("");
}
