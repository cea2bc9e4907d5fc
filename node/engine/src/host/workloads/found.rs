//! Containers that reappear after the container runtime was unavailable, either since before this node started or for
//! long enough that they were reported as lost.

use starling_wire::{Outcome, TaskId, Time, codec};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::epoch;
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::input::RecoveredTask;
use crate::saved::{self, AllocationRow, MAX_NOTE};

impl Host {
    /// Reports a rediscovered container to its owner, which decides whether it keeps running. A container without a
    /// known owner is stopped, like one that needs a spec which is lost.
    pub(in crate::host) fn on_found(&mut self, found: &RecoveredTask, ctx: &mut Ctx<'_>) {
        let (task, epoch) = (found.task, found.epoch);
        let job = self.jobs.get(&task.job);
        let spec = job.and_then(|entry| entry.spec.clone());
        let row = match self.held.get(&task) {
            // The owner has not acknowledged the loss yet.
            Some(held) if held.epoch == epoch && *held.stage() == Stage::Ended(Outcome::Lost) => {
                Some(held.row(job))
            }
            Some(held) if held.epoch == epoch => return,
            Some(_) => None,
            None => {
                let row = codec::decode_shared(&found.note, MAX_NOTE).ok();
                row.filter(|row: &AllocationRow| {
                    row.epoch == epoch && (spec.is_some() || !row.needs_spec)
                })
            }
        };
        let Some(row) = row else {
            ctx.fx.now.push(Effect::StopTask {
                task,
                epoch,
                outcome: Outcome::Lost,
            });
            return;
        };
        tracing::info!(%task, "task found running after the container runtime became available");
        ctx.fx.saves.push(saved::save_allocation(task, &row).lazy());
        if self.held.get(&task).is_none() {
            self.jobs
                .hold(task.job, &row.owners, epoch::term_of(epoch), None);
        }
        let limit = spec.map_or(0, |spec| spec.max_slowdown);
        let mut held = Allocation::new(row, limit, Stage::Running, ctx.now);
        held.delivery.mark_found();
        self.hold(task, held);
        self.resume(task, ctx.now);
    }

    /// Resumes the lease and the timeout of an allocation that is already running.
    pub(super) fn resume(&mut self, task: TaskId, now: Time) {
        let runs = self.held.get(&task).is_some_and(|held| !held.is_finished());
        if runs && self.has_expiring_leases(task.job) {
            self.leases.seek(task, now);
        }
        self.schedule_timeout(task);
    }
}
