//! Where a task is running as far as users are concerned. The engine keeps a task on an unreachable node as placed while it
//! waits for the node, and counts a replica that is being moved as pending while its old placement still serves.

use std::time::Duration;

use starling_engine::{Counts, Engine, Job, Task, TaskState};
use starling_gossip::MemberState;
use starling_placement::{Need, NodeFacts, could_ever};
use starling_wire::{JobSpec, NodeId, Time};

use super::views::node_ref;

/// The placement that represents a task: the old one during a move.
pub(crate) fn shown<'a>(engine: &'a Engine, job: &Job, index: u32, task: &'a Task) -> &'a Task {
    engine.outgoing(job.task_id(index)).unwrap_or(task)
}

/// The unreachable node on which a task is placed, and when it became unreachable.
fn lost_on(engine: &Engine, task: &Task) -> Option<(NodeId, Time)> {
    let is_placed = matches!(task.state, TaskState::Starting | TaskState::Running);
    let node = task.node.filter(|_| is_placed)?;
    let dead_since = || {
        let member = engine.gossip().member(&node)?;
        (!member.state.is_live()).then_some(member.since)
    };
    Some((node, engine.absent_since(&node).or_else(dead_since)?))
}

/// A task's state. A task on an unreachable node is pending.
pub(crate) fn state(engine: &Engine, task: &Task) -> TaskState {
    match lost_on(engine, task) {
        Some(_) => TaskState::Pending,
        None => task.state,
    }
}

/// The number of a job's tasks in each state that is shown.
pub fn counts(engine: &Engine, job: &Job) -> Counts {
    let mut counts = Counts {
        pending: 0,
        starting: 0,
        running: 0,
        ..job.counts
    };
    let tasks = (0..).zip(&job.tasks);
    let open = tasks.filter(|(_, task)| !task.state.is_over());
    for (index, task) in open.take(job.counts.open() as usize) {
        match state(engine, shown(engine, job, index, task)) {
            TaskState::Starting => counts.starting += 1,
            TaskState::Running => counts.running += 1,
            _ => counts.pending += 1,
        }
    }
    counts
}

/// The wait reason of a task that is being moved or whose node is unreachable.
pub(crate) fn waits_for(engine: &Engine, job: &Job, index: u32, task: &Task) -> Option<String> {
    if let Some(old) = engine.outgoing(job.task_id(index)) {
        if old.leaves_at.is_some() {
            return Some("the task to exit before it is replaced".to_owned());
        }
        return Some(
            match task.node.filter(|_| task.state != TaskState::Pending) {
                Some(node) => format!("its replacement on {}", node_ref(engine, &node).label()),
                None => "a node for its replacement".to_owned(),
            },
        );
    }
    let (node, since) = lost_on(engine, task)?;
    let name = node_ref(engine, &node);
    let (name, downtime) = (name.label(), engine.gossip().now().since(since));
    let homes = engine.homes_of(&job.spec, job.has_one_replica());
    let there = homes.iter().find(|home| home.node == Some(node));
    let limit = Duration::from_millis(job.spec.replace_after_ms);
    let rest = match there.map(|home| home.volume.as_str()) {
        Some(volume) => {
            let is_live = |node| engine.gossip().state(node).is_some_and(|it| it.is_live());
            let mut copies = engine
                .volumes()
                .filter(|it| it.volume == volume)
                .flat_map(|home| {
                    engine
                        .volume_copies()
                        .filter(|it| it.volume == home.volume && it.is_of(home))
                });
            let has_copy = copies.any(|copy| is_live(&copy.node));
            let policy = job.spec.volume_copies.get(volume);
            let lost_after = policy
                .and_then(|policy| policy.lost_after_ms)
                .map(Duration::from_millis);
            let remedy = engine.volume_remedy(volume, name);
            let note = match lost_after {
                _ if !has_copy && policy.is_some() => {
                    format!("; no reachable node has an intact copy; {remedy}")
                }
                Some(limit) if downtime / 2 > limit => format!(
                    "; the failover is overdue, so if {name} is switched off, run `starling volume promote {volume}`"
                ),
                Some(limit) => format!("; it continues from a copy after {}", span(limit)),
                None => format!("; {remedy}"),
            };
            let downtime = span(downtime);
            return Some(format!(
                "{name}, which has its volume {volume} and has been unreachable for {downtime}{note}"
            ));
        }
        None if job.spec.waits_for_host(job.owners.len()) => {
            format!(
                "the task may still run there; if that node is lost, run `starling nodes rm {name}`"
            )
        }
        None if limit > downtime => format!("the task will be rescheduled after {}", span(limit)),
        None => "the task will be rescheduled shortly".to_owned(),
    };
    Some(format!(
        "its node {name}, unreachable for {}; {rest}",
        span(downtime)
    ))
}

/// Formats a duration to whole seconds with at most two units, such as `45s`, `2m8s` or `3h`.
pub fn span(duration: Duration) -> String {
    let ((major, unit), (minor, subunit)) = match duration.as_secs() {
        seconds @ 0..60 => return format!("{seconds}s"),
        seconds @ 60..3_600 => ((seconds / 60, 'm'), (seconds % 60, 's')),
        seconds => ((seconds / 3_600, 'h'), (seconds / 60 % 60, 'm')),
    };
    match minor {
        0 => format!("{major}{unit}"),
        _ => format!("{major}{unit}{minor}{subunit}"),
    }
}

/// A warning for a job that only offline nodes could run.
pub fn offline_warning(engine: &Engine, spec: &JobSpec) -> Option<String> {
    let need = Need {
        resources: spec.need,
        constraints: &spec.constraints,
        class: starling_placement::ClassId::default(),
        max_slowdown: f64::INFINITY,
    };
    let mut names = Vec::new();
    for member in engine.gossip().members() {
        let Some(fixed) = member.fixed else { continue };
        let facts = NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        };
        match member.state {
            _ if could_ever(&need, &facts).is_err() => {}
            MemberState::Alive | MemberState::Suspect => return None,
            MemberState::Dead | MemberState::Left => names.push(fixed.name.as_str()),
        }
    }
    names.sort_unstable();
    names.truncate(3);
    (!names.is_empty()).then(|| {
        format!(
            "no online node can run this job; waiting for {}",
            names.join(" or ")
        )
    })
}
