//! The nodes to which the cluster's ingress settings apply.

use starling_wire::NodeId;
use starling_wire::labels::INGRESS_GRANT;
use starling_wire::trust::SharedIngress;

use super::Engine;

impl Engine {
    /// Whether these settings make a node an ingress. A worker needs the grant, without which it gets no TLS keys.
    pub fn is_ingress_by(&self, settings: &SharedIngress, node: &NodeId) -> bool {
        let Some(labels) = self.member_labels(node) else {
            return false;
        };
        self.roster().granted(node, INGRESS_GRANT)
            && settings
                .constraints
                .iter()
                .all(|constraint| constraint.met_by(labels))
    }

    /// Whether this node is shutting down.
    pub const fn is_leaving(&self) -> bool {
        self.host.is_leaving()
    }
}
