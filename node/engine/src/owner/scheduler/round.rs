//! Placement rounds: rank the cached view, probe the best candidates, distribute the tasks by the replies, and claim.

mod decision;
mod probes;

use std::sync::Arc;
use std::time::Duration;

use starling_placement::plan::CachedNode;
use starling_placement::sample::size;
use starling_placement::select::{Exclusion, Purpose, is_free};
use starling_placement::{Answer, Miss, Need, NodeLoad, Plan, Priority, Rule, plan};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::candidates::{facts_of, sample_view};
use super::explain;
use super::selector::Selector;
use super::volumes::Binding;
use super::{Placer, Scheduler};
use crate::config::PROBE_TIMEOUT;
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::invariant::{invariant, violated};
use crate::job::{Job, QueueKey, SearchLog};
use crate::owner::Owner;
use crate::owner::jobs::Jobs;
use crate::owner::leases::grants::could_start;
use crate::owner::sets::sibling_hosts;
use crate::owner::zones::Spread;
use crate::scout;
use crate::trust::has_excluded_nodes;

/// Maximum number of tasks that one round places.
pub(super) const ROUND_TASKS: u32 = 256;
/// Maximum number of concurrent rounds. Further jobs wait for their turn.
const MAX_ROUNDS: usize = 64;
/// Maximum number of probes for a job about which only hosts can decide.
const MAX_HOST_PROBES: usize = 64;
/// Delay of a round while another member of the job's set has one.
const SIBLING_DELAY: Duration = Duration::from_millis(20);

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
    answers: SortedMap<NodeId, ProbeReply>,
    /// The reasons that hosts gave for accepting no task.
    reasons: SortedMap<NodeId, String>,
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

    /// Whether a port is taken on each node that was considered.
    fn lacks_only_ports(&self) -> bool {
        let candidates = &self.plan.candidates;
        let has_conflict = self.has_port_conflict() || !candidates.is_empty();
        has_conflict
            && self.plan.ruled_out.is_empty()
            && candidates
                .iter()
                .all(|ranked| self.taken(&ranked.node) != 0)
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
        places: Option<&SortedSet<NodeId>>,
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
            deadline: ctx.reply_deadline(PROBE_TIMEOUT),
            answers: SortedMap::new(),
            reasons: SortedMap::new(),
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

    /// The candidates of a round, and whether they are the `places` of scouts, whose load is current.
    fn view_for<'a>(
        &self,
        job: &Job,
        selector: &Selector<'_>,
        most: u32,
        places: Option<&SortedSet<NodeId>>,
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
        places: &SortedSet<NodeId>,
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
        if self.places_sibling(key.job) {
            return self
                .scheduler
                .postpone(&key, ctx.now + SIBLING_DELAY, &mut self.timers);
        }
        let siblings = self
            .jobs
            .get(&key.job)
            .map(|job| sibling_hosts(&job.spec, &self.jobs, self.declarations(), ctx.me));
        if let Some((siblings, job)) = siblings.zip(self.jobs.get_mut(&key.job)) {
            job.siblings = siblings;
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
        if !could_start(job, ctx) || self.unreachable_holder(job, ctx).is_some() {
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
            || has_excluded_nodes(&spec, ctx.gossip)
            || !self
                .placer()
                .search(request, key, &spec, tasks.min(ROUND_TASKS), ctx)
        {
            self.placer().plan_round(request, key, None, ctx);
        }
    }
}
