//! Serving a request to join. An admin signs the admission, and a worker forwards the request to an admin.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_engine::trust::TrustCommand;
use starling_engine::{Command, CommandError, Engine};
use starling_gossip::MemberState;
use starling_gossip::trust::TrustError;
use starling_local::handle::Handle;
use starling_peer::{PeerRequest, ask};
use starling_sorted::Order as _;
use starling_wire::trust::InviteProof;
use starling_wire::{Ed25519, NodeId};
use tokio::time::timeout;

use super::{Daemon, Membership};

starling_peer::calls! { PeerRequest: pub Join { proof: InviteProof, name: String } -> Result<(), Denial>; }

/// Maximum number of admins that a worker asks.
const MAX_ADMINS: usize = 3;
/// Maximum time for an admission to reach the worker that forwarded the request.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a node is not admitted. The messages address that node's operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denial {
    #[error("the token has expired")]
    Expired,
    #[error("the token was revoked")]
    Revoked,
    #[error("the token is used up")]
    UsedUp,
    #[error("the member does not know this token; it may not have heard of it yet")]
    UnknownToken,
    #[error(
        "the member is a worker and reaches no admin node, which must approve a new node; start an admin node"
    )]
    NoAdmin,
    #[error("the member cannot record the admission; see its log")]
    Failed,
    #[error(
        "this node was expelled from the cluster; to return, stop the daemon, delete node.key from its data \
         directory, and start it with --join-file and a new token"
    )]
    Expelled,
    #[error(
        "this node's admission is suspended until an admin confirms it; see `starling trust` on an admin node"
    )]
    Suspended,
    #[error(
        "the cluster is locked and its membership log does not list this node; tokens from before \
         `starling trust lock` no longer work"
    )]
    NotListed,
}

impl Denial {
    /// Whether a retry would fail too.
    pub(super) const fn is_permanent(self) -> bool {
        !matches!(self, Self::UnknownToken | Self::NoAdmin | Self::Failed)
    }

    /// The reason, for the operator of the node that refuses.
    pub(super) const fn for_member(self) -> &'static str {
        match self {
            Self::Expired => "its token has expired",
            Self::Revoked => "its token was revoked",
            Self::UsedUp => "its token is used up",
            Self::UnknownToken => "its token is unknown",
            Self::NoAdmin => "no admin node is reachable",
            Self::Failed => "its admission cannot be recorded",
            Self::Expelled => "it was expelled",
            Self::Suspended => "its admission is suspended",
            Self::NotListed => "it is not a member of this cluster",
        }
    }
}

/// Admits the subject of the proof on this node, which must be an admin. The entry is on disk when this returns.
pub async fn admit(handle: &Handle, proof: InviteProof, name: &str) -> Result<(), Denial> {
    let name = name.chars().filter(|c| !c.is_control()).collect();
    let command = Command::Trust(TrustCommand::Admit { proof, name });
    match handle.command(command).await.map_err(|_| Denial::Failed)? {
        Ok(_) => Ok(()),
        Err(CommandError::Trust(TrustError::TokenExpired)) => Err(Denial::Expired),
        Err(CommandError::Trust(TrustError::TokenRevoked)) => Err(Denial::Revoked),
        Err(CommandError::Trust(TrustError::TokenUsedUp)) => Err(Denial::UsedUp),
        Err(CommandError::Trust(TrustError::UnknownToken)) => Err(Denial::UnknownToken),
        Err(CommandError::Trust(TrustError::Suspended(_))) => Err(Denial::Suspended),
        Err(CommandError::Trust(TrustError::Expelled(_))) => Err(Denial::Expelled),
        Err(error) => {
            tracing::warn!(node = %NodeId(proof.subject.0).short(), %error, "cannot admit a node");
            Err(Denial::Failed)
        }
    }
}

impl Membership {
    /// Serves an unknown peer's request to join. On success, this node's roster lists the peer.
    pub(super) async fn serve_join(
        &self,
        daemon: &Daemon,
        peer: NodeId,
        proof: InviteProof,
        name: String,
    ) -> Result<(), Denial> {
        let roster = self.roster();
        let invite = roster.invites().get(&proof.invite);
        let (invite, genesis) = invite.zip(roster.genesis()).ok_or(Denial::UnknownToken)?;
        if proof.subject != peer.into() || !proof.verify(&Ed25519::from_seed(&self.0.key), genesis)
        {
            return Err(Denial::UnknownToken);
        }
        if invite.is_revoked {
            return Err(Denial::Revoked);
        }
        let _turn = self.0.unknown_peers.acquire().await;
        if roster.is_admin(&self.0.me) {
            admit(&daemon.handle, proof, &name).await?;
        } else {
            forward(daemon, &Join { proof, name }).await?;
        }
        let mut rosters = daemon.handle.roster();
        let listed = rosters.wait_for(|roster| roster.member(&peer).is_some());
        match timeout(SPREAD_TIMEOUT, listed).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Denial::Failed),
        }
    }
}

/// Asks admins in turn, until one admits the node or refuses it permanently.
async fn forward(daemon: &Daemon, request: &Join) -> Result<(), Denial> {
    let admins = daemon.handle.read(live_admins).await;
    let mut denial = Denial::NoAdmin;
    for (admin, addrs) in admins.map_err(|_| Denial::Failed)? {
        daemon.net.dial(admin, addrs);
        match ask(&daemon.net, admin, request).await {
            Ok(Err(refused)) if !refused.is_permanent() => denial = refused,
            Ok(outcome) => return outcome,
            Err(error) => tracing::debug!(admin = %admin.short(), %error, "cannot forward a join"),
        }
    }
    Err(denial)
}

/// A few live admins and their addresses, linked ones first.
fn live_admins(engine: &Engine) -> Vec<(NodeId, Vec<String>)> {
    let mut admins: Vec<_> = engine.gossip().members().collect();
    admins.retain(|it| it.state == MemberState::Alive && engine.roster().is_admin(&it.node));
    admins.order_by_key(|admin| !admin.linked);
    let admins = admins.into_iter().take(MAX_ADMINS);
    admins
        .map(|it| {
            (
                it.node,
                it.fixed
                    .map(|fixed| fixed.addrs.clone())
                    .unwrap_or_default(),
            )
        })
        .collect()
}
