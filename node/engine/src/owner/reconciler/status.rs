//! The rows that owners write: adopted jobs, the current job of each service, and failed updates.

use std::sync::Arc;
use std::time::Duration;

use starling_wire::declared::{
    Current, Entry, Failure, Name, Phase, Register, Revision, Service, Stamp, Transition, Verdict,
};
use starling_wire::job::Partition;
use starling_wire::{JobId, Time};

use super::{Pass, is_holder};
use crate::context::Ctx;
use crate::declared::plan::requested_count;
use crate::declared::{definition_row, last_command, name_of, rank};
use crate::job::{Job, JobState};
use crate::owner::Owner;

/// Time after a start for which an undeclared job waits for its other owners, which may know of a later command.
const DISCOVERY_TIME: Duration = Duration::from_secs(60);
/// Maximum length of the reason for a failure, in bytes.
const MAX_REASON: usize = 1_024;

/// A register that loses against the command which was given at the same time.
fn adopted<T: Default>(at: Time, value: T) -> Register<T> {
    Register {
        stamp: Stamp { at, node: None },
        value,
        ..Register::default()
    }
}

impl Owner {
    /// Declares the running jobs of a name whose commands the table lacks: they are older than the table, or their rows
    /// are late or lost.
    pub(super) fn adopt_jobs(&mut self, name: &Name, ctx: &mut Ctx<'_>) {
        let service = self.declarations().service(name);
        let mut rows = Vec::new();
        for job in self
            .versions(name)
            .filter(|job| job.state == JobState::Active && !job.is_rolled_back())
        {
            let version = job.version();
            let is_news = match service {
                Some(it) => {
                    version.definition > it.definition.stamp.at || version.run > it.run.stamp.at
                }
                None => job.spec.version().is_some() || self.may_adopt(job, ctx),
            };
            if is_news {
                let (hash, definition) = definition_row(Arc::new(job.spec.definition()));
                let service = Service {
                    name: name.clone(),
                    definition: adopted(version.definition, hash),
                    count: adopted(version.definition, requested_count(job)),
                    run: adopted(version.run, true),
                    ..Service::default()
                };
                rows.extend([Entry::Service(Arc::new(service)), definition]);
            }
        }
        self.reconciler.write(rows, ctx);
    }

    fn may_adopt(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let is_discovered = |node| ctx.gossip.member(node).is_some_and(|it| it.fixed.is_some());
        job.actor == ctx.me
            && job.role.paused_until().is_none()
            && (job.owners.iter().all(is_discovered)
                || ctx.now.since(self.reconciler.started) >= DISCOVERY_TIME)
            && ctx.is_admin(&ctx.me)
    }

    /// The update that is replacing a job.
    pub(in crate::owner) fn update_of(&self, id: JobId) -> Option<&Job> {
        self.workloads
            .successor(id, &self.jobs)
            .filter(|next| next.is_updating() && !next.is_rolled_back())
    }

    /// Records the greatest local version as the current job, unless the table has a greater one. With `is_settled`,
    /// this node has carried out all commands.
    pub(super) fn publish(
        &mut self,
        name: &Name,
        is_settled: bool,
        pass: &Pass,
        ctx: &mut Ctx<'_>,
    ) {
        let complete = self
            .versions(name)
            .filter(|job| job.spec.replaces.is_none() || job.update.complete);
        let Some(service) = self.declarations().service(name).cloned() else {
            return;
        };
        let before = service.current.as_ref();
        // Of two undeclared jobs with one name, a user may have stopped the later one.
        let counts = |job: &&Job| {
            job.state == JobState::Active
                || job.spec.version().is_some()
                || before.is_some_and(|it| it.job == job.id)
        };
        let Some(job) = complete
            .filter(counts)
            .max_by_key(|job| (job.version(), job.id))
        else {
            return;
        };
        let (mut new, definition) = self.describe(job, before, ctx);
        if is_settled {
            new.settled = new.settled.max(last_command(&service));
        }
        let (mut rival, id) = (None, job.id);
        let is_due = match before {
            None => true,
            Some(old) if rank(old) != rank(&new) => rank(old) < rank(&new),
            Some(old) if *old == new || job.actor != ctx.me => false,
            Some(old) if job.state.is_over() => old.phase < new.phase,
            Some(old) => {
                rival = Some(old.actor).filter(|it| !job.lists(it));
                // The owner of a later term may be lost. If it is not, it overwrites the row at once.
                (new.term, new.actor) >= (old.term, old.actor) || pass.is_sweep
            }
        };
        if let Some(rival) = rival {
            // Two groups of owners have the job, and must merge their records.
            self.reconciler.keep_in_view(rival, ctx);
            if ctx.is_alive(&rival) {
                self.replication.send_state(rival, id, None);
            }
        }
        if is_due {
            new.serial = new.serial.saturating_add(1);
            self.set_current(&service, new, definition, ctx);
        } else if before.is_some_and(|it| it.job == id) {
            self.reconciler.write(Vec::from_iter(definition), ctx);
        }
    }

    pub(super) fn set_current(
        &mut self,
        service: &Service,
        current: Current,
        definition: Option<Entry>,
        ctx: &mut Ctx<'_>,
    ) {
        let row = Entry::Service(Arc::new(Service {
            current: Some(current),
            ..service.clone()
        }));
        self.reconciler
            .write(definition.into_iter().chain([row]).collect(), ctx);
    }

    /// A job as the current one, with its spec if the table lacks it.
    fn describe(
        &self,
        job: &Job,
        before: Option<&Current>,
        ctx: &Ctx<'_>,
    ) -> (Current, Option<Entry>) {
        // Controllers change the sizes in a spec all the time.
        let stored = before
            .filter(|it| it.job == job.id)
            .map(|it| it.spec)
            .filter(|hash| {
                self.declarations()
                    .definition(*hash)
                    .is_some_and(|it| it.sizing.specified() == job.spec.sizing.specified())
            });
        let (spec, definition) = stored.map(|hash| (hash, None)).unwrap_or_else(|| {
            let (hash, row) = definition_row(Arc::clone(&job.spec));
            (hash, Some(row))
        });
        let is_leased = job.spec.partition == Partition::Stop;

        let current = Current {
            version: job.version(),
            job: job.id,
            serial: before.map_or(0, |it| it.serial),
            phase: match job.state {
                JobState::Active | JobState::Stopping => Phase::Active,
                JobState::Finished => Phase::Finished,
                JobState::Stopped if is_leased && self.binding_grantors(job, ctx).is_none() => {
                    Phase::Vacated
                }
                JobState::Stopped => Phase::Stopped,
            },
            term: job.term,
            actor: job.actor,
            owners: job.owners.clone(),
            settled: before.map(|it| it.settled).unwrap_or_default(),
            next: self.update_of(job.id).map(|it| it.id),
            spec,
            taker: job.taker,
            submitted: job.submitted,
            first_version: job.first_version,
            is_leased,
            is_gated: job.is_gated(),
            planned: if job.state.is_over() { job.planned } else { 0 },
            member: self.member_status(job),
        };
        (current, definition)
    }

    /// Marks the declared definition as failed if this update has it. The current job then stays until the next command.
    pub(in crate::owner) fn record_failure(&mut self, id: JobId, reason: &str, ctx: &mut Ctx<'_>) {
        let table = self.declarations();
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|_| is_holder(&ctx.me, ctx.gossip))
        else {
            return;
        };
        let Some(service) = table.service(&name_of(&job.spec)) else {
            return;
        };
        let hash = service.definition.value;
        if table
            .definition(hash)
            .is_none_or(|it| job.spec.transition_to(it) > Transition::Retarget)
        {
            return;
        }
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON)];
        let old = job.spec.replaces.and_then(|id| self.jobs.get(&id));
        let failure = Failure {
            stamp: service.definition.stamp,
            count: requested_count(old.unwrap_or(job)),
            reason: reason.to_owned(),
        };
        let mut rows = vec![Entry::Service(Arc::new(Service {
            failure: Some(failure),
            ..Service::clone(service)
        }))];
        let revisions = table.revisions(&job.spec.project).map(|it| it.1);
        let revision = revisions
            .filter(|it| it.services.iter().any(|it| it.0 == hash))
            .last();
        rows.extend(revision.filter(|it| it.verdict == Verdict::Open).map(|it| {
            let verdict = Verdict::Failed(format!("{}: {reason}", job.spec.name));
            Entry::Revision(Arc::new(Revision {
                verdict,
                ..Revision::clone(it)
            }))
        }));
        self.reconciler.write(rows, ctx);
    }
}
