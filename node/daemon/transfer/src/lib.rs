//! Transfers content between nodes. A job's files are fetched from any node that has them, and retained where they are
//! needed.
//!
//! ```text
//!   client ── API ──> store of the accepting node ──> stores of the other owners            (keep)
//!                                 └─────────────────> store of each host ──> task directory (stage)
//! ```
//!
//! The engine knows only the file list in a job's spec. This module decides when files are fetched, and from which
//! node.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod budget;
mod chunk_stream;
mod collect;
mod downloaders;
mod export;
pub mod fetch;
mod image;
mod image_dirs;
mod inputs;
mod items;
pub mod keep;
mod keep_images;
mod rate_limit;
mod results;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;
mod serve;
mod spread;
mod stage;
mod window;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use starling_api::{Event, EventKind, NodeRef};
use starling_content::{ResultStore, Store};
use starling_exec::Containers;
use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_peer::Peers;
use starling_sorted::{Order as _, SortedMap};
use starling_wire::{Digest, JobId, NodeId};
use tokio::sync::Semaphore;

use budget::UploadBudget;
use downloaders::Downloads;
use rate_limit::RateLimit;

pub use export::Offer;
pub use fetch::{FetchError, Label};
pub use image_dirs::ImageDirs;
pub use keep::{keep, keep_declared};
pub use keep_images::keep_images;
pub use stage::Stage;

/// Maximum number of concurrent downloads.
const FETCHES: usize = 4;
/// Maximum number of chunk requests that are read from disk and sent concurrently.
const SERVED: usize = 16;
/// Maximum number of nodes at this site that are asked for content before the owners at other sites.
const MAX_NEAR_HOLDERS: usize = 16;

/// The content service of a node. Clones share their state.
#[derive(Clone)]
pub struct Contents {
    shared: Arc<Shared>,
}

struct Shared {
    store: Store,
    handle: Handle,
    net: Arc<dyn Peers>,
    me: NodeRef,
    clock: Clock,
    rate_limit: RateLimit,
    budget: UploadBudget,
    downloads: Downloads,
    /// Maximum time without progress in a transfer.
    fetch_timeout: Duration,
    containers: Containers,
    /// The directories whose files other nodes may fetch.
    images: ImageDirs,
    /// The digests of exported images and files, by source and ID.
    exported: tokio::sync::Mutex<SortedMap<String, Digest>>,
    /// The collected output files of tasks.
    results: ResultStore,
    merged: inputs::Merged,
    items: items::ItemCache,
    fetches: Semaphore,
    served: Arc<Semaphore>,
    /// One lock per download in progress, so that concurrent requests share it.
    in_progress: Mutex<SortedMap<Digest, Arc<tokio::sync::Mutex<()>>>>,
}

impl Contents {
    /// Creates the service. `results` is the directory for result records, `rate` the upload limit in bytes per second,
    /// and `images` the directories whose files other nodes may fetch.
    pub fn new(
        store: Store,
        results: &Path,
        containers: Containers,
        handle: Handle,
        net: Arc<dyn Peers>,
        (me, clock): (NodeRef, Clock),
        (rate, fetch_timeout, images): (Option<u64>, Duration, ImageDirs),
    ) -> io::Result<Self> {
        let results = ResultStore::open(results, &store)?;
        Ok(Self {
            shared: Arc::new(Shared {
                store,
                handle,
                net,
                me,
                clock,
                rate_limit: RateLimit::new(rate),
                budget: UploadBudget::new(),
                downloads: Downloads::default(),
                fetch_timeout,
                containers,
                images,
                exported: tokio::sync::Mutex::default(),
                results,
                merged: inputs::Merged::default(),
                items: items::ItemCache::default(),
                fetches: Semaphore::new(FETCHES),
                served: Arc::new(Semaphore::new(SERVED)),
                in_progress: Mutex::default(),
            }),
        })
    }

    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    /// The other live nodes, in the order in which they are asked for content.
    async fn holders(&self, job: Option<JobId>) -> Vec<NodeId> {
        let read = self.shared.handle.read(move |engine| {
            let me = engine.gossip().me();
            let owned = job
                .and_then(|job| engine.job(job))
                .map(|job| job.owners.clone());
            let hosted = || {
                let mut hosted = engine.hosted();
                hosted
                    .find(|hosted| Some(hosted.job) == job)
                    .map(|hosted| hosted.owners.to_vec())
            };
            let owners = owned.or_else(hosted).unwrap_or_default();
            let gossip = engine.gossip();
            let live = gossip.members().filter(|member| member.state.is_live());
            let others = live.map(|member| member.node).filter(|node| *node != me);
            // A node without a route has no measured link, so it may be anywhere.
            let is_near = |node: &NodeId| !gossip.is_remote(node) && gossip.has_route(node);
            order_holders(others.collect(), &owners, is_near)
        });
        read.await.unwrap_or_default()
    }

    fn is_admin(&self, node: &NodeId) -> bool {
        self.shared.handle.roster().borrow().is_admin(node)
    }

    /// A node's name for messages, or its short ID if the name is unknown.
    async fn node_name(&self, node: NodeId) -> String {
        let name = self
            .shared
            .handle
            .read(move |engine| Some(engine.gossip().member(&node)?.fixed?.name.clone()));
        name.await.ok().flatten().unwrap_or_else(|| node.short())
    }

    /// Logs a message and publishes it as a transfer event.
    fn emit_event(&self, label: &Label, message: String) {
        tracing::info!("{message}");
        let event = Event {
            seq: 0,
            at_ms: self.shared.clock.now().as_millis(),
            node: self.shared.me.clone(),
            kind: EventKind::Transfer,
            job: label.job.map(|job| job.to_string()),
            task: label.task.map(|task| task.to_string()),
            subject: None,
            message,
        };
        let dates = self.shared.clock.dates();
        let log = &self.shared.handle.events;
        log.push(event, dates, (None, None));
    }

    /// The lock that serializes downloads of one content.
    pub fn turn(&self, name: Digest) -> Arc<tokio::sync::Mutex<()>> {
        let turns = &self.shared.in_progress;
        let mut turns = turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(name).or_default())
    }
}

/// Orders nodes by site, and puts a job's owners first within each part. Only the owners are sure to have the job's
/// files, so a large site must not push them beyond the number of holders that a download tries.
fn order_holders(
    mut nodes: Vec<NodeId>,
    owners: &[NodeId],
    is_near: impl Fn(&NodeId) -> bool,
) -> Vec<NodeId> {
    let owner_rank = |node: &NodeId| {
        owners
            .iter()
            .position(|owner| owner == node)
            .unwrap_or(owners.len())
    };
    nodes.order_by_key(|node| (owner_rank(node), !is_near(node)));
    let near = nodes.iter().copied().filter(|node| is_near(node));
    let mut first: Vec<NodeId> = near.take(MAX_NEAR_HOLDERS).collect();
    nodes.retain(|node| !first.contains(node));
    first.extend(nodes);
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Orders the nodes up to `count`. Those with even numbers are at this site.
    fn order(count: u8, owners: [u8; 2]) -> Vec<u8> {
        let node = |tag| NodeId([tag; 32]);
        let is_near = |node: &NodeId| node.0[0].is_multiple_of(2);
        let ordered = order_holders((0..count).map(node).collect(), &owners.map(node), is_near);
        ordered.iter().map(|node| node.0[0]).collect()
    }

    #[test]
    fn this_site_is_asked_before_owners_at_other_sites() {
        assert_eq!(order(6, [3, 4]), [4, 0, 2, 3, 1, 5]);
        assert_eq!(order(200, [199, 3])[MAX_NEAR_HOLDERS..][..2], [199, 3]);
    }
}
