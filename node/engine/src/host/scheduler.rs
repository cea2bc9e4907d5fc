//! The host's side of scheduling: admission of claims, the waitlist, offers of capacity, holds and preemption.

mod bids;
pub(super) mod capacity;
mod claims;
mod hold_requests;
pub(super) mod holds;
mod lending;
mod load;
pub(super) mod occupancy;
mod offers;
mod ports;
mod preempt;
mod tombstones;
mod waitlist;

use std::collections::VecDeque;
use std::sync::Arc;

use starling_placement::Priority;
use starling_placement::order::Waitlist;
use starling_wire::{Epoch, JobId, JobSpec, Load, NodeId, TaskId, Time};

use crate::context::Ctx;
use crate::counters::SharingCounters;
use crate::demand::Demand;
use bids::Bids;
use holds::{HoldView, Holds};
use occupancy::ScoutSet;
use offers::Offers;
use ports::Ports;
use tombstones::Tombstones;

/// The host's scheduling state: waiting owners, offers and reservations.
#[derive(Default)]
pub(super) struct Scheduler {
    waitlist: Waitlist<NodeId, Demand<'static>>,
    bids: Bids,
    offers: Offers,
    holds: Holds,
    /// Whether tasks may be running in capacity that was held for a gang.
    has_borrowers: bool,
    /// Whether capacity may have become available since the waitlist was last served.
    freed: bool,
    ports: Ports,
    tombstones: Tombstones,
    /// The last jobs that were refused because a volume is unavailable, and that volume.
    unstartable: VecDeque<(JobId, String)>,
    scouts: ScoutSet,
    /// The load that was last published by gossip.
    published: Load,
    stealing_offers: u64,
    counters: SharingCounters,
}

impl Scheduler {
    /// An owner joins the waitlist with `tasks` waiting tasks, or leaves it with 0. This also answers an offer for which
    /// projects competed.
    fn on_wait(&mut self, owner: NodeId, demand: Demand<'static>, tasks: u32) {
        let offer = self.offers.take_answered(&owner, &demand);
        let declined = offer.as_ref().filter(|offer| !offer.is_used());
        if tasks == 0 || declined.is_some_and(|offer| offer.is_unconditional()) {
            self.waitlist.remove(&owner, &demand);
            self.freed = true;
            return;
        }
        if declined.is_some() {
            self.bids.pass(&demand.terms);
        }
        // Capacity may have been freed since this owner probed.
        self.freed |= self.waitlist.join(owner, demand, tasks) || offer.is_some();
    }

    /// An owner declines its offer, which goes to the next one. An owner without an offer leaves the waitlist.
    pub(super) fn on_pass(&mut self, owner: NodeId) {
        let was_contested = self.has_contest();
        if self.offers.remove(&owner) {
            self.freed = true;
        } else {
            self.waitlist.leave(&owner);
            self.freed |= was_contested;
        }
    }

    /// A claim or a hold of this owner uses its offer.
    fn redeem_offer(&mut self, owner: &NodeId, demand: &Demand<'_>) {
        self.offers.redeem(owner, &demand.terms);
        self.freed |= self.has_contest();
    }

    /// Whether several projects wait with this priority.
    fn is_contested(&self, priority: Priority) -> bool {
        let terms = self.waitlist.iter().map(|waiter| &waiter.demand.terms);
        let mut waiting = terms.filter(|terms| terms.priority == priority);
        let first = waiting.next();
        waiting.any(|terms| first.is_some_and(|first| first.project != terms.project))
    }

    pub(super) fn has_contest(&self) -> bool {
        self.waitlist.len() > 1
            && Priority::ALL
                .into_iter()
                .any(|priority| self.is_contested(priority))
    }

    /// Ends the offers and holds that have timed out.
    pub(super) fn expire(&mut self, now: Time) {
        for (owner, offer) in self.offers.take_expired(now) {
            if offer.is_contested() {
                self.waitlist.remove(&owner, offer.demand());
            }
            self.freed = true;
        }
        self.freed |= self.holds.expire(now);
    }

    pub(super) fn holds(&self) -> impl Iterator<Item = HoldView<'_>> {
        self.holds.view()
    }

    pub(super) const fn counters(&self) -> SharingCounters {
        self.counters
    }

    /// Serves the waitlist at the end of the batch.
    pub(super) const fn capacity_freed(&mut self) {
        self.freed = true;
    }

    /// A drain begins or ends. The waitlist is served only if it ends.
    pub(super) const fn on_drain(&mut self, draining: bool) {
        self.freed = !draining;
    }

    /// Whether the waitlist is to be served now.
    pub(super) const fn take_freed(&mut self) -> bool {
        std::mem::replace(&mut self.freed, false)
    }

    /// Reserves the ports of a placement, if its spec is known.
    pub(super) fn reserve(&mut self, task: TaskId, spec: Option<&Arc<JobSpec>>) {
        self.ports.begin(task, spec);
    }

    /// A placement has ended, and its ports and resources are free.
    pub(super) fn release(
        &mut self,
        task: TaskId,
        owner: NodeId,
        spec: Option<&Arc<JobSpec>>,
        ctx: &Ctx<'_>,
    ) {
        if let Some(spec) = spec {
            self.bids.on_exit(owner, spec, ctx);
        }
        self.ports.end(task);
        self.capacity_freed();
    }

    /// Rejects all later claims by `owner` for this task, up to `epoch`.
    pub(super) fn add_tombstone(&mut self, owner: NodeId, task: TaskId, epoch: Epoch) {
        self.tombstones.insert(owner, task, epoch);
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.offers.next_deadline(),
            self.holds.next_deadline(),
            self.scouts.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) const fn scouts(&self) -> &ScoutSet {
        &self.scouts
    }

    pub(super) const fn scouts_mut(&mut self) -> &mut ScoutSet {
        &mut self.scouts
    }

    pub(super) const fn stealing_offers(&self) -> u64 {
        self.stealing_offers
    }
}

#[cfg(test)]
mod tests {
    use starling_placement::{Capacity, Resources};

    use super::offers::Offer;
    use super::*;
    use crate::testing::{A, B, at};

    fn cpu(cpu: u32) -> Resources {
        Resources {
            cpu,
            ..Resources::default()
        }
    }

    fn demand(project: &str) -> Demand<'static> {
        let mut demand = Demand::new(cpu(100));
        demand.terms.project = project.to_owned();
        demand
    }

    #[test]
    fn an_offer_is_withheld_from_other_owners_of_its_priority_until_it_expires() {
        let mut scheduler = Scheduler::default();
        scheduler.offers.insert(A, Offer::new(demand(""), 3, at(1)));
        let claimants = [
            (Some(A), Priority::Batch),
            (Some(B), Priority::Batch),
            (None, Priority::Batch),
            (Some(B), Priority::Service),
        ];
        let available = claimants.map(|(owner, priority)| {
            let mut capacity = Capacity::new(cpu(1_000), Default::default());
            scheduler.offers.subtract(&mut capacity, owner, priority);
            capacity.resources.cpu
        });
        assert_eq!(available, [1_000, 700, 700, 1_000]);
        scheduler.expire(at(0));
        assert!(scheduler.offers.contains(&A) && !scheduler.take_freed());
        scheduler.expire(at(1));
        assert!(!scheduler.offers.contains(&A) && scheduler.take_freed());
    }

    #[test]
    fn a_pass_declines_an_offer_or_else_leaves_the_waitlist() {
        let mut scheduler = Scheduler::default();
        scheduler.on_wait(A, demand(""), 1);
        assert!(scheduler.take_freed());
        scheduler.offers.insert(A, Offer::new(demand(""), 1, at(1)));
        scheduler.on_pass(A);
        assert!(scheduler.take_freed() && !scheduler.waitlist.is_empty());
        scheduler.on_pass(A);
        assert!(!scheduler.take_freed() && scheduler.waitlist.is_empty());
    }

    #[test]
    fn a_project_that_declines_an_unconditional_offer_leaves_the_contest() {
        let mut scheduler = Scheduler::default();
        scheduler.on_wait(A, demand("a"), 5);
        scheduler.on_wait(B, demand("b"), 5);
        let contests = [false, true].map(|is_unconditional| {
            let offer = Offer::new(demand("a"), 1, at(1)).contested(cpu(100), is_unconditional);
            scheduler.offers.insert(A, offer);
            scheduler.on_wait(A, demand("a"), 5);
            scheduler.has_contest()
        });
        assert_eq!(contests, [true, false]);
    }
}
