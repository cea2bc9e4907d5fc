//! Predictions as text.

use starling_api::text::span;
use starling_api::whatif::{PredictedOutcome, Prediction, Weakness};
use starling_sorted::SortedSet;

use crate::output::{Page, Style, Tone, count, plain};
use crate::table::Rows;

/// Maximum number of tasks in a table.
const MAX_TASKS: usize = 50;

pub(super) fn prediction(prediction: &Prediction, style: Style) -> String {
    let mut blocks = Vec::new();
    if let Some(one) = &prediction.outcome {
        blocks.extend(outcome(one, style));
    } else {
        blocks.push(losses(&prediction.losses, style));
    }
    if !prediction.losses.is_empty() {
        blocks.extend(weaknesses(prediction, style));
    }
    let mut page = Page::new(style);
    for text in unchecked(prediction) {
        page.fact("Not checked", text);
    }
    blocks.extend(Some(page.finish()).filter(|it| !it.trim().is_empty()));
    let blocks: Vec<&str> = blocks.iter().map(|block| block.trim_end()).collect();
    blocks.join("\n\n")
}

fn unchecked(prediction: &Prediction) -> SortedSet<&String> {
    prediction
        .outcome
        .iter()
        .chain(&prediction.losses)
        .flat_map(|it| &it.unchecked)
        .collect()
}

fn table(rows: &Rows, style: Style) -> Option<String> {
    (!rows.is_empty()).then(|| rows.render(style))
}

/// Notes the rows that a table omits.
fn omitted(total: usize) -> Option<String> {
    (total > MAX_TASKS).then(|| format!("{} more tasks; --json lists all", total - MAX_TASKS))
}

fn outcome(outcome: &PredictedOutcome, style: Style) -> Vec<String> {
    let is_fault = !outcome.lost.is_empty();
    let after = |ms: Option<u64>| ms.map(|ms| format!("after {}", span(ms)));
    let starts = count(outcome.moves.len() as u64, "task");
    let recovery = after(outcome.recovery_ms).map(|time| format!("{starts} ready {time}"));
    let mut page = Page::new(style);
    page.fact("What if", &outcome.event)
        .fact("Detected", &after(outcome.detected_ms).unwrap_or_default())
        .fact(
            if is_fault { "Recovery" } else { "Starts" },
            recovery.as_deref().unwrap_or("no task starts"),
        )
        .fact("Stops", &outcome.stopped.join(", "))
        .fact(
            if is_fault { "Stays down" } else { "Pending" },
            &down(outcome),
        )
        .fact("Uncertain", &outcome.uncertain.join(", "));
    let mut moves = Rows::new(&["TASK", "FROM", "TO", ">READY AFTER", "~"]);
    for it in outcome.moves.iter().take(MAX_TASKS) {
        let from = it.from.clone().unwrap_or_else(|| "-".to_owned());
        let note = if it.duplicate {
            format!("also keeps running on {from}")
        } else {
            String::new()
        };
        moves.row(
            Tone::Plain,
            [
                it.task.clone(),
                from,
                it.to.clone(),
                span(it.ready_ms),
                note,
            ],
        );
    }
    let mut preempted = Rows::new(&["PREEMPTED", "NODE", "~REASON"]);
    for it in outcome.preempted.iter().take(MAX_TASKS) {
        preempted.row(
            Tone::Busy,
            [it.task.clone(), it.node.clone(), it.reason.clone()],
        );
    }
    let mut promoted = Rows::new(&["VOLUME", "PROMOTED ON", ">AGE OF DATA"]);
    for it in &outcome.promoted {
        promoted.row(
            Tone::Busy,
            [it.volume.clone(), it.node.clone(), span(it.age_ms)],
        );
    }
    let tables = [
        table(&moves, style),
        omitted(outcome.moves.len()),
        table(&preempted, style),
        omitted(outcome.preempted.len()),
        table(&promoted, style),
    ];
    let outages = outcome.down.iter().map(|it| {
        let problem = format!(
            "{} runs {} of {} tasks: {}",
            it.job, it.running, it.wanted, it.reason
        );
        advice(Page::new(style), &problem, &it.remedy)
    });
    let problems = outcome.problems.iter();
    let problems = problems.map(|it| advice(Page::new(style), &it.problem, &it.remedy));
    let blocks = std::iter::once(page.finish()).chain(tables.into_iter().flatten());
    blocks.chain(outages).chain(problems).collect()
}

fn advice(mut page: Page, problem: &str, remedy: &str) -> String {
    page.fact("Problem", problem)
        .fact("Remedy", remedy)
        .finish()
}

/// The jobs that are left with too few tasks.
fn down(outcome: &PredictedOutcome) -> String {
    let jobs = outcome.down.iter().map(|it| match it.running {
        0 => it.job.clone(),
        running => format!("{} ({} of {})", it.job, it.wanted - running, it.wanted),
    });
    match jobs.collect::<Vec<_>>() {
        jobs if jobs.is_empty() && !outcome.unchecked.is_empty() => "not checked".to_owned(),
        jobs if jobs.is_empty() => "nothing".to_owned(),
        jobs => jobs.join(", "),
    }
}

fn losses(losses: &[PredictedOutcome], style: Style) -> String {
    let mut rows = Rows::new(&[
        "WHAT IF",
        ">MOVED",
        ">PREEMPTED",
        ">RECOVERY",
        "~STAYS DOWN",
    ]);
    for it in losses {
        let is_bad = !it.problems.is_empty() || it.down.iter().any(|it| it.service);
        let cells = [
            it.event.clone(),
            it.moves.len().to_string(),
            it.preempted.len().to_string(),
            it.recovery_ms.map_or_else(|| "-".to_owned(), span),
            down(it),
        ];
        rows.row(if is_bad { Tone::Bad } else { Tone::Plain }, cells);
    }
    rows.render(style)
}

fn weaknesses(prediction: &Prediction, style: Style) -> Vec<String> {
    let mut points: Vec<&str> = prediction.weaknesses.iter().map(|it| &*it.loss).collect();
    points.dedup();
    let when = if prediction.outcome.is_some() {
        " afterwards"
    } else {
        ""
    };
    let heading = match points.len() {
        0 if !unchecked(prediction).is_empty() => style.paint(
            Tone::Busy,
            "The result is incomplete: some jobs could not be checked.",
        ),
        0 => style.paint(Tone::Good, &format!("No single point of failure{when}.")),
        number => {
            let plural = if number == 1 { "" } else { "s" };
            let text = format!(
                "{number} single point{plural} of failure{when}: {}",
                points.join(", ")
            );
            style.paint(Tone::Bad, &plain(&text))
        }
    };
    let block = |it: &Weakness| {
        let mut page = Page::new(style);
        page.fact("Loss of", &it.loss);
        advice(page, &it.problem, &it.remedy)
    };
    let blocks = prediction.weaknesses.iter().map(block);
    std::iter::once(heading).chain(blocks).collect()
}
