//! The capacity of a host: resources together with the items of named resources.

use crate::demand::Demand;
use crate::items::Items;
use crate::resources::Resources;

/// Capacity that tasks can reserve on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// CPU, memory and disk.
    pub resources: Resources,
    /// Items of named resources.
    pub items: Items,
}

impl Capacity {
    /// Combines resources and items.
    pub const fn new(resources: Resources, items: Items) -> Self {
        Self { resources, items }
    }

    /// How many tasks with this demand fit, at most `limit`.
    pub fn tasks_for<P>(&self, demand: &Demand<'_, P>, limit: u32) -> u32 {
        let tasks = self.resources.room_for(&demand.resources, limit);
        self.items.tasks_for(&demand.terms.items, tasks)
    }

    /// Sets capacity aside for `tasks` tasks. If it is not enough, all that they could use is set aside.
    pub fn hold<P>(&mut self, demand: &Demand<'_, P>, tasks: u32) {
        for _ in 0..tasks {
            self.resources = self.resources.minus(&demand.resources);
            self.items.take(&demand.terms.items);
        }
    }
}
