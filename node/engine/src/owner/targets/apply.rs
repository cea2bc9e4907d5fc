//! The owner's side of targets: it gives each [`Supervision`] its facts, and carries out its decisions.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::Resources;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sizing::{SizingMessage, UsageReport};
use starling_wire::{JobId, NodeId, PerformanceTarget, TaskId, Time};

use super::deadline::plan_restarts;
use super::sleep::only_host;
use super::{Supervision, is_supervised, waves};
use crate::context::Ctx;
use crate::demand::least_need_of;
use crate::effect::EventKind;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::owner::workloads::moves::MoveReason;
use crate::replicas::is_service;
use crate::sizing::estimate::{SizeMeasurement, possible_hosts};
use crate::sizing::{TargetSample, TargetState, TargetStatus, report_interval};
use crate::text;

impl Owner {
    pub(crate) fn target_status(&self, id: JobId) -> Option<TargetStatus> {
        let (job, supervision) = (self.jobs.get(&id)?, self.targets.jobs.get(&id)?);
        let mut status = supervision.record.status();
        status.sizes = job
            .placed()
            .map(|(index, _)| (index, job.size_of(index)))
            .collect();
        if job.is_asleep() {
            (status.state, status.shortfall) = (TargetState::Asleep, None);
        } else if job.spec.sizing.target.is_none() {
            status.state = TargetState::Met;
        } else if let Some(PerformanceTarget::P95(micros)) = job.spec.sizing.target
            && status.state == TargetState::Met
            && status.latest.measured > Some(Duration::from_micros(micros).as_secs_f64())
        {
            // The controller judges whole windows, so it notices a miss later than the user would.
            status.state = TargetState::Adjusting;
        }
        Some(status)
    }

    pub(crate) fn take_size_measurements(&mut self) -> Vec<SizeMeasurement> {
        std::mem::take(&mut self.targets.measured)
    }

    /// Plans the first wave of a job with a deadline, before its tasks are queued.
    pub(in crate::owner) fn plan_first_wave(&mut self, id: JobId, ctx: &Ctx<'_>) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.sizes.at_once = waves::at_once(job, &self.targets.of(job).meters, ctx);
        }
    }

    /// Schedules the next evaluation of a job, if it has sizing settings.
    pub(in crate::owner) fn watch_target(&mut self, id: JobId, ctx: &Ctx<'_>) {
        if let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| is_supervised(job, ctx.me) && !job.state.is_over())
        {
            self.targets.of(job);
            let at = ctx.now + report_interval(&job.spec.sizing);
            self.workloads
                .set_timer(at, Timer::Target(id), &mut self.timers);
        }
    }

    /// A host reports the size and the usage of placements.
    pub(crate) fn on_usage(
        &mut self,
        from: NodeId,
        (id, changed): (JobId, Option<Time>),
        items: Vec<UsageReport>,
        ctx: &mut Ctx<'_>,
    ) {
        self.sample_requests(from, id, &items, ctx.now);
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| is_supervised(job, ctx.me) && !job.state.is_over())
        else {
            return;
        };
        if changed < job.spec.sizing.changed {
            ctx.send(
                from,
                SizingMessage::Settings(id, job.spec.sizing.clone()).into(),
            );
        }
        let supervision = self.targets.of(job);
        // A job with a target is evaluated often enough, and at a fixed period.
        let is_urgent = job.spec.sizing.target.is_none() && items.iter().any(|it| it.is_crowded);
        for report in items.into_iter().take(MAX_TASKS) {
            let key = (report.index, report.epoch);
            supervision.record.add_latencies(&report.latencies);
            if let Some(size) = supervision.meters.add(from, report, job, ctx.now)
                && job.is_resizable()
                && job.sizes.placements.insert(key, size) != Some(size)
            {
                self.scheduler.on_resized();
            }
        }
        self.watch_target(id, ctx);
        if is_urgent {
            self.on_target_due(id, ctx);
        }
    }

    pub(in crate::owner) fn on_target_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| is_supervised(job, ctx.me))
        else {
            return;
        };
        self.targets.of(job);
        // The state is taken out, so that the steps can use it together with the rest of the owner.
        let Some(mut supervision) = self.targets.jobs.remove(&id) else {
            return;
        };
        supervision.meters.advance(job, ctx.now);
        job.sizes.unfunded = Resources::default();
        let (state, is_paused) = (job.state, job.role.paused_until().is_some());
        let mut sample = TargetSample {
            at: ctx.now,
            tasks: job.counts.starting + job.counts.running,
            ..TargetSample::default()
        };
        sample.reserved = job
            .placed()
            .map(|(index, _)| job.size_of(index).cpu)
            .fold(0, u32::saturating_add);
        (sample.used, sample.rate) = supervision.meters.totals();
        if state == JobState::Finished {
            supervision.judge_finish(job, ctx);
        } else if state == JobState::Active && !is_paused {
            self.supervise_period(id, &mut supervision, &mut sample, ctx);
            supervision.meters.repeat_requests(id, ctx);
            supervision.record.add_sample(sample);
        }
        self.targets.jobs.insert(id, supervision);
        // A sleeping service needs no timer once its chart shows that, unless it has a queue or capacity to keep.
        let is_dormant = |job: &Job| {
            job.is_asleep()
                && !job.spec.sizing.has_backlog()
                && only_host(job, ctx).is_none()
                && possible_hosts(&job.spec, ctx.gossip).next().is_some()
        };
        if sample.tasks > 0 || !self.jobs.get(&id).is_some_and(is_dormant) {
            self.watch_target(id, ctx);
        }
    }

    fn supervise_period(
        &mut self,
        id: JobId,
        supervision: &mut Supervision,
        sample: &mut TargetSample,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        self.enforce_count(id, ctx);
        self.halt_drained(id, &supervision.meters, ctx);
        let job = self.jobs.get_mut(&id)?;
        job.sizes.at_once = waves::at_once(job, &supervision.meters, ctx);
        let job = self.jobs.get(&id)?;
        supervision.reserve(job, ctx);
        let is_complete = supervision.may_give_back(job, ctx) && !self.is_changing_version(job);
        if let Some(PerformanceTarget::Finish(_)) = job.spec.sizing.target {
            let is_within_quota = self.placer().is_within_quota(id, ctx);
            supervision.check_deadline(self.jobs.get(&id)?, is_within_quota, sample, ctx);
            self.move_stragglers(id, supervision, ctx);
        } else if let Some(PerformanceTarget::Backlog(per_task)) = job.spec.sizing.target {
            self.control_backlog((id, per_task), supervision, is_complete, sample, ctx);
        } else {
            self.control_service(id, supervision, is_complete, sample, ctx);
        }
        let budget = self.placer().growth_budget(id, ctx);
        let job = self.jobs.get_mut(&id)?;
        if job.is_resizable() && supervision.grant_growth(job, budget, ctx) {
            self.scheduler.on_resized();
        }
        self.fit_placement_size(id, supervision, ctx);
        self.check_idle(id, supervision, is_complete, ctx)
    }

    /// Whether a job is the old or the new version of an update in progress.
    pub(super) fn is_changing_version(&self, job: &Job) -> bool {
        job.is_updating()
            || self
                .workloads
                .successor(job.id, &self.jobs)
                .is_some_and(|next| !next.is_rolled_back())
    }

    /// Starts a sleeping service, or restarts the idle time of one that is awake.
    pub(crate) fn wake(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| is_supervised(job, ctx.me) && job.state == JobState::Active)
        else {
            return;
        };
        let supervision = self.targets.of(job);
        supervision.idle_since = None;
        supervision.backlog.controller.interrupt();
        if job.is_asleep() {
            let count = job.awake_count();
            supervision.record.announce(
                EventKind::JobAwake,
                id,
                format!("awake: starting {}", text::tasks(count)),
                ctx,
            );
            self.set_count(id, count, ctx);
            self.watch_target(id, ctx);
            if let Some(job) = self.jobs.get(&id) {
                self.targets.of(job).reserve(job, ctx);
            }
        }
    }

    /// Puts an idle service to sleep.
    fn check_idle(
        &mut self,
        id: JobId,
        supervision: &mut Supervision,
        is_complete: bool,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let (job, may_sleep) = (
            self.jobs.get(&id)?,
            is_complete && !self.workloads.has_moves(id),
        );
        let after = supervision.idle_for(job, may_sleep, ctx.now)?;
        let is_early = Some(after) < job.spec.sizing.sleep_after_ms.map(Duration::from_millis);
        let reason = if is_early {
            ", so that another service can wake"
        } else {
            ""
        };
        let placed: Vec<u32> = job.placed().map(|(index, _)| index).collect();
        self.scale_in(id, &placed, 0, ctx);
        supervision.scaler = None;
        let detail = format!(
            "asleep after {} without a connection{reason}",
            text::duration(after)
        );
        supervision
            .record
            .announce(EventKind::JobAsleep, id, detail, ctx);
        Some(())
    }

    /// Restarts late tasks on other nodes if they finish sooner there. Each task moves at most once.
    fn move_stragglers(&mut self, id: JobId, supervision: &mut Supervision, ctx: &mut Ctx<'_>) {
        let budget = self.placer().growth_budget(id, ctx).cpu;
        let Some(job) = self.jobs.get(&id).filter(|job| {
            job.spec.named_volumes().next().is_none()
                && job.spec.state_paths().next().is_none()
                && !self.scheduler.lacks_capacity(&job.queue_key())
        }) else {
            return;
        };
        let targets = || {
            let nodes = possible_hosts(&job.spec, ctx.gossip);
            self.move_targets(job, least_need_of(&job.spec), nodes, ctx.gossip)
        };
        let moves = plan_restarts(job, supervision, targets, budget, ctx).unwrap_or_default();
        let (spec, mut size) = (Arc::clone(&job.spec), job.spec.need);
        size.cpu = moves
            .iter()
            .map(|(_, cpu, _)| *cpu)
            .min()
            .unwrap_or(size.cpu);
        self.set_placement_size(id, size, ctx);
        for (task, _, left) in moves {
            supervision.moved.insert(task.index);
            let left = text::duration(Duration::try_from_secs_f64(left).unwrap_or(Duration::MAX));
            let text = format!(
                "{} starts again on another node: it would need {left} more",
                text::task_name(task, Some(&spec))
            );
            supervision.record.add_decision(ctx.now, text);
            self.begin_voluntary_move(task, MoveReason::Straggling, ctx);
        }
    }

    /// The most CPU that one node has free for a job's task, as far as this node knows, in millicores.
    pub(super) fn largest_free(&self, job: &Job, ctx: &Ctx<'_>) -> u32 {
        let hosts = possible_hosts(&job.spec, ctx.gossip)
            .filter(|node| job.spec.need.memory <= node.load.free.memory);
        let hosts = hosts.filter(|node| {
            self.scheduler
                .port_taken(job, &node.node, &self.jobs)
                .is_none()
        });
        hosts.map(|node| node.load.free.cpu).max().unwrap_or(0)
    }

    /// Changes the size with which a job's tasks are placed, unless a claim with the present size may be repeated.
    pub(super) fn set_placement_size(&mut self, id: JobId, size: Resources, ctx: &mut Ctx<'_>) {
        let is_claiming = self.scheduler.claims().has_job(id);
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| !is_claiming && job.spec.need != size)
        else {
            return;
        };
        job.freeze_sizes();
        let (key, spec) = (job.queue_key(), Arc::make_mut(&mut job.spec));
        spec.need = size;
        spec.set_sizing(spec.sizing.clone());
        self.placer().requeue(key, ctx);
    }

    /// A replica keeps its allowance when it is placed again, so it may be larger only as far as the quota lets it grow.
    pub(in crate::owner) fn limit_replacement_size(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let is_sized = |job: &&Job| job.is_resizable() && is_service(&job.spec);
        let Some(job) = self.jobs.get(&id.job).filter(is_sized) else {
            return;
        };
        // The task's epoch may already be that of its next placement.
        let mut known = job.sizes.placements.range((id.index, 0)..(id.index + 1, 0));
        let need = job.spec.need;
        let size = known.next_back().map_or(need, |(_, size)| *size);
        let budget = self.placer().growth_budget(id.job, ctx);
        let excess = need.minus(&size).minus(&budget);
        self.set_placement_size(id.job, need.minus(&excess), ctx);
    }

    /// Lets a replacement start with the typical size of the running tasks, and a waiting task with less if it then fits.
    pub(super) fn fit_placement_size(
        &mut self,
        id: JobId,
        supervision: &Supervision,
        ctx: &mut Ctx<'_>,
    ) {
        let is_within_quota = self.placer().is_within_quota(id, ctx);
        let Some(job) = self.jobs.get(&id).filter(|job| job.is_resizable()) else {
            return;
        };
        let (key, sizing, mut size) = (job.queue_key(), &job.spec.sizing, job.spec.need);
        let sizes: Vec<Resources> = job.placed().map(|(index, _)| job.size_of(index)).collect();
        let least = match &supervision.scaler {
            Some(scaler) if !sizes.is_empty() => scaler.least_size(),
            Some(_) => 0,
            None => supervision.first_cpu / 4,
        };
        if self.scheduler.lacks_capacity(&key) {
            size.cpu = match is_within_quota {
                true if job.waits_with_guess(ctx.now) => {
                    size.cpu.min(self.largest_free(job, ctx)) / 2
                }
                true => size.cpu.min(self.largest_free(job, ctx).max(least)),
                false => size.cpu - size.cpu / 2,
            };
        } else if !sizes.is_empty()
            && job.placed_count() + job.counts.ended() >= job.wanted()
            && self.scheduler.queued(&key).is_empty()
            && !self.workloads.has_moves(id)
        {
            let total = sizes
                .iter()
                .fold(Resources::default(), |sum, size| sum.plus(size));
            let mean = total.cpu / u32::try_from(sizes.len()).unwrap_or(u32::MAX);
            if mean.abs_diff(size.cpu) > size.cpu / 5 {
                size.cpu = mean.min(self.largest_free(job, ctx).max(least));
            }
            size.memory = sizes
                .iter()
                .map(|size| size.memory)
                .max()
                .unwrap_or(size.memory);
        }
        size.cpu = sizing
            .cpu
            .map_or(job.spec.need.cpu, |range| range.limit(size.cpu));
        size.memory = sizing
            .memory
            .map_or(job.spec.need.memory, |range| range.limit(size.memory));
        self.set_placement_size(id, size, ctx);
    }
}
