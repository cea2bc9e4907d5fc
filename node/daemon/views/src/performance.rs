//! API views of performance targets and of the usage of tasks.

use starling_api::{
    DecisionView, EstimateView, NeedView, PerformanceView, SampleView, SizeView, StallView,
    TargetKind, TargetState, TargetView, TaskUsageView,
};
use starling_engine::sizing::{self, TargetStatus};
use starling_engine::{Engine, GuardNote, Job, JobState};
use starling_placement::{ClassId, Resources};
use starling_sorted::Order as _;
use starling_wire::{JobId, JobSpec, PerformanceTarget, Port, TaskId};

use super::views::{millis, node_ref};
use crate::dates::Dates;

/// A target's kind and its value in the API's unit.
#[allow(clippy::cast_precision_loss)]
pub fn kind_and_value(target: PerformanceTarget) -> (TargetKind, f64) {
    match target {
        PerformanceTarget::P95(micros) => (TargetKind::P95, micros as f64 / 1e3),
        PerformanceTarget::Rate(rate) => (TargetKind::Rate, rate as f64 / 1e3),
        PerformanceTarget::Finish(ms) => (TargetKind::Finish, ms as f64),
        PerformanceTarget::Backlog(items) => (TargetKind::Backlog, items.into()),
    }
}

/// Rounds to three decimals. JSON has no infinite numbers, so they become 0.
fn rounded(value: f64) -> f64 {
    let value = (value * 1e3).round() / 1e3;
    if value.is_finite() { value } else { 0.0 }
}

/// Converts a measured value to the API's unit.
fn measured(job: &Job, value: Option<f64>) -> Option<f64> {
    let is_count = matches!(
        job.spec.sizing.target?,
        PerformanceTarget::Rate(_) | PerformanceTarget::Backlog(_)
    );
    let value = value.filter(|value| value.is_finite())?;
    Some(rounded(if is_count { value } else { value * 1e3 }))
}

const fn state(state: sizing::TargetState) -> TargetState {
    match state {
        sizing::TargetState::Learning => TargetState::Learning,
        sizing::TargetState::Met => TargetState::Met,
        sizing::TargetState::Adjusting => TargetState::Adjusting,
        sizing::TargetState::Asleep => TargetState::Asleep,
        sizing::TargetState::Unmeasured => TargetState::Unmeasured,
        sizing::TargetState::NotMet => TargetState::NotMet,
    }
}

/// The state of an active job with a target or `sleep_after`, or the result of a job with a deadline that succeeded.
pub(crate) fn target(engine: &Engine, job: &Job, dates: Dates) -> Option<TargetView> {
    let sizing = &job.spec.sizing;
    let is_shown = sizing.target.is_some() || sizing.sleep_after_ms.is_some();
    if !is_shown || job.spec.schedule.is_some() {
        return None;
    }
    let (kind, value) = sizing.target.map(kind_and_value).unzip();
    let mut view = TargetView {
        kind,
        value,
        state: Default::default(),
        measured: None,
        due_at_ms: None,
        ends_at_ms: None,
        reason: None,
        remedy: None,
        pinned: None,
    };
    let submitted = dates.millis(job.submitted);
    let since = sizing.since.map_or(submitted, |at| at.as_micros() / 1_000);
    if let Some(PerformanceTarget::Finish(allowed)) = sizing.target {
        view.due_at_ms = Some(since.saturating_add(allowed));
    }
    if job.state != JobState::Active {
        let ended = job
            .finished
            .filter(|_| job.counts.succeeded == job.wanted());
        let (ended, due) = (dates.millis(ended?), view.due_at_ms?);
        view.ends_at_ms = Some(ended);
        view.state = match ended <= due {
            true => TargetState::Met,
            false => TargetState::NotMet,
        };
        return Some(view);
    }
    let status = engine.target_status(job.id);
    view.state = match &status {
        _ if job.is_asleep() => TargetState::Asleep,
        _ if job.is_scaled_to_zero() && sizing.target.is_some() => TargetState::Unmeasured,
        Some(status) => state(status.state),
        None if sizing.target.is_none() => TargetState::Met,
        None if job.actor == engine.gossip().me() => TargetState::Learning,
        None => TargetState::Unmeasured,
    };
    let status = status.filter(|_| job.wanted() > 0).unwrap_or_default();
    view.measured = measured(job, status.latest.measured);
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The cast saturates.
    let end = |ms: f64| since.saturating_add(ms as u64);
    view.ends_at_ms = view.due_at_ms.and(view.measured).map(end);
    view.reason = status.shortfall.map(sizing::Shortfall::reason);
    view.remedy = status.shortfall.map(|it| it.remedy().to_owned());
    view.pinned = sizing.count.and(sizing.pinned);
    Some(view)
}

/// An owner's part of a job's performance: everything except the usage of tasks and the requests.
pub fn of_owner(engine: &Engine, job: &Job, dates: Dates) -> PerformanceView {
    let TargetStatus {
        minutes,
        need,
        history,
        decisions,
        ..
    } = engine.target_status(job.id).unwrap_or_default();
    let (minutes_met, minutes_measured) = minutes;
    let own = ClassId::of(&job.spec.class_name());
    let need = need.map(|need| NeedView {
        cores: rounded(need.cores),
        margin: rounded(need.margin),
        per_second: rounded(need.rate),
        cost_ms: rounded(need.cost * 1e3),
        task_limit: need.knee.filter(|knee| knee.is_finite()).map(rounded),
    });
    let mut view = PerformanceView {
        job: job.id.to_string(),
        target: target(engine, job, dates),
        minutes_met,
        minutes_measured,
        slowed_by: stalls(engine, |other| (other, own)),
        slows: stalls(engine, |other| (own, other)),
        need,
        requests: None,
        suggested: None,
        tasks: Vec::new(),
        history: Vec::new(),
        decisions: Vec::new(),
        silent: Vec::new(),
    };
    for sample in history {
        let point = SampleView {
            at_ms: dates.millis(sample.at),
            tasks: sample.tasks,
            measured: measured(job, sample.measured),
            per_second: rounded(sample.rate),
            reserved_cpu_millis: sample.reserved,
            used_cpu_millis: sample.used,
        };
        view.history.push(point);
    }
    for (at, message) in decisions {
        let decision = DecisionView {
            at_ms: dates.millis(at),
            message,
        };
        view.decisions.push(decision);
    }
    view
}

/// The classes for which `pair` gives a noisy class and a service that it stalls, worst first.
fn stalls(engine: &Engine, pair: impl Fn(ClassId) -> (ClassId, ClassId)) -> Vec<StallView> {
    let found = engine.gossip().observations().classes().filter_map(|name| {
        let (noisy, victim) = pair(ClassId::of(name));
        let (_, slowdown) = engine.learned().victims(noisy).find(|it| it.0 == victim)?;
        Some(StallView {
            class: name.to_owned(),
            slowdown: rounded(slowdown),
        })
    });
    let mut found: Vec<_> = found.collect();
    found.order_by(|a, b| b.slowdown.total_cmp(&a.slowdown));
    found
}

fn size(resources: Resources) -> SizeView {
    SizeView {
        cpu_millis: resources.cpu,
        memory: resources.memory,
    }
}

/// The usage of a job's running tasks on this node. `ports` returns the dynamic ports of a placement.
pub fn usage(
    engine: &Engine,
    job: JobId,
    ports: impl Fn((TaskId, u64)) -> Vec<Port>,
) -> Vec<TaskUsageView> {
    let port = |port: Port| match port.inside {
        0 => port.host.to_string(),
        _ => port.to_string(),
    };
    let concerns = |note: &GuardNote| {
        note.job == job || note.restraint.is_some_and(|(_, service)| service == job)
    };
    let notes = engine.guard_notes().into_iter().filter(concerns);
    let guard: Vec<String> = notes.map(|note| note.text).collect();
    let running = engine.held();
    let running = running.filter(|held| held.task.job == job && held.runs && held.ended.is_none());
    let views = running.map(|held| {
        let measured = engine.task_size(held.task).unwrap_or_default();
        TaskUsageView {
            index: held.task.index,
            node: node_ref(engine, &engine.gossip().me()),
            reserved: size(measured.reserved),
            suggested: measured.suggested.map(size),
            used: SizeView {
                cpu_millis: measured.cpu,
                memory: measured.memory,
            },
            ports: Vec::from_iter(ports((held.task, held.epoch)).into_iter().map(port)),
            yields: engine.guard_step(held.task).is_some(),
            guard: guard.clone(),
        }
    });
    views.collect()
}

/// The size that suffices for all of these tasks.
pub fn suggested(tasks: &[TaskUsageView]) -> Option<SizeView> {
    let sizes = tasks.iter().filter_map(|task| task.suggested);
    sizes.reduce(|mut most, size| {
        most.cpu_millis = most.cpu_millis.max(size.cpu_millis);
        most.memory = most.memory.max(size.memory);
        most
    })
}

/// The size and duration that earlier runs predict for a job's tasks.
pub fn estimate(engine: &Engine, spec: &JobSpec) -> EstimateView {
    let mut view = EstimateView::default();
    if let Some(estimate) = engine.estimate_size(spec) {
        (view.runs, view.size) = (estimate.runs, Some(size(estimate.size)));
        view.tasks = Some(estimate.count);
        view.node = estimate.node.map(|node| node_ref(engine, &node));
        let interval = estimate
            .duration
            .map(|it| (millis(*it.start()), millis(*it.end())));
        (view.shortest_ms, view.longest_ms) = interval.unzip();
    }
    view
}
