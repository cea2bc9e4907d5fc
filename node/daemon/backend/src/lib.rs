//! Cluster-wide API requests, which any node can serve. Data that this node lacks is requested from other nodes over
//! the links that carry gossip.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod anonymous_volumes;
mod attempts;
mod backend;
mod backlog;
mod backups;
mod batch;
mod certificates;
mod checks;
mod declared;
mod exec;
mod exposure;
mod fault_plan;
mod faults;
mod fleet;
mod forget;
mod gather;
mod images;
mod isolation;
mod job_logs;
mod keys;
mod lifecycle;
mod links;
mod lookup;
mod membership;
mod metrics;
mod moving_in;
mod node_service;
pub mod notify;
mod offers;
mod performance;
mod published_hosts;
mod removal;
mod runs;
mod secrets;
mod serve;
mod services;
mod sharing;
mod snapshot;
mod status;
mod task_logs;
mod tokens;
mod updates;
mod usage;
mod volume_archives;
mod volume_moves;
mod volume_recovery;
mod volume_status;
mod volumes;
mod warn;
mod why;

use std::path::Path;
use std::sync::Arc;

use starling_api::NodeRef;
use starling_net::Net;
use starling_transfer::Contents;
use starling_trust::join::Membership;
use starling_wire::NodeId;

pub use backups::BackupService;
pub use exec::Sessions;
pub use fleet::{Labels, PulledImages, append_action};
pub use forget::forget;
pub use keys::Keys;
pub use node_service::NodeService;
pub use published_hosts::ReservedHosts;
pub use serve::serve;
pub use usage::UsageLog;

/// This node's access to the whole cluster.
#[derive(Clone)]
pub struct Cluster {
    pub local: NodeService,
    pub contents: Contents,
    pub net: Net,
    pub membership: Membership,
    pub me: NodeRef,

    pub data_dir: Arc<Path>,
}

/// The node to query about a job.
enum Owner {
    Local,
    Remote(NodeId),
}
