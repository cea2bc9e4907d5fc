//! Changing the membership, and removing nodes from the cluster.

use std::time::Duration;

use starling_api::{ApiError, NodeRef, TrustChange, TrustChanged, resolve_node};
use starling_engine::{Command, CommandError};
use starling_gossip::MemberState;
use starling_peer::call;
use starling_trust::members::{Members, known_nodes};
use starling_views::refusal::refused;
use starling_views::views;
use starling_wire::NodeId;

use super::Cluster;
use super::job_logs::parse;
use super::lifecycle::impossible;

/// Time for a node's announcement that it has left to arrive.
const DEPARTURE_DELAY: Duration = Duration::from_millis(500);

impl Cluster {
    pub(crate) const fn members(&self) -> Members<'_> {
        Members {
            handle: &self.local.handle,
            membership: &self.membership,
        }
    }

    pub(crate) async fn change_membership(
        &self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> Result<TrustChanged, ApiError> {
        let (exposed, jobs) = match &change {
            TrustChange::Expel { node, .. } => {
                let node = self.members().resolve(node).await?;
                (self.held_by(node).await, self.jobs_of(node).await?)
            }
            _ => Default::default(),
        };
        let mut changed = self.change_with_secrets(change, recovery_key).await?;
        changed.exposed = exposed;
        jobs.report(&mut changed);
        Ok(changed)
    }

    /// An idle node can exit before its response is sent, so its departure also counts as success.
    pub(crate) async fn ask_to_leave(&self, node: NodeId) -> Result<NodeRef, ApiError> {
        let response = starling_peer::ask(&self.net, node, &call::Leave).await;
        if response.is_ok() {
            return response;
        }
        tokio::time::sleep(DEPARTURE_DELAY).await;
        let left = self.local.read(move |engine| {
            let has_left = engine.gossip().state(&node) == Some(MemberState::Left);
            has_left.then(|| views::node_ref(engine, &node))
        });
        left.await?.map_or(response, Ok)
    }

    pub(crate) async fn remove_member(&self, node: &str, force: bool) -> Result<NodeRef, ApiError> {
        let (mut known, live) = self.local.read(known_nodes).await?;
        // A machine that was installed again has the name of its dead predecessor.
        if known.iter().all(|gone| gone.name != node) {
            known.extend(live);
        }
        let found = resolve_node(node, known)?;
        let node = parse(&found)?;
        match self
            .local
            .handle
            .command(Command::RemoveNode { node, force })
            .await?
        {
            Ok(_) => Ok(found),
            Err(CommandError::Spec(error)) => Err(impossible(error.problem, error.remedy)),
            Err(error) => Err(refused(error)),
        }
    }
}
