//! When a group of volumes changes its home: the owner of a job declares the home lost, or the home hands it over.

use std::time::Duration;

use starling_wire::jobs::JobMessage;
use starling_wire::{NodeId, Time, VolumeCopy};

use super::copies::not_copied;
use super::{Manager, RETRY_DELAY};
use crate::effect::{CommandError, EventKind, Reply};
use crate::members::{disk_hangs, is_down};
use crate::saved::volumes as rows;
use crate::volumes::copies::Handover;
use crate::volumes::groups::Group;
use crate::volumes::nodes;
use crate::volumes::quorum::Voters;

/// Interval at which a handover is requested again.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);
/// How long no task may use a volume after such a request: the other node may be promoting its copy.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(60);

impl Manager<'_> {
    /// Requests the promotion of copies whose home has been unreachable for longer than `lost_after`, for the jobs that
    /// this node acts for.
    pub(super) fn replace_homes(&mut self) {
        let now = self.now;
        let gossip = self.gossip;

        let mut absent = std::mem::take(&mut self.volumes.copies.absent);
        absent.retain(|node, _| !self.ctx.is_alive(node) || disk_hangs(node, gossip));

        let mut requests = Vec::new();
        for job in self.owner.records() {
            let policies = job.spec.volume_copies.values();
            let Some(lost_after) = policies.filter_map(|policy| policy.lost_after_ms).max() else {
                continue;
            };
            let is_open = job.actor == gossip.me() && !job.is_stopping() && !job.state.is_over();
            // Its host paths would stay behind.
            let is_tied = job.spec.state_paths().next().is_some();
            if !is_open || is_tied || job.role.paused_until().is_some() {
                continue;
            }
            let mut lost = Vec::new();
            let mut is_due = true;
            for home in job
                .spec
                .binding_volumes()
                .filter_map(|n| self.volumes.get(n))
            {
                if let Some(gone) = home
                    .node
                    .filter(|node| is_down(node, gossip) || disk_hangs(node, gossip))
                {
                    let voters = Voters::on(gone, None, self.ctx.members, gossip);
                    if voters.live() < voters.majority() {
                        is_due = false;
                        continue;
                    }
                    let since = *absent.entry(gone).or_insert(now);
                    is_due &= now.since(since) >= Duration::from_millis(lost_after);
                    lost.push(home);
                }
            }
            // The other side may have more owners than this one.
            let seen = job
                .owners
                .iter()
                .filter(|node| self.ctx.is_alive(node))
                .count();
            if is_due
                && !lost.is_empty()
                && 2 * seen >= job.owners.len()
                && let Some(node) = self
                    .volumes
                    .successor(&job.spec, &job.owners, &lost, gossip)
            {
                requests.extend(lost.iter().map(|h| (node, h.volume.clone(), h.term)));
            }
        }
        self.volumes.copies.absent = absent;
        for (node, volume, term) in requests {
            let (_, _, mut ctx) = self.split();
            ctx.send(node, JobMessage::TakeVolume { volume, term });
        }
    }

    /// This node begins or ends draining. Its volumes are copied at once, and move if the drain has a deadline.
    pub(crate) fn drain_volumes(&mut self, on: bool, moves: bool) {
        let requested = self.volumes.requested_groups();
        let local = &mut self.volumes.local;
        if local.hands_over != (on && moves) {
            local.hands_over = on && moves;
            // A move has other limits than a default copy, so the failures of one do not apply to the other.
            for (name, volume) in &mut local.all {
                let is_intact = volume.record.term.is_some() && volume.fault().is_none();
                if is_intact && !requested.iter().any(|it| it.volumes.contains(name)) {
                    volume.failed_holders.clear();
                    (volume.error, volume.retry, volume.final_failed) = (None, Time::ZERO, false);
                }
            }
            self.ctx.fx.saves.push(rows::save_hands_over(on && moves));
        }
        for volume in local.all.values_mut().filter(|volume| on && volume.in_use) {
            volume.is_urgent = true;
        }
        if !local.all.is_empty() {
            self.volumes.next = Some(self.now);
        }
    }

    /// Begins to hand a group over if this node drains, no task uses it, and another node has all its writes.
    pub(super) fn hand_over_group(&mut self, group: &Group) {
        let now = self.now;
        if !self.volumes.local.hands_over || !group.is_movable || self.host.is_leaving() {
            return;
        }
        let is_busy = |name: &String| {
            self.volumes.copies.is_busy(name)
                || self.volumes.unavailable(name).is_some()
                || self.volumes.is_behind(name)
                || !self.volumes.quorum.is_synced(name)
                || self.host.user_of(name).is_some()
        };
        let has_all = |taken: Time| {
            let mut volumes = self.volumes.members(group);
            volumes.all(|v| v.retry <= now && v.record.copied.is_some_and(|at| taken >= at))
        };
        let homes = nodes::homes(group, self.gossip);
        let holders = self.volumes.holders(group);
        let to = homes
            .into_iter()
            .find(|node| holders.get(node).is_some_and(|taken| has_all(*taken)));
        if let Some(to) = to.filter(|_| !group.volumes.iter().any(is_busy)) {
            self.volumes.copies.handovers.push(Handover {
                volumes: group.volumes.clone(),
                to,
                next: now,
            });
        }
    }

    /// Repeats the requests of handovers, and ends those that are complete or have failed. A handover outlasts its
    /// drain, because the other node may be promoting its copy already.
    pub(super) fn continue_handovers(&mut self) {
        let now = self.now;
        for mut handover in std::mem::take(&mut self.volumes.copies.handovers) {
            let (volumes, to) = (&handover.volumes, handover.to);
            if !volumes.iter().all(|name| self.volumes.local.is_home(name)) {
                continue;
            }
            let copies = self
                .copies_at(volumes, to)
                .filter(|_| self.ctx.is_alive(&to));
            let Some(copies) = copies else {
                let error = "the next home became unreachable or could not unpack its copy";
                for name in volumes {
                    self.update(name, |volume| {
                        (volume.error, volume.retry) = (Some(error.to_owned()), now + RETRY_DELAY);
                    });
                }
                let detail = format!("cannot move volume {}: {error}", volumes.join(", "));
                self.report(EventKind::VolumeNotCopied, to, detail);
                continue;
            };
            if handover.next <= now {
                handover.next = now + RESEND_INTERVAL;
                self.request_handover(copies, to);
            }
            self.volumes.copies.handovers.push(handover);
        }
    }

    /// The copies that a node has of all these volumes.
    fn copies_at(&self, volumes: &[String], node: NodeId) -> Option<Vec<VolumeCopy>> {
        let copy = |name: &String| {
            self.volumes
                .all_copies_of(name)
                .find(|copy| copy.node == node)
        };
        volumes.iter().map(|name| copy(name).cloned()).collect()
    }

    fn request_handover(&mut self, copies: Vec<VolumeCopy>, to: NodeId) {
        for copy in &copies {
            self.volumes
                .reserve(copy.volume.clone(), self.now, RESERVATION_TIMEOUT);
        }
        let (_, _, mut ctx) = self.split();
        ctx.send(to, JobMessage::GiveVolumes(copies));
    }

    /// A user moves a volume of this node, with the rest of its group, to a node that has a copy.
    pub(crate) fn give_volume(&mut self, volume: &str, to: NodeId) -> Result<Reply, CommandError> {
        if self.volumes.home(volume) == Some(to) {
            return Ok(Reply::Done);
        }
        let volumes = self.volumes.group_of(volume);
        let copies = self.copies_at(&volumes, to);
        let Some(copies) = copies.filter(|_| self.volumes.local.is_home(volume)) else {
            return Err(not_copied(volume, "the destination has no copy of it"));
        };
        for copy in &copies {
            let name = &copy.volume;
            if let Some(task) = self.host.user_of(name) {
                let volume = name.clone();
                return Err(CommandError::VolumeUsed { volume, task });
            }
            if let Some(reason) = self.volumes.unavailable(name) {
                return Err(not_copied(name, &reason));
            }
            // The caller has reserved only the volume that it names.
            let copied = self
                .volumes
                .local
                .all
                .get(name)
                .and_then(|v| v.record.copied);
            if name != volume && copied.is_none_or(|at| copy.taken < at) {
                return Err(not_copied(name, "a task wrote to it during the move"));
            }
        }
        self.request_handover(copies, to);
        Ok(Reply::Done)
    }
}
