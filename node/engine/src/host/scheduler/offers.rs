//! Capacity that is offered and not yet claimed. Each owner has at most one offer.

use starling_placement::{Capacity, Priority, Resources, Terms};
use starling_sorted::SortedMap;
use starling_wire::{NodeId, Time};

use crate::demand::Demand;

#[derive(Debug)]
pub(super) struct Offer {
    demand: Demand<'static>,
    tasks: u32,
    /// Resources that are set aside in addition to those of the tasks.
    extra: Resources,
    expires: Time,
    /// Whether projects compete for the capacity, so that the offer lasts until its owner has sent a new bid.
    is_contested: bool,
    is_unconditional: bool,
    is_used: bool,
}

impl Offer {
    pub(super) fn new(demand: Demand<'static>, tasks: u32, expires: Time) -> Self {
        let extra = Resources::default();
        Self {
            demand,
            tasks,
            extra,
            expires,
            is_contested: false,
            is_unconditional: true,
            is_used: false,
        }
    }

    /// Sets all `free` resources aside, because the bids of the next offer are not known yet.
    pub(super) fn contested(self, free: Resources, is_unconditional: bool) -> Self {
        Self {
            extra: free,
            is_contested: true,
            is_unconditional,
            ..self
        }
    }

    pub(super) const fn demand(&self) -> &Demand<'static> {
        &self.demand
    }

    pub(super) const fn is_contested(&self) -> bool {
        self.is_contested
    }

    pub(super) const fn is_unconditional(&self) -> bool {
        self.is_unconditional
    }

    pub(super) const fn is_used(&self) -> bool {
        self.is_used
    }

    fn is_for(&self, terms: &Terms) -> bool {
        self.demand.terms.priority == terms.priority && self.demand.terms.project == terms.project
    }
}

#[derive(Debug, Default)]
pub(super) struct Offers(SortedMap<NodeId, Offer>);

impl Offers {
    pub(super) fn insert(&mut self, owner: NodeId, offer: Offer) {
        self.0.insert(owner, offer);
    }

    pub(super) fn remove(&mut self, owner: &NodeId) -> bool {
        self.0.remove(owner).is_some()
    }

    pub(super) fn contains(&self, owner: &NodeId) -> bool {
        self.0.contains_key(owner)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an owner has an offer that it may use for tasks on these terms.
    pub(super) fn covers(&self, owner: &NodeId, terms: &Terms) -> bool {
        self.0
            .get(owner)
            .is_some_and(|offer| !offer.is_contested || offer.is_for(terms))
    }

    pub(super) fn redeem(&mut self, owner: &NodeId, terms: &Terms) {
        match self.0.get_mut(owner) {
            Some(offer) if offer.is_contested => offer.is_used |= offer.is_for(terms),
            _ => drop(self.0.remove(owner)),
        }
    }

    /// Removes the contested offer that a bid for this demand answers.
    pub(super) fn take_answered(
        &mut self,
        owner: &NodeId,
        demand: &Demand<'static>,
    ) -> Option<Offer> {
        self.0
            .get(owner)
            .filter(|offer| offer.is_contested && offer.demand == *demand)?;
        self.0.remove(owner)
    }

    pub(super) fn take_expired(&mut self, now: Time) -> Vec<(NodeId, Offer)> {
        self.0
            .extract_if(.., |_, offer| offer.expires <= now)
            .collect()
    }

    /// Subtracts the offers that a task of `owner` must respect. A higher priority takes offered capacity, and best-effort
    /// tasks have their own.
    pub(super) fn subtract(
        &self,
        capacity: &mut Capacity,
        owner: Option<NodeId>,
        priority: Priority,
    ) {
        for (_, offer) in self.0.iter().filter(|(other, _)| Some(**other) != owner) {
            let offered = offer.demand.terms.priority;
            if offered == priority || (offered > priority && priority > Priority::BestEffort) {
                capacity.hold(&offer.demand, offer.tasks);
                capacity.resources = capacity.resources.minus(&offer.extra);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.values().map(|offer| offer.expires).min()
    }
}
