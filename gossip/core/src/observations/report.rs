//! Aggregators. In a cluster too large for a full mesh, each node reports its measurements to only three nodes, which
//! aggregate them. The table then holds one observation per class instead of five per cell, and it reflects all
//! measurements of a class instead of its first five observers.

use std::sync::Arc;
use std::time::Duration;

use starling_placement::ClassId;
use starling_types::gossip::{GossipMessage, MAX_TALLIES};
use starling_types::ids::rendezvous;
use starling_types::{NodeId, SignedObservation, Tally, Time};

use crate::{Gossip, Output};

/// Number of aggregators per class. Two can outvote a faulty third.
const AGGREGATORS: usize = 3;
/// Delay between aggregators of consecutive rank. The later one publishes only if the earlier one has not.
pub(super) const RANK_DELAY: Duration = Duration::from_secs(60);
/// If views are samples, each view has its own aggregator for a class. They publish in order of their hash weight
/// within this time, and the first publication suppresses the others.
const STAGGER_WINDOW: Duration = Duration::from_secs(20);
/// Minimum available budget to send a report, in bytes.
const MIN_REPORT_BUDGET: usize = 128;
/// Each receiver forwards an aggregate to this many peers, if it is younger than [`MAX_FORWARD_AGE`].
const FORWARD_FANOUT: usize = 2;
const MAX_FORWARD_AGE: Duration = Duration::from_secs(60);
/// Forwarding may use the budget divided by this number, with bursts of up to [`FORWARD_BURST_WINDOW`].
const FORWARD_BUDGET_DIVISOR: u32 = 8;
const FORWARD_BURST_WINDOW: Duration = Duration::from_secs(10);

impl Gossip {
    /// The live aggregators of a class with their rendezvous weights, highest first.
    fn aggregators(&self, class: &str) -> Vec<(u64, NodeId)> {
        let key = u64::from(ClassId::of(class).0);
        let live = self.view.live();
        let mut ranked: Vec<(u64, NodeId)> = live
            .map(|node| (rendezvous(key, node.head()), node))
            .collect();
        ranked.sort_unstable_by(|a, b| b.cmp(a));
        ranked.truncate(AGGREGATORS);
        ranked
    }

    /// How long this node waits for other aggregators of a class to publish first.
    fn aggregator_delay(&self, class: &str) -> Duration {
        let aggregators = self.aggregators(class);
        let rank = (0..)
            .zip(&aggregators)
            .find(|(_, (_, node))| *node == self.me);
        // A reporter with a different view may pick a node that is not an aggregator in its own view. That node goes
        // last.
        let Some((rank, (weight, _))) = rank else {
            return RANK_DELAY * AGGREGATORS as u32;
        };
        if !self.samples() {
            return RANK_DELAY * rank;
        }
        // The expected number of view members with a higher weight. It is below 1 for the first aggregator of some
        // views.
        #[allow(clippy::cast_precision_loss)]
        let before = (1.0 - *weight as f64 / u64::MAX as f64) * self.view.live_len() as f64;
        RANK_DELAY * rank + STAGGER_WINDOW.mul_f64(before.clamp(0.0, 1.0))
    }

    /// When the next report is due. In a full mesh, only pair cells are reported.
    fn next_report(&self) -> Option<Time> {
        let totals = self.measured.next().filter(|_| !self.links.full);
        totals.into_iter().chain(self.measured_pairs.next()).min()
    }

    /// Sends the due measurements to their aggregators. Returns false if the budget is exhausted.
    pub(super) fn report(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        while self.next_report().is_some_and(|at| at <= now) {
            if self.budget.available(now) < MIN_REPORT_BUDGET {
                self.counters.budget_drops += 1;
                return false;
            }
            let mut reports = starling_sorted::SortedMap::<NodeId, Vec<Tally>>::new();
            let date = self.date();
            let totals = (!self.links.full).then(|| self.measured.report(&self.table, now, date));
            let pairs = self.measured_pairs.report(&self.table, now, date);
            for tally in totals.into_iter().flatten().chain(pairs) {
                for (_, aggregator) in self.aggregators(&tally.class) {
                    reports.entry(aggregator).or_default().push(tally.clone());
                }
            }
            for (aggregator, tallies) in reports {
                for part in tallies.chunks(MAX_TALLIES) {
                    if aggregator == self.me {
                        self.on_measured(now, aggregator, part);
                    } else {
                        let message = GossipMessage::Measured(part.to_vec());
                        self.send(now, aggregator, message, false, out);
                    }
                }
            }
        }
        true
    }

    /// Handles a node's report of its measurements.
    pub(crate) fn on_measured(&mut self, now: Time, from: NodeId, tallies: &[Tally]) {
        if self.config.table_limit == 0 {
            return;
        }
        for tally in tallies.iter().take(MAX_TALLIES) {
            if tally.check().is_err() {
                self.counters.observations_refused += 1;
                self.quarantine(from);
                continue;
            }
            let delay = self.aggregator_delay(&tally.class);
            self.aggregates.take(from, tally, delay, now);
        }
        self.set_observe();
    }

    /// Forwards recent aggregates immediately, because anti-entropy runs only when there is spare budget.
    pub(super) fn spread(
        &mut self,
        now: Time,
        cells: Vec<Arc<SignedObservation>>,
        bytes: usize,
        from: NodeId,
        out: &mut Vec<Output>,
    ) {
        if cells.is_empty() || self.spread_until > now + FORWARD_BURST_WINDOW {
            return;
        }
        for peer in self.random_linked(FORWARD_FANOUT, &from) {
            let share =
                f64::from(self.config.byte_budget.max(1)) / f64::from(FORWARD_BUDGET_DIVISOR);
            #[allow(clippy::cast_precision_loss)]
            let time = Duration::from_secs_f64(bytes as f64 / share);
            self.spread_until = self.spread_until.max(now) + time;
            let cells = cells.clone();
            let wants = Vec::new();
            self.send(now, peer, GossipMessage::Seen { cells, wants }, false, out);
        }
    }

    /// Whether an observation is recent enough to be forwarded immediately.
    pub(super) fn is_news(&self, measured: Time) -> bool {
        self.date().since(measured) < MAX_FORWARD_AGE
    }
}
