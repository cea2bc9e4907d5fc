//! The capacity that is available to a task, given the allocations, holds and offers on this host.

use std::sync::Arc;

use starling_placement::items::{self, AssignedItem, Items};
use starling_placement::{Capacity, Priority, Resources};
use starling_wire::{JobSpec, NodeId, TaskId};

use super::holds::after;
use crate::context::Ctx;
use crate::demand::demand_of;
use crate::host::Host;
use crate::host::placements::Allocation;

impl Host {
    /// The unreserved resources, with memory and disk capped at the amounts that the machine has left. Best-effort tasks
    /// count as absent.
    pub(in crate::host) fn free(&self, capacity: &Resources) -> Resources {
        let unreserved = capacity.minus(&self.held.reserved());
        let left = self
            .monitor
            .limit_free(unreserved)
            .plus(&self.held.best_effort());
        unreserved.minus(&unreserved.minus(&left))
    }

    /// The capacity that no allocation has.
    pub(super) fn unassigned(&self, ctx: &Ctx<'_>) -> Capacity {
        let fixed = ctx.gossip.my_fixed();
        Capacity::new(
            self.free(&fixed.capacity),
            self.items_without(|_, _| false, ctx),
        )
    }

    /// The capacity that would be unassigned if the selected allocations had exited.
    pub(super) fn unassigned_without(
        &self,
        is_gone: impl Fn(&TaskId, &Allocation) -> bool,
        ctx: &Ctx<'_>,
    ) -> Capacity {
        let gone = self.held.open().filter(|(task, held)| is_gone(task, held));
        let free = self.free(&ctx.gossip.my_fixed().capacity);
        let free = gone.fold(free, |free, (_, held)| free.plus(&held.reserves()));
        Capacity::new(free, self.items_without(&is_gone, ctx))
    }

    fn items_without(
        &self,
        is_gone: impl Fn(&TaskId, &Allocation) -> bool,
        ctx: &Ctx<'_>,
    ) -> Items {
        let mut items = Items::from_labels(&ctx.gossip.my_fixed().labels);
        if items != Items::NONE {
            let staying = self.held.open().filter(|(task, held)| !is_gone(task, held));
            items.subtract(staying.flat_map(|(_, held)| held.items()));
        }
        items
    }

    /// The capacity that a task without a hold can reserve. `owner` may also use the capacity that was offered to it.
    pub(super) fn capacity_for(
        &self,
        owner: Option<NodeId>,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Capacity {
        let mut capacity = self.capacity_with(0, owner, priority, ctx);
        if priority == Priority::Batch && self.held.borrowed_cpu() > 0 {
            // Tasks that borrow more than is idle are using the free CPU.
            let lent = self.offerable(owner, priority, ctx).resources.cpu;
            capacity.resources.cpu = capacity.resources.cpu.min(lent);
        }
        capacity
    }

    /// The same, with the CPU that a batch task can borrow. That is given out only by offers, so no load includes it.
    pub(super) fn offerable(
        &self,
        owner: Option<NodeId>,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Capacity {
        if priority != Priority::Batch {
            return self.capacity_with(0, owner, priority, ctx);
        }
        let mut capacity = self.capacity_with(self.idle_in_services(ctx), owner, priority, ctx);
        let cpu = &mut capacity.resources.cpu;
        *cpu = cpu.saturating_sub(self.held.borrowed_cpu());
        capacity
    }

    /// The capacity that holds and offers leave of the unassigned one and of `more` millicores.
    pub(super) fn capacity_with(
        &self,
        more: u32,
        owner: Option<NodeId>,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Capacity {
        let mut unassigned = self.unassigned(ctx);
        unassigned.resources.cpu = unassigned.resources.cpu.saturating_add(more);
        let mut capacity = after(self.scheduler.holds.barring(priority, true), unassigned);
        if priority == Priority::BestEffort {
            capacity.resources = self.idle_for_best_effort(ctx);
        }
        self.scheduler
            .offers
            .subtract(&mut capacity, owner, priority);
        capacity
    }

    /// The resources by which a task may grow. While projects compete, capacity goes to their waiting tasks.
    pub(in crate::host) fn capacity_for_growth(
        &self,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Resources {
        match self.cpu_below(priority, ctx) {
            _ if self.scheduler.is_contested(priority) => Resources::default(),
            0 => self.capacity_for(None, priority, ctx).resources,
            below => self.capacity_with(below, None, priority, ctx).resources,
        }
    }

    /// The items for a task that restarts without its owner. `None` if the task does not fit.
    pub(in crate::host) fn assign_again(
        &self,
        spec: &JobSpec,
        ctx: &Ctx<'_>,
    ) -> Option<Vec<AssignedItem>> {
        let mut capacity = self.capacity_for(None, spec.priority(), ctx);
        let fits = capacity.tasks_for(&demand_of(spec), 1) > 0;
        fits.then(|| capacity.items.take(&spec.sharing.resources))
    }

    /// Adds the IDs of a task's items to the environment with which it starts.
    pub(in crate::host) fn add_item_variables(&self, task: TaskId, spec: &mut Arc<JobSpec>) {
        for assigned in self
            .items_of(task)
            .chunk_by(|a, b| a.resource == b.resource)
        {
            let ids: Vec<&str> = assigned.iter().map(|item| item.id.as_str()).collect();
            set_variable(spec, items::variable(&assigned[0].resource), ids.join(","));
        }
    }
}

/// Sets a variable in the copy of a spec that is handed to the executor.
pub(in crate::host) fn set_variable(spec: &mut Arc<JobSpec>, name: String, value: String) {
    let spec = Arc::make_mut(spec);
    spec.original = None;
    spec.env.insert(name, value);
}
