//! Preemption: for a higher priority, for a gang, and for a project with a lower share.
//! Victims end as evicted, which uses no attempt.

use std::cmp::Reverse;
use std::time::Duration;

use starling_placement::preempt::{Cost, cheapest};
use starling_placement::{Priority, Resources, Share};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sharing::{HoldMode, Preemptible, SharingMessage};
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, TaskId, Time};

use super::hold_requests::is_displaced;
use super::holds::{Hold, HoldStage, after};
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::demand::Demand;
use crate::groups::MAX_PREEMPTIBLE;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::invariant::invariant;
use crate::replicas::{is_service, yields};
use crate::text;

/// Time after the victims' grace period within which a hold must be claimed.
const FILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of jobs that are remembered as waiting for a volume.
const MAX_UNSTARTABLE: usize = 256;

fn is_unusable(volume: &str, ctx: &Ctx<'_>) -> bool {
    ctx.volumes.unavailable(volume).is_some()
        || ctx.volumes.is_on_namesake(volume, ctx.me, ctx.gossip)
}

impl Host {
    /// Remembers a job whose volume is unavailable. Its holds do not name the volume.
    pub(crate) fn note_unstartable(&mut self, job: JobId, spec: &JobSpec, ctx: &Ctx<'_>) {
        let local = ctx.volumes.local_homes(spec).into_iter();
        let mut names = spec.kept_volumes().chain(local.map(|(name, _)| name));
        if let Some(volume) = names.find(|name| is_unusable(name, ctx)) {
            let jobs = &mut self.scheduler.unstartable;
            jobs.retain(|it| it.0 != job);
            jobs.push_front((job, volume.to_owned()));
            jobs.truncate(MAX_UNSTARTABLE);
        }
    }

    /// Whether a job would be refused again, so that tasks would be preempted in vain.
    pub(super) fn is_unstartable(&self, job: JobId, ctx: &Ctx<'_>) -> bool {
        self.scheduler
            .unstartable
            .iter()
            .any(|it| it.0 == job && is_unusable(&it.1, ctx))
    }

    /// The number of tasks that are stopped with one: the size of its gang, or 1.
    fn members(&self, task: &TaskId) -> u32 {
        let spec = self.jobs.spec(&task.job).filter(|spec| spec.sharing.gang);
        spec.map_or(1, |spec| spec.count)
    }

    fn cost(&self, task: &TaskId, held: &Allocation, now: Time) -> Cost {
        let age_ms = now.as_millis().saturating_sub(held.since.as_millis());
        Cost::of_task(
            held.priority(),
            held.demand().resources.cpu,
            age_ms,
            self.members(task),
        )
    }

    /// The cheapest tasks whose preemption frees resources, for scouts.
    pub(crate) fn preemptible(&self, now: Time) -> Vec<Preemptible> {
        let frees = |held: &Allocation| {
            (Priority::Batch..Priority::System).contains(&held.priority()) && !held.borrows_cpu()
        };
        let tasks = self
            .held
            .open()
            .filter(|(_, held)| held.is_preemptible() && frees(held));
        let mut tasks: Vec<_> = tasks
            .map(|(task, held)| (self.cost(task, held, now), task, held))
            .collect();
        tasks.sort_unstable_by_key(|(cost, task, _)| (*cost, **task));
        let listed = tasks
            .into_iter()
            .take(MAX_PREEMPTIBLE)
            .map(|(_, task, held)| {
                let Resources { cpu, memory, .. } = held.reserves();
                let mebibytes = u32::try_from(memory.div_ceil(1 << 20)).unwrap_or(u32::MAX);
                let tenths =
                    u32::try_from(now.since(held.since).as_millis() / 100).unwrap_or(u32::MAX);
                (held.priority(), cpu, mebibytes, tenths, self.members(task))
            });
        listed.collect()
    }

    /// One task of each job that a demand must run near. Without them its claim would be refused.
    pub(super) fn required_neighbours(&self, demand: &Demand<'_>) -> SortedSet<TaskId> {
        let oldest = |name: &String| {
            let tasks = self.held.open().filter(|(task, held)| {
                *held.stage() != Stage::Stopping
                    && self
                        .jobs
                        .spec(&task.job)
                        .is_some_and(|it| it.resolve_name(&it.name) == *name)
            });
            tasks
                .min_by_key(|(_, held)| held.since)
                .map(|(task, _)| *task)
        };
        demand.terms.near.iter().filter_map(oldest).collect()
    }

    /// The cheapest victims among the selected allocations, such that `tasks` tasks fit behind the holds `ahead`.
    fn choose_victims(
        &self,
        (demand, tasks): (&Demand<'_>, u32),
        ahead: &[Hold],
        is_victim: impl Fn(&TaskId, &Allocation) -> bool,
        ctx: &Ctx<'_>,
    ) -> Option<(Vec<TaskId>, Cost)> {
        let required = self.required_neighbours(demand);
        let candidates = self.held.open().filter(|(task, held)| {
            held.is_preemptible() && !required.contains(task) && is_victim(task, held)
        });
        let (candidates, costs): (Vec<TaskId>, Vec<Cost>) = candidates
            .map(|(task, held)| (*task, self.cost(task, held, ctx.now)))
            .unzip();
        let (chosen, cost) = cheapest(&costs, |set| {
            let set: SortedSet<TaskId> = set.iter().map(|at| candidates[*at]).collect();
            let is_gone = |task: &TaskId, held: &Allocation| {
                *held.stage() == Stage::Stopping || set.contains(task)
            };
            after(ahead, self.unassigned_without(is_gone, ctx)).tasks_for(demand, tasks) == tasks
        })?;
        Some((chosen.into_iter().map(|at| candidates[at]).collect(), cost))
    }

    /// Answers an owner that asks what preemption for one task would cost here.
    pub(in crate::host) fn on_find_victims(
        &self,
        owner: NodeId,
        request: u64,
        demand: &Demand<'_>,
        ctx: &mut Ctx<'_>,
    ) {
        let priority = demand.terms.priority;
        let ahead = self.scheduler.holds.ahead_of_preemption(priority);
        let victims = self.choose_victims(
            (demand, 1),
            ahead,
            |_, held| held.priority() < priority,
            ctx,
        );
        // Without victims the task waits for its turn.
        let victims =
            victims.filter(|(tasks, _)| !tasks.is_empty() && self.possible(demand, ctx) > 0);
        let items = victims
            .map(|(_, cost)| (ctx.me, cost))
            .into_iter()
            .collect();
        let (records, parts) = (Vec::new(), Vec::new());
        ctx.send(
            owner,
            SharingMessage::Costs {
                request,
                items,
                records,
                parts,
            }
            .into(),
        );
    }

    /// Stops the tasks that a hold displaces, unless that costs more than `limit`. Returns whether it did.
    pub(super) fn preempt_for(
        &mut self,
        hold: &mut Hold,
        limit: Option<Cost>,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let (priority, is_gang) = (hold.priority(), hold.is_gang());
        if !is_gang {
            (hold.stage, hold.rank) = (HoldStage::Preempting, ctx.now);
        }
        let ahead = self.scheduler.holds.ahead_of(hold);
        let is_victim = |_: &TaskId, held: &Allocation| is_displaced(held, priority, is_gang);
        let chosen = self.choose_victims((&hold.demand, hold.tasks), ahead, is_victim, ctx);
        let Some((victims, _)) =
            chosen.filter(|(_, cost)| limit.is_none_or(|limit| *cost <= limit))
        else {
            return false;
        };
        // No admin has signed the size or the priority of a worker's hold.
        if !victims.is_empty() && !ctx.is_admin(&hold.key.0) {
            return false;
        }
        let reason = match is_gang {
            true => format!("preempted by the gang {}", hold.name),
            false => format!(
                "preempted by {}, which has the priority {priority}",
                hold.name
            ),
        };
        self.scheduler.counters.preempted += victims.len() as u64;
        self.stop_victims(&victims, &reason, ctx);
        hold.deadline = Some(self.fill_deadline(ctx.now));
        true
    }

    /// When a hold that waits for the stopping tasks is given up.
    fn fill_deadline(&self, now: Time) -> Time {
        let stopping = self
            .held
            .open()
            .filter(|(_, held)| *held.stage() == Stage::Stopping);
        let grace = stopping
            .filter_map(|(task, _)| Some(self.jobs.spec(&task.job)?.grace_ms))
            .max();
        now + Duration::from_millis(grace.unwrap_or(0).into()) + FILL_TIMEOUT
    }

    /// Stops tasks with their grace period, and notifies their owners.
    fn stop_victims(&mut self, victims: &[TaskId], reason: &str, ctx: &mut Ctx<'_>) {
        let mut by_owner: SortedMap<NodeId, Vec<(TaskId, Epoch)>> = SortedMap::new();
        for task in victims {
            if let Some(held) = self.held.get(task) {
                invariant!(held.is_preemptible(), "{task} must not be preempted");
                by_owner
                    .entry(held.owner())
                    .or_default()
                    .push((*task, held.epoch));
            }
            self.stop(*task, Outcome::Evicted, ctx);
        }
        for (owner, tasks) in by_owner {
            for chunk in tasks.chunks(MAX_TASKS) {
                ctx.send(
                    owner,
                    SharingMessage::Preempted(chunk.to_vec(), reason.to_owned()).into(),
                );
            }
        }
    }

    /// Asks an owner to give up batch tasks of the project with the highest known share. Returns whether there were any.
    pub(super) fn ask_to_yield(&self, hold: &mut Hold, claimant: Share, ctx: &mut Ctx<'_>) -> bool {
        let holds = &self.scheduler.holds;
        if hold.priority() != Priority::Batch
            || !ctx.is_admin(&hold.key.0)
            || holds
                .all()
                .iter()
                .any(|it| matches!(it.stage, HoldStage::Asking(..)))
        {
            return false;
        }
        let group_of = |task: &TaskId, held: &Allocation| {
            let spec = self.jobs.spec(&task.job)?;
            let is_rival =
                spec.project != hold.demand.terms.project && held.priority() == Priority::Batch;
            let is_spared = matches!(hold.mode, HoldMode::ReclaimReplicas(_)) && !is_service(spec);
            (is_rival && !is_spared && !spec.sharing.gang)
                .then_some((held.owner(), spec.project.as_str()))
        };
        let groups: SortedSet<_> = self
            .held
            .open()
            .filter_map(|(task, held)| group_of(task, held))
            .collect();
        let ahead = holds.ahead_of_preemption(Priority::Batch);
        let choices = groups.into_iter().filter_map(|group| {
            let is_victim = |task: &TaskId, held: &Allocation| group_of(task, held) == Some(group);
            let (victims, cost) = self.choose_victims((&hold.demand, 1), ahead, is_victim, ctx)?;
            // A project without a bid is asked first, and its answer is remembered.
            let bid = self.scheduler.bids.get(Priority::Batch, group.1);
            (1..=MAX_TASKS).contains(&victims.len()).then_some((
                (bid.is_some(), Reverse(bid), cost),
                group,
                victims,
            ))
        });
        let Some((_, (owner, project), victims)) = choices.min() else {
            return false;
        };
        let placements = victims
            .into_iter()
            .filter_map(|task| Some((task, self.held.get(&task)?.epoch)));
        let tasks: Vec<(TaskId, Epoch)> = placements.collect();
        hold.stage = HoldStage::Asking(owner, project.to_owned(), tasks.clone());
        hold.deadline = Some(ctx.now + RESEND_DELAY);
        ctx.send(
            owner,
            SharingMessage::Yield {
                request: hold.version,
                tasks,
                claimant,
            }
            .into(),
        );
        true
    }

    /// An owner has answered whether it gives up tasks. `share` is its project's share without them.
    pub(in crate::host) fn on_yielded(
        &mut self,
        from: NodeId,
        request: u64,
        (agrees, share): (bool, Share),
        ctx: &mut Ctx<'_>,
    ) {
        let asked =
            self.scheduler
                .holds
                .all()
                .iter()
                .find_map(|hold| match (&hold.stage, &hold.mode) {
                    (
                        HoldStage::Asking(owner, project, tasks),
                        HoldMode::Reclaim(claimant) | HoldMode::ReclaimReplicas(claimant),
                    ) if *owner == from && hold.version == request => {
                        Some((hold.key, project.clone(), tasks.clone(), *claimant))
                    }
                    _ => None,
                });
        let Some((key, project, tasks, claimant)) = asked else {
            return;
        };
        let Some(mut hold) = self.scheduler.holds.take(&key) else {
            return;
        };
        self.scheduler
            .bids
            .insert(Priority::Batch, &project, share, ctx.now);
        let still_runs = |(task, epoch): &(TaskId, Epoch)| {
            self.held
                .get(task)
                .is_some_and(|held| held.epoch == *epoch && held.is_preemptible())
        };
        let is_replica = |task: &TaskId| self.jobs.spec(&task.job).is_some_and(|it| is_service(it));
        let are_replicas = tasks.iter().all(|(task, _)| is_replica(task));
        if agrees && yields(share, claimant, are_replicas) && tasks.iter().all(still_runs) {
            let victims: Vec<TaskId> = tasks.into_iter().map(|(task, _)| task).collect();
            let rival = text::project(&hold.demand.terms.project);
            let reason = format!("preempted by {} for the fair share of {rival}", hold.name);
            self.scheduler.counters.yielded += victims.len() as u64;
            self.stop_victims(&victims, &reason, ctx);
            (hold.stage, hold.rank) = (HoldStage::Preempting, ctx.now);
            hold.deadline = Some(self.fill_deadline(ctx.now));
        } else {
            hold.end();
        }
        self.scheduler.holds.insert(hold);
    }

    /// Evicts tasks for the sake of tasks that run here already.
    pub(in crate::host) fn displace(
        &mut self,
        victims: &[TaskId],
        reason: &str,
        ctx: &mut Ctx<'_>,
    ) {
        self.scheduler.counters.reclaimed += victims.len() as u64;
        self.stop_victims(victims, reason, ctx);
    }
}
