//! Staged updates: the canaries, each wave of nodes, and the rest. Each stage but the last waits to be promoted.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_sorted::SortedSet;
use starling_wire::job::MAX_COUNT;
use starling_wire::sizing::Staging;
use starling_wire::update_options::{PROMOTION_WAIT, UpdateOptions};
use starling_wire::{JobId, JobSpec, NodeId, SpecError, UpdateProgress};

use super::rollout::{Scope, Step, has_passed};
use crate::context::Ctx;
use crate::effect::{CommandError, Reply};
use crate::job::{Job, position, wave_at};
use crate::owner::Owner;
use crate::owner::workloads::each_node::matching_nodes;
use crate::{saved, text};

/// The reason of a staged update on the smaller side of a partition.
pub(super) const MINORITY_WAIT: &str =
    "most nodes are unreachable; `starling nodes rm` removes those that will not return";

/// The wave of a stage, or `None` for the canaries.
fn wave_of(options: &UpdateOptions, stage: u32) -> Option<u32> {
    stage.checked_sub((options.canary > 0).into())
}

fn is_last(options: &UpdateOptions, stage: u32) -> bool {
    wave_of(options, stage).is_some_and(|wave| wave as usize >= options.waves.len())
}

/// Whether half of the nodes are reachable. A smaller side would take its few nodes for whole waves.
fn sees_half(ctx: &Ctx<'_>) -> bool {
    ctx.members.reaches_half(ctx.gossip, |_| true)
}

/// Whether an update must wait because this node is in a minority.
pub(super) fn awaits_majority(job: &Job, ctx: &Ctx<'_>) -> bool {
    job.advances_by_node() && !sees_half(ctx)
}

/// The part of an update that may proceed in its current stage.
pub(super) fn scope(job: &Job, old: Option<&Job>, ctx: &Ctx<'_>) -> Scope {
    match job.spec.stages() {
        Some(options) if job.advances_by_node() => next_nodes(job, old, options, ctx),
        Some(options) if job.staging.stage == 0 && job.wanted() > 0 => {
            Scope::Canaries(options.canary.min(job.wanted()))
        }
        _ => Scope::Whole,
    }
}

/// The next step of a service on each node. Only reachable nodes count.
fn next_nodes(job: &Job, old: Option<&Job>, options: &UpdateOptions, ctx: &Ctx<'_>) -> Scope {
    let Staging { stage, frontier } = job.staging;
    let place = |node: NodeId| Some((position(&job.spec, &node, ctx.gossip)?, node));
    let mut nodes = matching_nodes(&job.spec, ctx);
    let matching = SortedSet::from_iter(nodes.iter().copied());
    let old_hosts = old
        .into_iter()
        .flat_map(Job::placed)
        .filter_map(|it| it.1.node);
    let old_hosts = SortedSet::from_iter(old_hosts.filter(|it| ctx.is_alive(it)));
    // A node that the new version excludes also keeps the old one until its turn.
    nodes.extend(&old_hosts);
    let (updated, waiting): (SortedSet<_>, SortedSet<_>) = nodes
        .into_iter()
        .filter_map(place)
        .partition(|it| it.0 <= frontier);
    let passed = job
        .tasks
        .iter()
        .filter(|it| has_passed(it, job.watch(), ctx.now));
    let passed = SortedSet::from_iter(passed.filter_map(|it| it.node));
    let is_busy =
        |node| old_hosts.contains(node) || (matching.contains(node) && !passed.contains(node));
    let busy = updated.iter().filter(|it| is_busy(&it.1)).count();

    let wave = wave_of(options, stage);
    let open = waiting
        .iter()
        .filter(|it| wave_at(it.0) <= wave.unwrap_or(0));
    let left = match wave {
        Some(_) => usize::MAX,
        None => (options.canary as usize).saturating_sub(updated.len()),
    };
    let at_once = job.spec.update.as_ref().map_or(1, |it| it.at_once) as usize;
    let next = Vec::from_iter(open.take(left.min(at_once.saturating_sub(busy))));
    let is_later = |member: starling_gossip::Member<'_>| {
        member.state != MemberState::Left
            && member
                .fixed
                .is_some_and(|it| job.spec.constraints.iter().all(|c| c.met_by(&it.labels)))
            && place(member.node).is_some_and(|it| Some(wave_at(it.0)) > wave)
    };
    let step = match next.last() {
        Some((position, _)) => Step::Widen(*position),
        None if busy > 0 => Step::Wait,
        None if wave.is_some() && waiting.is_empty() && !ctx.gossip.members().any(is_later) => {
            Step::Complete
        }
        None if is_last(options, stage) => Step::Complete,
        None => Step::EndOfStage,
    };
    Scope::Nodes(step, next.into_iter().map(|it| it.1).collect())
}

impl Owner {
    /// The reason why a staged update does not continue, although none of its tasks is late.
    pub(crate) fn stage_wait(&self, id: JobId) -> Option<&str> {
        let has_ended = self
            .workloads
            .updates
            .trials
            .get(&id)
            .is_some_and(|it| it.ended.is_some());
        self.update_reason(id)
            .filter(|it| has_ended || *it == MINORITY_WAIT)
    }

    /// Saves and replicates the progress through the stages, and adjusts both versions.
    pub(super) fn note_staging(&mut self, id: JobId, staging: Staging, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if staging.stage > job.staging.stage {
            self.workloads.updates.trials.remove(&id);
            self.workloads.updates.set_reason(id, "promoted");
        }
        job.staging = job.staging.merged(staging);
        ctx.fx.saves.extend(saved::save_sizing(job));
        // The frontier limits the tasks instead.
        let released = if job.staging.frontier > 0 {
            MAX_COUNT
        } else {
            job.update.released
        };
        let (update, before) = (
            UpdateProgress {
                released,
                ..job.update
            },
            job.spec.replaces,
        );
        self.note_update(id, update, ctx);
        for job in before.into_iter().chain([id]) {
            self.fill(job, ctx);
        }
    }

    /// Refuses a restart of an update that has stages left, which would put its version on all tasks.
    pub(in crate::owner) fn check_keeps_stages(&self, spec: &JobSpec) -> Result<(), SpecError> {
        let before = spec.replaces.and_then(|id| self.jobs.get(&id));
        let skips =
            spec.update_options().is_some_and(UpdateOptions::has_stages) && spec.stages().is_none();
        let is_staged =
            |job: &&Job| job.is_updating() && !job.update.given_up && job.spec.stages().is_some();
        let Some(job) = before.filter(is_staged).filter(|_| skips) else {
            return Ok(());
        };
        let name = text::job_name(job.id, &job.spec);
        Err(SpecError::new(
            "job",
            format!("{name} is in a staged update, and a restart would skip its stages"),
            format!(
                "run `starling promote {name}` or `starling rollback {name}` first, or restart single tasks"
            ),
        ))
    }

    /// Waits for the promotion of a stage whose tasks are all ready.
    pub(super) fn await_promotion(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some((job, options)) = self
            .jobs
            .get(&id)
            .and_then(|it| Some((it, it.spec.stages()?)))
        else {
            return;
        };
        let (updates, staging) = (&mut self.workloads.updates, job.staging);
        let since = *updates
            .trials
            .entry(id)
            .or_default()
            .ended
            .get_or_insert(ctx.now);
        let subject = match wave_of(options, staging.stage) {
            None if options.canary == 1 => "the canary is".to_owned(),
            None => "the canaries are".to_owned(),
            Some(wave) => format!("wave {} is", wave + 1),
        };
        let next = match options.promote_ms.map(Duration::from_millis) {
            None => PROMOTION_WAIT.to_owned(),
            Some(time) if ctx.now < since + time => {
                format!("the update continues after {}", text::duration(time))
            }
            Some(_) if !sees_half(ctx) => MINORITY_WAIT.to_owned(),
            Some(_) => {
                return self.note_staging(
                    id,
                    Staging {
                        stage: staging.stage + 1,
                        ..staging
                    },
                    ctx,
                );
            }
        };
        updates.set_reason(id, &format!("{subject} ready; {next}"));
    }

    /// Promotes the current stage of an update, or `all` its stages, on a user's request.
    pub(crate) fn promote(
        &mut self,
        id: JobId,
        all: bool,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        let refuse = |problem: &str, remedy: &str| {
            let problem = format!("{} {problem}", text::job_name(id, &job.spec));
            Err(SpecError::new("job", problem, remedy).into())
        };
        let is_open = job.is_updating() && !job.update.given_up;
        let Some(options) = job
            .spec
            .stages()
            .filter(|it| is_open && !is_last(it, job.staging.stage))
        else {
            return refuse(
                "has no update that awaits promotion",
                "`starling ps` shows its state",
            );
        };
        if job.update.paused {
            return refuse("has a paused update", "end it with `starling rollback`");
        }
        if !self.may_update(job, ctx) {
            return Err(CommandError::Apart(id));
        }
        let old = job.spec.replaces.and_then(|it| self.jobs.get(&it));
        let has_ended = match scope(job, old, ctx) {
            Scope::Canaries(count) => {
                super::rollout::ready_tasks(job, job.watch(), ctx.now) >= count
            }
            Scope::Nodes(step, _) => step == Step::EndOfStage,
            Scope::Whole => false,
        };
        if !has_ended && !all {
            return refuse(
                "has tasks in this stage that are not ready yet",
                "wait for them, or skip all stages with --all",
            );
        }
        let last = u32::try_from(options.waves.len()).unwrap_or(0) + u32::from(options.canary > 0);
        let stage = if all { last } else { job.staging.stage + 1 };
        self.note_staging(id, Staging { stage, frontier: 0 }, ctx);
        Ok(Reply::Done)
    }
}
