//! The links from the responding node to other nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// How a link reaches the other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LinkRoute {
    /// One node dialed an address of the other.
    Direct,
    /// A direct connection through NAT or a firewall, made by hole punching.
    Punched,
    /// Through the member in `via`.
    Relayed,
    /// There is no link, and the last dial failed.
    #[default]
    NoRoute,
}

/// The link to another node, or the failure to make one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LinkView {
    /// The other node.
    pub node: NodeRef,
    /// How the link reaches it.
    pub route: LinkRoute,
    /// The relay of a relayed link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<NodeRef>,
    /// The latest round-trip time in milliseconds; omitted until it is measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_ms: Option<f64>,
    /// The error at each address, if there is no route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
