//! Version 9 of the messages: measurements, resizing and sleep.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::sizing::{Latencies, RequestCounts};
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::JobReplica;
use starling_wire::sizing::SizingMessage as M;
use starling_wire::sizing::{
    AUTO_MEMORY, Bounds, Calibration, Forecast, SizingReplica, Traffic, UsageReport,
};
use starling_wire::{PerformanceTarget, Sizing, Time};

use super::{claim_of, copy, node, spec, task};

fn sizing(target: PerformanceTarget) -> Sizing {
    Sizing {
        target: Some(target),
        count: Some(Bounds::new(2, Some(8))),
        cpu: Some(Bounds::new(100, Some(4_000))),
        memory: Some(AUTO_MEMORY),
        sleep_after_ms: Some(900_000),
        total: Some(1_200),
        pipe: true,
        file: Some("in.tar".into()),
        pinned: Some(3),
        since: Some(Time(5)),
        changed: Some(Time(6)),
        ..Sizing::default()
    }
}

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let (job, size, mut sized) = (task(0).job, spec().need, spec());
    Arc::make_mut(&mut sized).sizing = sizing(PerformanceTarget::P95(200_000));
    let (mut counts, mut latencies) = (RequestCounts::default(), Latencies::default());
    (counts.arrived, counts.done, counts.slow) = (9, 7, 1);
    (counts.overdue, counts.connections, counts.open) = (2, 4, 3);
    latencies.record(Duration::from_millis(20));
    let report = UsageReport {
        index: 1,
        epoch: 7,
        size,
        seq: 3,
        spare: 500,
        wanted: Some(size),
        at: Time(8),
        cpu_ms: 1_500,
        io_bytes: 0,
        is_crowded: false,
        disturbance: Default::default(),
        progress: 4_000,
        counts,
        latencies: latencies.clone(),
        sources: vec![node(2)],
        forecast: Some(Forecast {
            left_ms: 60_000,
            work_ms: 90_000,
            is_missed: true,
        }),
        delay: 1_500,
    };
    let replica = SizingReplica {
        staging: starling_wire::sizing::Staging::default(),
        settings: Some(sizing(PerformanceTarget::Rate(500_000))),
        slots: 5,
        calibration: Calibration {
            version: (2, 3),
            margin: 1_500,
            knee: 1_000_000,
            cost_us: 21_000,
        },
        moves: Vec::new(),
    };
    let items = vec![JobReplica {
        sizing: Some(Box::new(replica)),
        ..copy()
    }];
    let (mut untimed, mut sourced) = (counts, sizing(PerformanceTarget::Backlog(10)));
    (untimed.errors, untimed.untimed) = (1, 5);
    sourced.source = Some(Box::new(starling_wire::sizing::TargetSource {
        by_name: true,
        routes: vec!["/api".into()],
        service: "redis".into(),
        command: vec!["llen".into()],
        metric: Some(starling_wire::Metric::default()),
    }));
    let all = [
        (
            "traffic",
            M::Traffic(vec![Traffic::new(task(1), 7, counts, latencies)]),
        ),
        (
            "task-usage",
            M::Usage {
                job,
                changed: Some(Time(6)),
                items: vec![report],
            },
        ),
        (
            "resize",
            M::Resize {
                task: task(1),
                epoch: 7,
                seq: 4,
                size,
            },
        ),
        (
            "sizing-settings",
            M::Settings(job, sizing(PerformanceTarget::Finish(7_200_000))),
        ),
        ("wake", M::Wake(job)),
        ("measure", M::Measure(job)),
        ("waking", M::Waking(starling_placement::ClassId(7))),
        ("reserve", M::Reserve(starling_placement::ClassId(7), size)),
        (
            "traffic-untimed",
            M::Traffic(vec![Traffic::new(
                task(1),
                7,
                untimed,
                Latencies::default(),
            )]),
        ),
        ("sizing-source", M::Settings(job, sourced)),
    ];
    let others = [
        ("claim-sized", claim_of(sized)),
        ("copy-sized", JobMessage::Copy { seq: 1, items }),
    ];
    all.into_iter()
        .map(|(name, message)| (name, message.into()))
        .chain(others)
        .collect()
}
