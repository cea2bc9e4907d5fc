//! The cluster, as any of its nodes answers for it: what this node does not hold is asked of the
//! others, over the same links that carry gossip.

mod anonymous_volumes;
mod backend;
mod best_told;
mod faults;
mod forget;
mod gather;
mod images;
mod inside;
mod job_logs;
mod keys;
mod metrics;
mod node_service;
mod partitions;
mod peer;
mod runs;
mod serve;
mod services;
mod task_logs;
mod tokens;
mod updates;
mod volume_archives;
mod volume_moves;
mod volume_recovery;
mod volume_status;
mod volumes;
mod warn;

pub(crate) use backend::Cluster;
pub(crate) use forget::forget;
pub(crate) use inside::Sessions;
pub(crate) use keys::Keys;
pub(crate) use node_service::NodeService;
pub(crate) use peer::{PeerRequest, ask, items, open};
pub(crate) use serve::serve;
