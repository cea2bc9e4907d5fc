//! Protocol version 3: rolling updates and task readiness.

use std::sync::Arc;

use starling_wire::jobs::{JobMessage, Phase, Report};
use starling_wire::replicas::{JobHead, JobReplica};
use starling_wire::update::{OnFailure, Order, ServiceVersion, Versions};
use starling_wire::{HealthCheck, JobId, JobSpec, Readiness, Scale, Time, Update, UpdateProgress};

use super::{copy, node, spec, task};

/// The head of a job that replaces none.
pub(crate) fn head() -> JobHead {
    JobHead {
        spec: spec(),
        taker: node(1),
        owners: vec![node(1), node(2)],
        submitted: Time(5_000_000),
        first_version: None,
    }
}

/// Added in version 7: the first version of a service, and reports of current versions.
fn versions() -> [(&'static str, JobMessage); 3] {
    let head = Some(JobHead {
        first_version: Some(JobId(5)),
        ..head()
    });
    let items = vec![JobReplica { head, ..copy() }];
    let current = vec![ServiceVersion::new(JobId(5), JobId(7), Time(9))];
    [
        ("copy-first-version", JobMessage::Copy { seq: 3, items }),
        ("versions", JobMessage::Versions(Versions::report(current))),
        (
            "versions-query",
            JobMessage::Versions(Versions::query(JobId(5))),
        ),
    ]
}

/// Nodes up to 0.3.0 ignore these.
fn owner_search() -> [(&'static str, JobMessage); 2] {
    let (mut query, mut reply) = (Versions::default(), Versions::default());
    query.taker = Some(node(1));
    reply.referral = Some((node(1), vec![node(2)]));
    [
        ("owners-query", JobMessage::Versions(query)),
        ("owners-referral", JobMessage::Versions(reply)),
    ]
}

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let later = JobSpec {
        ready: Some(Box::new(Readiness {
            port: 80,
            path: "/healthz".into(),
            command: vec!["check".into()],
            interval_ms: 1_000,
            timeout_ms: 500,
        })),
        health: Some(Box::new(HealthCheck {
            port: 80,
            path: "/".into(),
            ..HealthCheck::default()
        })),
        update: Some(Box::new(Update {
            order: Order::StopFirst,
            at_once: 2,
            watch_ms: 1_000,
            within_ms: 60_000,
            on_failure: OnFailure::Pause,
        })),
        replaces: Some(JobId(7)),
        ..(*spec()).clone()
    };
    let head = copy().head.map(|head| JobHead {
        spec: Arc::new(later),
        ..head
    });
    let copy = JobReplica {
        head,
        update: UpdateProgress {
            released: 2,
            withdrawn: 1,
            paused: true,
            given_up: true,
            complete: true,
        },
        scale: Scale {
            version: 1,
            count: 5,
        },
        ..copy()
    };
    let ready = Report {
        ready: Some(true),
        ..Report::ended(task(1), 257 << 24, Phase::Running)
    };
    let reports = JobMessage::Reports {
        items: vec![ready],
        load: starling_placement::NodeLoad::default(),
        heir: false,
    };
    let items = vec![copy];
    let mut messages = vec![
        ("copy-updating", JobMessage::Copy { seq: 3, items }),
        ("reports-ready", reports),
    ];
    messages.extend(versions());
    messages.extend(owner_search());
    messages
}
