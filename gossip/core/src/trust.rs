//! The membership log, and the pure function that turns it into members and rights.
//!
//! A [`Log`] is a hash graph of signed entries that merges by union (`graph`, `log`). An entry is valid if its signer was
//! an admin according to its ancestors, and no valid entry that did not know it has expelled or demoted that signer
//! (`rules`). The valid entries give the [`Roster`] (`evaluate`). A restriction that a node has applied stays in force
//! there even if it becomes void (`retained`), and so does an expiry (`expiry`). The README explains the rules.

mod error;
mod evaluate;
mod expiry;
mod graph;
mod log;
mod retained;
mod roster;
mod rules;

pub use error::TrustError;
pub use evaluate::evaluate;
pub use expiry::CLOCK_TOLERANCE;
pub use log::{Log, MAX_ENTRIES, MAX_HAVE, Memory, Merged};
pub use roster::{
    Conflict, CredentialState, Expulsion, InviteState, Membership, Mode, Roster, Suspended,
    Suspension,
};
