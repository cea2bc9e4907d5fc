//! Preemption by priority. The owner asks scouts or hosts what it would cost, and requests a preempting hold on the cheapest
//! host. The host chooses the victims.

use std::time::Duration;

use starling_placement::MeasuredFit;
use starling_placement::Priority;
use starling_placement::preempt::Cost;
use starling_placement::select::Purpose;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::sharing::{HoldMode, SharingMessage};
use starling_wire::update::Order;
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

use super::explain::describe_capacity;
use super::search::draw_scouts;
use super::{Placer, Scheduler};
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::context::as_candidate;
use crate::demand::{named_demand_of, need_of, to_wire};
use crate::job::{Job, QueueKey};
use crate::owner::jobs::Jobs;
use crate::owner::timers::Timer;
use crate::owner::zones::Spread;
use crate::scout::MAX_OFFERED;

/// Number of scouts that are asked.
const GROUPS: usize = 2;
/// Maximum number of hosts that are asked directly.
const MAX_HOSTS: usize = 32;
/// One in this many searches asks hosts instead of scouts, which may have missed a report.
const HOSTS_EVERY: u32 = 4;
/// Delay before the next search if other tasks were faster on all hosts.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of such retries in a row. After that the job searches with each round.
const MAX_RETRIES: u32 = 8;
/// Time within which a host confirms that it preempts the tasks that this owner has given up.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Search {
    request: u64,
    /// The nodes that have not answered.
    silent: Vec<NodeId>,
    deadline: Time,
    /// The hosts that have not been tried.
    costs: SortedMap<NodeId, Cost>,
    /// Whether a host was tried.
    has_tried: bool,
    /// Number of searches since a task of the job was last placed.
    attempts: u32,
}

/// A placement of this owner that is being preempted.
#[derive(Debug)]
struct Victim {
    epoch: Epoch,
    /// The host's reason. `None` if this owner has only agreed to the preemption.
    reason: Option<String>,
    since: Time,
}

#[derive(Debug, Default)]
pub(super) struct Preemptions {
    searches: SortedMap<JobId, Search>,
    victims: SortedMap<TaskId, Victim>,
}

impl Preemptions {
    pub(super) fn has_asked(&self, request: u64, node: &NodeId) -> bool {
        self.searches
            .values()
            .any(|search| search.request == request && search.silent.contains(node))
    }

    pub(super) fn forget_search(&mut self, job: JobId) {
        self.searches.remove(&job);
    }

    pub(super) fn on_placed(&mut self, job: JobId) {
        if let Some(search) = self.searches.get_mut(&job) {
            search.attempts = 0;
        }
    }

    /// Records a victim. Returns false if its reason was already known.
    pub(super) fn add_victim(
        &mut self,
        id: TaskId,
        epoch: Epoch,
        reason: Option<String>,
        now: Time,
    ) -> bool {
        let is_known = self
            .victims
            .get(&id)
            .is_some_and(|it| it.epoch == epoch && it.reason.is_some());
        if !is_known {
            self.victims.insert(
                id,
                Victim {
                    epoch,
                    reason,
                    since: now,
                },
            );
        }
        !is_known
    }

    /// The placements that are being preempted and have not ended.
    pub(super) fn victims<'a>(&'a self, jobs: &'a Jobs, now: Time) -> impl Iterator<Item = TaskId> {
        self.victims
            .iter()
            .filter(move |(id, victim)| victim.is_current(**id, jobs, now))
            .map(|(id, _)| *id)
    }
}

impl Victim {
    fn is_current(&self, id: TaskId, jobs: &Jobs, now: Time) -> bool {
        (self.reason.is_some() || now < self.since + CONSENT_TIMEOUT)
            && jobs
                .task(id)
                .is_some_and(|task| task.epoch == self.epoch && task.state.is_placed())
    }
}

impl Scheduler {
    /// A host has begun to preempt a placement. Returns false if that was already known.
    pub(in crate::owner) fn on_preempted(
        &mut self,
        id: TaskId,
        epoch: Epoch,
        reason: &str,
        now: Time,
    ) -> bool {
        self.accounts.touch();
        self.preemptions
            .add_victim(id, epoch, Some(reason.to_owned()), now)
    }

    /// The reason why a placement that has ended was preempted, if it was.
    pub(in crate::owner) fn take_preemption(&mut self, id: TaskId, epoch: Epoch) -> Option<String> {
        self.preemptions
            .victims
            .remove(&id)
            .filter(|victim| victim.epoch == epoch)?
            .reason
    }

    /// Forgets the preemptions that no longer concern a placed or waiting task.
    pub(in crate::owner) fn expire_preemptions(&mut self, jobs: &Jobs, now: Time) {
        self.preemptions
            .victims
            .retain(|id, victim| victim.is_current(*id, jobs, now));
        let is_queued = |id: &JobId| {
            jobs.get(id)
                .is_some_and(|job| self.queue.get(&job.queue_key()).is_some())
        };
        self.preemptions.searches.retain(|id, _| is_queued(id));
    }
}

/// Whether a job's tasks can gain capacity by preemption. Best-effort tasks reserve only items.
fn may_preempt(job: &Job) -> bool {
    let lowest = if job.spec.sharing.resources.is_empty() {
        Priority::Batch
    } else {
        Priority::BestEffort
    };
    job.spec.priority() > lowest
}

/// Whether an update will get its capacity by stopping an old task, while other replicas serve.
fn can_stop_first(job: &Job, jobs: &Jobs) -> bool {
    let Some(old) = job
        .spec
        .replaces
        .filter(|_| job.is_updating() && !job.update.paused)
        .and_then(|id| jobs.get(&id))
    else {
        return false;
    };
    let update = job.spec.update.as_deref().cloned().unwrap_or_default();
    let placed = || old.placed().chain(job.placed());
    let ready = placed()
        .filter(|(_, task)| task.ready_since.is_some())
        .count();
    let is_stopping = old.placed().any(|(_, task)| task.leaves_at.is_some());
    update.order == Order::Automatic
        && placed().count() >= job.wanted() as usize
        && job.wanted() > update.at_once
        && (is_stopping || ready > update.at_once as usize)
}

impl Placer<'_> {
    /// Number of a job's waiting tasks for which nothing is being preempted.
    pub(super) fn uncovered(&self, job: JobId, ctx: &Ctx<'_>) -> u32 {
        let covered = u32::try_from(self.scheduler.holds.preempting(job)).unwrap_or(u32::MAX);
        self.claimable(job, ctx).saturating_sub(covered)
    }

    /// Blocks a job for all of whose waiting tasks others are being preempted.
    pub(super) fn await_victims(&mut self, key: QueueKey, ctx: &Ctx<'_>) {
        let blocked = self.scheduler.queue.block(key, RESEND_DELAY, ctx.now);
        self.timers.set(blocked.until, Timer::Blocked(key.job));
        let capacity = self
            .jobs
            .get(&key.job)
            .map(|job| describe_capacity(&job.spec));
        self.set_waits(
            key,
            capacity.unwrap_or_default() + &self.describe_holds(key.job, ctx),
            ctx.now,
        );
    }

    /// Asks what preemption would cost for a job that found no free capacity.
    pub(super) fn seek_victims(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| may_preempt(job) && !can_stop_first(job, self.jobs))
            .filter(|job| !job.waits_with_guess(ctx.now))
        else {
            return;
        };
        let (tasks, last) = (
            self.uncovered(id, ctx),
            self.scheduler.preemptions.searches.get(&id),
        );
        if tasks == 0 || last.is_some_and(|search| !search.silent.is_empty()) {
            return;
        }
        let attempts = last.map_or(0, |search| search.attempts).saturating_add(1);
        let mut asked = Vec::new();
        if self.uses_scouts(job, ctx) && !job.asks_hosts && attempts % HOSTS_EVERY != 0 {
            asked = draw_scouts(&need_of(&job.spec), GROUPS, &[], ctx);
        }
        let group = (!asked.is_empty()).then(|| (job.spec.constraints.clone(), tasks));
        if asked.is_empty() {
            asked = self.hosts_for(job, MAX_HOSTS, ctx);
        }
        let (request, demand) = (
            self.scheduler.request(),
            to_wire(&named_demand_of(&job.spec)),
        );
        for node in &asked {
            let (demand, group) = (demand.clone(), group.clone());
            ctx.send(
                *node,
                SharingMessage::FindVictims {
                    request,
                    demand,
                    group,
                }
                .into(),
            );
        }
        let deadline = ctx.now + RESEND_DELAY / 2;
        self.timers.set(deadline, Timer::Victims(id));
        let search = Search {
            request,
            silent: asked,
            deadline,
            attempts,
            ..Search::default()
        };
        self.scheduler.preemptions.searches.insert(id, search);
    }

    pub(in crate::owner) fn on_costs(
        &mut self,
        from: NodeId,
        request: u64,
        costs: &[(NodeId, Cost)],
        ctx: &mut Ctx<'_>,
    ) {
        let mut searches = self.scheduler.preemptions.searches.iter_mut();
        let Some((&job, search)) =
            searches.find(|(_, it)| it.request == request && it.silent.contains(&from))
        else {
            return;
        };
        search.silent.retain(|node| *node != from);
        search.costs.extend(costs.iter().take(MAX_OFFERED).copied());
        self.preempt_next(job, ctx);
    }

    pub(in crate::owner) fn on_costs_timeout(&mut self, job: JobId, ctx: &mut Ctx<'_>) {
        let search = self.scheduler.preemptions.searches.get_mut(&job);
        if let Some(search) = search.filter(|it| it.deadline <= ctx.now && !it.silent.is_empty()) {
            search.silent.clear();
            self.preempt_next(job, ctx);
        }
    }

    /// Requests preempting holds on the cheapest untried hosts of a complete search, one for each waiting task.
    pub(super) fn preempt_next(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        while self.uncovered(id, ctx) > 0 {
            let search = self
                .scheduler
                .preemptions
                .searches
                .get(&id)
                .filter(|search| search.silent.is_empty());
            let (Some(job), Some(search)) = (self.jobs.get(&id), search) else {
                return;
            };
            let held = self.scheduler.holds.of_job(id).map(|(_, hold)| hold.node);
            let spread = Spread::of(job, held, ctx.gossip);
            let selector = self.selector(job, Purpose::Preempt, ctx);
            let nodes = search
                .costs
                .keys()
                .filter_map(|node| as_candidate(ctx.gossip)(ctx.gossip.member(node)?));
            let nodes = nodes.filter(|node| selector.accepts(node));
            let tiers = selector
                .select(nodes, spread, &SortedSet::new())
                .tiers(1, &MeasuredFit);
            let ranked = tiers.iter().enumerate().flat_map(|(tier, nodes)| {
                nodes
                    .iter()
                    .filter_map(move |it| Some((tier, it.node, *search.costs.get(&it.node)?)))
            });
            let best = ranked.min_by_key(|(tier, _, cost)| (cost.priority, *tier, *cost));
            let (best, key) = (best.map(|(_, node, cost)| (node, cost)), job.queue_key());
            let Some(search) = self.scheduler.preemptions.searches.get_mut(&id) else {
                return;
            };
            let Some((node, cost)) = best else {
                if std::mem::take(&mut search.has_tried) && search.attempts < MAX_RETRIES {
                    self.scheduler
                        .postpone(&key, ctx.now + RETRY_DELAY, self.timers);
                }
                return;
            };
            search.costs.remove(&node);
            search.has_tried = true;
            self.request_hold(id, node, (1, HoldMode::Preempt(cost.limit())), ctx.now, ctx);
        }
    }
}
