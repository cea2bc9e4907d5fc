//! The membership commands, and the limits that other nodes impose on a worker.

mod calls;
mod lookups;
mod plan;
mod view;
mod warnings;

use std::sync::Arc;

use data_encoding::BASE32_NOPAD;
use rand::TryRng;
use rand::rngs::SysRng;
use starling_api::{
    ApiError, MemberRole, NewJoinToken, TrustChange, TrustChanged, TrustView, codes,
};
use starling_engine::trust::{Mode, TrustCommand, TrustError};
use starling_engine::{Command, CommandError, Engine};
use starling_gossip::MemberState;
use starling_local::handle::Handle;
use starling_net::is_relay_addr;
use starling_sorted::Order as _;
use starling_wire::token::{Credential, InviteKey, Token};
use starling_wire::trust::{Action, Invite, KeyId, NodeRole};
use starling_wire::{Ed25519, NodeId, Signer};

use crate::join::Membership;
pub use calls::{Access, Permit};
pub use lookups::check_job_lists;
use plan::impossible;
pub use starling_spec::labels::INGRESS_GRANT;
use view::Snapshot;
pub use view::known_nodes;
pub use warnings::own_warnings;

/// Maximum number of other members whose addresses are included in a token.
const TOKEN_MEMBERS: usize = 4;
const RECOVERY_PREFIX: &str = "starling-recovery-";

/// Serves the membership requests of the API.
#[derive(Clone, Copy)]
pub struct Members<'a> {
    pub handle: &'a Handle,
    pub membership: &'a Membership,
}

impl Members<'_> {
    /// The members and tokens.
    pub async fn view(self) -> Result<TrustView, ApiError> {
        Ok(self.snapshot().await?.view())
    }

    /// Changes the membership. The entry is signed by the recovery key if there is one, and else by this node.
    pub async fn change(
        self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> Result<TrustChanged, ApiError> {
        let before = self.snapshot().await?;
        let signer = recovery_key.map(|key| recovery_signer(&before, &change, &key));
        let signer = signer.transpose()?.map(Arc::new);
        if signer.is_none() && !before.roster.is_admin(&before.me) {
            return Err(calls::forbidden("change the membership"));
        }
        let mut recovery_key = None;
        let action = match change {
            TrustChange::IssueToken { token } => return self.issue(&before, &token).await,
            TrustChange::Enable { nodes } => before.enable(&nodes, self.membership)?,
            _ if before.roster.mode() == Mode::SharedSecret => {
                let remedy =
                    "upgrade all nodes, then run `starling trust enable` and `starling trust lock`";
                return Err(impossible("the cluster has no membership log", remedy));
            }
            TrustChange::CreateRecoveryKey { replace_lost } => {
                if signer.is_none() && !replace_lost && before.roster.recovery_key().is_some() {
                    let remedy = "pass the current key with --recovery-key to replace it, or --replace-lost if you no longer have it";
                    return Err(impossible("the cluster already has a recovery key", remedy));
                }
                let seed = random_seed()?;
                let text = BASE32_NOPAD.encode(&seed).to_lowercase();
                recovery_key = Some(format!("{RECOVERY_PREFIX}{text}"));
                let key = public_key(&seed);
                Action::RecoveryKey { key }
            }
            TrustChange::RevokeToken { id } => before.revoke(&id)?,
            TrustChange::Expel { node, force } => before.expel(&node, force)?,
            TrustChange::Grant { node, role, labels } => before.grant(&node, role, labels)?,
            TrustChange::Confirm { node } => before.grant(&node, None, None)?,
            TrustChange::Lock {} => before.lock()?,
        };
        if !before.has_done(&action) {
            for action in [action.clone()]
                .into_iter()
                .chain(before.settlement(&action))
            {
                let is_repeated = matches!(&action, Action::Expel { node, .. } if before.roster.is_expelled(node));
                match self.append(action, signer.clone()).await {
                    // The signer's rights are later than the dispute, so the other side does not accept them.
                    Err(error) if is_repeated && error.code == codes::IMPOSSIBLE => {
                        return Err(impossible(
                            "the node is expelled here, and this key cannot decide its dispute on other nodes",
                            "join the nodes that still report the conflict again, with new keys",
                        ));
                    }
                    appended => appended?,
                }
            }
        }
        let mut changed = self.snapshot().await?.report(&action);
        changed.recovery_key = recovery_key;
        Ok(changed)
    }

    /// Isolates a project, unless it is isolated.
    pub async fn isolate(self, project: &str) -> Result<(), ApiError> {
        let state = self.snapshot().await?;
        let action = state.isolate(project)?;
        match state.has_done(&action) {
            true => Ok(()),
            false => self.append(action, None).await,
        }
    }

    /// The token without limits. It stays the same until it is revoked.
    pub async fn default_token(self) -> Result<String, ApiError> {
        let change = TrustChange::IssueToken {
            token: NewJoinToken::default(),
        };
        Ok(self.change(change, None).await?.token.unwrap_or_default())
    }

    /// Finds a member or former member by name or ID prefix.
    pub async fn resolve(self, node: &str) -> Result<NodeId, ApiError> {
        self.snapshot().await?.resolve(node)
    }

    async fn snapshot(self) -> Result<Snapshot, ApiError> {
        Ok(self.handle.read(Snapshot::of).await?)
    }

    async fn append(self, action: Action, signer: Option<Arc<Ed25519>>) -> Result<(), ApiError> {
        let command = match signer {
            None => TrustCommand::Append(action),
            Some(signer) => {
                let sign = move |engine: &Engine| {
                    let date = engine.cluster_time(engine.gossip().now());
                    engine.trust_log().clone().append(&*signer, date, action)
                };
                let entry = self.handle.read(sign).await?;
                TrustCommand::Merge(vec![entry.map_err(|error| refused(&error))?])
            }
        };
        match self.handle.command(Command::Trust(command)).await? {
            Ok(_) => Ok(()),
            Err(CommandError::Trust(error)) => Err(refused(&error)),
            Err(error @ CommandError::Storage(_)) => {
                Err(ApiError::new(codes::STORAGE, error.to_string()))
            }
            Err(error) => Err(ApiError::new(codes::UNAVAILABLE, error.to_string())),
        }
    }

    async fn issue(
        self,
        state: &Snapshot,
        wanted: &NewJoinToken,
    ) -> Result<TrustChanged, ApiError> {
        let seeds = self.handle.read(seeds).await??;
        let is_default = *wanted == NewJoinToken::default();
        let mut changed = TrustChanged::default();
        let is_locked = state.roster.mode() == Mode::Locked;
        let Some(genesis) = state.roster.genesis().filter(|_| is_locked) else {
            let secret = self.membership.secret().filter(|_| is_default);
            let secret = secret.ok_or_else(|| {
                let problem = "a token has a role or limits only in a locked cluster";
                impossible(
                    problem,
                    "run `starling trust enable` and `starling trust lock`",
                )
            })?;
            let token = Token::new(Credential::Secret(*secret.as_bytes()), seeds);
            changed.token = Some(token.print());
            return Ok(changed);
        };
        let seed = match is_default {
            true => self.default_seed(state),
            false => random_seed()?,
        };
        let key = public_key(&seed);
        let has_invite = || self.handle.roster().borrow().invites().contains_key(&key);
        if !has_invite() {
            let action = Action::Invite(invite(state, key, wanted)?);
            // A concurrent request may have added the default token.
            let appended = self.append(action, None).await;
            appended.or_else(
                |error| match error.code == codes::IMPOSSIBLE && has_invite() {
                    true => Ok(()),
                    false => Err(error),
                },
            )?;
        }
        let cluster = *self.membership.cluster_id().as_bytes();
        let credential = Credential::Invite(InviteKey::new(cluster, genesis.0, seed));
        changed.token = Some(Token::new(credential, seeds).print());
        changed.tokens.extend(self.snapshot().await?.token(&key));
        Ok(changed)
    }

    /// The first generation of this node's default token that has not been revoked.
    fn default_seed(self, state: &Snapshot) -> [u8; 32] {
        let mut generation = 0;
        loop {
            let seed = self.membership.invite_key(generation);
            match state.roster.invites().get(&public_key(&seed)) {
                Some(known) if known.is_revoked => generation += 1,
                _ => return seed,
            }
        }
    }
}

fn invite(state: &Snapshot, key: KeyId, wanted: &NewJoinToken) -> Result<Invite, ApiError> {
    if wanted.uses == Some(0) {
        let problem = "a token must admit at least one node";
        return Err(ApiError::invalid("uses", problem, "use 1 or more"));
    }
    let valid_for = wanted.valid_for.as_ref();
    let millis = valid_for.map(|time| time.long_millis("valid_for"));
    let mut invite = Invite::new(key, node_role(wanted.role));
    invite.labels = plan::granted_labels(&wanted.labels)?;
    invite.uses = wanted.uses;
    invite.expires =
        (millis.transpose()?).map(|ms| state.date + std::time::Duration::from_millis(ms));
    Ok(invite)
}

const fn node_role(role: MemberRole) -> NodeRole {
    match role {
        MemberRole::Admin => NodeRole::Admin,
        _ => NodeRole::Worker,
    }
}

/// The addresses for a token: this node's, and those of a few live members.
fn seeds(engine: &Engine) -> Result<Vec<(NodeId, Vec<String>)>, ApiError> {
    let (gossip, me) = (engine.gossip(), engine.gossip().me());
    let mut others: Vec<_> = gossip
        .members()
        .filter(|member| member.node != me && member.state == MemberState::Alive)
        .filter_map(|member| Some((member.node, member.fixed?.addrs.clone())))
        .collect();
    // A node that uses a relay may accept no connections from the new machine.
    others.order_by_key(|(_, addrs)| addrs.iter().any(|addr| is_relay_addr(addr)));
    others.truncate(TOKEN_MEMBERS);
    others.insert(0, (me, gossip.my_fixed().addrs.clone()));
    if others.iter().all(|(_, addrs)| addrs.is_empty()) {
        let problem = "this node has no address that another machine could reach";
        let remedy =
            "start it with --listen or --advertise, or with --advertise-loopback for a test";
        return Err(ApiError::new(codes::UNAVAILABLE, problem).with_remedy(remedy));
    }
    Ok(others)
}

/// Checks that `text` is the cluster's recovery key, and that it may make the change.
fn recovery_signer(
    state: &Snapshot,
    change: &TrustChange,
    text: &str,
) -> Result<Ed25519, ApiError> {
    if !matches!(
        change,
        TrustChange::Expel { .. }
            | TrustChange::Grant { .. }
            | TrustChange::CreateRecoveryKey { .. }
    ) {
        let problem = "the recovery key can only expel a node, change its role or replace itself";
        return Err(impossible(
            problem,
            "promote a node with it, and use that node",
        ));
    }
    let seed = recovery_seed(text);
    let seed = seed.filter(|seed| state.roster.recovery_keys().contains(&public_key(seed)));
    seed.map(|seed| Ed25519::from_seed(&seed)).ok_or_else(|| {
        ApiError::new(codes::FORBIDDEN, "this is not the cluster's recovery key")
            .with_remedy("use the whole line that `starling recovery-key` wrote last; if that replaced a lost key, a later use of the lost one has voided it")
    })
}

/// Parses the line that `starling recovery-key` prints.
pub fn recovery_seed(text: &str) -> Option<[u8; 32]> {
    let encoded = text.trim().strip_prefix(RECOVERY_PREFIX)?.to_uppercase();
    let seed = BASE32_NOPAD.decode(encoded.as_bytes()).ok()?;
    seed.try_into().ok()
}

fn public_key(seed: &[u8; 32]) -> KeyId {
    Ed25519::from_seed(seed).node().into()
}

fn random_seed() -> Result<[u8; 32], ApiError> {
    let mut seed = [0; 32];
    let filled = SysRng.try_fill_bytes(&mut seed);
    filled.map_err(|error| ApiError::internal(format!("cannot get random numbers: {error}")))?;
    Ok(seed)
}

fn refused(error: &TrustError) -> ApiError {
    ApiError::new(codes::IMPOSSIBLE, error.to_string())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
