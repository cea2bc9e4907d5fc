//! The limits of isolated projects on this node, and the labels that describe its isolation.

use std::collections::BTreeMap;

use starling_api::NodeView;
use starling_engine::Engine;
use starling_exec::{Executors, IsolationError, IsolationSupport, ProjectLimits};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::labels::ISOLATION;
use starling_wire::job::DEFAULT_CPU;

/// The process limit of a project for each core, and its minimum.
const PIDS_PER_CORE: u32 = 512;
const MIN_PIDS: u32 = 4_096;
/// Maximum length of the label that names projects, in bytes.
const MAX_LABEL: usize = 120;

/// The limits of the isolated projects, by their users.
pub(crate) fn limits(engine: &Engine) -> SortedMap<u32, ProjectLimits> {
    let roster = engine.roster();
    let users = engine
        .hosted()
        .filter_map(|it| Some((it.job, roster.project_user(&it.spec?.project)?)));
    let users: SortedMap<_, _> = users.collect();
    let mut reserved = SortedMap::<u32, (u32, u64)>::new();
    for held in engine.held() {
        if let Some(user) = users.get(&held.task.job) {
            let (cpu, memory) = reserved.entry(*user).or_default();
            *cpu = cpu.saturating_add(held.reserves.cpu);
            *memory = memory.saturating_add(held.reserves.memory);
        }
    }
    let (projects, capacity) = (engine.projects(), &engine.gossip().my_fixed().capacity);
    let limits = roster.isolated().iter().map(|(name, user)| {
        let (cpu, memory) = reserved.get(user).copied().unwrap_or_default();
        let project = projects.iter().find(|it| it.name == *name);
        let quota = project
            .map(|it| it.quota.get("memory"))
            .filter(|bytes| *bytes > 0);
        let limits = ProjectLimits {
            memory: quota.unwrap_or_else(|| memory.max(capacity.memory / 4 * 3)),
            pids: MIN_PIDS.max(capacity.cpu / 1_000 * PIDS_PER_CORE),
            weight: cpu.max(DEFAULT_CPU),
        };
        (*user, limits)
    });
    limits.collect()
}

/// Publishes the kinds of tasks that this node can isolate.
pub struct IsolationLabel {
    support: IsolationSupport,
    /// The last logged reasons for processes and for containers.
    logged: [Option<String>; 2],
}

impl IsolationLabel {
    pub const fn new(support: IsolationSupport) -> Self {
        Self {
            support,
            logged: [None, None],
        }
    }

    /// Sets the label, and logs new reasons for a missing kind. Returns whether the label has changed.
    pub fn update(&mut self, executors: &Executors, labels: &mut BTreeMap<String, String>) -> bool {
        let reason =
            |result: &Result<(), IsolationError>| result.as_ref().err().map(ToString::to_string);
        let old_runner =
            || (!executors.can_isolate_processes()).then(|| IsolationError::OldRunner.to_string());
        let processes = reason(&self.support.common)
            .or_else(|| reason(&self.support.processes))
            .or_else(old_runner);
        let runtime = executors.containers().can_isolate();
        let containers = runtime.and_then(|is_able| {
            reason(&self.support.common)
                .or_else(|| (!is_able).then(|| IsolationError::Runtime.to_string()))
        });
        let value = match (
            processes.is_none(),
            runtime.is_some() && containers.is_none(),
        ) {
            (true, true) => Some("all"),
            (true, false) => Some("processes"),
            (false, true) => Some("containers"),
            (false, false) => None,
        };
        let reasons = [("processes", processes), ("containers", containers)];
        for ((kind, reason), logged) in reasons.into_iter().zip(&mut self.logged) {
            if let Some(reason) = reason.as_ref().filter(|_| reason != *logged) {
                tracing::info!("this node runs no {kind} of isolated projects: {reason}");
            }
            *logged = reason;
        }
        super::conditions::apply([(ISOLATION, value)], labels)
    }
}

/// Publishes the isolated projects with tasks from before their isolation. Returns whether the label has changed.
pub(crate) fn update_unisolated(
    engine: &Engine,
    executors: &Executors,
    labels: &mut BTreeMap<String, String>,
) -> bool {
    let jobs = engine
        .hosted()
        .filter_map(|it| Some((it.job, &*it.spec?.project)));
    let jobs: SortedMap<_, _> = jobs
        .filter(|(_, it)| engine.roster().project_user(it).is_some())
        .collect();
    let isolated = executors.containers().isolated();
    let running = engine
        .held()
        .filter(|it| it.runs && jobs.contains_key(&it.task.job));
    let earlier = running.filter(|it| isolated.project_user((it.task, it.epoch)).is_none());
    let projects: SortedSet<&str> = earlier
        .filter_map(|it| jobs.get(&it.task.job).copied())
        .collect();
    let mut text = Vec::from_iter(projects).join(" ");
    while text.len() > MAX_LABEL {
        text.pop();
    }
    let value = Some(&*text).filter(|it| !it.is_empty());
    super::conditions::apply([(NodeView::UNISOLATED_TASKS, value)], labels)
}
