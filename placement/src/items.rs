//! Named resources, such as GPUs and USB devices. Each consists of items. A task gets whole items, or a fraction of one.
//!
//! A node publishes two labels for each resource: `resource.NAME` is the number of items, and `resource.NAME.items` lists
//! their IDs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_sorted::{Order as _, SortedMap};

use crate::constraint::{Constraint, Operator};

/// One whole item. Amounts of named resources are in thousandths of an item.
pub const WHOLE: u32 = 1_000;
/// The prefix of the labels that describe a node's named resources.
pub const LABEL_PREFIX: &str = "resource.";
/// Maximum number of items of one resource on a node.
pub const MAX_ITEMS: u32 = 256;
/// Maximum length of a resource's name, in bytes.
pub const MAX_NAME: usize = 32;

const LIST_SUFFIX: &str = ".items";

/// The amount of each named resource that a task needs, in thousandths: less than [`WHOLE`], or a multiple of it.
pub type ItemRequest = SortedMap<String, u32>;

/// Whether `name` can name a resource: lowercase letters, digits and `-`, and not one of the built-in resources.
pub fn is_resource_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    name.len() <= MAX_NAME
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(is_allowed)
        && !["cpu", "memory", "disk"].contains(&name)
}

/// The variable that lists the IDs of a task's items, separated by commas, for example `STARLING_RESOURCE_GPU`.
pub fn variable(resource: &str) -> String {
    format!(
        "STARLING_RESOURCE_{}",
        resource.to_ascii_uppercase().replace('-', "_")
    )
}

/// The labels that publish a resource. An ID must not contain a comma.
pub fn labels(resource: &str, ids: &[String]) -> [(String, String); 2] {
    [
        (format!("{LABEL_PREFIX}{resource}"), ids.len().to_string()),
        (
            format!("{LABEL_PREFIX}{resource}{LIST_SUFFIX}"),
            ids.join(","),
        ),
    ]
}

/// The resources in a node's labels, each with the IDs of its items.
pub fn published(
    labels: &BTreeMap<String, String>,
) -> impl Iterator<Item = (&str, impl Iterator<Item = &str>)> {
    labels.iter().filter_map(|(key, ids)| {
        let resource = key.strip_prefix(LABEL_PREFIX)?.strip_suffix(LIST_SUFFIX)?;
        Some((resource, ids.split(',').filter(|id| !id.is_empty())))
    })
}

/// The constraint that only nodes with enough items for `amount` meet.
pub fn constraint(resource: &str, amount: u32) -> Constraint {
    Constraint {
        key: format!("{LABEL_PREFIX}{resource}"),
        operator: Operator::Is,
        values: vec![amount.div_ceil(WHOLE).to_string()],
    }
}

/// The resource and the minimum number of items, if [`constraint`] made this constraint.
pub(crate) fn required(constraint: &Constraint) -> Option<(&str, u32)> {
    let resource = constraint.key.strip_prefix(LABEL_PREFIX)?;
    match (constraint.operator, &constraint.values[..]) {
        (Operator::Is, [count]) if is_resource_name(resource) => {
            Some((resource, count.parse().ok()?))
        }
        _ => None,
    }
}

/// An item, or a fraction of one, that is assigned to a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedItem {
    /// The resource's name.
    #[serde(rename = "r")]
    pub resource: String,
    /// The item's ID.
    #[serde(rename = "i")]
    pub id: String,
    /// The assigned part, in thousandths.
    #[serde(rename = "a")]
    pub amount: u32,
}

/// The items of a node, each with its unassigned part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Items(SortedMap<String, Vec<(String, u32)>>);

impl Items {
    /// No items.
    pub const NONE: Self = Self(SortedMap::new());

    /// The items that a node's labels publish, all unassigned.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Self {
        let pools = published(labels).map(|(name, ids)| {
            (
                name.to_owned(),
                ids.map(|id| (id.to_owned(), WHOLE)).collect(),
            )
        });
        Self(pools.collect())
    }

    /// Marks items as assigned. Items that the node no longer has are ignored.
    pub fn subtract<'a>(&mut self, assigned: impl IntoIterator<Item = &'a AssignedItem>) {
        for item in assigned {
            let mut pool = self.0.get_mut(&item.resource).into_iter().flatten();
            if let Some((_, free)) = pool.find(|(id, _)| *id == item.id) {
                *free = free.saturating_sub(item.amount);
            }
        }
    }

    /// How many tasks with this request fit, at most `limit`.
    pub fn tasks_for(&self, request: &ItemRequest, limit: u32) -> u32 {
        let counts = request.iter().map(|(name, amount)| {
            let (items, part) = split(*amount);
            let pool = self.0.get(name).into_iter().flatten();
            pool.map(|(_, free)| free / part).sum::<u32>() / items
        });
        counts.fold(limit, u32::min)
    }

    /// Assigns items to one task. A fraction goes to the fullest item that fits, which leaves whole items for others.
    ///
    /// If too few items fit, the rest is taken from those that are closest to fitting. A hold keeps them this way.
    pub fn take(&mut self, request: &ItemRequest) -> Vec<AssignedItem> {
        let mut assigned = Vec::new();
        for (resource, amount) in request {
            let (items, part) = split(*amount);
            let mut pool: Vec<_> = self.0.get_mut(resource).into_iter().flatten().collect();
            pool.order_by_key(|(_, free)| (*free < part, free.abs_diff(part)));
            for (id, free) in pool.into_iter().take(items as usize) {
                *free = free.saturating_sub(part);
                let (resource, id) = (resource.clone(), id.clone());
                assigned.push(AssignedItem {
                    resource,
                    id,
                    amount: part,
                });
            }
        }
        assigned
    }
}

/// The number of items in an amount, and the part of each.
fn split(amount: u32) -> (u32, u32) {
    (amount.div_ceil(WHOLE).max(1), amount.clamp(1, WHOLE))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(gpus: u32) -> BTreeMap<String, String> {
        let ids: Vec<String> = (0..gpus).map(|id| id.to_string()).collect();
        labels("gpu", &ids).into()
    }

    fn gpu(amount: u32) -> ItemRequest {
        [("gpu".to_owned(), amount)].into()
    }

    #[test]
    fn fractions_share_an_item_and_leave_the_others_whole() {
        let mut items = Items::from_labels(&node(3));
        let ids = [400, 400, 400].map(|amount| items.take(&gpu(amount)).remove(0).id);
        assert_eq!(ids, ["0", "0", "1"]);
        let counts = [200, WHOLE, 2 * WHOLE].map(|amount| items.tasks_for(&gpu(amount), 99));
        assert_eq!(counts, [9, 1, 0]);
        items.take(&gpu(2 * WHOLE));
        assert_eq!(
            items.tasks_for(&gpu(200), 99),
            1,
            "the hold keeps items 1 and 2"
        );
    }

    #[test]
    fn the_constraint_requires_at_least_enough_items() {
        let met = [0, 1, 2, 10].map(|gpus| constraint("gpu", 2 * WHOLE).met_by(&node(gpus)));
        assert_eq!(met, [false, false, true, true]);
        assert!(constraint("gpu", 250).met_by(&node(1)));
        assert!(!constraint("fpga", 250).met_by(&node(1)));
    }

    proptest! {
        #[test]
        fn no_item_is_assigned_beyond_its_whole(amounts in prop::collection::vec(prop_oneof![1..WHOLE, Just(WHOLE), Just(2 * WHOLE)], 1..30)) {
            let mut items = Items::from_labels(&node(4));
            let mut sums: SortedMap<String, u32> = SortedMap::new();
            for amount in amounts {
                if items.tasks_for(&gpu(amount), 1) == 1 {
                    let assigned = items.take(&gpu(amount));
                    prop_assert_eq!(assigned.iter().map(|item| item.amount).sum::<u32>(), amount);
                    for item in assigned {
                        *sums.entry(item.id).or_default() += item.amount;
                    }
                }
            }
            prop_assert!(sums.values().all(|sum| *sum <= WHOLE));
        }
    }
}
