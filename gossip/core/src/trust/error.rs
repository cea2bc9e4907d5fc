//! Reasons for refusing a change to the log.

use serde::{Deserialize, Serialize};
use starling_types::NodeId;
use starling_types::trust::{EntryError, KeyId};

/// The reason why an entry, a join request or a redemption was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TrustError {
    /// The cluster still uses only its shared secret.
    #[error("this cluster has no membership log; `starling trust enable` creates one")]
    NoLog,
    /// The log exists already, or the entries belong to another log.
    #[error("this node already has another membership log; `starling trust` shows it")]
    OtherGenesis,
    /// The signer is neither an admin nor the recovery key.
    #[error("the signer is not an admin of this cluster; run the command on an admin node")]
    NotAdmin,
    /// The entry is invalid in any log.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// A parent of the entry is missing.
    #[error("the log entry follows entries that this node lacks; retry when it has caught up")]
    MissingParent,
    /// The log has reached its size limit.
    #[error("the membership log is full; found a new cluster and join the nodes to it")]
    Full,
    /// The key is in the log already.
    #[error("key {} is already in the membership log; use a new key", .0.short())]
    Duplicate(KeyId),
    /// No token or credential has this key, or the proof of it is invalid.
    #[error(
        "this node does not know the token; retry shortly, or create a new one on an admin node"
    )]
    UnknownToken,
    /// The token or invitation has expired.
    #[error("the token has expired; create a new one on an admin node")]
    TokenExpired,
    /// The token or invitation was revoked.
    #[error("the token was revoked; create a new one on an admin node")]
    TokenRevoked,
    /// The token or invitation has no uses left.
    #[error("the token has no uses left; create a new one on an admin node")]
    TokenUsedUp,
    /// The node was expelled.
    #[error("node {} was expelled; it can only join again with a new key", .0.short())]
    Expelled(NodeId),
    /// The change would leave the cluster without an admin.
    #[error("node {} is the only admin; make another node an admin first", .0.short())]
    LastAdmin(NodeId),
    /// The change would leave the cluster with only admins that do not respond.
    #[error(
        "no other admin is reachable, so the cluster could not be changed afterwards; start or promote another admin first"
    )]
    NoOtherAdmin,
    /// The node and an admin have removed each other. Where the node has won, its promotion would be void.
    #[error(
        "node {} and an admin removed each other at the same time, so some nodes would ignore this promotion; \
         expel one of the two first, as `starling trust status` describes", .0.short()
    )]
    Disputed(NodeId),
    /// The expiry of a token cannot be checked.
    #[error(
        "the admin node's clock is earlier than the creation of the token, so its expiry cannot be checked; set the clock"
    )]
    ClockBehind,
    /// The node's admission needs confirmation.
    #[error("node {id} is suspended; run `starling trust confirm {id}` on an admin node", id = .0.short())]
    Suspended(NodeId),
}
