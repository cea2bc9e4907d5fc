//! The commands that write declarations, including the released ones that name a job ID.

use starling_placement::Amounts;
use starling_sorted::SortedSet;
use starling_wire::declared::{Entry, Name, Phase, Transition, Verb, Version};
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, SpecError, Time};

use super::actions::{binds_grantors, has_lost_grantors};
use super::{Pass, is_holder};
use crate::batch::BatchCommand;
use crate::context::Ctx;
use crate::declared::plan::requested_count;
use crate::declared::{Apply, Change, Check, Edit, Key, Subject, Writer, name_of};
use crate::effect::{CommandError, Reply};
use crate::input::{Command, RequestId, Target};
use crate::job::JobState;
use crate::owner::Owner;
use crate::owner::workloads::{check_feasible, check_grantors, cluster_date, normalize};
use crate::sizing::SizingCommand;
use crate::table::Row;
use crate::text;

/// A declaration takes effect even if its own node cannot store it, so a known fault refuses the command beforehand.
fn check_storage(ctx: &Ctx<'_>) -> Result<(), CommandError> {
    ctx.gossip
        .my_fixed()
        .storage_fault
        .clone()
        .map_or(Ok(()), |fault| Err(CommandError::Storage(fault)))
}

impl Owner {
    fn writer(&self, project: &str, ctx: &Ctx<'_>) -> Writer<'_> {
        Writer::new(self.declarations(), project, ctx.me, cluster_date(ctx))
    }

    fn write_rows(&mut self, rows: Vec<Entry>, ctx: &mut Ctx<'_>) -> SortedSet<Key> {
        let keys = rows.iter().map(Row::key).collect();
        self.reconciler.write(rows, ctx);
        keys
    }

    pub(super) fn write_edit(
        &mut self,
        name: &Name,
        edit: Edit,
        ctx: &mut Ctx<'_>,
    ) -> SortedSet<Key> {
        let mut writer = self.writer(&name.0, ctx);
        writer.close_revisions(&name.0);
        writer.edit(name, edit);
        self.write_rows(writer.rows, ctx)
    }

    /// Carries out a command before its rows leave this node, so that no other node creates the same jobs.
    fn carry_out(&mut self, ctx: &mut Ctx<'_>) {
        self.run_pass(
            Pass {
                is_command: true,
                ..Pass::default()
            },
            ctx,
        );
    }

    pub(crate) fn declare(
        &mut self,
        request: RequestId,
        change: Change,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        if !is_holder(&ctx.me, ctx.gossip) {
            Err(SpecError::new(
                "node",
                "only an admin node can change a project",
                "run the command on an admin node",
            ))?;
        }
        self.reconcile(ctx);
        let keys = match change {
            Change::Apply(mut apply) => {
                self.check_apply(&mut apply, None, ctx)?;
                let mut writer = self.writer(&apply.project, ctx);
                writer.close_revisions(&apply.project);
                writer.apply(apply)?;
                self.write_rows(writer.rows, ctx)
            }
            Change::Down(project) => {
                let mut writer = self.writer(&project, ctx);
                writer.down(project)?;
                self.write_rows(writer.rows, ctx)
            }
            Change::Follow(project, repository) => {
                check_storage(ctx)?;
                let mut writer = self.writer(&project, ctx);
                writer.follow(project, repository)?;
                self.write_rows(writer.rows, ctx)
            }
            Change::Edit(name, _) if self.declarations().service(&name).is_none() => {
                return Err(SpecError::new(
                    "job",
                    "this node has not received its declaration yet",
                    "retry in a moment",
                )
                .into());
            }
            Change::Edit(name, edit) => {
                if edit.run == Some(true) {
                    self.declarations().check_not_restoring(&name)?;
                }
                self.write_edit(&name, edit, ctx)
            }
        };
        self.carry_out(ctx);
        self.reply_when_declared(request, Reply::Done, keys, ctx);
        Ok(())
    }

    /// Undoes the commits that a node has applied after the end of their `follow`.
    pub(super) fn correct_late_polls(&mut self, ctx: &mut Ctx<'_>) {
        for apply in self.declarations().corrections(ctx.gossip) {
            let mut writer = self.writer(&apply.project, ctx);
            // The next sweep repeats a correction that is refused.
            if writer.apply(apply).is_ok() {
                self.write_rows(writer.rows, ctx);
            }
        }
    }

    /// Fails as the command would, and changes nothing.
    pub(crate) fn check_command(&self, check: Check, ctx: &Ctx<'_>) -> Result<(), CommandError> {
        let quota = check.quota.as_ref();
        match check.subject {
            Subject::Definition(spec) => self.check_definition(&spec, quota, ctx).map(drop),
            Subject::Apply(mut apply) => {
                self.check_apply(&mut apply, quota, ctx)?;
                Ok(self.writer(&apply.project, ctx).apply(apply)?)
            }
            Subject::Job {
                mut spec,
                is_update,
            } => {
                check_storage(ctx)?;
                normalize(&mut spec)?;
                check_feasible(&spec, is_update, quota, ctx)
            }
            Subject::Space { jobs, tasks, stops } => self.check_limits(jobs, tasks, &stops, ctx),
        }
    }

    fn check_apply(
        &self,
        apply: &mut Apply,
        quota: Option<&Amounts>,
        ctx: &Ctx<'_>,
    ) -> Result<(), CommandError> {
        check_storage(ctx)?;
        let mut names = SortedSet::new();
        for spec in &mut apply.jobs {
            if !spec.is_declarable()
                || spec.project != apply.project
                || !names.insert(spec.name.clone())
            {
                let problem = format!(
                    "`{}` is not a distinct service or schedule of project {}",
                    spec.name, apply.project
                );
                Err(SpecError::new("name", problem, "submit it as a job"))?;
            }
            *spec = self.check_definition(spec, quota, ctx)?;
        }
        Ok(())
    }

    /// Returns a definition as it is stored. One that already runs stays valid when its nodes are gone.
    fn check_definition(
        &self,
        spec: &JobSpec,
        quota: Option<&Amounts>,
        ctx: &Ctx<'_>,
    ) -> Result<JobSpec, CommandError> {
        let (table, mut spec) = (self.declarations(), spec.definition());
        normalize(&mut spec)?;
        let service = table.service(&name_of(&spec));
        let running = service.and_then(|it| table.goal(it)).filter(|it| it.runs);
        let transition = running.map(|it| it.spec.transition_to(&spec));
        if transition != Some(Transition::Keep) {
            check_feasible(
                &spec,
                transition.is_some_and(|it| it < Transition::Replace),
                quota,
                ctx,
            )?;
        }
        if transition == Some(Transition::Update)
            && let Some(current) = service.and_then(|it| it.current.as_ref())
            && current.is_leased
            && current.phase == Phase::Active
            && !has_lost_grantors(current, ctx)
        {
            check_grantors(current.owners.clone(), &spec, ctx)?;
        }
        Ok(spec)
    }

    /// Whether a submitted job is declared.
    pub(in crate::owner) fn will_declare(&mut self, spec: &JobSpec, ctx: &mut Ctx<'_>) -> bool {
        if !spec.is_declarable()
            || self.renames(spec)
            || spec.original.is_some()
            || !is_holder(&ctx.me, ctx.gossip)
        {
            return false;
        }
        self.reconciler.due.insert(name_of(spec));
        self.reconcile(ctx);
        self.is_declared(spec) || (spec.replaces.is_none() && ctx.is_admin(&ctx.me))
    }

    /// Creates a submitted job, and declares it.
    pub(in crate::owner) fn submit_declared(
        &mut self,
        spec: JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> Result<JobId, CommandError> {
        check_storage(ctx)?;
        self.declarations().check_space(3)?;
        self.declarations().check_not_restoring(&name_of(&spec))?;
        let (name, at) = (name_of(&spec), self.writer(&spec.project, ctx).stamp.at);
        let (definition, mut edit) = match self.restarted_definition(&spec) {
            Some(definition) => (
                definition,
                Edit {
                    verb: Verb::Start,
                    ..Edit::default()
                },
            ),
            None => (at, Edit::define(Verb::Apply, &spec)),
        };
        let id = self.create_declared(
            spec,
            Version {
                definition,
                run: at,
                ..Version::default()
            },
            ctx,
        )?;
        edit.run = Some(true);
        edit.count = self
            .jobs
            .get(&id)
            .filter(|_| edit.definition.is_some())
            .map(requested_count);
        self.write_edit(&name, edit, ctx);
        self.carry_out(ctx);
        Ok(id)
    }

    /// The time of the declared definition, if an update only restarts its tasks. Writing the definition again would undo
    /// an `apply` that this node has missed.
    fn restarted_definition(&self, spec: &JobSpec) -> Option<Time> {
        let (table, old) = (self.declarations(), self.jobs.get(&spec.replaces?)?);
        let service = table.service(&name_of(spec))?;
        let is_same =
            |it: &JobSpec| it.transition_to(spec) == Transition::Keep && it.update == spec.update;
        let keeps_count = spec.sizing.count.is_some() || service.count.value == Some(spec.count);
        (keeps_count && is_same(&old.spec) && is_same(&table.goal(service)?.spec))
            .then_some(service.definition.stamp.at)
    }

    /// Starts a stopped service with its declared definition. `None` if the job is not declared.
    pub(in crate::owner) fn start_declared(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Option<Result<JobId, CommandError>> {
        let name = name_of(
            &self
                .jobs
                .get(&id)
                .filter(|job| job.spec.is_declarable())?
                .spec,
        );
        self.reconciler.due.insert(name.clone());
        self.reconcile(ctx);
        let service = self.declarations().service(&name)?;
        let goal = self.declarations().goal(service)?;
        if goal.runs
            && service
                .current
                .as_ref()
                .is_some_and(|it| it.phase == Phase::Active)
        {
            let what = format!("job {}", text::qualified(&name.0, &name.1));
            return Some(Err(CommandError::Over {
                what,
                state: "running".to_owned(),
            }));
        }
        // The declaration takes effect even if the job cannot be created now, so all checks precede it.
        let current = service.current.as_ref();
        let binding =
            current.filter(|it| goal.spec.partition == Partition::Stop && binds_grantors(it, ctx));
        let grantors = binding.map(|it| it.owners.clone()).unwrap_or_default();
        let checked = check_storage(ctx)
            .and_then(|()| Ok(self.declarations().check_not_restoring(&name)?))
            .and_then(|()| check_feasible(&goal.spec, false, None, ctx))
            .and_then(|()| Ok(check_grantors(grantors, &goal.spec, ctx).map(drop)?))
            .and_then(|()| self.make_space(&goal.spec, ctx));
        if let Err(error) = checked {
            return Some(Err(error));
        }
        let count = (goal.count == Some(0))
            .then(|| goal.spec.sizing.count.is_none().then_some(goal.spec.count));
        self.write_edit(
            &name,
            Edit {
                verb: Verb::Start,
                count,
                run: Some(true),
                definition: None,
            },
            ctx,
        );
        let service = self.declarations().service(&name)?.clone();
        let goal = self.declarations().goal(&service)?;
        let created = self.create_version(&service, &goal, None, ctx);
        self.carry_out(ctx);
        Some(created)
    }

    /// The registers that a command for a job ID writes if it succeeds.
    pub(crate) fn edit_for(
        &mut self,
        command: &Command,
        ctx: &mut Ctx<'_>,
    ) -> Option<(Name, Edit)> {
        let (id, edit) = match command {
            Command::Stop(Target::Job(id)) => (id, Edit::stop()),
            Command::Scale { job, count }
            | Command::Batch(BatchCommand::Scale { job, count, .. }) => {
                (job, Edit::scale(Some(*count)))
            }
            Command::Sizing(SizingCommand::Unpin(id)) => (id, Edit::scale(None)),
            Command::Sizing(SizingCommand::Retarget(id, sizing)) => {
                let job = self.jobs.get(id)?;
                let (mut spec, sizing) = (
                    job.spec.definition(),
                    crate::owner::targets::retargeted(job, sizing).ok()?,
                );
                let count = sizing
                    .pinned
                    .or_else(|| sizing.count.is_none().then_some(spec.count));
                spec.set_sizing(sizing);
                (
                    id,
                    Edit {
                        count: Some(count),
                        ..Edit::define(Verb::Apply, &spec)
                    },
                )
            }
            Command::CancelUpdate(id) => {
                let job = self
                    .jobs
                    .get(id)
                    .filter(|job| !job.is_rolled_back() && !self.renames(&job.spec))?;
                let (table, old) = (self.declarations(), self.jobs.get(&job.spec.replaces?));
                let stored =
                    || table.definition(table.service(&name_of(&job.spec))?.current.as_ref()?.spec);
                (
                    id,
                    Edit {
                        count: old.map(requested_count),
                        ..Edit::define(Verb::Rollback, old.map(|it| &it.spec).or_else(stored)?)
                    },
                )
            }
            _ => return None,
        };
        self.reconcile(ctx);
        let job = self
            .jobs
            .get(id)
            .filter(|job| job.spec.is_declarable() && is_holder(&ctx.me, ctx.gossip))?;
        let service = self.declarations().service(&name_of(&job.spec))?;
        let is_current = service.current.as_ref().is_none_or(|it| it.job == job.id);
        // A command may name a duplicate of the current job by its ID, and then applies to the service.
        let is_meant = is_current
            || (job.state == JobState::Active
                && (edit.verb == Verb::Stop || !job.is_rolled_back()));
        let is_repeated = edit.verb == Verb::Stop
            && job.state != JobState::Active
            && (job.state == JobState::Finished || !self.declarations().should_run(service));
        // The stops with which a client follows its `down` must not outrank a later `apply`.
        let is_down =
            edit.verb == Verb::Stop && self.declarations().switch(service).verb == Verb::Down;
        (is_meant && !is_repeated && !is_down).then(|| (service.name.clone(), edit))
    }

    /// Writes the registers of a command for a job ID. The reply follows when they are stored.
    pub(crate) fn record_edit(
        &mut self,
        request: RequestId,
        (name, edit): (Name, Edit),
        result: Result<Reply, CommandError>,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        let reply = match result {
            // The job has stopped only in order to be replaced.
            Err(CommandError::Over { .. }) if edit.verb == Verb::Stop => Reply::Stopping(0),
            result => result?,
        };
        let keys = self.write_edit(&name, edit, ctx);
        self.carry_out(ctx);
        self.reply_when_declared(request, reply, keys, ctx);
        Ok(())
    }
}
