//! Quotas. An owner claims only within the allowance that its project's ledger has granted, and serves its jobs in queue
//! order. Tasks over quota wait.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::items::ItemRequest;
use starling_placement::quota::Request;
use starling_placement::{Amounts, Decision, Priority, Resources};
use starling_wire::sharing::UsageReport;
use starling_wire::{JobId, Time};

use super::Placer;
use crate::context::Ctx;
use crate::job::{Job, QueueKey, TaskState};
use crate::ledger::MAX_REQUESTS;
use crate::owner::leases::grants::could_start;
use crate::owner::timers::Timer;
use crate::replicas::is_service;
use crate::text;

/// Initial delay before a job that exceeds its quota is checked again. A new allowance wakes it earlier.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// Number of jobs in a row that must be over quota before the later ones are assumed to be.
const MAX_BLOCKED: usize = 16;

/// Number of parts in which the allowance for the growth of tasks is requested.
const GROWTH_PARTS: u32 = 16;

/// The unplaced tasks of a job that need allowance.
#[derive(Clone, Copy, Default)]
pub(super) struct Unplaced {
    /// Replicas that have run, and are being restarted, rescheduled or updated.
    pub(super) returning: u32,
    pub(super) new: u32,
}

/// The amounts that start together: one task, or a whole gang. Also returns the number of tasks in them.
pub(super) fn unit_of(job: &Job) -> (Amounts, u32) {
    let tasks = if job.spec.sharing.gang { job.len() } else { 1 };
    (job.spec.amounts(tasks), tasks.max(1))
}

pub(super) fn count(tasks: usize) -> u32 {
    u32::try_from(tasks).unwrap_or(u32::MAX)
}

impl Placer<'_> {
    pub(super) fn unplaced(&self, job: &Job, now: Time) -> Unplaced {
        let entry = self.scheduler.queue.get(&job.queue_key());
        let (mut returning, mut queued) = (0, entry.map_or(0, |entry| count(entry.count())));
        let replicas = (0..).zip(&job.tasks).take_while(|_| is_service(&job.spec));
        for (index, task) in
            replicas.filter(|(_, task)| task.state == TaskState::Pending && task.epoch != 0)
        {
            let is_queued = entry.is_some_and(|entry| entry.contains(index));
            let is_delayed = task.pauses_until.is_some_and(|until| until >= now);
            returning +=
                u32::from(is_queued || is_delayed || self.moves.is_vacating(job.task_id(index)));
            queued -= u32::from(is_queued);
        }
        let inherited = self
            .vacated_for(job)
            .saturating_sub(job.placed_count() + returning);
        (returning, queued) = (returning + inherited, queued.saturating_sub(inherited));
        // A job that waits for other jobs or for its owners needs no allowance yet.
        let is_due = entry.is_some_and(|entry| entry.waits() || entry.round().is_some());
        Unplaced {
            returning,
            new: if is_due { queued } else { 0 },
        }
    }

    /// Number of replicas that an update has stopped. Their allowance stays with the service.
    fn vacated_for(&self, job: &Job) -> u32 {
        let is_advancing = job.is_updating() && !job.update.given_up && !job.is_stopping();
        let old = job.spec.replaces.and_then(|id| self.jobs.get(&id));
        let Some(old) = old.filter(|_| is_advancing && is_service(&job.spec)) else {
            return 0;
        };
        let entry = self.scheduler.queue.get(&old.queue_key());
        let stopped = (0..).zip(&old.tasks).filter(|(index, task)| {
            task.state == TaskState::Pending
                && task.epoch != 0
                && !entry.is_some_and(|it| it.contains(*index))
        });
        let missing = old.wanted().saturating_sub(old.placed_count());
        count(stopped.count()).min(missing).min(job.wanted())
    }

    /// Takes tasks from the queue. Under a quota, returning replicas come first, because the allowance may be theirs.
    pub(super) fn take_tasks(&mut self, key: &QueueKey, tasks: u32, ctx: &Ctx<'_>) -> Vec<u32> {
        let (queue, mut taken) = (&mut self.scheduler.queue, Vec::new());
        if let (Some(job), Some(entry)) = (self.jobs.get(&key.job), queue.get(key))
            && is_service(&job.spec)
            && ctx.projects.quota(&job.spec.project).is_some()
        {
            let all = (0..).zip(&job.tasks);
            let returning = all.filter(|(index, task)| task.epoch != 0 && entry.contains(*index));
            taken.extend(returning.map(|(index, _)| index).take(tasks as usize));
        }
        for index in &taken {
            queue.remove(key, *index);
        }
        taken.extend(queue.take(key, tasks - count(taken.len())));
        taken
    }

    /// The part of a project's allowance that no placed task uses.
    fn unused(&self, project: &str, quota: &Amounts) -> Amounts {
        let account = self.scheduler.accounts.get(project);
        let mut left =
            quota.map(|name, _| account.map_or(0, |account| account.allowance.get(name)));
        left.subtract(&self.scheduler.placed(project, self.jobs).guaranteed, 1);
        left
    }

    /// The part of the `unused` allowance that the quota covers. After the quota was lowered, the allowances of replicas
    /// can add up to more.
    fn within_quota(&self, project: &str, quota: &Amounts, unused: &Amounts) -> Amounts {
        let mut free = quota.clone();
        let account = self.scheduler.accounts.get(project);
        if let Some(others) = account.and_then(|it| it.others.as_ref()) {
            free.subtract(&others.guaranteed, 1);
        }
        free.subtract(&self.scheduler.placed(project, self.jobs).guaranteed, 1);
        unused.map(|name, left| left.min(free.get(name)))
    }

    /// Whether `tasks` more tasks of a job stay within the allowance, regardless of other waiting jobs.
    pub(super) fn is_covered(&self, job: &Job, tasks: usize, ctx: &Ctx<'_>) -> bool {
        let quota = ctx
            .projects
            .quota(&job.spec.project)
            .filter(|_| job.spec.priority() > Priority::BestEffort);
        quota.is_none_or(|quota| {
            self.unused(&job.spec.project, quota)
                .times(&job.spec.amounts(1))
                >= tasks as u64
        })
    }

    /// How many more tasks of a job its project's quota allows now. 0 if they could not start.
    pub(super) fn allowed(&self, job: &Job, ctx: &Ctx<'_>) -> u32 {
        if !could_start(job, ctx) {
            return 0;
        }
        let (project, priority) = (&job.spec.project, job.spec.priority());
        let Some(quota) = ctx
            .projects
            .quota(project)
            .filter(|_| priority > Priority::BestEffort)
        else {
            return u32::MAX;
        };
        let (own, unused) = (job.spec.amounts(1), self.unused(project, quota));
        let tasks = |left: &Amounts| u32::try_from(left.times(&own)).unwrap_or(u32::MAX);
        let returning = tasks(&unused).min(self.unplaced(job, ctx.now).returning);
        let mut left = self.left_for(job, quota, (unused, &own), ctx);
        // Their old placements may be larger than a new one.
        left.add(&quota.map(|name, _| own.get(name)), returning.into());
        left.subtract(&job.kept_for(returning), 1);
        tasks(&self.within_quota(project, quota, &left)).max(returning)
    }

    /// The part of the unused allowance that no earlier job needs. It is exact unless it is less than `least`.
    fn left_for(
        &self,
        job: &Job,
        quota: &Amounts,
        (mut left, least): (Amounts, &Amounts),
        ctx: &Ctx<'_>,
    ) -> Amounts {
        let (key, priority) = (job.queue_key(), job.spec.priority());
        let account = self.scheduler.accounts.get(&job.spec.project);
        let others = account.iter().flat_map(|account| &account.jobs);
        for other in others
            .take_while(|other| **other < key || is_service(&job.spec))
            .filter(|other| **other != key)
        {
            let Some(other) = self.jobs.get(&other.job).filter(|_| left.times(least) > 0) else {
                continue;
            };
            let (unplaced, (unit, size)) = (self.unplaced(other, ctx.now), unit_of(other));
            // Jobs of one priority take turns, so an earlier one keeps only enough to start.
            let new = match other.queue_key() < key && quota.times(&unit) > 0 {
                true if other.spec.priority() > priority => unplaced.new / size,
                true => (unplaced.new / size).min(1),
                false => 0,
            };
            left.subtract(&other.kept_for(unplaced.returning), 1);
            left.subtract(&unit, new.into());
        }
        left
    }

    /// The resources by which its project's quota lets a job's tasks grow now.
    pub(in crate::owner) fn growth_budget(&self, id: JobId, ctx: &Ctx<'_>) -> Resources {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| job.spec.priority() > Priority::BestEffort);
        let left = job.and_then(|job| {
            let (project, quota) = (&job.spec.project, ctx.projects.quota(&job.spec.project)?);
            let account = self.scheduler.accounts.get(project);
            let keys = account.iter().flat_map(|it| &it.jobs);
            let mut unused = self.within_quota(project, quota, &self.unused(project, quota));
            for job in keys.filter_map(|key| self.jobs.get(&key.job)) {
                if job.lacks_sizes() {
                    unused = Amounts::default();
                } else if job.spec.priority() > Priority::BestEffort {
                    unused.subtract(&job.kept_for(self.unplaced(job, ctx.now).returning), 1);
                }
            }
            Some((
                quota,
                self.left_for(job, quota, (unused, &Amounts::default()), ctx),
            ))
        });
        let of = |resource: &str| {
            let limited = left
                .as_ref()
                .filter(|(quota, _)| quota.iter().any(|(name, _)| name == resource));
            limited.map_or(u64::MAX, |(_, left)| left.get(resource))
        };
        Resources {
            cpu: u32::try_from(of("cpu")).unwrap_or(u32::MAX),
            memory: of("memory"),
            disk: 0,
        }
    }

    /// Whether the quota allows a job to start a task, or its whole gang.
    pub(in crate::owner) fn is_within_quota(&self, job: JobId, ctx: &Ctx<'_>) -> bool {
        let job = self.jobs.get(&job);
        job.is_some_and(|job| {
            self.allowed(job, ctx) >= if job.spec.sharing.gang { job.len() } else { 1 }
        })
    }

    /// Blocks a job until its project's quota allows it.
    pub(super) fn block_on_quota(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        self.release_holds(key.job, ctx);
        let blocked = self.scheduler.queue.block(key, RECHECK_DELAY, ctx.now);
        self.scheduler.queue.mark_over_quota(&key);
        self.scheduler.accounts.touch();
        self.timers.set(blocked.until, Timer::Blocked(key.job));
        let Some(job) = self.jobs.get(&key.job) else {
            return;
        };
        let project = &job.spec.project;
        let quota = ctx.projects.quota(project).cloned().unwrap_or_default();
        let mut used = self.scheduler.placed(project, self.jobs).guaranteed;
        if let Some(others) = self
            .scheduler
            .accounts
            .get(project)
            .and_then(|it| it.others.as_ref())
        {
            used.add(&others.guaranteed, 1);
        }
        let mut left = quota.clone();
        left.subtract(&used, 1);
        // The ledger has not answered yet, or earlier jobs come first.
        let turn = if left.times(&unit_of(job).0) > 0 {
            "its turn within "
        } else {
            ""
        };
        let (used, quota) = (
            text::amounts(&quota.map(|name, _| used.get(name))),
            text::amounts(&quota),
        );
        let text = format!(
            "{turn}the quota of {} ({quota}), of which {used} is in use",
            text::project(project)
        );
        self.set_waits(key, text, ctx.now);
    }

    /// Records what a job waits for, if that does not depend on any node.
    pub(super) fn set_waits(&mut self, key: QueueKey, text: String, now: Time) {
        if let Some(job) = self.jobs.get_mut(&key.job) {
            let decision = Decision {
                at_us: now.as_micros(),
                batch: job.counts.pending,
                candidates: Vec::new(),
            };
            job.waits = Some((Arc::new(decision), text));
        }
    }

    /// Wakes the jobs of a project that waited for its quota and now have allowance.
    pub(super) fn wake_within_quota(&mut self, project: &str, ctx: &Ctx<'_>) {
        let keys = self
            .scheduler
            .accounts
            .get(project)
            .iter()
            .flat_map(|it| &it.jobs)
            .copied()
            .collect::<Vec<_>>();
        let mut blocked = 0;
        for key in keys {
            if blocked == MAX_BLOCKED
                || !self
                    .scheduler
                    .queue
                    .get(&key)
                    .is_some_and(|entry| entry.is_over_quota())
            {
                continue;
            }
            blocked += 1;
            if self.is_within_quota(key.job, ctx) {
                self.scheduler.queue.unblock_over_quota(Some(&key));
                blocked = 0;
            }
        }
    }

    /// The report for a project's ledger. `None` while hosts have yet to report the tasks of one of its jobs.
    pub(super) fn build_report(&self, project: &str, ctx: &Ctx<'_>) -> Option<UsageReport> {
        let account = self.scheduler.accounts.get(project)?;
        let jobs = || {
            account
                .jobs
                .iter()
                .filter_map(|key| self.jobs.get(&key.job))
        };
        if jobs().any(|job| job.role.paused_until().is_some() || job.lacks_sizes()) {
            return None;
        }
        let mut report = UsageReport {
            usage: self.scheduler.counted(project, self.jobs, ctx.now),
            ..UsageReport::default()
        };
        let Some(quota) = ctx.projects.quota(project) else {
            return Some(report);
        };
        report.precedence = self.precedence(project, quota, ctx);
        let mut placed = self.scheduler.placed(project, self.jobs).guaranteed;
        for job in jobs().filter(|job| job.spec.priority() > Priority::BestEffort) {
            // A replica that waits for its replacement still runs.
            placed.add(&job.kept_for(count(self.moves.unreplaced(job))), 1);
        }
        report.allowance = quota.map(|name, _| account.allowance.get(name).max(placed.get(name)));
        for job in jobs().filter(|job| job.spec.priority() > Priority::BestEffort) {
            let (unplaced, (unit, size)) = (self.unplaced(job, ctx.now), unit_of(job));
            let (unit, priority) = (quota.map(|name, _| unit.get(name)), job.spec.priority());
            let mut tasks = job.counts.starting + job.counts.running;
            if is_service(&job.spec) || job.is_resizable() {
                let mut reserved = job.kept_for(unplaced.returning);
                job.add_reserved(std::mem::take(&mut tasks), &mut reserved);
                report
                    .established
                    .add(&quota.map(|name, _| reserved.get(name)), 1);
            }
            let since = job.submitted.as_micros();
            add_request(
                &mut report,
                Request::new(priority, unit, (tasks + unplaced.new).div_ceil(size), since),
            );
            let growth = Amounts::of_tasks(&job.sizes.unfunded, &ItemRequest::new(), 1);
            // Growth is useful in any part, and in each resource by itself.
            for (name, _) in quota.iter().filter(|(name, _)| growth.get(name) > 0) {
                let mut unit = Amounts::default();
                unit.add_one(name, growth.get(name).div_ceil(GROWTH_PARTS.into()));
                add_request(
                    &mut report,
                    Request::new(priority, unit, GROWTH_PARTS, since),
                );
            }
        }
        Some(report)
    }
}

fn add_request(report: &mut UsageReport, request: Request) {
    let is_full = report.requests.len() == MAX_REQUESTS;
    let mut requests = report.requests.iter_mut();
    match requests.find(|it| it.priority == request.priority && it.unit == request.unit) {
        Some(same) => same.count = same.count.saturating_add(request.count),
        None if request.count == 0 || is_full => {}
        None => report.requests.push(request),
    }
}
