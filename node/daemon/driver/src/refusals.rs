//! Limits the warnings about refused connections. A node of another cluster on the same LAN retries indefinitely.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::Time;

/// Minimum interval between warnings about the same refused connection.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of refusals tracked for that purpose.
const MAX_LOGGED_REFUSALS: usize = 256;

/// The recently logged refusals.
#[derive(Default)]
pub(crate) struct RefusalLog(SortedMap<String, Time>);

impl RefusalLog {
    /// Whether this refusal was not logged recently.
    pub(crate) fn should_log(&mut self, addr: &str, reason: &str, now: Time) -> bool {
        self.0.retain(|_, at| now.since(*at) < REFUSAL_LOG_INTERVAL);
        // The source port differs on each attempt.
        let host = addr.split("/tcp/").next().unwrap_or(addr);
        let key = format!("{host} {}", reason.replace(addr, host));
        self.0.len() < MAX_LOGGED_REFUSALS && self.0.insert(key, now).is_none()
    }
}
