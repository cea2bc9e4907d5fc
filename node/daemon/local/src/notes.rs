//! Observations of the daemon that users should see, and on which the engine decides nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, NodeId, TaskId};
use tokio::time::Instant;

/// Time for which a cloned node is reported after it was last seen.
const CLONE_TTL: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub struct Notes {
    /// Why the last reload was refused or undone.
    pub reload_error: Option<String>,
    /// Why this node cannot run the ingress as the cluster's settings ask.
    pub ingress_error: Option<String>,
    /// Why the user's directory of certificates yields none.
    pub certificates_error: Option<String>,
    /// The cause of each failing check. The flag in the key marks health checks.
    pub failed_checks: SortedMap<((TaskId, Epoch), bool), String>,
    /// For each node ID that two daemons share, when that was last seen, and the message.
    clones: SortedMap<NodeId, (Instant, String)>,
    /// Why a member refused this node, unless a later handshake has succeeded.
    pub refusal: Option<String>,
    /// Labels that the driver publishes, or with `None` removes.
    pub labels: SortedMap<String, Option<String>>,
    /// The reason for this node's state in an upgrade.
    pub upgrade: Option<String>,
    /// The last poll of each repository that this node polls.
    pub follows: SortedMap<String, starling_api::fleet::FollowView>,
    /// The failure of the last scheduled pull of each job, by its qualified name.
    pub failed_pulls: BTreeMap<String, String>,
    /// When an external proxy last read the published names.
    pub proxy_polled_at: Option<Instant>,
}

impl Notes {
    pub fn note_clone(&mut self, node: NodeId, text: String) {
        self.clones.retain(|_, (at, _)| at.elapsed() < CLONE_TTL);
        self.clones.insert(node, (Instant::now(), text));
    }

    /// The messages about the nodes that were recently seen twice.
    pub fn clones(&self) -> impl Iterator<Item = String> {
        let recent = self
            .clones
            .iter()
            .filter(|(_, it)| it.0.elapsed() < CLONE_TTL);
        recent.map(|(node, (_, text))| {
            format!(
                "node {}, within the last five minutes: {text}",
                node.short()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clone_is_reported_once_until_it_has_not_been_seen_for_a_while() {
        let (mut notes, node) = (Notes::default(), NodeId([1; 32]));
        notes.note_clone(node, "first".into());
        tokio::time::advance(CLONE_TTL / 2).await;
        notes.note_clone(node, "second".into());
        tokio::time::advance(CLONE_TTL / 2).await;
        let reports = Vec::from_iter(notes.clones());
        assert!(
            matches!(&reports[..], [only] if only.ends_with("second")),
            "{reports:?}"
        );
        tokio::time::advance(CLONE_TTL / 2).await;
        assert_eq!(notes.clones().count(), 0);
    }
}
