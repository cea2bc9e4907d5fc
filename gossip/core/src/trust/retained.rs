//! Restrictions stay in force on a node that has applied them.
//!
//! An expulsion, revocation, demotion or isolation becomes void if its signer is removed by an entry that did not know
//! it. The log cannot show whether it was concurrent or back-dated, but a node knows whether it was valid on arrival. If
//! so, the node *keeps* it until a valid entry decides about its subject.

use starling_sorted::SortedSet;
use starling_types::NodeId;
use starling_types::trust::{Action, Entry, KeyId, NodeRole};

use super::graph::Graph;
use super::rules::{Exceptions, Rules, Status, Verdict};

/// Maximum number of evaluations in each of the two loops of [`settle`]. Each resolves one link in a chain of removals.
const MAX_ROUNDS: usize = 8;

/// The subject of a restriction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject<'a> {
    Node(NodeId),
    Key(KeyId),
    Project(&'a str),
}

impl<'a> Subject<'a> {
    /// The subject about which an action decides.
    pub(super) fn of(action: &'a Action) -> Option<Self> {
        match action {
            Action::Expel { node, .. } | Action::Suspend { node } | Action::Grant { node, .. } => {
                Some(Self::Node(*node))
            }
            Action::Revoke { key } => Some(Self::Key(*key)),
            Action::Isolate { project, .. } => Some(Self::Project(project)),
            _ => None,
        }
    }

    /// The subject whose rights an entry takes away. A node's own demotion does not count.
    pub(super) fn restricted_by(entry: &'a Entry) -> Option<Self> {
        match &entry.action {
            Action::Grant { node, role, .. }
                if *role == NodeRole::Admin || *node == entry.signer =>
            {
                None
            }
            action => Self::of(action),
        }
    }
}

/// Whether a valid entry replaces the void restriction at `at`.
pub(super) fn is_decided(graph: &Graph, status: &[Status], at: usize) -> bool {
    let subject = Subject::of(&graph.entry(at).action);
    graph.entries().enumerate().any(|(other, entry)| {
        let is_final = !matches!(entry.action, Action::Grant { .. } | Action::Suspend { .. });
        status[other] == Status::Valid
            && Subject::of(&entry.action) == subject
            && (is_final || graph.precedes(at, other))
    })
}

/// The result of [`settle`].
pub(super) struct Settled {
    pub(super) exceptions: Exceptions,
    pub(super) verdict: Verdict,
    /// The applied restrictions that are void, whether or not they are still kept.
    pub(super) voided: SortedSet<usize>,
}

/// Finds the `applied` restrictions that must be kept. `plain` is the verdict with only the entry `ignored` as an
/// exception.
pub(super) fn settle(
    graph: &Graph,
    applied: &SortedSet<usize>,
    plain: &Verdict,
    ignored: Option<usize>,
) -> Settled {
    // A thief's expulsion of the admin that set the recovery key must not void that key.
    let by_recovery = (0..graph.len())
        .filter(|at| graph.entry(*at).is_recovery && plain.status[*at] == Status::Valid);
    let mut settled = Settled {
        exceptions: Exceptions {
            kept: SortedSet::new(),
            protected: graph.closure(by_recovery),
            ignored,
        },
        verdict: plain.clone(),
        voided: SortedSet::new(),
    };
    let (mut released, mut pinned) = (SortedSet::new(), SortedSet::new());
    for round in 1..=MAX_ROUNDS {
        if round == MAX_ROUNDS {
            released.clear();
        }
        settled.exceptions.kept.clear();
        settled.verdict = plain.clone();
        settled.keep_void(graph, &applied.difference(&released).copied().collect());
        // A decision is judged with the restrictions in force, so that an expelled node cannot confirm itself. It must
        // also remain valid without them.
        let status = &settled.verdict.status;
        let is_open = |at: &usize| status[*at] != Status::Valid && !is_decided(graph, status, *at);
        let undone: Vec<usize> = released.extract_if(.., is_open).collect();
        let kept = settled.exceptions.kept.difference(&pinned);
        let decided: Vec<usize> = kept
            .copied()
            .filter(|at| is_decided(graph, status, *at))
            .collect();
        if decided.is_empty() && undone.is_empty() {
            break;
        }
        pinned.extend(undone);
        released.extend(decided);
    }
    settled
}

impl Settled {
    /// Keeps the void ones among `open`. That can void further ones.
    fn keep_void(&mut self, graph: &Graph, open: &SortedSet<usize>) {
        for _ in 0..MAX_ROUNDS {
            let (kept, status) = (&mut self.exceptions.kept, &self.verdict.status);
            let before = kept.len();
            kept.extend(open.iter().filter(|at| status[**at] != Status::Valid));
            if kept.len() == before {
                return;
            }
            self.voided.extend(kept.iter());
            self.verdict = Rules::new(graph, &self.exceptions).decide();
        }
    }
}
