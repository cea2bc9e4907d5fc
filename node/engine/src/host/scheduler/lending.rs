//! Lending: tasks of a lower priority use the reservations that others leave idle.
//!
//! A best-effort task reserves nothing. A batch task that fits only into the idle CPU of services *borrows* its CPU, and
//! reserves it once that is free. A service that grows takes the CPU reservations of batch tasks, which then borrow
//! too, so they lose no work. Loans are not stored.

use starling_placement::{Priority, Resources};
use starling_wire::{TaskId, Time};

use crate::context::Ctx;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};

/// A batch task that borrows is evicted if services leave it less than its request divided by this.
const LEAST_SHARE_DIVISOR: u32 = 4;
/// Memory is short when less than the capacity divided by this is available, and less than [`SHORT_MEMORY`].
const SHORT_MEMORY_DIVISOR: u64 = 16;
const SHORT_MEMORY: u64 = 256 << 20;
/// The eviction of a task with a smaller working set does not relieve a shortage.
const MIN_RELIEF: u64 = 16 << 20;

impl Allocation {
    /// The part of its reservation that it is expected to use. `cpu` gives the CPU from the reserved amount.
    fn expected(&self, cpu: impl Fn(&Self, u32) -> u32) -> Resources {
        let reserves = self.reserves();
        let peak = self.usage.as_ref().and_then(|meter| meter.predicted_peak());
        Resources {
            cpu: cpu(self, reserves.cpu),
            memory: peak.map_or(reserves.memory, |peak| peak.min(reserves.memory)),
            disk: reserves.disk,
        }
    }

    /// Whether it has a CPU reservation that a service can take.
    fn can_borrow(&self) -> bool {
        self.priority() == Priority::Batch
            && !self.borrows_cpu()
            && *self.stage() != Stage::Stopping
    }
}

impl Host {
    /// The CPU that services have reserved and are not using, in millicores.
    pub(super) fn idle_in_services(&self, ctx: &Ctx<'_>) -> u32 {
        let services = self
            .held
            .open()
            .filter(|(_, held)| ctx.config.has_guard && held.priority() >= Priority::Service);
        let idle = services.map(|(_, held)| {
            let reserved = held.reserves().cpu;
            reserved - held.cpu.estimate(reserved)
        });
        idle.fold(0, u32::saturating_add)
    }

    /// The capacity that is left by the expected use of all reservations, and by the batch tasks that borrow.
    fn left_by(&self, cpu: impl Fn(&Allocation, u32) -> u32 + Copy, ctx: &Ctx<'_>) -> Resources {
        let mut left = ctx.gossip.my_fixed().capacity;
        for (_, held) in self.held.open() {
            left = left.minus(&held.expected(cpu));
            if held.borrows_cpu() {
                left.cpu = left
                    .cpu
                    .saturating_sub(cpu(held, held.demand().resources.cpu));
            }
        }
        left
    }

    /// The resources that further best-effort tasks may request.
    pub(super) fn idle_for_best_effort(&self, ctx: &Ctx<'_>) -> Resources {
        let left = self.left_by(|held, reserved| held.cpu.estimate(reserved), ctx);
        self.monitor
            .limit_free(left.minus(&self.held.best_effort()))
    }

    /// The available memory below which best-effort tasks are evicted. None is admitted below twice that.
    pub(in crate::host) fn memory_floor(ctx: &Ctx<'_>) -> u64 {
        (ctx.gossip.my_fixed().capacity.memory / SHORT_MEMORY_DIVISOR).min(SHORT_MEMORY)
    }

    /// The CPU that a task of this priority could take from batch tasks, in millicores.
    pub(super) fn cpu_below(&self, priority: Priority, ctx: &Ctx<'_>) -> u32 {
        let outranks = ctx.config.has_guard && priority > Priority::Batch;
        let lower = self
            .held
            .open()
            .filter(|(_, held)| outranks && held.can_borrow());
        lower.map(|(_, held)| held.reserves().cpu).sum()
    }

    /// The tasks that satisfy a condition, oldest first.
    fn by_age(&self, is_selected: impl Fn(&Allocation) -> bool) -> Vec<(TaskId, Resources)> {
        let tasks = self.held.open().filter(|(_, held)| is_selected(held));
        let mut tasks: Vec<(Time, TaskId, Resources)> = tasks
            .map(|(task, held)| (held.since, *task, held.demand().resources))
            .collect();
        tasks.sort_unstable_by_key(|(since, task, _)| (*since, *task));
        let tasks = tasks.into_iter();
        tasks.map(|(_, task, request)| (task, request)).collect()
    }

    /// Lets the youngest batch tasks borrow their CPU, until `is_enough`.
    fn take_reservations(&mut self, is_enough: impl Fn(&Self) -> bool) {
        if is_enough(self) {
            return;
        }
        let mut tasks = self.by_age(Allocation::can_borrow);
        while !is_enough(self)
            && let Some((task, _)) = tasks.pop()
        {
            self.held.set_borrows_cpu(task, true);
        }
    }

    /// Frees the CPU by which a task is about to grow.
    pub(in crate::host) fn free_for_growth(&mut self, priority: Priority, cpu: u32, ctx: &Ctx<'_>) {
        if priority > Priority::Batch {
            self.take_reservations(|host| {
                host.capacity_for(None, priority, ctx).resources.cpu >= cpu
            });
        }
    }

    /// Finds the loans again after a restart.
    pub(in crate::host) fn restore_loans(&mut self, ctx: &Ctx<'_>) {
        let capacity = ctx.gossip.my_fixed().capacity.cpu;
        self.take_reservations(|host| host.held.reserved().cpu <= capacity);
    }

    /// Gives free CPU to the oldest tasks that borrow, before it is offered to others.
    pub(in crate::host) fn repay_loans(&mut self, ctx: &Ctx<'_>) {
        if self.held.borrowed_cpu() == 0 {
            return;
        }
        for (task, request) in self.by_age(Allocation::borrows_cpu) {
            if request.cpu
                <= self
                    .capacity_with(0, None, Priority::Batch, ctx)
                    .resources
                    .cpu
            {
                self.held.set_borrows_cpu(task, false);
            }
        }
    }

    /// Evicts the youngest tasks whose loans are needed again. The CPU of a measured task counts as needed only when it
    /// has used it for a whole minute: until then weights are enough, and no work is lost. Returns whether any task was evicted.
    pub(crate) fn reclaim(&mut self, ctx: &mut Ctx<'_>) -> bool {
        let is_best_effort = |priority| priority == Priority::BestEffort;
        let has_waiters = self
            .scheduler
            .waitlist
            .iter()
            .any(|waiter| is_best_effort(waiter.demand.terms.priority));
        self.scheduler.freed |= has_waiters;
        let mut victims = Vec::new();
        if self.held.best_effort() != Resources::default() {
            let mut left = self.left_by(|held, reserved| held.cpu.lowest(reserved), ctx);
            let tasks =
                self.by_age(|held| held.is_preemptible() && is_best_effort(held.priority()));
            for (task, request) in tasks {
                match request.fits(&left) {
                    true => left = left.minus(&request),
                    false => victims.push(task),
                }
            }
        }
        if self.held.borrowed_cpu() > 0 {
            let lasting = self.held.open().map(|(_, held)| match held.priority() {
                Priority::Batch => held.reserves().cpu,
                _ => held.cpu.lasting(held.reserves().cpu),
            });
            let mut left = lasting.fold(ctx.gossip.my_fixed().capacity.cpu, u32::saturating_sub);
            for (task, request) in self.by_age(|held| held.is_preemptible() && held.borrows_cpu()) {
                match left.checked_sub(request.cpu / LEAST_SHARE_DIVISOR) {
                    Some(rest) => left = rest,
                    None => victims.push(task),
                }
            }
        }
        let reason = "preempted because tasks of a higher priority need the capacity that it used";
        self.displace(&victims, reason, ctx);
        !victims.is_empty()
    }

    /// Evicts the largest best-effort task while the machine is short of memory, before the kernel has to kill one.
    pub(crate) fn relieve_memory(&mut self, ctx: &mut Ctx<'_>) {
        if self.monitor.memory_available() >= Self::memory_floor(ctx) {
            return;
        }
        let tasks = || {
            let open = self.held.open();
            open.filter(|(_, held)| held.priority() == Priority::BestEffort)
        };
        if tasks().any(|(_, held)| *held.stage() == Stage::Stopping) {
            return;
        }
        let sizes = tasks()
            .filter(|(_, held)| held.is_preemptible())
            .filter_map(|(task, held)| Some((held.usage.as_ref()?.working_set(), *task)));
        let largest = sizes.max().filter(|(bytes, _)| *bytes >= MIN_RELIEF);
        if let Some((_, task)) = largest {
            self.displace(
                &[task],
                "preempted because its node is short of memory",
                ctx,
            );
        }
    }

    /// Serves the waitlist if measurements have made room for a batch task. Returns whether the waitlist is due.
    pub(crate) fn offer_measured_room(&mut self, ctx: &Ctx<'_>) -> bool {
        let is_admitted = self.scheduler.waitlist.iter().any(|waiter| {
            let priority = waiter.demand.terms.priority;
            let free = self.offerable(None, priority, ctx);
            priority <= Priority::Batch
                && self.admit(&waiter.demand, None, &free, 1, ctx).tasks() > 0
        });
        self.scheduler.freed |= is_admitted;
        self.scheduler.freed
    }
}
