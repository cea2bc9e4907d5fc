//! Labels by which nodes with a role find each other.

/// The label of nodes that send notifications.
pub const NOTIFY: &str = "notify";
/// The label of a node whose containers can resolve the names of containers on other nodes.
pub const CONTAINER_NAMES: &str = "container-names";
/// The label of a node that runs an ingress. Owners expect traffic reports from such nodes.
pub const INGRESS: &str = "published-names";
