//! The next action that brings a service's jobs to its declaration.

use starling_wire::JobSpec;
use starling_wire::declared::{Service, Transition, Verb};

use super::Goal;
use crate::job::{Job, JobState};
use crate::replicas::is_service;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The jobs are as declared, or an update to the declared definition is in progress.
    Keep,
    /// The current job has yet to exit.
    AwaitExit,
    Create,
    Update,
    CancelUpdate,
    Retarget,
    /// Sets the count of the newest job, and restarts its finished replicas. `None` releases a pinned count.
    Scale(Option<u32>),
    Stop,
}

/// Plans for a service with its `current` job, and the `update` that is replacing that job.
pub(crate) fn plan(service: &Service, goal: &Goal, current: &Job, update: Option<&Job>) -> Action {
    let settled = service
        .current
        .as_ref()
        .map(|it| it.settled)
        .unwrap_or_default();
    match current.state {
        JobState::Active if !goal.runs => return Action::Stop,
        JobState::Active => {}
        JobState::Stopping => return Action::AwaitExit,
        JobState::Stopped if goal.runs => return Action::Create,
        JobState::Finished if goal.runs && runs_again(service, &current.spec, goal) => {
            return Action::Create;
        }
        JobState::Stopped | JobState::Finished => return Action::Keep,
    }
    let newest = update.unwrap_or(current);
    // The job would wait for a run of another job that a later `apply` has replaced.
    let is_misdirected = newest.update.released == 0
        && (service.definition.stamp.at > newest.version().definition
            && service.definition.verb == Verb::Apply)
        && (update.is_some() || !newest.spec.after.is_empty())
        && !newest.update.complete
        && !newest.has_started()
        && (&newest.spec.after, &newest.spec.pipeline.jobs)
            != (&goal.spec.after, &goal.spec.pipeline.jobs)
        && service.definition.stamp.at > settled;
    match (newest.spec.transition_to(&goal.spec), update) {
        (Transition::Update | Transition::Replace, Some(_)) => return Action::CancelUpdate,
        (_, Some(_)) if is_misdirected => return Action::CancelUpdate,
        (_, None) if is_misdirected => return Action::Stop,
        (Transition::Replace, None) => return Action::Stop,
        (Transition::Update, None) => return Action::Update,
        (Transition::Retarget, _) => return Action::Retarget,
        (Transition::Keep, _) => {}
    }
    // Stored rows can describe a job that 0.3.0 scaled without writing a register.
    if !is_service(&newest.spec) || service.count.stamp.node.is_none() {
        return Action::Keep;
    }
    let count = count_for(&newest.spec, goal);
    let is_missing = current.counts.ended() > current.completed_replicas();
    let restores = update.is_none() && is_missing && service.count.stamp.at > settled;
    match restores || (count != requested_count(newest) && !newest.spec.sharing.each_node) {
        true => Action::Scale(count),
        false => Action::Keep,
    }
}

/// Whether a service whose job has finished with `spec` needs another. A job with one attempt can fail while the update
/// to a later definition is under way. That update is then given up, although its command counts as carried out.
pub(crate) fn runs_again(service: &Service, spec: &JobSpec, goal: &Goal) -> bool {
    let settled = service.current.as_ref().map(|current| current.settled);
    service.run.stamp.at > settled.unwrap_or_default()
        || spec.transition_to(&goal.spec) > Transition::Retarget
}

/// The count that a job should have. Only a job with a range can do without one.
pub(crate) fn count_for(spec: &JobSpec, goal: &Goal) -> Option<u32> {
    goal.count
        .or_else(|| spec.sizing.count.is_none().then_some(goal.spec.count))
}

/// The count that a user has given a job. `None` if its target chooses.
pub(crate) fn requested_count(job: &Job) -> Option<u32> {
    let (spec, sizing) = (&job.spec, &job.spec.sizing);
    match sizing.is_default() && !spec.sharing.each_node {
        true => Some(job.wanted()),
        false => sizing
            .pinned
            .or_else(|| sizing.count.is_none().then_some(spec.count)),
    }
}
