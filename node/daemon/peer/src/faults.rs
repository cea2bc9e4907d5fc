//! One node's part of an injected fault.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::SortedSet;
use starling_wire::{NodeId, TaskId};

/// One node's action in a fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// ID of the request that created the fault.
    pub request: u64,
    /// Delay until the fault begins.
    pub after: Duration,
    /// Duration of the fault.
    pub length: Duration,
    pub what: FaultEffect,
    /// A description for users.
    pub text: String,
}

/// The effect of a fault on a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FaultEffect {
    /// Blocks traffic between the node and these peers.
    Block {
        peers: SortedSet<NodeId>,
        block: Block,
    },
    /// Drops this fraction of outgoing frames.
    Loss(f64),
    /// Delays outgoing frames.
    Delay(Duration),
    /// Pauses the engine.
    Pause,
    /// Pauses the engine and then restarts it. With `tasks`, also kills the node's tasks.
    Crash { tasks: bool },
    /// Generates background CPU load, in millicores.
    Load(u32),
    /// Kills the node's tasks.
    Kill,
    /// Kills these tasks.
    KillTasks(SortedSet<TaskId>),
    /// Freezes these tasks.
    PauseTasks(SortedSet<TaskId>),
}

/// The traffic that is blocked between a node and a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// Blocks outgoing traffic.
    pub sends: bool,
    /// Blocks incoming traffic.
    pub hears: bool,
    /// Blocks new links, with this failure mode.
    pub links: Option<NoLink>,
}

/// The way in which a link fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NoLink {
    /// The peer closed the link and refuses new ones.
    Refused,
    /// The peer does not respond, and an existing link appears to stay open.
    Silent,
}

impl Block {
    /// Blocks all traffic.
    pub const WHOLE: Self = Self {
        sends: true,
        hears: true,
        links: Some(NoLink::Silent),
    };

    /// The union of two blocks.
    pub fn and(self, other: Self) -> Self {
        Self {
            sends: self.sends || other.sends,
            hears: self.hears || other.hears,
            links: self.links.max(other.links),
        }
    }
}
