//! Priorities within a quota. Owners report the tasks that wait and those that may be preempted, and the project's ledger
//! chooses the owner that preempts. Replicas of services keep their allowance, so they are never victims.

use starling_placement::preempt::{Cost, cheapest};
use starling_placement::quota::{Ceiling, Precedence, Request};
use starling_placement::{Amounts, Priority};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::{TaskId, Time};

use super::Placer;
use super::allowance::{count, unit_of};
use crate::context::Ctx;
use crate::job::Job;
use crate::ledger::MAX_REQUESTS;
use crate::owner::leases::grants::could_start;
use crate::replicas::is_service;

/// Maximum number of tasks and gangs among which victims are chosen at a time.
const MAX_CANDIDATES: usize = 64;

/// A task or a gang that could be preempted.
struct Candidate {
    tasks: Vec<TaskId>,
    frees: Amounts,
    cost: Cost,
}

fn is_preemptible(job: &Job) -> bool {
    job.spec.sharing.preemptible
        && !is_service(&job.spec)
        && job.spec.priority() > Priority::BestEffort
}

impl Placer<'_> {
    fn jobs_of(&self, project: &str, ctx: &Ctx<'_>) -> Vec<&Job> {
        let keys = self
            .scheduler
            .accounts
            .get(project)
            .into_iter()
            .flat_map(|it| &it.jobs);
        keys.filter_map(|key| self.jobs.get(&key.job))
            .filter(|job| job.actor == ctx.me)
            .collect()
    }

    fn victims(&self, now: Time) -> SortedSet<TaskId> {
        self.scheduler.preemptions.victims(self.jobs, now).collect()
    }

    pub(super) fn precedence(&self, project: &str, quota: &Amounts, ctx: &Ctx<'_>) -> Precedence {
        let (mut precedence, victims) = (Precedence::default(), self.victims(ctx.now));
        for job in self.jobs_of(project, ctx) {
            let priority = job.spec.priority();
            if is_preemptible(job) && job.placed_count() > 0 {
                let used = precedence.preemptible.entry(priority).or_default();
                job.add_reserved(job.placed_count(), used);
                for victim in victims.iter().filter(|it| it.job == job.id) {
                    used.subtract(&job.amounts_of(victim.index), 1);
                }
            }
            if priority <= Priority::Batch || precedence.waiting.len() == MAX_REQUESTS {
                continue;
            }
            let (unplaced, (unit, size)) = (self.unplaced(job, ctx.now), unit_of(job));
            // An update stops an old replica instead, and holds already count as usage.
            let tasks = unplaced.returning + if job.is_updating() { 0 } else { unplaced.new };
            let tasks = tasks.saturating_sub(count(self.scheduler.holds.of_job(job.id).count()));
            if tasks > 0 {
                let entry = self.scheduler.queue.get(&job.queue_key());
                let is_blocked =
                    entry.is_some_and(|it| it.is_over_quota()) && could_start(job, ctx);
                let request = Request::new(
                    priority,
                    quota.map(|name, _| unit.get(name)),
                    tasks.div_ceil(size),
                    job.submitted.as_micros(),
                );
                precedence.waiting.push((request, is_blocked));
            }
        }
        precedence
    }

    /// The cheapest tasks without which this owner stays below a ceiling.
    pub(in crate::owner) fn tasks_above(
        &self,
        project: &str,
        (priority, most): &Ceiling,
        ctx: &Ctx<'_>,
    ) -> Vec<TaskId> {
        let (victims, mut used, mut candidates) =
            (self.victims(ctx.now), Amounts::default(), Vec::new());
        let jobs = self.jobs_of(project, ctx).into_iter();
        for job in jobs
            .filter(|it| is_preemptible(it) && it.spec.priority() == *priority && !it.is_stopping())
        {
            let placed = job
                .placed()
                .filter(|(index, task)| !task.halting && !victims.contains(&job.task_id(*index)));
            for unit in placed.collect::<Vec<_>>().chunks(unit_of(job).1 as usize) {
                let ((first, task), mut frees) = (unit[0], Amounts::default());
                frees.add(&job.amounts_of(first), unit.len() as u64);
                used.add(&frees, 1);
                let age_ms = ctx
                    .now
                    .as_millis()
                    .saturating_sub(task.started.unwrap_or(ctx.now).as_millis());
                let cost =
                    Cost::of_task(*priority, job.size_of(first).cpu, age_ms, count(unit.len()));
                let tasks = unit.iter().map(|it| job.task_id(it.0)).collect();
                candidates.push(Candidate { tasks, frees, cost });
            }
        }
        let excess = most.map(|name, most| used.get(name).saturating_sub(most));
        candidates.retain(|it| {
            excess
                .iter()
                .any(|(name, excess)| excess.min(it.frees.get(name)) > 0)
        });
        candidates.order_by_key(|it| it.cost);
        candidates.truncate(MAX_CANDIDATES);
        let costs: Vec<_> = candidates.iter().map(|it| it.cost).collect();
        let freed = |set: &[usize], name: &str| {
            set.iter()
                .map(|at| candidates[*at].frees.get(name))
                .fold(0, u64::saturating_add)
        };
        let chosen = cheapest(&costs, |set| {
            excess
                .iter()
                .all(|(name, excess)| freed(set, name) >= excess)
        });
        let chosen = chosen.map_or_else(|| (0..costs.len()).collect(), |it| it.0);
        chosen
            .into_iter()
            .flat_map(|at| candidates[at].tasks.clone())
            .collect()
    }
}
