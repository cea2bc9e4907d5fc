//! Scheduled jobs. A job with a schedule is never placed itself: at each scheduled time its acting owner starts a run,
//! which is a job without a schedule. Every owner derives the same ID for that run, so neither a takeover nor a
//! partition starts a second one.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Constraint, NodeFacts, Operator, could_ever};
use starling_wire::jobs::JobMessage;
use starling_wire::schedule::Overlap;
use starling_wire::{
    JobId, JobSpec, NodeId, NodeStatic, RunOf, Schedule, SpecError, Time, UpdateProgress, labels,
};

use super::prerequisites::conditions_for_run;
use super::runs::ActiveRun;
use crate::context::Ctx;
use crate::demand::need_of;
use crate::effect::{CommandError, Event, EventKind};
use crate::input::RequestId;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::leases::grants::{is_in_minority, run_owners};
use crate::owner::targets::choose_first_size;
use crate::owner::timers::Timer;
use crate::trust::could_run;

use crate::schedule::run_template;
use crate::schedule::{Times, run_id, run_name};

/// Maximum interval between checks of the schedule, because the wall clock may be set at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before rechecking a job that cannot run yet.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// A run that starts within this time of its schedule is not late.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// A run that is about to start.
struct NewRun {
    of: RunOf,
    name: String,
    /// The name of its node, if each node has its own run.
    host: Option<String>,
}

/// Why a run does not start.
#[derive(Debug, thiserror::Error)]
enum Skipped {
    #[error("the previous run ({0}) is still active")]
    Overlap(JobId),
    #[error("its owner has reached its task limit")]
    Full,
}

impl Owner {
    /// Schedules the next check of a job, if it has a schedule.
    pub(in crate::owner) fn watch_schedule(&mut self, id: JobId, at: Time) {
        let job = self.jobs.get(&id);
        if job.is_some_and(|job| job.spec.schedule.is_some()) {
            self.workloads
                .set_timer(at, Timer::Schedule(id), &mut self.timers);
        }
    }

    pub(in crate::owner) fn on_schedule_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        match self.start_due_runs(id, None, ctx) {
            Some(_) if self.schedule_awaits_success(id, ctx) => {
                self.watch_schedule(id, ctx.now + RECHECK_DELAY);
            }
            Some(pause) => self.watch_schedule(id, ctx.now + pause),
            None => self.workloads.runs.forget(id),
        }
    }

    /// Starts the runs that are due. `remote` lists the active runs of other owners, if those were just asked. Returns
    /// the time until the next check, or none if this node does not run the schedule.
    pub(super) fn start_due_runs(
        &mut self,
        id: JobId,
        remote: Option<&[ActiveRun]>,
        ctx: &mut Ctx<'_>,
    ) -> Option<Duration> {
        let job = self.jobs.get(&id);
        let job = job.filter(|job| job.actor == ctx.me && job.state == JobState::Active)?;
        let spec = Arc::clone(&job.spec);
        let schedule = spec.schedule.as_ref()?;
        // A schedule from a later version may not parse here, and is left to another owner.
        let times = Times::of(schedule).ok()?;
        // Another owner may have started the run while this process was stalled.
        let has_stalled = job.owners.len() > 1
            && ctx
                .gossip
                .resumed()
                .is_some_and(|at| ctx.now.since(at) < ctx.config.recovery);
        let is_ready = job.durable
            && job.role.paused_until().is_none()
            && !has_stalled
            && !is_in_minority(job, ctx);
        let Some(date) = agreed_date(ctx).filter(|_| is_ready) else {
            return Some(RECHECK_DELAY);
        };
        let now = date.as_micros() / 1_000_000;
        // A recorded time in the future comes from a clock that was wrong.
        let noted = |at: u64| {
            if at > now + GRACE_PERIOD.as_secs() {
                0
            } else {
                at
            }
        };
        let submitted = noted(job.submitted.as_micros() / 1_000_000);
        let done = noted(job.planned).max(noted(u64::from(job.update.withdrawn) * 60));
        if let Some(planned) = times.until(now).filter(|planned| *planned > submitted) {
            let in_time = date.since(second(planned)) <= max_lateness(schedule);
            // A node that was unreachable gets its run when it returns.
            let is_due = planned > done || (planned == done && schedule.each_node);
            if is_due && in_time {
                // The time is recorded only with the start of its run, so a crash during the lookup loses no run.
                if remote.is_none() && self.look_up_runs(id, None, ctx) {
                    return Some(RECHECK_DELAY);
                }
                for run in new_runs(id, &spec, planned, &times, ctx) {
                    self.start_planned(run, remote.unwrap_or_default(), ctx);
                }
            } else if planned > done {
                let name = run_name(&spec.name, &times.stamp(planned), None);
                skip_run(
                    &name,
                    id,
                    "its scheduled time was missed by more than `late` allows",
                    ctx,
                );
            }
            if let Some(job) = self.jobs.get_mut(&id).filter(|_| planned > done) {
                job.planned = planned;
                // Owners of every version replicate this field, which a schedule has no other use for.
                let withdrawn = job
                    .update
                    .withdrawn
                    .max(u32::try_from(planned / 60).unwrap_or(0));
                let progress = UpdateProgress {
                    withdrawn,
                    ..job.update
                };
                self.note_update(id, progress, ctx);
            }
        }
        let next = times.after(now).map(|next| second(next).since(date));
        Some(next.map_or(CHECK_INTERVAL, |next| next.min(CHECK_INTERVAL)))
    }

    /// Starts the due runs of a job that is about to be replaced. Returns whether one still waits for a lookup.
    pub(in crate::owner) fn has_due_run(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        // A schedule for each node is due for as long as a node may return.
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| job.spec.schedule.as_ref().is_some_and(|it| !it.each_node))
        {
            self.start_due_runs(id, None, ctx);
        }
        self.workloads.runs.join(id, None)
    }

    /// Starts the run for a time of the schedule, unless it was started or skipped before.
    fn start_planned(&mut self, run: NewRun, remote: &[ActiveRun], ctx: &mut Ctx<'_>) {
        let id = run_id(&run.of);
        if self.is_known(id) {
            return;
        }
        match self.admit(&run.of, remote, ctx) {
            Ok(()) => self.start_run(run, ctx),
            Err(reason) => {
                skip_run(&run.name, run.of.job, &reason.to_string(), ctx);
                // The tombstone keeps the run from starting later.
                self.close(id, ctx);
            }
        }
    }

    /// Starts a run of a scheduled job now. The reply follows when enough owners have stored the run.
    pub(crate) fn trigger(
        &mut self,
        request: RequestId,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        self.triggerable(id, ctx)?;
        if self.look_up_runs(id, Some(request), ctx) {
            return Ok(());
        }
        self.start_triggered(request, id, &[], ctx)
    }

    /// The spec and the times of a scheduled job that this node runs.
    fn triggerable(&self, id: JobId, ctx: &Ctx<'_>) -> Result<(Arc<JobSpec>, Times), CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        let schedule = job.spec.schedule.as_ref().ok_or_else(|| {
            let problem = format!(
                "job {} has no schedule",
                crate::text::job_name(id, &job.spec)
            );
            let remedy = "`starling restart` restarts a job without a schedule";
            SpecError::new("schedule", problem, remedy)
        })?;
        if job.state != JobState::Active {
            return Err(CommandError::Over {
                what: format!("job {}", crate::text::job_name(id, &job.spec)),
                state: job.state.word().to_owned(),
            });
        }
        Ok((Arc::clone(&job.spec), Times::of(schedule)?))
    }

    pub(super) fn start_triggered(
        &mut self,
        request: RequestId,
        id: JobId,
        remote: &[ActiveRun],
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        let (spec, times) = self.triggerable(id, ctx)?;
        let date = cluster_date(ctx);
        // The time determines a run's ID. Full minutes belong to the schedule, and each trigger needs its own second,
        // also across versions: runs with the same time count as one.
        let taken = self.run_times(id, &spec);
        let mut planned = date.as_micros() / 1_000_000;
        let runs = loop {
            let runs = new_runs(id, &spec, planned, &times, ctx);
            let is_taken =
                taken.contains(&planned) || runs.iter().any(|run| self.is_known(run_id(&run.of)));
            if !planned.is_multiple_of(60) && !is_taken {
                break runs;
            }
            planned += 1;
        };
        let (mut first, mut skipped) = (None, None);
        for run in runs {
            match self.admit(&run.of, remote, ctx) {
                Ok(()) => {
                    first.get_or_insert_with(|| run_id(&run.of));
                    self.start_run(run, ctx);
                }
                Err(reason) => {
                    skip_run(&run.name, id, &reason.to_string(), ctx);
                    skipped = Some(reason);
                }
            }
        }
        let run = first.ok_or_else(|| match skipped {
            None => CommandError::Impossible(Vec::new()),
            Some(Skipped::Full) => CommandError::Full {
                what: "tasks, including those of other owners' jobs".to_owned(),
                held: self.jobs.held_tasks(),
                limit: super::submit::max_stored_tasks(ctx),
            },
            Some(reason @ Skipped::Overlap(run)) => {
                let remedy =
                    format!("wait until it has finished, or stop it with `starling stop {run}`");
                SpecError::new("overlap", reason.to_string(), remedy).into()
            }
        })?;
        self.reply_when_stored(request, run, ctx);
        Ok(())
    }

    /// Refuses an update from or to a scheduled job: it has no tasks that could be replaced one by one.
    pub(super) fn check_not_scheduled(&self, spec: &JobSpec) -> Result<(), SpecError> {
        let before = spec.replaces.and_then(|id| self.jobs.get(&id));
        let is_scheduled = |job: &&Job| job.spec.schedule.is_some() || spec.schedule.is_some();
        let Some(job) = before.filter(is_scheduled) else {
            return Ok(());
        };
        let name = crate::text::job_name(job.id, &job.spec);
        Err(SpecError::new(
            "schedule",
            "a scheduled job cannot be restarted or updated task by task",
            format!("`starling trigger {name}` starts a run now; `starling apply` changes the job"),
        ))
    }

    fn is_known(&self, id: JobId) -> bool {
        self.jobs.contains(&id) || self.replication.has_tombstone(id)
    }

    /// Decides whether a run may start. With `overlap = "replace"` this stops the earlier runs.
    fn admit(
        &mut self,
        run: &RunOf,
        remote: &[ActiveRun],
        ctx: &mut Ctx<'_>,
    ) -> Result<(), Skipped> {
        let Some(spec) = self.jobs.get(&run.job).map(|job| Arc::clone(&job.spec)) else {
            return Ok(());
        };
        let earlier = self.overlapping(run, &spec, remote, ctx.me);
        match (spec.schedule.as_ref().map(|it| it.overlap), earlier.first()) {
            (Some(Overlap::Skip), Some(active)) => return Err(Skipped::Overlap(active.id)),
            (Some(Overlap::Replace), _) => {
                for active in earlier {
                    let stop = JobMessage::StopRun(active.id);
                    ctx.send_as_owner(active.owner, stop, |it| it.job == run.job);
                }
            }
            _ => {}
        }
        match self.can_store(&spec, ctx) {
            true => Ok(()),
            false => Err(Skipped::Full),
        }
    }

    /// Creates the job for one run, as if it had been submitted.
    fn start_run(&mut self, run: NewRun, ctx: &mut Ctx<'_>) {
        let Some(plan) = self.jobs.get(&run.of.job) else {
            return;
        };
        let mut constraints = plan.spec.constraints.clone();
        constraints.extend(run.host.map(|name| Constraint {
            key: "name".to_owned(),
            operator: Operator::Is,
            values: vec![name],
        }));
        let mut spec = JobSpec {
            name: run.name,
            constraints,
            run_of: Some(run.of),
            after: conditions_for_run(plan),
            ..run_template(&plan.spec)
        };
        let (id, owners) = (run_id(&run.of), run_owners(plan, ctx));
        let submitted = second(run.of.planned);
        choose_first_size(&self.jobs, &mut spec, submitted, ctx);
        let mut job = Job::new(id, Arc::new(spec), plan.taker, owners, submitted);
        // If both sides of a partition start the run, the later term wins, as it does for the scheduled job.
        (job.actor, job.term) = (ctx.me, plan.term);
        ctx.proofs.derive_run(run.of);
        self.take(job, ctx);
    }
}

/// The runs for one time: a single one, or one for each live node that could hold it.
fn new_runs(job: JobId, spec: &JobSpec, planned: u64, times: &Times, ctx: &Ctx<'_>) -> Vec<NewRun> {
    let stamp = times.stamp(planned);
    let run = |node: Option<NodeId>, host: Option<&str>| NewRun {
        of: RunOf { job, planned, node },
        name: run_name(&spec.name, &stamp, host),
        host: host.map(str::to_owned),
    };
    if !spec.schedule.as_ref().is_some_and(|it| it.each_node) {
        return vec![run(None, None)];
    }
    let need = need_of(spec);
    let members = ctx.gossip.members().filter(|member| member.state.is_live());
    let runs = members.filter_map(|member| {
        let fixed = member.fixed?;
        let facts = NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        };
        could_ever(&need, &facts).ok()?;
        could_run(ctx.gossip, &member.node, &fixed.labels, spec)
            .then(|| run(Some(member.node), Some(&fixed.name)))
    });
    runs.collect()
}

/// The time according to the majority of the cluster's clocks. `None` while too few of them are known or set.
fn agreed_date(ctx: &Ctx<'_>) -> Option<Time> {
    if are_most_clocks_unset(ctx) {
        return None;
    }
    let others = ctx.gossip.members().filter(|member| {
        member.node != ctx.me && member.linked && member.state.is_live() && member.fixed.is_some()
    });
    ctx.members
        .steady_date(ctx.gossip, ctx.now)
        .or_else(|| ctx.gossip.agreed_date(ctx.now, others.count()))
}

/// The agreed time, or else that of this node's clock.
pub(in crate::owner) fn cluster_date(ctx: &Ctx<'_>) -> Time {
    agreed_date(ctx).unwrap_or_else(|| ctx.gossip.date_at(ctx.now))
}

/// Whether most live nodes wait for their clocks to be set, as after a power failure. This node's clock breaks a tie.
fn are_most_clocks_unset(ctx: &Ctx<'_>) -> bool {
    let live = ctx.gossip.members().filter(|member| member.state.is_live());
    let others = live.filter(|member| member.node != ctx.me);
    let vote = |fixed: &NodeStatic| match fixed.labels.contains_key(labels::CLOCK_SYNC) {
        true => 1,
        false => -1,
    };
    let others: i64 = others.filter_map(|member| member.fixed).map(vote).sum();
    2 * others + 3 * vote(ctx.gossip.my_fixed()) > 0
}

const fn second(second: u64) -> Time {
    Time(second.saturating_mul(1_000_000))
}

/// The time up to which the lost owners of a schedule may have started its runs. A run that was due while their loss went
/// unnoticed is reported, because starting it could repeat it.
pub(in crate::owner) fn planned_before_loss(
    job: &Job,
    lost_for: Duration,
    ctx: &mut Ctx<'_>,
) -> u64 {
    let Some(times) = job.spec.schedule.as_ref().and_then(|it| Times::of(it).ok()) else {
        return 0;
    };
    let noticed = cluster_date(ctx) - lost_for;
    let until = noticed.as_micros() / 1_000_000;
    let is_uncertain = |at: &u64| {
        second(*at) > job.submitted && noticed.since(second(*at)) <= ctx.config.audit * 3
    };
    if let Some(planned) = times.until(until).filter(is_uncertain) {
        let name = run_name(&job.spec.name, &times.stamp(planned), None);
        skip_run(
            &name,
            job.id,
            "its owners were lost around that time, so it may not have run; `starling trigger` starts a run",
            ctx,
        );
    }
    until
}

/// How late a run may begin.
fn max_lateness(schedule: &Schedule) -> Duration {
    Duration::from_millis(schedule.late_ms).max(GRACE_PERIOD)
}

fn skip_run(run: &str, plan: JobId, problem: &str, ctx: &mut Ctx<'_>) {
    tracing::warn!(%run, %problem, "scheduled run skipped");
    ctx.event(Event {
        kind: EventKind::RunMissed,
        job: Some(plan),
        task: None,
        node: None,
        detail: format!("{run}: {problem}"),
    });
}
