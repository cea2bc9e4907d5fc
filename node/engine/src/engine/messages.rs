//! Decoding frames and dispatching their messages.

use std::time::Duration;

use starling_wire::batch::BatchMessage;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::Proven;
use starling_wire::quorum::QuorumMessage;
use starling_wire::sharing::{Preemptible, SharingMessage};
use starling_wire::{Message, NodeId, Time, decode_frame};

use super::Engine;
use super::tables::Kind;
use crate::demand::{demand_from, from_wire};
use crate::effect::Effects;
use crate::scout;

impl Engine {
    pub(super) fn frame(&mut self, now: Time, from: NodeId, bytes: &[u8], fx: &mut Effects) {
        match decode_frame(bytes) {
            Ok(Message::Gossip(message)) => {
                let size = bytes.len();
                self.with_gossip(now, fx, |g, out| g.handle(now, from, message, size, out));
            }
            Ok(_) if self.gossip.is_outdated(&from) => {}
            Ok(Message::Jobs(JobMessage::Trust(message))) => {
                self.trust_message(from, *message, now, fx);
            }
            Ok(_) if !self.roster().is_member(&from) => {}
            Ok(Message::Jobs(message)) => {
                self.gossip.heard(now, from);
                self.peer_message(now, from, (message, Vec::new()), fx);
            }
            Ok(Message::Proven(Proven { proofs, message })) => {
                self.gossip.heard(now, from);
                match message {
                    Some(message) => self.peer_message(now, from, (message, proofs), fx),
                    None => self.proofs.arrivals.keep(from, proofs),
                }
            }
            Err(error) => {
                self.undecodable += 1;
                tracing::debug!(?from, %error, "cannot decode frame");
            }
        }
    }

    /// Updates the gossip view with the node records and loads that a message carries.
    fn update_view(&mut self, now: Time, from: NodeId, message: &JobMessage, fx: &mut Effects) {
        if let JobMessage::Room { load, .. }
        | JobMessage::Claimed { load, .. }
        | JobMessage::Reports { load, .. }
        | JobMessage::Occupied(load) = message
        {
            self.gossip.observe_load(now, from, *load);
        }
        if let JobMessage::Room { request, .. } = message
            && self.owner.is_late_reply(*request)
        {
            // A large cluster measures only the links that it watches, so every probe of this one would time out.
            self.with_gossip(now, fx, |g, out| g.measure(now, from, out));
        }
        if let JobMessage::Places {
            request,
            items,
            records,
            parts,
        } = message
            && self.owner.has_asked(*request, &from)
        {
            self.with_gossip(now, fx, |g, out| {
                g.take_records(now, from, records.clone(), parts, out)
            });
            for place in items {
                let age = Duration::from_millis(place.age_ms.into());
                self.gossip.hear_load(now, place.node, place.load, age);
            }
        }
    }

    pub(super) fn job_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: JobMessage,
        fx: &mut Effects,
    ) {
        self.update_view(now, from, &message, fx);
        let (owner, host, mut ctx) = self.split(now, fx);
        match message {
            JobMessage::Probe { .. }
            | JobMessage::Claim { .. }
            | JobMessage::Wait { .. }
            | JobMessage::Pass
            | JobMessage::Halt(_)
            | JobMessage::Noted(_)
            | JobMessage::Acting(_)
            | JobMessage::Token(_)
            | JobMessage::Leased { .. }
            | JobMessage::AuditDigest(_)
            | JobMessage::Audit(_) => host.message(from, message, &mut ctx),
            JobMessage::Room { .. }
            | JobMessage::Claimed { .. }
            | JobMessage::Reports { .. }
            | JobMessage::Copy { .. }
            | JobMessage::Copied { .. }
            | JobMessage::Lease { .. }
            | JobMessage::Released(_)
            | JobMessage::Disown(_)
            | JobMessage::Found(_)
            | JobMessage::AuditMismatch
            | JobMessage::Evacuate { .. }
            | JobMessage::Await { .. }
            | JobMessage::Awaited { .. }
            | JobMessage::Versions(_)
            | JobMessage::Places { .. } => {
                owner.message(from, message, &mut ctx);
            }
            JobMessage::FindRuns { .. }
            | JobMessage::ActiveRuns { .. }
            | JobMessage::StopRun(_) => owner.run_message(from, message, &mut ctx),
            JobMessage::Find {
                request,
                need,
                class,
                max_slowdown,
                constraints,
                tasks,
            } => {
                let demand = demand_from(need, class, max_slowdown).with_constraints(&constraints);
                scout::on_find(from, request, &demand.need(), tasks, &mut ctx);
            }
            JobMessage::Occupied(_) => self.on_occupied(from, Vec::new(), now, fx),
            JobMessage::Sharing(message) => self.sharing_message(from, *message, now, fx),
            JobMessage::Sizing(message) => self.sizing_message(from, *message, now, fx),
            JobMessage::Removals(message) => self.removal_message(from, message, now, fx),
            JobMessage::Trust(message) => self.trust_message(from, *message, now, fx),
            JobMessage::Batch(message) => self.batch_message(from, *message, now, fx),
            JobMessage::GroupFull => self.full_scouts.insert(from, now),
            JobMessage::LeaveGroup => self.group.on_leave(&from),
            JobMessage::Volumes(_)
            | JobMessage::VolumesSum(_)
            | JobMessage::VolumeCopies(_)
            | JobMessage::VolumeCopiesSum(_)
            | JobMessage::TakeVolume { .. }
            | JobMessage::GiveVolumes(_)
            | JobMessage::VolumeUnavailable { .. } => self.volume_message(from, message, now, fx),
        }
    }

    fn batch_message(&mut self, from: NodeId, message: BatchMessage, now: Time, fx: &mut Effects) {
        let (owner, host, mut ctx) = self.split(now, fx);
        match message {
            BatchMessage::Launch(task, epoch, launch) => {
                host.on_launch(from, (task, epoch), launch, &mut ctx)
            }
            BatchMessage::Renewed(job, age_ms) => owner.on_renewed(from, job, age_ms, &mut ctx),
            BatchMessage::FindRenewal(job) => owner.on_find_renewal(from, job, &mut ctx),
        }
    }

    fn on_occupied(&mut self, from: NodeId, tasks: Vec<Preemptible>, now: Time, fx: &mut Effects) {
        let (_, _, mut ctx) = self.split(now, fx);
        scout::redirect_if_full(from, &mut ctx);
        self.group.on_occupied(from, now);
        self.group.set_preemptible(from, tasks, now);
    }

    fn sharing_message(
        &mut self,
        from: NodeId,
        message: SharingMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        self.has_shared_locally |= from == self.gossip.me();
        match &message {
            SharingMessage::Unfit(_, load, _)
            | SharingMessage::Offer { load, .. }
            | SharingMessage::Occupied(load, _) => {
                self.gossip.observe_load(now, from, *load);
            }
            SharingMessage::Costs {
                request,
                records,
                parts,
                ..
            } if self.owner.has_asked(*request, &from) => {
                self.with_gossip(now, fx, |g, out| {
                    g.take_records(now, from, records.clone(), parts, out)
                });
            }
            _ => {}
        }
        let (owner, host, mut ctx) = self.split(now, fx);
        match message {
            SharingMessage::Occupied(_, tasks) => self.on_occupied(from, tasks, now, fx),
            SharingMessage::FindVictims {
                request,
                demand,
                group: Some((constraints, tasks)),
            } => {
                let demand = from_wire(demand).with_constraints(&constraints);
                let own = host.preemptible(now);
                scout::on_find_victims(from, request, (&demand, tasks), &own, &mut ctx);
            }
            SharingMessage::Usage(entry, report) => self.on_usage(from, (entry, report), now, fx),
            SharingMessage::Quorum(message) => {
                if matches!(message, QuorumMessage::Confirm(..)) {
                    self.members.on_contact(from, &mut fx.saves);
                }
                self.volume_manager(now, fx).quorum_message(from, message);
            }
            SharingMessage::Declared(message) => self.declared_message(from, message, now, fx),
            SharingMessage::Projects(entries) => self.merge_projects(from, &entries, now, fx),
            SharingMessage::ProjectsSum(sum, is_reply) => {
                if sum != self.projects.sum() {
                    self.on_difference(Kind::Projects, from, !is_reply, now, fx);
                }
            }
            SharingMessage::Probe(..)
            | SharingMessage::Bid { .. }
            | SharingMessage::Holds(_)
            | SharingMessage::FindVictims { .. }
            | SharingMessage::Yielded { .. } => host.sharing_message(from, message, &mut ctx),
            _ => owner.sharing_message(from, message, &mut ctx),
        }
    }
}
