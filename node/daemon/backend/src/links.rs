//! The routes from this node to the others.

use starling_api::{Answer, ApiError, LinkRoute, LinkView};
use starling_engine::Engine;
use starling_local::handle::Unavailable;
use starling_net::{PeerStatus, Route};
use starling_sorted::Order as _;
use starling_views::views::node_ref;

use crate::Cluster;

impl Cluster {
    /// The peers that are linked or whose last dial failed, sorted by name.
    pub(crate) async fn link_views(&self) -> Result<Answer<LinkView>, ApiError> {
        let peers = self.net.peers().await.map_err(|_| Unavailable)?;
        let views = |engine: &Engine| {
            let known = peers
                .into_iter()
                .filter(|it| it.route.is_some() || it.error.is_some());
            known.map(|status| view(engine, status)).collect()
        };
        let mut links: Vec<LinkView> = self.local.read(views).await?;
        links.order_by(|a, b| (&a.node.name, &a.node.id).cmp(&(&b.node.name, &b.node.id)));
        Ok(Answer::complete(links))
    }
}

fn view(engine: &Engine, status: PeerStatus) -> LinkView {
    let (route, via) = match status.route {
        None => (LinkRoute::NoRoute, None),
        Some(Route::Relayed(relay)) => (LinkRoute::Relayed, Some(node_ref(engine, &relay))),
        Some(Route::Punched) => (LinkRoute::Punched, None),
        Some(_) => (LinkRoute::Direct, None),
    };
    LinkView {
        node: node_ref(engine, &status.peer),
        route,
        via,
        rtt_ms: status.rtt.map(|rtt| rtt.as_micros() as f64 / 1000.0),
        error: status.error,
    }
}
