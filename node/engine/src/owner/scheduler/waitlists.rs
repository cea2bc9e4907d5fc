//! The host waitlists that this owner has joined for unplaced tasks.

use std::time::Duration;

use starling_placement::{Share, Terms};
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{NodeId, Time};

use super::Placer;
use crate::context::Ctx;
use crate::demand::{Demand, sends_terms, to_wire, wait_message};

/// Maximum number of tracked waitlists. This owner does not leave untracked ones, and declines their offers instead.
const MAX_JOINED: usize = 1_024;
/// Maximum number of tracked entries on one waitlist.
const MAX_ENTRIES: usize = 64;
/// Minimum interval between identical requests to a host. After it, the request or an offer may have been lost.
const REJOIN_INTERVAL: Duration = Duration::from_secs(30);

/// The hosts whose waitlists this node has joined, each with the demands and the times of their requests.
#[derive(Debug, Default)]
pub(super) struct Waitlists(SortedMap<NodeId, Vec<(Demand<'static>, Time)>>);

impl Waitlists {
    /// Returns whether the request must be sent, because the host is not known to have it.
    pub(super) fn join(&mut self, host: NodeId, demand: &Demand<'static>, now: Time) -> bool {
        if self.0.len() >= MAX_JOINED && !self.0.contains_key(&host) {
            return true;
        }
        let entries = self.0.entry(host).or_default();
        entries.retain(|(_, at)| now.since(*at) < REJOIN_INTERVAL);
        let is_new = entries.iter().all(|(asked, _)| asked != demand);
        if is_new && entries.len() < MAX_ENTRIES {
            entries.push((demand.clone(), now));
        }
        is_new
    }

    /// The host may have lost its waitlist.
    pub(super) fn remove(&mut self, host: &NodeId) {
        self.0.remove(host);
    }

    /// The host has made its offer for this demand, or else for one that was sent without its terms.
    pub(super) fn on_offer(&mut self, host: &NodeId, demand: Option<&Demand<'static>>) {
        if let Some(entries) = self.0.get_mut(host) {
            entries.retain(|(asked, _)| {
                demand.map_or_else(|| sends_terms(asked), |demand| asked != demand)
            });
            if entries.is_empty() {
                self.0.remove(host);
            }
        }
    }
}

impl Placer<'_> {
    /// The share that this owner bids for tasks on these terms, if it knows of rivals.
    pub(super) fn bid(&mut self, terms: &Terms, ctx: &Ctx<'_>) -> Option<Share> {
        let is_contested = self.scheduler.accounts.is_contested(ctx.now);
        is_contested.then(|| self.standing(terms, ctx).share())
    }

    /// Joins the waitlists of these nodes, except those that already have the same request.
    pub(super) fn join_waitlists(
        &mut self,
        nodes: impl IntoIterator<Item = NodeId>,
        demand: &Demand<'static>,
        tasks: usize,
        ctx: &mut Ctx<'_>,
    ) {
        let share = self.bid(&demand.terms, ctx);
        let tasks = u32::try_from(tasks).unwrap_or(u32::MAX);
        for node in nodes {
            if !self.scheduler.waitlists.join(node, demand, ctx.now) {
                continue;
            }
            self.counters.waits += 1;
            let message = match sends_terms(demand) || share.is_some() {
                true => SharingMessage::Bid {
                    demand: to_wire(demand),
                    tasks,
                    share,
                }
                .into(),
                false => wait_message(demand, tasks),
            };
            ctx.send(node, message);
        }
    }

    /// Leaves all waitlists once no task waits, because an offer would only withhold capacity from other owners. This
    /// is Sparrow's proactive cancellation (Ousterhout et al., SOSP 2013).
    pub(super) fn leave_waitlists(&mut self, ctx: &mut Ctx<'_>) {
        if self.scheduler.waitlists.0.is_empty()
            || self.scheduler.queue.iter().any(|(_, entry)| entry.waits())
        {
            return;
        }
        for node in std::mem::take(&mut self.scheduler.waitlists.0).into_keys() {
            if node == ctx.me || ctx.gossip.is_linked(&node) {
                ctx.send(node, JobMessage::Pass);
            }
        }
    }
}
