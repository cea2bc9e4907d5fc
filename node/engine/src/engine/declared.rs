//! The engine's entry points for declarations and for fetches before updates.

use std::sync::Arc;

use starling_wire::declared::DeclaredMessage;
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::Engine;
use crate::context::context;
use crate::declared::Declarations;
use crate::effect::Effects;

impl Engine {
    /// The table of declared services and schedules. Only admins store it.
    pub const fn declarations(&self) -> &Declarations {
        self.owner.declarations()
    }

    /// Whether this node accepts [`Command::Declare`](crate::Command::Declare), which only an admin does.
    pub fn declares(&self) -> bool {
        self.roster().is_admin(&self.gossip.me())
    }

    /// The jobs whose images, files and secrets the driver should be fetching. There are none unless the node has the
    /// label of `Capability::PREFETCH`.
    pub fn fetches(&self) -> impl Iterator<Item = (JobId, &Arc<JobSpec>)> {
        self.host.running_fetches()
    }

    pub(super) fn declared_message(
        &mut self,
        from: NodeId,
        message: DeclaredMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        let (owner, host, mut ctx) = self.split(now, fx);
        match message {
            DeclaredMessage::Fetch(job, spec) => host.on_fetch(from, job, spec, &mut ctx),
            DeclaredMessage::Directions(obsolete, owned) => {
                owner.stop_obsolete(&obsolete, &mut ctx);
                host.on_directions(&obsolete, owned, &mut ctx);
            }
            message => owner.declared_message(from, message, &mut ctx),
        }
    }

    /// Asks about orphans once per audit interval. Gossip causes enough ticks, so this needs no deadline.
    pub(super) fn check_orphans(&mut self, now: Time, fx: &mut Effects) {
        if now < self.next_orphan_check {
            return;
        }
        self.next_orphan_check = now + self.config.audit;
        self.host.expire_fetches(now);
        let mut ctx = context!(self, now, fx, &self.volumes);
        self.owner.report_orphans(self.host.orphans(&ctx), &mut ctx);
        self.touched |= !self.local.is_empty() || !self.unlinked.is_empty();
    }
}
