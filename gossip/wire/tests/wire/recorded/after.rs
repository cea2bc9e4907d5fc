//! Protocol version 4: job dependencies and wall-clock time in gossip.

use starling_wire::gossip::GossipMessage;
use starling_wire::jobs::JobMessage;
use starling_wire::{After, Message};

use super::task;

/// One sample of each message.
pub(crate) fn messages() -> Vec<(&'static str, Message)> {
    let sync = GossipMessage::Sync {
        sum: 1,
        heads: vec![],
        within_ms: 0,
        answer: false,
        seen: 0,
        date: 1_797_000_000,
    };
    let job = task(0).job;
    let after = |text: &str| text.parse::<After>().unwrap();
    let question = JobMessage::Await {
        job,
        project: "shop".into(),
        items: vec![after("db:healthy"), after("migrate:succeeded")],
        pinned: Default::default(),
    };
    let items = vec![(0, true), (1, false)];
    vec![
        ("sync-dated", Message::Gossip(sync)),
        ("await", Message::Jobs(question)),
        ("awaited", Message::Jobs(JobMessage::Awaited { job, items })),
    ]
}
