//! The cluster's problems, and a summary of its nodes and jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::text::{clock_off, span};
use crate::{Answer, HealthLevel, JobSummary, NodeRef, NodeState, NodeView, VolumeStatus};

/// Maximum number of listed problems.
const MAX_PROBLEMS: usize = 100;
/// A disk is nearly full below this free fraction.
pub const LOW_DISK: f64 = 0.05;

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// `warning` or `error`.
    pub level: HealthLevel,
    /// A sentence with the name of the job, node or volume, and the cause.
    pub text: String,
    /// ID of the affected job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// ID of the affected node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Name of the affected volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The project of tasks that run although no reachable node has their job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

impl Problem {
    pub const fn new(level: HealthLevel, text: String) -> Self {
        Self {
            level,
            text,
            job: None,
            node: None,
            volume: None,
            project: None,
        }
    }
}

/// The state of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// The level of the worst problem, or `ok`.
    pub level: HealthLevel,
    /// The problems, errors first; at most 100.
    pub problems: Vec<Problem>,
    /// Number of further problems.
    pub more_problems: usize,
    /// The limits that the guards of nodes have set in order to protect services, as sentences; at most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guard: Vec<String>,
    /// Number of nodes in each state.
    pub nodes: BTreeMap<String, usize>,
    /// Number of jobs in each health state.
    pub jobs: BTreeMap<String, usize>,
    /// Nodes that did not respond in time. Jobs known only to them are missing.
    pub silent: Vec<NodeRef>,
}

impl ClusterStatus {
    /// Summarises a cluster. `jobs` lists the newest job first.
    pub fn new(nodes: &[NodeView], jobs: &Answer<JobSummary>, volumes: &[VolumeStatus]) -> Self {
        Self::with_problems(nodes, jobs, volumes, Vec::new())
    }

    /// Like [`ClusterStatus::new`], with problems that the lists do not show.
    pub fn with_problems(
        nodes: &[NodeView],
        jobs: &Answer<JobSummary>,
        volumes: &[VolumeStatus],
        others: Vec<Problem>,
    ) -> Self {
        let mut problems: Vec<Problem> = nodes
            .iter()
            .flat_map(|node| node_problems(node, nodes))
            .collect();
        problems.extend(jobs.silent.iter().map(|node| {
            let text = format!("{} did not respond, so jobs may be missing", node.label());
            Problem {
                node: Some(node.id.clone()),
                ..Problem::new(HealthLevel::Warning, text)
            }
        }));
        problems.extend(volumes.iter().filter_map(volume_problem));
        problems.extend(volumes.iter().flat_map(diverged_leftovers));
        problems.extend(job_problems(&jobs.items));
        problems.extend(others);
        problems.sort_by_key(|problem| Reverse(problem.level));
        let more_problems = problems.len().saturating_sub(MAX_PROBLEMS);
        problems.truncate(MAX_PROBLEMS);
        Self {
            level: problems.first().map_or(HealthLevel::Ok, |it| it.level),
            problems,
            more_problems,
            guard: Vec::new(),
            nodes: tally(nodes.iter().map(|node| node.state)),
            jobs: tally(jobs.items.iter().map(|job| job.health().state)),
            silent: jobs.silent.clone(),
        }
    }

    /// Adds the measures of the guards.
    #[must_use]
    pub fn with_guard(mut self, notes: impl Iterator<Item = String>) -> Self {
        self.guard = notes.take(MAX_PROBLEMS).collect();
        self
    }
}

fn tally(states: impl Iterator<Item = impl ToString>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for state in states {
        *counts.entry(state.to_string()).or_default() += 1;
    }
    counts
}

/// A finished job stops being a problem when a newer job has its name. A scheduled job stands for its finished runs.
fn job_problems(jobs: &[JobSummary]) -> impl Iterator<Item = Problem> {
    let mut names = BTreeSet::new();
    jobs.iter().filter_map(move |job| {
        let is_newest = names.insert((&job.project, &job.name)) || job.name.is_empty();
        let is_current = !job.state.is_over() || (is_newest && job.run_of.is_none());
        let health = job.health();
        (is_current && health.level.is_problem()).then(|| Problem {
            job: Some(job.id.clone()),
            ..Problem::new(health.level, health.sentence(&job.qualified_name()))
        })
    })
}

fn node_problems(node: &NodeView, all: &[NodeView]) -> impl Iterator<Item = Problem> {
    let is_successor =
        |other: &NodeView| other.name == node.name && other.state == NodeState::Alive;
    let found = match node.state {
        // The name alone would seem to mean the machine that has replaced it.
        NodeState::Dead if all.iter().any(is_successor) => {
            let id = node.id.get(..8).unwrap_or(&node.id);
            let text = format!(
                "the earlier node {name} ({id}) is unreachable; if the other one of that name has replaced it, run `starling nodes replace {id} {name}`",
                name = node.name
            );
            vec![(HealthLevel::Error, Some(text))]
        }
        NodeState::Left => Vec::new(),
        NodeState::Dead => {
            let (name, age) = (node.reference(), span(node.record_age_ms));
            let text = format!("{} is unreachable, last seen {age} ago", name.label());
            vec![(HealthLevel::Error, Some(text))]
        }
        NodeState::Alive | NodeState::Suspect => vec![
            (HealthLevel::Error, node.storage_problem()),
            (
                HealthLevel::Warning,
                node.disk_problem(LOW_DISK)
                    .filter(|_| node.storage_fault.is_none()),
            ),
            (HealthLevel::Warning, clock_off(node)),
            (HealthLevel::Error, blocked_port(node)),
            (HealthLevel::Warning, unisolated_tasks(node)),
        ],
    };
    found.into_iter().filter_map(|(level, text)| {
        Some(Problem {
            node: Some(node.id.clone()),
            ..Problem::new(level, text?)
        })
    })
}

fn unisolated_tasks(node: &NodeView) -> Option<String> {
    let projects = node.labels.get(NodeView::UNISOLATED_TASKS)?;
    Some(format!(
        "{} runs tasks that are not isolated, because they started before their project was ({projects}); restart them",
        node.reference().label()
    ))
}

fn blocked_port(node: &NodeView) -> Option<String> {
    let port: u16 = node.labels.get(NodeView::BLOCKED_PORT)?.parse().ok()?;
    Some(format!(
        "processes on {} cannot reach their services; stop the other program that listens at port {port}",
        node.reference().label()
    ))
}

fn volume_problem(volume: &VolumeStatus) -> Option<Problem> {
    let name = &volume.name;
    let (level, text) = match (&volume.unavailable, &volume.last_error) {
        (Some(cause), _) => (
            HealthLevel::Error,
            format!("volume {name} is unavailable: {cause}"),
        ),
        _ if !volume.overdue => return None,
        (_, Some(cause)) => (
            HealthLevel::Warning,
            format!("the copy of volume {name} is overdue: {cause}"),
        ),
        (_, None) => (
            HealthLevel::Warning,
            format!("the copy of volume {name} is overdue"),
        ),
    };
    Some(Problem {
        volume: Some(name.clone()),
        ..Problem::new(level, text)
    })
}

fn diverged_leftovers(volume: &VolumeStatus) -> impl Iterator<Item = Problem> {
    let name = &volume.name;
    let diverged = volume.leftovers.iter().filter(|it| it.diverged);
    diverged.map(move |leftover| {
        let (aside, node) = (&leftover.name, leftover.node.label());
        let text = format!(
            "writes to volume {name} were set aside in {aside} on {node}; \
             save them with `starling volume export {aside} FILE --node {node}`, \
             then run `starling volume rm {name} --leftovers`"
        );
        Problem {
            volume: Some(name.clone()),
            ..Problem::new(HealthLevel::Warning, text)
        }
    })
}

impl NodeView {
    /// Describes the problem if the node cannot write to its disk.
    pub fn storage_problem(&self) -> Option<String> {
        let (node, fault) = (self.reference(), self.storage_fault.as_ref()?);
        Some(format!(
            "{} cannot write to its disk: {fault}",
            node.label()
        ))
    }

    /// Describes the problem if less than the fraction `least` of the node's disk is free.
    #[allow(clippy::cast_precision_loss)]
    pub fn disk_problem(&self, least: f64) -> Option<String> {
        let is_full = (self.free.disk as f64) < self.capacity.disk as f64 * least;
        is_full.then(|| {
            let (node, free) = (self.reference(), self.free.disk >> 20);
            format!(
                "the disk of {} is nearly full: {free} MiB free",
                node.label()
            )
        })
    }
}
