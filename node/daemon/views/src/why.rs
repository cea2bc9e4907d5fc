//! API views of placement decisions.

use starling_api::{
    CandidateView, HistoryLine, OfferView, OriginView, PredictedView, ScorePart, VerdictView,
    WhyView,
};
use starling_engine as engine;
use starling_engine::{Engine, Offer, SearchLog, Task};
use starling_placement::learn::EIGHTY;
use starling_placement::{Candidate, FitScore, Origin, Verdict};
use starling_wire::jobs::Refusal;
use starling_wire::{NodeId, TaskId};

use super::presence;
use super::views::{millis, node_ref, slowdown, state, waits_for};
use crate::dates::Dates;

/// Explains a task's placement.
pub fn why(engine: &Engine, id: TaskId, dates: Dates) -> Option<WhyView> {
    let job = engine.job(id.job)?;
    let task = job.task(id.index)?;
    let pending = task.state == engine::TaskState::Pending;
    let waiting = job
        .waits
        .as_ref()
        .filter(|_| pending)
        .map(|(decision, _)| decision);
    let decision = waiting.or(task.decision.as_ref());
    let search = job
        .search
        .as_deref()
        .filter(|_| pending)
        .or(task.search.as_deref());
    let offers = search.map_or(&[][..], SearchLog::offers);
    let mut candidates = with_refusals(
        decision.map_or(&[], |decision| &decision.candidates),
        search.map_or(&[], SearchLog::refusals),
        task.node.filter(|_| !pending),
    );
    for (node, reason) in waiting.into_iter().flat_map(|_| engine.exclusions(job)) {
        if candidates.iter().all(|it| it.node != node) {
            candidates.push(unranked(node, Verdict::RuledOut(reason.to_string())));
        }
    }
    Some(WhyView {
        task: id.to_string(),
        state: state(presence::state(
            engine,
            presence::shown(engine, job, id.index, task),
        )),
        offered: job.open_offer(id.index).is_some(),
        decided_at_ms: decision.map(|decision| dates.of_millis(decision.at_us / 1_000)),
        batch: decision.map_or(0, |decision| decision.batch),
        waits_for: waits_for(engine, job, id.index, task),
        promise: slowdown(engine, job, task),
        offers: offers.iter().map(|o| offer(engine, o)).collect(),
        candidates: candidates
            .iter()
            .map(|c| candidate(engine, c, task, pending))
            .collect(),
        ran_ms: task.ran.map(millis),
        unit_seconds: task
            .ran
            .zip(task.progress)
            .and_then(|(ran, work)| work.seconds_per_unit(ran)),
        history: task
            .past
            .iter()
            .map(|past| history(engine, past, dates))
            .collect(),
    })
}

fn offer(engine: &Engine, offer: &Offer) -> OfferView {
    OfferView {
        scout: node_ref(engine, &offer.scout),
        places: offer.places,
        best: offer
            .best
            .iter()
            .map(|node| node_ref(engine, node))
            .collect(),
    }
}

/// The candidates of a decision, and the hosts that refused claims. The task's `host` may have refused an earlier one.
fn with_refusals(
    candidates: &[Candidate<NodeId>],
    refusals: &[(NodeId, Refusal)],
    host: Option<NodeId>,
) -> Vec<Candidate<NodeId>> {
    let mut all = candidates.to_vec();
    for (node, refusal) in refusals.iter().filter(|(node, _)| Some(*node) != host) {
        let verdict = Verdict::Refused(refusal_text(*refusal).to_owned());
        match all.iter_mut().find(|candidate| candidate.node == *node) {
            Some(candidate) if candidate.verdict == Verdict::Chosen => candidate.verdict = verdict,
            // The node was evaluated again after the refusal.
            Some(_) => {}
            None => all.push(unranked(*node, verdict)),
        }
    }
    all
}

fn unranked(node: NodeId, verdict: Verdict) -> Candidate<NodeId> {
    Candidate {
        node,
        cached: FitScore::default(),
        age_ms: 0,
        live: None,
        room: None,
        verdict,
    }
}

const fn refusal_text(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Full => {
            "no free capacity, no access to its volume, or an earlier instance when the claim arrived"
        }
        Refusal::Draining => "the node is draining",
        Refusal::Stale => "the node has a newer placement of this task",
        Refusal::Constraint => "the node's labels do not match the constraints",
        Refusal::Slowed => {
            "the node keeps its free capacity, for a slowdown limit, a sleeping service or a task of unknown size"
        }
        Refusal::Changed => "tasks placed on the node since the offer would slow this task",
    }
}

fn history(engine: &Engine, past: &engine::PriorPlacement, dates: Dates) -> HistoryLine {
    let node = node_ref(engine, &past.node);
    HistoryLine {
        at_ms: dates.millis(past.at),
        text: format!("on {}: {}", node.label(), past.why),
    }
}

fn candidate(
    engine: &Engine,
    candidate: &Candidate<NodeId>,
    task: &Task,
    pending: bool,
) -> CandidateView {
    let elsewhere = pending || task.node != Some(candidate.node);
    let (verdict, reason) = match &candidate.verdict {
        Verdict::Chosen if elsewhere => {
            let was_there = task.past.iter().any(|past| past.node == candidate.node);
            let reason = if was_there {
                "the task ran there earlier"
            } else {
                "chosen for other tasks of the batch"
            };
            (VerdictView::Outranked, Some(reason.to_owned()))
        }
        Verdict::Chosen => (VerdictView::Chosen, None),
        Verdict::Outranked => (VerdictView::Outranked, None),
        Verdict::NotAsked => (VerdictView::NotAsked, None),
        Verdict::Refused(reason) => (VerdictView::Refused, Some(reason.clone())),
        Verdict::Silent => (VerdictView::Silent, None),
        Verdict::RuledOut(reason) => (VerdictView::RuledOut, Some(reason.clone())),
    };
    let ranked = Some(&candidate.cached).filter(|score| !score.parts.is_empty());
    CandidateView {
        node: node_ref(engine, &candidate.node),
        cached_score: ranked.map(FitScore::total),
        cached_parts: parts(ranked),
        record_age_ms: candidate.age_ms,
        live_score: candidate.live.as_ref().map(FitScore::total),
        live_parts: parts(candidate.live.as_ref()),
        predicted: predicted(candidate.live.as_ref().or(ranked)),
        room: candidate.room,
        verdict,
        reason,
    }
}

fn predicted(score: Option<&FitScore>) -> Option<PredictedView> {
    let predicted = score?.predicted?;
    Some(PredictedView {
        speed: predicted.speed,
        speed_from: origin(predicted.speed_from),
        slowdown: predicted.slowdown,
        slowdown_from: predicted.slowdown_from.map(origin),
        harm: predicted.harm,
        seconds: predicted.seconds,
        within: (EIGHTY * predicted.deviation).exp(),
    })
}

const fn origin(origin: Origin) -> OriginView {
    match origin {
        Origin::Own => OriginView::Measured,
        Origin::Class | Origin::Column | Origin::Both => OriginView::Neighbours,
        Origin::Population => OriginView::Population,
        Origin::Prior => OriginView::Prior,
    }
}

fn parts(score: Option<&FitScore>) -> Vec<ScorePart> {
    let parts = score.map_or(&[][..], |score| &score.parts);
    parts
        .iter()
        .map(|part| ScorePart {
            name: part.name.clone().into_owned(),
            value: part.value,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_listed_unless_the_host_accepted_the_task_later() {
        let [took, listed, dropped] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let chosen = [took, listed].map(|node| unranked(node, Verdict::Chosen));
        let refusals = [took, listed, dropped].map(|node| (node, Refusal::Draining));
        let all = with_refusals(&chosen, &refusals, Some(took));
        let refused = Verdict::Refused("the node is draining".to_owned());
        let verdicts: Vec<_> = all.iter().map(|c| (c.node, &c.verdict)).collect();
        assert_eq!(
            verdicts,
            [
                (took, &Verdict::Chosen),
                (listed, &refused),
                (dropped, &refused)
            ]
        );
    }
}
