//! Health checks of running tasks.

use std::fmt;

use serde::{Deserialize, Serialize};
use starling_types::newer::extensible;

use crate::error::SpecError;

/// Maximum length of a check's command, in bytes.
pub const MAX_TEST: usize = 4096;
/// Maximum duration in a check, in milliseconds (one day).
pub const MAX_SPAN_MS: u32 = 24 * 3_600_000;
/// Minimum duration in a check, in milliseconds. Container runtimes reject shorter ones.
pub const MIN_SPAN_MS: u32 = 1;
/// Maximum value of [`HealthCheck::retries`].
pub const MAX_RETRIES: u32 = 1_000;

/// The health check of a running task. An unhealthy task is stopped.
///
/// The container runtime runs a container's `test`; zero or empty fields then default to the image's values, or else to
/// the runtime's. The node's daemon runs all other checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    /// `NONE`, `CMD` with a program and its arguments, or `CMD-SHELL` with a command line for the image's shell.
    #[serde(rename = "t", skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
    /// The port to probe instead of running a `test`, as seen by the task. With 0 and no `test`, the dynamic
    /// port of a process is probed.
    #[serde(rename = "p", skip_serializing_if = "is_no_port")]
    pub port: u16,
    /// The path of an HTTP request to `port`. If empty, a successful connection passes the check.
    #[serde(rename = "h", skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// Time from the end of one check to the next, in milliseconds.
    #[serde(rename = "i", skip_serializing_if = "is_zero")]
    pub interval_ms: u32,
    /// Timeout of one check, in milliseconds.
    #[serde(rename = "o", skip_serializing_if = "is_zero")]
    pub timeout_ms: u32,
    /// Number of consecutive failures after which the task is unhealthy.
    #[serde(rename = "r", skip_serializing_if = "is_zero")]
    pub retries: u32,
    /// Time after the start during which failures are ignored, in milliseconds.
    #[serde(rename = "s", skip_serializing_if = "is_zero")]
    pub start_period_ms: u32,
    /// Interval between checks during the start period, in milliseconds.
    #[serde(rename = "u", skip_serializing_if = "is_zero")]
    pub start_interval_ms: u32,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_zero(value: &u32) -> bool {
    *value == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_no_port(port: &u16) -> bool {
    *port == 0
}

impl HealthCheck {
    /// The program that a test runs, and its arguments.
    pub fn command(&self) -> Vec<String> {
        match &self.test[..] {
            [kind, text] if kind == "CMD-SHELL" => ["sh", "-c", text].map(str::to_owned).to_vec(),
            [_, command @ ..] => command.to_vec(),
            [] => Vec::new(),
        }
    }

    /// Whether checks are disabled, including the image's check.
    pub fn is_off(&self) -> bool {
        self.test.first().is_some_and(|word| word == "NONE")
    }

    /// Checks every range.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        let words: Vec<&str> = self.test.iter().map(String::as_str).collect();
        let good = match words[..] {
            [] | ["NONE"] => true,
            ["CMD", program, ..] => !program.is_empty(),
            ["CMD-SHELL", text] => !text.is_empty(),
            _ => false,
        };
        let bytes: usize = words.iter().map(|word| word.len()).sum();
        if !good || bytes > MAX_TEST || words.iter().any(|word| word.contains('\0')) {
            return Err(SpecError::new(
                "health.test",
                format!(
                    "the test is malformed, longer than {MAX_TEST} bytes or contains a NUL byte"
                ),
                "write [\"CMD\", \"PROGRAM\", \"ARGUMENT\"], [\"CMD-SHELL\", \"TEXT\"] or [\"NONE\"]",
            ));
        }
        for (field, span) in [
            ("health.interval", self.interval_ms),
            ("health.timeout", self.timeout_ms),
            ("health.start_period", self.start_period_ms),
            ("health.start_interval", self.start_interval_ms),
        ] {
            if span > MAX_SPAN_MS {
                return Err(SpecError::new(
                    field,
                    "the duration is longer than a day",
                    "specify at most 24h",
                ));
            }
        }
        if self.port != 0 && !self.test.is_empty() {
            return Err(SpecError::new(
                "health.port",
                "both a port and a test are set",
                "specify only one of them",
            ));
        }
        if self.retries > MAX_RETRIES {
            return Err(SpecError::new(
                "health.retries",
                format!("too many retries ({})", self.retries),
                format!("specify 1 to {MAX_RETRIES}"),
            ));
        }
        Ok(())
    }
}

/// The result of a container's health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Health {
    /// The container has just started and has no result yet.
    #[serde(rename = "s")]
    Starting,
    /// The checks pass.
    #[serde(rename = "h")]
    Healthy,
    /// The checks fail, and the container is being stopped.
    #[serde(rename = "u")]
    Unhealthy,
}

extensible!(Health, Health::Starting);

impl Health {
    /// The name in text and JSON output.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn test(words: &[&str]) -> HealthCheck {
        HealthCheck {
            test: words.iter().map(|word| (*word).to_owned()).collect(),
            ..HealthCheck::default()
        }
    }

    #[test]
    fn a_test_is_cmd_cmd_shell_or_none() {
        for words in [
            &[][..],
            &["NONE"],
            &["CMD", "pg_isready", "-U", "app"],
            &["CMD-SHELL", "curl -f http://localhost/ || exit 1"],
        ] {
            assert_eq!(test(words).check(), Ok(()), "{words:?}");
        }
        assert!(test(&["NONE"]).is_off() && !test(&[]).is_off());
        let long = "x".repeat(MAX_TEST);
        for words in [
            &["pg_isready"][..],
            &["CMD"],
            &["CMD", ""],
            &["CMD-SHELL"],
            &["CMD-SHELL", "a", "b"],
            &["NONE", "x"],
            &["CMD", "a\0b"],
            &["CMD", &long],
        ] {
            let error = test(words).check().unwrap_err();
            assert_eq!(error.field, "health.test", "{words:?}");
        }
        let mut check = test(&["NONE"]);
        check.retries = MAX_RETRIES + 1;
        assert_eq!(check.check().unwrap_err().field, "health.retries");
        (check.retries, check.start_interval_ms) = (0, MAX_SPAN_MS + 1);
        assert_eq!(check.check().unwrap_err().field, "health.start_interval");
    }
}
