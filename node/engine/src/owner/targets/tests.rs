use std::time::Duration;

use starling_wire::jobs::{Phase, Report};
use starling_wire::sizing::{Forecast, UsageReport};
use starling_wire::{JobSpec, PerformanceTarget, Sizing};

use super::Supervision;
use crate::context::tests::Shared;
use crate::job::Job;
use crate::sizing::{Shortfall, TargetSample, TargetState};
use crate::testing::{A, at, job_from};

/// A job with one ready task.
struct Case {
    node: Shared,
    job: Job,
    supervision: Supervision,
}

impl Case {
    fn new(settings: impl FnOnce(&mut Sizing)) -> Self {
        let (node, mut spec) = (Shared::new(), JobSpec::default());
        settings(&mut spec.sizing);
        spec.count = 1;
        let mut job = job_from(1, spec);
        job.owners = vec![node.gossip.me()];
        job.task_mut(0).unwrap().place(A, 1, None, None);
        job.task_mut(0).unwrap().start(at(0));
        let report = Report {
            task: job.task_id(0),
            epoch: 1,
            phase: Phase::Running,
            age_ms: 0,
            token: 0,
            progress: None,
            health: None,
            ready: None,
            slowed: None,
            noted: false,
        };
        job.task_mut(0)
            .unwrap()
            .note_checks(&report, false, at(0), at(0));
        Self {
            node,
            job,
            supervision: Supervision::default(),
        }
    }

    fn report(&mut self, now: u64, fill: impl FnOnce(&mut UsageReport)) {
        let mut report = UsageReport {
            epoch: 1,
            at: at(now),
            ..UsageReport::default()
        };
        report.size.cpu = 1_000;
        fill(&mut report);
        self.supervision.meters.add(A, report, &self.job, at(now));
        self.supervision.meters.advance(&mut self.job, at(now));
    }
}

#[test]
fn only_a_service_that_is_known_to_be_idle_sleeps() {
    let sleeps = |fill: fn(&mut UsageReport)| {
        let mut case = Case::new(|it| it.sleep_after_ms = Some(10_000));
        (2..60).step_by(2).find_map(|now| {
            case.report(now, fill);
            let is_complete = case
                .supervision
                .may_give_back(&case.job, &case.node.ctx(at(now)));
            Some((
                now,
                case.supervision.idle_for(&case.job, is_complete, at(now))?,
            ))
        })
    };
    // The first rates are known at 4 s.
    assert_eq!(sleeps(|_| {}), Some((14, Duration::from_secs(10))));
    assert_eq!(sleeps(|it| it.counts.open = 1), None);
    assert_eq!(sleeps(|it| it.cpu_ms = it.at.as_millis() / 2), None);
    // The host's sensors stop.
    assert_eq!(sleeps(|it| it.at = it.at.min(at(8))), None);
}

#[test]
fn a_deadline_follows_the_forecast() {
    for (left_ms, is_missed, state) in [
        (50_000, false, TargetState::Met),
        (95_000, false, TargetState::Adjusting),
        (95_000, true, TargetState::NotMet),
    ] {
        let mut case = Case::new(|it| {
            (it.target, it.since) = (Some(PerformanceTarget::Finish(100_000)), Some(at(0)))
        });
        case.report(10, |it| {
            it.forecast = Some(Forecast {
                left_ms,
                work_ms: left_ms,
                is_missed,
            })
        });
        let (sample, ctx) = (&mut TargetSample::default(), &mut case.node.ctx(at(10)));
        case.supervision
            .check_deadline(&case.job, true, sample, ctx);
        assert_eq!(case.supervision.record.state().0, state);
    }
}

#[test]
fn a_rate_is_judged_by_the_reported_progress() {
    for (per_second, state) in [
        (12, (TargetState::Met, None)),
        (5, (TargetState::NotMet, Some(Shortfall::Quota))),
        (0, (TargetState::Unmeasured, Some(Shortfall::NoProgress))),
    ] {
        let mut case = Case::new(|it| it.target = Some(PerformanceTarget::Rate(10_000)));
        for now in (2..120).step_by(2) {
            case.report(now, |it| {
                (it.cpu_ms, it.progress) = (now * 1_000, now * per_second * 1_000)
            });
            let (sample, ctx) = (&mut TargetSample::default(), &mut case.node.ctx(at(now)));
            let period = case
                .supervision
                .observe(&case.job, (true, false), sample, ctx);
            case.supervision
                .conclude(case.job.id, period.unwrap(), Some(Shortfall::Quota), ctx);
        }
        assert_eq!(case.supervision.record.state(), state);
    }
}
