//! Carries out the plan for one service.

use std::time::Duration;

use starling_wire::declared::{
    Current, DeclaredMessage, Name, Orphan, Phase, Service, Transition, Verb, Version,
};
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, NodeId, SpecError, UpdateProgress};

use super::{Next, Pass, Wait, is_holder, other_holders};
use crate::context::Ctx;
use crate::declared::plan::{Action, count_for, plan};
use crate::declared::{Edit, Goal, name_of};
use crate::effect::{CommandError, EventKind};
use crate::input::Target;
use crate::invariant::invariant;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::leases::grants::{are_lost, choose_grantors};
use crate::owner::workloads::updates::{SUPERSEDED, emit_job_event};
use crate::replicas::is_service;
use crate::sizing::SizingCommand;
use crate::text;

/// Maximum time for which `down` lets a service wait for those that depend on it. They may form a cycle.
const DEPENDENTS_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn has_lost_grantors(current: &Current, ctx: &Ctx<'_>) -> bool {
    current.is_leased && are_lost(&current.owners, ctx)
}

/// Whether the next at-most-once version must have the owners of this one.
pub(super) fn binds_grantors(current: &Current, ctx: &Ctx<'_>) -> bool {
    current.is_leased && current.phase != Phase::Vacated && !has_lost_grantors(current, ctx)
}

impl Owner {
    pub(super) fn reconcile_service(
        &mut self,
        name: &Name,
        pass: &mut Pass,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        if self.reconciler.versions.contains_key(name) {
            self.adopt_jobs(name, ctx);
            self.publish(name, false, pass, ctx);
            self.stop_other_versions(name, ctx);
        }
        let Some(service) = self.declarations().service(name).cloned() else {
            return Next::Later;
        };
        let Some(current) = service
            .current
            .as_ref()
            .filter(|it| self.jobs.contains(&it.job))
        else {
            return self.reconcile_without_record(&service, pass, ctx);
        };
        let (Some(job), Some(goal)) = (
            self.jobs.get(&current.job),
            self.declarations().goal(&service),
        ) else {
            return Next::Later;
        };
        let id = job.id;
        if job.spec.replaces.is_some() && !job.update.complete {
            // Other owners have completed this update.
            let progress = UpdateProgress {
                complete: true,
                ..job.update
            };
            if !self.discard_rollback(id, ctx) {
                self.note_update(id, progress, ctx);
                self.fill_soon(id, ctx);
            }
            return Next::Now;
        }
        let successor = self.workloads.successor(id, &self.jobs);
        if let Some(next) =
            successor.filter(|it| goal.runs && !it.is_rolled_back() && self.renames(&it.spec))
            && (job.state == JobState::Active || service.run.stamp.at <= current.settled)
        {
            if next.update.complete && job.actor == ctx.me {
                self.write_edit(name, Edit::stop(), ctx);
            }
            return Next::Soon;
        }
        let update = self.update_of(id);
        let action = plan(&service, &goal, job, update);
        let (actor, newest) = (job.actor, update.unwrap_or(job));
        if !pass.is_command
            && self
                .reconciler
                .unconfirmed
                .get(name)
                .is_some_and(|until| ctx.now < *until)
        {
            return Next::Soon;
        }
        match action {
            Action::Create => {
                // If no command explains the stop, the command for it may still arrive.
                let is_explained =
                    service.definition.stamp.at.max(service.run.stamp.at) > current.settled;
                self.create_in_turn(
                    &service,
                    pass.is_command || (actor == ctx.me && is_explained),
                    pass,
                    ctx,
                )
            }
            Action::AwaitExit if current.phase >= Phase::Stopped => {
                self.reconcile_without_record(&service, pass, ctx)
            }
            Action::AwaitExit => Next::Soon,
            Action::Stop if actor == ctx.me || !is_holder(&actor, ctx.gossip) => {
                self.stop_in_order(&service, id, pass, ctx)
            }
            _ if job.state.is_over() => Next::Later,
            _ if actor != ctx.me => {
                let is_worker = !ctx.is_admin(&actor) && ctx.has_record(&actor);
                if is_worker && (action != Action::Keep || self.declarations().is_changing(name)) {
                    ctx.send(actor, DeclaredMessage::HandOver(id).into());
                }
                match job.owners.contains(&ctx.me) {
                    true => Next::Later,
                    // This record takes no part in the succession.
                    false => self.recover_if_lost(&service, current, pass, ctx),
                }
            }
            _ if job.role.paused_until().is_some() => Next::Soon,
            _ if has_lost_grantors(current, ctx) => self.create_in_turn(&service, true, pass, ctx),
            Action::Keep => {
                self.publish(name, true, pass, ctx);
                self.pass_to_grantor(id, ctx)
            }
            Action::Retarget | Action::Scale(_) if newest.actor != ctx.me => Next::Soon,
            _ => self.change_job(action, (&service, &goal), newest.id, ctx),
        }
    }

    /// Changes the newest job of a service.
    fn change_job(
        &mut self,
        action: Action,
        (service, goal): (&Service, &Goal),
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        let result = match action {
            Action::Update => self.create_version(service, goal, Some(id), ctx).map(drop),
            Action::Retarget => self
                .sizing_command(
                    SizingCommand::Retarget(id, Box::new(goal.spec.sizing.clone())),
                    ctx,
                )
                .map(drop),
            Action::Scale(count) => self.set_replicas(id, count, ctx),
            _ => {
                self.begin_rollback(id, SUPERSEDED, ctx);
                Ok(())
            }
        };
        next_after(service, result)
    }

    /// Stops the jobs of a name that are neither the current one nor an update of it.
    fn stop_other_versions(&mut self, name: &Name, ctx: &mut Ctx<'_>) {
        let table = self.declarations();
        let service = table.service(name);
        let current = service.and_then(|it| it.current.as_ref());
        let must_stop = |job: &&Job| match current {
            None => table.is_obsolete(&Orphan {
                name: name.clone(),
                job: job.id,
                version: Some(job.version()),
            }),
            Some(it) if it.job == job.id => it.phase >= Phase::Stopped,
            Some(it) if job.is_updating() => {
                job.spec.replaces != Some(it.job)
                    || it.phase != Phase::Active
                    || service.is_some_and(|it| !table.should_run(it))
            }
            Some(it) => (job.version(), job.id) < (it.version, it.job),
        };
        let active = self
            .versions(name)
            .filter(|job| job.state == JobState::Active && !job.is_rolled_back());
        let own = active.filter(|job| job.actor == ctx.me || !is_holder(&job.actor, ctx.gossip));
        let stopped: Vec<_> = own
            .filter(must_stop)
            .map(|job| (job.id, job.is_updating()))
            .collect();
        let (runs, winner) = (
            service.is_some_and(|it| table.should_run(it)),
            current.map(|it| it.job),
        );
        for (id, is_updating) in stopped {
            if is_updating && runs && winner != Some(id) {
                self.begin_rollback(id, SUPERSEDED, ctx);
                continue;
            }
            if let Some(winner) = winner.filter(|it| runs && *it != id && !self.is_replaced(id)) {
                emit_job_event(
                    EventKind::JobUpdated,
                    id,
                    format!("version {winner} is later; stopping version {id}"),
                    ctx,
                );
            }
            // The job is active, so it can be stopped.
            let _ = self.stop_alone(Target::Job(id), ctx);
        }
    }

    fn stop_in_order(
        &mut self,
        service: &Service,
        id: JobId,
        pass: &mut Pass,
        ctx: &mut Ctx<'_>,
    ) -> Next {
        let (table, (project, name)) = (self.declarations(), &service.name);
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| job.role.paused_until().is_some())
        {
            return Next::Soon;
        }
        if table.switch(service).verb == Verb::Down
            && self
                .reconciler
                .waited(&service.name, Wait::Dependents, ctx.now)
                < DEPENDENTS_TIMEOUT
        {
            let needed = pass
                .needed
                .entry(project.clone())
                .or_insert_with(|| table.needed_by_stopping(project));
            if needed.contains(&text::qualified(project, name)) {
                return Next::Waiting(Wait::Dependents);
            }
        }
        if table.should_run(service) && self.has_due_run(id, ctx) {
            return Next::Soon;
        }
        next_after(service, self.stop(Target::Job(id), ctx).map(drop))
    }

    /// The node that creates an at-most-once job need not be one of its grantors, and they watch only each other.
    fn pass_to_grantor(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> Next {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| !job.owners.contains(&ctx.me));
        let is_able = |it: &&NodeId| {
            is_holder(it, ctx.gossip)
                && ctx.gossip.has_route(it)
                && ctx
                    .gossip
                    .member(it)
                    .is_some_and(|it| it.state.is_live() && !it.load.draining)
        };
        let Some(&next) = job.and_then(|job| job.owners.iter().find(is_able)) else {
            return Next::Later;
        };
        self.pass_on(id, next, ctx);
        Next::Soon
    }

    /// Creates the job for a declaration, as an update if it `replaces` another.
    pub(super) fn create_version(
        &mut self,
        service: &Service,
        goal: &Goal,
        replaces: Option<JobId>,
        ctx: &mut Ctx<'_>,
    ) -> Result<JobId, CommandError> {
        if goal.spec.original.is_some() {
            Err(SpecError::new(
                "job",
                "the definition has settings of a later version",
                "upgrade this node",
            ))?;
        }
        let mut spec = JobSpec {
            replaces,
            ..goal.spec.definition()
        };
        if is_service(&spec) && spec.sizing.count.is_none() && !spec.sharing.each_node {
            spec.count = count_for(&spec, goal)
                .filter(|it| *it > 0)
                .unwrap_or(spec.count);
        }
        let is_new = |it: &Current| {
            service.definition.verb == Verb::Apply && service.definition.stamp.at > it.settled
        };
        if service
            .current
            .as_ref()
            .is_some_and(|it| !it.is_gated && !is_new(it) && replaces.is_none())
        {
            spec.forget_finished_steps();
        }
        if service.definition.verb == Verb::Rollback {
            spec.skip_stages();
        }
        self.make_space(&spec, ctx)?;
        let is_ordered = replaces.is_some() && service.definition.verb == Verb::Apply;
        let version = Version {
            definition: service.definition.stamp.at,
            run: service.run.stamp.at,
            attempt: 0,
            is_ordered,
        };
        let id = self.create_declared(spec, version, ctx)?;
        invariant!(
            self.jobs
                .get(&id)
                .is_some_and(|job| job.spec.transition_to(&goal.spec) == Transition::Keep),
            "{id} differs from its definition"
        );
        Ok(id)
    }

    /// Creates a job that outranks all known ones of its name, with their grantors and last scheduled time.
    pub(super) fn create_declared(
        &mut self,
        mut spec: JobSpec,
        mut version: Version,
        ctx: &mut Ctx<'_>,
    ) -> Result<JobId, CommandError> {
        let name = name_of(&spec);
        let current = self
            .declarations()
            .service(&name)
            .and_then(|it| it.current.as_ref());
        let known = self
            .versions(&name)
            .filter_map(|job| job.spec.version())
            .chain(current.map(|it| it.version));
        if let Some(last) = known
            .max()
            .filter(|it| (it.definition, it.run) >= (version.definition, version.run))
        {
            version = Version {
                attempt: last.attempt.saturating_add(1),
                is_ordered: version.is_ordered,
                ..last
            };
        }
        spec.set_version(Some(version));
        let grantors = (spec.partition == Partition::Stop).then(|| {
            let binding = current.filter(|it| binds_grantors(it, ctx));
            binding.map_or_else(|| choose_grantors(&spec, ctx), |it| it.owners.clone())
        });
        let planned = current.map_or(0, |it| it.planned);
        let creates_volume =
            spec.replaces.is_none() && spec.kept_volumes().any(|it| ctx.volumes.home(it).is_none());
        let mut job = self.new_job(spec, grantors, ctx)?;
        job.planned = planned;
        let id = job.id;
        self.take(job, ctx);
        if creates_volume && other_holders(ctx.gossip).next().is_some() {
            // The job of a simultaneous command would create the volume on another node.
            self.hold_placing(id, ctx);
        }
        Ok(id)
    }
}

/// An action that has failed is retried with the next sweep.
pub(super) fn next_after(service: &Service, result: Result<(), CommandError>) -> Next {
    let Err(error) = result else { return Next::Now };
    tracing::warn!(job = %text::qualified(&service.name.0, &service.name.1), %error, "cannot reach the declared state");
    Next::Later
}
