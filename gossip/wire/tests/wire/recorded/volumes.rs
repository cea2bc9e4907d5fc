//! Copies of volumes (version 4 of the messages), their handover and lost data (version 7), leases and votes (version 12).

use std::sync::Arc;

use starling_wire::jobs::JobMessage;
use starling_wire::quorum::{HomeClaim, Panel, QuorumMessage};
use starling_wire::{
    Container, CopyPolicy, Digest, JobSpec, StaticHash, Time, VolumeCopy, VolumeHome, VolumePart,
};

use super::{node, task};

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, JobMessage)> {
    let policy = CopyPolicy {
        count: 1,
        every_ms: 900_000,
        before: "sync".into(),
        lost_after_ms: Some(600_000),
    };
    let copied = JobSpec {
        count: 1,
        container: Some(Box::new(Container {
            image: "db:1".into(),
            volumes: vec!["web-data:/data".parse().unwrap()],
            ..Container::default()
        })),
        volume_copies: [("web-data".to_owned(), policy)].into(),
        ..JobSpec::default()
    };
    let claim = JobMessage::Claim {
        request: 19,
        job: task(0).job,
        spec: Arc::new(copied),
        tasks: vec![(0, 257 << 24)],
        owners: vec![],
        load: None,
    };
    let copy = VolumeCopy {
        volume: "web-data".into(),
        term: 1,
        node: node(5),
        host: "nas".into(),
        taken: Time(1_700_000_000_000_000),
        is_default: false,
        parts: vec![VolumePart {
            in_engine: true,
            content: Digest([6; 32]),
            size: 4096,
        }],
    };
    let given_up = VolumeCopy {
        parts: vec![],
        ..copy.clone()
    };
    let take = JobMessage::TakeVolume {
        volume: "web-data".into(),
        term: 1,
    };
    let unavailable = JobMessage::VolumeUnavailable {
        volume: "web-data".into(),
        reason: "its data is missing".into(),
    };
    let home = VolumeHome {
        volume: "web-data".into(),
        term: 1,
        node: Some(node(4)),
        host: "pi".into(),
    };
    let claims = vec![HomeClaim {
        home: home.clone(),
        taken: copy.taken,
        lease_ms: 8_000,
        usages: Some(vec![0x80].into()),
        panel: None,
        is_exclusive: false,
    }];
    vec![
        ("claim-copied", claim),
        (
            "quorum-confirm",
            QuorumMessage::Confirm(Time(7), claims).into(),
        ),
        (
            "quorum-confirmed",
            QuorumMessage::Confirmed(Time(7), vec![("web-data".into(), 1)]).into(),
        ),
        (
            "quorum-poll",
            QuorumMessage::Poll(Time(8), home.clone()).into(),
        ),
        (
            "quorum-panel-vote",
            QuorumMessage::PanelVote(
                Time(8),
                home.clone(),
                Panel {
                    home: node(4),
                    chosen: Time(3),
                    voters: vec![node(5)],
                },
            )
            .into(),
        ),
        ("quorum-vote", QuorumMessage::Vote(Time(8), home).into()),
        ("give-volumes", JobMessage::GiveVolumes(vec![copy.clone()])),
        ("volume-unavailable", unavailable),
        (
            "volume-copies",
            JobMessage::VolumeCopies(vec![copy, given_up]),
        ),
        (
            "volume-copies-sum",
            JobMessage::VolumeCopiesSum(StaticHash([8; 16])),
        ),
        ("take-volume", take),
    ]
}
