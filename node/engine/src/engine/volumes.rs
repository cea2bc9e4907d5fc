//! The maintenance of volumes, and changes of their homes.

use std::time::Duration;

use starling_wire::jobs::JobMessage;
use starling_wire::volume_copies::MAX_COPIES_PER_MESSAGE;
use starling_wire::volumes::MAX_HOMES;
use starling_wire::{JobId, NodeId, TaskId, Time, VolumeCopy, VolumeHome};

use super::Engine;
use super::tables::Kind;
use crate::effect::{CommandError, Effect, Effects, Event, EventKind, Reply};
use crate::host::VolumeUsers;
use crate::input::VolumeEvent;
use crate::saved;

/// Interval of volume maintenance while there is work to do.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed operation is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(30);

/// An event about a volume. It is logged as a warning, because each of them concerns the safety of data.
pub(super) fn report(kind: EventKind, node: NodeId, detail: String) -> Effect {
    tracing::warn!("{detail}");
    Effect::Event(Event {
        kind,
        job: None,
        task: None,
        node: Some(node),
        detail,
    })
}

impl Engine {
    /// The home of each named volume. An entry without a node belongs to a volume that was forgotten.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeHome> {
        self.volumes.iter()
    }

    /// Restores the volume tables after a restart, and registers the volumes of local tasks.
    pub(super) fn restore_volumes(
        &mut self,
        homes: Vec<VolumeHome>,
        copies: Vec<VolumeCopy>,
        now: Time,
        fx: &mut Effects,
    ) {
        self.volumes.restore(homes);
        self.volumes.copies.restore(copies);
        self.adopt_unrecorded_volumes(now, fx);
        let hosted: Vec<JobId> = self.host.hosted().map(|job| job.job).collect();
        for job in hosted {
            self.settle_volumes(job, false, now, fx);
        }
        // These tasks kept running or exited while the daemon was down.
        for spec in self.host.specs_of_surviving_tasks() {
            self.begin_volume_use(&spec, now, fx);
        }
        if !self.volumes.copies.is_empty() || !self.volumes.local.all.is_empty() {
            self.schedule_maintenance(now);
        }
    }

    pub(super) fn schedule_maintenance(&mut self, now: Time) {
        self.volumes.next.get_or_insert(now + POLL_INTERVAL);
    }

    /// Runs the volume maintenance that is due.
    pub(super) fn maintain_volumes(&mut self, now: Time, fx: &mut Effects) {
        if self.volumes.next.is_none_or(|at| at > now) {
            return;
        }
        self.volumes.next = None;
        self.release_starts(&self.host.volume_users(), now, fx);
        let users = self.host.volume_users();
        self.check_volumes(&users, now, fx);
        self.restore_lost_volumes(now);
        self.begin_promotions(&users, now, fx);
        self.evict_misplaced_tasks(&users, now, fx);
        let groups = self.volumes.groups();
        for group in &groups {
            self.hand_over_group(group, now);
            self.copy_group(group, &users, now, fx);
            self.watch_lateness(group, now, fx);
        }
        self.continue_handovers(now, fx);
        let has_copies = !groups.is_empty() || !self.volumes.copies.is_empty();
        if has_copies {
            self.replace_homes(now, fx);
        }
        let me = self.gossip.me();
        self.volumes.copies.expire(me, now, &mut fx.saves);
        if has_copies || self.volumes.has_work() || !self.host.delayed_starts().is_empty() {
            self.schedule_maintenance(now);
        }
    }

    /// Stops tasks whose copied volume has another home. They were stopped when that became known, unless the
    /// daemon ended in that moment.
    fn evict_misplaced_tasks(&mut self, users: &VolumeUsers, now: Time, fx: &mut Effects) {
        let users = users.values().flatten();
        for user in users.filter(|user| !user.spec.volume_copies.is_empty()) {
            if let Some(home) = self
                .volumes
                .elsewhere(&user.spec, self.gossip.me())
                .cloned()
            {
                let (_, host, mut ctx) = self.split(now, fx);
                host.follow_volume(user.task, &home, &mut ctx);
            }
        }
    }

    /// Handles the driver's answer to a [`VolumeEffect`](crate::VolumeEffect).
    pub(super) fn volume_event(&mut self, event: VolumeEvent, now: Time, fx: &mut Effects) {
        match event {
            VolumeEvent::Checked(check) => self.volume_checked(check, now, fx),
            VolumeEvent::Captured(checks) => self.volumes_captured(checks, now, fx),
            VolumeEvent::Copied { volume, to, copied } => {
                self.volume_copied(&volume, to, copied, now, fx);
            }
            VolumeEvent::Unpacked { volume, problem } => {
                self.volume_unpacked(&volume, problem, now, fx);
            }
            VolumeEvent::Cleared { volume, result } => {
                self.volume_cleared(&volume, result, now, fx)
            }
        }
        (self.volumes.next, self.touched) = (Some(now), true);
    }

    pub(super) fn volume_message(
        &mut self,
        from: NodeId,
        message: JobMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        match message {
            JobMessage::Volumes(homes) => self.on_volumes(from, homes, now, fx),
            JobMessage::VolumesSum(sum) if sum == self.volumes.sum() => {}
            // These checksums do not mark replies, so only a node with an empty table sends one back.
            JobMessage::VolumesSum(_) => {
                self.on_difference(Kind::Homes, from, self.volumes.is_empty(), now, fx)
            }
            JobMessage::VolumeCopies(mut copies) => {
                copies.truncate(MAX_COPIES_PER_MESSAGE);
                self.learn_copies(copies, Some(from), now, fx);
            }
            JobMessage::VolumeCopiesSum(sum) if sum == self.volumes.copies.sum() => {}
            JobMessage::VolumeCopiesSum(_) => {
                self.on_difference(Kind::Copies, from, self.volumes.copies.is_empty(), now, fx)
            }
            JobMessage::TakeVolume { volume, term } => {
                self.take_volume(from, (&volume, term), now, fx);
            }
            JobMessage::GiveVolumes(copies) => self.on_give_volumes(from, copies, now, fx),
            JobMessage::VolumeUnavailable { volume, reason } => {
                self.volumes.note_refusal(from, volume, reason, now);
            }
            _ => {}
        }
    }

    /// Registers the volumes of a task that has started. The task moves if a volume has meanwhile turned out to be
    /// elsewhere.
    pub(super) fn use_volumes(&mut self, task: TaskId, now: Time, fx: &mut Effects) {
        self.settle_volumes(task.job, true, now, fx);
        let spec = self.host.spec(&task.job);
        let home = spec.and_then(|spec| self.volumes.elsewhere(&spec, self.gossip.me()).cloned());
        if let Some(home) = home {
            let (_, host, mut ctx) = self.split(now, fx);
            host.follow_volume(task, &home, &mut ctx);
        }
    }

    /// A task is about to end: the state in which it leaves its volumes is recorded at once.
    pub(super) fn note_volume_task_end(&mut self, task: TaskId, now: Time) {
        let spec = self.host.spec(&task.job);
        if spec.is_some_and(|spec| spec.named_volumes().next().is_some()) {
            self.volumes.next = Some(now);
        }
    }

    /// Makes this node the home of those of a job's volumes that have none. `made` is whether they were just created.
    fn settle_volumes(&mut self, job: JobId, made: bool, now: Time, fx: &mut Effects) {
        let made = made.then_some(now);
        let Some(spec) = self.host.spec(&job) else {
            return;
        };
        let host = (self.gossip.me(), &*self.gossip.my_fixed().name);
        let volumes = &mut self.volumes;
        let news = spec.kept_volumes();
        let news: Vec<_> = news
            .filter_map(|name| volumes.settle(name, host, made))
            .collect();
        self.spread_volumes(news, None, now, fx);
        self.volumes.local.note_usage(&spec, &mut fx.saves);
    }

    /// Forgets a volume's home, on a user's request.
    pub(super) fn forget_volume(&mut self, name: &str, now: Time, fx: &mut Effects) {
        let news = self.volumes.forget(name);
        self.spread_volumes(news.into_iter().collect(), None, now, fx);
    }

    /// Reserves a volume for a user's operation, or releases it.
    pub(super) fn reserve_volume(
        &mut self,
        volume: String,
        span: Option<Duration>,
        now: Time,
    ) -> Result<Reply, CommandError> {
        match (span, self.host.user_of(&volume)) {
            (None, _) => self.volumes.release(&volume),
            (Some(_), Some(task)) => return Err(CommandError::VolumeUsed { volume, task }),
            (Some(span), None) => self.volumes.reserve(volume, now, span),
        }
        Ok(Reply::Done)
    }

    /// A user is about to replace the data of a volume.
    pub(super) fn vacate_volume(
        &mut self,
        volume: String,
        span: Duration,
        now: Time,
        fx: &mut Effects,
    ) -> Result<Reply, CommandError> {
        self.cancel_copy(&volume, "its data is being replaced", fx);
        let (_, host, mut ctx) = self.split(now, fx);
        host.vacate_volume(&volume, "its data is being replaced", &mut ctx);
        self.volumes.reserve(volume, now, span);
        Ok(Reply::Done)
    }

    /// Merges volume homes that a peer has sent.
    pub(super) fn on_volumes(
        &mut self,
        from: NodeId,
        mut homes: Vec<VolumeHome>,
        now: Time,
        fx: &mut Effects,
    ) {
        homes.truncate(MAX_HOMES);
        let me = self.gossip.me();
        let mut left = Vec::new();
        homes.retain(|home| {
            if self.volumes.is_replaced_by(home, me) {
                left.push(home.volume.clone());
            }
            self.volumes.learn(home)
        });
        for home in &homes {
            if self.volumes.lost_race(home, me, now) || left.contains(&home.volume) {
                let (_, host, mut ctx) = self.split(now, fx);
                host.leave_volume(home, &mut ctx);
            }
        }
        self.spread_volumes(homes, Some(from), now, fx);
    }

    /// Saves and forwards new homes. In a fully linked cluster only the originating node sends them.
    pub(super) fn spread_volumes(
        &mut self,
        news: Vec<VolumeHome>,
        from: Option<NodeId>,
        now: Time,
        fx: &mut Effects,
    ) {
        if news.is_empty() {
            return;
        }
        fx.saves.extend(news.iter().map(saved::save_volume));
        let dropped = self.volumes.copies.take_dropped().into_iter();
        fx.saves.extend(dropped.map(saved::forget_copy));
        self.follow_homes(&news, now, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        owner.on_volume_news(&news, &mut ctx);
        self.push_rows(&news, from, now, fx);
    }
}
