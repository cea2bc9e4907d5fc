//! The runs of a scheduled job across its versions: which are active, and which results are kept.
//!
//! Each version is a job with its own owners, so an active run of an earlier version may be stored only on other nodes.
//! The acting owner therefore asks all members before it starts a run, until one complete lookup has found nothing.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::schedule::Overlap;
use starling_wire::{JobId, JobSpec, NodeId, RunOf, Time};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::input::{RequestId, Target};
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::schedule::{run_id, schedule_name};

/// Maximum time that a run waits for the answers to a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of finished runs of an active schedule that are kept beyond their retention.
const RETAINED_RUNS: usize = 3;

/// A run that has not ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveRun {
    pub(super) id: JobId,
    /// A node that stores its record.
    pub(super) owner: NodeId,
    /// Its node, if each node has its own run.
    node: Option<NodeId>,
}

/// Lookups of active runs on other nodes, by scheduled job. Never saved: a new acting owner asks again.
#[derive(Debug, Default)]
pub(super) struct RunLookups {
    pending: SortedMap<JobId, Lookup>,
    /// Jobs whose active runs are all stored on this node.
    local_only: SortedSet<JobId>,
}

#[derive(Debug)]
struct Lookup {
    deadline: Time,
    unanswered: SortedSet<NodeId>,
    found: SortedMap<JobId, ActiveRun>,
    /// Trigger commands that wait for the result.
    triggers: Vec<RequestId>,
}

impl RunLookups {
    /// This node no longer runs the schedule. A pending lookup ends by its timer.
    pub(super) fn forget(&mut self, job: JobId) {
        self.local_only.remove(&job);
    }

    /// Adds a trigger to the pending lookup of a job. Returns whether there is one.
    pub(super) fn join(&mut self, job: JobId, trigger: Option<RequestId>) -> bool {
        let lookup = self.pending.get_mut(&job);
        lookup
            .map(|lookup| lookup.triggers.extend(trigger))
            .is_some()
    }

    fn begin(
        &mut self,
        job: JobId,
        asked: SortedSet<NodeId>,
        deadline: Time,
        trigger: Option<RequestId>,
    ) {
        let lookup = Lookup {
            deadline,
            unanswered: asked,
            found: SortedMap::new(),
            triggers: trigger.into_iter().collect(),
        };
        self.pending.insert(job, lookup);
    }

    /// Records the active runs that `owner` reports. Returns whether that was the last missing answer.
    fn on_answer(&mut self, job: JobId, owner: NodeId, runs: Vec<(JobId, Option<NodeId>)>) -> bool {
        let Some(lookup) = self.pending.get_mut(&job) else {
            return false;
        };
        if !lookup.unanswered.remove(&owner) {
            return false;
        }
        for (id, node) in runs.into_iter().take(MAX_TASKS) {
            lookup.found.insert(id, ActiveRun { id, owner, node });
        }
        lookup.unanswered.is_empty()
    }

    fn end(&mut self, job: JobId) -> Option<Lookup> {
        self.pending.remove(&job)
    }

    fn is_local_only(&self, job: JobId) -> bool {
        self.local_only.contains(&job)
    }

    fn mark_local_only(&mut self, job: JobId) {
        self.local_only.insert(job);
    }
}

/// A scheduled job together with its earlier versions.
#[derive(Clone, Copy)]
struct Lineage<'a> {
    job: JobId,
    project: &'a str,
    name: &'a str,
}

impl<'a> Lineage<'a> {
    fn of(job: JobId, spec: &'a JobSpec) -> Self {
        let (project, name) = (&spec.project, &spec.name);
        Self { job, project, name }
    }
}

impl Owner {
    /// Whether a job is a run of a schedule or of one of its earlier versions.
    fn is_run_of(&self, run: &Job, schedule: Lineage<'_>) -> bool {
        let Some(of) = run.spec.run_of else {
            return false;
        };
        if of.job == schedule.job {
            return true;
        }
        if schedule.name.is_empty() || schedule_name(&run.spec) != schedule.name {
            return false;
        }
        // A run that 0.2.0 has stored has no project of its own.
        let starter = self.jobs.get(&of.job);
        let project = &starter.unwrap_or(run).spec.project;
        // Outside a project, two unrelated schedules may have the same name.
        let is_unrelated =
            project.is_empty() && starter.is_some_and(|job| job.state == JobState::Active);
        project == schedule.project && !is_unrelated
    }

    fn runs_of<'a>(&'a self, schedule: Lineage<'a>) -> impl Iterator<Item = &'a Job> {
        let jobs = self.jobs.values();
        jobs.filter(move |job| self.is_run_of(job, schedule))
    }

    /// The runs of other versions of a project's schedule for the same node, with their scheduled times.
    pub(in crate::owner) fn rival_runs<'a>(
        &'a self,
        run: &'a Job,
    ) -> impl Iterator<Item = (u64, &'a Job)> {
        let of = run.spec.run_of.filter(|_| !run.spec.project.is_empty());
        of.into_iter().flat_map(move |of| {
            let schedule = Lineage {
                job: of.job,
                project: &run.spec.project,
                name: schedule_name(&run.spec),
            };
            self.runs_of(schedule).filter_map(move |it| {
                let other = it
                    .spec
                    .run_of
                    .filter(|it| it.job != of.job && it.node == of.node)?;
                Some((other.planned, it))
            })
        })
    }

    /// The times of the local runs of all versions of a schedule.
    pub(super) fn run_times(&self, id: JobId, spec: &JobSpec) -> SortedSet<u64> {
        self.runs_of(Lineage::of(id, spec))
            .filter_map(|it| Some(it.spec.run_of?.planned))
            .collect()
    }

    /// The active runs that a new run would overlap.
    pub(super) fn overlapping(
        &self,
        run: &RunOf,
        spec: &JobSpec,
        remote: &[ActiveRun],
        me: NodeId,
    ) -> Vec<ActiveRun> {
        let local = self.runs_of(Lineage::of(run.job, spec));
        let local = local.filter(|job| !job.state.is_over());
        let local = local.map(|job| ActiveRun {
            id: job.id,
            owner: me,
            node: run_node(job),
        });
        // The previous acting owner may have started this very run. Runs on two different nodes do not overlap.
        let id = run_id(run);
        let overlaps = |other: &ActiveRun| {
            other.id != id && other.node.zip(run.node).is_none_or(|(a, b)| a == b)
        };
        let all = local.chain(remote.iter().copied());
        all.filter(overlaps).collect()
    }

    /// Asks the other members for active runs, if they may have any. Returns whether a lookup is pending; the due runs
    /// and `trigger` are then started when it ends.
    pub(super) fn look_up_runs(
        &mut self,
        id: JobId,
        trigger: Option<RequestId>,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        if self.workloads.runs.join(id, trigger) {
            return true;
        }
        let Some(spec) = self.jobs.get(&id).map(|job| &job.spec) else {
            return false;
        };
        let overlap = spec.schedule.as_ref().map(|schedule| schedule.overlap);
        if overlap == Some(Overlap::Allow) || self.workloads.runs.is_local_only(id) {
            return false;
        }
        let members = ctx.gossip.members().filter(|member| {
            member.node != ctx.me && member.state.is_live() && member.fixed.is_some()
        });
        let unanswered: SortedSet<NodeId> = members.map(|member| member.node).collect();
        if unanswered.is_empty() {
            return false;
        }
        for node in &unanswered {
            let question = JobMessage::FindRuns {
                job: id,
                project: spec.project.clone(),
                name: spec.name.clone(),
            };
            ctx.send(*node, question);
        }
        let deadline = ctx.now + LOOKUP_TIMEOUT;
        self.timers.set(deadline, Timer::RunLookup(id));
        self.workloads.runs.begin(id, unanswered, deadline, trigger);
        true
    }

    /// Handles `FindRuns`, `ActiveRuns` and `StopRun`.
    pub(crate) fn run_message(&mut self, from: NodeId, message: JobMessage, ctx: &mut Ctx<'_>) {
        match message {
            JobMessage::FindRuns { job, project, name } => {
                let (project, name) = (&*project, &*name);
                // A standby's record may be stale, so it counts only while the acting owner cannot answer.
                let is_active = |run: &&Job| {
                    !run.state.is_over() && (run.actor == ctx.me || !ctx.is_alive(&run.actor))
                };
                let runs = self.runs_of(Lineage { job, project, name });
                let runs = runs.filter(is_active).map(|run| (run.id, run_node(run)));
                let runs = runs.take(MAX_TASKS).collect();
                ctx.send(from, JobMessage::ActiveRuns { job, runs });
            }
            JobMessage::ActiveRuns { job, runs } => {
                let is_complete = self.workloads.runs.on_answer(job, from, runs);
                if is_complete {
                    self.end_lookup(job, ctx);
                }
            }
            JobMessage::StopRun(id) => {
                let job = self.jobs.get(&id);
                if job.is_some_and(|job| job.spec.run_of.is_some()) {
                    // A run that has ended in the meantime needs no stop.
                    let _ = self.stop(Target::Job(id), ctx);
                }
            }
            _ => {}
        }
    }

    pub(in crate::owner) fn end_lookup(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(lookup) = self.workloads.runs.end(id) else {
            return;
        };
        self.timers.cancel(lookup.deadline, Timer::RunLookup(id));
        let mut remote: Vec<ActiveRun> = lookup.found.into_values().collect();
        remote.retain(|run| !self.jobs.contains(&run.id));
        let mut states = ctx.gossip.members().map(|member| member.state);
        let is_complete = lookup.unanswered.is_empty()
            && !self.liveness.is_recovering()
            && !states.any(|state| state == MemberState::Dead);
        let is_active = self.start_due_runs(id, Some(&remote), ctx).is_some();
        if is_active && is_complete && remote.is_empty() {
            self.workloads.runs.mark_local_only(id);
        }
        for request in lookup.triggers {
            if let Err(error) = self.start_triggered(request, id, &remote, ctx) {
                let reply = Err(error);
                ctx.fx.now.push(Effect::Reply { request, reply });
            }
        }
    }

    /// Whether a job is one of the last finished runs of an active schedule. A weekly job would otherwise have no
    /// result and no output on most days.
    pub(in crate::owner) fn is_recent_run(&self, id: JobId) -> bool {
        let Some(run) = self.jobs.get(&id).filter(|job| job.spec.run_of.is_some()) else {
            return false;
        };
        let jobs = self.jobs.values();
        let schedules =
            jobs.filter(|job| job.spec.schedule.is_some() && job.state == JobState::Active);
        let mut schedules = schedules.map(|job| Lineage::of(job.id, &job.spec));
        let Some(schedule) = schedules.find(|schedule| self.is_run_of(run, *schedule)) else {
            return false;
        };
        let finished = self.runs_of(schedule).filter(|job| job.state.is_over());
        let later = finished.filter(|job| job.submitted > run.submitted);
        let times: SortedSet<Time> = later.map(|job| job.submitted).collect();
        times.len() < RETAINED_RUNS
    }
}

fn run_node(run: &Job) -> Option<NodeId> {
    run.spec.run_of.and_then(|of| of.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, B, ME, at};

    #[test]
    fn a_lookup_is_complete_when_each_queried_node_has_answered() {
        let (mut lookups, job) = (RunLookups::default(), JobId(1));
        assert!(!lookups.join(job, None));
        lookups.begin(job, SortedSet::from([A, B]), at(2), None);
        assert!(lookups.join(job, None));
        assert!(
            !lookups.on_answer(job, ME, vec![(JobId(7), None)]),
            "not queried"
        );
        assert!(!lookups.on_answer(job, A, vec![(JobId(8), None)]));
        assert!(lookups.on_answer(job, B, Vec::new()));
        assert!(
            lookups
                .end(job)
                .is_some_and(|lookup| lookup.found.keys().eq([&JobId(8)]))
        );
    }
}
