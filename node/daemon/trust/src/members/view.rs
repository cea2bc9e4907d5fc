//! API views of the membership.

use std::sync::Arc;

use starling_api::{
    Admission, JoinTokenState, JoinTokenView, MemberRole, MemberView, NodeRef, TrustChanged,
    TrustMode, TrustView,
};
use starling_engine::Engine;
use starling_engine::trust::{CredentialState, Mode, Roster, TrustError};
use starling_placement::constraint::replaced_names;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_views::views::node_ref;
use starling_wire::trust::{Action, GrantedLabels, KeyId, NodeRole};
use starling_wire::{NodeId, Time};

/// Number of characters of a token's public key that make its ID.
const TOKEN_ID_LEN: usize = 10;

/// A node that this node knows of, whether or not the log lists it.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeStatus {
    pub(super) name: String,
    pub(super) is_live: bool,
    /// The volumes whose home it is.
    pub(super) volumes: Vec<String>,
}

/// The state on which a membership request is decided.
pub(super) struct Snapshot {
    pub(super) me: NodeId,
    /// The cluster's wall-clock time.
    pub(super) date: Time,
    pub(super) roster: Arc<Roster>,
    /// A time that the log shows to have passed.
    pub(super) log_date: Time,
    pub(super) known: SortedMap<NodeId, NodeStatus>,
    /// The members that `nodes rm` has removed.
    pub(super) removed: SortedSet<NodeId>,
    /// The members of which other nodes may keep a void restriction.
    pub(super) contested: SortedSet<NodeId>,
}

/// The nodes that are gone, and the live ones. After a restart a dead node is no longer in the view, but partitions,
/// volumes and jobs still refer to it.
pub fn known_nodes(engine: &Engine) -> (Vec<NodeRef>, Vec<NodeRef>) {
    let gossip = engine.gossip();
    let mut gone: SortedSet<NodeId> = gossip
        .members()
        .chain(engine.missing_members())
        .map(|member| member.node)
        .collect();
    let away = engine.cuts().flat_map(|record| &record.away);
    gone.extend(
        away.filter(|(_, back)| back.is_none())
            .map(|(node, _)| *node),
    );
    gone.extend(engine.volumes().filter_map(|home| home.node));
    gone.extend(engine.jobs().flat_map(|job| &job.owners));
    gone.retain(|node| {
        !gossip.is_removed(node) && !gossip.state(node).is_some_and(|it| it.is_live())
    });
    let named = |node: NodeId| {
        let mut found = node_ref(engine, &node);
        let home = engine.volumes().find(|home| home.node == Some(node));
        if let Some(home) = home.filter(|_| found.name.is_empty()) {
            found.name.clone_from(&home.host);
        }
        found
    };
    (
        gone.into_iter().map(named).collect(),
        gossip.live().map(named).collect(),
    )
}

fn role(role: NodeRole) -> MemberRole {
    match role {
        NodeRole::Admin => MemberRole::Admin,
        _ => MemberRole::Worker,
    }
}

fn labels(labels: &GrantedLabels) -> Vec<String> {
    let text = |(key, value): (&String, &String)| match value.is_empty() {
        true => key.clone(),
        false => format!("{key}={value}"),
    };
    labels.iter().map(text).collect()
}

pub(super) fn token_id(key: &KeyId) -> String {
    key.to_string().chars().take(TOKEN_ID_LEN).collect()
}

impl Snapshot {
    pub(super) fn of(engine: &Engine) -> Self {
        let (gossip, (gone, live)) = (engine.gossip(), known_nodes(engine));
        let known = gone.into_iter().chain(live).filter_map(|node| {
            let id: NodeId = node.id.parse().ok()?;
            let member = gossip.member(&id);
            let member = member.or_else(|| engine.missing_members().find(|it| it.node == id));
            let homes = engine.volumes().filter(|home| home.node == Some(id));
            let known = NodeStatus {
                name: node.name,
                is_live: member.as_ref().is_some_and(|it| it.state.is_live()),
                volumes: homes.map(|home| home.volume.clone()).collect(),
            };
            Some((id, known))
        });
        let (log, members) = (
            engine.trust_log(),
            engine.roster().members().keys().copied(),
        );
        Self {
            log_date: log.date(),
            removed: members.clone().filter(|it| gossip.is_removed(it)).collect(),
            contested: members.filter(|it| log.is_contested(*it)).collect(),
            me: gossip.me(),
            date: engine.cluster_time(gossip.now()),
            roster: Arc::clone(engine.roster()),
            known: known.collect(),
        }
    }

    /// A node with its current name, or else the one in the log.
    pub(super) fn node(&self, node: &NodeId) -> NodeRef {
        let names = [
            self.known.get(node).map(|it| &it.name),
            self.roster.member(node).map(|it| &it.name),
            self.roster.suspended().get(node).map(|it| &it.name),
            self.roster.expelled().get(node).map(|it| &it.name),
        ];
        let name = names.into_iter().flatten().find(|name| !name.is_empty());
        NodeRef {
            id: node.to_string(),
            name: name.cloned().unwrap_or_default(),
        }
    }

    /// The nodes in the log, and the others that have access through the shared secret.
    pub(super) fn nodes(&self) -> SortedSet<NodeId> {
        let roster = &self.roster;
        let others = self.known.keys().filter(|node| roster.is_member(node));
        let listed = roster.members().keys().chain(roster.suspended().keys());
        let listed = listed.chain(roster.expelled().keys());
        listed.chain(others).copied().collect()
    }

    pub(super) fn admission(&self, node: &NodeId) -> Admission {
        let roster = &self.roster;
        if roster.is_expelled(node) {
            Admission::Expelled
        } else if roster.member(node).is_some() || roster.mode() == Mode::SharedSecret {
            Admission::Admitted
        } else if roster.suspended().contains_key(node) {
            Admission::Suspended
        } else {
            Admission::Unlisted
        }
    }

    /// `connected`, `unreachable` or `removed`.
    pub(super) fn presence(&self, node: &NodeId) -> &'static str {
        match self.known.get(node) {
            Some(known) if known.is_live => "connected",
            _ if self.removed.contains(node) => "removed",
            _ => "unreachable",
        }
    }

    fn member(&self, node: &NodeId) -> MemberView {
        let listed = self.roster.member(node);
        MemberView {
            node: self.node(node),
            admission: self.admission(node),
            role: self.roster.role(node).map(role),
            labels: listed.map(|it| labels(&it.labels)).unwrap_or_default(),
            token: listed.and_then(|it| it.token.as_ref()).map(token_id),
            presence: listed.map(|_| self.presence(node).to_owned()),
        }
    }

    pub(super) fn token(&self, key: &KeyId) -> Option<JoinTokenView> {
        let known = self.roster.invites().get(key)?;
        Some(JoinTokenView {
            id: token_id(key),
            state: match known.check(self.date) {
                Ok(()) => JoinTokenState::Valid,
                Err(TrustError::TokenExpired | TrustError::ClockBehind) => JoinTokenState::Expired,
                Err(TrustError::TokenUsedUp) => JoinTokenState::Used,
                Err(_) => JoinTokenState::Revoked,
            },
            role: role(known.invite.role),
            labels: labels(&known.invite.labels),
            issuer: self.node(&known.issuer),
            uses: known.used,
            max_uses: known.invite.uses,
            expires_at_ms: known.invite.expires.map(Time::as_millis),
        })
    }

    pub(super) fn view(&self) -> TrustView {
        let mut view = TrustView {
            mode: match self.roster.mode() {
                Mode::SharedSecret => TrustMode::SharedSecret,
                Mode::Enabled => TrustMode::Enabled,
                Mode::Locked => TrustMode::Locked,
            },
            members: self.nodes().iter().map(|it| self.member(it)).collect(),
            tokens: Vec::new(),
            has_recovery_key: false,
            warnings: Vec::new(),
            unisolated: Vec::new(),
        };
        view.members.order_by(|a, b| a.node.name.cmp(&b.node.name));
        let mut invites: Vec<_> = self.roster.invites().iter().collect();
        invites.order_by_key(|(_, known)| known.created);
        let tokens = invites.into_iter().filter_map(|(key, _)| self.token(key));
        view.tokens = tokens.collect();
        view.has_recovery_key = self.roster.recovery_key().is_some();
        view.warnings = self.warnings();
        view.unisolated = self.unisolated();
        let advice = view
            .unisolated
            .iter()
            .map(|it| TrustView::isolation_warning(it));
        view.warnings.extend(advice);
        view
    }

    /// The credentials that have neither been revoked nor expired.
    pub(super) fn users(&self) -> impl Iterator<Item = &CredentialState> {
        let all = self.roster.credentials().values();
        all.filter(|it| {
            !it.is_revoked && it.check_expiry(self.date) != Err(TrustError::TokenExpired)
        })
    }

    /// The result of an action that has been applied.
    pub(super) fn report(&self, action: &Action) -> TrustChanged {
        let roster = &self.roster;
        let mut changed = TrustChanged::default();
        match action {
            Action::Revoke { key } => changed.tokens.extend(self.token(key)),
            Action::Grant { node, .. } => {
                changed.member = Some(self.member(node));
                changed.warnings = self.warnings();
            }
            Action::Expel { node, .. } => {
                changed.member = Some(self.member(node));
                let revoked = roster.expelled().get(node).into_iter();
                for key in revoked.flat_map(|it| &it.revoked) {
                    changed.tokens.extend(self.token(key));
                    let user = roster.credentials().get(key);
                    let user = user.map(|it| it.credential.name.clone());
                    changed.credentials.extend(user);
                }
                let users = self.users().filter(|it| it.issuer == *node);
                changed.added_users = users.map(|it| it.credential.name.clone()).collect();
                changed.added_users.sort();
                let members = roster.members().iter();
                let issuer = |key: KeyId| Some(roster.invites().get(&key)?.issuer);
                let admitted = members.filter(|(_, it)| {
                    it.admitted_by == *node || it.token.and_then(issuer) == Some(*node)
                });
                changed.admitted_nodes = admitted.map(|(it, _)| self.node(it)).collect();
                changed.warnings = self.after_expulsion(node);
            }
            Action::Lock => {
                let is_off = |node: &&NodeId| !self.known.get(node).is_some_and(|it| it.is_live);
                let off = self.nodes();
                let off = off.iter().filter(is_off).filter(|it| roster.is_member(it));
                changed.warnings.extend(off.map(|node| {
                    let node = self.node(node);
                    format!(
                        "node {} is offline; upgrade it before it returns",
                        node.label()
                    )
                }));
            }
            _ => {}
        }
        changed
    }

    fn after_expulsion(&self, node: &NodeId) -> Vec<String> {
        let (name, mut warnings) = (self.node(node), Vec::new());
        if self.roster.was_admin(node) {
            warnings.push(format!(
                "{} was an admin, with root access to all nodes; if it was misused while it was connected, rebuild the cluster",
                name.label()
            ));
            warnings.push(format!(
                "changes of {} that this node has not received are void; repeat any removal of a node or user that it made while the two were apart",
                name.label()
            ));
        }
        // `nodes replace` recovers the volumes itself.
        let mut granted = self.roster.members().values().map(|member| &member.labels);
        let is_replaced = granted.any(|labels| replaced_names(labels).any(|old| old == name.name));
        let known = self.known.get(node).filter(|_| !is_replaced);
        let volumes = known.into_iter().flat_map(|known| &known.volumes);
        warnings.extend(volumes.map(|volume| {
            format!("volume {volume} was stored there; run `starling volume promote {volume}` if it has a copy, or else `starling volume forget {volume}`")
        }));
        let members = self.roster.members().keys();
        let unreached = members.filter(|it| {
            !self.removed.contains(it) && !self.known.get(it).is_some_and(|it| it.is_live)
        });
        warnings.extend(unreached.map(|other| {
            let (other, name) = (self.node(other), name.label());
            format!(
                "node {} is unreachable, and trusts {name} until it reconnects",
                other.label()
            )
        }));
        warnings.extend(self.warnings());
        warnings
    }
}
