//! Scale to zero: an idle service stops its tasks, and the next connection starts them again.

use std::time::Duration;

use starling_placement::Priority;
use starling_wire::sizing::SizingMessage;
use starling_wire::{NodeId, Time};

use super::Supervision;
use super::meters::Rates;
use crate::context::Ctx;
use crate::demand::least_need_of;
use crate::job::Job;
use crate::sizing::RESERVE_INTERVAL;
use crate::sizing::estimate::possible_hosts;

/// A service whose tasks together use this many cores is busy, also without connections.
const BUSY: f64 = 0.05;
/// So is one with a task that moves this many bytes per second. Health checks and logs stay below it.
const BUSY_BYTES: f64 = 100_000.0;
/// A service sleeps after this idle time if another needs its capacity in order to wake.
const EARLY_SLEEP: Duration = Duration::from_secs(10);

impl Rates {
    /// Whether a task computes or moves data.
    pub(super) fn is_working(&self) -> bool {
        self.used >= BUSY || self.io_bytes >= BUSY_BYTES
    }
}

/// The host of a service that may sleep, if a volume or a constraint leaves it no other.
pub(super) fn only_host(job: &Job, ctx: &Ctx<'_>) -> Option<NodeId> {
    if !job.spec.sizing.may_sleep()
        || job.is_scaled_to_zero()
        || job.spec.priority() != Priority::Service
    {
        return None;
    }
    let homes = ctx.volumes.homes_of(&job.spec, job.has_one_replica());
    homes.first().and_then(|home| home.node).or_else(|| {
        let mut hosts = possible_hosts(&job.spec, ctx.gossip);
        hosts
            .next()
            .filter(|_| hosts.next().is_none())
            .map(|it| it.node)
    })
}

impl Supervision {
    /// Asks that host to keep the capacity with which the service wakes.
    pub(super) fn reserve(&mut self, job: &Job, ctx: &mut Ctx<'_>) -> Option<()> {
        let (is_due, is_waking) = (
            self.next_reserve <= ctx.now,
            job.wanted() > 0 && job.placed_count() == 0,
        );
        if !(is_due || is_waking) || !ctx.is_admin(&ctx.me) {
            return None;
        }
        if is_due {
            self.next_reserve = ctx.now + RESERVE_INTERVAL;
        }
        let host = only_host(job, ctx).filter(|host| ctx.is_alive(host))?;
        let need = least_need_of(&job.spec);
        if is_due {
            ctx.send(
                host,
                SizingMessage::Reserve(need.class, need.resources).into(),
            );
        }
        if is_waking {
            ctx.send(host, SizingMessage::Waking(need.class).into());
        }
        Some(())
    }

    /// The idle time after which the service sleeps, once that has passed.
    pub(super) fn idle_for(&mut self, job: &Job, may_sleep: bool, now: Time) -> Option<Duration> {
        let (after, meters) = (job.spec.sizing.sleep_after_ms?, &self.meters);
        let has_traffic = meters.active().any(|(_, meter, rates)| {
            meter.report.counts.open > 0 || rates.arrived + rates.connections > 0.0
        });
        let is_busy = meters.active().map(|(.., rates)| rates.used).sum::<f64>() >= BUSY
            || meters.active().any(|(.., rates)| rates.is_working());
        // An earlier version may have accepted such a job.
        let may_sleep = may_sleep && job.spec.direct_network().is_none();
        let is_up = job.placed().any(|(_, task)| task.ready_since.is_some());
        if has_traffic || is_busy || !is_up || !may_sleep || job.wanted() == 0 {
            self.idle_since = None;
            return None;
        }
        let mut after = Duration::from_millis(after);
        if meters.active().any(|(_, meter, _)| meter.report.is_crowded) {
            after = after.min(EARLY_SLEEP);
        }
        let known_until = meters.active().map(|(_, meter, _)| meter.heard).min();
        if known_until < Some(*self.idle_since.get_or_insert(now) + after) {
            return None;
        }
        Some(after)
    }
}
