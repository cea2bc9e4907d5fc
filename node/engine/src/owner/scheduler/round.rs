//! Placement rounds: rank the cached view, probe the best candidates, distribute the tasks by the replies, and claim.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use starling_placement::Miss;
use starling_placement::plan::CachedNode;
use starling_placement::sample::size;
use starling_placement::select::{Exclusion, Purpose, is_free};
use starling_placement::{
    Answer, Decision, Need, NodeLoad, Plan, Priority, Rule, best, plan, share,
};
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::candidates::{facts_of, sample_view};
use super::claim::ClaimSource;
use super::explain::{self, describe_capacity, explain};
use super::selector::Selector;
use super::volumes::Binding;
use super::{Placer, Scheduler};
use crate::context::{Ctx, as_candidate};
use crate::demand::{need_of, send_probe};
use crate::invariant::{invariant, violated};
use crate::job::{Job, QueueKey, SearchLog, bounded_reason};
use crate::owner::Owner;
use crate::owner::jobs::Jobs;
use crate::owner::leases::grants::could_start;
use crate::owner::timers::Timer;
use crate::owner::zones::Spread;
use crate::owner::zones::is_spread;
use crate::scout;

/// Maximum number of tasks that one round places.
pub(super) const ROUND_TASKS: u32 = 256;
/// Maximum number of concurrent rounds. Further jobs wait for their turn.
const MAX_ROUNDS: usize = 64;
/// Maximum number of candidates probed for one task if nodes differ in fit.
const MAX_ASKED: usize = 8;
/// Maximum number of probes for a batch of tasks, as a multiple of the initial number.
const MAX_PROBE_FACTOR: usize = 4;
/// Maximum number of probes for a job about which only hosts can decide.
const MAX_HOST_PROBES: usize = 64;
/// The next candidate is also probed if its cached score beats the best reply by this margin. A score of 1 is a task's
/// best speed.
const MARGIN: f64 = 0.1;
/// Probing continues while it has taken less than one part in this of the mean task duration.
const PROBE_TIME_DIVISOR: u32 = 20;
/// Number of waitlists to join for each unplaced task.
const WAITLISTS: usize = 4;
/// Maximum number of waitlists to join for one job.
const MAX_WAITLISTS: usize = 256;
/// Minimum delay before the next round of a job that found no capacity.
const MIN_BLOCK_DELAY: Duration = Duration::from_millis(100);
/// Maximum initial delay. Failed rounds double it twice. Nodes with freed capacity send offers meanwhile.
const MAX_BLOCK_DELAY: Duration = Duration::from_secs(4);

/// A node's reply to a probe: its load, the number of tasks that it would accept, and a conflicting port or 0.
type ProbeReply = (NodeLoad, u32, u16);

/// A round of probes for some tasks of one job.
pub(super) struct Round {
    pub(super) job: JobId,
    pub(super) plan: Plan<NodeId>,
    pub(super) asked: Vec<NodeId>,
    /// Whether the candidates were probed. Otherwise their cached state is used as the reply.
    is_asked: bool,
    deadline: Time,
    answers: BTreeMap<NodeId, ProbeReply>,
    /// The reasons that hosts gave for accepting no task.
    reasons: BTreeMap<NodeId, String>,
    pub(super) excluded: Vec<(NodeId, Exclusion)>,
    /// Whether nodes at other sites were passed over.
    is_local: bool,
    /// The time until which the job avoids slow candidates, if the round omitted any.
    delayed_until: Option<Time>,
    begun: Time,
    /// Maximum number of tasks to place.
    most: u32,
}

impl Round {
    /// Whether a task that this node placed holds a port that these need. Its end wakes the job.
    fn has_port_conflict(&self) -> bool {
        self.excluded
            .iter()
            .any(|(_, why)| matches!(why, Exclusion::Unfit(Miss::Port(_))))
    }

    /// The conflicting port that a node reported, or 0.
    pub(super) fn taken(&self, node: &NodeId) -> u16 {
        self.answers.get(node).map_or(0, |(_, _, taken)| *taken)
    }

    pub(super) fn reason(&self, node: &NodeId) -> Option<&str> {
        self.reasons.get(node).map(String::as_str)
    }
}

impl Scheduler {
    /// A port of a job that a task which this owner placed on `node` has reserved.
    pub(in crate::owner) fn port_taken(
        &self,
        job: &Job,
        node: &NodeId,
        jobs: &Jobs,
    ) -> Option<u16> {
        let (reserved, required) = (job.spec.reserved_ports(), job.spec.required_ports());
        if reserved.is_empty() {
            return None;
        }
        self.placements.at(node).find_map(|task| {
            let held = jobs.get(&task.job)?.spec.reserved_ports();
            let is_predecessor = job.spec.replaces == Some(task.job);
            let mut wanted = if is_predecessor {
                required.iter()
            } else {
                reserved.iter()
            };
            let taken = wanted.find(|port| held.iter().any(|held| held.bars(port)));
            taken.map(|port| port.host)
        })
    }
}

impl Placer<'_> {
    /// Plans the placement of a job's ready tasks. Candidates in `places` have a current load and need no probe.
    /// Without them, the best nodes in the view are probed.
    pub(super) fn plan_round(
        &mut self,
        request: u64,
        key: QueueKey,
        places: Option<&BTreeSet<NodeId>>,
        ctx: &mut Ctx<'_>,
    ) {
        let (Some(job), Some(entry)) = (self.jobs.get(&key.job), self.scheduler.queue.get(&key))
        else {
            return violated!("cannot plan a round for {}: unknown job", key.job);
        };
        let ready = u32::try_from(entry.count()).unwrap_or(u32::MAX);
        if ready == 0 {
            // They were stopped, or found running, meanwhile.
            self.scheduler.queue.end_round(&key, request);
            return;
        }
        let mut selector = self.selector(job, Purpose::Place, ctx);
        let need = planned_need(&job.spec);
        selector.need = need;
        let most = if selector.is_single() {
            1
        } else {
            ready.min(ROUND_TASKS)
        };
        let (view, is_current) = self.view_for(job, &selector, most, places, ctx);
        let delay = selector.delays.as_ref().and_then(|delays| {
            let free = view.iter().filter(|node| is_free(&need, node));
            free.filter_map(|node| delays.remaining(node.facts.platform))
                .min()
        });
        let spread = Spread::of(job, std::iter::empty(), ctx.gossip);
        let mut selection = selector.select(view, spread, entry.asked());
        let tier = ctx
            .knowledge
            .judge(&ctx.config.policy, |fit| selection.next_tier(most, fit));
        let (view, excluded) = (tier.nodes, selection.excluded);
        let most = if tier.is_single { 1 } else { most };
        let delay = delay.filter(|_| excluded.iter().any(|(_, why)| *why == Exclusion::Slow));
        let plan = if is_current {
            scout::best_of(&need, most, &view, ctx)
        } else {
            self.plan_by_view(&need, most, job.needs_host(), &view, ctx)
        };
        let asked = plan.candidates.iter().take(plan.probes);
        let mut round = Round {
            job: key.job,
            asked: asked.map(|candidate| candidate.node).collect(),
            plan,
            is_asked: ctx.config.policy.live && !is_current,
            deadline: ctx.reply_deadline(ctx.config.probe_timeout),
            answers: BTreeMap::new(),
            reasons: BTreeMap::new(),
            excluded,
            is_local: tier.is_local,
            delayed_until: delay.map(|delay| ctx.now + delay),
            begun: ctx.now,
            most,
        };
        self.ask(request, &mut round, &view, ctx);
        self.scheduler.rounds.insert(request, round);
        self.advance_round(request, ctx);
    }

    /// Probes the first candidates of a round, or uses their cached state as the reply.
    fn ask(
        &mut self,
        request: u64,
        round: &mut Round,
        view: &[CachedNode<'_, NodeId>],
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get(&round.job) else {
            return;
        };
        if round.is_asked {
            let demand = job.demand();
            self.counters.probes += round.asked.len() as u64;
            for node in &round.asked {
                send_probe(*node, request, &demand, ctx);
            }
            self.timers.set(round.deadline, Timer::Round(request));
        } else {
            let asked = view
                .iter()
                .filter(|known| round.asked.contains(&known.node));
            round.answers.extend(asked.map(|known| {
                let room = known.load.free.room_for(&job.spec.need, round.most);
                (known.node, (known.load, room, 0))
            }));
        }
    }

    /// The candidates of a round, and whether they are the `places` of scouts, whose load is current.
    fn view_for<'a>(
        &self,
        job: &Job,
        selector: &Selector<'_>,
        most: u32,
        places: Option<&BTreeSet<NodeId>>,
        ctx: &mut Ctx<'a>,
    ) -> (Vec<CachedNode<'a, NodeId>>, bool) {
        match (
            &selector.binding,
            places.map(|places| self.cached_nodes(places, ctx)),
        ) {
            (Binding::To(home, _), _) => {
                // `why` lists some of the others.
                let nodes = ctx
                    .gossip
                    .live()
                    .take(explain::MAX_RULED_OUT)
                    .chain([*home]);
                (self.cached_nodes(&nodes.collect(), ctx), false)
            }
            (Binding::None, Some(view)) if selector.is_content_with(&view, most) => (view, true),
            _ => {
                let sampled = if job.spec.sharing.has_affinity() {
                    ROUND_TASKS
                } else {
                    most
                };
                (
                    sample_view(&selector.need, sampled, &self.scheduler.distrusted, ctx),
                    false,
                )
            }
        }
    }

    /// Plans over the gossip view, which may be stale. If only hosts know whether a task fits, many are candidates.
    fn plan_by_view(
        &self,
        need: &Need<'_>,
        most: u32,
        needs_host: bool,
        view: &[CachedNode<'_, NodeId>],
        ctx: &mut Ctx<'_>,
    ) -> Plan<NodeId> {
        let ages: Duration = view.iter().map(|known| known.age).sum();
        let age = ages / u32::try_from(view.len()).unwrap_or(u32::MAX).max(1);
        let policy = ctx.config.policy;
        ctx.knowledge.judge(&policy, |fit| {
            let (spreads, free) = (fit.spreads(need), free(need, view));
            let rule = Rule {
                policy,
                fit,
                sample: if needs_host {
                    MAX_HOST_PROBES
                } else {
                    size(age, self.scheduler.mean_service, spreads, free)
                },
            };
            plan(need, most, view, &rule, ctx.rng)
        })
    }

    /// The cached state of these candidates, including this owner's pending claims.
    pub(super) fn cached_nodes<'a>(
        &self,
        places: &BTreeSet<NodeId>,
        ctx: &Ctx<'a>,
    ) -> Vec<CachedNode<'a, NodeId>> {
        let gossip = ctx.gossip;
        let members = places.iter().filter_map(|node| gossip.member(node));
        let members = members.filter_map(as_candidate(gossip));
        let mut view: Vec<_> = members.collect();
        for claim in self.scheduler.claims.iter() {
            let place = view.iter_mut().find(|known| known.node == claim.node);
            if let (Some(place), Some(job)) = (place, self.jobs.get(&claim.job)) {
                let need = need_of(&job.spec);
                for _ in &claim.tasks {
                    place.load.add(&need);
                }
            }
        }
        view
    }

    /// A probe was answered.
    pub(in crate::owner) fn on_room(
        &mut self,
        from: NodeId,
        request: u64,
        reply: ProbeReply,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(round) = self.scheduler.rounds.get_mut(&request) else {
            return;
        };
        if round.asked.contains(&from) {
            round.answers.insert(from, reply);
            self.advance_round(request, ctx);
        }
    }

    /// A probe was answered with a reason why no task fits.
    pub(in crate::owner) fn on_unfit(
        &mut self,
        from: NodeId,
        request: u64,
        (load, reason): (NodeLoad, String),
        ctx: &mut Ctx<'_>,
    ) {
        if let Some(round) = self
            .scheduler
            .rounds
            .get_mut(&request)
            .filter(|round| round.asked.contains(&from))
        {
            round.reasons.insert(from, bounded_reason(reason));
        }
        self.on_room(from, request, (load, 0, 0), ctx);
    }

    pub(in crate::owner) fn advance_round(&mut self, request: u64, ctx: &mut Ctx<'_>) {
        let over =
            |round: &Round| round.answers.len() == round.asked.len() || round.deadline <= ctx.now;
        if self.scheduler.rounds.get(&request).is_some_and(over) && !self.ask_more(request, ctx) {
            self.decide(request, ctx);
        }
    }

    /// Distributes the tasks of a round among the nodes that replied, and sends the claims.
    fn decide(&mut self, request: u64, ctx: &mut Ctx<'_>) {
        let Entry::Occupied(round) = self.scheduler.rounds.entry(request) else {
            return violated!("cannot decide a round that has ended");
        };
        let Some(job) = self.jobs.get(&round.get().job) else {
            return violated!(
                "cannot decide a round for {}: unknown job",
                round.remove().job
            );
        };
        if !job.durable {
            // No task starts while a crash could still lose the job. `on_durable` resumes the round.
            return;
        }
        let round = round.remove();
        let key = job.queue_key();
        let Some(count) = self.scheduler.queue.end_round(&key, request) else {
            return violated!("{} has two rounds, or no task to place", job.id);
        };
        if count == 0 {
            // They were stopped, or found running, meanwhile.
            return;
        }
        let ready = u32::try_from(count).unwrap_or(u32::MAX);
        // A single-task round stays one. A larger round also places the tasks that were queued meanwhile.
        let most = if round.most == 1 { 1 } else { ROUND_TASKS };
        let ready = ready.min(most).min(self.uncovered(job.id, ctx));
        let spec = Arc::clone(&job.spec);
        let need = need_of(&spec);
        let answers: Vec<_> = answers(&round, ctx).collect();
        self.counters.rounds += 1;
        let now = ctx.now;
        let policy = &ctx.config.policy;
        let (given, placed, decision, slows) = ctx.knowledge.judge(policy, |fit| {
            let given = share(&need, ready, &answers, fit);
            let placed: u32 = given.iter().sum();
            let (decision, slows) = explain(&round, &need, &answers, &given, fit, placed, now);
            (given, placed, Arc::new(decision), slows)
        });
        let wins: Vec<_> = answers
            .iter()
            .zip(&given)
            .filter(|(_, given)| **given > 0)
            .map(|(answer, given)| (answer.node, *given, answer.load))
            .collect();
        for (node, tasks, load) in wins {
            // A rescheduled task counts with its earlier size if that was greater, which leaves less for the others.
            let tasks = tasks.min(self.claimable(key.job, ctx));
            if tasks == 0 {
                break;
            }
            let decision = &decision;
            self.bind(
                key,
                node,
                ClaimSource::Round {
                    tasks,
                    decision,
                    load,
                },
                ctx,
            );
        }
        if placed < ready {
            // Other sampled candidates may have the capacity that these lacked.
            let has_more = placed > 0 && round.plan.candidates.len() > round.asked.len();
            let progress = has_more || self.tries_next_tier(&key, &round);
            if !(progress && self.scheduler.queue.add_asked(&key, &round.asked)) {
                self.block(key, &round, decision, slows, ctx);
            }
        }
    }

    /// Whether a round that left tasks is followed by one in the next tier: at other sites, or in domains with more
    /// replicas. The load of a node does not show whether its host will accept a task.
    fn tries_next_tier(&self, key: &QueueKey, round: &Round) -> bool {
        let job = self
            .jobs
            .get(&key.job)
            .filter(|job| round.is_local || (job.may_conflict() && is_spread(job)));
        // The only hosts that affinity allows may be in the last tier.
        let asks_all = job.is_some_and(|job| job.spec.sharing.has_affinity());
        let entry = self.scheduler.queue.get(key).filter(|entry| {
            let may_ask = entry.asked().len() < MAX_HOST_PROBES || (asks_all && entry.searches());
            job.is_some() && (!entry.waits() || may_ask)
        });
        entry.is_some_and(|entry| round.asked.iter().any(|node| !entry.asked().contains(node)))
    }

    /// Probes further candidates if nodes differ in fit, and either the probed ones had no capacity or, for a single
    /// task, every reply is worse than the next cached score. Returns whether any probe was sent.
    fn ask_more(&mut self, request: u64, ctx: &mut Ctx<'_>) -> bool {
        let Some(round) = self.scheduler.rounds.get_mut(&request) else {
            violated!("cannot extend a round that has ended");
            return false;
        };
        let Some(job) = self.jobs.get(&round.job) else {
            violated!("cannot extend a round for {}: unknown job", round.job);
            return false;
        };
        let waited = ctx.now.since(round.begun);
        let left = round.plan.candidates.get(round.asked.len()..);
        let Some(next) = left.unwrap_or_default().first() else {
            return false;
        };
        let entry = self.scheduler.queue.get(&job.queue_key());
        let searches = job.needs_host() && entry.is_some_and(|entry| entry.searches());
        let most = if searches { MAX_HOST_PROBES } else { MAX_ASKED };
        if !round.is_asked || round.asked.len() >= most.max(round.plan.probes * MAX_PROBE_FACTOR) {
            return false;
        }
        let need = need_of(&job.spec);
        let answers: Vec<_> = answers(round, ctx).collect();
        let more = ctx.knowledge.judge(&ctx.config.policy, |fit| {
            if searches && answers.iter().all(|answer| answer.room == 0) {
                return round.asked.len() * (MAX_PROBE_FACTOR - 1);
            }
            if !fit.spreads(&need) {
                return 0;
            }
            let lone = round.most == 1 && waited * PROBE_TIME_DIVISOR < self.scheduler.mean_service;
            match best(&need, &answers, fit) {
                None => round.plan.probes,
                Some(best) if lone && best + MARGIN < next.score.total() => 1,
                Some(_) => 0,
            }
        });
        let left = round.plan.candidates.iter().skip(round.asked.len());
        let more: Vec<NodeId> = left.take(more).map(|next| next.node).collect();
        if more.is_empty() {
            return false;
        }
        let demand = job.demand();
        round.deadline = ctx.reply_deadline(ctx.config.probe_timeout);
        self.timers.set(round.deadline, Timer::Round(request));
        self.counters.probes += more.len() as u64;
        for node in more {
            round.asked.push(node);
            send_probe(node, request, &demand, ctx);
        }
        true
    }

    /// Blocks a job with unplaced tasks, and joins the waitlists of the nodes that could run them.
    fn block(
        &mut self,
        key: QueueKey,
        round: &Round,
        decision: Arc<Decision<NodeId>>,
        slows_others: bool,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get(&key.job) else {
            return violated!("cannot block {}: unknown job", key.job);
        };
        let (demand, needs_host) = (job.demand(), job.needs_host());
        let text = if round.plan.candidates.is_empty() && job.batch.avoids_any(ctx.now) {
            "a node that its framework has not declined".to_owned()
        } else if round.plan.candidates.is_empty() && !round.has_port_conflict() {
            explain::describe_node(&job.spec).to_owned()
        } else if round.delayed_until.is_some() {
            explain::FASTER_NODE.to_owned()
        } else if slows_others {
            explain::UNCONTENDED_NODE.to_owned()
        } else {
            describe_capacity(&job.spec)
        };
        let text = self.describe_binding(&job.spec, text, ctx)
            + &self.describe_holds(key.job, ctx)
            + &explain::describe_missing_routes(&job.spec, ctx);
        if let Some(job) = self.jobs.get_mut(&key.job) {
            job.waits = Some((decision, text));
        }
        let pause = (self.scheduler.mean_service * 2).clamp(MIN_BLOCK_DELAY, MAX_BLOCK_DELAY);
        let blocked = self.scheduler.queue.block(key, pause, ctx.now);
        let until = round
            .delayed_until
            .map_or(blocked.until, |it| it.min(blocked.until));
        self.scheduler.queue.block_until(&key, until);
        self.timers.set(until, Timer::Blocked(key.job));
        self.scheduler
            .queue
            .join_turns((demand.terms.priority, demand.terms.project.clone()), key);
        let least = if needs_host {
            round.asked.len() + blocked.asked.len()
        } else {
            0
        };
        let most = (blocked.count * WAITLISTS).max(least).min(MAX_WAITLISTS);
        let candidates = round.plan.candidates.iter().map(|ranked| ranked.node);

        self.join_waitlists(
            candidates.chain(blocked.asked).take(most),
            &demand,
            blocked.count,
            ctx,
        );
        // A job that could start on a slower node preempts nothing.
        if round.delayed_until.is_none() {
            self.seek_victims(key.job, ctx);
        }
    }
}

/// The need by which candidates are chosen. A best-effort task may fit on a node that has no unreserved CPU.
fn planned_need(spec: &JobSpec) -> Need<'_> {
    let mut need = need_of(spec);
    if spec.priority() == Priority::BestEffort {
        need.resources.cpu = 0;
    }
    need
}

/// The replies so far, in the order of the probes.
fn answers<'a>(
    round: &'a Round,
    ctx: &'a Ctx<'_>,
) -> impl Iterator<Item = Answer<'a, NodeId>> + 'a {
    round.asked.iter().filter_map(|node| {
        let (load, room, _) = round.answers.get(node)?;
        Some(Answer {
            node: *node,
            facts: facts_of(ctx, node)?,
            load: *load,
            room: *room,
        })
    })
}

/// The fraction of the eligible nodes that have free capacity for a task.
#[allow(clippy::cast_precision_loss)]
fn free(need: &Need<'_>, view: &[CachedNode<'_, NodeId>]) -> f64 {
    view.iter().filter(|node| is_free(need, node)).count() as f64 / view.len().max(1) as f64
}

impl Owner {
    /// Whether the round of a probe has ended. Offers have the request 0.
    pub(crate) fn is_late_reply(&self, request: u64) -> bool {
        request != 0 && !self.scheduler.rounds.contains_key(&request)
    }

    /// Starts a round for each job that has ready tasks and no round in progress.
    pub(crate) fn place_all(&mut self, ctx: &mut Ctx<'_>) {
        self.admit_backlogs(ctx);
        self.placer().leave_waitlists(ctx);
        let most = MAX_ROUNDS.saturating_sub(self.scheduler.rounds.len());
        for key in self.scheduler.queue.due(most) {
            self.start_round(key, ctx);
        }
    }

    /// Begins to place the tasks of a job that are ready.
    fn start_round(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        if self.awaits_others(key.job, ctx) {
            return self.block_on_others(key, ctx);
        }
        let request = self.scheduler.request();
        let Some(job) = self.jobs.get(&key.job) else {
            self.scheduler.queue.forget(&key);
            return violated!("cannot start a round for {}: unknown job", key.job);
        };
        invariant!(
            job.actor == ctx.me,
            "cannot start a round for {}: not the acting owner",
            key.job
        );
        if !could_start(job, ctx) {
            return self.block_on_owners(key, ctx);
        }
        let Some(entry) = self.scheduler.queue.get(&key) else {
            return violated!("cannot start a round for {}: no task is queued", key.job);
        };
        invariant!(entry.round().is_none(), "{} has two rounds", key.job);
        let tasks = u32::try_from(entry.count()).unwrap_or(u32::MAX);
        let (spec, asks_hosts) = (Arc::clone(&job.spec), job.asks_hosts);
        if !self.placer().is_within_quota(key.job, ctx) {
            return self.placer().block_on_quota(key, ctx);
        }
        if spec.sharing.gang {
            return self.placer().gather(key, ctx);
        }
        if self.placer().uncovered(key.job, ctx) == 0 {
            return self.placer().await_victims(key, ctx);
        }
        self.scheduler.queue.begin_round(&key, request);
        self.placer().log_search(key.job, SearchLog::on_search);
        if asks_hosts
            || !self
                .placer()
                .search(request, key, &spec, tasks.min(ROUND_TASKS), ctx)
        {
            self.placer().plan_round(request, key, None, ctx);
        }
    }
}
