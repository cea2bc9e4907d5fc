//! The lifecycle of jobs: submission, retries, stops, scaling, updates and schedules.

mod each_node;
mod gangs;
pub(super) mod moves;
pub(super) mod prerequisites;
pub(super) mod rebalance;
mod replica_limit;
pub(super) mod reports;
mod restored;
mod runs;
mod schedule;
mod start;
pub(super) mod starts;
mod stop;
mod submit;
mod tasks;
pub(super) mod updates;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, Time};

use super::jobs::Jobs;
use super::timers::{Timer, Timers};
use crate::job::{Job, JobState};
use moves::Moves;
use prerequisites::Prerequisites;
use rebalance::Rebalancing;
use runs::RunLookups;
pub(super) use schedule::{cluster_date, planned_before_loss};
pub(super) use submit::{check_feasible, check_grantors, normalize};
use updates::Updates;

/// Number of restarts after which the previous version is no longer kept beyond its retention.
const MAX_RESTARTS: usize = 32;

/// The operations in progress on this node's jobs.
#[derive(Debug, Default)]
pub(super) struct Workloads {
    updates: Updates,
    moves: Moves,
    rebalancing: Rebalancing,
    runs: RunLookups,
    /// The state of each job that waits for other jobs.
    prerequisites: SortedMap<JobId, Prerequisites>,
    /// The recurring timers that are set. Each is set at most once.
    timers: SortedSet<Timer>,
}

impl Workloads {
    pub(super) const fn moves(&self) -> &Moves {
        &self.moves
    }

    /// Registers a job whose record is new on this node.
    pub(super) fn add_job(&mut self, job: &Job) {
        self.updates.insert(job);
    }

    /// Drops the state of a job whose record is deleted.
    pub(super) fn forget_job(&mut self, job: &Job) {
        self.updates.remove(job);
        self.prerequisites.remove(&job.id);
    }

    /// Another owner acts for a job. Its hosts repeat their move requests to that owner.
    pub(super) fn step_down(&mut self, job: JobId) {
        self.moves.forget_job(job);
    }

    /// Whether a task of the job is being moved.
    pub(super) fn has_moves(&self, job: JobId) -> bool {
        self.moves.has_job(job)
    }

    pub(super) const fn rebalanced(&self) -> u64 {
        self.rebalancing.moves()
    }

    /// Sets a recurring timer, unless it is already set.
    pub(super) fn set_timer(&mut self, at: Time, timer: Timer, timers: &mut Timers) {
        if self.timers.insert(timer) {
            timers.set(at, timer);
        }
    }

    /// A timer has fired, and may be set again.
    pub(super) fn on_timer(&mut self, timer: Timer) {
        self.timers.remove(&timer);
    }

    /// The jobs with tasks that are being stopped.
    fn halting_jobs(&self) -> impl Iterator<Item = JobId> {
        self.timers.iter().filter_map(|timer| match timer {
            Timer::Halts(job) => Some(*job),
            _ => None,
        })
    }

    /// The job that is replacing another, or has replaced it.
    pub(super) fn successor<'a>(&self, id: JobId, jobs: &'a Jobs) -> Option<&'a Job> {
        let next = jobs.get(&self.updates.successor(id)?)?;
        (next.state == JobState::Active || next.update.complete).then_some(next)
    }

    /// Whether the record of a finished job is still needed for a rollback: it precedes the current version, or only
    /// restarts lie between them.
    pub(super) fn is_predecessor(&self, id: JobId, jobs: &Jobs) -> bool {
        let next = |id: JobId| jobs.get(&self.updates.successor(id)?);
        let Some(first) = next(id) else {
            return false;
        };
        std::iter::successors(Some(first), |job| next(job.id))
            .take(1 + MAX_RESTARTS)
            .take_while(|job| job.id == first.id || job.is_same_version(first))
            .any(|job| !job.state.is_over())
    }

    /// The maximum number of a job's tasks that may be placed, if limited.
    pub(super) fn replica_limit(&self, job: &Job, jobs: &Jobs) -> Option<u32> {
        let wanted = job.wanted();
        if let Some(next) = self.successor(job.id, jobs) {
            return Some(match next.update {
                update if update.complete => 0,
                update if update.given_up => wanted,
                update => wanted.saturating_sub(update.withdrawn),
            });
        }
        if job.is_updating() {
            return Some(match job.update.given_up {
                true => 0,
                false => wanted.min(job.update.released),
            });
        }
        // The demand of a job with offers limits its window instead.
        (wanted < job.len() && !job.spec.batch.offers).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::{JobSpec, UpdateProgress};

    use super::*;
    use crate::testing::{at, job, job_from};

    /// The replica limits of a job with 3 tasks and of its replacement, at this stage of the update.
    fn limits(update: UpdateProgress) -> [Option<u32>; 2] {
        let (mut workloads, mut jobs) = (Workloads::default(), Jobs::default());
        let mut new = job_from(
            2,
            JobSpec {
                count: 3,
                replaces: Some(JobId(1)),
                ..JobSpec::default()
            },
        );
        new.update = update;
        for job in [job(1, 3), new] {
            workloads.add_job(&job);
            jobs.insert(job);
        }
        assert!(workloads.is_predecessor(JobId(1), &jobs));
        [1, 2].map(|id| workloads.replica_limit(jobs.get(&JobId(id))?, &jobs))
    }

    #[test]
    fn an_update_moves_replicas_from_the_old_job_to_the_new_one() {
        let step = UpdateProgress {
            released: 2,
            withdrawn: 1,
            ..UpdateProgress::default()
        };
        assert_eq!(limits(UpdateProgress::default()), [Some(3), Some(0)]);
        assert_eq!(limits(step), [Some(2), Some(2)]);
        assert_eq!(
            limits(UpdateProgress {
                complete: true,
                ..step
            }),
            [Some(0), None]
        );
        assert_eq!(
            limits(UpdateProgress {
                given_up: true,
                ..step
            }),
            [Some(3), Some(0)]
        );
    }

    #[test]
    fn a_recurring_timer_is_set_once_until_it_fires() {
        let (mut workloads, mut timers) = (Workloads::default(), Timers::default());
        let timer = Timer::Halts(JobId(1));
        workloads.set_timer(at(2), timer, &mut timers);
        workloads.set_timer(at(1), timer, &mut timers);
        assert_eq!(timers.next_deadline(), Some(at(2)));
        assert!(workloads.halting_jobs().eq([JobId(1)]));
        workloads.on_timer(timer);
        workloads.set_timer(at(1), timer, &mut timers);
        assert_eq!(timers.next_deadline(), Some(at(1)));
    }
}
