//! The division of the nodes between two versions of a service on each node, during a staged update. The nodes are ordered
//! by wave and ID, and those up to a frontier run the new version. So a node that returns or joins needs no record.

use std::sync::Arc;

use starling_gossip::Gossip;
use starling_wire::{JobSpec, NodeId};

use super::Job;

/// The nodes of one version.
#[derive(Clone, Debug)]
pub(crate) struct Territory {
    update: Arc<JobSpec>,
    frontier: u64,
    is_new: bool,
}

/// A node's place in the order of an update. It is never 0. `None` if the node's labels are unknown.
pub(crate) fn position(update: &JobSpec, node: &NodeId, gossip: &Gossip) -> Option<u64> {
    let (labels, waves) = (&gossip.member(node)?.fixed?.labels, &update.stages()?.waves);
    let wave = waves
        .iter()
        .position(|it| it.met_by(labels))
        .unwrap_or(waves.len());
    let id = node
        .0
        .iter()
        .take(6)
        .fold(0, |id, byte| id << 8 | u64::from(*byte));
    Some((wave as u64 + 1) << 48 | id)
}

/// The wave of a position, from 0.
pub(crate) const fn wave_at(position: u64) -> u32 {
    ((position >> 48) as u32).saturating_sub(1)
}

impl Job {
    /// Whether the job is an update that proceeds by a frontier, and not by counts.
    pub(crate) fn advances_by_node(&self) -> bool {
        self.spec.sharing.each_node
            && self.spec.stages().is_some()
            && self.is_updating()
            && !self.update.given_up
    }

    /// The nodes of this update, or those of the version that it replaces.
    pub(crate) fn territory(&self, is_new: bool) -> Option<Territory> {
        self.advances_by_node().then(|| Territory {
            update: Arc::clone(&self.spec),
            frontier: self.staging.frontier,
            is_new,
        })
    }

    /// Whether a staged update gives a node to another version.
    pub(crate) fn is_foreign(&self, node: &NodeId, gossip: &Gossip) -> bool {
        let own = self.territory(true);
        own.as_ref().or(self.remainder.as_ref()).is_some_and(|it| {
            position(&it.update, node, gossip).is_some_and(|at| (at <= it.frontier) != it.is_new)
        })
    }
}
