//! The maintenance of volumes, and changes of their homes.

mod age;
mod checks;
mod copies;
mod forks;
mod handovers;
mod leases;
mod local_data;
mod lost_homes;
mod panel;
mod promotion;
#[cfg(test)]
mod tests;
mod verify;
mod votes;

use std::time::Duration;

use starling_gossip::Gossip;
use starling_sorted::map::Values;
use starling_wire::job::Partition;
use starling_wire::volumes::MAX_HOMES;
use starling_wire::{JobId, JobSpec, NodeId, TaskId, Time, VolumeCopy, VolumeHome};

use super::Volumes;
use super::data::LocalVolume;
use super::groups::Usage;
use crate::context::Ctx;
use crate::effect::{CommandError, Effect, Event, EventKind, Reply};
use crate::host::{Host, VolumeUsers};
use crate::input::VolumeEvent;
use crate::job::Job;
use crate::saved;

/// Interval of volume maintenance while there is work to do.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed operation is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The jobs that this node owns, as far as volumes concern them.
pub(crate) trait OwnedJobs {
    fn records(&self) -> Values<'_, JobId, Job>;
    fn homes_changed(&mut self, homes: &[VolumeHome], ctx: &mut Ctx<'_>);
}

/// The only part that changes [`Volumes`], with the state that it borrows for one input.
pub(crate) struct Manager<'a> {
    pub(crate) now: Time,
    pub(crate) gossip: &'a Gossip,
    pub(crate) volumes: &'a mut Volumes,
    pub(crate) host: &'a mut Host,
    pub(crate) owner: &'a mut dyn OwnedJobs,
    pub(crate) ctx: Ctx<'a, ()>,
    /// Set when jobs or placements may have changed.
    pub(crate) touched: &'a mut bool,
}

impl Manager<'_> {
    fn split(&mut self) -> (&mut dyn OwnedJobs, &mut Host, Ctx<'_>) {
        *self.touched = true;
        (self.owner, self.host, self.ctx.with_volumes(self.volumes))
    }

    /// Changes and saves the local record of a volume.
    fn update<T>(&mut self, name: &str, change: impl FnOnce(&mut LocalVolume) -> T) -> T {
        self.volumes
            .local
            .update(name, &mut self.ctx.fx.saves, change)
    }

    /// Delays the messages among the effects from `first` on, until the saves of this input are durable.
    fn send_after_saves(&mut self, first: usize) {
        let fx = &mut *self.ctx.fx;
        let is_message = |effect: &mut Effect| matches!(effect, Effect::Send { .. });
        fx.after.extend(fx.now.extract_if(first.., is_message));
    }

    /// Publishes an event about a volume. It is logged as a warning, because each of them concerns the safety of data.
    fn report(&mut self, kind: EventKind, node: NodeId, detail: String) {
        tracing::warn!("{detail}");
        self.ctx.event(Event {
            kind,
            job: None,
            task: None,
            node: Some(node),
            detail,
        });
    }

    /// Restores the volume tables after a restart, and registers the volumes of local tasks.
    pub(crate) fn restore_volumes(&mut self, homes: Vec<VolumeHome>, copies: Vec<VolumeCopy>) {
        self.volumes.restore(homes);
        self.volumes.copies.restore(copies);
        self.adopt_unrecorded_volumes();
        self.resume_handovers();
        self.compare_with_copies();
        // These tasks kept running or exited while the daemon was down.
        let survivors = self.host.specs_of_surviving_tasks();
        // A task that only waited for its lease, or for a majority, has created nothing.
        let may_have_started = |spec: &JobSpec| {
            (spec.partition != Partition::Stop && spec.volume_copies.is_empty())
                || survivors.iter().any(|it| **it == *spec)
                || spec
                    .kept_volumes()
                    .any(|it| self.volumes.local.all.contains_key(it))
        };
        let hosted = self
            .host
            .hosted()
            .filter(|job| job.spec.is_some_and(may_have_started));
        for job in hosted.map(|job| job.job).collect::<Vec<_>>() {
            self.settle_volumes(job, false);
        }
        for spec in survivors {
            self.settle_host_paths(&spec, false);
            self.begin_volume_use(&spec);
            // No copies were made meanwhile. The next one resets this.
            for name in spec
                .volume_copies
                .keys()
                .filter(|it| self.volumes.local.is_home(it))
                .collect::<Vec<_>>()
            {
                self.update(name, |it| {
                    it.record.has_diverged |= it.record.has_deadline && !it.record.is_enforced
                });
            }
        }
        if !self.volumes.copies.is_empty() || !self.volumes.local.all.is_empty() {
            self.schedule_maintenance();
        }
    }

    pub(super) fn schedule_maintenance(&mut self) {
        self.volumes.next.get_or_insert(self.now + POLL_INTERVAL);
    }

    /// Runs the volume maintenance that is due.
    pub(crate) fn maintain_volumes(&mut self) {
        let now = self.now;
        if self.volumes.next.is_none_or(|at| at > now) {
            return;
        }
        self.volumes.next = None;
        self.compare_with_copies();
        let users = self.host.volume_users(self.volumes);
        self.confirm_durably(&users);
        let has_started = self.release_starts(&users);
        let users = self.host.volume_users(self.volumes);
        if has_started {
            // The executor gets the leases together with the starts.
            self.confirm_durably(&users);
        }
        self.release_unused_homes();
        self.name_anonymous_volumes(&users);
        self.check_volumes(&users);
        self.restore_lost_volumes();
        self.continue_failovers();
        self.update_contacts();
        self.begin_promotions(&users);
        self.evict_misplaced_tasks(&users);
        let groups = self.volumes.groups();
        for group in &groups {
            self.hand_over_group(group);
            self.copy_group(group, &users);
            self.watch_lateness(group);
        }
        self.remove_declined_copies(&groups);
        self.continue_handovers();
        let has_copies = !groups.is_empty() || !self.volumes.copies.is_empty();
        if has_copies {
            self.replace_homes();
            self.verify_copies();
            self.rescue_fork();
        }
        let me = self.gossip.me();
        self.volumes.copies.expire(me, now, &mut self.ctx.fx.saves);
        if has_copies || self.volumes.has_work() || !self.host.delayed_starts().is_empty() {
            self.schedule_maintenance();
        }
    }

    /// Stops tasks whose copied volume has another home. They were stopped when that became known, unless the
    /// daemon ended in that moment.
    fn evict_misplaced_tasks(&mut self, users: &VolumeUsers) {
        let users = users.values().flatten();
        for user in users.filter(|user| !user.spec.volume_copies.is_empty()) {
            if let Some(home) = self
                .volumes
                .elsewhere(&user.spec, self.gossip.me())
                .cloned()
            {
                let (_, host, mut ctx) = self.split();
                host.follow_volume(user.task, &home, &mut ctx);
            }
        }
    }

    /// Handles the driver's answer to a [`VolumeEffect`](crate::VolumeEffect).
    pub(crate) fn volume_event(&mut self, event: VolumeEvent) {
        match event {
            VolumeEvent::Anonymous {
                task,
                paths,
                has_just_started,
            } => self.settle_anonymous_volumes(task, &paths, has_just_started),
            VolumeEvent::Checked(check) => self.volume_checked(check),
            VolumeEvent::Captured(checks) => self.volumes_captured(checks),
            VolumeEvent::Copied { to, copied, .. } if to == self.ctx.me => {
                self.copy_verified(copied.err())
            }
            VolumeEvent::Copied { volume, to, copied } => {
                self.volume_copied(&volume, to, copied);
            }
            VolumeEvent::Unpacked { volume, problem } => {
                match self.volumes.copies.rescue.take_if(|it| it.1 == volume) {
                    Some(rescue) => self.fork_unpacked(rescue, problem),
                    None => self.volume_unpacked(&volume, problem),
                }
            }
            VolumeEvent::Cleared { volume, result } => self.volume_cleared(&volume, result),
        }
        (self.volumes.next, *self.touched) = (Some(self.now), true);
    }

    /// Registers the volumes of a task that has started. The task moves if a volume has meanwhile turned out to be
    /// elsewhere.
    pub(crate) fn use_volumes(&mut self, task: TaskId) {
        self.settle_volumes(task.job, true);
        let spec = self.host.spec(&task.job);
        if let Some(spec) = &spec {
            self.settle_host_paths(spec, true);
        }
        for name in spec.iter().flat_map(|it| it.kept_volumes()) {
            if self.volumes.local.is_home(name) {
                self.update(name, |volume| volume.record.is_unborn = false);
            }
        }
        let home = spec.and_then(|spec| self.volumes.elsewhere(&spec, self.gossip.me()).cloned());
        if let Some(home) = home {
            let (_, host, mut ctx) = self.split();
            host.follow_volume(task, &home, &mut ctx);
        }
    }

    /// A task is about to end: the state in which it leaves its volumes is recorded at once, and a task that
    /// waits for it starts.
    pub(crate) fn note_volume_task_end(&mut self, task: TaskId) {
        let spec = self.host.spec(&task.job);
        let is_awaited = |spec: &JobSpec| spec.has_host_paths() && self.host.has_delayed_starts();
        let has_volumes = |spec: &JobSpec| {
            spec.named_volumes().next().is_some() || !self.volumes.anonymous_of(spec).is_empty()
        };
        if spec.is_some_and(|spec| has_volumes(&spec) || is_awaited(&spec)) {
            self.volumes.next = Some(self.now);
        }
    }

    /// Makes this node the home of those of a job's volumes that have none. `made` is whether they were just created.
    fn settle_volumes(&mut self, job: JobId, made: bool) {
        let made = made.then_some(self.now);
        let Some(spec) = self.host.spec(&job) else {
            return;
        };
        let host = (self.gossip.me(), &*self.gossip.my_fixed().name);
        let volumes = &mut self.volumes;
        let news = spec.kept_volumes();
        let news: Vec<_> = news
            .filter_map(|name| volumes.settle(name, host, made))
            .collect();
        self.spread_volumes(news, None);
        self.note_usage(&spec);
    }

    fn note_usage(&mut self, spec: &JobSpec) {
        if Usage::is_lasting(spec) {
            let usage = Usage::of(spec, self.volumes.kept_by(spec));
            self.volumes.local.note_usage(usage, &mut self.ctx.fx.saves);
        }
    }

    /// Gives up the volumes whose first task has failed to start, so that it can try another node.
    fn release_unused_homes(&mut self) {
        let unborn = self.volumes.local.all.iter().filter(|(name, volume)| {
            let mut forms = volume.record.seen.iter().zip(&volume.checks);
            volume.record.is_unborn
                && volume.record.term.is_some()
                && !volume.in_use
                && self.host.user_of(name).is_none()
                && forms.all(|(seen, checks)| {
                    seen.is_none()
                        || (checks.last >= Some(volume.idle_since) && checks.error.is_none())
                })
                && self
                    .volumes
                    .quorum
                    .confirmations
                    .get(*name)
                    .is_some_and(|it| it.is_unanimous)
                && self.volumes.copies_of(name).next().is_none()
        });
        for name in unborn.map(|it| it.0.clone()).collect::<Vec<_>>() {
            self.forget_volume(&name);
        }
    }

    /// A write to this node's disk has stalled, or has returned.
    pub(crate) fn set_disk_hangs(&mut self, hangs: bool) {
        self.volumes.local.disk_hangs = hangs;
        self.schedule_maintenance();
    }

    /// Forgets a volume's home.
    pub(crate) fn forget_volume(&mut self, name: &str) {
        let news = self.volumes.forget(name);
        self.spread_volumes(news.into_iter().collect(), None);
    }

    /// Reserves a volume for a user's operation, or releases it.
    pub(crate) fn reserve_volume(
        &mut self,
        volume: String,
        span: Option<Duration>,
    ) -> Result<Reply, CommandError> {
        match (span, self.host.user_of(&volume)) {
            (None, _) => self.volumes.release(&volume),
            (Some(_), Some(task)) => return Err(CommandError::VolumeUsed { volume, task }),
            (Some(span), None) => {
                self.cancel_default_copy(&volume);
                self.volumes.reserve(volume, self.now, span);
            }
        }
        Ok(Reply::Done)
    }

    /// A user is about to replace the data of a volume.
    pub(crate) fn vacate_volume(
        &mut self,
        volume: String,
        span: Duration,
    ) -> Result<Reply, CommandError> {
        self.cancel_copy(&volume, "its data is being replaced");
        let (_, host, mut ctx) = self.split();
        host.vacate_volume(&volume, "its data is being replaced", &mut ctx);
        self.volumes.reserve(volume, self.now, span);
        Ok(Reply::Done)
    }

    /// Begins a new term for the volumes that would lose a tie although this node has their lease. The rival has had no
    /// majority, so it lacks the writes.
    fn defend_homes(&mut self, rivals: &[VolumeHome]) {
        let volumes = &*self.volumes;
        let is_defended = |rival: &&VolumeHome| {
            let name = &rival.volume;
            volumes
                .confirmed(name)
                .is_some_and(|own| own.term == rival.term && rival.replaces(own))
                && volumes.local.all.get(name).is_some_and(|it| {
                    it.record.term == Some(rival.term) && it.record.is_leased && it.in_use
                })
                && volumes
                    .quorum
                    .confirmations
                    .get(name)
                    .is_some_and(|it| it.may_start)
        };
        let moves: Vec<_> = rivals
            .iter()
            .filter(is_defended)
            .map(|it| {
                (
                    it.volume.as_str(),
                    format!("{} claimed it in a minority", it.host),
                )
            })
            .collect();
        self.become_home(&moves);
    }

    /// Merges volume homes that a peer has sent.
    pub(crate) fn on_volumes(&mut self, from: NodeId, mut homes: Vec<VolumeHome>) {
        homes.truncate(MAX_HOMES);
        let me = self.gossip.me();
        self.defend_homes(&homes);
        let mut left = Vec::new();
        homes.retain(|home| {
            if home.node != Some(me)
                && let Some(volume) = self.volumes.local.all.get_mut(&home.volume)
            {
                // The copies of a rival in the same term show nothing about this disk.
                volume.is_current |=
                    volume.record.term == Some(home.term) && !volume.record.is_unborn;
            }
            if self.volumes.is_replaced_by(home, me) {
                left.push(home.volume.clone());
            }
            self.volumes.learn(home)
        });
        for home in &homes {
            if self.volumes.lost_race(home, me, self.now) || left.contains(&home.volume) {
                let (_, host, mut ctx) = self.split();
                host.leave_volume(home, &mut ctx);
            }
        }
        self.spread_volumes(homes, Some(from));
    }

    /// Saves and forwards new homes. In a fully linked cluster only the originating node sends them.
    pub(super) fn spread_volumes(&mut self, news: Vec<VolumeHome>, from: Option<NodeId>) {
        if news.is_empty() {
            return;
        }
        self.ctx
            .fx
            .saves
            .extend(news.iter().map(saved::save_volume));
        let dropped = self.volumes.copies.take_dropped().into_iter();
        self.ctx.fx.saves.extend(dropped.map(saved::forget_copy));
        self.follow_homes(&news, from.is_some());
        news.iter().for_each(|home| self.end_grant(home));
        let (owner, _, mut ctx) = self.split();
        owner.homes_changed(&news, &mut ctx);
        self.split().2.push_rows(&news, from);
    }
}
