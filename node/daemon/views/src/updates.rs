//! API views of rolling updates.

use starling_api::{TaskState, UpdateState, UpdateView};
use starling_engine::{Counts, Engine, Job, Task};

use super::presence;

/// The update by which a job replaces or replaced an earlier version, if any.
pub(crate) fn view(engine: &Engine, job: &Job) -> Option<UpdateView> {
    let replaces = job.spec.replaces?;
    let state = match job.update {
        update if update.complete => UpdateState::Complete,
        _ if is_rolled_back(job) || !job.is_updating() => UpdateState::TakenBack,
        update if update.paused => UpdateState::Paused,
        _ => UpdateState::UnderWay,
    };
    let reason = engine.update_reason(job.id).map(str::to_owned);
    Some(UpdateView {
        replaces: replaces.to_string(),
        state,
        ready: ready(engine, job),
        reason: reason.filter(|_| state != UpdateState::Complete),
    })
}

/// The number of a job's tasks that take requests.
pub(crate) fn ready(engine: &Engine, job: &Job) -> u32 {
    let tasks = (0..).zip(&job.tasks);
    let shown = tasks.map(|(index, task)| presence::shown(engine, job, index, task));
    let ready = shown.filter(|task| serves(engine, task));
    u32::try_from(ready.count()).unwrap_or(u32::MAX)
}

/// Whether a task is ready, on a node that is reachable.
pub(crate) fn serves(engine: &Engine, task: &Task) -> bool {
    is_ready(task) == Some(true) && presence::state(engine, task) == task.state
}

/// Whether the update was rolled back, so that the previous version keeps running.
pub(crate) const fn is_rolled_back(job: &Job) -> bool {
    job.update.given_up && !job.update.complete
}

/// Whether a task is ready. `None` if it is not running.
pub(crate) fn is_ready(task: &Task) -> Option<bool> {
    let runs = super::views::state(task.state) == TaskState::Running;
    runs.then(|| task.ready_since.is_some() && task.leaves_at.is_none() && !task.halting)
}

/// The number of tasks waiting for placement. Excludes tasks beyond the job's current replica limit.
pub(crate) fn pending(engine: &Engine, job: &Job, counts: Counts) -> u32 {
    if job.spec.schedule.is_some() {
        // A scheduled job is never placed; only its runs are.
        return 0;
    }
    let placed = counts.starting + counts.running;
    match engine.quota(job) {
        Some(quota) => counts.pending.min(quota.saturating_sub(placed)),
        None => counts.pending,
    }
}

/// The wait reason of a task that is beyond its job's current replica limit.
pub(crate) fn waits_for(engine: &Engine, job: &Job) -> Option<String> {
    if job.spec.batch.offers {
        let placed = job.counts.starting + job.counts.running;
        let is_spare = placed >= engine.quota(job)? && job.waits.is_none();
        return is_spare.then(|| "demand from its framework".to_owned());
    }
    if job.is_scaled_to_zero() {
        return Some("`starling start`; the service is scaled to 0".to_owned());
    }
    if job.is_asleep() && job.spec.sizing.has_backlog() {
        return Some("an item in its queue".to_owned());
    }
    if job.is_asleep() {
        return Some("a connection; the service is asleep".to_owned());
    }
    let quota = engine.quota(job)?;
    let placed = job.counts.starting + job.counts.running;
    let is_automatic = job.spec.sizing.count.is_some() && job.spec.sizing.pinned.is_none();
    (placed >= quota).then(|| match job.is_updating() {
        true => "its turn in the rolling update".to_owned(),
        false if job.spec.sharing.each_node => "another node that accepts its tasks".to_owned(),
        false if is_automatic => "more load; the target does not need this task".to_owned(),
        false => "a replica slot; an update or a scale-down has left none for this task".to_owned(),
    })
}
