//! The state of updates, and the decision on the next step of each.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::job::Partition;
use starling_wire::update::{OnFailure, Order};
use starling_wire::{JobId, JobSpec, NodeId, Outcome, Time, Update, UpdateProgress};

use super::step::{TaskCounts, next};
use super::trial::Trial;
use crate::job::{Job, Task, TaskState};
use crate::text;

/// If a new task finds no capacity within this time, an old task is stopped first.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for unreachable owners before a rolled-back job is stopped.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);
/// An update fails when one of its tasks has crashed this often.
const MAX_CRASHES: u32 = 3;
/// The reason of an update that waits for its hosts.
const FETCHING: &str = "fetching its images, files and secrets";

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Wait,
    Advance(UpdateProgress),
    /// A staged update gives further nodes to the new version.
    Widen(u64),
    /// All tasks of the current stage are ready.
    EndOfStage,
    /// The next step stops an old task, and the hosts lack the content of its replacement.
    Fetch,
    /// Old tasks of the last step are still placed. Another owner may have made that step during a partition.
    Withdraw,
    Complete,
    Fail(OnFailure, String),
}

/// The part of an update that may proceed.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scope {
    Whole,
    /// This many new tasks.
    Canaries(u32),
    /// The next step of a service on each node, and the nodes that it gives to the new version.
    Nodes(Step, Vec<NodeId>),
}

/// The updates that this node knows of.
#[derive(Debug, Default)]
pub(in crate::owner) struct Updates {
    /// The job that replaces each job. Of several, the one submitted last.
    successors: SortedMap<JobId, (Time, JobId)>,
    /// When each update last advanced or was rolled back, and how many tasks were ready then.
    progress: SortedMap<JobId, (Time, u32)>,

    /// The reason why each update waits, or was paused or rolled back.
    reasons: SortedMap<JobId, String>,
    /// For updates whose earlier job is unknown here, the node that reported acting for that job.
    holders: SortedMap<JobId, NodeId>,
    /// The measurements of the current stage of each staged update.
    pub(super) trials: SortedMap<JobId, Trial>,
}

/// The conditions of an update, apart from its two jobs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    /// A new task fits on no node.
    pub(super) lacks_capacity: bool,
    /// The nodes of the next step have the images, files and secrets.
    pub(super) is_fetched: bool,
    /// A node has reported an anonymous volume that the new task takes over.
    pub(super) has_anonymous_volume: bool,
}

impl Updates {
    /// Registers a job.
    pub(in crate::owner) fn insert(&mut self, job: &Job) {
        if let Some(before) = job.spec.replaces {
            let key = job.version_key();
            let next = self.successors.entry(before).or_insert(key);
            *next = key.max(*next);
        }
    }

    /// Removes a deleted job.
    pub(in crate::owner) fn remove(&mut self, job: &Job) {
        self.successors.remove(&job.id);
        self.progress.remove(&job.id);
        self.reasons.remove(&job.id);
        self.holders.remove(&job.id);
        self.trials.remove(&job.id);
        if let Some(before) = &job.spec.replaces
            && self.successors.get(before) == Some(&job.version_key())
        {
            self.successors.remove(before);
        }
    }

    pub(in crate::owner) fn successor(&self, id: JobId) -> Option<JobId> {
        self.successors.get(&id).map(|(_, next)| *next)
    }

    /// Submission time of the latest job that replaces `id`.
    pub(super) fn successor_submitted(&self, id: JobId) -> Option<Time> {
        self.successors.get(&id).map(|(at, _)| *at)
    }

    /// When an update last advanced or was rolled back, and how many tasks were ready then.
    pub(super) fn last_progress(&self, id: JobId) -> Option<(Time, u32)> {
        self.progress.get(&id).copied()
    }

    pub(super) fn note_progress(&mut self, id: JobId, at: Time, ready: u32) {
        self.progress.insert(id, (at, ready));
    }

    /// Keeps an update from timing out, although it has lacked capacity for long enough to stop an old task.
    pub(super) fn extend(&mut self, id: JobId, now: Time) {
        if let Some((since, _)) = self.progress.get_mut(&id) {
            *since = (*since).max(now - CAPACITY_TIMEOUT);
        }
    }

    pub(super) fn reset_progress(&mut self, id: JobId) {
        self.progress.remove(&id);
    }

    /// The reason why an update was paused or rolled back.
    pub(super) fn reason(&self, id: JobId) -> Option<&str> {
        self.reasons.get(&id).map(String::as_str)
    }

    pub(super) fn set_reason(&mut self, id: JobId, reason: &str) {
        self.reasons.insert(id, reason.to_owned());
    }

    /// The node that acts for the job which `id` replaces, if that job is unknown here.
    pub(super) fn holder(&self, id: JobId) -> Option<NodeId> {
        self.holders.get(&id).copied()
    }

    pub(super) fn set_holder(&mut self, id: JobId, node: NodeId) {
        self.holders.insert(id, node);
    }

    pub(super) fn forget_holder(&mut self, id: JobId) {
        self.holders.remove(&id);
    }

    /// Whether a rolled-back job may be stopped, when `copies` of its owners know of the rollback.
    pub(super) fn may_end_rollback(
        &mut self,
        job: &Job,
        copies: usize,
        all_know: bool,
        now: Time,
    ) -> bool {
        let (since, _) = *self.progress.entry(job.id).or_insert((now, 0));
        match since + ROLLBACK_TIMEOUT <= now {
            true => copies * 2 >= job.owners.len(),
            false => all_know && copies >= job.owners.len(),
        }
    }

    /// The next step of the update from `old` to `job`.
    pub(super) fn advance(
        &mut self,
        job: &Job,
        (old, scope): (Option<&Job>, &Scope),
        conditions: Conditions,
        now: Time,
    ) -> Step {
        let Conditions {
            lacks_capacity,
            is_fetched,
            has_anonymous_volume,
        } = conditions;
        let usual = Update::default();
        let update = job.spec.update.as_deref().unwrap_or(&usual);
        let ready = ready_tasks(job, job.watch(), now);
        let known = self.last_progress(job.id);
        let (since, most) = known.unwrap_or((now, 0));
        let since = if ready > most { now } else { since };
        let within = Duration::from_millis(update.within_ms);
        if self
            .reasons
            .remove(&job.id)
            .is_some_and(|it| it == FETCHING)
            && !is_fetched
            && since + within <= now
        {
            return Step::Fail(
                update.on_failure,
                "its images, files or secrets did not arrive in time".to_owned(),
            );
        }
        let is_at_rest = match scope {
            Scope::Whole => false,
            Scope::Canaries(count) => ready >= *count,
            Scope::Nodes(step, _) => matches!(step, Step::EndOfStage | Step::Complete),
        };
        if let Some(failure) = failure(job, !is_at_rest && since + within <= now) {
            return Step::Fail(update.on_failure, failure);
        }
        let canaries = match scope {
            Scope::Nodes(Step::Wait, _) => {
                self.note_progress(job.id, since, ready.max(most));
                return Step::Wait;
            }
            Scope::Nodes(Step::Widen(_), _) if !is_fetched => {
                self.note_progress(job.id, since, ready.max(most));
                self.set_reason(job.id, FETCHING);
                return Step::Fetch;
            }
            Scope::Nodes(step, _) => {
                self.note_progress(job.id, now, ready);
                return step.clone();
            }
            Scope::Canaries(_) if is_at_rest => {
                self.note_progress(job.id, now, ready);
                return Step::EndOfStage;
            }
            Scope::Canaries(count) => Some(*count),
            Scope::Whole => None,
        };
        let seen = TaskCounts {
            wanted: job.wanted(),
            ready,
            old: old.map_or(0, Job::wanted),
            old_placed: old.map_or(0, |old| old.counts.starting + old.counts.running),
        };
        let stops_first = match update.order {
            _ if job.spec.sharing.each_node || seen.wanted == 0 => true,
            _ if old
                .into_iter()
                .chain([job])
                .any(|it| it.spec.partition == Partition::Stop) =>
            {
                true
            }
            Order::StartFirst => false,
            Order::StopFirst => true,
            Order::Automatic => {
                let is_barred = has_anonymous_volume
                    || old.is_some_and(|old| conflicts_with(&old.spec, &job.spec));
                is_barred || (lacks_capacity && since + CAPACITY_TIMEOUT <= now)
            }
        };
        let step = next(stops_first, (update.at_once, canaries), seen, job.update);
        if stops_first && !is_fetched && step.withdrawn > job.update.withdrawn {
            self.note_progress(job.id, since, ready.max(most));
            self.set_reason(job.id, FETCHING);
            return Step::Fetch;
        }
        let advances = step != job.update;
        let since = if advances { now } else { since };
        self.note_progress(job.id, since, ready.max(most));
        match step {
            _ if seen.ready >= seen.wanted && seen.old_placed == 0 => Step::Complete,
            _ if advances => Step::Advance(step),
            _ if seen.old_placed > seen.old.saturating_sub(step.withdrawn) => Step::Withdraw,
            _ => Step::Wait,
        }
    }
}

/// Number of tasks that have been ready for `watch`, have succeeded or were stopped.
pub(super) fn ready_tasks(job: &Job, watch: Duration, now: Time) -> u32 {
    let ready = job.tasks.iter().filter(|it| has_passed(it, watch, now));
    u32::try_from(ready.count()).unwrap_or(u32::MAX)
}

pub(super) fn has_passed(task: &Task, watch: Duration, now: Time) -> bool {
    match task.state {
        TaskState::Succeeded | TaskState::Stopped => true,
        TaskState::Running => task.ready_since.is_some_and(|since| since + watch <= now),
        _ => false,
    }
}

/// The reason why an update has failed, if it has.
pub(super) fn failure(job: &Job, is_late: bool) -> Option<String> {
    for (index, task) in (0..).zip(&job.tasks) {
        let id = text::task_name(job.task_id(index), Some(&job.spec));
        let ended = task.outcome.as_ref().map(Outcome::to_string);
        if task.state == TaskState::Failed {
            return Some(format!("task {id} failed: {}", ended.unwrap_or_default()));
        }
        let crashes = task.crashes();
        if !task.state.is_over() && crashes >= MAX_CRASHES {
            let last = task.past.last().map(|past| past.why.clone()).or(ended);
            let last = last.unwrap_or_else(|| "cause unknown".to_owned());
            return Some(format!(
                "task {id} exited {crashes} times during the update: {last}"
            ));
        }
    }
    let waits = || job.waits.as_ref().map(|(_, text)| text.clone());
    is_late.then(|| match waits().filter(|_| job.counts.pending > 0) {
        Some(waits) => format!("no further task became ready in time; waiting for {waits}"),
        None => "no further task became ready in time".to_owned(),
    })
}

/// Whether an old task may have to exit before a new one can start.
fn conflicts_with(old: &JobSpec, new: &JobSpec) -> bool {
    let (wanted, held) = (new.reserved_ports(), old.reserved_ports());
    if wanted
        .iter()
        .any(|port| held.iter().any(|other| port.bars(other)))
    {
        return true;
    }
    // The new task takes these over from the old one.
    if old.has_anonymous_volumes() || new.has_anonymous_volumes() {
        return true;
    }
    if old.has_static_address() && new.has_static_address() {
        return true;
    }
    // The ports that containers on the host network listen on are not declared.
    let shares_network = |spec: &JobSpec| {
        let container = spec.container.as_ref();
        container.is_some_and(|container| container.runtime.host_network)
    };
    if shares_network(old) && shares_network(new) {
        return true;
    }
    new.shares_state_with(old)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, at, job};

    const FREE: Conditions = Conditions {
        lacks_capacity: false,
        is_fetched: true,
        has_anonymous_volume: false,
    };
    const FULL: Conditions = Conditions {
        lacks_capacity: true,
        ..FREE
    };

    fn running(id: u64) -> Job {
        let mut job = job(id, 1);
        job.task_mut(0).unwrap().place(A, 1, None, None);
        job.task_mut(0).unwrap().start(at(0));
        job
    }

    fn advance(released: u32, withdrawn: u32) -> Step {
        Step::Advance(UpdateProgress {
            released,
            withdrawn,
            ..UpdateProgress::default()
        })
    }

    #[test]
    fn the_old_task_stops_first_only_after_a_wait_for_capacity() {
        let (mut updates, old, mut new) = (Updates::default(), running(1), job(2, 1));
        assert_eq!(
            updates.advance(&new, (Some(&old), &Scope::Whole), FULL, at(0)),
            advance(1, 0)
        );
        new.update.released = 1;
        assert_eq!(
            updates.advance(&new, (Some(&old), &Scope::Whole), FULL, at(2)),
            Step::Wait
        );
        assert_eq!(
            updates.advance(&new, (Some(&old), &Scope::Whole), FREE, at(3)),
            Step::Wait
        );
        assert_eq!(
            updates.advance(&new, (Some(&old), &Scope::Whole), FULL, at(3)),
            advance(1, 1)
        );
        new.update.withdrawn = 1;
        assert_eq!(
            updates.advance(&new, (Some(&old), &Scope::Whole), FULL, at(4)),
            Step::Withdraw
        );
    }

    #[test]
    fn a_task_that_never_becomes_ready_fails_the_update() {
        let (mut updates, old, mut new) = (Updates::default(), running(1), job(2, 1));
        new.update.released = 1;
        let within = Update::default().within_ms / 1_000;
        let steps = [0, within - 1, within]
            .map(|now| updates.advance(&new, (Some(&old), &Scope::Whole), FREE, at(now)));
        assert!(matches!(
            steps,
            [Step::Wait, Step::Wait, Step::Fail(OnFailure::RollBack, _)]
        ));
    }

    #[test]
    fn a_rollback_waits_for_all_owners_and_later_for_half() {
        let (mut updates, job) = (Updates::default(), job(2, 1));
        for (copies, all_know, now, ends) in [
            (3, true, 0, true),
            (3, false, 0, false),
            (2, true, 599, false),
            (2, false, 600, true),
            (1, true, 600, false),
        ] {
            assert_eq!(
                updates.may_end_rollback(&job, copies, all_know, at(now)),
                ends
            );
        }
    }
}
