//! Samples of the messages about declarations. The rows are stored in the same encoding.

use std::sync::Arc;

use starling_wire::declared::{
    Current, DeclaredMessage, Entry, Failure, Orders, Orphan, Phase, Project, Register, Revision,
    Service, Stamp, Verb, Verdict, Version,
};
use starling_wire::jobs::JobMessage;
use starling_wire::{Digest, JobId, StaticHash, Time};

use super::node;

fn register<T>(value: T, verb: Verb) -> Register<T> {
    Register {
        stamp: Stamp {
            at: Time(5),
            node: Some(node(1)),
        },
        value,
        verb,
        replaces: Time(4),
    }
}

pub(crate) fn messages() -> [(&'static str, JobMessage); 13] {
    let (job, hash, stamp, name) = (
        JobId(7),
        StaticHash([2; 16]),
        Stamp::default(),
        ("home".to_owned(), "web".to_owned()),
    );
    let version = Version {
        definition: Time(1),
        run: Time(2),
        attempt: 3,
        is_ordered: true,
    };
    let mut spec = super::spec();
    Arc::make_mut(&mut spec).set_version(Some(version));
    let current = Current {
        version,
        job,
        serial: 1,
        phase: Phase::Active,
        term: 256,
        actor: node(1),
        owners: vec![node(2)],
        settled: Time(5),
        next: Some(JobId(8)),
        spec: hash,
        taker: node(3),
        submitted: Time(6),
        first_version: Some(JobId(6)),
        is_leased: true,
        is_gated: true,
        planned: 60,
        member: None,
    };
    let rows = vec![
        Entry::Project(Project {
            name: "home".into(),
            down: register(false, Verb::Down),
            purged: Time(1),
        }),
        Entry::Service(Arc::new(Service {
            name: name.clone(),
            definition: register(hash, Verb::Apply),
            count: register(Some(2), Verb::Scale),
            run: register(true, Verb::Start),
            failure: Some(Failure {
                stamp,
                count: Some(1),
                reason: "late".into(),
            }),
            current: Some(current),
            restore: None,
        })),
        Entry::Revision(Arc::new(Revision {
            commit: None,
            poll: None,
            project: "home".into(),
            stamp,
            verdict: Verdict::Failed("late".into()),
            number: 2,
            author: "unix:root".into(),
            source: Some(Digest([3; 32])),
            restores: Some(1),
            services: vec![(hash, None)],
        })),
        Entry::Definition(hash, super::spec()),
    ];
    [
        ("declared-sum", DeclaredMessage::Sum(1)),
        (
            "declared-buckets",
            DeclaredMessage::Buckets(vec![1, 2], true),
        ),
        (
            "declared-store",
            DeclaredMessage::Store(9, rows[..1].to_vec()),
        ),
        ("declared-entries", DeclaredMessage::Entries(rows)),
        (
            "declared-orders",
            DeclaredMessage::Entries(vec![Entry::Orders(Orders {
                service: job,
                stopped: Time(5),
                scaled: (Time(6), 2),
            })]),
        ),
        ("declared-stored", DeclaredMessage::Stored(9)),
        ("declared-locate", DeclaredMessage::Locate(vec![job])),
        ("declared-located", DeclaredMessage::Located(vec![job])),
        ("declared-hand-over", DeclaredMessage::HandOver(job)),
        (
            "declared-orphans",
            DeclaredMessage::Orphans(vec![Orphan {
                name,
                job,
                version: Some(version),
            }]),
        ),
        (
            "declared-directions",
            DeclaredMessage::Directions(vec![job], Vec::new()),
        ),
        ("declared-fetch", DeclaredMessage::Fetch(job, spec)),
        (
            "declared-fetched",
            DeclaredMessage::Fetched(job, Some("gone".into())),
        ),
    ]
    .map(|(name, message)| (name, message.into()))
}
