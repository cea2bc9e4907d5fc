//! The messages of gossip.

use std::sync::Arc;

use starling_wire::gossip::{Claim, GossipMessage, Head, Mark, Rumour};
use starling_wire::{
    Aged, Ed25519, Load, Observation, Record, SignedObservation, SignedRecord, StaticHash, Tally,
    Total,
};

use super::node;

pub(crate) fn messages() -> Vec<(&'static str, GossipMessage)> {
    let signer = Ed25519::from_seed(&[7; 32]);
    let me = starling_wire::Signer::node(&signer);
    let record = Record {
        node: me,
        incarnation: 2,
        version: 40,
        fixed: StaticHash([9; 16]),
        load: Load::default(),
    };
    let record = Aged {
        record: Arc::new(SignedRecord::sign(&record, &signer)),
        age_ms: 120,
    };
    let seen = Observation {
        node: me,
        class: "process:ffmpeg".into(),
        column: "time".into(),
        mean: 0.5,
        variance: 0.25,
        count: 3,
        at: 1_700_000,
        totals: Vec::new(),
    };
    let total = Total {
        column: "platform:x".into(),
        mean: 0.5,
        variance: 0.25,
        count: 70,
    };
    let listed = Observation {
        column: "all".into(),
        totals: vec![total.clone()],
        ..seen.clone()
    };
    let tally = Tally {
        class: seen.class.clone(),
        totals: vec![total],
    };
    let observed = |seen: &Observation, wants| GossipMessage::Seen {
        cells: vec![Arc::new(SignedObservation::sign(seen, &signer))],
        wants,
    };
    let claims = [Claim::Silent, Claim::Refused, Claim::Dead, Claim::Left];
    let rumours = claims.map(|claim| Rumour {
        node: node(5),
        incarnation: 3,
        claim,
        by: node(6),
    });
    vec![
        (
            "ping",
            GossipMessage::Ping {
                seq: 3,
                rumours: rumours.to_vec(),
            },
        ),
        (
            "ack",
            GossipMessage::Ack {
                seq: 3,
                rumours: vec![],
            },
        ),
        ("ping-for", GossipMessage::PingFor { target: node(2) }),
        (
            "ack-for",
            GossipMessage::AckFor {
                target: node(2),
                incarnation: 4,
            },
        ),
        (
            "sync",
            GossipMessage::Sync {
                sum: 0x1234_5678,
                heads: vec![Head(1, 2, 3)],
                within_ms: 900,
                answer: true,
                seen: 77,
                date: 0,
            },
        ),
        (
            "delta",
            GossipMessage::Delta {
                records: vec![record],
                wants: vec![1, 2],
                strange: 0,
                parts: Vec::new(),
                rumours: rumours.to_vec(),
            },
        ),
        ("fetch", GossipMessage::Fetch(vec![StaticHash([9; 16])])),
        (
            "statics",
            GossipMessage::Statics(vec![serde_bytes::ByteBuf::from(vec![1, 2, 3])]),
        ),
        ("rumours", GossipMessage::Rumours(rumours.to_vec())),
        (
            "sums",
            GossipMessage::Sums {
                of: 0,
                sums: vec![(1, 99)],
            },
        ),
        (
            "marks",
            GossipMessage::Marks {
                of: vec![3],
                marks: vec![Mark(1, 2, 3)],
            },
        ),
        ("seen", observed(&seen, vec![8])),
        ("seen-totals", observed(&listed, Vec::new())),
        ("measured", GossipMessage::Measured(vec![tally])),
    ]
}
