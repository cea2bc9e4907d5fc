//! Outputs of the state machine to its driver.

use starling_types::NodeId;
use starling_types::gossip::GossipMessage;

use crate::MemberState;

/// A node to contact, with its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The node's ID.
    pub node: NodeId,
    /// Its addresses, as multiaddresses, the likeliest first.
    pub addrs: Vec<String>,
}

/// An action for the driver. Outputs must be carried out in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a message. A message to an unlinked peer always follows an [`Output::Dial`] of that peer, and the driver
    /// may either queue it until the link is up or drop it.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: GossipMessage,
        /// The message, encoded as a frame.
        frame: Vec<u8>,
        /// Whether the message has priority over other gossip.
        urgent: bool,
    },
    /// Connect to a peer, and report the result through [`crate::Gossip::link_up`] or [`crate::Gossip::dial_failed`]. A
    /// dial without a result fails after five seconds. At most one dial per peer is outstanding.
    Dial {
        /// The peer to dial.
        peer: NodeId,
        /// The peer's addresses, most likely first. Never empty.
        addrs: Vec<String>,
    },
    /// Close the link to a peer. The link counts as down immediately; calling [`crate::Gossip::link_down`] is optional.
    HangUp {
        /// The peer to disconnect.
        peer: NodeId,
    },
    /// A member's protocol is too old. It is marked dead, and its links are closed until it is upgraded.
    Outdated {
        /// The member.
        peer: NodeId,
    },
    /// A member joined, changed its state or started a new incarnation. Also emitted when this node raises its own
    /// incarnation, which the driver must save so that the next run starts with a greater one.
    Changed {
        /// The member.
        node: NodeId,
        /// The previous state, if the member was known.
        from: Option<MemberState>,
        /// The new state.
        to: MemberState,
        /// Its incarnation.
        incarnation: u32,
    },
    /// Save the address book, and supply it as seeds on the next start.
    AddressBook(Vec<Seed>),
    /// Save changed observations. Each entry is a tag with the signed bytes, or with `None` for a removal. Supply them
    /// on the next start through [`crate::Gossip::restore_observations`].
    Observations(Vec<(u64, Option<Vec<u8>>)>),
}
