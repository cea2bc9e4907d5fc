//! Admission by the expected peak memory of a class, for tasks whose request does not state it.

use std::time::Duration;

use starling_placement::Priority;
use starling_wire::JobSpec;
use starling_wire::sizing::AUTO_MEMORY;

use crate::context::Ctx;
use crate::demand::Demand;
use crate::host::Host;
use crate::host::placements::Allocation;
use crate::sizing::estimate::SizeColumn;

/// The time for which the first task of an unknown class runs alone, and the time in which a task reaches its size.
const FIRST_TASK_LEAD: Duration = Duration::from_secs(5);
const GROWTH_TIME: Duration = Duration::from_secs(30);

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The cast saturates.
fn typical_bytes(spec: &JobSpec, ctx: &Ctx<'_>) -> Option<u64> {
    let mebibytes = SizeColumn::Memory.typical(spec, ctx.gossip)?;
    Some((mebibytes as u64).saturating_mul(1 << 20))
}

fn tasks_within(bytes: u64, each: u64, most: u32) -> u32 {
    let tasks = bytes.checked_div(each).unwrap_or(u64::MAX);
    u32::try_from(tasks).unwrap_or(u32::MAX).min(most)
}

impl Host {
    /// How many of `most` tasks may start, given the memory that they are expected to need. `free` is unreserved.
    pub(in crate::host) fn tasks_by_memory(
        &self,
        demand: &Demand<'_>,
        free: u64,
        most: u32,
        ctx: &Ctx<'_>,
    ) -> u32 {
        let (available, floor) = (self.monitor.memory_available(), Self::memory_floor(ctx));
        match (demand.terms.priority, demand.resources.memory) {
            (Priority::BestEffort, _) if available < 2 * floor => 0,
            (Priority::BestEffort | Priority::Batch, 0) => {
                self.unreserved_starts(demand, available.saturating_sub(floor), most, ctx)
            }
            (_, bytes) if bytes == AUTO_MEMORY.min => self.gradual_starts(demand, free, most, ctx),
            _ => most,
        }
    }

    /// The unfinished tasks of a demand's class, with their jobs.
    fn siblings(&self, demand: &Demand<'_>) -> impl Iterator<Item = (&Allocation, &JobSpec)> {
        let class = demand.class;
        let siblings = self.held.open();
        siblings
            .filter(move |(_, held)| held.demand().class == class)
            .filter_map(|(task, held)| Some((held, &**self.jobs.spec(&task.job)?)))
    }

    /// For tasks that reserve no memory. The first one always starts, because waiting would not make room for it.
    fn unreserved_starts(
        &self,
        demand: &Demand<'_>,
        available: u64,
        most: u32,
        ctx: &Ctx<'_>,
    ) -> u32 {
        // The members of a gang start together or not at all.
        let sibling = self.siblings(demand).next();
        let Some((_, spec)) = sibling.filter(|(_, spec)| !spec.sharing.gang) else {
            return most;
        };
        let working_set =
            |held: &Allocation| held.usage.as_ref().map_or(0, |meter| meter.working_set());
        let sizes = self.siblings(demand).map(|(held, _)| working_set(held));
        let typical = typical_bytes(spec, ctx);
        // The runs of the class predict the next task better than one large input does.
        let expected = typical.or_else(|| sizes.max()).unwrap_or(0);
        let growing = self
            .siblings(demand)
            .filter(|(held, _)| ctx.now < held.since + GROWTH_TIME);
        let growth = growing.map(|(held, _)| expected.saturating_sub(working_set(held)));
        tasks_within(growth.fold(available, u64::saturating_sub), expected, most)
    }

    /// For tasks with a guessed memory size. The first task of an unknown class runs alone for a moment, and further ones
    /// are assumed to grow as large as it has.
    fn gradual_starts(&self, demand: &Demand<'_>, free: u64, most: u32, ctx: &Ctx<'_>) -> u32 {
        let mut specs = self.siblings(demand).map(|(_, spec)| spec);
        let Some(spec) = specs.find(|spec| spec.sizing.memory.is_some()) else {
            return most;
        };
        let siblings = || self.siblings(demand).map(|(held, _)| held);
        let typical = typical_bytes(spec, ctx);
        let is_unknown = typical.is_none() && ctx.knowledge.learned.timed(demand.class) == 0.0;
        if is_unknown && siblings().all(|held| ctx.now < held.since + FIRST_TASK_LEAD) {
            return 0;
        }
        let expected = siblings()
            .map(|held| held.demand().resources.memory)
            .fold(typical.unwrap_or(0).max(AUTO_MEMORY.min), u64::max);
        let growing = siblings().filter(|held| ctx.now < held.since + GROWTH_TIME);
        let growth = growing.map(|held| expected - held.demand().resources.memory);
        tasks_within(growth.fold(free, u64::saturating_sub), expected, most)
    }
}
