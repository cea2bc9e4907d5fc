//! Readiness checks of running tasks.

use serde::{Deserialize, Serialize};

/// Default interval and timeout of a readiness check, in milliseconds.
pub const DEFAULT_SPAN_MS: u32 = 1_000;

/// A readiness check: an HTTP request, a TCP connection or a command. The check continues after the task becomes ready.
/// A task that fails it keeps running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Readiness {
    /// The port on which the task listens, as seen by the task. 0 if the check is a command, or uses the
    /// dynamic port of a process.
    #[serde(rename = "p")]
    pub port: u16,
    /// The path of an HTTP request that must return a status from 200 to 399. If empty, a successful connection passes.
    #[serde(rename = "u", skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// A program and its arguments. It runs in the task's environment and must exit with code 0.
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Interval between checks, in milliseconds.
    #[serde(rename = "i")]
    pub interval_ms: u32,
    /// Timeout of one check, in milliseconds.
    #[serde(rename = "o")]
    pub timeout_ms: u32,
}
