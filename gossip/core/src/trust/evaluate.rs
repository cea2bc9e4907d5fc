//! Builds the roster from the valid entries.

use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_types::trust::{
    Action, CredentialKind, Entry, GrantedLabels, KeyId, NodeRole, PROJECT_USERS,
};
use starling_types::{NodeId, Time};

use super::expiry::{last_passed, later_dates};
use super::graph::{Graph, Principal};
use super::log::Log;
use super::retained::{Settled, Subject, settle};
use super::roster::{
    Conflict, CredentialState, Expulsion, InviteState, Membership, Mode, Roster, Suspended,
    Suspension,
};
use super::rules::{Assumed, Exceptions, Rules, Status, Verdict};

/// The members, tokens and credentials of a log. The result depends only on the set of entries, unless it has
/// [`Roster::conflicts`] or the node has seen a deadline pass. [`Log::roster`] caches it.
pub fn evaluate(log: &Log) -> Roster {
    log.evaluation().roster
}

/// The result of [`decide`].
pub(super) struct Evaluation {
    pub(super) roster: Roster,
    pub(super) verdict: Verdict,
    /// See [`Settled::voided`].
    pub(super) voided: SortedSet<usize>,
}

/// Evaluates a graph for a node that has `applied` these restrictions, and has seen these deadlines pass.
pub(super) fn decide(
    graph: &Graph,
    applied: &SortedSet<usize>,
    passed: &SortedMap<KeyId, Time>,
) -> Evaluation {
    let mut exceptions = Exceptions::default();
    let mut verdict = Rules::new(graph, &exceptions).decide();
    let mut plain = build(graph, &exceptions, &verdict, passed);
    exceptions.ignored = last_resignation(graph, &verdict, &plain);
    if exceptions.ignored.is_some() {
        verdict = Rules::new(graph, &exceptions).decide();
        plain = build(graph, &exceptions, &verdict, passed);
    }
    let Settled {
        exceptions,
        verdict: settled,
        voided,
    } = settle(graph, applied, &verdict, exceptions.ignored);
    let mut roster = match exceptions.kept.is_empty() {
        true => plain,
        false => {
            let mut roster = build(graph, &exceptions, &settled, passed);
            let kept = exceptions.kept.iter().map(|at| graph.entry(*at));
            let kept = kept.filter(|it| differs(&plain, &roster, &it.action));
            roster.conflicts = kept.map(Conflict::kept).collect();
            roster
        }
    };
    let disputed = settled.disputed.iter().map(|at| graph.entry(*at));
    roster.conflicts.extend(disputed.map(Conflict::disputed));
    Evaluation {
        roster,
        verdict: settled,
        voided,
    }
}

/// The demotion to ignore if the last admins have demoted themselves at the same time, and nothing could replace them.
fn last_resignation(graph: &Graph, verdict: &Verdict, roster: &Roster) -> Option<usize> {
    if roster.recovery_key().is_some() || roster.members.keys().any(|it| roster.is_admin(it)) {
        return None;
    }
    let resignations = (0..graph.len()).filter(|at| {
        let entry = graph.entry(*at);
        verdict.status[*at] == Status::Valid
            && roster.members.contains_key(&entry.signer)
            && Principal::removed_by(entry) == Some(Principal::signer_of(entry))
    });
    resignations.max_by_key(|at| graph.rank(*at))
}

/// Whether two rosters disagree about the subject of an action.
fn differs(one: &Roster, other: &Roster, action: &Action) -> bool {
    match Subject::of(action) {
        Some(Subject::Node(node)) => {
            (one.role(&node), one.member(&node)) != (other.role(&node), other.member(&node))
        }
        Some(Subject::Key(key)) => one.is_revoked(&key) != other.is_revoked(&key),
        Some(Subject::Project(name)) => one.project_user(name) != other.project_user(name),
        None => false,
    }
}

fn build(
    graph: &Graph,
    exceptions: &Exceptions,
    verdict: &Verdict,
    passed: &SortedMap<KeyId, Time>,
) -> Roster {
    let rules = Rules::new(graph, exceptions);
    let mut ranked: Vec<usize> = (0..graph.len()).collect();
    ranked.order_by_key(|at| graph.rank(*at));
    let mut builder = Builder {
        graph,
        rules: &rules,
        status: &verdict.status,
        valid: rules.assume(&verdict.status),
        roster: Roster::default(),
        admissions: SortedMap::new(),
        names: SortedMap::new(),
        offers: SortedMap::new(),
        uses: SortedSet::new(),
    };
    for at in ranked {
        builder.note(at);
        let is_isolation = matches!(graph.entry(at).action, Action::Isolate { .. });
        if verdict.status[at] == Status::Valid || is_isolation && exceptions.kept.contains(&at) {
            builder.apply(at);
        }
    }
    builder.add_members();
    builder.end_offers();
    builder.expire_offers(passed);
    builder.roster
}

struct Builder<'a> {
    graph: &'a Graph,
    rules: &'a Rules<'a>,
    status: &'a [Status],
    valid: Assumed,
    roster: Roster,
    /// The valid entries that admit each node, by rank.
    admissions: SortedMap<NodeId, Vec<usize>>,
    /// The recorded names of members that joined without a token.
    names: SortedMap<NodeId, String>,
    /// The entry that created each token and credential.
    offers: SortedMap<KeyId, usize>,
    /// The tokens and the nodes that used them.
    uses: SortedSet<(KeyId, NodeId)>,
}

impl Builder<'_> {
    /// Applies the effects that an entry has even if it is not valid.
    fn note(&mut self, at: usize) {
        match &self.graph.entry(at).action {
            // A lock is never undone, because the nodes have deleted the shared secret.
            Action::Lock => self.roster.mode = Mode::Locked,
            Action::Admit {
                node,
                name,
                token,
                role,
                labels,
            } => {
                let reason = match self.status[at] {
                    Status::Void => Some(Suspension::SignerRemoved),
                    Status::Suspended(reason) => Some(reason),
                    Status::Valid => None,
                };
                if self.status[at] != Status::Void
                    && self.uses.insert((*token, *node))
                    && let Some(invite) = self.roster.invites.get_mut(token)
                {
                    invite.used += 1;
                }
                if let Some(reason) = reason {
                    self.roster
                        .suspended
                        .entry(*node)
                        .or_insert_with(|| Suspended {
                            name: name.clone(),
                            role: *role,
                            labels: labels.clone(),
                            reason,
                        });
                }
            }
            _ => {}
        }
    }

    /// Applies a valid entry. Of several entries about one key, the first by rank counts.
    fn apply(&mut self, at: usize) {
        let (entry, roster) = (self.graph.entry(at), &mut self.roster);
        let (issuer, created) = (entry.signer, entry.at);
        match &entry.action {
            Action::Genesis {
                cluster,
                admins,
                locked,
                ..
            } => {
                roster.genesis = Some((entry.hash, *cluster));
                roster.mode = if *locked { Mode::Locked } else { Mode::Enabled };
                for node in admins.iter().chain([&entry.signer]) {
                    self.admissions.insert(*node, vec![at]);
                }
            }
            Action::Admit { node, .. } | Action::Grant { node, .. } => {
                self.admissions.entry(*node).or_default().push(at);
            }
            Action::Invite(invite) if *self.offers.entry(invite.key).or_insert(at) == at => {
                let state = InviteState {
                    invite: invite.clone(),
                    issuer,
                    created,
                    used: 0,
                    passed: None,
                    is_revoked: false,
                };
                roster.invites.insert(invite.key, state);
            }
            Action::Credential(it) if *self.offers.entry(it.id).or_insert(at) == at => {
                let state = CredentialState {
                    credential: it.clone(),
                    issuer,
                    created,
                    key: None,
                    passed: None,
                    is_revoked: false,
                };
                roster.credentials.insert(it.id, state);
            }
            Action::Redeem { credential, key } => {
                let state = roster.credentials.get_mut(credential);
                if let Some(state) = state.filter(|it| it.credential.kind == CredentialKind::Key) {
                    state.key.get_or_insert(*key);
                }
            }
            Action::Expel { node, name } => {
                roster.expelled.entry(*node).or_insert_with(|| Expulsion {
                    name: name.clone(),
                    by: entry.signer,
                    at: entry.at,
                    revoked: Vec::new(),
                    entry: entry.hash,
                });
            }
            Action::Names(names) => {
                for (node, name) in names {
                    self.names.entry(*node).or_insert_with(|| name.clone());
                }
            }
            Action::Isolate { project, user }
                if PROJECT_USERS.contains(user) && !roster.isolated.contains_key(project) =>
            {
                let user = roster.free_user(*user);
                roster.isolated.insert(project.clone(), user);
            }
            Action::Upgrade(upgrade) => {
                (roster.upgrade, roster.upgrade_halt) = (Some((entry.hash, upgrade.clone())), None);
            }
            Action::HaltUpgrade { upgrade, reason }
                if roster.upgrade.as_ref().is_some_and(|it| it.0 == *upgrade) =>
            {
                roster.upgrade_halt.get_or_insert_with(|| reason.clone());
            }
            Action::Ingress(settings) => {
                roster.ingress = settings.clone().map(|settings| (entry.hash, settings));
            }
            // A replacement follows the key that it replaces.
            Action::RecoveryKey { key } => {
                roster
                    .recovery_keys
                    .retain(|old| !entry.is_recovery || old.0 != entry.signer.0);
                roster.recovery_keys.push(*key);
            }
            _ => {}
        }
    }

    fn add_members(&mut self) {
        for (node, admissions) in std::mem::take(&mut self.admissions) {
            let principal = Principal::Node(node);
            let grants = self.graph.grants(principal).iter().copied();
            let grants: Vec<usize> = grants
                .filter(|at| self.status[*at] == Status::Valid)
                .collect();
            if !grants.is_empty() {
                self.roster.ever_admins.insert(node);
            }
            self.roster.suspended.remove(&node);
            let (Some(first), false) = (admissions.first(), self.roster.is_expelled(&node)) else {
                continue;
            };
            let is_admin = grants.iter().rev().any(|grant| {
                let mut demotions = self.demotions(node);
                demotions.all(|removal| self.rules.overrides(*grant, removal))
            });
            let (seniority, first) = (self.graph.rank(*first).0, self.graph.entry(*first));
            let (name, token) = match &first.action {
                Action::Admit { name, token, .. } => (name.clone(), Some(*token)),
                _ => (self.names.remove(&node).unwrap_or_default(), None),
            };
            let member = Membership {
                role: if is_admin {
                    NodeRole::Admin
                } else {
                    NodeRole::Worker
                },
                labels: self.labels(node, admissions),
                name,
                admitted_by: first.signer,
                token,
                since: first.at,
                seniority,
            };
            self.roster.members.insert(node, member);
        }
        self.suspend_removed();
        let expelled = &self.roster.expelled;
        let suspended = &mut self.roster.suspended;
        suspended.retain(|node, _| !expelled.contains_key(node));
    }

    /// The demotions of a node that are valid or kept.
    fn demotions(&self, node: NodeId) -> impl Iterator<Item = usize> {
        let removals = self.valid.removals(Principal::Node(node));
        removals.filter(|at| matches!(self.graph.entry(*at).action, Action::Grant { .. }))
    }

    /// Suspends the subjects of suspensions and of kept expulsions, unless a later grant has confirmed them.
    fn suspend_removed(&mut self) {
        for (at, entry) in self.graph.entries().enumerate() {
            let (Action::Expel { node, .. } | Action::Suspend { node }) = &entry.action else {
                continue;
            };
            let is_in_force = self
                .valid
                .removals(Principal::Node(*node))
                .any(|it| it == at);
            let confirms = |(other, entry): (usize, &Entry)| {
                matches!(entry.action, Action::Grant { node: it, .. } if it == *node)
                    && self.status[other] == Status::Valid
                    && self.graph.precedes(at, other)
            };
            if !is_in_force
                || self.roster.is_expelled(node)
                || self.graph.entries().enumerate().any(confirms)
            {
                continue;
            }
            let member = self.roster.members.remove(node);
            let suspended = self.roster.suspended.entry(*node).or_insert_with(|| {
                let rights = member.map(|it| (it.name, it.role, it.labels));
                // An unlisted node has the shared secret.
                let (name, role, labels) = rights
                    .unwrap_or_else(|| (String::new(), NodeRole::Admin, GrantedLabels::new()));
                Suspended {
                    name,
                    role,
                    labels,
                    reason: Suspension::Removed,
                }
            });
            suspended.reason = Suspension::Removed;
        }
    }

    /// The labels that all of the latest admissions and all kept demotions agree on.
    fn labels(&self, node: NodeId, mut admissions: Vec<usize>) -> GrantedLabels {
        admissions.sort_unstable();
        let kept = self
            .demotions(node)
            .filter(|at| self.status[*at] != Status::Valid);
        let latest = self
            .graph
            .heads(admissions.into_iter())
            .into_iter()
            .chain(kept);
        let labels = latest.map(|at| match &self.graph.entry(at).action {
            Action::Admit { labels, .. } | Action::Grant { labels, .. } => labels.clone(),
            _ => GrantedLabels::new(),
        });
        let common = labels.reduce(|mut common, other| {
            common.retain(|key, value| other.get(key) == Some(value));
            common
        });
        common.unwrap_or_default()
    }

    /// Marks the deadlines that a later entry, or this node, has seen pass.
    fn expire_offers(&mut self, seen: &SortedMap<KeyId, Time>) {
        let dates = later_dates(self.graph, self.status);
        for (key, offer) in &self.offers {
            let date = dates[*offer].max(seen.get(key).copied());
            if let Some(state) = self.roster.invites.get_mut(key) {
                state.passed = last_passed(state.deadlines(), date);
            }
            if let Some(state) = self.roster.credentials.get_mut(key) {
                state.passed = last_passed(state.deadlines(), date);
            }
        }
    }

    /// Marks the tokens and credentials that have been revoked, and attributes them to expulsions.
    fn end_offers(&mut self) {
        for (key, offer) in &self.offers {
            let mut ends: Vec<usize> = self.valid.revocations(key).collect();
            let credential = self.roster.credentials.get_mut(key);
            let outlives_issuer = credential.as_ref().is_some_and(|state| {
                let is_in_use = state.key.is_some() || state.credential.kind != CredentialKind::Key;
                is_in_use && !state.credential.is_derived
            });
            if !outlives_issuer {
                ends.extend(self.rules.issuer_removals(*offer, &self.valid));
            }
            let Some(first) = ends.into_iter().min_by_key(|at| self.graph.rank(*at)) else {
                continue;
            };
            if let Some(state) = credential {
                state.is_revoked = true;
            }
            if let Some(state) = self.roster.invites.get_mut(key) {
                state.is_revoked = true;
            }
            if let Action::Expel { node, .. } = &self.graph.entry(first).action
                && let Some(expulsion) = self.roster.expelled.get_mut(node)
            {
                expulsion.revoked.push(*key);
            }
        }
    }
}
