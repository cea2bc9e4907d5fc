//! The users of the API, as the membership log lists them.

mod addresses;
mod roles;

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use sha2::{Digest as _, Sha256};
use starling_api::authority::{Authority, Pending, Proof};
use starling_api::{
    AddUser, AddedUser, Answer, ApiError, ApiNode, AuditQuery, AuditRecord, CredentialKind,
    NodeRef, NodeState, TrustView, UserView, codes,
};
use starling_engine::trust::{CredentialState, Roster, TrustCommand, TrustError};
use starling_engine::{Command, Engine};
use starling_local::handle::Handle;
use starling_net::Net;
use starling_peer::call;
use starling_sorted::{Order as _, SortedSet};
use starling_views::views;
use starling_wire::trust::{self, Action, Credential, KeyId};
use starling_wire::{NodeId, Time};
use tokio::sync::{Mutex, watch};

use crate::audit::{Audit, keep_newest};
use addresses::Directory;
pub use addresses::{ApiAddress, advertised_hosts};

/// Time for which a one-time line can be used.
const INVITE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of nodes that are asked for audit records at a time.
const CONCURRENT_REQUESTS: usize = 32;

/// Authenticates, adds and removes users.
pub struct Users {
    me: NodeId,
    handle: Handle,
    net: Net,
    roster: watch::Receiver<Arc<Roster>>,
    audit: Audit,
    directory: Arc<Directory>,
    /// Held from the check of a name or a one-time line until the log has the entry.
    changing: Mutex<()>,
}

impl Users {
    /// `address` is this node's.
    pub fn new(me: NodeId, handle: Handle, net: Net, audit: Audit, address: ApiAddress) -> Self {
        Self {
            me,
            roster: handle.roster(),
            directory: Arc::new(Directory::new(handle.clone(), net.clone(), address)),
            handle,
            net,
            audit,
            changing: Mutex::default(),
        }
    }

    fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    fn now(&self) -> Time {
        self.handle.trust().date()
    }

    /// The valid users that `name` has added, directly or through others.
    fn added_through(&self, name: &str) -> Vec<String> {
        let (roster, now) = (self.roster(), self.now());
        let (mut found, mut issuers) = (SortedSet::new(), vec![name]);
        while let Some(issuer) = issuers.pop() {
            let all = roster.credentials().values().map(|it| &it.credential);
            let added = all
                .filter(|it| it.added_by == issuer)
                .map(|it| it.name.as_str());
            issuers.extend(added.filter(|name| found.insert(*name)));
        }
        let valid = roster
            .credentials()
            .values()
            .filter(|it| is_listed(it, now));
        let valid: SortedSet<_> = valid.map(|it| it.credential.name.as_str()).collect();
        found
            .intersection(&valid)
            .map(ToString::to_string)
            .collect()
    }

    async fn append(&self, action: Action) -> Result<(), ApiError> {
        let command = Command::Trust(TrustCommand::Append(action));
        let appended = self.handle.command(command).await?;
        appended
            .map(drop)
            .map_err(|error| ApiError::new(codes::INVALID, error.to_string()))
    }

    async fn add(&self, request: AddUser) -> Result<AddedUser, ApiError> {
        let role = roles::check(&request)?;
        if self.roster().genesis().is_none() {
            let refusal = ApiError::new(
                codes::INVALID,
                "this cluster has no membership log for users",
            );
            return Err(refusal.with_remedy("run `starling trust enable`"));
        }
        self.directory.refresh().await;
        let mut nodes = self.api_nodes(&[]);
        nodes.order_by_key(|node| node.id != self.me.to_string());
        let mut added = AddedUser::default();
        added
            .warnings
            .extend(addresses::warning(&nodes, request.token)?);
        let kind = match request.token {
            true => CredentialKind::Token,
            false => CredentialKind::Invite,
        };
        let failed = |error: starling_api::CredentialError| ApiError::internal(error.to_string());
        let secret = starling_api::Credential::generate(kind, &nodes).map_err(failed)?;
        let (id, kind) = match request.token {
            true => (hash(secret.secret()), trust::CredentialKind::Bearer),
            false => (
                KeyId(secret.public_key().map_err(failed)?),
                trust::CredentialKind::Key,
            ),
        };
        let (roster, now) = (self.roster(), self.now());
        let projects = request.access.projects.iter();
        let open = projects.filter(|it| !it.is_empty() && roster.project_user(it).is_none());
        added
            .warnings
            .extend(open.map(|it| TrustView::isolation_warning(it)));
        let mut credential = Credential::new(id, kind, request.name.clone(), role);
        credential.added_by.clone_from(&request.added_by);
        credential.expires = request
            .valid_for_ms
            .map(|it| now + Duration::from_millis(it));
        credential.redeem_by = (!request.token).then(|| now + INVITE_LIFETIME);
        let _changing = self.changing.lock().await;
        if self.users().iter().any(|user| user.name == request.name) {
            let remedy = "choose another name, or remove the user with `starling user rm`";
            return Err(ApiError::invalid(
                "name",
                format!("user {} exists", request.name),
                remedy,
            ));
        }
        added.user = view(&credential, false);
        self.append(Action::Credential(credential)).await?;
        added.credential = secret.reveal();
        Ok(added)
    }

    async fn remove(&self, name: String) -> Result<UserView, ApiError> {
        let (roster, mut removed) = (self.roster(), None);
        // Two nodes can add one name at the same time. A credential that has expired here may be valid by another clock.
        for (key, state) in roster.credentials() {
            if state.credential.name == name && !state.is_revoked {
                self.append(Action::Revoke { key: *key }).await?;
                removed = Some(view(&state.credential, state.key.is_some()));
            }
        }
        let mut removed = removed.ok_or_else(|| {
            ApiError::not_found("user", &name).with_remedy("list users with `starling user ls`")
        })?;
        removed.added_users = self.added_through(&name);
        Ok(removed)
    }

    async fn register(&self, invite: [u8; 32], key: [u8; 32]) -> Result<UserView, ApiError> {
        let _changing = self.changing.lock().await;
        let used = || ApiError::new(codes::UNAUTHORIZED, "the one-time line was already used");
        self.authenticate(&Proof::Key(invite)).ok_or_else(used)?;
        if key == invite || self.authenticate(&Proof::Key(key)).is_some() {
            return Err(ApiError::invalid(
                "key",
                "the key is in use",
                "create a new key",
            ));
        }
        let (credential, key) = (KeyId(invite), KeyId(key));
        self.append(Action::Redeem { credential, key }).await?;
        self.authenticate(&Proof::Key(key.0)).ok_or_else(used)
    }

    async fn merged_audit(&self, query: AuditQuery) -> Result<Answer<AuditRecord>, ApiError> {
        let others = |engine: &Engine| {
            let others = views::nodes(engine)
                .into_iter()
                .filter(|node| !node.is_self);
            others
                .map(|node| (node.reference(), node.state))
                .collect::<Vec<_>>()
        };
        let others = self.handle.read(others).await?;
        let mut merged = Answer::complete(self.audit.read(query.clone()).await?);
        let request = call::Audit(query.clone());
        let asked =
            stream::iter(others).map(|(node, state)| self.records_of(node, state, &request));
        let mut asked = asked.boxed().buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(records) => merged.items.extend(records),
                Err(node) => merged.silent.push(node),
            }
            keep_newest(&mut merged.items, query.limit);
        }
        Ok(merged)
    }

    async fn records_of(
        &self,
        node: NodeRef,
        state: NodeState,
        request: &call::Audit,
    ) -> Result<Vec<AuditRecord>, NodeRef> {
        let (NodeState::Alive | NodeState::Suspect, Ok(id)) = (state, node.id.parse()) else {
            return Err(node);
        };
        let Ok(mut records) = starling_peer::ask(&self.net, id, request).await else {
            return Err(node);
        };
        // A node can report only its own records.
        for record in &mut records {
            record.node = node.clone();
        }
        Ok(records)
    }
}

impl Authority for Users {
    fn is_admin_node(&self) -> bool {
        self.roster.borrow().is_admin(&self.me)
    }

    fn authenticate(&self, proof: &Proof) -> Option<UserView> {
        let (roster, now) = (self.roster(), self.now());
        roster.role(&self.me)?;
        match proof {
            Proof::TokenHash(hash) => Some(view(roster.user_by_bearer(&KeyId(*hash), now)?, false)),
            Proof::Key(key) => match roster.user_by_key(&KeyId(*key), now) {
                Some(credential) => Some(view(credential, true)),
                None => {
                    let state = roster.credentials().get(&KeyId(*key))?;
                    state
                        .check(now)
                        .ok()
                        .map(|()| view(&state.credential, false))
                }
            },
        }
    }

    fn record(&self, record: AuditRecord) {
        self.audit.append(record);
    }

    fn api_nodes(&self, known: &[&str]) -> Vec<ApiNode> {
        self.directory.nodes(&self.roster(), known)
    }

    fn users(&self) -> Vec<UserView> {
        listed(&self.roster(), self.now())
    }

    fn add_user(&self, request: AddUser) -> Pending<'_, AddedUser> {
        self.add(request).boxed()
    }

    fn remove_user(&self, name: String) -> Pending<'_, UserView> {
        self.remove(name).boxed()
    }

    fn register_key(&self, invite: [u8; 32], key: [u8; 32]) -> Pending<'_, UserView> {
        self.register(invite, key).boxed()
    }

    fn audit(&self, query: AuditQuery) -> Pending<'_, Answer<AuditRecord>> {
        self.merged_audit(query).boxed()
    }
}

/// The users whose credentials are valid, by name.
pub fn listed(roster: &Roster, now: Time) -> Vec<UserView> {
    let states = roster
        .credentials()
        .values()
        .filter(|it| is_listed(it, now));
    let users = states.map(|state| {
        let mut user = view(&state.credential, state.key.is_some());
        user.issuer = Some(issuer(roster, &state.issuer));
        user
    });
    let mut users: Vec<_> = users.collect();
    users.order_by(|a, b| a.name.cmp(&b.name));
    users
}

/// The secret has 256 random bits, so its hash needs neither a salt nor a comparison in constant time.
fn hash(secret: &[u8; 32]) -> KeyId {
    KeyId(Sha256::digest(secret).into())
}

/// Whether a credential is valid, or will be once the clock is set.
fn is_listed(state: &CredentialState, now: Time) -> bool {
    !state.is_revoked && state.check_expiry(now) != Err(TrustError::TokenExpired)
}

fn issuer(roster: &Roster, node: &NodeId) -> NodeRef {
    let name = roster.member(node).map(|it| &it.name);
    let name = name.or_else(|| Some(&roster.expelled().get(node)?.name));
    NodeRef {
        id: node.to_string(),
        name: name.cloned().unwrap_or_default(),
    }
}

fn view(credential: &Credential, is_redeemed: bool) -> UserView {
    let redeem_by = credential.redeem_by.filter(|_| !is_redeemed);
    let end = credential.expires.into_iter().chain(redeem_by).min();
    UserView {
        name: credential.name.clone(),
        added_by: Some(credential.added_by.clone()).filter(|it| !it.is_empty()),
        access: roles::access(&credential.role),
        kind: match credential.kind {
            trust::CredentialKind::Key if is_redeemed => CredentialKind::Key,
            trust::CredentialKind::Key => CredentialKind::Invite,
            _ => CredentialKind::Token,
        },
        expires_at_ms: end.map(Time::as_millis),
        issuer: None,
        added_users: Vec::new(),
        exposed: Vec::new(),
        jobs: Vec::new(),
    }
}
