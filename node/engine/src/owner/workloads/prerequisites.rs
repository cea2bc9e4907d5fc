//! Jobs that wait for conditions on other jobs. The acting owner queries the acting owners of those jobs by name, until
//! every condition has been met once. It then releases the job. The release is stored in the job's record and
//! replicated before the first task starts, so no later owner waits again.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::Decision;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::after::{After, Condition, MAX_AFTER};
use starling_wire::jobs::JobMessage;
use starling_wire::sizing::SizingMessage;
use starling_wire::{JobId, JobSpec, NodeId, Time, UpdateProgress};

use crate::context::Ctx;
use crate::invariant::violated;
use crate::job::{Job, QueueKey, Task, TaskState};
use crate::owner::Owner;
use crate::owner::sets::sibling;
use crate::proofs::facts::name_hash;

/// Interval at which the acting owners of the awaited jobs are queried.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);
/// Every this many queries, other nodes are asked too, because the acting owner may have changed.
const BROADCAST_EVERY: u32 = 8;
/// Maximum number of nodes queried at a time.
const MAX_ASKED: usize = 64;
/// Maximum wait for reachable owners to store the release. A stalled disk must not keep the job from starting.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The job in a query that only wakes services, and needs no answer.
const NO_JOB: JobId = JobId(0);

/// Wakes the services near which a blocked job must run.
pub(in crate::owner) fn wake_neighbours(spec: &JobSpec, ctx: &mut Ctx<'_>) {
    let turn = u32::try_from(ctx.now.as_millis() % 1_024).unwrap_or(0);
    for name in spec.sharing.near.iter().map(|it| spec.resolve_name(it)) {
        let (project, name) = name.rsplit_once('/').unwrap_or(("", &name));
        for node in ctx
            .members_in_turn(MAX_ASKED, turn)
            .into_iter()
            .chain([ctx.me])
        {
            let items = vec![After {
                name: name.to_owned(),
                condition: Condition::Started,
            }];
            ctx.send(
                node,
                JobMessage::Await {
                    job: NO_JOB,
                    project: project.to_owned(),
                    items,
                    pinned: SortedMap::new(),
                },
            );
        }
    }
}

/// The state of a job's conditions.
#[derive(Debug, Default)]
pub(super) struct Prerequisites {
    /// The conditions that have been met, by index in [`JobSpec::after`].
    held: SortedSet<u32>,
    /// The acting owner that answered for each condition.
    actors: SortedMap<u32, NodeId>,
    /// The conditions on jobs for which this node acts.
    local: SortedSet<u32>,
    /// Number of queries so far.
    asked: u32,
    /// When this node released the job. Set until the other owners have stored that.
    released: Option<Time>,
}

impl Prerequisites {
    fn missing<'a>(&'a self, spec: &'a JobSpec) -> impl Iterator<Item = (u32, &'a After)> {
        let all = (0..).zip(&spec.after);
        all.filter(|(place, _)| !self.held.contains(place))
    }
}

impl Owner {
    /// Whether a job has to wait for others before its first task starts.
    pub(in crate::owner) fn awaits_others(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        if job.is_gated() && (job.has_started() || self.check_conditions(id, ctx)) {
            self.release(id, ctx);
            self.workloads.prerequisites.entry(id).or_default().released = Some(ctx.now);
        }
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        let lacks_release = |owner: &NodeId| {
            let is_reachable = *owner != ctx.me && ctx.is_alive(owner);
            is_reachable && !self.replication.is_up_to_date(owner, id)
        };
        let released = self
            .workloads
            .prerequisites
            .get(&id)
            .and_then(|known| known.released);
        let is_replicating = released.is_some_and(|since| ctx.now < since + RELEASE_TIMEOUT)
            && job.owners.iter().any(lacks_release);
        let waits = job.is_gated() || is_replicating;
        if !waits {
            self.workloads.prerequisites.remove(&id);
        }
        waits
    }

    /// Stores and replicates that a job's conditions are met.
    fn release(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        if let Some(job) = self.jobs.get(&id) {
            let progress = UpdateProgress {
                released: job.len(),
                ..job.update
            };
            self.note_update(id, progress, ctx);
        }
    }

    /// Releases jobs whose tasks run without a release on record, as when an older version of the daemon started them.
    pub(in crate::owner) fn release_started(&mut self, ctx: &mut Ctx<'_>) {
        let jobs = self.jobs.values();
        let jobs = jobs.filter(|job| job.actor == ctx.me && !job.state.is_over());
        let started = jobs.filter(|job| job.is_gated() && job.has_started());
        for id in started.map(|job| job.id).collect::<Vec<_>>() {
            self.release(id, ctx);
        }
    }

    /// Another owner has stored a job's record, which may include its release.
    pub(in crate::owner) fn on_release_stored(&mut self, id: JobId) {
        let known = self.workloads.prerequisites.get(&id);
        if known.is_some_and(|known| known.released.is_some()) {
            self.scheduler.wake(id);
        }
    }

    /// Evaluates the conditions on jobs that this node knows. Returns whether all conditions have held by now.
    fn check_conditions(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        let spec = Arc::clone(&job.spec);
        let answers = (0..).zip(&spec.after).filter_map(|(place, after)| {
            Some((
                place,
                self.holds(&spec.project, after, &spec.pipeline.jobs, ctx)?,
            ))
        });
        let mut answers: SortedMap<u32, bool> = answers.collect();
        // The tasks that meet a condition now may be about to be replaced.
        let is_changing = |it: &After| {
            spec.run_of.is_none()
                && it.name != spec.name
                && self
                    .declarations()
                    .is_changing(&(spec.project.clone(), it.name.clone()))
        };
        let changing: Vec<u32> = (0..)
            .zip(&spec.after)
            .filter(|it| is_changing(it.1))
            .map(|it| it.0)
            .collect();
        let known = self.workloads.prerequisites.entry(id).or_default();
        known.local = answers.keys().copied().collect();
        answers.retain(|_, holds| *holds);
        known.held.extend(answers.into_keys());
        known.held.retain(|place| !changing.contains(place));
        known.missing(&spec).next().is_none()
    }

    /// Postpones a job that waits for others, and queries their acting owners.
    pub(in crate::owner) fn block_on_others(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        let (Some(job), Some(known)) = (
            self.jobs.get_mut(&key.job),
            self.workloads.prerequisites.get_mut(&key.job),
        ) else {
            return violated!(
                "cannot wait for the prerequisites of {}: unknown job",
                key.job
            );
        };
        let until = ctx.now + QUERY_INTERVAL;
        self.scheduler.postpone(&key, until, &mut self.timers);
        if known.released.is_some() {
            job.waits = None;
            return;
        }
        let spec = Arc::clone(&job.spec);
        let missing = known.missing(&spec);
        let waits = missing.map(|(place, after)| {
            let is_found = known.local.contains(&place) || known.actors.contains_key(&place);
            describe_condition(&spec.project, after, is_found)
        });
        let text = waits.collect::<Vec<_>>().join(" and ");
        let decision = Decision {
            at_us: ctx.now.as_micros(),
            batch: job.counts.pending,
            candidates: Vec::new(),
        };
        job.waits = Some((Arc::new(decision), text));
        self.ask_about_conditions(key.job, ctx);
    }

    /// Whether a scheduled job still waits for another job to succeed. The success is stored in the schedule's record,
    /// because its runs continue long after the other job's result has expired.
    pub(super) fn schedule_awaits_success(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let after = self.jobs.get(&id).map_or(&[][..], |job| &job.spec.after);
        let waits = after.iter().any(|it| it.condition == Condition::Succeeded)
            && self.awaits_others(id, ctx);
        if waits && self.jobs.get(&id).is_some_and(Job::is_gated) {
            self.ask_about_conditions(id, ctx);
        }
        waits
    }

    /// The condition that an update waits for: it is ordered, or the version `before` it never met its conditions.
    pub(super) fn awaited_by_update(
        &mut self,
        id: JobId,
        before: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Option<String> {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| job.update.is_none() && !job.spec.after.is_empty())?;
        let is_first = self
            .jobs
            .get(&before)
            .is_some_and(|old| old.is_gated() && !old.has_started());
        let spec = Arc::clone(&job.spec);
        if !(is_first || job.version().is_ordered) || self.check_conditions(id, ctx) {
            return None;
        }
        // Only the jobs of the same `apply` count. Others may have been stopped, or have expired.
        let counts = |after: &After| {
            let service = self
                .declarations()
                .service(&(spec.project.clone(), after.name.clone()));
            let is_applied = service.zip(spec.version()).is_some_and(|(it, version)| {
                // A set has its own order of updates.
                let definition = self.declarations().definition(it.definition.value);
                it.definition.stamp.at >= version.definition
                    && self.declarations().should_run(it)
                    && definition.is_none_or(|it| sibling(&spec, it).is_none())
            });
            is_first || is_applied || spec.pipeline.jobs.contains_key(&after.name)
        };
        let (_, after) = self
            .workloads
            .prerequisites
            .get(&id)?
            .missing(&spec)
            .find(|it| counts(it.1))?;
        let text = format!(
            "it waits for {}",
            describe_condition(&spec.project, after, true)
        );
        self.ask_about_conditions(id, ctx);
        Some(text)
    }

    /// The dependency of an update that has not begun, whose own update in the same `apply` has failed.
    pub(super) fn failed_dependency(&self, id: JobId) -> Option<String> {
        let job = self
            .jobs
            .get(&id)
            .filter(|job| job.update.is_none() && job.version().is_ordered)?;
        let table = self.declarations();
        let mut services = job
            .spec
            .after
            .iter()
            .filter_map(|it| table.service(&(job.spec.project.clone(), it.name.clone())));
        let failed = services.find(|it| {
            table
                .failure(it)
                .is_some_and(|it| it.stamp.at >= job.version().definition)
        })?;
        Some(format!(
            "the update of its dependency {} has failed",
            failed.name.1
        ))
    }

    fn ask_about_conditions(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let (Some(job), Some(known)) = (
            self.jobs.get(&id),
            self.workloads.prerequisites.get_mut(&id),
        ) else {
            return;
        };
        let spec = &job.spec;
        let mut asked: SortedSet<NodeId> = known.actors.values().copied().collect();
        if known.asked.is_multiple_of(BROADCAST_EVERY) || known.actors.is_empty() {
            let turn = if known.actors.is_empty() {
                known.asked
            } else {
                known.asked / BROADCAST_EVERY
            };
            asked.extend(ctx.members_in_turn(MAX_ASKED, turn));
        }
        known.asked = known.asked.wrapping_add(1);
        for node in asked {
            let question = JobMessage::Await {
                job: id,
                project: spec.project.clone(),
                items: spec.after.clone(),
                pinned: spec.pipeline.jobs.clone(),
            };
            ctx.send(node, question);
        }
    }

    /// Answers another owner's query about conditions on jobs that this node may act for.
    pub(in crate::owner) fn on_await(
        &self,
        from: NodeId,
        (job, project): (JobId, &str),
        (items, pinned): (&[After], &SortedMap<String, JobId>),
        ctx: &mut Ctx<'_>,
    ) {
        let known = (0..).zip(items.iter().take(MAX_AFTER));
        let known = known
            .filter_map(|(place, after)| Some((place, self.holds(project, after, pinned, ctx)?)));
        let answers: Vec<(u32, bool)> = known.collect();
        if answers.is_empty() || job == NO_JOB {
            return;
        }
        let names = items.iter().take(MAX_AFTER).map(|after| &after.name);
        let names = names.map(|name| (name_hash(project, name), pinned.get(name)));
        let names: Vec<_> = names.collect();
        let items = answers;
        ctx.send_as_owner(from, JobMessage::Awaited { job, items }, |facts| {
            let mut names = names.iter();
            names.any(|(name, id)| *name == facts.name && id.is_none_or(|id| *id == facts.job))
        });
    }

    /// Handles the reply to a query about a job's conditions.
    pub(in crate::owner) fn on_awaited(&mut self, from: NodeId, id: JobId, items: &[(u32, bool)]) {
        let (Some(job), Some(known)) = (
            self.jobs.get(&id),
            self.workloads.prerequisites.get_mut(&id),
        ) else {
            return;
        };
        for (place, holds) in items
            .iter()
            .filter(|(place, _)| *place < job.spec.after.len() as u32)
        {
            known.actors.insert(*place, from);
            if *holds {
                known.held.insert(*place);
            }
        }
        let is_met = known.missing(&job.spec).next().is_none();
        let is_changing = |it: &After| {
            self.declarations()
                .is_changing(&(job.spec.project.clone(), it.name.clone()))
        };
        if is_met && !job.spec.after.iter().any(is_changing) {
            self.scheduler.wake(id);
        }
    }

    /// Evaluates a condition on a job that this node acts for. Returns `None` if it acts for no job of that name.
    /// Finished jobs are not taken over, so every owner answers for them while the acting one is unreachable.
    fn holds(
        &self,
        project: &str,
        after: &After,
        pinned: &SortedMap<String, JobId>,
        ctx: &mut Ctx<'_>,
    ) -> Option<bool> {
        let is_match = |job: &&Job| {
            (job.actor == ctx.me || (job.state.is_over() && !ctx.is_alive(&job.actor)))
                && !job.is_rolled_back()
                && job.spec.name == after.name
                && pinned.get(&after.name).is_none_or(|id| *id == job.id)
                && job.spec.project == project
                && job.spec.schedule.is_none()
        };
        // During an update two versions do the work of one.
        let versions: Vec<&Job> = self.jobs.values().filter(is_match).collect();
        let newest = versions.iter().max_by_key(|job| job.version_key())?;
        if newest.spec.sizing.may_sleep() {
            ctx.send(ctx.me, SizingMessage::Wake(newest.id).into());
        }
        if newest.wanted() == 0 && !newest.spec.batch.offers {
            return Some(false);
        }
        let of_all = |holds: fn(&Task) -> bool| {
            let tasks = versions.iter().flat_map(|job| &job.tasks);
            tasks.filter(|task| holds(task)).count() >= newest.wanted() as usize
        };
        Some(match after.condition {
            Condition::Started => of_all(Task::has_started),
            Condition::Healthy => {
                of_all(|task| task.state == TaskState::Running && task.ready_since.is_some())
            }
            Condition::Succeeded => newest.counts.succeeded == newest.len(),
        })
    }
}

/// Describes an unmet condition, to follow "waits for". `is_found` is whether an owner has answered for the job.
fn describe_condition(project: &str, after: &After, is_found: bool) -> String {
    let name = crate::text::qualified(project, &after.name);
    let goal = match after.condition {
        Condition::Started => "start",
        Condition::Healthy => "become healthy",
        Condition::Succeeded => "succeed",
    };
    let note = if is_found {
        ""
    } else {
        " (no such job was found on any reachable node)"
    };
    format!("job {name} to {goal}{note}")
}

/// The conditions for a run of a scheduled job.
pub(super) fn conditions_for_run(schedule: &Job) -> Vec<After> {
    let mut after = schedule.spec.after.clone();
    after.retain(|it| schedule.is_gated() || it.condition != Condition::Succeeded);
    after
}
