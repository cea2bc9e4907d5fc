//! Placement of gangs, whose members start together or not at all.
//!
//! A gang gathers by holding capacity for more members than it has. Hosts serve gangs in the order of their submission, so two
//! cannot block each other. When enough capacity is available, the owner locks one hold for each member. If all hosts agree,
//! they preempt the tasks that have borrowed it, and the owner claims all members in one epoch.

use std::time::Duration;

use starling_placement::FitScore;
use starling_placement::gang::{addresses, distribute, hold_count};
use starling_placement::select::{Purpose, is_free};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::sharing::HoldMode;
use starling_wire::{JobId, NodeId, Time};

use super::claim::ClaimSource;
use super::explain::describe_capacity;
use super::holds::HoldKey;
use super::offers::offer_decision;
use super::{Placer, Scheduler};
use crate::config::PROBE_TIMEOUT;
use crate::context::{Ctx, as_candidate};
use crate::demand::{need_of, terms_of};
use crate::invariant::invariant;
use crate::job::{Job, QueueKey};
use crate::owner::timers::Timer;
use crate::replicas::tasks_per_node;

/// Initial interval at which a gang reconsiders its hosts. It grows to four times this.
const PLAN_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a gang that cannot gather.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time within which all hosts must agree to a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of this owner's gangs that gather at a time.
const MAX_GATHERING: usize = 32;

/// The gangs that hold capacity, each with the time of its lock if it has one.
#[derive(Debug, Default)]
pub(super) struct Gangs {
    gathering: SortedMap<QueueKey, Option<Time>>,
    started: u64,
}

impl Gangs {
    pub(super) fn forget(&mut self, job: JobId) {
        self.gathering.retain(|key, _| key.job != job);
    }
}

impl Scheduler {
    pub(in crate::owner) const fn gangs_started(&self) -> u64 {
        self.gangs.started
    }
}

/// A host in a gang's plan.
struct Host {
    node: NodeId,
    /// The gang's hold there, and its number of tasks.
    hold: Option<(HoldKey, u32)>,
    /// Maximum number of members.
    limit: u32,
    /// Hosts with a lower rank get holds first.
    rank: u8,
}

impl Placer<'_> {
    /// Replaces the round for a gang: chooses the hosts on which it holds capacity.
    pub(super) fn gather(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        let queue = &self.scheduler.queue;
        self.scheduler
            .gangs
            .gathering
            .retain(|key, _| queue.get(key).is_some());
        self.advance_gang(key.job, ctx);
        let (Some(job), Some(entry)) = (self.jobs.get(&key.job), self.scheduler.queue.get(&key))
        else {
            return;
        };
        let (count, each) = (job.len(), describe_capacity(&job.spec));
        let gathering = &self.scheduler.gangs.gathering;
        let obstacle = if !job.durable || entry.count() < count as usize {
            Some((
                "the other members of its gang to stop".to_owned(),
                PLAN_INTERVAL,
            ))
        } else if gathering.get(&key).is_some_and(Option::is_some) {
            None
        } else if gathering.range(..key).count() >= MAX_GATHERING {
            Some(("earlier gangs to start".to_owned(), PLAN_INTERVAL))
        } else {
            let possible = self.plan_holds(key, ctx);
            let text = format!(
                "more nodes for its gang: beside their services they have space for {possible} of {count} members, which each need {each}"
            );
            (possible < count).then_some((text, RETRY_INTERVAL))
        };
        if obstacle.is_some() {
            self.release_holds(key.job, ctx);
        }
        let (text, pause) = obstacle.unwrap_or_else(|| {
            let states = self
                .scheduler
                .holds
                .of_job(key.job)
                .filter_map(|(_, hold)| hold.state);
            let available = states
                .fold(0, |sum: u32, state| sum.saturating_add(state.available))
                .min(count);
            (
                format!("capacity for its whole gang: {available} of {count} members have {each}"),
                PLAN_INTERVAL,
            )
        });
        let blocked = self.scheduler.queue.block(key, pause, ctx.now);
        self.timers.set(blocked.until, Timer::Blocked(key.job));
        self.set_waits(key, text, ctx.now);
    }

    /// The hosts that could take members, in the order in which they get holds.
    fn rank_hosts(&self, job: &Job, ctx: &mut Ctx<'_>) -> Vec<Host> {
        let holds: SortedMap<NodeId, _> = self
            .scheduler
            .holds
            .of_job(job.id)
            .map(|(key, hold)| (hold.node, (key, hold)))
            .collect();
        let (need, mut newly_free) = (need_of(&job.spec), 0);
        let nodes = self.hosts_for(job, usize::MAX, ctx);
        let known = nodes
            .into_iter()
            .filter_map(|node| as_candidate(ctx.gossip)(ctx.gossip.member(&node)?));
        let selection =
            self.selector(job, Purpose::Hold, ctx)
                .select(known, None, &SortedSet::new());
        // Further tiers are used only while the better ones cannot start all members.
        let (mut known, mut available) = (Vec::new(), 0_u32);
        for tier in ctx
            .knowledge
            .judge(&ctx.config.policy, |fit| selection.tiers(job.len(), fit))
        {
            for node in &tier {
                let state = holds.get(&node.node).and_then(|(_, hold)| hold.state);
                let free = || {
                    node.load
                        .free
                        .room_for(&need.resources, tasks_per_node(&job.spec, &node.facts))
                };
                available = available.saturating_add(state.map_or_else(free, |it| it.available));
            }
            known.extend(tier);
            if available >= job.len() {
                break;
            }
        }
        let hosts = known.into_iter().map(|known| {
            let hold = holds.get(&known.node);
            let state = hold.and_then(|(_, hold)| hold.state);
            let is_free = hold.is_none() && is_free(&need, &known);
            newly_free += u32::from(is_free);
            Host {
                node: known.node,
                hold: hold.map(|(key, hold)| (**key, hold.tasks)),
                limit: state
                    .map_or_else(|| tasks_per_node(&job.spec, &known.facts), |it| it.possible)
                    .min(job.len()),
                rank: match state {
                    Some(state) if state.available > 0 => 0,
                    _ if is_free && newly_free <= job.len() => 1,
                    _ if hold.is_some() => 2,
                    _ => 4 - u8::from(is_free),
                },
            }
        });
        let mut hosts: Vec<Host> = hosts.collect();
        hosts.order_by_key(|host| (host.rank, host.hold));
        hosts
    }

    /// Adjusts a gang's holds, if its hosts could take all members. Returns how many they could take.
    fn plan_holds(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) -> u32 {
        let Some(job) = self.jobs.get(&key.job) else {
            return 0;
        };
        let (hosts, count) = (self.rank_hosts(job, ctx), job.len());
        let limits: Vec<u32> = hosts.iter().map(|host| host.limit).collect();
        let plan = distribute(hold_count(count), &limits);
        let possible = plan.iter().sum();
        if possible < count {
            return possible;
        }
        let mode = self.gathering_mode(key, ctx);
        let mut unused: SortedSet<HoldKey> = self
            .scheduler
            .holds
            .of_job(key.job)
            .map(|(key, _)| *key)
            .collect();
        for (host, tasks) in hosts.into_iter().zip(plan) {
            match host.hold {
                // A host that has no space keeps the request, and reports when it has.
                Some((hold, held)) if held == tasks || host.limit == 0 => {
                    self.scheduler.holds.set_mode(&hold, mode.clone())
                }
                Some((hold, _)) => self.change_hold(hold, (tasks, mode.clone()), ctx),
                None if tasks > 0 => self.request_hold(
                    key.job,
                    host.node,
                    (tasks, mode.clone()),
                    key.submitted,
                    ctx,
                ),
                None => {}
            }
            if let Some((hold, _)) = host.hold {
                unused.remove(&hold);
            }
        }
        for hold in unused {
            self.change_hold(hold, (0, HoldMode::Wait), ctx);
        }
        self.scheduler.gangs.gathering.insert(key, None);
        possible
    }

    /// A gang bids the share that its project has once its earlier gangs have started.
    fn gathering_mode(&mut self, key: QueueKey, ctx: &Ctx<'_>) -> HoldMode {
        let terms = self
            .jobs
            .get(&key.job)
            .map(|job| terms_of(&job.spec, false))
            .unwrap_or_default();
        let mut standing = self.standing(&terms, ctx);
        let earlier = self
            .scheduler
            .gangs
            .gathering
            .range(..key)
            .filter_map(|(key, _)| self.jobs.get(&key.job));
        for job in earlier.filter(|job| job.spec.project == terms.project) {
            standing.add(&job.spec.amounts(job.len()));
        }
        HoldMode::Gather(standing.share())
    }

    /// Locks, clears or claims a gang's holds, as far as their states allow.
    pub(super) fn advance_gang(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some((key, count)) = self.jobs.get(&id).map(|job| (job.queue_key(), job.len())) else {
            return;
        };
        let Some(lock) = self.scheduler.gangs.gathering.get(&key).copied() else {
            return;
        };
        if self.claimable(id, ctx) < count {
            return self.release_holds(id, ctx);
        }
        let Some(since) = lock else {
            return self.lock(key, count, ctx);
        };
        let members = self
            .scheduler
            .holds
            .of_job(id)
            .filter(|(_, hold)| !matches!(hold.mode, HoldMode::Gather(_)));
        let is_cleared = members
            .clone()
            .all(|(_, hold)| matches!(hold.mode, HoldMode::Clear(_)));
        let is_confirmed = members.clone().all(|(_, hold)| hold.confirmed().is_some());
        let is_ready = members
            .clone()
            .all(|(_, hold)| hold.confirmed().is_some_and(|it| it.ready >= hold.tasks));
        let is_refused = members
            .clone()
            .any(|(_, hold)| hold.confirmed().is_some_and(|it| !it.is_locked));
        let members: Vec<(HoldKey, NodeId, u32)> = members
            .map(|(key, hold)| (*key, hold.node, hold.tasks))
            .collect();
        let is_whole = members.iter().map(|(.., tasks)| tasks).sum::<u32>() == count;
        let mode = if is_refused || !is_whole || (!is_cleared && since + LOCK_TIMEOUT <= ctx.now) {
            self.scheduler.gangs.gathering.insert(key, None);
            self.gathering_mode(key, ctx)
        } else if is_cleared && is_ready {
            return self.claim_gang(key, &members, ctx);
        } else if !is_cleared && is_confirmed {
            HoldMode::Clear(member_addresses(&members, ctx))
        } else {
            return;
        };
        for (hold, _, tasks) in members {
            self.change_hold(hold, (tasks, mode.clone()), ctx);
        }
    }

    /// Locks a hold for each member if enough are available. Capacity that needs no preemption is preferred.
    fn lock(&mut self, key: QueueKey, count: u32, ctx: &mut Ctx<'_>) {
        let holds = self.scheduler.holds.of_job(key.job);
        // The first answers would otherwise get all members.
        let is_awaited = holds.clone().any(|(_, hold)| {
            let timeout = PROBE_TIMEOUT + ctx.gossip.longest_round_trip();
            hold.state.is_none() && hold.is_younger(timeout, ctx.now)
        });
        let holds = holds.filter_map(|(key, hold)| Some((*key, hold.confirmed()?, hold.tasks)));
        if is_awaited
            || holds
                .clone()
                .map(|(_, state, tasks)| state.available.min(tasks))
                .sum::<u32>()
                < count
        {
            return;
        }
        let holds: Vec<_> = holds
            .map(|(key, state, tasks)| (key, state.available.min(tasks), state.ready))
            .collect();
        let free = distribute(
            count,
            &holds
                .iter()
                .map(|(_, available, ready)| *available.min(ready))
                .collect::<Vec<_>>(),
        );
        let others: Vec<u32> = holds
            .iter()
            .zip(&free)
            .map(|((_, available, _), free)| available - free)
            .collect();
        let borrowed = distribute(count - free.iter().sum::<u32>(), &others);
        for (((hold, ..), free), borrowed) in holds.into_iter().zip(free).zip(borrowed) {
            if free + borrowed > 0 {
                self.change_hold(hold, (free + borrowed, HoldMode::Lock), ctx);
            }
        }
        self.scheduler.gangs.gathering.insert(key, Some(ctx.now));
    }

    fn claim_gang(&mut self, key: QueueKey, members: &[(HoldKey, NodeId, u32)], ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&key.job) else {
            return;
        };
        let last = job
            .tasks
            .iter()
            .map(|task| task.epoch.max(task.highest_epoch()).max(task.ended_epoch()))
            .max();
        let epoch = job.next_epoch(last.unwrap_or(0));
        for (hold, ..) in members {
            let is_locked = self
                .take_hold(hold)
                .and_then(|hold| hold.confirmed())
                .is_some_and(|it| it.is_locked);
            invariant!(
                is_locked,
                "a member of {} is claimed without a lock",
                key.job
            );
        }
        self.release_holds(key.job, ctx);
        self.scheduler.gangs.started += 1;
        for (_, node, tasks) in members {
            let decision = &offer_decision(*node, FitScore::default(), *tasks, ctx.now);
            self.bind(
                key,
                *node,
                ClaimSource::Gang {
                    tasks: *tasks,
                    decision,
                    epoch,
                },
                ctx,
            );
        }
    }
}

/// The address of each member's node, in index order. A node without an IP address has its name instead.
fn member_addresses(members: &[(HoldKey, NodeId, u32)], ctx: &Ctx<'_>) -> Vec<String> {
    let nodes: Vec<_> = members
        .iter()
        .map(|(_, node, _)| ctx.gossip.member(node).and_then(|it| it.fixed))
        .collect();
    let candidates = nodes.iter().map(|fixed| {
        let all = fixed.iter().flat_map(|fixed| &fixed.addrs);
        let ips = all.filter_map(|addr| {
            addr.strip_prefix("/ip4/")
                .or_else(|| addr.strip_prefix("/ip6/"))
        });
        ips.filter_map(|rest| rest.split('/').next())
            .collect::<SortedSet<_>>()
            .into_iter()
            .collect()
    });
    let chosen = addresses(&candidates.collect::<Vec<_>>());
    let each =
        chosen
            .into_iter()
            .zip(&nodes)
            .zip(members)
            .flat_map(|((address, fixed), (.., tasks))| {
                let address = address
                    .or_else(|| fixed.map(|fixed| fixed.name.as_str()))
                    .unwrap_or_default();
                std::iter::repeat_n(address.to_owned(), *tasks as usize)
            });
    each.collect()
}
