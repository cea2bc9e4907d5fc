//! Sortable, filterable rows for each view.

use std::cmp::Ordering;

use starling_api::text::qualified;
use starling_api::{
    EventKind, HealthLevel, JobCondition, JobSummary, NodeState, ResidentView, TaskState, TaskView,
};
use starling_sorted::{Order as _, SortedMap, SortedSet};

use super::screen::{Data, View};
use crate::output::{self, Tone};
use crate::{ps, units};

/// Slowdown from which a task is highlighted.
const SLOWED: f64 = 1.3;

/// A cell, with a sort key if it is numeric.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Cell {
    pub(super) text: String,
    number: Option<f64>,
}

impl Cell {
    fn text(text: &str) -> Self {
        Self {
            text: output::plain(text),
            number: None,
        }
    }

    #[allow(clippy::cast_precision_loss)]
    fn number(text: String, number: impl Into<f64>) -> Self {
        Self {
            text,
            number: Some(number.into()),
        }
    }

    #[allow(clippy::cast_precision_loss)]
    fn bytes(bytes: u64) -> Self {
        Self::number(units::bytes(bytes), bytes as f64)
    }

    #[allow(clippy::cast_precision_loss)]
    fn span(ms: u64) -> Self {
        Self::number(units::span(ms), ms as f64)
    }

    fn count(count: u32) -> Self {
        Self::number(count.to_string(), count)
    }

    fn none() -> Self {
        Self::number(String::new(), f64::NEG_INFINITY)
    }

    /// Sorts numbers in descending order and text alphabetically.
    fn order(&self, other: &Self) -> Ordering {
        match (self.number, other.number) {
            (Some(one), Some(two)) => two.total_cmp(&one),
            _ => self.text.cmp(&other.text),
        }
    }
}

/// The object that a row describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Node { id: String, draining: bool },
    Job(String),
    Task(String),
    Nothing,
}

/// A row of a table.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Row {
    /// Stable key, so that the selection follows the row.
    pub(super) key: String,
    pub(super) subject: Subject,
    pub(super) tone: Tone,
    pub(super) cells: Vec<Cell>,
}

/// Returns a view's columns, with the prefixes of [`Rows`](crate::table::Rows).
pub(super) const fn columns(view: View) -> &'static [&'static str] {
    match view {
        View::Nodes => &[
            "NODE",
            "!STATE",
            ">CPU",
            ">IDLE",
            ">MEMORY",
            ">FREE",
            ">TASKS",
            "?PRESSURE",
            "?>AGE",
        ],
        View::Jobs => &[
            "JOB",
            "?ID",
            "!STATE",
            "?>RUN",
            "?>WAIT",
            "?>DONE",
            "?>FAILED",
            "?>RESTARTS",
            "?>AGE",
            "~REASON",
        ],
        View::Tasks => &[
            "TASK", "?ID", "NODE", "!STATE", ">CPU", ">MEMORY", ">SLOWED", "?>RATE", "?>FOR",
        ],
        View::Pairs => &[
            "CLASS",
            "BESIDE",
            ">SLOWED",
            "?BY",
            "?>MEASURED",
            "?TOGETHER ON",
        ],
        View::Events => &["!TIME", "?NODE", "~MESSAGE"],
    }
}

/// The rows of a view, sorted by a column.
pub(super) fn rows(
    view: View,
    data: &Data,
    filter: &str,
    (by, reversed): (usize, bool),
) -> Vec<Row> {
    let mut rows = match view {
        View::Nodes => nodes(data),
        View::Jobs => jobs(data),
        View::Tasks => tasks(data),
        View::Pairs => pairs(data),
        View::Events => Vec::new(),
    };
    retain(&mut rows, filter);
    // In the initial order, problems stay on the screen, and finished jobs come last.
    let group = |row: &Row| match row.tone {
        _ if (view, by, reversed) != (View::Jobs, 0, false) => 0,
        Tone::Bad => 0,
        Tone::Busy => 1,
        Tone::Dim => 3,
        _ => 2,
    };
    rows.order_by(|one, two| {
        let order = group(one).cmp(&group(two));
        let order = order.then_with(|| one.cells[by].order(&two.cells[by]));
        let order = if reversed { order.reverse() } else { order };
        order.then_with(|| one.key.cmp(&two.key))
    });
    rows
}

pub(super) fn retain(rows: &mut Vec<Row>, filter: &str) {
    let wanted = filter.to_lowercase();
    let has = |cell: &Cell| cell.text.to_lowercase().contains(&wanted);
    rows.retain(|row| row.cells.iter().any(has));
}

fn nodes(data: &Data) -> Vec<Row> {
    let nodes = data
        .nodes
        .iter()
        .filter(|node| node.state != NodeState::Left);
    let rows = nodes.map(|node| {
        let (tone, state) = match node.state {
            NodeState::Alive if node.storage_fault.is_some() => {
                (Tone::Bad, "disk error".to_owned())
            }
            NodeState::Alive if node.draining => (Tone::Busy, "draining".to_owned()),
            NodeState::Alive => (Tone::Plain, "alive".to_owned()),
            NodeState::Suspect => (Tone::Busy, "suspect".to_owned()),
            other => (Tone::Bad, other.to_string()),
        };
        let (by, pressure) = node.pressure.worst();
        let pressed = match pressure {
            pressure if pressure < 0.02 => String::new(),
            pressure => format!("{by} {:.0}%", 100.0 * pressure),
        };
        let cores = |millis| Cell::number(units::cores(millis), millis);
        Row {
            key: node.id.clone(),
            subject: Subject::Node {
                id: node.id.clone(),
                draining: node.draining,
            },
            tone,
            cells: vec![
                Cell::text(node.reference().label()),
                Cell::text(&state),
                cores(node.capacity.cpu_millis),
                cores(node.idle_cpu_millis),
                Cell::bytes(node.capacity.memory),
                Cell::bytes(node.free.memory),
                Cell::count(node.running),
                Cell::number(pressed, pressure),
                Cell::span(node.record_age_ms),
            ],
        }
    });
    rows.collect()
}

fn jobs(data: &Data) -> Vec<Row> {
    let now = units::now_ms();
    let is_shown =
        |job: &&JobSummary| !job.state.is_over() || job.health().state != JobCondition::Replaced;
    let rows = data.jobs.iter().filter(is_shown).map(|job| {
        let health = job.health();
        let tone = match health.level {
            HealthLevel::Idle if job.state.is_over() => Tone::Dim,
            level => ps::tone(level),
        };
        Row {
            key: job.id.clone(),
            subject: Subject::Job(job.id.clone()),
            tone,
            cells: vec![
                Cell::text(&job.qualified_name()),
                Cell::text(&job.id),
                Cell::text(&health.label),
                Cell::count(job.running),
                Cell::count(job.pending + job.starting),
                Cell::count(job.succeeded),
                Cell::count(job.failed),
                Cell::count(job.retries),
                Cell::span(now.saturating_sub(job.submitted_at_ms)),
                Cell::text(&health.reason.unwrap_or_default()),
            ],
        }
    });
    rows.collect()
}

fn tasks(data: &Data) -> Vec<Row> {
    let all = data.residents.iter();
    let rows = all.flat_map(|on| on.tasks.iter().map(move |task| (&on.node, task)));
    let rows = rows.map(|(node, task)| {
        let slowed = task.slowdown.unwrap_or(1.0);
        let tone = match task.state {
            _ if slowed >= SLOWED => Tone::Busy,
            TaskState::Running => Tone::Plain,
            _ => Tone::Dim,
        };
        let rate = task
            .progress
            .as_ref()
            .and_then(|progress| progress.per_second);
        Row {
            // Two instances of a task may run briefly.
            key: format!("{} {}", task.task, node.id),
            subject: Subject::Task(task.task.clone()),
            tone,
            cells: vec![
                task_name(&task.project, &task.name, &task.task),
                Cell::text(&task.task),
                Cell::text(node.label()),
                Cell::text(&task.state.to_string()),
                task.cpu_millis.map_or_else(Cell::none, |millis| {
                    Cell::number(units::cores(millis), millis)
                }),
                task.memory.map_or_else(Cell::none, Cell::bytes),
                task.slowdown.map_or_else(Cell::none, |times| {
                    Cell::number(format!("{times:.2}x"), times)
                }),
                rate.map_or_else(Cell::none, |rate| {
                    Cell::number(format!("{rate:.1}/s"), rate)
                }),
                Cell::span(task.for_ms),
            ],
        }
    });
    let mut rows: Vec<Row> = rows.collect();
    let placed: SortedSet<&str> = data
        .residents
        .iter()
        .flat_map(|on| &on.tasks)
        .map(|task| &*task.task)
        .collect();
    if let Some(job) = &data.opened {
        let others = job.tasks.iter().filter(|task| !placed.contains(&*task.id));
        rows.extend(others.map(|task| unplaced_task(&job.summary, task)));
    }
    rows
}

/// A task that has finished or is waiting.
fn unplaced_task(job: &JobSummary, task: &TaskView) -> Row {
    let state = match task.exit_code.filter(|_| task.state == TaskState::Failed) {
        Some(code) => format!("{} ({code})", task.state),
        None => task.state.to_string(),
    };
    let mut cells = vec![
        task_name(&job.project, &job.name, &task.id),
        Cell::text(&task.id),
        Cell::text(task.node.as_ref().map_or("", |node| node.label())),
        Cell::text(&state),
    ];
    cells.resize(columns(View::Tasks).len(), Cell::none());
    Row {
        key: task.id.clone(),
        subject: Subject::Task(task.id.clone()),
        tone: ps::task_tone(task.state),
        cells,
    }
}

/// A task's name, such as `home/web.0`, or its ID if its job has no name.
fn task_name(project: &str, name: &str, id: &str) -> Cell {
    match (qualified(project, name), id.split_once('.')) {
        (Some(job), Some((_, index))) => Cell::text(&format!("{job}.{index}")),
        _ => Cell::text(id),
    }
}

/// Returns the class pairs, with the nodes on which both currently run.
fn pairs(data: &Data) -> Vec<Row> {
    let mut together: SortedMap<(&str, &str), Vec<&str>> = SortedMap::new();
    for on in &data.residents {
        let mut classes: SortedMap<&str, u32> = SortedMap::new();
        let of = |task: &ResidentView| !task.class.is_empty();
        for task in on.tasks.iter().filter(|task| of(task)) {
            *classes.entry(&task.class).or_default() += 1;
        }
        for (class, count) in &classes {
            let others = classes.keys().filter(|other| *other != class || *count > 1);
            for other in others {
                together
                    .entry((class, other))
                    .or_default()
                    .push(on.node.label());
            }
        }
    }
    let rows = data.pairs.iter().map(|pair| {
        let nodes = together.get(&(&*pair.class, &*pair.beside));
        Row {
            key: format!("{} {}", pair.class, pair.beside),
            subject: Subject::Nothing,
            tone: match nodes {
                Some(_) if pair.slowdown >= SLOWED => Tone::Busy,
                Some(_) => Tone::Plain,
                None => Tone::Dim,
            },
            cells: vec![
                Cell::text(&pair.class),
                Cell::text(&pair.beside),
                Cell::number(format!("{:.2}x", pair.slowdown), pair.slowdown),
                Cell::text(&pair.by),
                pair.measured.map_or_else(Cell::none, |times| {
                    Cell::number(format!("{times:.2}x"), times)
                }),
                Cell::text(&nodes.map_or_else(String::new, |nodes| nodes.join(", "))),
            ],
        }
    });
    rows.collect()
}

/// An event as a row.
pub(super) fn event(event: &starling_api::Event) -> Row {
    let tone = match event.kind {
        EventKind::NodeDead
        | EventKind::TaskDisplaced
        | EventKind::TaskPreempted
        | EventKind::TargetMissed
        | EventKind::JobUnhealthy
        | EventKind::PromiseBroken => Tone::Bad,
        EventKind::NodeSuspect | EventKind::TaskRetried | EventKind::TaskWaiting => Tone::Busy,
        EventKind::NodeAlive | EventKind::JobRecovered => Tone::Good,
        _ => Tone::Plain,
    };
    let subject = match (&event.task, &event.job) {
        (Some(task), _) => Subject::Task(task.clone()),
        (None, Some(job)) => Subject::Job(job.clone()),
        (None, None) => Subject::Nothing,
    };
    Row {
        key: format!("{} {} {}", event.node.id, event.at_ms, event.seq),
        subject,
        tone,
        cells: vec![
            Cell::text(&units::moment(event.at_ms)),
            Cell::text(event.node.label()),
            Cell::text(&event.message),
        ],
    }
}
