//! Changes of a job's target, ranges and pinned count while it runs, and their replication.

use std::sync::Arc;
use std::time::Duration;

use starling_wire::sizing::{SizingMessage, SizingReplica};
use starling_wire::{JobId, JobSpec, NodeId, Scale, Sizing, SpecError};

use crate::context::Ctx;
use crate::effect::{CommandError, Reply, Save};
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::sizing::SizingCommand;
use crate::{saved, text};

/// The least and the greatest number of tasks of a service that is awake.
pub(super) fn count_range(job: &Job) -> (u32, u32) {
    let sizing = &job.spec.sizing;
    let least = sizing.pinned.unwrap_or_else(|| job.awake_count());
    let range = sizing.count.filter(|_| sizing.pinned.is_none());
    (least, range.map_or(least, |range| range.limit(u32::MAX)))
}

impl Owner {
    pub(crate) fn sizing_command(
        &mut self,
        command: SizingCommand,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let (SizingCommand::Wake(id) | SizingCommand::Retarget(id, _) | SizingCommand::Unpin(id)) =
            command;
        let is_wake = matches!(command, SizingCommand::Wake(_));
        let job = self
            .jobs
            .get(&id)
            .filter(|job| is_wake || job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        if job.state != JobState::Active {
            let what = format!("job {}", text::job_name(id, &job.spec));
            return Err(CommandError::Over {
                what,
                state: job.state.word().to_owned(),
            });
        }
        match command {
            SizingCommand::Wake(_) => ctx.send(job.actor, SizingMessage::Wake(id).into()),
            SizingCommand::Unpin(_) if job.spec.sizing.count.is_none() => {
                Err(SpecError::new(
                    "count",
                    "the job has no range",
                    "specify one, for example `count = \"2..8\"`, and a `target`",
                ))?;
            }
            SizingCommand::Unpin(_) => self.pin(id, None, ctx),
            SizingCommand::Retarget(_, sizing) => {
                let sizing = retargeted(job, &sizing)?;
                self.change_settings(id, sizing, ctx);
            }
        }
        Ok(Reply::Done)
    }

    /// Records the count that a user has chosen for a job with sizing settings, or releases it.
    pub(in crate::owner) fn pin(&mut self, id: JobId, count: Option<u32>, ctx: &mut Ctx<'_>) {
        if let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| !job.spec.sizing.is_default())
        {
            let mut sizing = job.spec.sizing.clone();
            sizing.pinned = count;
            self.change_settings(id, sizing, ctx);
        }
    }

    fn change_settings(&mut self, id: JobId, mut sizing: Sizing, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let last = job.spec.sizing.changed.unwrap_or_default();
        sizing.changed = Some(
            ctx.gossip
                .date_at(ctx.now)
                .max(last + Duration::from_micros(1)),
        );
        let decision = match sizing.pinned {
            _ if sizing.specified() != job.spec.sizing.specified() => {
                "the target or its ranges were changed".to_owned()
            }
            Some(count) => format!("the count was set to {count} with `scale`"),
            None => "the count follows the target again".to_owned(),
        };
        self.targets.of(job).record.add_decision(ctx.now, decision);
        if job.scale.is_original() && sizing.count.is_some() {
            // A new range may change `spec.count`, from which the other owners would otherwise take the count.
            self.set_count(id, job.wanted(), ctx);
        }
        self.apply_settings(id, sizing, ctx);
    }

    fn apply_settings(&mut self, id: JobId, sizing: Sizing, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let key = job.queue_key();
        job.freeze_sizes();
        Arc::make_mut(&mut job.spec).set_sizing(sizing);
        ctx.fx.saves.push(saved::save_job(job));
        if job.actor == ctx.me {
            self.replication.broadcast_state(job, None, ctx.me);
            self.placer().requeue(key, ctx);
            self.enforce_count(id, ctx);
            self.watch_target(id, ctx);
        }
    }

    /// Brings the count into its range. A pinned count wins, also over one that the other side of a partition chose.
    pub(super) fn enforce_count(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| job.state == JobState::Active && !job.is_asleep())
        else {
            return;
        };
        let (least, most) = count_range(job);
        if !job.spec.sharing.each_node && !(least..=most).contains(&job.wanted()) {
            let (before, count) = (job.wanted(), job.wanted().clamp(least, most));
            let text = format!(
                "scaled from {before} to {}: the allowed count has changed",
                text::tasks(count)
            );
            self.targets.of(job).record.add_decision(ctx.now, text);
            self.set_count(id, count, ctx);
        }
    }

    /// Raises the count to the replicas that run, up to its maximum. Another owner may have started them during a partition.
    pub(in crate::owner) fn keep_found_replicas(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| !job.spec.sizing.is_default() && !self.is_changing_version(job))
        else {
            return;
        };
        // A placement that was saved before a restart may have ended since.
        let serving = job
            .placed()
            .filter(|(_, task)| task.leaves_at.is_none() && task.is_confirmed())
            .count();
        let (least, most) = count_range(job);
        let count = u32::try_from(serving)
            .unwrap_or(u32::MAX)
            .clamp(least, most);
        if serving > job.wanted() as usize && count > job.wanted() {
            self.targets.of(job).interrupt();
            self.set_count(id, count, ctx);
            self.watch_target(id, ctx);
        }
    }

    /// Merges another owner's sizing state. The later settings and the later calibration win.
    pub(in crate::owner) fn merge_sizing(
        &mut self,
        from: NodeId,
        id: JobId,
        (scale, was_newer): (Scale, bool),
        theirs: &SizingReplica,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| !job.spec.sizing.is_default())
        else {
            return;
        };
        let has_acted = was_newer || theirs.calibration > job.sizes.calibration;
        if theirs.calibration > job.sizes.calibration {
            job.sizes.calibration = theirs.calibration;
            ctx.fx.saves.extend(saved::save_sizing(job).map(Save::lazy));
        }
        let version = |sizing: &Sizing| (sizing.changed, sizing.pinned);
        let (ours, other) = (
            version(&job.spec.sizing),
            theirs.settings.as_ref().map(version).unwrap_or_default(),
        );
        let is_valid = |sizing: &&Sizing| {
            let mut spec = JobSpec::clone(&job.spec);
            spec.set_sizing((*sizing).clone());
            spec.check().is_ok()
        };
        let newer = theirs
            .settings
            .as_ref()
            .filter(|_| other > ours)
            .filter(is_valid);
        if has_acted && job.actor == ctx.me {
            // Another owner has acted during a partition, in which this owner did not see all the load.
            self.targets.of(job).interrupt();
        }
        if (other < ours && ours.0.is_some()) || scale < job.scale {
            self.replication.send_state(from, id, None);
        }
        if let Some(sizing) = newer {
            self.apply_settings(id, sizing.clone(), ctx);
        }
    }
}

/// The settings of a job after a user's change. A pinned count stays while its range does.
pub(in crate::owner) fn retargeted(job: &Job, specified: &Sizing) -> Result<Sizing, SpecError> {
    let (old, mut sizing) = (&job.spec.sizing, specified.specified());
    sizing.since = old.since;
    sizing.pinned = match (old.count, sizing.count) {
        (Some(_), None) => Some(job.wanted().max(job.awake_count())),
        _ if old.pinned == Some(0) => None,
        (before, range) => old.pinned.filter(|count| {
            before == range
                || (before.is_some() && range.is_some_and(|it| it.limit(*count) == *count))
        }),
    };
    let mut next = JobSpec::clone(&job.spec);
    next.set_sizing(sizing.clone());
    next.check()?;
    if !job.spec.is_retargeted_by(&next) {
        return Err(SpecError::new(
            "target",
            "this change needs a restart of the tasks",
            "submit it as an update with `starling apply`",
        ));
    }
    Ok(sizing)
}
