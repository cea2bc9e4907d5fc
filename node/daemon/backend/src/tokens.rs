//! Joining another cluster with a token.

use starling_api::text::report;
use starling_api::{ApiError, codes};
use starling_engine::Engine;
use starling_gossip::Seed;
use starling_local::identity::leave_token;
use starling_trust::join::{cluster_of, must_redeem};
use starling_wire::token::Token;

use crate::Cluster;

impl Cluster {
    /// Restarts this node as a member of the cluster that issued a token. A token of its own cluster supplies the
    /// current addresses of members, and admits the node again if the log does not list it.
    pub(crate) async fn join_cluster(&self, token: String) -> Result<(), ApiError> {
        let parsed = Token::parse(&token);
        let parsed = parsed.map_err(|error| {
            ApiError::invalid(
                "token",
                error.to_string(),
                "get a token with `starling token`",
            )
        })?;
        let is_own = cluster_of(&parsed) == self.membership.cluster_id();
        let (me, roster) = (self.net.node(), self.local.handle.roster().borrow().clone());
        if is_own && !must_redeem(&parsed, &roster, &me) {
            for (node, addrs) in parsed.seeds.into_iter().filter(|(node, _)| *node != me) {
                // The engine would wait for its backoff if it knows the addresses already.
                self.net.dial(node, addrs.clone());
                self.local.handle.discover(Seed { node, addrs }).await?;
            }
            return Ok(());
        }
        let count = |engine: &Engine| {
            let me = engine.gossip().me();
            let others = engine.gossip().members().filter(|member| member.node != me);
            (others.count(), engine.jobs().count())
        };
        let (others, jobs) = self.local.read(count).await?;
        if !is_own && others + jobs > 0 {
            return Err(ApiError::new(
                codes::IMPOSSIBLE,
                format!(
                    "this machine already belongs to a cluster (other nodes: {others}, jobs: {jobs})"
                ),
            )
            .with_remedy(
                "start a second daemon for the other cluster, with its own --data-dir",
            ));
        }
        leave_token(&self.data_dir, &token).map_err(|error| ApiError::internal(report(&error)))?;
        tracing::info!("restarting to join a cluster");
        let handle = self.local.handle.clone();
        starling_spawn::spawn(async move { handle.restart().await });
        Ok(())
    }
}
