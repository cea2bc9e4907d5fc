//! The membership log, its roster, and the commands that change it.

mod eligibility;

pub(crate) use eligibility::{Restrictions, has_excluded_nodes, is_restricted, obstacle};
pub use eligibility::{
    check_isolatable, could_isolate, could_run, isolation_constraint, shares_pod_network, ungranted,
};
use serde::{Deserialize, Serialize};
pub use starling_gossip::trust::*;
use starling_wire::trust::{Action, InviteProof, SignedEntry};

/// A change to the membership log. The reply follows once the entries are on this node's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustCommand {
    /// Sign an entry with this node's key.
    Append(Action),
    /// Take a log whose first entry the caller has authenticated. Fails if this node has another log.
    Adopt(Vec<SignedEntry>),
    /// Merge entries from any source into an existing log.
    Merge(Vec<SignedEntry>),
    /// Admit a node with a join token. Succeeds without a change if the node is a member.
    Admit {
        /// The proof of the token. The caller must have authenticated its subject.
        proof: InviteProof,
        /// The node's name.
        name: String,
    },
    /// Bind a credential to a user's key. Succeeds without a change if it is bound to that key.
    Redeem(InviteProof),
}

/// Whether a change of the roster cancels an expulsion. Entries from a peer that is not a member must not do that: an
/// expelled admin may hold a recovery key that it set while this node had not heard of the expulsion.
pub fn reinstates(before: &Roster, after: &Roster) -> bool {
    let mut expelled = before.expelled().keys();
    expelled.any(|node| !after.is_expelled(node))
}
