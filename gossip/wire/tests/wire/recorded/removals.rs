//! Samples of the messages about removed nodes.

use starling_wire::Time;
use starling_wire::jobs::JobMessage;
use starling_wire::removals::{Removal, RemovalMessage};

pub(crate) fn messages() -> [(&'static str, JobMessage); 2] {
    let entry = Removal {
        at: Time(6),
        node: super::node(2),
        incarnation: 3,
        is_removed: true,
    };
    [
        ("removals", RemovalMessage::Entries(vec![entry])),
        ("removals-sum", RemovalMessage::Sum(7, true)),
    ]
    .map(|(name, message)| (name, JobMessage::Removals(message)))
}
