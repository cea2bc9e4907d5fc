//! Protocol version 2: scout queries and volume homes. Version 4 added volume copies, and version 5 members that leave
//! a group.

#[path = "volumes.rs"]
mod copies;

use starling_placement::{ClassId, NodeLoad};
use starling_wire::jobs::{CandidateNode, JobMessage, Phase, Refusal, Report};
use starling_wire::{StaticHash, VolumeHome};

use super::{node, spec, task};

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let load = NodeLoad {
        running: 3,
        ..NodeLoad::default()
    };
    let claim = JobMessage::Claim {
        request: 17,
        job: task(0).job,
        spec: spec(),
        tasks: vec![(0, 257 << 24)],
        owners: vec![],
        load: Some(load),
    };
    let claimed = JobMessage::Claimed {
        request: 17,
        job: task(0).job,
        accepted: vec![],
        refused: vec![(0, 257 << 24, Refusal::Changed)],
        room: 0,
        load,
        bounce: None,
    };
    let known = Report {
        noted: true,
        ..Report::ended(task(1), 257 << 24, Phase::Running)
    };
    let reports = JobMessage::Reports {
        items: vec![known],
        load,
        heir: false,
    };
    let find = JobMessage::Find {
        request: 18,
        need: spec().need,
        class: ClassId(258),
        max_slowdown: 1_200,
        constraints: spec().constraints.clone(),
        tasks: 2,
    };
    let items = vec![CandidateNode {
        node: node(5),
        load,
        age_ms: 7,
    }];
    let places = |parts| JobMessage::Places {
        request: 18,
        items: items.clone(),
        records: vec![],
        parts,
    };
    let home = VolumeHome {
        volume: "web-data".into(),
        term: 1,
        node: Some(node(5)),
        host: "nas".into(),
    };
    let given_up = VolumeHome {
        volume: "old".into(),
        term: 2,
        ..VolumeHome::default()
    };
    let older = vec![
        ("claim-chosen", claim),
        ("claimed-changed", claimed),
        ("reports-noted", reports),
        ("occupied", JobMessage::Occupied(load)),
        ("find", find),
        ("places", places(vec![])),
        ("places-parts", places(vec![vec![1, 2, 3].into()])),
        ("leave-group", JobMessage::LeaveGroup),
        ("group-full", JobMessage::GroupFull),
        ("audit-digest", JobMessage::AuditDigest(7)),
        ("audit-mismatch", JobMessage::AuditMismatch),
        (
            "evacuate",
            JobMessage::Evacuate {
                tasks: vec![(task(0), 7)],
                urgent: true,
            },
        ),
        ("volumes", JobMessage::Volumes(vec![home, given_up])),
        ("volumes-sum", JobMessage::VolumesSum(StaticHash([7; 16]))),
    ];
    older.into_iter().chain(copies::messages()).collect()
}
