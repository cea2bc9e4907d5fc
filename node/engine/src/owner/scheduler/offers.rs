//! Late binding: waiting tasks are bound to a node that offers capacity, or whose reply shows some.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use starling_placement::order::{Backlog, Deal, deal};
use starling_placement::plan::CachedNode;
use starling_placement::select::Purpose;
use starling_placement::{
    Candidate, Decision, Fit, FitScore, NodeLoad, Priority, Resources, Share, Terms, Verdict,
};
use starling_sorted::Order as _;
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::{HoldMode, SharingMessage};
use starling_wire::{NodeId, Time};

use super::Placer;
use super::candidates::facts_of;
use super::claim::ClaimSource;
use super::queue::Lane;
use super::round::ROUND_TASKS;
use super::volumes::Binding;
use crate::context::Ctx;
use crate::demand::{Demand, need_of, to_wire};
use crate::job::{Job, QueueKey};
use crate::replicas::is_service;

/// Maximum number of holds for each waiting task. The tasks on a host may never finish.
const HOLDS_PER_TASK: usize = 4;

/// A host's offer for one entry of its waitlist. See [`SharingMessage::Offer`].
pub(in crate::owner) struct Offer {
    pub(in crate::owner) demand: Demand<'static>,
    pub(in crate::owner) tasks: u32,
    pub(in crate::owner) load: NodeLoad,
    pub(in crate::owner) limit: Option<Share>,
    pub(in crate::owner) is_contested: bool,
}

/// Capacity on a node that is to be divided among waiting jobs.
struct Supply<'a> {
    node: NodeId,
    load: &'a NodeLoad,
    free: Resources,
    max_tasks: u32,
    /// The demand that the host has checked, if any.
    checked: Option<&'a Demand<'static>>,
}

impl Placer<'_> {
    /// Binds waiting tasks to a node that offers capacity, or declines the offer.
    pub(in crate::owner) fn on_offer(&mut self, node: NodeId, load: &NodeLoad, ctx: &mut Ctx<'_>) {
        self.scheduler.wake_host_bound(self.jobs);
        self.scheduler.waitlists.on_offer(&node, None);
        if self.pull(node, load, ctx) == 0 {
            ctx.send(node, JobMessage::Pass);
        }
    }

    /// Handles an offer for one priority and project. It is declined if the project's share is above the offer's limit.
    pub(in crate::owner) fn on_specific_offer(
        &mut self,
        node: NodeId,
        offer: &Offer,
        ctx: &mut Ctx<'_>,
    ) {
        let (demand, terms) = (&offer.demand, &offer.demand.terms);
        let lane = (terms.priority, terms.project.clone());
        self.scheduler.waitlists.on_offer(&node, Some(demand));
        if offer.is_contested {
            self.scheduler.on_contest(ctx.now);
        }
        let max_tasks = self.acceptable_tasks(offer, ctx);
        let (is_used, waiting) = match (max_tasks, offer.tasks) {
            (0, _) => (
                false,
                self.scheduler
                    .queue
                    .waiting(&lane)
                    .next()
                    .map_or(0, |(_, entry)| entry.count()),
            ),
            (_, 0) => self
                .accept_hold(node, &lane, demand, ctx)
                .map_or((false, 0), |waiting| (true, waiting)),
            _ => {
                let free = match is_specific(demand) {
                    true => (0..max_tasks.min(ROUND_TASKS))
                        .fold(Resources::default(), |sum, _| sum.plus(&demand.resources)),
                    false => self.unclaimed(node, &offer.load),
                };
                let supply = Supply {
                    node,
                    load: &offer.load,
                    free,
                    max_tasks,
                    checked: Some(demand),
                };
                let (bound, unmet) = self.bind_lane(&lane, &supply, ctx);
                if !offer.is_contested && bound > 0 {
                    self.rejoin(node, unmet, ctx);
                }
                (
                    bound > 0,
                    unmet.filter(|_| bound > 0).map_or(0, |unmet| unmet.tasks),
                )
            }
        };
        if offer.is_contested {
            if waiting > 0 {
                self.scheduler.waitlists.join(node, demand, ctx.now);
            }
            let (tasks, share) = (
                u32::try_from(waiting).unwrap_or(u32::MAX),
                self.bid(terms, ctx),
            );
            ctx.send(
                node,
                SharingMessage::Bid {
                    demand: to_wire(demand),
                    tasks,
                    share,
                }
                .into(),
            );
        } else if !is_used {
            ctx.send(node, JobMessage::Pass);
        }
    }

    /// Maximum number of tasks that may be claimed on an offer.
    fn acceptable_tasks(&mut self, offer: &Offer, ctx: &Ctx<'_>) -> u32 {
        let demand = &offer.demand;
        match offer.limit {
            Some(limit) => {
                let mut standing = self.standing(&demand.terms, ctx);
                let lane = (demand.terms.priority, demand.terms.project.clone());
                let next = self.scheduler.queue.waiting(&lane).next();
                let next = next.and_then(|(key, _)| self.jobs.get(&key.job));
                // The limit may be out of date, and a worker of a pool that exceeds it would have to be preempted.
                if let Some(job) =
                    next.filter(|job| lane.0 == Priority::Batch && is_service(&job.spec))
                {
                    standing.add(&job.spec.amounts(1));
                }
                standing.tasks_within(limit, demand, offer.tasks.clamp(1, ROUND_TASKS))
            }
            None if offer.is_contested => 1,
            None if is_specific(demand) => offer.tasks.max(1),
            None => ROUND_TASKS,
        }
    }

    /// Requests a hold for the next job with this demand. Returns the number of that job's waiting tasks.
    fn accept_hold(
        &mut self,
        node: NodeId,
        lane: &Lane,
        demand: &Demand<'static>,
        ctx: &mut Ctx<'_>,
    ) -> Option<usize> {
        let (key, waiting) = self
            .scheduler
            .queue
            .waiting(lane)
            .find_map(|(key, entry)| {
                let job = self
                    .jobs
                    .get(&key.job)
                    .filter(|job| has_demand(job, demand))?;
                let waiting = entry.count().min(self.allowed(job, ctx) as usize);
                let holds = self.scheduler.holds.of_job(key.job).count();
                (holds < waiting * HOLDS_PER_TASK && self.suits(job, node, None, ctx))
                    .then_some((*key, waiting))
            })?;
        self.request_hold(key.job, node, (1, HoldMode::Wait), ctx.now, ctx);
        Some(waiting)
    }

    /// Binds waiting tasks to the free capacity in a node's `load`. Returns the number of tasks bound.
    pub(in crate::owner) fn pull(
        &mut self,
        node: NodeId,
        load: &NodeLoad,
        ctx: &mut Ctx<'_>,
    ) -> u32 {
        if self.scheduler.queue.is_empty() {
            self.scheduler.queue.clear_turns();
            return 0;
        }
        let mut lanes: Vec<Lane> = self.scheduler.queue.lanes().cloned().collect();
        if lanes.len() > 1 && load.free.cpu > 0 {
            lanes.order_by_cached_key(|(priority, project)| {
                let terms = Terms {
                    priority: *priority,
                    project: project.clone(),
                    ..Terms::default()
                };
                (Reverse(*priority), self.standing(&terms, ctx).share())
            });
        }
        let (mut total, mut first_unmet) = (0, None);
        for lane in lanes {
            let free = self.unclaimed(node, load);
            let supply = Supply {
                node,
                load,
                free,
                max_tasks: ROUND_TASKS,
                checked: None,
            };
            let (bound, unmet) = self.bind_lane(&lane, &supply, ctx);
            (total, first_unmet) = (total + bound, first_unmet.or(unmet));
        }
        if total > 0 {
            self.rejoin(node, first_unmet, ctx);
        }
        total
    }

    /// An offer has used up this owner's entry on a node's waitlist, and more of its tasks wait.
    fn rejoin(&mut self, node: NodeId, unmet: Option<Backlog<QueueKey>>, ctx: &mut Ctx<'_>) {
        if let Some((job, tasks)) =
            unmet.and_then(|unmet| Some((self.jobs.get(&unmet.key.job)?, unmet.tasks)))
        {
            self.join_waitlists([node], &job.demand(), tasks, ctx);
        }
    }

    /// The free resources in a node's `load` that this owner's pending claims leave.
    fn unclaimed(&self, node: NodeId, load: &NodeLoad) -> Resources {
        let claims = self
            .scheduler
            .claims
            .at(node)
            .filter_map(|claim| Some((claim, self.jobs.get(&claim.job)?)));
        let needs = claims.flat_map(|(claim, job)| claim.tasks.iter().map(|_| job.spec.need));
        needs.fold(load.free, |free, need| free.minus(&need))
    }

    /// Binds waiting tasks of one lane. Returns their number, and a job that still waits for the node.
    fn bind_lane(
        &mut self,
        lane: &Lane,
        supply: &Supply<'_>,
        ctx: &mut Ctx<'_>,
    ) -> (u32, Option<Backlog<QueueKey>>) {
        let (node, load) = (supply.node, supply.load);

        let Some(facts) = facts_of(ctx, &node) else {
            return (0, None);
        };
        let dealt = self.deal(lane, supply, ctx);
        let mut bound = 0;
        for (key, tasks) in dealt.shares {
            let Some(job) = self.jobs.get(&key.job) else {
                continue;
            };
            // Earlier jobs in this loop may have used the allowance.
            let (tasks, need) = (tasks.min(self.allowed(job, ctx)), need_of(&job.spec));
            if tasks == 0 {
                continue;
            }
            let cached = ctx
                .knowledge
                .judge(&ctx.config.policy, |fit| fit.fit(&need, &facts, load));
            let decision = &offer_decision(node, cached, tasks, ctx.now);
            bound += tasks;
            self.counters.pulled += u64::from(tasks);
            self.bind(key, node, ClaimSource::Offer { tasks, decision }, ctx);
        }
        (bound, dealt.unmet)
    }

    /// Divides capacity among the waiting jobs of a lane that suit the node, and advances their turns.
    fn deal(&mut self, lane: &Lane, supply: &Supply<'_>, ctx: &Ctx<'_>) -> Deal<QueueKey> {
        let mut stale = Vec::new();
        let waiting = self.scheduler.queue.by_turn(lane).filter_map(|key| {
            let entry = self.scheduler.queue.get(key).filter(|entry| entry.waits());
            let (Some(entry), Some(job)) = (entry, self.jobs.get(&key.job)) else {
                stale.push(*key);
                return None;
            };
            let is_served = match supply.checked {
                Some(demand) if is_specific(demand) || job.is_host_bound() => {
                    has_demand(job, demand)
                }
                _ => !job.is_host_bound(),
            };
            if !is_served {
                return None;
            }
            // The first task decides where new volumes are, and hosts do not check all ports.
            let is_single = job.is_host_bound()
                && (!job.spec.reserved_ports().is_empty()
                    || self.scheduler.binding(job, self.jobs, ctx) == Binding::First);
            let most = self
                .uncovered(key.job, ctx)
                .min(if is_single { 1 } else { u32::MAX });
            Some(Backlog::new(
                *key,
                job.spec.need,
                entry.count().min(most as usize),
            ))
        });
        let dealt = deal(
            supply.free,
            supply.max_tasks.min(ROUND_TASKS),
            waiting,
            |key| {
                self.jobs
                    .get(&key.job)
                    .is_some_and(|job| self.suits(job, supply.node, Some(supply.load), ctx))
            },
        );
        let served = dealt.shares.iter().map(|(key, _)| *key);
        self.scheduler.queue.advance_turns(lane, served, &stale);
        dealt
    }

    /// Whether this owner would place a job's task on a node that has capacity for it. With the node's `load`, the job's
    /// slowdown limit is checked too.
    pub(super) fn suits(
        &self,
        job: &Job,
        node: NodeId,
        load: Option<&NodeLoad>,
        ctx: &Ctx<'_>,
    ) -> bool {
        let need = need_of(&job.spec);
        let Some(facts) = facts_of(ctx, &node) else {
            return false;
        };
        // A suspected node is no candidate, but its offer counts.
        let offered = CachedNode {
            node,
            facts,
            load: load.copied().unwrap_or_default(),
            age: Duration::ZERO,
        };
        if !self.selector(job, Purpose::Hold, ctx).accepts(&offered) {
            return false;
        }
        load.filter(|_| need.max_slowdown.is_finite())
            .is_none_or(|load| {
                let judge = |fit: &dyn Fit| fit.fit(&need, &facts, load).within(&need);
                ctx.knowledge.judge(&ctx.config.policy, judge).is_ok()
            })
    }
}

/// Whether an offer for this demand serves only jobs with the same demand.
fn is_specific(demand: &Demand<'_>) -> bool {
    demand.terms.need_host() || !demand.ports.is_empty()
}

fn has_demand(job: &Job, demand: &Demand<'static>) -> bool {
    job.spec.need == demand.resources
        && job.spec.sharing.resources == demand.terms.items
        && job.demand() == *demand
}

/// The record, for `why`, of binding `tasks` tasks to a node that offered capacity.
pub(super) fn offer_decision(
    node: NodeId,
    cached: FitScore,
    tasks: u32,
    now: Time,
) -> Arc<Decision<NodeId>> {
    let chosen = Candidate {
        node,
        cached,
        age_ms: 0,
        live: None,
        room: Some(tasks),
        verdict: Verdict::Chosen,
    };
    Arc::new(Decision {
        at_us: now.as_micros(),
        batch: tasks,
        candidates: vec![chosen],
    })
}
