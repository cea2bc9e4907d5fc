//! Requests between ingress nodes.

use std::time::Duration;

use starling_api::{ApiError, codes};
use starling_net::CallReply;
use starling_peer::call::{self, Call};
use starling_peer::reply::send;
use starling_peer::{IngressRequest, ask};
use starling_wire::{NodeId, codec};
use tokio::time::timeout;

use crate::Ingress;
use crate::local::LocalNode;
use crate::manager::ingress_nodes;

/// Maximum wait for a permit to query other nodes.
const LOOKUP_PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Ingress {
    /// Serves a request from another ingress node.
    pub async fn answer_peer(
        &self,
        local: &LocalNode,
        from: NodeId,
        request: IngressRequest,
        reply: CallReply,
    ) {
        let nodes = local.handle.read(ingress_nodes).await;
        let is_admin = local.handle.roster().borrow().is_admin(&from);
        let bytes = match nodes {
            // An admin lists the hosts when it expels an ingress node.
            _ if is_admin && matches!(request, IngressRequest::Certificates) => {
                call::Certificates::reply(&Ok(self.ordered_certificates()))
            }
            Ok((_, nodes)) if self.is_on() && nodes.contains(&from) => match request {
                IngressRequest::Certificates => {
                    call::Certificates::reply(&Ok(self.ordered_certificates()))
                }
                IngressRequest::Certificate(host) => {
                    let found = self.certificates().ordered_for(&host);
                    call::Certificate::reply(&Ok(found.map(|one| one.pem.clone())))
                }
                IngressRequest::Challenge(token) => {
                    call::Challenge::reply(&Ok(self.challenges().answer(&token)))
                }
                IngressRequest::CanOrder => {
                    call::CanOrder::reply(&Ok(self.certificates().can_order()))
                }
            },
            _ => {
                let text = "certificates are shared only between ingress nodes";
                let error = ApiError::new(codes::FORBIDDEN, text);
                codec::encode(&Err::<(), _>(
                    error.with_remedy("start both nodes with --ingress"),
                ))
            }
        };
        send(reply, &bytes).await;
    }

    /// The response to a challenge that is pending on this or another node.
    pub(crate) async fn challenge(&self, local: &LocalNode, token: &str) -> Option<String> {
        if let Some(answer) = self.challenges().answer(token) {
            return Some(answer);
        }
        let is_token = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if token.is_empty() || !token.chars().all(is_token) {
            return None;
        }
        // Any client can trigger this lookup, so limit its concurrency to protect the other nodes.
        let turn = timeout(LOOKUP_PERMIT_TIMEOUT, self.lookup_permits().acquire()).await;
        let _turn = turn.ok()?.ok()?;
        let (_, others) = local.handle.read(ingress_nodes).await.ok()?;
        let request = call::Challenge(token.to_owned());
        let asked = others.into_iter().map(|node| {
            let request = &request;
            async move { ask(&*local.net, node, request).await.ok().flatten() }
        });
        futures::future::join_all(asked)
            .await
            .into_iter()
            .flatten()
            .next()
    }
}
