//! Volumes of the tasks that run here.

use std::sync::Arc;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, JobId, JobSpec, Outcome, TaskId, Time, VolumeHome};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::placements::{Allocation, Placements, Stage};
use crate::volumes::Volumes;

/// A task that the executor has, and that uses a volume.
pub(crate) struct VolumeUser {
    pub(crate) task: TaskId,
    pub(crate) epoch: Epoch,
    pub(crate) spec: Arc<JobSpec>,
    /// False while it starts or stops.
    pub(crate) is_running: bool,
}

/// The users of each volume that has some.
pub(crate) type VolumeUsers = SortedMap<String, Vec<VolumeUser>>;

/// Tasks that wait until their volumes are checked, or until another version has left their data.
#[derive(Default)]
pub(super) struct DelayedStarts {
    /// The [`Effect::Start`] of each, and since when it waits.
    all: SortedMap<TaskId, (Effect, Time)>,
    has_new: bool,
}

impl DelayedStarts {
    fn insert(&mut self, task: TaskId, start: Effect, now: Time) {
        self.all.insert(task, (start, now));
        self.has_new = true;
    }

    fn contains(&self, task: &TaskId) -> bool {
        self.all.contains_key(task)
    }

    fn take(&mut self, task: &TaskId) -> Option<Effect> {
        self.all.remove(task).map(|(start, _)| start)
    }

    /// Whether a start was delayed since the last call.
    const fn take_new(&mut self) -> bool {
        std::mem::replace(&mut self.has_new, false)
    }

    /// Extends the lease of a delayed start. Returns whether this placement has one.
    fn extend_lease(&mut self, task: TaskId, placement: Epoch, until: Time) -> bool {
        match self.all.get_mut(&task) {
            Some((Effect::Start { lease, epoch, .. }, _)) if *epoch == placement => {
                *lease = Some(until);
                true
            }
            _ => false,
        }
    }

    /// Drops the starts of placements that were stopped. Returns the others, each with the time it was delayed.
    fn waiting(&mut self, placements: &Placements) -> Vec<(TaskId, Arc<JobSpec>, Time)> {
        let mut waiting = Vec::new();
        self.all.retain(|task, (start, since)| {
            let (Effect::Start { epoch, spec, .. }, Some(held)) = (start, placements.get(task))
            else {
                return false;
            };
            let waits = held.epoch == *epoch && *held.stage() == Stage::Starting;
            waiting.extend(waits.then(|| (*task, Arc::clone(spec), *since)));
            waits
        });
        waiting
    }
}

impl Host {
    /// The tasks that wait for their volumes, and since when. Those that were stopped meanwhile are dropped.
    pub(crate) fn delayed_starts(&mut self) -> Vec<(TaskId, Arc<JobSpec>, Time)> {
        self.workloads.delayed.waiting(&self.held)
    }

    /// Emits an [`Effect::Start`], or delays it if the task uses volumes or the host paths of another job, or if its data is lost.
    pub(in crate::host) fn start(&mut self, mut start: Effect, ctx: &mut Ctx<'_>) {
        if let Effect::Start { task, spec, .. } = &mut start {
            self.add_item_variables(*task, spec);
            self.prepare_sizing(*task, spec, ctx);
            self.prepare_settings(*task, spec);
        }
        match &start {
            Effect::Start { task, spec, .. }
                if !ctx.volumes.kept_by(spec).is_empty()
                    || ctx
                        .volumes
                        .lost_with_namesake(spec, ctx.me, ctx.gossip)
                        .is_some()
                    || (spec.has_host_paths()
                        && self
                            .jobs_sharing_state(task.job, spec, ctx.volumes)
                            .next()
                            .is_some()) =>
            {
                self.workloads.delayed.insert(*task, start, ctx.now);
            }
            &Effect::Start { task, .. } => {
                ctx.fx.now.push(start);
                self.follow_restraint(task, ctx);
            }
            _ => ctx.fx.now.push(start),
        }
    }

    /// Extends the lease of a task, whether it runs or its start is delayed.
    pub(in crate::host) fn extend_lease(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        until: Time,
        ctx: &mut Ctx<'_>,
    ) {
        if !self.workloads.delayed.extend_lease(task, epoch, until) {
            ctx.fx.now.push(Effect::Lease { task, epoch, until });
        }
    }

    pub(crate) const fn take_new_delayed_starts(&mut self) -> bool {
        self.workloads.delayed.take_new()
    }

    /// Starts a delayed task, or gives it back to its owner with a reason.
    pub(crate) fn release_start(
        &mut self,
        task: TaskId,
        refusal: Option<String>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(start) = self.workloads.delayed.take(&task) else {
            return;
        };
        match (refusal, &start) {
            (Some(reason), _) => self.end(task, Outcome::Moved(reason), ctx),
            (
                _,
                Effect::Start {
                    lease: Some(until), ..
                },
            ) if *until <= ctx.now => {
                self.end(task, Outcome::Evicted, ctx);
            }
            _ => ctx.fx.now.push(start),
        }
    }

    /// A volume is available again, so capacity is offered to the owners on the waitlist.
    pub(crate) const fn volume_freed(&mut self) {
        self.scheduler.capacity_freed();
    }

    /// The other jobs with allocations here that use the same data as `job`.
    fn jobs_sharing_state<'a>(
        &'a self,
        job: JobId,
        spec: &'a JobSpec,
        volumes: &'a Volumes,
    ) -> impl Iterator<Item = (JobId, &'a JobSpec)> {
        let kept = volumes.kept_by(spec);
        let others = self.jobs.iter().filter(move |(other, _)| **other != job);
        others
            .filter_map(|(other, entry)| Some((*other, entry.spec.as_deref()?)))
            .filter(move |(_, theirs)| {
                spec.shares_state_with(theirs)
                    || kept.iter().any(|it| theirs.keeps_as_anonymous(it))
            })
    }

    /// The tasks of other jobs that the executor has, and that use the same data as `job`.
    pub(crate) fn tasks_sharing_state<'a>(
        &'a self,
        job: JobId,
        spec: &'a JobSpec,
        volumes: &'a Volumes,
    ) -> impl Iterator<Item = (TaskId, &'a JobSpec)> {
        self.jobs_sharing_state(job, spec, volumes)
            .flat_map(|(other, theirs)| self.executed(other).map(move |(task, _)| (*task, theirs)))
    }

    /// Whether a task waits to start.
    pub(crate) fn has_delayed_starts(&self) -> bool {
        !self.workloads.delayed.all.is_empty()
    }

    /// The allocations of a job that the executor has.
    fn executed(&self, job: JobId) -> impl Iterator<Item = (&TaskId, &Allocation)> {
        self.held.of_job(job).filter(|(task, held)| {
            let waits = *held.stage() == Stage::Leasing || self.workloads.delayed.contains(task);
            !held.is_finished() && !waits
        })
    }

    pub(crate) fn volume_users(&self, volumes: &Volumes) -> VolumeUsers {
        let mut users = VolumeUsers::new();
        for (job, entry) in self.jobs.iter() {
            let Some(spec) = &entry.spec else { continue };
            for name in spec.named_volumes().chain(volumes.anonymous_of(spec)) {
                for (task, held) in self.executed(*job) {
                    users.entry(name.to_owned()).or_default().push(VolumeUser {
                        task: *task,
                        epoch: held.epoch,
                        spec: Arc::clone(spec),
                        is_running: *held.stage() == Stage::Running,
                    });
                }
            }
        }
        users
    }

    /// The jobs of the placements that the executor still held at the daemon's start.
    pub(crate) fn specs_of_surviving_tasks(&self) -> Vec<Arc<JobSpec>> {
        let survived = |job: &&JobId| {
            let mut held = self.held.of_job(**job);
            held.any(|(_, held)| *held.stage() != Stage::Ended(Outcome::Lost))
        };
        let jobs = self.jobs.iter().map(|(job, _)| job).filter(survived);
        jobs.filter_map(|job| self.spec(job)).collect()
    }

    /// Stops the tasks that use a volume. Their owners reschedule them.
    pub(crate) fn vacate_volume(&mut self, volume: &str, reason: &str, ctx: &mut Ctx<'_>) {
        for user in self
            .volume_users(ctx.volumes)
            .remove(volume)
            .unwrap_or_default()
        {
            let why = format!("its volume {volume} is unavailable: {reason}");
            self.stop(user.task, Outcome::Moved(why), ctx);
        }
    }

    /// The spec of a job with allocations here, if known.
    pub(crate) fn spec(&self, job: &JobId) -> Option<Arc<JobSpec>> {
        self.jobs.get(job)?.spec.clone()
    }

    /// A task that uses a volume of this node, and has not ended.
    pub(crate) fn user_of(&self, volume: &str) -> Option<TaskId> {
        let uses = |job: &JobId| {
            let spec = self.jobs.spec(job);
            spec.is_some_and(|spec| spec.uses_volume(volume))
        };
        let open = (&self.held)
            .into_iter()
            .filter(|(_, held)| !held.is_finished());
        let mut users = open.map(|(task, _)| *task).filter(|task| uses(&task.job));
        users.next()
    }

    /// Moves the tasks of a volume that was created here and on another node at once, and whose home is the other node.
    pub(crate) fn leave_volume(&mut self, home: &VolumeHome, ctx: &mut Ctx<'_>) {
        let uses = |task: &TaskId| {
            let spec = self.jobs.spec(&task.job);
            spec.is_some_and(|spec| {
                let homes = ctx.volumes.homes_of(spec, false);
                homes.iter().any(|own| own.volume == home.volume)
            })
        };
        let held = (&self.held).into_iter().map(|(task, _)| *task);
        let tasks: Vec<TaskId> = held.filter(uses).collect();
        for task in tasks {
            self.follow_volume(task, home, ctx);
        }
    }

    /// A task moves to the node that has its volume.
    pub(crate) fn follow_volume(&mut self, task: TaskId, home: &VolumeHome, ctx: &mut Ctx<'_>) {
        let why = format!("its volume {} is on {}", home.volume, home.host);
        self.stop(task, Outcome::Moved(why), ctx);
    }
}
