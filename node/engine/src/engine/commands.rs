//! Dispatches the commands of users.

use starling_wire::Time;

use super::Engine;
use crate::effect::{CommandError, Effect, Effects, Reply};
use crate::input::{Command, RequestId};

impl Engine {
    pub(super) fn command(
        &mut self,
        now: Time,
        request: RequestId,
        command: Command,
        fx: &mut Effects,
    ) {
        let (owner, _, mut ctx) = self.split(now, fx);
        let (edit, orders) = (
            owner.edit_for(&command, &mut ctx),
            owner.orders_for(&command, &ctx),
        );
        let result = self.apply_command(now, request, command, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        if let Some(orders) = orders.filter(|_| !matches!(result, Some(Err(_)))) {
            owner.record_orders(orders, &mut ctx);
        }
        let reply = match (edit, result) {
            (Some(edit), Some(result)) => owner
                .record_edit(request, edit, result, &mut ctx)
                .err()
                .map(Err),
            (_, reply) => reply,
        };
        let Some(reply) = reply else {
            return self.load_changed(now, fx);
        };
        fx.after.push(Effect::Reply { request, reply });
        self.load_changed(now, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        owner.hand_over(&mut ctx);
    }

    /// Returns `None` if the reply follows later, for example when enough owners have stored a job.
    fn apply_command(
        &mut self,
        now: Time,
        request: RequestId,
        command: Command,
        fx: &mut Effects,
    ) -> Option<Result<Reply, CommandError>> {
        let (owner, host, mut ctx) = self.split(now, fx);
        Some(match command {
            Command::Submit(_)
            | Command::Start(_)
            | Command::Trigger(_)
            | Command::Declare(_)
            | Command::Check(_)
            | Command::RecordSuccess(_)
            | Command::Drain { .. }
                if host.is_leaving() =>
            {
                Err(CommandError::Leaving)
            }
            Command::Submit(spec) => Err(owner.submit(request, *spec, &mut ctx).err()?),
            Command::Start(job) => Err(owner.start(request, job, &mut ctx).err()?),
            Command::Trigger(job) => Err(owner.trigger(request, job, &mut ctx).err()?),
            Command::Declare(change) => Err(owner.declare(request, change, &mut ctx).err()?),
            Command::RecordSuccess(spec) => {
                Err(owner.record_success(request, *spec, &mut ctx).err()?)
            }
            Command::Check(check) => owner.check_command(*check, &ctx).map(|()| Reply::Done),
            Command::Remove(job) => owner.remove_result(job, &mut ctx),
            Command::Promote { job, all } => owner.promote(job, all, &mut ctx),
            Command::Stop(target) => owner.stop(target, &mut ctx),
            Command::CancelUpdate(job) => owner.cancel_update(job, &mut ctx),
            Command::Scale { job, count } => owner.scale(job, count, &mut ctx),
            Command::Drain { on, deadline } => {
                host.drain(on, deadline, &mut ctx);
                self.volume_manager(now, fx)
                    .drain_volumes(on, deadline.is_some());
                Ok(Reply::Done)
            }
            Command::ForgetVolume(name) => {
                self.volume_manager(now, fx).forget_volume(&name);
                Ok(Reply::Done)
            }
            Command::CopyVolume { volume, to } => {
                self.volume_manager(now, fx).copy_volume(&volume, to)
            }
            Command::GiveVolume { volume, to } => {
                self.volume_manager(now, fx).give_volume(&volume, to)
            }
            Command::ReserveVolume { volume, span } => {
                self.volume_manager(now, fx).reserve_volume(volume, span)
            }
            Command::VacateVolume { volume, span } => {
                self.volume_manager(now, fx).vacate_volume(volume, span)
            }
            Command::AdoptVolume(volume) => self.volume_manager(now, fx).adopt_volume(&volume),
            Command::AdoptImport(volume) => self.volume_manager(now, fx).adopt_import(&volume),
            Command::PromoteVolume { volume, older } => Err(self
                .volume_manager(now, fx)
                .promote_volume(request, volume, older)
                .err()?),
            Command::SetProject {
                name,
                weight,
                quota,
            } => self.set_project(&name, |it| (it.weight, it.quota) = (weight, quota), now, fx),
            Command::SetAddresses { project, ranges } => {
                self.set_project(&project, |entry| entry.addresses = ranges, now, fx)
            }
            Command::Batch(command) => owner.batch_command(command, &mut ctx),
            Command::Rebalance(job) => owner.request_rebalancing(job, &mut ctx),
            Command::Sizing(command) => owner.sizing_command(command, &mut ctx),
            Command::RemoveNode { node, force } => self.remove_node(node, force, now, fx),
            Command::Trust(command) => {
                let changed = self.trust_command(command, now, fx);
                changed.map(|()| Reply::Done).map_err(CommandError::Trust)
            }
            Command::Leave => {
                host.leave(&mut ctx);
                self.volume_manager(now, fx).begin_shutdown();
                Ok(Reply::Done)
            }
            Command::ImportClasses(cells) => {
                self.gossip.import_cells(now, &cells);
                Ok(Reply::Done)
            }
            Command::ForgetClass(class) => {
                self.with_gossip(now, fx, |g, out| g.forget_class(now, &class, out));
                Ok(Reply::Done)
            }
        })
    }
}
