//! The home hands a group of volumes over to a node that has all its writes: in a drain, at a shutdown, or on request.

use std::time::Duration;

use starling_gossip::Gossip;
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::{NodeId, Time, VolumeCopy};

use super::copies::not_copied;
use super::{Manager, RETRY_DELAY};
use crate::effect::{CommandError, EventKind, Reply};
use crate::members::DISCOVERY_TIME;
use crate::saved::volumes as rows;
use crate::volumes::copies::Handover;
use crate::volumes::groups::Group;
use crate::volumes::{Volumes, nodes};

/// Interval at which a handover is requested again.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);
/// How long no task may use a volume after such a request: the other node may be promoting its copy.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The treatment of the data of a volume that has another home.
pub(super) enum Disposal {
    /// Keep it as a leftover with this name.
    SetAside(String),
    /// The new home has the same data, and no copy of it yet.
    Wait,
    Delete,
}

impl Volumes {
    /// The node to which an idle group is to be handed over.
    fn heir(&self, group: &Group, is_leaving: bool, gossip: &Gossip, now: Time) -> Option<NodeId> {
        let moves = match is_leaving {
            true => group.fails_over && self.members(group).any(|volume| volume.moves_at_shutdown),
            false => self.local.hands_over,
        };
        let is_sound = |name: &String| {
            self.unavailable(name).is_none() && !self.is_behind(name) && self.quorum.is_synced(name)
        };
        if !moves || !group.is_movable || !group.volumes.iter().all(is_sound) {
            return None;
        }
        let has_all = |taken: Time| {
            let mut volumes = self.members(group);
            volumes.all(|v| v.retry <= now && v.record.copied.is_some_and(|at| taken >= at))
        };
        let homes = match is_leaving {
            true => nodes::homes_during_reboot(group, gossip),
            false => nodes::homes(group, gossip),
        };
        let holders = self.holders(group);
        homes
            .into_iter()
            .find(|node| holders.get(node).is_some_and(|taken| has_all(*taken)))
    }

    /// Whether a node that shuts down has yet to hand a group over.
    pub(crate) fn handovers_pending(&self, gossip: &Gossip, now: Time) -> bool {
        let has_heir = |group: &Group| self.heir(group, true, gossip, now).is_some();
        !self.copies.handovers.is_empty() || self.requested_groups().iter().any(has_heir)
    }
}

impl Manager<'_> {
    /// This node begins to shut down. The volumes that are in use move if they fail over, and their copies are current.
    pub(crate) fn begin_shutdown(&mut self) {
        for volume in self.volumes.local.all.values_mut() {
            volume.moves_at_shutdown |= volume.in_use && !volume.is_overdue;
        }
    }

    /// Continues the handovers of the previous daemon. Their other node may still be unpacking its copy, and would then
    /// replace every write of a task that started here.
    pub(super) fn resume_handovers(&mut self) {
        let mut by_heir = SortedMap::<NodeId, Vec<String>>::new();
        for (name, volume) in &self.volumes.local.all {
            if let Some(heir) = volume.record.heir {
                by_heir.entry(heir).or_default().push(name.clone());
            }
        }
        for (to, volumes) in by_heir {
            for name in &volumes {
                self.volumes
                    .reserve(name.clone(), self.now, RESERVATION_TIMEOUT);
            }
            let next = self.now;
            let handovers = &mut self.volumes.copies.handovers;
            handovers.push(Handover { volumes, to, next });
        }
    }

    pub(super) fn disposal(&self, name: &str) -> Disposal {
        let volume = self.volumes.local.all.get(name);
        let copied =
            volume.and_then(|volume| volume.record.copied.filter(|_| volume.record.is_redundant));
        let home = self.volumes.home(name);
        let Some((copied, home)) = copied.zip(home) else {
            return Disposal::SetAside(self.volumes.aside_name(name));
        };
        let mut copies = self.volumes.all_copies_of(name);
        let is_starting = self.now.since(self.host.started()) < DISCOVERY_TIME;
        if !self.ctx.is_alive(&home) && !is_starting {
            Disposal::SetAside(self.volumes.aside_name(name))
        } else if self.ctx.is_alive(&home)
            && copies.any(|copy| copy.node != home && copy.taken >= copied)
        {
            Disposal::Delete
        } else if self.host.user_of(name).is_some() {
            // A pinned job needs the name.
            Disposal::SetAside(self.volumes.aside_name(name))
        } else {
            Disposal::Wait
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

    /// Begins to hand a group over if this node drains or shuts down, no task uses the group, and another node has all
    /// its writes.
    pub(super) fn hand_over_group(&mut self, group: &Group) {
        let (now, is_leaving) = (self.now, self.host.is_leaving());
        let Some(to) = self.volumes.heir(group, is_leaving, self.gossip, now) else {
            return;
        };
        let is_busy =
            |name: &String| self.volumes.copies.is_busy(name) || self.host.user_of(name).is_some();
        if group.volumes.iter().any(is_busy) {
            return;
        }
        for name in &group.volumes {
            self.update(name, |volume| {
                (volume.record.heir, volume.record.is_redundant) = (Some(to), is_leaving);
            });
        }
        self.volumes.copies.handovers.push(Handover {
            volumes: group.volumes.clone(),
            to,
            next: now,
        });
    }

    /// Repeats the requests of handovers, and ends those that are complete or have failed. A handover outlasts its
    /// drain, because the other node may be promoting its copy already.
    pub(super) fn continue_handovers(&mut self) {
        let now = self.now;
        for mut handover in std::mem::take(&mut self.volumes.copies.handovers) {
            let local = &self.volumes.local;
            handover.volumes.retain(|name| local.is_home(name));
            let (volumes, to) = (&handover.volumes, handover.to);
            if volumes.is_empty() {
                continue;
            }
            if !self.ctx.is_alive(&to) && now.since(self.host.started()) < DISCOVERY_TIME {
                self.volumes.copies.handovers.push(handover);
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
                        (volume.record.heir, volume.record.is_redundant) = (None, false);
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
        // The record of the heir must be stored first.
        let first = self.ctx.fx.now.len();
        self.split().2.send(to, JobMessage::GiveVolumes(copies));
        self.send_after_saves(first);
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
