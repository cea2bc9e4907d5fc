//! Decides which entries are valid.
//!
//! Validity depends on the absence of other valid entries: an entry is void if a valid expulsion of its signer did not
//! know it. Such rules have one well-founded model, which the alternating fixpoint computes (Van Gelder 1989). It does
//! not depend on the order of arrival. It leaves an entry undecided only on or after a cycle, such as a mutual
//! expulsion. Undecided entries are then taken in their order of arrival, and each that would close a cycle is dropped.
//! A back-dated entry that arrives after the expulsion of its signer therefore changes nothing.

use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_types::NodeId;
use starling_types::trust::{Action, KeyId};

use super::graph::{EntrySet, Graph, Principal};
use super::roster::Suspension;

/// Maximum number of alternations. Each resolves one link in a chain of concurrent removals; the rest of a longer chain
/// counts as undecided.
const MAX_ALTERNATIONS: usize = 16;

/// The effect of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// The signer had no right to make it.
    Void,
    /// The signer had the right, but the token that the entry uses did not allow it.
    Suspended(Suspension),
    Valid,
}

/// The result of [`Rules::decide`].
#[derive(Clone)]
pub(super) struct Verdict {
    pub(super) status: Vec<Status>,
    /// The entries that are void because they would close a cycle.
    pub(super) disputed: Vec<usize>,
}

/// The ways in which one evaluation departs from the rules.
#[derive(Clone, Default)]
pub(super) struct Exceptions {
    /// Restrictions that count against other entries even if they are void.
    pub(super) kept: SortedSet<usize>,
    /// The entries that `retained` cannot void.
    pub(super) protected: EntrySet,
    /// An entry that counts as void.
    pub(super) ignored: Option<usize>,
}

/// Indices over a graph that do not depend on validity. An *offer* is a join token or a credential, and a *use* is an
/// admission or a redemption.
pub(super) struct Rules<'a> {
    graph: &'a Graph,
    exceptions: &'a Exceptions,
    /// For each principal, the entries that expel, demote or replace it.
    removals: SortedMap<Principal, Vec<usize>>,
    offers: SortedMap<KeyId, Vec<usize>>,
    /// The uses of each offer with their subjects, by rank.
    uses: SortedMap<KeyId, Vec<(usize, KeyId)>>,
    /// The revocations of each offer, and the expulsions of nodes that joined with it.
    revocations: SortedMap<KeyId, Vec<usize>>,
    /// The recovery keys that admins have set.
    admin_keys: Vec<usize>,
    /// The entries that recovery keys have signed.
    recoveries: Vec<usize>,
}

/// The entries that one pass assumes to count against others.
pub(super) struct Assumed {
    removals: SortedMap<Principal, Vec<usize>>,
    revocations: SortedMap<KeyId, Vec<usize>>,
    admin_keys: Vec<usize>,
    recoveries: Vec<usize>,
    /// For each use, the number of other subjects that used the offer before.
    earlier_uses: SortedMap<usize, usize>,
}

impl Assumed {
    pub(super) fn removals(&self, principal: Principal) -> impl Iterator<Item = usize> {
        self.removals.get(&principal).into_iter().flatten().copied()
    }

    pub(super) fn revocations(&self, key: &KeyId) -> impl Iterator<Item = usize> {
        self.revocations.get(key).into_iter().flatten().copied()
    }
}

impl<'a> Rules<'a> {
    pub(super) fn new(graph: &'a Graph, exceptions: &'a Exceptions) -> Self {
        let mut rules = Self {
            graph,
            exceptions,
            removals: SortedMap::new(),
            offers: SortedMap::new(),
            uses: SortedMap::new(),
            revocations: SortedMap::new(),
            admin_keys: Vec::new(),
            recoveries: Vec::new(),
        };
        let mut admissions: SortedMap<NodeId, Vec<(usize, KeyId)>> = SortedMap::new();
        for (at, entry) in graph.entries().enumerate() {
            rules.recoveries.extend(entry.is_recovery.then_some(at));
            if let Some(principal) = Principal::removed_by(entry) {
                rules.removals.entry(principal).or_default().push(at);
            }
            match &entry.action {
                Action::Invite(invite) => rules.offers.entry(invite.key).or_default().push(at),
                Action::Credential(it) => rules.offers.entry(it.id).or_default().push(at),
                Action::Admit { node, token, .. } => {
                    admissions.entry(*node).or_default().push((at, *token));
                    let uses = rules.uses.entry(*token).or_default();
                    uses.push((at, KeyId::from(*node)));
                }
                Action::Redeem { credential, key } => {
                    rules.uses.entry(*credential).or_default().push((at, *key));
                }
                Action::Revoke { key } => rules.revocations.entry(*key).or_default().push(at),
                Action::Expel { node, .. } | Action::Suspend { node } => {
                    for (admission, token) in admissions.get(node).into_iter().flatten() {
                        if graph.precedes(*admission, at) {
                            rules.revocations.entry(*token).or_default().push(at);
                        }
                    }
                }
                Action::RecoveryKey { .. } if !entry.is_recovery => rules.admin_keys.push(at),
                _ => {}
            }
        }
        for uses in rules.uses.values_mut() {
            uses.order_by_key(|(at, _)| graph.rank(*at));
        }
        for offers in rules.offers.values_mut() {
            offers.order_by_key(|at| graph.rank(*at));
        }
        rules
    }

    pub(super) fn decide(&self) -> Verdict {
        let all = 0..self.graph.len();
        let mut enabled: Vec<bool> = all.map(|at| Some(at) != self.exceptions.ignored).collect();
        let (lower, upper) = self.bounds(&enabled);
        let all = 0..self.graph.len();
        let mut undecided: Vec<usize> = all.filter(|at| lower[*at] != upper[*at]).collect();
        if undecided.is_empty() {
            return Verdict {
                status: lower,
                disputed: undecided,
            };
        }
        // The recovery key outranks everything that arrived after the key was set.
        undecided.order_by_key(|at| match Principal::signer_of(self.graph.entry(*at)) {
            key @ Principal::Recovery(_) => (self.graph.grants(key).first().copied(), *at),
            Principal::Node(_) => (Some(*at), *at),
        });
        for at in &undecided {
            enabled[*at] = false;
        }
        self.enable(&undecided, &mut enabled);
        undecided.retain(|at| !enabled[*at]);
        Verdict {
            status: self.bounds(&enabled).0,
            disputed: undecided,
        }
    }

    /// Enables the entries in order, except those that close a cycle. Bisection keeps the cost proportional to the
    /// number of exceptions.
    fn enable(&self, entries: &[usize], enabled: &mut [bool]) {
        entries.iter().for_each(|at| enabled[*at] = true);
        let (lower, upper) = self.bounds(enabled);
        if lower == upper {
            return;
        }
        entries.iter().for_each(|at| enabled[*at] = false);
        if entries.len() > 1 {
            let (first, second) = entries.split_at(entries.len() / 2);
            self.enable(first, enabled);
            self.enable(second, enabled);
        }
    }

    /// The status that each entry has at least, and at most.
    fn bounds(&self, enabled: &[bool]) -> (Vec<Status>, Vec<Status>) {
        let mut lower = vec![Status::Void; self.graph.len()];
        let mut upper = self.pass(&lower, enabled);
        for _ in 0..MAX_ALTERNATIONS {
            let next = self.pass(&upper, enabled);
            if next == lower {
                break;
            }
            lower = next;
            if lower == upper {
                break;
            }
            upper = self.pass(&lower, enabled);
        }
        (lower, upper)
    }

    pub(super) fn assume(&self, status: &[Status]) -> Assumed {
        let valid = |entries: &Vec<usize>| -> Vec<usize> {
            let entries = entries.iter().copied();
            let counts =
                |at: &usize| status[*at] == Status::Valid || self.exceptions.kept.contains(at);
            entries.filter(counts).collect()
        };
        let mut earlier_uses = SortedMap::new();
        for uses in self.uses.values() {
            let mut subjects = SortedSet::new();
            for (at, subject) in uses {
                let own = usize::from(subjects.contains(subject));
                earlier_uses.insert(*at, subjects.len() - own);
                if status[*at] != Status::Void {
                    subjects.insert(subject);
                }
            }
        }
        let (removals, revocations) = (self.removals.iter(), self.revocations.iter());
        Assumed {
            removals: removals.map(|(key, all)| (*key, valid(all))).collect(),
            revocations: revocations.map(|(key, all)| (*key, valid(all))).collect(),
            admin_keys: valid(&self.admin_keys),
            recoveries: valid(&self.recoveries),
            earlier_uses,
        }
    }

    /// The status of each entry, if the entries that count against others have the status `against`.
    fn pass(&self, against: &[Status], enabled: &[bool]) -> Vec<Status> {
        let assumed = self.assume(against);
        let mut status = Vec::with_capacity(self.graph.len());
        for (at, entry) in self.graph.entries().enumerate() {
            status.push(match &entry.action {
                Action::Genesis { .. } => Status::Valid,
                _ if !enabled[at] || !self.is_authorised(at, &status, &assumed) => Status::Void,
                Action::Admit { token: key, .. }
                | Action::Redeem {
                    credential: key, ..
                } => self.use_status(at, key, &status, &assumed),
                Action::RecoveryKey { .. }
                    if !entry.is_recovery && !self.admin_key_stands(at, &assumed) =>
                {
                    Status::Void
                }
                _ => Status::Valid,
            });
        }
        status
    }

    /// Whether a recovery key that an admin has set has no rival. An earlier key that signs anything afterwards was not
    /// lost, and the admin may be a thief.
    fn admin_key_stands(&self, at: usize, assumed: &Assumed) -> bool {
        let graph = self.graph;
        let is_ordered = |other: &usize| {
            *other == at || graph.precedes(at, *other) || graph.precedes(*other, at)
        };
        let is_by_earlier_key = |entry: usize| {
            let grants = graph.grants(Principal::signer_of(graph.entry(entry)));
            grants.iter().any(|grant| graph.precedes(*grant, at))
        };
        let mut later_uses = assumed
            .recoveries
            .iter()
            .filter(|entry| !graph.precedes(**entry, at));
        assumed.admin_keys.iter().all(is_ordered)
            && !later_uses.any(|entry| is_by_earlier_key(*entry))
    }

    /// Whether a valid ancestor empowers the signer, and every removal of the signer either knew the entry or is
    /// overridden by that ancestor.
    fn is_authorised(&self, at: usize, status: &[Status], assumed: &Assumed) -> bool {
        let signer = Principal::signer_of(self.graph.entry(at));
        self.graph.grants(signer).iter().any(|grant| {
            self.graph.precedes(*grant, at)
                && status[*grant] == Status::Valid
                && assumed.removals(signer).all(|removal| {
                    removal == at
                        || self.graph.precedes(at, removal)
                        || self.overrides(*grant, removal)
                        || self.exceptions.protected.contains(at)
                            && self.exceptions.kept.contains(&removal)
                })
        })
    }

    /// Whether a promotion outlasts a removal. It must follow a demotion or a suspension, or be the recovery key's and
    /// concurrent with an admin's demotion.
    pub(super) fn overrides(&self, grant: usize, removal: usize) -> bool {
        let (promotion, demotion) = (self.graph.entry(grant), self.graph.entry(removal));
        let outranks = promotion.is_recovery && !demotion.is_recovery;
        let follows = self.graph.precedes(removal, grant);
        match demotion.action {
            Action::Grant { .. } => follows || outranks && !self.graph.precedes(grant, removal),
            Action::Suspend { .. } => follows && matches!(promotion.action, Action::Grant { .. }),
            _ => false,
        }
    }

    fn use_status(&self, at: usize, key: &KeyId, status: &[Status], assumed: &Assumed) -> Status {
        let mut offers = self.offers.get(key).into_iter().flatten().copied();
        let offer =
            offers.find(|offer| self.graph.precedes(*offer, at) && status[*offer] == Status::Valid);
        let Some(offer) = offer else {
            return Status::Suspended(Suspension::TokenRevoked);
        };
        let removals = self.issuer_removals(offer, assumed);
        let mut ends = assumed.revocations(key).chain(removals);
        if !ends.all(|end| self.graph.precedes(at, end)) {
            return Status::Suspended(Suspension::TokenRevoked);
        }
        let limit = match &self.graph.entry(offer).action {
            Action::Invite(invite) => invite.uses,
            _ => Some(1),
        };
        let earlier = assumed.earlier_uses.get(&at).copied().unwrap_or(0);
        if limit.is_some_and(|limit| earlier >= limit as usize) {
            return Status::Suspended(Suspension::SurplusUse);
        }
        Status::Valid
    }

    /// The entries that have removed the signer of an offer since it was made.
    pub(super) fn issuer_removals(
        &self,
        offer: usize,
        assumed: &Assumed,
    ) -> impl Iterator<Item = usize> {
        let removals = assumed.removals(Principal::signer_of(self.graph.entry(offer)));
        removals.filter(move |removal| self.graph.precedes(offer, *removal))
    }
}
