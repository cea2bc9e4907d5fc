//! Fixed waits that tests shorten, for example with `STARLING_TEST_TIMEOUTS=notify=2s,fetch=5s`.

use std::time::Duration;

const VARIABLE: &str = "STARLING_TEST_TIMEOUTS";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Minimum duration of a problem before it is reported. This hides restarts and lets nodes agree on a sender.
    pub notify: Duration,
    /// Interval between checks of a working disk.
    pub disk_check: Duration,
    /// Maximum time without progress in a transfer.
    pub fetch: Duration,
    /// Time for which a new version must work before it is installed.
    pub trial: Duration,
    /// Interval between the samples of the usage history.
    pub usage: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            notify: Duration::from_secs(10),
            disk_check: Duration::from_secs(15),
            fetch: Duration::from_secs(30),
            trial: Duration::from_secs(30),
            usage: Duration::from_secs(30),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{VARIABLE}: invalid entry `{0}`; expected notify=, disk_check=, fetch=, trial= or usage= with a positive duration"
)]
pub struct InvalidTimeout(String);

impl Timeouts {
    pub fn from_env() -> Result<Self, InvalidTimeout> {
        Self::parse(&std::env::var(VARIABLE).unwrap_or_default())
    }

    fn parse(text: &str) -> Result<Self, InvalidTimeout> {
        let mut timeouts = Self::default();
        for item in text.split_terminator(',') {
            let invalid = || InvalidTimeout(item.to_owned());
            let (name, value) = item.split_once('=').ok_or_else(invalid)?;
            let value = starling_units::parse_duration(value).ok();
            *match name {
                "notify" => &mut timeouts.notify,
                "disk_check" => &mut timeouts.disk_check,
                "fetch" => &mut timeouts.fetch,
                "trial" => &mut timeouts.trial,
                "usage" => &mut timeouts.usage,
                _ => return Err(invalid()),
            } = value.filter(|it| !it.is_zero()).ok_or_else(invalid)?;
        }
        Ok(timeouts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_timeouts_change() {
        let expected = Timeouts {
            fetch: Duration::from_secs(2),
            ..Timeouts::default()
        };
        assert_eq!(Timeouts::parse("fetch=2s").ok(), Some(expected));
        assert_eq!(Timeouts::parse("").ok(), Some(Timeouts::default()));
        for text in ["fetch", "fetch=0s", "fetch=soon", "other=1s"] {
            assert!(Timeouts::parse(text).is_err(), "{text}");
        }
    }
}
