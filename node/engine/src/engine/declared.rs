//! The engine's entry points for declarations and for fetches before updates.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_wire::declared::DeclaredMessage;
use starling_wire::route::IpRange;
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::Engine;
use crate::addresses::AddressInput;
use crate::context::context;
use crate::declared::{Change, Check, Declarations};
use crate::effect::{CommandError, Effect, Effects, Reply};
use crate::input::RequestId;

/// An input that the released [`Input`](crate::Input) cannot express.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// A user's command. It is answered by [`Effect::Reply`].
    Declare(RequestId, Change),
    /// Asks whether a command would be accepted. It is answered in the same way.
    Check(RequestId, Box<Check>),
    /// The end of one of [`Engine::fetches`].
    Fetched(JobId, Result<(), String>),
    /// Deletes the record of a finished job. It is answered by [`Effect::Reply`].
    Remove(RequestId, JobId),
    /// News about floating addresses.
    Address(AddressInput),
    /// Sets the address ranges of a project, on an admin. It is answered by [`Effect::Reply`].
    SetAddresses(RequestId, String, Vec<IpRange>),
    /// Stores a job of a backup as succeeded, without running it. It is answered like a submit.
    RecordSuccess(RequestId, Box<JobSpec>),
    /// Promotes the current stage of an update, or all its stages. It is answered by [`Effect::Reply`].
    Promote {
        request: RequestId,
        job: JobId,
        all: bool,
    },
}

#[doc(hidden)]
impl Engine {
    /// Like [`Engine::handle`].
    pub fn step(&mut self, now: Time, step: Step, fx: &mut Effects) {
        let was_touched = self.touched;
        let (owner, host, mut ctx) = self.split(now, fx);
        let reply = match step {
            Step::Address(input) => {
                // Probes are frequent, and change no job.
                self.touched = was_touched || matches!(input, AddressInput::Start(..));
                return self.addresses.handle(input, &self.gossip, now);
            }
            Step::SetAddresses(request, name, ranges) => {
                let reply = self.set_project(&name, |it| it.addresses = ranges, now, fx);
                fx.after.push(Effect::Reply { request, reply });
                None
            }
            Step::Declare(request, _) | Step::RecordSuccess(request, _) if host.is_leaving() => {
                Some((request, Err(CommandError::Leaving)))
            }
            Step::RecordSuccess(request, spec) => owner
                .record_success(request, *spec, &mut ctx)
                .err()
                .map(|it| (request, Err(it))),
            Step::Declare(request, change) => owner
                .declare(request, change, &mut ctx)
                .err()
                .map(|it| (request, Err(it))),
            Step::Check(request, _) if host.is_leaving() => {
                Some((request, Err(CommandError::Leaving)))
            }
            Step::Check(request, check) => Some((
                request,
                owner.check_command(*check, &ctx).map(|()| Reply::Done),
            )),
            Step::Remove(request, job) => {
                let reply = owner.remove_result(job, &mut ctx);
                fx.after.push(Effect::Reply { request, reply });
                None
            }
            Step::Promote { request, job, all } => {
                let reply = owner.promote(job, all, &mut ctx);
                fx.after.push(Effect::Reply { request, reply });
                None
            }
            Step::Fetched(job, result) => {
                host.end_fetch(job, result, &mut ctx);
                None
            }
        };
        fx.now
            .extend(reply.map(|(request, reply)| Effect::Reply { request, reply }));
        self.drain_loopback(now, fx);
    }

    pub const fn declarations(&self) -> &Declarations {
        self.owner.declarations()
    }

    /// Whether this node accepts [`Change::Apply`], which only an admin does.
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
