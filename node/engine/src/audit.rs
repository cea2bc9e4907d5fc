//! The schedule and the checksum of audits, in which an owner compares its placements with their hosts.
//!
//! Reports are resent until they are acknowledged, so audits rarely find a difference. Most are therefore one digest per
//! pair of nodes, which a host that agrees does not answer.

use starling_gossip::Gossip;
use starling_wire::ids::rendezvous;
use starling_wire::{Epoch, Health, TaskId};

use crate::groups::is_one_group;

/// One audit in this many is a full one.
const FULL_AUDIT: u32 = 6;
/// The factor by which audits are less frequent in a large cluster, where most pairs of nodes share only one task.
const LARGE_CLUSTER_STRIDE: u32 = 6;

/// The work that is due in one audit interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    None,
    Digest,
    /// Lists each placement, and asks the acting owners of other jobs whether they still act.
    Full,
}

impl Audit {
    /// The work in the interval with this number.
    pub(crate) const fn due(number: u32, gossip: &Gossip) -> Self {
        let stride = stride(gossip);
        if number.is_multiple_of(stride * FULL_AUDIT) {
            Self::Full
        } else if number.is_multiple_of(stride) {
            Self::Digest
        } else {
            Self::None
        }
    }
}

/// Number of audit intervals between two audits of a host.
pub(crate) const fn stride(gossip: &Gossip) -> u32 {
    if is_one_group(gossip) {
        1
    } else {
        LARGE_CLUSTER_STRIDE
    }
}

/// The checksum of one running placement. A digest is the exclusive or of these.
pub(crate) fn checksum(
    task: TaskId,
    (epoch, token): (Epoch, Epoch),
    is_ready: bool,
    health: Option<Health>,
) -> u64 {
    let health = health.map_or(0, |health| health as u64 + 1);
    let parts = [task.index.into(), epoch, token, is_ready.into(), health];
    parts.into_iter().fold(task.job.0, rendezvous)
}
