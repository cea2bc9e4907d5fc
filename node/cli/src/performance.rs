//! Formats performance targets, usage and sizing decisions.

use starling_api::{
    EstimateView, JobDetail, JobRequest, JobSummary, NeedView, PerformanceView, SizeView,
    StallView, TargetKind, TargetState, TargetView, TaskState, TaskUsageView,
};
pub(crate) use starling_deploy::sizing::{settings, sizing};
use starling_sorted::SortedSet;

use crate::output::{self, Page, Style, Tone};
use crate::table::Rows;
use crate::{inspect, units};

/// Maximum number of tasks and of decisions to list.
const MAX_LISTED: usize = 20;

/// The state of a job's target, if it has a target or `sleep_after`.
pub(crate) fn state(job: &JobSummary) -> Option<TargetState> {
    job.target.as_ref().map(|target| target.state)
}

/// Formats a number with two or three significant digits.
fn number(value: f64) -> String {
    let decimals = [10.0, 1.0, 0.1].iter().filter(|it| value < **it).count();
    let text = format!("{value:.decimals$}");
    match decimals {
        0 => text,
        _ => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
    }
}

fn latency(millis: f64) -> String {
    match millis < 1e3 {
        true => format!("{}ms", number(millis)),
        false => format!("{}s", number(millis / 1e3)),
    }
}

/// Describes an estimate: `about 3 cores on attic, 1h10m..1h50m (4 earlier runs)`.
pub(crate) fn estimate(estimate: &EstimateView) -> String {
    let Some(size) = estimate.size else {
        return "no earlier runs to predict its size".to_owned();
    };
    let tasks = estimate.tasks.filter(|tasks| *tasks > 1);
    let tasks = tasks.map_or_else(String::new, |tasks| format!("{tasks} tasks of "));
    let mut text = format!("{tasks}about {}", cores(size.cpu_millis));
    if size.memory > 0 {
        text += &format!(" and {}", units::bytes(size.memory));
    }
    if let Some(node) = &estimate.node {
        text += &format!(" on {}", output::plain(node.label()));
    }
    if let Some((shortest, longest)) = estimate.shortest_ms.zip(estimate.longest_ms) {
        text += &format!(", {}..{}", units::span(shortest), units::span(longest));
    }
    let runs = output::count(estimate.runs.into(), "earlier run");
    format!("{text} ({runs})")
}

fn cores(millis: u32) -> String {
    match millis {
        1_000 => "1 core".to_owned(),
        _ => format!("{} cores", units::cores(millis)),
    }
}

/// Summarizes a target: `p95 143ms of 200ms, met`.
pub(crate) fn summary(target: &TargetView, now_ms: u64) -> String {
    let of = |format: fn(f64) -> String| {
        let values = [target.measured, target.value].into_iter().flatten();
        values.map(format).collect::<Vec<_>>().join(" of ")
    };
    let mut text = match target.kind {
        None => return String::new(),
        Some(TargetKind::P95) => format!("p95 {}, ", of(latency)),
        Some(TargetKind::Rate) => format!("rate {}/s, ", of(number)),
        Some(TargetKind::Backlog) => format!("backlog {} per task, ", of(number)),
        Some(_) => String::new(),
    };
    if let Some(at) = target.ends_at_ms {
        let verb = if target.measured.is_some() {
            "ends"
        } else {
            "ended"
        };
        text += &format!("{verb} {}, ", units::time_of_day(at, now_ms));
    }
    if let Some(at) = target.due_at_ms {
        text += &format!("due {}, ", units::time_of_day(at, now_ms));
    }
    text += &target.state.to_string();
    if let Some(reason) = &target.reason {
        text += &format!(": {reason}");
    }
    if let Some(count) = target.pinned {
        text += &format!("; count pinned at {count}");
    }
    text
}

fn need(need: &NeedView, kind: Option<TargetKind>) -> String {
    let unit = match kind {
        Some(TargetKind::P95) => "requests",
        _ => "units",
    };
    let [cores, rate, margin] = [need.cores, need.per_second, need.margin].map(number);
    let cost = latency(need.cost_ms);
    let limit = need.task_limit.map(number);
    let limit = limit.map(|limit| format!("; one task can use {limit}"));
    let limit = limit.unwrap_or_default();
    format!("{cores} cores = {rate} {unit}/s x {cost} + margin {margin}{limit}")
}

/// Adds the usage of `tasks` and the size that suffices for each, except for resources that are sized automatically.
pub(crate) fn usage_facts(
    page: &mut Page,
    job: &JobRequest,
    tasks: &[TaskUsageView],
    suggested: Option<SizeView>,
) {
    let sum = |of: fn(&TaskUsageView) -> SizeView| {
        let cpu = tasks.iter().map(|task| of(task).cpu_millis);
        let memory = tasks.iter().map(|task| of(task).memory);
        let memory = Some(memory.fold(0, u64::saturating_add)).filter(|bytes| *bytes > 0);
        let memory = memory.map(|bytes| format!(", {}", units::bytes(bytes)));
        cores(cpu.fold(0, u32::saturating_add)) + &memory.unwrap_or_default()
    };
    if !tasks.is_empty() {
        page.fact("reserved", &sum(|task| task.reserved))
            .fact("used", &sum(|task| task.used));
    }
    let Some(size) = suggested else { return };
    // The amounts are rounded up, and can be copied into a job file.
    let cpu = units::cores(size.cpu_millis.div_ceil(10).saturating_mul(10));
    let (memory, automatic) = (size.memory.div_ceil(1 << 20), sizing(job));
    let keys = [
        (automatic.cpu.is_none() && automatic.cpu_target().is_none())
            .then(|| format!("cpu = {cpu}")),
        (automatic.memory.is_none() && job.vm.is_none())
            .then(|| format!("memory = \"{memory}MiB\"")),
    ];
    let keys = keys.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if !keys.is_empty() {
        page.fact("suggested", &format!("request = {{ {keys} }}"));
    }
}

/// Adds a job's target, requests and usage.
pub(crate) fn facts(page: &mut Page, job: &JobRequest, view: &PerformanceView, now_ms: u64) {
    let target = view.target.clone().unwrap_or_default();
    page.fact("target", &summary(&target, now_ms))
        .fact("remedy", target.remedy.as_deref().unwrap_or_default());
    if view.minutes_measured > 0 {
        let measured = output::count(view.minutes_measured.into(), "measured minute");
        page.fact("met", &format!("in {} of {measured}", view.minutes_met));
    }
    if let Some(calculation) = &view.need
        && target.kind.is_some()
    {
        page.fact("need", &need(calculation, target.kind));
    }
    if let Some(requests) = view.requests {
        let [median, p95] = [requests.p50_ms, requests.p95_ms].map(latency);
        let rate = number(requests.per_second);
        page.fact("requests", &format!("{rate}/s, median {median}, p95 {p95}"));
    }
    usage_facts(page, job, &view.tasks, view.suggested);
    noise_facts(page, view);
}

/// Adds a job's noisy neighbours, the services that it slows, and the guard's measures.
pub(crate) fn noise_facts(page: &mut Page, view: &PerformanceView) {
    let list = |all: &[StallView]| {
        all.iter()
            .take(MAX_LISTED)
            .map(|it| format!("{} ({:.1}x)", it.class, it.slowdown))
            .collect::<Vec<_>>()
            .join(", ")
    };
    page.fact("slowed by", &list(&view.slowed_by))
        .fact("slows", &list(&view.slows));
    let notes = view.tasks.iter().flat_map(|task| {
        let notes = task.guard.iter();
        notes.map(|note| format!("on {}, {note}", task.node.label()))
    });
    for note in notes.collect::<SortedSet<_>>().iter().take(MAX_LISTED) {
        page.fact("guard", note);
    }
}

/// Adds a table of the running tasks with their sizes.
pub(crate) fn usage_table(page: &mut Page, view: &PerformanceView, style: Style) {
    let mut heads = vec![
        "TASK",
        "NODE",
        ">CPU USED",
        ">RESERVED",
        ">MEMORY USED",
        ">RESERVED",
    ];
    if view.tasks.iter().any(|task| !task.ports.is_empty()) {
        heads.push("PORTS");
    }
    let mut rows = Rows::new(&heads);
    let bytes = |bytes| match bytes {
        0 => "-".to_owned(),
        bytes => units::bytes(bytes),
    };
    for task in view.tasks.iter().take(MAX_LISTED) {
        let cells = [
            format!("{}.{}", view.job, task.index),
            task.node.label().to_owned(),
            units::cores(task.used.cpu_millis),
            units::cores(task.reserved.cpu_millis),
            bytes(task.used.memory),
            bytes(task.reserved.memory),
            task.ports.join(", "),
        ];
        rows.row(Tone::Plain, cells);
    }
    if !rows.is_empty() {
        page.block(&rows.render(style));
    }
}

/// The page of `starling why` for a whole job.
pub(crate) fn why_page(
    job: &JobDetail,
    view: &PerformanceView,
    now_ms: u64,
    style: Style,
) -> String {
    let summary = &job.summary;
    let is_pending = |task: &&starling_api::TaskView| task.state == TaskState::Pending;
    let pending = job.tasks.iter().find(is_pending);
    let pending = pending.filter(|_| summary.pending > 0 || summary.count == 0);
    let waits_for = pending.and_then(|task| task.waits_for.as_deref());
    let mut page = Page::new(style);
    let health = summary.health();
    let target = view.target.as_ref().map(|it| self::summary(it, now_ms));
    let cause = waits_for.map(|what| format!("a task waits for {what}"));
    let cause = health
        .reason
        .or(cause)
        .or(target)
        .filter(|it| !it.is_empty());
    let cause = cause.map_or_else(String::new, |it| format!(": {it}"));
    page.lead(&format!("The job is {}{cause}.", health.label))
        .fact("job", format!("{} {}", summary.id, summary.name).trim_end())
        .fact("state", &health.label)
        .fact("tasks", &inspect::numbers(job))
        .fact("waits for", waits_for.unwrap_or_default());
    facts(&mut page, &job.spec, view, now_ms);
    usage_table(&mut page, view, style);
    let mut rows = Rows::new(&["TIME", "~DECISION"]);
    let earlier = view.decisions.len().saturating_sub(MAX_LISTED);
    for decision in &view.decisions[earlier..] {
        let at = units::time_of_day(decision.at_ms, now_ms);
        rows.row(Tone::Plain, [at, decision.message.clone()]);
    }
    if !rows.is_empty() {
        page.block(&rows.render(style));
    }
    let (id, index) = (&summary.id, pending.map_or(0, |task| task.index));
    page.block(&format!(
        "`starling why {id}.{index}` explains the placement of a task"
    ));
    page.finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{from_value, json};
    use starling_fixtures::samples;

    use super::*;

    #[test]
    fn why_explains_the_size_of_a_job() {
        let size = |cpu: u32, mebibytes: u64| json!({"cpu_millis": cpu, "memory": mebibytes << 20});
        let node = samples::node_ref();
        let task = |index: u32| json!({"index": index, "node": node, "reserved": size(2000, 0), "used": size(880, 30), "ports": ["61000"]});
        let view = json!({
            "job": "j", "minutes_met": 1431, "minutes_measured": 1440, "history": [], "silent": [],
            "target": {"state": "not-met", "kind": "p95", "value": 200.0, "measured": 1430.0, "reason": "full", "remedy": "add", "pinned": 2},
            "need": {"cores": 3.86, "per_second": 84.2, "cost_ms": 21.0, "margin": 2.1, "task_limit": 2.0},
            "requests": {"per_second": 0.25, "p50_ms": 0.31, "p95_ms": 143.2},
            "suggested": size(1012, 35), "tasks": [task(0), task(1)],
            "decisions": [{"at_ms": 0, "message": "grew\x1b[2J"}],
        });
        let style = Style {
            colours: false,
            width: usize::MAX,
        };
        let page = why_page(&samples::detail(), &from_value(view).unwrap(), 0, style);
        let expected = "\
target      p95 1.4s of 200ms, not met: full; count pinned at 2
remedy      add
met         in 1431 of 1440 measured minutes
need        3.9 cores = 84 requests/s x 21ms + margin 2.1; one task can use 2
requests    0.25/s, median 0.31ms, p95 143ms
reserved    4 cores
used        1.76 cores, 60MiB
suggested   request = { cpu = 1.02, memory = \"35MiB\" }

TASK  NODE   CPU USED  RESERVED  MEMORY USED  RESERVED  PORTS
j.0   attic      0.88         2        30MiB         -  61000
";
        assert!(page.contains(expected), "{page}");
        assert!(page.contains("  grew\u{fffd}[2J\n"), "{page}");
    }

    #[test]
    fn an_estimate_has_an_interval() {
        let view = json!({
            "runs": 4, "size": {"cpu_millis": 3000, "memory": 0}, "node": samples::node_ref(),
            "shortest_ms": 4_200_000, "longest_ms": 6_600_000,
        });
        let text = estimate(&from_value(view).unwrap());
        assert_eq!(
            text,
            "about 3 cores on attic, 1h10m..1h50m (4 earlier runs)"
        );
    }
}
