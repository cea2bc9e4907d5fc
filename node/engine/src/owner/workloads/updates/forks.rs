//! Versions of an undeclared job that a partition has separated. Of the completed ones, the one submitted last stays. This
//! serves jobs without a project.
//!
//! Each side may have replaced all owners, and the records that link the versions may have expired. So every update names
//! the first version of its service, and acting owners report their current versions to all members in turn.

use std::time::Duration;

use starling_wire::jobs::JobMessage;
use starling_wire::update::{MAX_VERSIONS, ServiceVersion, Versions};
use starling_wire::{JobId, NodeId};

use super::lineage::Lineage;
use super::{SUPERSEDED, emit_job_event};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::input::Target;
use crate::job::{Job, JobState};
use crate::owner::Owner;

/// Time to wait for the record of the earlier job before another owner gets the update.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of members that get a report of current versions with each audit.
const REPORT_FANOUT: usize = 4;
/// Maximum number of members that are asked for the earlier job.
const QUERY_FANOUT: usize = 64;

impl Owner {
    /// Links a new update to its service. It is dated after the versions before it, however the clocks differ.
    pub(in crate::owner) fn continue_lineage(&self, job: &mut Job, ctx: &Ctx<'_>) {
        let Some(before) = job.spec.replaces.and_then(|id| self.jobs.get(&id)) else {
            return;
        };
        let sibling = self.workloads.updates.successor_submitted(before.id);
        let latest = sibling.map_or(before.submitted, |at| before.submitted.max(at));
        job.submitted = job.submitted.max(latest + Duration::from_micros(1));
        if !self.is_declared(&job.spec) {
            job.submitted = job.submitted.max(self.after_commands(before, ctx));
        }
        job.first_version = Some(before.service());
    }

    /// Reports the completed updates that this node acts for to the next few members, and compares them with its own jobs.
    pub(in crate::owner) fn report_versions(&mut self, ctx: &mut Ctx<'_>) {
        let updated = self
            .jobs
            .values()
            .filter(|job| job.update.complete && !self.is_declared(&job.spec));
        let current = self.current_versions(updated, ctx);
        if current.is_empty() {
            return;
        }
        // After a restore, this node may act for two versions and lack the records that link them.
        self.compare_versions(ctx.me, &current, ctx);
        let nodes = ctx.members_in_turn(REPORT_FANOUT, self.liveness.audits());
        for node in ctx.spare_metered(nodes, self.liveness.audits()) {
            for chunk in current.chunks(MAX_VERSIONS) {
                ctx.send(node, JobMessage::Versions(Versions::report(chunk.to_vec())));
            }
        }
    }

    /// Those of `jobs` for which this node acts, and which are neither stopped nor an unfinished update.
    fn current_versions<'a>(
        &self,
        jobs: impl Iterator<Item = &'a Job>,
        ctx: &Ctx<'_>,
    ) -> Vec<ServiceVersion> {
        jobs.filter(|job| job.actor == ctx.me && job.state == JobState::Active)
            .filter(|job| !job.is_updating() && self.is_on_half_of_owners(job, ctx))
            .map(|job| ServiceVersion::new(job.service(), job.id, job.submitted))
            .collect()
    }

    /// Another node reports the versions that it acts for, or asks for one.
    pub(in crate::owner) fn on_versions(
        &mut self,
        from: NodeId,
        versions: &Versions,
        ctx: &mut Ctx<'_>,
    ) {
        if let Some(service) = versions.wanted {
            let jobs = self.jobs.values().filter(|job| job.service() == service);
            let current = self.current_versions(jobs, ctx);
            if !current.is_empty() {
                ctx.send(from, JobMessage::Versions(Versions::report(current)));
            }
        }
        let reported = &versions.current[..versions.current.len().min(MAX_VERSIONS)];
        for version in reported {
            self.discard_rollback(version.job, ctx);
            if let Some(job) = self
                .jobs
                .get(&version.job)
                .filter(|job| job.actor == ctx.me)
            {
                // Two groups of owners hold the job. Their records merge, and the later term wins.
                self.replication.send_record(from, job);
            }
        }
        self.compare_versions(from, reported, ctx);
    }

    fn compare_versions(&mut self, from: NodeId, reported: &[ServiceVersion], ctx: &mut Ctx<'_>) {
        let own = self.jobs.values();
        let own = own.filter(|job| job.actor == ctx.me && job.state == JobState::Active);
        let rivals = own.flat_map(|job| {
            let rivals = reported.iter();
            let rivals =
                rivals.filter(|other| other.service == job.service() && other.job != job.id);
            rivals.map(|other| (job.id, *other))
        });
        for (id, other) in rivals.collect::<Vec<_>>() {
            self.compare_version(id, from, other, ctx);
        }
    }

    /// This node acts for `id`, and `from` for `other`, which is a current version of the same service.
    fn compare_version(
        &mut self,
        id: JobId,
        from: NodeId,
        other: ServiceVersion,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let before = job.spec.replaces.and_then(|before| self.jobs.get(&before));
        if job.spec.replaces == Some(other.job) {
            if job.is_updating() && before.is_none() {
                self.workloads.updates.set_holder(id, from);
            }
            return;
        }
        // A local update stops its predecessor itself.
        let is_next = from == ctx.me
            && self
                .jobs
                .get(&other.job)
                .is_some_and(|it| it.spec.replaces == Some(id));
        if is_next || self.is_declared(&job.spec) {
            return;
        }
        let is_later =
            other.job != other.service && job.version_key() < (other.submitted, other.job);
        if !job.is_updating() {
            if is_later {
                self.stop_superseded(id, ctx);
            }
        } else if is_later || before.is_none_or(|before| before.state != JobState::Active) {
            self.begin_rollback(id, SUPERSEDED, ctx);
        }
    }

    /// Stops a version because a later one was completed on the other side of a partition.
    pub(super) fn stop_superseded(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let detail =
            "a later version was completed during a partition; stopping this version".to_owned();
        if self.stop_alone(Target::Job(id), ctx).is_ok() {
            emit_job_event(EventKind::JobUpdated, id, detail, ctx);
        }
    }

    /// The earlier job's record may be on its way here. Otherwise the update goes to the node that reports acting for
    /// that job, or to which this node gave the record; failing that, the next owner may have it.
    pub(super) fn seek_record(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some((since, _)) = self.workloads.updates.last_progress(id) else {
            self.workloads.updates.note_progress(id, ctx.now, 0);
            for node in ctx.members_in_turn(QUERY_FANOUT, self.liveness.audits()) {
                ctx.send(node, JobMessage::Versions(Versions::query(job.service())));
            }
            return;
        };
        let holder = self.workloads.updates.holder(id);
        if since + SEARCH_TIMEOUT > ctx.now {
            if let Some(holder) = holder {
                self.pass_on(id, holder, ctx);
            }
            return;
        }
        self.workloads.updates.reset_progress(id);
        self.workloads.updates.forget_holder(id);
        let after_me = job.owners.iter().skip_while(|owner| **owner != ctx.me);
        let moved = self.replication.moved(before);
        let actor = moved.and_then(|moved| moved.actor.as_ref());
        let heads = moved.and_then(|moved| moved.head.as_ref()).into_iter();
        let holders = actor.into_iter().chain(heads.flat_map(|head| &head.owners));
        let mut next = holders.chain(after_me.skip(1)).chain(&job.owners).copied();
        if let Some(next) = next.find(|owner| *owner != ctx.me && ctx.is_alive(owner)) {
            self.pass_on(id, next, ctx);
        }
    }

    /// Whether a third job has replaced `before`, or an earlier version, without the knowledge of this job's owners.
    /// Of two that are complete the later one stays.
    pub(super) fn is_superseded(&self, before: JobId, id: JobId) -> bool {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| !self.is_declared(&job.spec))
        else {
            return false;
        };
        let old = self.jobs.get(&before);
        if old.is_some_and(|old| !old.state.is_over()) && !job.update.complete {
            return false;
        }
        let mut complete = self.jobs.values().filter(|other| other.update.complete);
        if !job.update.complete {
            return complete.any(|other| other.spec.replaces == Some(before));
        }
        let lineage = Lineage::of(job, &self.jobs);
        complete.any(|other| lineage.yields_to(&Lineage::of(other, &self.jobs)))
    }

    /// Another owner has reported the progress of an update. If it is complete, versions on other branches may have to
    /// yield. Records arrive in any order, so this one may also reveal that two others are related.
    pub(in crate::owner) fn on_update_progress(&mut self, id: JobId, ctx: &Ctx<'_>) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.update.complete) else {
            return;
        };
        if self.is_declared(&job.spec) {
            return self.reconciler.note_change(job);
        }
        let is_rival = |other: &&Job| {
            let is_current = other.update.complete && other.state == JobState::Active;
            other.spec.replaces == job.spec.replaces
                || (is_current && other.spec.name == job.spec.name)
        };
        let rivals = self.jobs.values().filter(is_rival);
        let rivals: Vec<JobId> = rivals.map(|rival| rival.id).collect();
        for rival in rivals {
            self.watch_update(rival, ctx.now);
        }
    }
}
