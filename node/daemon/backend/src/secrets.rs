//! The secrets and TLS keys that a node has been given.

use std::collections::BTreeSet;

use starling_peer::call;
use starling_wire::NodeId;

use super::Cluster;

impl Cluster {
    /// Describes the values that the operator must change after expelling a node. An expulsion deletes the node's
    /// record, which shows whether it is an ingress, so call this first.
    pub(crate) async fn held_by(&self, node: NodeId) -> Vec<String> {
        let held = self.local.secrets.exposed_to(node).await;
        let mut held = held.unwrap_or_else(|error| vec![format!("possibly any secret ({error})")]);
        let is_ingress = self.local.read(move |engine| {
            let fixed = engine.gossip().member(&node)?.fixed?;
            Some(fixed.labels.contains_key(starling_ingress::LABEL))
        });
        let certainty = match is_ingress.await {
            Ok(Some(false)) => return held,
            Ok(Some(true)) => "",
            _ => "if it was an ingress: ",
        };
        // Ingress nodes share all ordered certificates.
        let request = call::Certificates;
        let others = self.ask_all(&request).await;
        let others = others
            .unwrap_or_default()
            .0
            .into_iter()
            .flat_map(|(_, it)| it);
        let all = others.chain(self.local.ingress.ordered_certificates());
        let hosts: BTreeSet<String> = all.map(|(host, _)| host).collect();
        held.extend(
            hosts
                .iter()
                .map(|host| format!("{certainty}TLS key of {host}")),
        );
        held.push(format!(
            "{certainty}its ACME account key and the keys in its certificate directory, if any"
        ));
        held
    }
}
