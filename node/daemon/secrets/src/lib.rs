//! Secrets that are sealed to the nodes that need them.
//!
//! ```text
//!   API ── manage ──▶ catalog of an admin ◀── repair ──▶ catalogs of the other holders (holders: the rule)
//!                        │ serve, release: checks the claim and the granted labels
//!                        ├──▶ host ── copies (sealed, on disk) ── tmpfs (clear) ──▶ task
//!                        ├──▶ standby (a worker that owns the job) ── copies ── release ──▶ host
//!                        ├──▶ certificates (sealed, on disk) ──▶ ingress
//!                        └──▶ recovery: backups on workers, sealed to the recovery key
//! ```
//!
//! The engine knows only the names and versions in a job's spec.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod backups;
mod call;
mod catalog;
mod certificates;
mod copies;
mod dns_orders;
mod error;
mod holders;
mod host;
mod logins;
mod manage;
mod order;
mod recovery;
mod release;
mod repair;
mod report;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;
mod seal;
mod serve;
mod standby;
mod survey;
mod tmpfs;

use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use starling_api::{ApiError, NodeRef};
use starling_engine::Engine;
use starling_local::clock::Clock;
use starling_local::handle::Handle;
use starling_peer::Peers;
use starling_peer::call::Call;
use starling_peer::secrets::{SecretCall, SecretId};
use starling_placement::Capability;
use starling_sorted::{Order as _, SortedSet};
use starling_spec::Epoch;
use starling_trust::audit::Audit;
pub use starling_trust::members::INGRESS_GRANT;
use starling_types::codec;
use starling_types::ids::{NodeId, TaskId};
use starling_views::views::node_ref;

pub use backups::{SavedSecret, SecretsForBackup};
use catalog::Catalog;
pub use certificates::TlsSecret;
use copies::Copies;
pub use dns_orders::{DnsOrder, parse_variables};
pub use error::SecretError;
pub use recovery::Restored;
pub use report::SecretsStatus;
pub use seal::{Sealed, SealingKey};
pub use tmpfs::ScratchDir;
use tmpfs::Tmpfs;

/// The subdirectory of the data directory.
const DIRECTORY: &str = "secrets";
/// Maximum number of nodes that are queried at a time.
const CONCURRENT_CALLS: usize = 64;

type Key = (TaskId, Epoch);

/// The parts of the node that the secrets use.
pub struct Parts {
    pub me: NodeId,
    pub key: SealingKey,
    pub handle: Handle,
    pub net: Arc<dyn Peers>,
    pub clock: Clock,
    pub audit: Audit,
}

/// The secrets service of a node. Clones share their state.
#[derive(Clone)]
pub struct Secrets(Arc<Shared>);

struct Shared {
    node: Parts,
    /// The values of which this node is a holder.
    catalog: Catalog,
    /// The TLS keys that this node serves as an ingress.
    certificates: Catalog,
    copies: Copies,
    /// The nodes to which this one has released values as a standby. The entries have no values.
    relayed: Catalog,
    /// The versions that this standby knows to be removed.
    withdrawn: Mutex<SortedSet<SecretId>>,
    backups: recovery::Store,
    tmpfs: Tmpfs,
    waits: host::Waits,
    /// Held while a version is created, so that this node never uses a number twice.
    numbering: tokio::sync::Mutex<()>,
}

impl Secrets {
    /// A private directory in memory, for a program that writes keys.
    pub fn scratch_dir(&self) -> Result<ScratchDir, SecretError> {
        self.0.tmpfs.scratch()
    }

    /// Opens the stored secrets, and deletes the clear values of allocations that are not in `held`. Blocks.
    pub fn open(data_dir: &Path, node: Parts, held: &SortedSet<Key>) -> Result<Self, SecretError> {
        let dir = data_dir.join(DIRECTORY);
        Ok(Self(Arc::new(Shared {
            catalog: Catalog::open(&dir.join("held"), node.key.clone())?,
            certificates: Catalog::open(&dir.join("certificates"), node.key.clone())?,
            copies: Copies::open(&dir.join("jobs"), node.key.clone())?,
            relayed: Catalog::open(&dir.join("relayed"), node.key.clone())?,
            withdrawn: Mutex::default(),
            backups: recovery::Store::open(&dir.join("backups"))?,
            tmpfs: Tmpfs::open(tmpfs::candidates(), data_dir, held),
            waits: host::Waits::default(),
            numbering: tokio::sync::Mutex::default(),
            node,
        })))
    }

    /// Keeps each value on its holders, standbys and backup nodes, and deletes the copies that are not needed. Never returns.
    pub async fn maintain(self) {
        tokio::join!(
            self.keep_repaired(),
            self.keep_backed_up(),
            self.refresh_backups(),
            self.adopt_on_promotion(),
            self.stand_by(),
            self.expire_copies(),
            self.follow_ingress_grant(),
        );
    }

    /// The live nodes that support secrets, including this one.
    async fn nodes(&self) -> Result<Vec<NodeId>, ApiError> {
        let read = |engine: &Engine| {
            let (gossip, capability) = (engine.gossip(), Capability::SECRETS);
            let capable = gossip.members().filter(|member| {
                let label = member.fixed.and_then(|it| it.labels.get(capability.label));
                member.state.is_live() && label.is_some_and(|it| it == capability.value)
            });
            let nodes = capable.map(|member| member.node).chain([gossip.me()]);
            Vec::from_iter(SortedSet::from_iter(nodes))
        };
        Ok(self.0.node.handle.read(read).await?)
    }

    /// The nodes that can be holders.
    async fn admins(&self) -> Result<Vec<NodeId>, ApiError> {
        let (mut nodes, roster) = (self.nodes().await?, self.roster());
        nodes.retain(|node| roster.is_admin(node));
        Ok(nodes)
    }

    async fn workers(&self) -> Result<Vec<NodeId>, ApiError> {
        let (mut nodes, roster) = (self.nodes().await?, self.roster());
        nodes.retain(|node| roster.is_member(node) && !roster.is_admin(node));
        Ok(nodes)
    }

    fn is_admin(&self) -> bool {
        self.roster().is_admin(&self.0.node.me)
    }

    /// The cluster's time, in milliseconds since 1970.
    async fn cluster_time_ms(&self) -> Result<u64, ApiError> {
        let read = |engine: &Engine| engine.cluster_time(engine.gossip().now());
        Ok(self.0.node.handle.read(read).await?.as_millis())
    }

    /// Describes nodes, sorted by name.
    async fn names(&self, nodes: Vec<NodeId>) -> Result<Vec<NodeRef>, ApiError> {
        let read =
            move |engine: &Engine| Vec::from_iter(nodes.iter().map(|it| node_ref(engine, it)));
        let mut names = self.0.node.handle.read(read).await?;
        names.order_by(|one, other| one.name.cmp(&other.name));
        Ok(names)
    }

    async fn name_of(&self, node: NodeId) -> String {
        let name = self.0.node.handle.read(move |it| node_ref(it, &node)).await;
        name.map_or_else(|_| node.short(), |it| it.label().to_owned())
    }

    fn roster(&self) -> Arc<starling_engine::trust::Roster> {
        Arc::clone(&self.0.node.handle.roster().borrow())
    }

    /// Sends a request to a node, which may be this one.
    async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        call: &impl Call<Request = SecretCall, Reply = T>,
    ) -> Result<T, ApiError> {
        if node != self.0.node.me {
            return starling_peer::ask(&*self.0.node.net, node, call).await;
        }
        let response = self.answer(node, call.request()).await;
        codec::decode_shared(&response, response.len())
            .map_err(|error| ApiError::internal(error.to_string()))?
    }

    /// Sends a request to several nodes. Returns the responses, and the nodes that gave none.
    async fn ask_each<T: DeserializeOwned>(
        &self,
        nodes: Vec<NodeId>,
        call: &impl Call<Request = SecretCall, Reply = T>,
    ) -> (Vec<(NodeId, T)>, Vec<NodeId>) {
        let calls = futures::stream::iter(nodes)
            .map(|node| async move { (node, self.ask(node, call).await) });
        let mut calls = calls.buffer_unordered(CONCURRENT_CALLS);
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        while let Some((node, answer)) = calls.next().await {
            match answer {
                Ok(answer) => answers.push((node, answer)),
                Err(_) => silent.push(node),
            }
        }
        (answers, silent)
    }

    /// Runs work that uses the disk.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, SecretError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let shared = Arc::clone(&self.0);
        let result = starling_spawn::spawn_blocking(move || work(&shared)).await;
        Ok(result.map_err(|error| ApiError::internal(error.to_string()))??)
    }
}

pub fn random<const N: usize>() -> Result<[u8; N], SecretError> {
    let mut bytes = [0; N];
    let filled = rand::TryRng::try_fill_bytes(&mut rand::rngs::SysRng, &mut bytes);
    filled.map_err(|_| SecretError::NoRandomness)?;
    Ok(bytes)
}
