//! Fault injection across nodes.

use futures::future::join_all;
use rand::TryRng;
use starling_api::{Answer, ApiError, FaultRequest, FaultView, FaultsView, NodeRef, codes};
use starling_gossip::MemberState;
use starling_peer::PeerRequest;
use starling_peer::call::{self, Call};
use starling_sorted::Order as _;
use starling_views::views;
use starling_wire::NodeId;

use crate::Cluster;
use crate::fault_plan::{Plan, plan};

impl Cluster {
    /// Sends each node its part. If any node refuses, the parts on the other nodes are cancelled.
    pub(crate) async fn inject_faults(
        &self,
        faults: &[FaultRequest],
    ) -> Result<FaultsView, ApiError> {
        self.is_alive()?;
        let request = rand::rngs::SysRng.try_next_u64();
        let request = request.map_err(|error| ApiError::internal(error.to_string()))?;
        let nodes = self.local.read(views::nodes).await?;
        let Plan { parts, spared } = plan(request, faults, &nodes)?;
        let dealt = parts.into_iter().map(|(node, parts)| async move {
            match node.to_string() == self.me.id {
                true => self.local.faults.accept(parts),
                false => starling_peer::ask(&self.net, node, &call::MakeFaults(parts)).await,
            }
        });
        let mut faults = Vec::new();
        let mut refused = None;
        for answer in join_all(dealt).await {
            match answer {
                Ok(views) => faults.extend(views),
                Err(error) => refused = Some(error),
            }
        }
        if let Some(error) = refused {
            self.all_faults(&call::EndFaults(Some(request))).await?;
            return Err(error);
        }
        sort(&mut faults);
        Ok(FaultsView { faults, spared })
    }

    /// Sends a fault request to all nodes, including those that an injected fault has made unreachable.
    pub(crate) async fn all_faults(
        &self,
        request: &impl Call<Request = PeerRequest, Reply = Vec<FaultView>>,
    ) -> Result<Answer<FaultView>, ApiError> {
        self.is_alive()?;
        let me = self.me.id.clone();
        // Handle the local faults first, because the member list cannot be read while the engine is paused.
        let mut items = match request.request() {
            PeerRequest::EndFaults(request) => self.local.faults.end(request),
            _ => self.local.faults.views(),
        };
        let members = self.local.read(|engine| {
            let members = engine.gossip().members();
            let members = members.filter(|member| member.state != MemberState::Left);
            let members =
                members.map(|member| (member.node, views::node_ref(engine, &member.node)));
            members.collect::<Vec<(NodeId, NodeRef)>>()
        });
        let others = members.await?.into_iter();
        let others = others.filter(|(_, name)| name.id != me);
        let asked = others.map(|(node, name)| async move {
            let answer: Result<Vec<FaultView>, _> =
                starling_peer::ask(&self.net, node, request).await;
            (name, answer)
        });
        let mut silent = Vec::new();
        for (name, answer) in join_all(asked).await {
            match answer {
                Ok(views) => items.extend(views),
                Err(_) => silent.push(name),
            }
        }
        sort(&mut items);
        Ok(Answer { items, silent })
    }

    fn is_alive(&self) -> Result<(), ApiError> {
        if !self.local.faults.is_dead() {
            return Ok(());
        }
        let text = "this node is simulating a crash (injected fault)";
        Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy("send the request to another node"))
    }
}

fn sort(faults: &mut [FaultView]) {
    faults.order_by(|a, b| {
        (a.begins_at_ms, &a.node.name, &a.what).cmp(&(b.begins_at_ms, &b.node.name, &b.what))
    });
}
