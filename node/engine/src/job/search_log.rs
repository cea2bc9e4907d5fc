//! The replies of scouts and hosts during placement. They are retained for `why`, and no decision depends on them.

use starling_wire::NodeId;
use starling_wire::jobs::Refusal;

/// Maximum number of candidates retained per offer.
const MAX_BEST: usize = 4;
/// Maximum number of refusals retained.
const MAX_REFUSALS: usize = 8;

/// The candidates that a scout offered from its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The scout.
    pub scout: NodeId,
    /// Number of candidates offered. `None` if the scout has not answered.
    pub places: Option<usize>,
    /// The best of them. An owner that is a scout itself ranks its whole group later, and names none.
    pub best: Vec<NodeId>,
}

/// The offers of the last search, and the claims refused since all of the job's tasks were last placed.
#[derive(Clone, Debug, Default)]
pub struct SearchLog {
    offers: Vec<Offer>,
    refusals: Vec<(NodeId, Refusal)>,
}

impl SearchLog {
    /// One for each scout that was asked.
    pub fn offers(&self) -> &[Offer] {
        &self.offers
    }

    /// The last refusal of each host, oldest first.
    pub fn refusals(&self) -> &[(NodeId, Refusal)] {
        &self.refusals
    }

    /// A search begins.
    pub(crate) fn on_search(&mut self) {
        self.offers.clear();
    }

    pub(crate) fn on_ask(&mut self, scouts: &[NodeId]) {
        let unanswered = |scout: &NodeId| Offer {
            scout: *scout,
            places: None,
            best: Vec::new(),
        };
        self.offers.extend(scouts.iter().map(unanswered));
    }

    pub(crate) fn on_offer(
        &mut self,
        scout: NodeId,
        places: usize,
        best: impl IntoIterator<Item = NodeId>,
    ) {
        if let Some(offer) = self.offers.iter_mut().find(|offer| offer.scout == scout) {
            offer.places = Some(places);
            offer.best = best.into_iter().take(MAX_BEST).collect();
        }
    }

    pub(crate) fn on_refusal(&mut self, host: NodeId, refusal: Refusal) {
        self.refusals.retain(|(node, _)| *node != host);
        if self.refusals.len() == MAX_REFUSALS {
            self.refusals.remove(0);
        }
        self.refusals.push((host, refusal));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_refusals_outlast_a_search_and_offers_do_not() {
        let node = |byte| NodeId([byte; 32]);
        let mut log = SearchLog::default();
        log.on_ask(&[node(1), node(2)]);
        log.on_offer(node(1), 20, (0..20).map(node));
        let answers = log.offers().iter().map(|o| (o.places, o.best.len()));
        assert!(answers.eq([(Some(20), MAX_BEST), (None, 0)]));
        for host in (0..20).chain([18]) {
            log.on_refusal(node(host), Refusal::Full);
        }
        log.on_search();
        assert!(log.offers().is_empty());
        let hosts = log.refusals().iter().map(|(host, _)| *host);
        assert!(hosts.eq([12, 13, 14, 15, 16, 17, 19, 18].map(node)));
    }
}
