//! The probes of a round, and their replies.

use starling_placement::plan::CachedNode;
use starling_placement::{NodeLoad, best};
use starling_wire::NodeId;

use super::{MAX_HOST_PROBES, ProbeReply, Round, answers};
use crate::config::PROBE_TIMEOUT;
use crate::context::Ctx;
use crate::demand::{need_of, send_probe};
use crate::invariant::violated;
use crate::job::bounded_reason;
use crate::owner::scheduler::Placer;
use crate::owner::timers::Timer;

/// Maximum number of candidates probed for one task if nodes differ in fit.
const MAX_ASKED: usize = 8;
/// Maximum number of probes for a batch of tasks, as a multiple of the initial number.
const MAX_PROBE_FACTOR: usize = 4;
/// The next candidate is also probed if its cached score beats the best reply by this margin. A score of 1 is a task's
/// best speed.
const MARGIN: f64 = 0.1;
/// Probing continues while it has taken less than one part in this of the mean task duration.
const PROBE_TIME_DIVISOR: u32 = 20;

impl Placer<'_> {
    /// Probes the first candidates of a round, or uses their cached state as the reply.
    pub(super) fn ask(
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
        round.deadline = ctx.reply_deadline(PROBE_TIMEOUT);
        self.timers.set(round.deadline, Timer::Round(request));
        self.counters.probes += more.len() as u64;
        for node in more {
            round.asked.push(node);
            send_probe(node, request, &demand, ctx);
        }
        true
    }
}
