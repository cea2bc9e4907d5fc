//! Computes a job's health from the state of its tasks.

use std::time::Duration;

use starling_api::{JobCondition, JobHealth, JobSummary, TargetKind, TargetState, TargetView};
use starling_engine::{Engine, Job, JobState, Task, TaskState};
use starling_wire::job::Partition;
use starling_wire::schedule::Overlap;
use starling_wire::{Health, Restart, Time};

use super::{presence, updates, views};
use crate::dates::Dates;

/// Number of crashes in a row that make a crash loop.
const CRASH_LOOP: u32 = 3;
/// A crash loop has ended when the task has run this much longer than its last attempt.
const RECOVERY_MARGIN: Duration = Duration::from_secs(10);
/// How long a replica may wait for its dependencies, or run without ever being ready, and still count as starting.
const START_GRACE: Duration = Duration::from_secs(120);
/// Time in which a new version gets a node and a lease.
const PLACEMENT_GRACE: Duration = Duration::from_secs(3);
/// How long the new task of an update may run while no replica is ready.
const UPDATE_GRACE: Duration = Duration::from_secs(10);
/// Time in which a restarted owner learns which tasks are ready.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long a scheduled run may wait, or cause later ones to be skipped, before the schedule counts as blocked.
const RUN_GRACE: Duration = Duration::from_secs(600);

type Verdict = (JobCondition, Option<String>);

/// The health of a job. `summary` is complete except for its health.
pub(crate) fn of(engine: &Engine, job: &Job, summary: &JobSummary, dates: Dates) -> JobHealth {
    let tasks = Tasks { engine, job };
    let is_service = job.spec.restart == Restart::Always && job.spec.schedule.is_none();
    let replicas = is_service.then(|| (tasks.ready_replicas(), job.wanted()));
    let (state, reason) = match job.state {
        _ if updates::is_rolled_back(job) => {
            let reason = engine.update_reason(job.id);
            let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
            (
                JobCondition::Replaced,
                Some(format!("the update was rolled back{reason}")),
            )
        }
        _ if engine.is_replaced(job.id) => (JobCondition::Replaced, None),
        JobState::Stopped if job.is_expired() => {
            let reason = "not renewed within `keep_alive`".to_owned();
            (JobCondition::Stopped, Some(reason))
        }
        JobState::Stopping => (JobCondition::Stopping, None),
        JobState::Stopped => (JobCondition::Stopped, None),
        JobState::Finished if job.counts.failed > 0 => (JobCondition::Failed, tasks.failure()),
        JobState::Finished => (JobCondition::Succeeded, None),
        JobState::Active if job.spec.schedule.is_some() => schedule(engine, job, dates),
        JobState::Active => match replicas {
            Some((ready, _)) => tasks.service(ready, summary),
            None => tasks.batch(summary),
        },
    };
    let (state, reason) = match state {
        JobCondition::Healthy | JobCondition::Starting | JobCondition::Scheduled
            if engine.may_miss_nodes(job) =>
        {
            let reason = "the cluster is too large for `each-node`, so some nodes may have no task; set `count` instead";
            (JobCondition::Degraded, Some(reason.to_owned()))
        }
        JobCondition::Down if tasks.lacks_reports() => {
            let owner = views::node_ref(engine, &job.actor);
            let reason = format!(
                "the state of its tasks is unknown, because its owner {} is restarting or does not respond",
                owner.label()
            );
            (JobCondition::Degraded, Some(reason))
        }
        _ => (state, reason),
    };
    let mut health = JobHealth::new(state, replicas, reason);
    health.ended_at_ms = job.finished.map(|at| dates.millis(at));
    health
}

/// Describes a run that is not placed in time, or that has long kept later ones from starting.
fn blocked_run(engine: &Engine, job: &Job, dates: Dates) -> Option<String> {
    let now = dates.millis(engine.gossip().now()) / 1_000;
    let skips = job.spec.schedule.as_ref()?.overlap == Overlap::Skip;
    engine
        .jobs()
        .filter(|run| run.state == JobState::Active)
        .find_map(|run| {
            let (planned, name) = (
                run.spec.run_of.filter(|of| of.job == job.id)?.planned,
                &run.spec.name,
            );
            let (is_overtaken, is_old) =
                (job.planned > planned, now > planned + RUN_GRACE.as_secs());
            if run.waits.is_some()
                && run.counts.starting + run.counts.running == 0
                && (is_overtaken || is_old)
            {
                return Some(format!(
                    "its run {name} is blocked: {}",
                    Tasks { engine, job: run }.cause()?
                ));
            }
            (skips && is_overtaken && is_old)
                .then(|| format!("runs are skipped, because {name} is still active"))
        })
}

/// A scheduled job is degraded while a run is blocked, and has failed if one of its latest finished runs has.
fn schedule(engine: &Engine, job: &Job, dates: Dates) -> Verdict {
    if let Some(reason) = blocked_run(engine, job, dates) {
        return (JobCondition::Degraded, Some(reason));
    }
    let runs = engine.jobs().filter(|run| run.state.is_over());
    let runs = runs.filter_map(|run| Some((run.spec.run_of.filter(|of| of.job == job.id)?, run)));
    let last = runs.max_by_key(|(of, run)| (of.planned, run.counts.failed));
    match last.and_then(|(_, job)| Tasks { engine, job }.failure()) {
        Some(reason) => (
            JobCondition::Failed,
            Some(format!("in the last run, {reason}")),
        ),
        None => (JobCondition::Scheduled, None),
    }
}

fn missed_target(summary: &JobSummary) -> Option<String> {
    let target = summary.target.as_ref();
    // Without its backlog, a queue worker cannot grow.
    let is_blind = |it: &TargetView| it.kind == Some(TargetKind::Backlog) && it.reason.is_some();
    let target = target.filter(|target| target.state == TargetState::NotMet || is_blind(target))?;
    Some(match &target.reason {
        Some(reason) => format!("the target is not met: {reason}"),
        None => "the target is not met".to_owned(),
    })
}

/// The tasks of a job, as its acting owner knows them.
#[derive(Clone, Copy)]
struct Tasks<'a> {
    engine: &'a Engine,
    job: &'a Job,
}

impl<'a> Tasks<'a> {
    fn service(self, ready: u32, summary: &JobSummary) -> Verdict {
        let job = self.job;
        if job.is_asleep() {
            return (JobCondition::Asleep, None);
        }
        if job.wanted() == 0 {
            return match job.spec.sharing.each_node {
                true => (
                    JobCondition::Down,
                    Some("no node accepts its tasks".to_owned()),
                ),
                false => (JobCondition::Stopped, Some("scaled to 0".to_owned())),
            };
        }
        let wanted = job.wanted().saturating_sub(job.completed_replicas());
        let update = summary.update.as_ref().filter(|_| job.is_updating());
        if let Some(update) = update.filter(|_| job.update.paused) {
            let reason = update
                .reason
                .as_deref()
                .unwrap_or("new tasks are not ready");
            return (
                self.impaired(ready),
                Some(format!("the update is paused: {reason}")),
            );
        }
        if let Some(reason) = self.crash_loop() {
            return (JobCondition::CrashLooping, Some(reason));
        }
        let trouble = (ready < wanted)
            .then(|| {
                self.trouble()
                    .or_else(|| self.stall())
                    .or_else(|| self.outage(ready))
            })
            .flatten();
        match (update, trouble) {
            (Some(update), trouble) if ready > 0 || trouble.is_none() => {
                let progress = format!("{} of {wanted} tasks updated", update.ready);
                let wait = self.engine.stage_wait(job.id).map(str::to_owned);
                let cause = wait.or(trouble).or_else(|| self.cause());
                let cause = cause.map_or_else(String::new, |cause| format!("; {cause}"));
                (JobCondition::Updating, Some(progress + &cause))
            }
            (_, Some(reason)) => (self.impaired(ready), Some(reason)),
            _ if ready == 0 && self.has_lost_replica() => (JobCondition::Down, self.cause()),
            _ if ready < wanted => (JobCondition::Starting, self.cause()),
            _ => match missed_target(summary) {
                Some(reason) => (JobCondition::Degraded, Some(reason)),
                None => (JobCondition::Healthy, None),
            },
        }
    }

    /// Only the acting owner knows the tasks, and after its restart only when their hosts have reported.
    fn lacks_reports(self) -> bool {
        let started = self.engine.started();
        self.job.actor != self.engine.gossip().me()
            || (self.job.submitted < started && self.now().since(started) < REPORT_DELAY)
    }

    /// Why an update has long been without a ready replica of either version.
    fn outage(self, ready: u32) -> Option<String> {
        let is_late =
            |task: &Task| task.state == TaskState::Running && self.uptime(task) > UPDATE_GRACE;
        let (index, task) = self.missing().find(|it| is_late(it.1))?;
        (ready == 0 && self.job.is_updating()).then(|| self.describe(index, task))
    }

    /// Why no task of either version runs or is being started, unless the service is new or is waking.
    fn stall(self) -> Option<String> {
        let (spec, age) = (&self.job.spec, self.now().since(self.job.submitted));
        let versions = || self.previous().into_iter().chain([self]);
        // Hosts report the wait for a lease late, and nothing else delays a task without content to fetch.
        let only_leases =
            spec.partition == Partition::Stop && spec.files.is_empty() && spec.vm.is_none();
        let is_active = |task: &Task| match presence::state(self.engine, task) {
            TaskState::Pending => false,
            TaskState::Starting => !task.leasing && !only_leases,
            _ => true,
        };
        if spec.sizing.may_sleep() || versions().flat_map(Self::open).any(|it| is_active(it.1)) {
            return None;
        }
        let blocker = self.previous().and_then(|old| {
            let (index, task) = old.open().find(|it| it.1.state != TaskState::Pending)?;
            Some(format!(
                "in the previous version, {}",
                old.describe(index, task)
            ))
        });
        let grace = if spec.after.is_empty() {
            PLACEMENT_GRACE
        } else {
            START_GRACE
        };
        let was_down = self.previous().is_some_and(Self::has_lost_replica);
        blocker.or_else(|| self.cause().filter(|_| was_down || age > grace))
    }

    /// The version that is being replaced.
    fn previous(self) -> Option<Self> {
        let old = self.job.spec.replaces.filter(|_| self.job.is_updating())?;
        Some(Self {
            job: self.engine.job(old)?,
            ..self
        })
    }

    /// Whether a missing replica was rescheduled, so that its clients notice the time that it takes to start.
    fn has_lost_replica(self) -> bool {
        // A new acting owner knows of earlier moves before the hosts have reported.
        let has_moved = |(_, task): (_, &Task)| task.was_displaced() && task.epoch > 0;
        !self.job.spec.sizing.may_sleep() && self.missing().any(has_moved)
    }

    fn impaired(self, ready: u32) -> JobCondition {
        match ready {
            0 if self.crash_loop().is_some() => JobCondition::CrashLooping,
            0 => JobCondition::Down,
            _ => JobCondition::Degraded,
        }
    }

    fn batch(self, summary: &JobSummary) -> Verdict {
        // The framework handles failed launches, and its job is not pending while it has no demand.
        if self.job.spec.batch.offers {
            return match (summary.starting + summary.running, summary.pending) {
                (0, 0) => (JobCondition::Running, Some("idle".to_owned())),
                (0, _) => (JobCondition::Pending, self.cause()),
                _ => (JobCondition::Running, None),
            };
        }
        if let Some(reason) = self.crash_loop() {
            return (JobCondition::CrashLooping, Some(reason));
        }
        match self.failure().or_else(|| missed_target(summary)) {
            Some(reason) => (JobCondition::Degraded, Some(reason)),
            None if summary.starting + summary.running > 0 => (JobCondition::Running, None),
            None if self.is_displaced_server() => (JobCondition::Down, self.cause()),
            None => (JobCondition::Pending, self.cause()),
        }
    }

    /// Whether clients depend on a job that is no service, and that has lost its node and finds no other.
    fn is_displaced_server(self) -> bool {
        let has_clients =
            starling_request::snapshot_needs(&self.job.spec).serves && !self.job.spec.sharing.gang;
        has_clients && self.job.waits.is_some() && self.open().any(|(_, task)| task.epoch != 0)
    }

    /// The unfinished tasks, each as it is shown.
    fn open(self) -> impl Iterator<Item = (u32, &'a Task)> {
        let tasks = (0..).zip(&self.job.tasks);
        let open = tasks.filter(|(_, task)| !task.state.is_over());
        open.take(self.job.counts.open() as usize)
            .map(move |(index, task)| (index, presence::shown(self.engine, self.job, index, task)))
    }

    /// The number of ready replicas, including those of the version that is being replaced.
    fn ready_replicas(self) -> u32 {
        let old = self.previous().map(|it| it.job);
        let ready = |job| updates::ready(self.engine, job);
        (ready(self.job) + old.map_or(0, ready)).min(self.job.wanted())
    }

    fn now(self) -> Time {
        self.engine.gossip().now()
    }

    /// How long this node has seen a task running.
    fn uptime(self, task: &Task) -> Duration {
        let since = task.started.map(|at| at.max(self.engine.started()));
        since.map_or(Duration::ZERO, |since| self.now().since(since))
    }

    /// Whether a task has crashed, and has not run stably since.
    fn has_crashed(self, task: &Task) -> bool {
        let is_recent = match task.state {
            TaskState::Running => {
                self.uptime(task) < task.ran.unwrap_or_default() + RECOVERY_MARGIN
            }
            // A slot that was scaled away stays pending after its retry delay.
            TaskState::Pending => {
                (task.pauses_until).is_some_and(|until| until + RECOVERY_MARGIN > self.now())
            }
            _ => true,
        };
        task.crash_streak > 0 && is_recent
    }

    fn crash_loop(self) -> Option<String> {
        let loops = |task: &Task| task.crash_streak >= CRASH_LOOP && self.has_crashed(task);
        let (index, task) = self.open().find(|(_, task)| loops(task))?;
        Some(self.crash(index, task))
    }

    fn crash(self, index: u32, task: &Task) -> String {
        let times = match task.crash_streak {
            1 => String::new(),
            times => format!(" {times} times in a row"),
        };
        let last = task.past.last().map_or_else(String::new, |last| {
            let node = views::node_ref(self.engine, &last.node);
            let mut attempts = task.past.iter().rev().take(task.crash_streak as usize);
            let has_moved = attempts.any(|earlier| earlier.node != last.node);
            let place = if has_moved { ", last on" } else { " on" };
            format!("{place} {}: {}", node.label(), last.why)
        });
        format!("task {index} exited{times}{last}")
    }

    /// The first task that has failed for good, and their number.
    fn failure(self) -> Option<String> {
        let failed = self.job.counts.failed;
        let mut tasks = (0..).zip(&self.job.tasks).take_while(|_| failed > 0);
        let (index, task): (u32, _) = tasks.find(|(_, task)| task.state == TaskState::Failed)?;
        let outcome = task.outcome.as_ref();
        let outcome = outcome.map_or_else(String::new, |outcome| format!(": {outcome}"));
        let more = match failed {
            1 => String::new(),
            failed => format!(" ({failed} failed in all)"),
        };
        Some(format!(
            "task {index} ended{}{outcome}{more}",
            self.place(task)
        ))
    }

    /// ` on NODE`, if the task has a node.
    fn place(self, task: &Task) -> String {
        let node = task.node.map(|node| views::node_ref(self.engine, &node));
        node.map_or_else(String::new, |node| format!(" on {}", node.label()))
    }

    /// The unfinished tasks that are not ready, without those that are being replaced. Placed ones come first, because
    /// a pending one may be a slot that was scaled away.
    fn missing(self) -> impl Iterator<Item = (u32, &'a Task)> {
        let is_missing =
            move |task: &Task| !updates::serves(self.engine, task) && task.leaves_at.is_none();
        let of = move |pending| {
            self.open().filter(move |(_, task)| {
                (task.state == TaskState::Pending) == pending && is_missing(task)
            })
        };
        of(false).chain(of(true))
    }

    /// Why a replica is missing, if that is not just because it is starting.
    fn trouble(self) -> Option<String> {
        let found = self
            .missing()
            .find(|(index, task)| self.is_troubled(*index, task));
        let found = found.map(|(index, task)| self.describe(index, task));
        found.or_else(|| self.failure())
    }

    fn is_troubled(self, index: u32, task: &Task) -> bool {
        let (job, now) = (self.job, self.now());
        if self.has_crashed(task) || presence::state(self.engine, task) != task.state {
            return true;
        }
        match task.state {
            TaskState::Pending => {
                let is_young = now.since(job.submitted) < START_GRACE;
                let may_wait = is_young && !job.spec.after.is_empty();
                (job.waits.is_some() && !may_wait) || job.waits_for_word(index, now)
            }
            TaskState::Running if task.halting => false,
            TaskState::Running => match task.health {
                Some(Health::Starting) => false,
                Some(Health::Unhealthy) => true,
                _ => {
                    task.was_ready
                        || (self.uptime(task) > REPORT_DELAY
                            && task.started.is_some_and(|at| now.since(at) > START_GRACE))
                }
            },
            _ => false,
        }
    }

    /// Describes the first missing task.
    fn cause(self) -> Option<String> {
        let (index, task) = self.missing().next()?;
        Some(self.describe(index, task))
    }

    fn describe(self, index: u32, task: &Task) -> String {
        if self.has_crashed(task) && presence::state(self.engine, task) == task.state {
            return self.crash(index, task);
        }
        let place = self.place(task);
        match (
            views::waits_for(self.engine, self.job, index, task),
            task.state,
        ) {
            (Some(what), _) => format!("task {index} waits for {what}"),
            (None, TaskState::Running) if task.health == Some(Health::Unhealthy) => {
                format!("task {index}{place} fails its health check")
            }
            (None, TaskState::Running) => format!("task {index}{place} is not ready"),
            (None, _) => format!("task {index} is starting{place}"),
        }
    }
}

#[cfg(test)]
mod tests;
