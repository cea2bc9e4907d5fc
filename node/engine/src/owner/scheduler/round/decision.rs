//! The end of a round: tasks are claimed, and the rest are tried elsewhere or blocked.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Decision, share};
use starling_sorted::map::Entry;
use starling_wire::NodeId;

use super::{MAX_HOST_PROBES, ROUND_TASKS, Round, answers};
use crate::context::Ctx;
use crate::demand::need_of;
use crate::invariant::violated;
use crate::job::QueueKey;
use crate::owner::scheduler::Placer;
use crate::owner::scheduler::claim::ClaimSource;
use crate::owner::scheduler::explain::{self, describe_capacity, explain};
use crate::owner::timers::Timer;
use crate::owner::workloads::prerequisites::wake_neighbours;
use crate::owner::zones::is_spread;
use crate::sizing::{LACKS_MEMORY, PROTECTS_SERVICE, RESERVED_FOR_SLEEPER};

/// Number of waitlists to join for each unplaced task.
const WAITLISTS: usize = 4;
/// Maximum number of waitlists to join for one job.
const MAX_WAITLISTS: usize = 256;
/// Minimum delay before the next round of a job that found no capacity.
const MIN_BLOCK_DELAY: Duration = Duration::from_millis(100);
/// Maximum initial delay. Failed rounds double it twice. Nodes with freed capacity send offers meanwhile.
const MAX_BLOCK_DELAY: Duration = Duration::from_secs(4);

impl Placer<'_> {
    /// Distributes the tasks of a round among the nodes that replied, and sends the claims.
    pub(super) fn decide(&mut self, request: u64, ctx: &mut Ctx<'_>) {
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
        let has_reason = |reason: &str| round.reasons.values().any(|it| it == reason);
        let text = if round.plan.candidates.is_empty() && job.batch.avoids_any(ctx.now) {
            "a node that its framework has not declined".to_owned()
        } else if round.plan.candidates.is_empty() && !round.has_port_conflict() {
            explain::describe_node(&job.spec, &round.excluded, ctx)
        } else if round.lacks_only_ports() {
            explain::describe_ports(&job.spec)
        } else if round.delayed_until.is_some() {
            explain::FASTER_NODE.to_owned()
        } else if has_reason(RESERVED_FOR_SLEEPER) {
            describe_capacity(&job.spec)
                + ", beyond the capacity that is kept for a sleeping service"
        } else if has_reason(PROTECTS_SERVICE) {
            "a node where it does not make a service miss its target".to_owned()
        } else if has_reason(LACKS_MEMORY) {
            "a node with enough available memory for the peak of its class".to_owned()
        } else if slows_others {
            explain::UNCONTENDED_NODE.to_owned()
        } else {
            describe_capacity(&job.spec)
        };
        let text = self.describe_binding(job, text, ctx)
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
        if let Some(job) = self.jobs.get(&key.job) {
            wake_neighbours(&job.spec, ctx);
        }
        // A job that could start on a slower node preempts nothing.
        if round.delayed_until.is_none() {
            self.seek_victims(key.job, ctx);
        }
    }
}
