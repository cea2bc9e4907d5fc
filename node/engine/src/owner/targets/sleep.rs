//! Scale to zero: an idle service stops its tasks, and the next connection starts them again.

use std::time::Duration;

use starling_wire::JobId;

use super::{Supervision, is_supervised};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::job::JobState;
use crate::owner::Owner;
use crate::replicas::DRAIN_PERIOD;
use crate::text;

/// A service whose tasks together use this many cores is busy, also without connections.
const BUSY: f64 = 0.05;

impl Owner {
    /// Puts a service to sleep when it has been idle for `sleep_after`.
    pub(super) fn check_idle(
        &mut self,
        id: JobId,
        supervision: &mut Supervision,
        is_complete: bool,
        ctx: &mut Ctx<'_>,
    ) {
        let Some((job, after)) = self
            .jobs
            .get(&id)
            .and_then(|job| Some((job, job.spec.sizing.sleep_after_ms?)))
        else {
            return;
        };
        let meters = &supervision.meters;
        let has_traffic = meters.active().any(|(_, meter, rates)| {
            meter.report.counts.open > 0 || rates.arrived + rates.connections > 0.0
        });
        let is_busy = meters.active().map(|(.., rates)| rates.used).sum::<f64>() >= BUSY;
        let is_up = job.placed().any(|(_, task)| task.ready_since.is_some())
            && !self.workloads.has_moves(id);
        if has_traffic || is_busy || !is_up || !is_complete || job.is_asleep() {
            supervision.idle_since = None;
            return;
        }
        let after = Duration::from_millis(after);
        let known_until = meters.active().map(|(_, meter, _)| meter.heard).min();
        if known_until < Some(*supervision.idle_since.get_or_insert(ctx.now) + after) {
            return;
        }
        let placed: Vec<u32> = job.placed().map(|(index, _)| index).collect();
        self.scale_in(id, &placed, 0, ctx);
        supervision.scaler = None;
        let detail = format!(
            "asleep after {} without a connection",
            text::duration(after)
        );
        supervision
            .record
            .announce(EventKind::JobAsleep, id, detail, ctx);
    }

    /// Takes these replicas out of service, and lowers the count.
    pub(super) fn scale_in(&mut self, id: JobId, replicas: &[u32], count: u32, ctx: &mut Ctx<'_>) {
        for index in replicas {
            let task = self.jobs.get_mut(&id).and_then(|job| job.task_mut(*index));
            if let Some(mut task) = task.filter(|task| task.leaves_at.is_none()) {
                task.withdraw(ctx.now + DRAIN_PERIOD);
            }
        }
        self.schedule_halts(id, DRAIN_PERIOD, ctx);
        self.set_count(id, count, ctx);
    }

    /// Starts a sleeping service, or restarts the idle time of one that is awake.
    pub(crate) fn wake(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|job| is_supervised(job, ctx.me) && job.state == JobState::Active)
        else {
            return;
        };
        let supervision = self.targets.of(job);
        supervision.idle_since = None;
        if job.is_asleep() {
            let count = job.awake_count();
            supervision.record.announce(
                EventKind::JobAwake,
                id,
                format!("awake: starting {}", text::tasks(count)),
                ctx,
            );
            self.set_count(id, count, ctx);
            self.watch_target(id, ctx);
        }
    }
}
