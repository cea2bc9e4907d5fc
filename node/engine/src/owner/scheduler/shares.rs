//! The shares of projects, and preemption for fairness.

use std::time::Duration;

use rand::seq::SliceRandom;
use starling_placement::{Amounts, Priority, Share, Terms};
use starling_sorted::SortedMap;
use starling_units::Backoff;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sharing::{HoldMode, SharingMessage, Usage};
use starling_wire::{Epoch, JobId, JobSpec, NodeId, TaskId, Time};

use super::{Placer, Scheduler};
use crate::context::Ctx;
use crate::demand::{Demand, terms_of};
use crate::owner::jobs::Jobs;
use crate::projects::ProjectStatus;
use crate::replicas::{is_service, yields};

/// A project whose batch tasks have got no capacity for this time may preempt another.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between its attempts. It doubles with every second failure, six times at most.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// An attempt asks one host in this many.
const HOSTS_PER_REQUEST: usize = 25;
/// Hosts are drawn from at least this many neighbours by ID. A host that closely follows another is rarely the first.
const MIN_HOST_SAMPLE: usize = 8;

/// The time for which a project's waiting batch tasks have got no capacity except by preemption.
#[derive(Clone, Copy, Debug)]
pub(super) struct Starvation {
    next_attempt: Time,
    failures: u32,
    /// When another project last gave up tasks.
    reclaimed: Option<Time>,
}

impl Starvation {
    /// Whether an attempt to reclaim capacity is due. It counts as failed until it succeeds.
    fn take_attempt(&mut self, now: Time) -> bool {
        let is_due = self.next_attempt <= now;
        if is_due {
            self.next_attempt =
                now + Backoff::new(ATTEMPT_INTERVAL, ATTEMPT_INTERVAL * 64).nth(self.failures / 2);
            self.failures = self.failures.saturating_add(1);
        }
        is_due
    }

    /// Whether capacity is being reclaimed. A task that finds free capacity meanwhile does not end the starvation.
    pub(super) fn is_reclaiming(&self, now: Time) -> bool {
        self.reclaimed
            .is_some_and(|at| now < at + STARVATION_TIMEOUT)
    }
}

/// A project's usage as this owner knows it, with all that its share depends on.
pub(super) struct Standing {
    usage: Amounts,
    unit: Amounts,
    weight: u32,
}

impl Standing {
    pub(super) fn share(&self) -> Share {
        Share::of(&self.usage, &self.unit, self.weight)
    }

    pub(super) fn add(&mut self, amounts: &Amounts) {
        self.usage.add(amounts, 1);
    }

    /// How many such tasks, at most `most`, the project takes one by one while its share is not above `limit`.
    pub(super) fn tasks_within(mut self, limit: Share, demand: &Demand<'_>, most: u32) -> u32 {
        let mut tasks = 0;
        while tasks < most && self.share() <= limit {
            self.usage
                .add_tasks(&demand.resources, &demand.terms.items, 1);
            tasks += 1;
        }
        tasks
    }
}

fn part<'a>(usage: &'a mut Usage, spec: &JobSpec) -> &'a mut Amounts {
    match spec.priority() {
        Priority::BestEffort => &mut usage.best_effort,
        _ => &mut usage.guaranteed,
    }
}

impl Scheduler {
    /// The requests of the tasks of a project that this owner has placed.
    pub(super) fn placed(&self, project: &str, jobs: &Jobs) -> Usage {
        let mut usage = Usage::default();
        for (id, tasks) in self.placements.jobs() {
            if let Some(job) = jobs.get(&id).filter(|job| job.spec.project == project) {
                job.add_reserved(tasks, part(&mut usage, &job.spec));
            }
        }
        usage
    }

    /// The part of a project's share that this owner accounts for: placed tasks and holds, without the victims of
    /// preemptions. A gang counts only once it is placed.
    pub(super) fn counted(&self, project: &str, jobs: &Jobs, now: Time) -> Usage {
        let mut usage = self.placed(project, jobs);
        let spec_of = |id: JobId| {
            jobs.get(&id)
                .map(|job| &job.spec)
                .filter(|spec| spec.project == project)
        };
        for spec in self
            .holds
            .iter()
            .filter_map(|((job, _), _)| spec_of(*job))
            .filter(|spec| !spec.sharing.gang)
        {
            part(&mut usage, spec).add_tasks(&spec.need, &spec.sharing.resources, 1);
        }
        for id in self.preemptions.victims(jobs, now) {
            if let Some(job) = jobs.get(&id.job).filter(|job| job.spec.project == project) {
                part(&mut usage, &job.spec).subtract(&job.amounts_of(id.index), 1);
            }
        }
        usage
    }

    pub(in crate::owner) fn project_usage(
        &self,
        jobs: &Jobs,
        me: NodeId,
    ) -> SortedMap<String, ProjectStatus> {
        let mut all: SortedMap<String, ProjectStatus> = SortedMap::new();
        for job in jobs
            .values()
            .filter(|job| job.actor == me && !job.state.is_over())
        {
            let status = all.entry(job.spec.project.clone()).or_default();
            let waiting = self
                .queue
                .get(&job.queue_key())
                .filter(|entry| entry.waits())
                .map_or(0, |entry| entry.count());
            status.waiting = status
                .waiting
                .saturating_add(u32::try_from(waiting).unwrap_or(u32::MAX));
            let sum = match job.spec.priority() {
                Priority::BestEffort => &mut status.best_effort,
                _ => &mut status.usage,
            };
            job.add_reserved(job.counts.starting + job.counts.running, sum);
        }
        all
    }
}

impl Placer<'_> {
    /// The standing of the project of tasks on these terms. Best-effort tasks compete only with each other.
    pub(super) fn standing(&mut self, terms: &Terms, ctx: &Ctx<'_>) -> Standing {
        let select = |usage: Usage| {
            if terms.priority == Priority::BestEffort {
                usage.best_effort
            } else {
                usage.guaranteed
            }
        };
        let mut usage = select(self.scheduler.counted(&terms.project, self.jobs, ctx.now));
        if let Some(others) = self
            .scheduler
            .accounts
            .get(&terms.project)
            .and_then(|it| it.others.clone())
        {
            usage.add(&select(others), 1);
        }
        Standing {
            usage,
            unit: self
                .scheduler
                .accounts
                .unit
                .get(ctx.gossip, ctx.now)
                .clone(),
            weight: ctx.projects.weight(&terms.project),
        }
    }

    /// Asks hosts to preempt other projects for a starving one. Their owners refuse unless they stay well above it.
    pub(super) fn reclaim_share(&mut self, project: &str, ctx: &mut Ctx<'_>) {
        let lane = (Priority::Batch, project.to_owned());
        let is_contested = self.scheduler.accounts.is_contested(ctx.now);
        let waiting = self
            .scheduler
            .queue
            .waiting(&lane)
            .filter(|(_, entry)| is_contested && !entry.is_over_quota());
        let mut waiting = waiting.map(|(key, _)| key.job).peekable();
        let is_waiting = waiting.peek().is_some();
        let next = waiting.find(|job| self.uncovered(*job, ctx) > 0);
        drop(waiting);
        let Some(account) = self.scheduler.accounts.get_mut(project) else {
            return;
        };
        let fresh = Starvation {
            next_attempt: ctx.now + STARVATION_TIMEOUT,
            failures: 0,
            reclaimed: None,
        };
        account.starvation = is_waiting.then(|| account.starvation.unwrap_or(fresh));
        account.shortage = is_waiting.then(|| account.shortage.unwrap_or(fresh));
        let (Some(starvation), Some(shortage), Some(id), true) = (
            &mut account.starvation,
            &mut account.shortage,
            next,
            account.others.is_some(),
        ) else {
            return;
        };
        let (is_starving, is_short) = (
            starvation.take_attempt(ctx.now),
            shortage.take_attempt(ctx.now),
        );
        let next_attempt = starvation.next_attempt.min(shortage.next_attempt);
        self.scheduler.accounts.report_by(next_attempt);
        let Some(job) = self.jobs.get(&id).filter(|_| is_starving || is_short) else {
            return;
        };
        let most = (ctx.gossip.live_count() / HOSTS_PER_REQUEST)
            .max(1)
            .min(self.uncovered(id, ctx) as usize);
        let (mut hosts, task, terms) = (
            self.hosts_for(job, most.max(MIN_HOST_SAMPLE), ctx),
            job.spec.amounts(1),
            terms_of(&job.spec, false),
        );
        hosts.shuffle(ctx.rng);
        hosts.truncate(most);
        let mut standing = self.standing(&terms, ctx);
        for host in hosts {
            standing.add(&task);
            let mode = match is_starving {
                true => HoldMode::Reclaim(standing.share()),
                false => HoldMode::ReclaimReplicas(standing.share()),
            };
            self.request_hold(id, host, (1, mode), ctx.now, ctx);
        }
    }

    /// Another project has given up tasks for a job's hold.
    pub(super) fn on_reclaimed(&mut self, job: JobId, mode: &HoldMode, ctx: &Ctx<'_>) {
        let account = self
            .jobs
            .get(&job)
            .and_then(|job| self.scheduler.accounts.get_mut(&job.spec.project));
        let starvation = account.and_then(|account| match mode {
            HoldMode::ReclaimReplicas(_) => account.shortage.as_mut(),
            _ => account.starvation.as_mut(),
        });
        if let Some(starvation) = starvation {
            *starvation = Starvation {
                next_attempt: ctx.now,
                failures: 0,
                reclaimed: Some(ctx.now),
            };
        }
        self.scheduler.accounts.touch();
    }

    /// A host asks for placements on behalf of a project whose share would then be `claimant`.
    pub(in crate::owner) fn on_yield(
        &mut self,
        from: NodeId,
        request: u64,
        (tasks, claimant): (&[(TaskId, Epoch)], Share),
        ctx: &mut Ctx<'_>,
    ) {
        let tasks = &tasks[..tasks.len().min(MAX_TASKS)];
        let Some(first) = tasks.first().and_then(|(id, _)| self.jobs.get(&id.job)) else {
            return;
        };
        let terms = terms_of(&first.spec, false);
        let mut standing = self.standing(&terms, ctx);
        let mut is_valid = true;
        for (id, epoch) in tasks {
            let job = self
                .jobs
                .get(&id.job)
                .filter(|job| job.actor == ctx.me && job.spec.project == terms.project);
            let task = job.and_then(|job| job.task(id.index));
            is_valid &= task.is_some_and(|task| {
                task.state.is_placed() && task.node == Some(from) && task.epoch == *epoch
            });
            standing.usage.subtract(
                &job.map(|job| job.amounts_of(id.index)).unwrap_or_default(),
                1,
            );
        }
        let share = standing.share();
        let is_replica = |id: &TaskId| {
            self.jobs
                .get(&id.job)
                .is_some_and(|it| is_service(&it.spec))
        };
        let are_replicas = tasks.iter().all(|(id, _)| is_replica(id));
        let agrees = is_valid && yields(share, claimant, are_replicas);
        for (id, epoch) in tasks.iter().filter(|_| agrees) {
            self.scheduler
                .preemptions
                .add_victim(*id, *epoch, None, ctx.now);
            self.scheduler.accounts.touch();
        }
        ctx.send(
            from,
            SharingMessage::Yielded {
                request,
                agrees,
                share,
            }
            .into(),
        );
    }
}
