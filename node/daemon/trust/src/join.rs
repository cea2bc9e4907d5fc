//! Admission of peers by the membership log, and joining with a token. [`Membership`] is the network's admission policy.
//! `handshake` is the exchange on a new connection, `admit` serves join requests, and `copy` keeps the files of the data
//! directory in step with the log.

mod admit;
mod copy;
mod handshake;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use starling_gossip::trust::{Log, Mode, Roster};
use starling_local::handle::Handle;
use starling_net::{AdmissionPolicy, Channel, ClusterId, ClusterSecret, Net, Rejection, Standing};
use starling_wire::token::{Credential, Token};
use starling_wire::trust::{EntryHash, InviteProof};
use starling_wire::{Ed25519, NodeId, Signer as _};
use tokio::sync::{Semaphore, SetOnce};

pub use admit::Join;
pub use admit::{Denial, admit};
pub use copy::{read_copy, write_copy};

/// Maximum number of join requests and batches of entries from unknown peers that are processed at a time.
const MAX_UNKNOWN_PEERS: usize = 2;
/// Time for the engine's notice to reach an expelled peer before its connections are closed. Its frames and new calls are
/// refused at once.
const NOTICE_DELAY: Duration = Duration::from_millis(100);

/// The ID of the cluster that a token is for.
pub fn cluster_of(token: &Token) -> ClusterId {
    match &token.credential {
        Credential::Secret(secret) => ClusterSecret::from_bytes(*secret).cluster_id(),
        Credential::Invite(key) => ClusterId::from_bytes(key.cluster),
    }
}

/// Whether the token has an invite that the node must redeem, because its log does not list it or is another one.
pub fn must_redeem(token: &Token, roster: &Roster, node: &NodeId) -> bool {
    matches!(&token.credential, Credential::Invite(key)
        if roster.genesis() != Some(EntryHash(key.genesis)) || roster.member(node).is_none())
}

/// A node's place in its cluster when the daemon starts.
pub struct Start {
    /// The seed of the node's key.
    pub key: [u8; 32],
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The cluster's secret, if the node has it.
    pub secret: Option<ClusterSecret>,
    /// The membership log. It is empty in a cluster that has only a secret, and while the node joins.
    pub log: Log,
}

/// A request to join, signed with a token's key. The key itself is not retained.
struct Application {
    genesis: EntryHash,
    proof: InviteProof,
    /// The nodes that the token names. A refusal by any other node is not believed.
    seeds: Vec<NodeId>,
}

/// The parts of the daemon that start after the network.
struct Daemon {
    handle: Handle,
    net: Net,
    name: String,
}

/// This node's membership of its cluster. Cheap to clone.
#[derive(Clone)]
pub struct Membership(Arc<Shared>);

struct Shared {
    me: NodeId,
    key: [u8; 32],
    cluster: ClusterId,
    secret: Mutex<Option<ClusterSecret>>,
    /// A recent copy of the log, so that unknown peers cause no work in the engine.
    log: Mutex<Arc<Log>>,
    application: Option<Application>,
    /// Held during an attempt to join, so that only one admin signs the admission.
    joining: tokio::sync::Mutex<()>,
    unknown_peers: Semaphore,
    has_reported_expulsion: AtomicBool,
    daemon: SetOnce<Daemon>,
}

impl Membership {
    /// The membership at the start of the daemon. The node joins with the token if its log is empty.
    pub fn new(start: Start, token: Option<&Token>) -> Self {
        let me = Ed25519::from_seed(&start.key).node();
        let application = token.and_then(|token| match &token.credential {
            Credential::Invite(key) if start.log.genesis().is_none() => {
                let genesis = EntryHash(key.genesis);
                Some(Application {
                    genesis,
                    proof: InviteProof::sign(&Ed25519::from_seed(&key.seed), genesis, me.into()),
                    seeds: token.seeds.iter().map(|(node, _)| *node).collect(),
                })
            }
            _ => None,
        });
        Self(Arc::new(Shared {
            me,
            key: start.key,
            cluster: start.cluster,
            secret: Mutex::new(start.secret),
            log: Mutex::new(Arc::new(start.log)),
            application,
            joining: tokio::sync::Mutex::default(),
            unknown_peers: Semaphore::new(MAX_UNKNOWN_PEERS),
            has_reported_expulsion: AtomicBool::new(false),
            daemon: SetOnce::new(),
        }))
    }

    /// The cluster's public ID.
    pub fn cluster_id(&self) -> ClusterId {
        self.0.cluster
    }

    /// The cluster's secret, unless the cluster is locked or this node joined without it.
    pub fn secret(&self) -> Option<ClusterSecret> {
        let is_locked = self.roster().mode() == Mode::Locked;
        self.0.secret.lock().take_if(|_| is_locked);
        self.0.secret.lock().clone()
    }

    /// The seed of the key of one of this node's tokens. It can be derived only from the node's own key.
    pub fn invite_key(&self, generation: u64) -> [u8; 32] {
        Sha256::new()
            .chain_update(b"starling invite key")
            .chain_update(self.0.key)
            .chain_update(self.0.cluster.as_bytes())
            .chain_update(generation.to_be_bytes())
            .finalize()
            .into()
    }

    /// Applies the changes of the engine's log to the network and the data directory, until the engine stops. The handle
    /// must already publish the engine's roster. Handshakes without the secret wait until this runs.
    pub async fn follow(self, handle: Handle, net: Net, name: String, dir: PathBuf) {
        // There is one daemon per membership.
        let _ = self.0.daemon.set(Daemon { handle, net, name });
        let daemon = self.0.daemon.wait().await;
        let disconnect = async {
            let mut rosters = daemon.handle.roster();
            loop {
                if rosters.borrow_and_update().is_expelled(&self.0.me) {
                    self.report_expulsion();
                }
                tokio::time::sleep(NOTICE_DELAY).await;
                daemon.net.review_peers().await;
                if rosters.changed().await.is_err() {
                    return;
                }
            }
        };
        // A slow disk must not delay a disconnection.
        tokio::join!(disconnect, self.keep_copies(&daemon.handle, dir));
    }

    fn roster(&self) -> Arc<Roster> {
        match self.0.daemon.get() {
            Some(daemon) => daemon.handle.roster().borrow().clone(),
            None => self.0.log.lock().roster().clone(),
        }
    }

    fn is_listed(&self, node: &NodeId) -> bool {
        self.roster().member(node).is_some()
    }

    /// The request to join, until the node has been admitted.
    fn application(&self) -> Option<&Application> {
        let application = self.0.application.as_ref();
        application.filter(|_| self.roster().genesis().is_none())
    }

    fn report_expulsion(&self) {
        if !self.0.has_reported_expulsion.swap(true, Ordering::Relaxed) {
            tracing::error!("{}", Denial::Expelled);
        }
    }
}

impl AdmissionPolicy for Membership {
    fn cluster(&self) -> ClusterId {
        self.cluster_id()
    }

    fn secret(&self) -> Option<ClusterSecret> {
        Self::secret(self)
    }

    fn standing(&self, peer: NodeId) -> Standing {
        let roster = self.roster();
        match (roster.member(&peer), roster.role(&peer)) {
            (Some(_), _) => Standing::Member,
            (None, Some(_)) => Standing::Unknown,
            (None, None) => Standing::Barred,
        }
    }

    fn introduce<'a>(
        &'a self,
        peer: NodeId,
        channel: Channel<'a>,
    ) -> BoxFuture<'a, Result<(), Rejection>> {
        handshake::run(self, peer, channel).boxed()
    }
}
