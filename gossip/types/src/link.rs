//! The labels that describe a node's network connection, and the failure timeout that follows from them.

use std::collections::BTreeMap;
use std::time::Duration;

/// The label of a node whose network connection is [`WIRELESS`] or [`METERED`].
pub const LINK_LABEL: &str = "link-type";
/// A connection that may stall although its round trips are short.
pub const WIRELESS: &str = "wireless";
/// A connection whose traffic is paid for.
pub const METERED: &str = "metered";
/// The label with the seconds of silence after which a node is dead. It replaces the timeout that its links would get.
pub const FAILURE_TIMEOUT_LABEL: &str = "failure-timeout";
/// The greatest value of [`FAILURE_TIMEOUT_LABEL`] that is honoured.
pub const MAX_FAILURE_TIMEOUT: Duration = Duration::from_secs(600);
/// A link is near if one round trip has taken less than this. A busy process only lengthens round trips.
pub const NEAR: Duration = Duration::from_millis(5);

/// The silence after which a node is dead, on a far link and on a metered one.
const FAR_TIMEOUT: Duration = Duration::from_secs(15);
const METERED_TIMEOUT: Duration = Duration::from_secs(60);
/// False deaths lengthen a timeout up to this.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

type Labels = BTreeMap<String, String>;

fn stated_timeout(labels: &Labels) -> Option<Duration> {
    let seconds = labels.get(FAILURE_TIMEOUT_LABEL)?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(MAX_FAILURE_TIMEOUT))
}

fn implied_timeout(labels: &Labels) -> Option<Duration> {
    match labels.get(LINK_LABEL)?.as_str() {
        METERED => Some(METERED_TIMEOUT),
        WIRELESS => Some(FAR_TIMEOUT),
        _ => None,
    }
}

/// The silence after which one end of a link marks the other dead, or `None` on a wired LAN. `factor` is 1 unless there
/// were false deaths.
pub fn failure_timeout(ends: [&Labels; 2], is_far: bool, factor: u32) -> Option<Duration> {
    let stated = ends.into_iter().filter_map(stated_timeout).max();
    stated.or_else(|| {
        let implied = ends.into_iter().filter_map(implied_timeout).max();
        let measured = is_far.then_some(FAR_TIMEOUT);
        let timeout = implied.or(measured)?;
        Some(MAX_TIMEOUT.min(timeout * factor))
    })
}
