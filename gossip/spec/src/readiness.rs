//! Readiness checks of running tasks.

use serde::{Deserialize, Serialize};

use crate::job::JobSpec;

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
    /// See [`split_host`].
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

/// The `Host` header of a check that names none.
pub const DEFAULT_HOST: &str = "localhost";

/// Splits the target of an HTTP check, which is `/PATH` or `http://HOST/PATH`. The host only sets the `Host` header.
pub fn split_host(target: &str) -> (Option<&str>, &str) {
    let rest = target.strip_prefix("http://");
    let parts = rest.and_then(|rest| Some(rest.split_at(rest.find('/')?)));
    parts.map_or((None, target), |(host, path)| (Some(host), path))
}

pub(crate) fn is_http_target(target: &str) -> bool {
    let (host, path) = split_host(target);
    host != Some("") && path.starts_with('/') && target.chars().all(|c| c.is_ascii_graphic())
}

impl JobSpec {
    /// Whether one of its HTTP checks names a host.
    pub(crate) fn has_check_with_host(&self) -> bool {
        let steps = &self.group.steps;
        let ready = steps.iter().flat_map(|step| &step.ready).chain(&self.ready);
        let startup = self
            .containers()
            .filter_map(|container| container.options().checks?.startup);
        let startup = Vec::from_iter(startup);
        let health = self.containers().flat_map(|container| &container.health);
        let health = health.chain(self.health.as_deref()).chain(&startup);
        let mut targets = ready
            .map(|check| &check.path)
            .chain(health.map(|check| &check.path));
        targets.any(|target| split_host(target).0.is_some())
    }
}
