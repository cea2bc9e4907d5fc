//! Leases. A task that must not run twice is killed when its lease expires, even if no daemon is running.

use std::time::{Duration, Instant};

use starling_wire::Outcome;

use super::tasks::Entry;
use crate::clock::{is_cancelled, monotonic};
use crate::runner::Key;
use crate::runner::core::Runner;
use crate::runner::timers::Timer;

/// Maximum interval between lease checks. Timers stop during suspend, but leases keep running.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Runner {
    /// Sets or extends a task's lease. Only a cancelled lease is shortened.
    pub(super) fn lease(&mut self, now: Instant, key: Key, until: u64) {
        if !matches!(
            self.tasks.get(&key),
            Some(Entry::Queued { .. } | Entry::Running(_))
        ) {
            return;
        }
        if self.is_lease_expired(key) {
            // The renewal is too late. The watchdog has killed the task or its timer is about to, unless it has exited
            // by itself.
            return;
        }
        let fresh = !self.leases.contains_key(&key);
        let expiry = self.leases.entry(key).or_default();
        *expiry = if is_cancelled(*expiry) {
            until
        } else {
            until.max(*expiry)
        };
        if let Some(Entry::Running(_)) = self.tasks.get(&key) {
            self.watch_lease(now, key);
        }
        // Each task has one timer, which rereads the expiry when it fires.
        if fresh {
            self.timers.add(
                now,
                left(until).min(LEASE_CHECK_INTERVAL),
                Timer::Lease(key),
            );
        }
    }

    /// Handles a lease timer, and kills the task if the lease has expired.
    pub(super) fn lease_due(&mut self, now: Instant, key: Key) {
        let Some(&until) = self.leases.get(&key) else {
            return;
        };
        let left = left(until);
        if !left.is_zero() {
            self.timers
                .add(now, left.min(LEASE_CHECK_INTERVAL), Timer::Lease(key));
            return;
        }
        // The task may have exited by itself while the runner was paused.
        self.reap(now);
        self.unfence(key);
        match self.tasks.get_mut(&key) {
            Some(Entry::Queued { .. }) => {
                self.leases.remove(&key);
                self.end(key, Outcome::Evicted);
            }
            Some(Entry::Running(running)) => {
                if running.ended.is_none() {
                    running.stop.get_or_insert(Outcome::Evicted);
                }
                running.kill();
                self.leftovers.request_scan();
            }
            _ => {}
        }
    }

    /// Whether a task's lease has expired.
    pub(super) fn is_lease_expired(&self, key: Key) -> bool {
        let until = self.leases.get(&key);
        until.is_some_and(|until| left(*until).is_zero())
    }
}

fn left(until: u64) -> Duration {
    Duration::from_nanos(until.saturating_sub(monotonic()))
}
