//! Removing replicas without cutting their open responses.

use std::time::Duration;

use starling_wire::{JobId, PerformanceTarget};

use super::meters::Meters;
use crate::context::Ctx;
use crate::owner::Owner;
use crate::replicas::DRAIN_PERIOD;

/// Maximum time for which a removed replica finishes its responses.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
/// Time after the withdrawal from which a host's reports include the last requests.
const REPORT_DELAY: Duration = Duration::from_secs(3);

impl Owner {
    /// Takes these replicas out of service, and lowers the count.
    pub(super) fn scale_in(&mut self, id: JobId, replicas: &[u32], count: u32, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let has_clients =
            count > 0 && matches!(job.spec.sizing.target, Some(PerformanceTarget::P95(_)));
        let at = ctx.now
            + if has_clients {
                RESPONSE_TIMEOUT
            } else {
                DRAIN_PERIOD
            };
        for index in replicas {
            if let Some(mut task) = job.task_mut(*index).filter(|task| task.leaves_at.is_none()) {
                task.withdraw(at);
            }
        }
        self.schedule_halts(id, DRAIN_PERIOD, ctx);
        self.set_count(id, count, ctx);
    }

    /// Stops the removed replicas that have nothing open. An update does not wait for them.
    pub(super) fn halt_drained(&mut self, id: JobId, meters: &Meters, ctx: &Ctx<'_>) -> Option<()> {
        let job = self.jobs.get(&id)?;
        let is_urgent = self.is_changing_version(job) || job.wanted() == 0;
        let drained = job.placed().filter(|(index, task)| {
            let Some(at) = task.leaves_at.filter(|at| *at > ctx.now + DRAIN_PERIOD) else {
                return false;
            };
            let meter = meters.current(*index, task).filter(|it| it.is_fresh());
            is_urgent
                || meter.is_none_or(|it| {
                    it.report.counts.open == 0 && it.heard + RESPONSE_TIMEOUT >= at + REPORT_DELAY
                })
        });
        for task in drained.map(|it| job.task_id(it.0)).collect::<Vec<_>>() {
            self.jobs.task_mut(task)?.withdraw(ctx.now);
            self.schedule_halts(id, Duration::ZERO, ctx);
        }
        Some(())
    }
}
