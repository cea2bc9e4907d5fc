//! Messages with which members confirm the home of a volume, or agree to replace it. Since protocol 12.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::jobs::JobMessage;
use crate::sharing::SharingMessage;
use crate::{NodeId, Time, VolumeHome};

/// Maximum number of volumes in one request.
pub const MAX_CLAIMS: usize = 8;
/// Maximum size of [`HomeClaim::usages`], in bytes.
pub const MAX_USAGE_BYTES: usize = 4_096;

/// Maximum number of [`Panel::voters`].
pub const PANEL_SIZE: usize = 8;

/// The members that a home has chosen to vote on it, because its cluster is too large for all to vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Panel {
    #[serde(rename = "h")]
    pub home: NodeId,
    /// The later panel of a home counts.
    #[serde(rename = "t")]
    pub chosen: Time,
    #[serde(rename = "v")]
    pub voters: Vec<NodeId>,
}

/// The sender's knowledge of a volume that it stores, or is about to create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HomeClaim {
    #[serde(rename = "h")]
    pub home: VolumeHome,
    /// The time of the newest copy in the sender's table.
    #[serde(rename = "t")]
    pub taken: Time,
    /// How long a confirmation binds the receiver not to replace the home, in milliseconds.
    #[serde(rename = "l")]
    pub lease_ms: u64,
    /// The copy policies and needs of the volume's jobs, for its next home. Omitted once the receiver has them.
    #[serde(rename = "u", skip_serializing_if = "Option::is_none")]
    pub usages: Option<ByteBuf>,
    /// Sent together with the usages.
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub panel: Option<Panel>,
    /// Whether the sender asks to be the only node that creates the volume.
    #[serde(rename = "x", skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
}

/// Each request has the sender's time, which the response echoes. A member that disagrees does not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuorumMessage {
    /// Asks for confirmations. A receiver that knows a later home or a newer copy sends those rows instead.
    Confirm(Time, Vec<HomeClaim>),
    /// The confirmed volumes, with the terms of their homes.
    Confirmed(Time, Vec<(String, u32)>),
    /// Asks whether a home may be replaced.
    Poll(Time, VolumeHome),
    /// Agrees to that.
    Vote(Time, VolumeHome),
    /// Agrees, and names the members whose votes count.
    PanelVote(Time, VolumeHome, Panel),
}

impl From<QuorumMessage> for JobMessage {
    fn from(message: QuorumMessage) -> Self {
        SharingMessage::Quorum(message).into()
    }
}
