//! Issuing join tokens, and joining another cluster with one.

use starling_api::text::report;
use starling_api::{ApiError, TokenView, codes};
use starling_core::identity::leave_token;
use starling_core::token::Token;
use starling_engine::Engine;
use starling_gossip::{MemberState, Seed};
use starling_net::{ClusterSecret, is_relay_addr};

use crate::cluster::Cluster;

/// Maximum number of other members whose addresses are included in a token.
const TOKEN_MEMBERS: usize = 4;

impl Cluster {
    /// A token that admits another machine.
    pub(super) async fn join_token(&self) -> Result<TokenView, ApiError> {
        let seeds = self
            .local
            .read(|engine| {
                let me = engine.gossip().me();
                let mut others: Vec<_> = engine
                    .gossip()
                    .members()
                    .filter(|member| member.node != me && member.state == MemberState::Alive)
                    .filter_map(|member| Some((member.node, &member.fixed?.addrs)))
                    .collect();
                // A node that uses a relay may accept no connections from the new machine.
                others.sort_by_key(|(_, addrs)| addrs.iter().any(|addr| is_relay_addr(addr)));
                std::iter::once((me, &engine.gossip().my_fixed().addrs))
                    .chain(others.into_iter().take(TOKEN_MEMBERS))
                    .map(|(node, addrs)| Seed {
                        node,
                        addrs: addrs.clone(),
                    })
                    .collect::<Vec<_>>()
            })
            .await?;
        if seeds.iter().all(|seed| seed.addrs.is_empty()) {
            return Err(ApiError::new(
                codes::UNAVAILABLE,
                "this node has no address that another machine could reach",
            )
            .with_remedy(
                "start it with --listen or --advertise, or with --advertise-loopback for a test",
            ));
        }
        let secret = ClusterSecret::from_bytes(*self.secret.as_bytes());
        Ok(TokenView {
            token: Token { secret, seeds }.print(),
        })
    }

    /// Restarts this node as a member of the cluster that issued a token. A token of its own cluster supplies the
    /// current addresses of members.
    pub(super) async fn join_cluster(&self, token: String) -> Result<(), ApiError> {
        let parsed = Token::parse(&token);
        let parsed = parsed.map_err(|error| {
            ApiError::invalid(
                "token",
                error.to_string(),
                "get a token with `starling token`",
            )
        })?;
        if parsed.secret.cluster_id() == self.secret.cluster_id() {
            for seed in parsed
                .seeds
                .into_iter()
                .filter(|seed| seed.node != self.net.node())
            {
                // The engine would wait for its backoff if it knows the addresses already.
                self.net.dial(seed.node, seed.addrs.clone());
                self.local.handle.discover(seed).await?;
            }
            return Ok(());
        }
        let count = |engine: &Engine| {
            let me = engine.gossip().me();
            let others = engine.gossip().members().filter(|member| member.node != me);
            (others.count(), engine.jobs().count())
        };
        let (others, jobs) = self.local.read(count).await?;
        if others + jobs > 0 {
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
        tracing::info!("joining another cluster");
        let handle = self.local.handle.clone();
        tokio::spawn(async move { handle.restart().await });
        Ok(())
    }
}
