//! Continuing after a restart of the daemon or the machine.

use std::sync::Arc;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, JobId, JobSpec, Outcome, TaskId, Time, codec};

use crate::config::COLD_START_DELAY;
use crate::context::Ctx;
use crate::effect::Effect;
use crate::epoch;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::input::RecoveredTask;
use crate::saved::{self, AllocationRow, MAX_NOTE};

/// The stored allocations, each with the executor's state.
type Restored<'a> = SortedMap<TaskId, (AllocationRow, Option<&'a RecoveredTask>)>;

/// The executor's tasks, by task and epoch.
type ExecutorTasks<'a> = SortedMap<(TaskId, Epoch), &'a RecoveredTask>;

/// Returns the allocations that are known after a restart, and the executor's remaining tasks.
fn known_placements<'a>(
    rows: SortedMap<TaskId, AllocationRow>,
    specs: &SortedMap<JobId, Arc<JobSpec>>,
    executor: &'a [RecoveredTask],
    ctx: &mut Ctx<'_>,
) -> (Restored<'a>, ExecutorTasks<'a>) {
    let mut found: ExecutorTasks<'_> = executor
        .iter()
        .map(|held| ((held.task, held.epoch), held))
        .collect();
    let mut placements: Restored<'_> = rows
        .into_iter()
        .map(|(task, row)| {
            let held = found.remove(&(task, row.epoch));
            (task, (row, held))
        })
        .collect();
    // The executor's notes replace rows that were lost to a crash or a full disk.
    for held in executor {
        let (task, epoch) = (held.task, held.epoch);
        let Ok(row) = codec::decode_shared::<AllocationRow>(&held.note, MAX_NOTE) else {
            continue;
        };
        let newer = placements
            .get(&task)
            .is_none_or(|(known, _)| known.epoch < epoch);
        let lacks_spec = row.needs_spec && held.ended.is_none() && !specs.contains_key(&task.job);
        if row.epoch != epoch || !newer || lacks_spec {
            continue;
        }
        found.remove(&(task, epoch));
        ctx.fx.saves.push(saved::save_allocation(task, &row).lazy());
        // The older of two placements of a task is stopped together with the unknown ones.
        if let Some((_, Some(older))) = placements.insert(task, (row, Some(held))) {
            found.insert((task, older.epoch), older);
        }
    }
    (placements, found)
}

impl Host {
    /// Continues after a restart with the placements that the executor still holds. Unknown ones are stopped;
    /// known ones that it does not hold are reported as lost.
    pub(crate) fn restore(
        &mut self,
        rows: SortedMap<TaskId, AllocationRow>,
        specs: SortedMap<JobId, JobSpec>,
        executor: &[RecoveredTask],
        draining: bool,
        drain_deadline: Option<Time>,
        ctx: &mut Ctx<'_>,
    ) {
        let specs: SortedMap<JobId, Arc<JobSpec>> = specs
            .into_iter()
            .map(|(job, spec)| (job, Arc::new(spec)))
            .collect();
        self.workloads.started = ctx.now;
        self.drain.restore(draining, drain_deadline, ctx.now);
        let (placements, found) = known_placements(rows, &specs, executor, ctx);
        for (task, (mut row, held)) in placements {
            // An owner that has handed the job over has no record of it, and would halt the task.
            if let Some(first) = row
                .owners
                .first()
                .filter(|_| !row.owners.contains(&row.owner))
            {
                row.owner = *first;
            }
            let stage = Stage::restored(held);
            if held.is_none() {
                self.workloads
                    .add_interrupted(task, ctx.now + COLD_START_DELAY);
            }
            let spec = specs.get(&task.job);
            self.jobs
                .hold(task.job, &row.owners, epoch::term_of(row.epoch), spec);
            let limit = spec.map_or(0, |spec| spec.max_slowdown);
            self.watch_framework(task, row.epoch, ctx.now);
            self.hold(task, Allocation::new(row, limit, stage, ctx.now));
            self.resume(task, ctx.now);
        }
        self.restore_loans(ctx);
        self.restore_sizes(ctx);
        for job in specs.keys().filter(|job| !self.jobs.contains(job)) {
            ctx.fx.saves.push(saved::forget_spec(*job).lazy());
        }
        for ((task, epoch), held) in found {
            ctx.fx.now.push(match held.ended {
                // The executor has already delivered its result, and will not report it again.
                Some(_) => Effect::Forget(vec![(task, epoch)]),
                None => Effect::StopTask {
                    task,
                    epoch,
                    outcome: Outcome::Lost,
                },
            });
        }
    }

    /// Restarts the tasks that a power cut interrupted, unless an owner is reachable to place them.
    pub(in crate::host) fn start_cold(&mut self, ctx: &mut Ctx<'_>) {
        let deadline = self.workloads.started() + ctx.search_timeout();
        if ctx.now < deadline && !ctx.gossip.is_alone() {
            // In a large cluster the owners may not have been found yet.
            self.workloads.postpone_cold_start(deadline);
            return;
        }
        for task in self.workloads.take_interrupted() {
            if !self.drain.accepts_tasks() || self.first_reachable_owner(task.job, ctx).is_some() {
                continue;
            }
            let spec = self
                .jobs
                .get(&task.job)
                .and_then(|entry| entry.spec.clone());
            // A gang's members start only together, and the tasks of a framework are useless without an owner.
            let Some(mut spec) = spec.filter(|it| !it.sharing.gang && !it.batch.needs_host())
            else {
                continue;
            };
            if let Some(held) = self.held.get(&task).filter(|_| !spec.sizing.is_default()) {
                Arc::make_mut(&mut spec).need = held.demand().resources;
            }
            let items = self.assign_again(&spec, ctx);
            let leases = self.is_leased(task.job);
            let lost = self
                .held
                .get_mut(&task)
                .filter(|held| *held.stage() == Stage::Ended(Outcome::Lost));
            let (Some(held), Some(items)) = (lost, items) else {
                continue;
            };
            held.reassign(items);
            tracing::info!(%task, "no owner is reachable, restarting task locally");
            let stage = if leases {
                Stage::Leasing
            } else {
                Stage::Starting
            };
            let (class, limit) = (held.demand().class, held.demand().max_slowdown);
            let (epoch, owner) = (held.epoch, held.owner());
            self.held.restart(task, stage, ctx.now);
            self.occupy(task, class, limit);
            self.save_start(task, ctx);
            self.reporting.cancel(owner, task);
            if leases {
                self.leases.seek(task, ctx.now);
                continue;
            }
            let job = self.jobs.get(&task.job);
            let held = self.held.get(&task);
            let row = held.map(|held| held.row(job));
            let start = Effect::Start {
                task,
                epoch,
                spec,
                note: row.map_or_else(Vec::new, |row| codec::encode(&row)),
                lease: None,
            };
            self.start(start, ctx);
        }
    }
}
