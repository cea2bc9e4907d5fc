//! The only module of this crate that reads the clock. The crate manages real processes in real time, and makes none of
//! the engine's decisions.

use std::time::{Instant, SystemTime};

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds since boot. The clock is shared by all processes, cannot be set, and keeps running during suspend.
pub fn monotonic() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// The current time.
#[allow(clippy::disallowed_methods)]
pub fn now() -> Instant {
    Instant::now()
}

/// The current time in milliseconds since 1970.
#[allow(clippy::disallowed_methods)]
pub fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// Converts a time to milliseconds since 1970.
pub(crate) fn unix_ms(at: SystemTime) -> u64 {
    let since = at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Whether a lease's expiry is more than a year away, which is how the engine cancels it.
pub fn is_cancelled(until: u64) -> bool {
    until.saturating_sub(monotonic()) > 365 * 24 * 3_600 * 1_000_000_000
}
