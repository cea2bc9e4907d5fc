//! Weighted dominant resource fairness (DRF, Ghodsi et al., NSDI 2011) between projects.
//!
//! No node knows all shares. Owners send their project's share to hosts as a bid, and a host offers free capacity to the
//! lowest bid. An owner declines if its present share is above the limit in the offer.

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

use crate::items::ItemRequest;
use crate::resources::Resources;

/// The weight of a project without settings, in thousandths.
pub const DEFAULT_WEIGHT: u32 = 1_000;
/// A task that does not fit gets a hold if its bid is below this fraction of its rival's.
const HOLD_BELOW: f64 = 0.8;
/// A bid is multiplied by this for each task that the host has accepted since, so that stale bidders are asked again.
const AGEING: f64 = 0.75;
/// Number of declined offers after which the lowest bid that fits gets the capacity unconditionally.
const MAX_PASSES: usize = 3;
/// After a preemption for fairness, the victim's share must be at least this multiple of the claimant's.
const YIELD_MARGIN: f64 = 1.1;

/// Amounts by resource name: `cpu` in millicores, `memory` and `disk` in bytes, and named resources in thousandths of
/// an item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Amounts(SortedMap<String, u64>);

impl Amounts {
    /// The amounts of `tasks` tasks.
    pub fn of_tasks(resources: &Resources, items: &ItemRequest, tasks: u64) -> Self {
        let mut amounts = Self::default();
        amounts.add_tasks(resources, items, tasks);
        amounts
    }

    /// The amount of one resource; 0 if it is not listed.
    pub fn get(&self, resource: &str) -> u64 {
        self.0.get(resource).copied().unwrap_or(0)
    }

    /// The listed resources and their amounts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> + Clone {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Whether no resource is listed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds to one resource.
    pub fn add_one(&mut self, resource: &str, amount: u64) {
        match self.0.get_mut(resource) {
            Some(sum) => *sum = sum.saturating_add(amount),
            None if amount > 0 => drop(self.0.insert(resource.to_owned(), amount)),
            None => {}
        }
    }

    /// Adds the amounts of `tasks` tasks.
    pub fn add_tasks(&mut self, resources: &Resources, items: &ItemRequest, tasks: u64) {
        let basic = [
            ("cpu", resources.cpu.into()),
            ("memory", resources.memory),
            ("disk", resources.disk),
        ];
        let named = items
            .iter()
            .map(|(name, amount)| (name.as_str(), u64::from(*amount)));
        for (resource, amount) in basic.into_iter().chain(named) {
            self.add_one(resource, amount.saturating_mul(tasks));
        }
    }

    /// Adds `other`, multiplied by `times`.
    pub fn add(&mut self, other: &Self, times: u64) {
        for (resource, amount) in other.iter() {
            self.add_one(resource, amount.saturating_mul(times));
        }
    }

    /// Subtracts `other`, multiplied by `times`. A resource that reaches 0 stays listed.
    pub fn subtract(&mut self, other: &Self, times: u64) {
        for (resource, amount) in &mut self.0 {
            *amount = amount.saturating_sub(other.get(resource).saturating_mul(times));
        }
    }

    /// The same resources, each with the amount that `amount` computes from its name and its present amount.
    #[must_use]
    pub fn map(&self, amount: impl Fn(&str, u64) -> u64) -> Self {
        self.iter()
            .map(|(name, old)| (name.to_owned(), amount(name, old)))
            .collect()
    }

    /// How often `unit` fits into these amounts as a limit. A resource that is not listed here is unlimited.
    pub fn times(&self, unit: &Self) -> u64 {
        let counts = self
            .iter()
            .filter_map(|(name, limit)| limit.checked_div(unit.get(name)));
        counts.min().unwrap_or(u64::MAX)
    }
}

impl FromIterator<(String, u64)> for Amounts {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(amounts: I) -> Self {
        Self(amounts.into_iter().collect())
    }
}

/// A project's dominant share divided by its weight, in millionths of the unit in which it was computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Share(u64);

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss
)]
impl Share {
    /// The largest part that `usage` has of any resource in `unit`, divided by `weight` in thousandths.
    pub fn of(usage: &Amounts, unit: &Amounts, weight: u32) -> Self {
        let parts = unit.iter().filter(|(_, whole)| *whole > 0);
        let parts = parts.map(|(name, whole)| usage.get(name) as f64 / whole as f64);
        Self((parts.fold(0.0, f64::max) * 1e9 / f64::from(weight.max(1))) as u64)
    }

    /// The share as a multiple of its unit.
    pub fn as_f64(self) -> f64 {
        self.0 as f64 / 1e6
    }

    /// Saturating subtraction.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    /// Whether a project that is left with this share gives tasks up to one that then has the share `claimant`.
    pub fn yields_to(self, claimant: Self) -> bool {
        self >= claimant.scaled(YIELD_MARGIN)
    }

    fn scaled(self, factor: f64) -> Self {
        Self((self.0 as f64 * factor) as u64)
    }
}

/// A project that waits for capacity on a host.
#[derive(Clone, Copy, Debug)]
pub struct Bidder {
    /// The project's last bid.
    pub bid: Share,
    /// Number of tasks that the host has accepted since that bid.
    pub age: u32,
    /// Whether its task fits now. Otherwise it needs a hold.
    pub fits: bool,
    /// Whether it has declined the present free capacity.
    pub has_passed: bool,
}

impl Bidder {
    /// A bidder that has not declined.
    pub const fn new(bid: Share, age: u32, fits: bool) -> Self {
        Self {
            bid,
            age,
            fits,
            has_passed: false,
        }
    }
}

/// Chooses the bidder that is offered free capacity, and the highest share at which it may accept. No limit means that
/// the offer is unconditional. The first of equal bidders wins. Returns `None` if no task fits.
pub fn next_bidder(bidders: &[Bidder]) -> Option<(usize, Option<Share>)> {
    let all = || bidders.iter().enumerate();
    let lowest = |except| {
        let fitting = all().filter(move |(at, it)| it.fits && Some(*at) != except);
        fitting.min_by_key(|(_, it)| it.bid)
    };
    let (fallback, _) = lowest(None)?;
    let margin = |it: &Bidder| if it.fits { 1.0 } else { HOLD_BELOW };
    let rank = |it: &Bidder| it.bid.scaled(libm::pow(AGEING, it.age.into()) / margin(it));
    let is_open = bidders.iter().filter(|it| it.has_passed).count() < MAX_PASSES;
    let next = all()
        .filter(|(_, it)| is_open && !it.has_passed)
        .min_by_key(|(_, it)| rank(it));
    let Some((at, bidder)) = next else {
        return Some((fallback, None));
    };
    if let Some((_, rival)) = lowest(Some(at)) {
        return Some((at, Some(rival.bid.scaled(margin(bidder)))));
    }
    // Only this task fits. It competes with those that would get a hold and have not been asked.
    let waiting = all().filter(|(other, it)| *other != at && is_open && !it.has_passed);
    Some((
        at,
        waiting.map(|(_, it)| it.bid.scaled(1.0 / HOLD_BELOW)).min(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amounts(cpu: u64, memory: u64) -> Amounts {
        [("cpu".to_owned(), cpu), ("memory".to_owned(), memory)]
            .into_iter()
            .collect()
    }

    #[test]
    fn the_share_is_the_largest_part_divided_by_the_weight() {
        let node = amounts(8, 32);
        assert_eq!(Share::of(&amounts(2, 16), &node, 1_000).as_f64(), 0.5);
        assert_eq!(Share::of(&amounts(6, 16), &node, 2_000).as_f64(), 0.375);
        assert!(Share(110).yields_to(Share(100)) && !Share(109).yields_to(Share(100)));
    }

    #[test]
    fn the_lowest_bid_is_offered_capacity_up_to_its_rivals_bid() {
        let mut bidders = [300, 100, 200].map(|bid| Bidder::new(Share(bid), 0, true));
        assert_eq!(next_bidder(&bidders), Some((1, Some(Share(200)))));
        bidders[0].age = 4;
        assert_eq!(
            next_bidder(&bidders),
            Some((0, Some(Share(100)))),
            "its bid is stale"
        );
        for bidder in &mut bidders {
            bidder.has_passed = true;
        }
        assert_eq!(next_bidder(&bidders), Some((1, None)));
    }

    #[test]
    fn a_task_that_does_not_fit_must_bid_well_below_its_rival() {
        let next = |large| {
            next_bidder(&[
                Bidder::new(Share(100), 0, true),
                Bidder::new(Share(large), 0, false),
            ])
        };
        assert_eq!(next(70), Some((1, Some(Share(80)))));
        assert_eq!(next(96), Some((0, Some(Share(120)))));
        assert_eq!(next_bidder(&[Bidder::new(Share(1), 0, false)]), None);
    }
}
