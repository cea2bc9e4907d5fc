//! The search for candidates. One scout in each of two groups is asked for its best nodes: the two choices of
//! Mitzenmacher (2001), between groups instead of nodes. Two groups are a small part of a large cluster, so a third is
//! queried there if neither has a good candidate.

use std::sync::Arc;

use rand::RngExt;
use starling_placement::Need;
use starling_placement::plan::CachedNode;
use starling_placement::select::{Purpose, is_free};
use starling_sorted::SortedSet;
use starling_wire::jobs::CandidateNode;
use starling_wire::{JobId, JobSpec, NodeId};

use super::{Placer, Scheduler};
use crate::config::PROBE_TIMEOUT;
use crate::context::{Ctx, as_candidate};
use crate::demand::{demand_of, find_message, need_of};
use crate::groups::{Scouts, view_is_partial};
use crate::job::{Job, QueueKey, SearchLog};
use crate::owner::timers::Timer;
use crate::owner::zones;
use crate::scout::{self, MAX_OFFERED};

/// Number of groups queried for a task.
const GROUPS: usize = 2;
/// Maximum number of groups queried if no good candidate is found.
const MAX_GROUPS: usize = 3;
/// A candidate is good if the task and its neighbours are predicted to lose at most this fraction of a task's best
/// speed.
const MAX_LOSS: f64 = 0.1;
/// One more group is queried per this number of tasks.
const TASKS_A_GROUP: u32 = 16;
/// Maximum number of random draws per queried group, to find distinct ones.
const DRAWS: usize = 2;

/// A search in progress.
pub(super) struct Search {
    key: QueueKey,
    tasks: u32,
    /// All scouts that were asked.
    asked: Vec<NodeId>,
    /// Those that have not answered.
    silent: Vec<NodeId>,
    places: SortedSet<NodeId>,
}

impl Search {
    pub(super) const fn job(&self) -> JobId {
        self.key.job
    }
}

impl Scheduler {
    /// Whether a query to this scout is unanswered.
    pub(in crate::owner) fn has_asked(&self, request: u64, scout: &NodeId) -> bool {
        let search = self.searches.get(&request);
        search.is_some_and(|search| search.silent.contains(scout))
            || self.preemptions.has_asked(request, scout)
    }
}

impl Placer<'_> {
    /// Whether scouts know enough to find nodes for a job.
    pub(super) fn uses_scouts(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let policy = &ctx.config.policy;
        // Replicas are spread over the zones of all nodes.
        let sees_all =
            zones::is_spread(job) && (job.spec.sharing.spread.is_some() || zones::has_several(ctx));

        // A scout may suggest only nodes that were declined, or that run other members of the job's set.
        let sees_all = sees_all || job.spec.sharing.set.is_some() || job.batch.avoids_any(ctx.now);
        policy.live && policy.scouts && !job.is_host_bound() && !sees_all
    }

    /// Starts a search for `tasks` tasks of a job. It completes immediately if this node is the scout. Returns false if
    /// scouts cannot be used.
    pub(super) fn search(
        &mut self,
        request: u64,
        key: QueueKey,
        spec: &JobSpec,
        tasks: u32,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        if !self
            .jobs
            .get(&key.job)
            .is_some_and(|job| self.uses_scouts(job, ctx))
        {
            return false;
        }
        let wanted = GROUPS + (tasks / TASKS_A_GROUP) as usize;
        let scouts = draw_scouts(&need_of(spec), wanted, &[], ctx);
        if scouts.is_empty() {
            return false;
        }
        let search = Search {
            key,
            tasks,
            asked: Vec::new(),
            silent: Vec::new(),
            places: SortedSet::new(),
        };
        self.ask_scouts(request, search, spec, &scouts, ctx);
        if self.scheduler.searches.contains_key(&request) {
            let deadline = ctx.reply_deadline(PROBE_TIMEOUT);
            self.timers.set(deadline, Timer::Search(request));
        }
        true
    }

    /// Continues a search with these scouts. It ends here if no reply is pending.
    fn ask_scouts(
        &mut self,
        request: u64,
        mut search: Search,
        spec: &JobSpec,
        scouts: &[NodeId],
        ctx: &mut Ctx<'_>,
    ) {
        let job = search.job();
        self.log_search(job, |log| log.on_ask(scouts));
        search.asked.extend(scouts);
        for &scout in scouts {
            if scout == ctx.me {
                let places = scout::places(ctx);
                self.log_search(job, |log| log.on_offer(scout, places.len(), []));
                search.places.extend(places);
                continue;
            }

            ctx.send(scout, find_message(request, &demand_of(spec), search.tasks));
            search.silent.push(scout);
            self.counters.probes += 1;
        }
        if search.silent.is_empty() {
            self.plan_round(request, search.key, Some(&search.places), ctx);
        } else {
            self.scheduler.searches.insert(request, search);
        }
    }

    /// Asks one more group if that is worth a round trip, within the deadline of the search. Returns whether it did.
    fn widen_search(&mut self, request: u64, ctx: &mut Ctx<'_>) -> bool {
        let Some(search) = self.scheduler.searches.get(&request) else {
            return false;
        };
        if search.asked.len() >= MAX_GROUPS || !view_is_partial(ctx.gossip) {
            return false;
        }
        let Some(job) = self.jobs.get(&search.job()) else {
            return false;
        };
        let spec = Arc::clone(&job.spec);
        let need = need_of(&spec);
        if !all_are_poor(&need, &self.cached_nodes(&search.places, ctx), ctx) {
            return false;
        }
        let scouts = draw_scouts(&need, 1, &search.asked, ctx);
        if !scouts.is_empty()
            && let Some(search) = self.scheduler.searches.remove(&request)
        {
            self.ask_scouts(request, search, &spec, &scouts, ctx);
            return true;
        }
        false
    }

    /// A scout has replied with candidates.
    pub(in crate::owner) fn on_places(
        &mut self,
        from: NodeId,
        request: u64,
        places: &[CandidateNode],
        ctx: &mut Ctx<'_>,
    ) {
        let Some(search) = self.scheduler.searches.get_mut(&request) else {
            return;
        };
        let Some(at) = search.silent.iter().position(|scout| *scout == from) else {
            return;
        };
        search.silent.swap_remove(at);
        let places = places.iter().take(MAX_OFFERED).map(|place| place.node);
        search.places.extend(places.clone());
        let (job, is_complete) = (search.job(), search.silent.is_empty());
        self.log_search(job, |log| log.on_offer(from, places.len(), places));
        if is_complete && !self.widen_search(request, ctx) {
            self.end_search(request, ctx);
        }
    }

    pub(super) fn log_search(&mut self, job: JobId, change: impl FnOnce(&mut SearchLog)) {
        if let Some(job) = self.jobs.get_mut(&job) {
            // Tasks that were placed keep the log as it was then.
            change(Arc::make_mut(job.search.get_or_insert_default()));
        }
    }

    /// Ends a search that is complete or has timed out. If no offered candidate is known here, hosts are probed
    /// directly.
    pub(in crate::owner) fn end_search(&mut self, request: u64, ctx: &mut Ctx<'_>) {
        if let Some(search) = self.scheduler.searches.remove(&request) {
            let Search {
                key, mut places, ..
            } = search;
            places.retain(|node| {
                ctx.gossip
                    .member(node)
                    .and_then(as_candidate(ctx.gossip))
                    .is_some()
            });
            let places = Some(&places).filter(|places| !places.is_empty());
            self.plan_round(request, key, places, ctx);
        }
    }
}

/// Whether nodes differ in fit for a task, and none of these candidates is good.
fn all_are_poor(need: &Need<'_>, places: &[CachedNode<'_, NodeId>], ctx: &Ctx<'_>) -> bool {
    ctx.knowledge.judge(&ctx.config.policy, |fit| {
        let is_good = |place: &CachedNode<'_, NodeId>| {
            let score = fit.fit(need, &place.facts, &place.load);
            let loss = score.predicted.map_or(0.0, |predicted| predicted.loss());
            is_free(need, place) && score.within(need).is_ok() && loss <= MAX_LOSS
        };
        fit.spreads(need) && !places.iter().any(is_good)
    })
}

/// Draws the scouts of random nodes with free capacity, so that emptier groups are drawn more often. Scouts that were
/// already `asked` are excluded.
pub(super) fn draw_scouts(
    need: &Need<'_>,
    wanted: usize,
    asked: &[NodeId],
    ctx: &mut Ctx<'_>,
) -> Vec<NodeId> {
    let gossip = ctx.gossip;
    let all = Scouts::in_view(gossip);
    let wanted = if all.know_all() && !view_is_partial(gossip) {
        1
    } else {
        wanted
    };
    let all = all.without(ctx.full_scouts, ctx.now);
    let wanted = wanted.min(all.len());
    let mut scouts = Vec::with_capacity(wanted);
    for _ in 0..wanted * DRAWS {
        let start = NodeId(ctx.rng.random());
        let able = || {
            let members = gossip.members_from(&start).filter_map(as_candidate(gossip));
            members.filter(|member| Purpose::Place.admits(need, member))
        };
        let roomy = able().find(|member| is_free(need, member));
        let Some(drawn) = roomy.or_else(|| able().next()) else {
            break;
        };
        let mut theirs = all.of(&drawn.node);
        // Probing the local hosts is faster than asking a scout at another site.
        theirs.retain(|scout| !gossip.is_remote(scout));
        theirs.retain(|scout| !scouts.contains(scout) && !asked.contains(scout));
        if theirs.contains(&ctx.me) {
            scouts.push(ctx.me);
        } else if !theirs.is_empty() {
            scouts.push(theirs[ctx.rng.random_range(0..theirs.len())]);
        }
        if scouts.len() == wanted {
            break;
        }
    }
    scouts
}
