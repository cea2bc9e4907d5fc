//! The metric through which a task reports its progress.

use serde::{Deserialize, Serialize};

use crate::error::SpecError;

/// Maximum length of a metric name or path, in bytes.
const MAX_TEXT: usize = 256;
/// Default HTTP path of the metrics.
pub const METRICS_PATH: &str = "/metrics";

/// A counter in Prometheus' text format that grows by one with each unit of work done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    /// The counter's name.
    #[serde(rename = "n")]
    pub name: String,
    /// The port on the task's node that serves the metrics over HTTP. 0 is the dynamic port of a process.
    #[serde(rename = "p")]
    pub port: u16,
    /// The HTTP path. Empty means [`METRICS_PATH`].
    #[serde(rename = "u", default, skip_serializing_if = "String::is_empty")]
    pub path: String,
}

impl Metric {
    /// The HTTP path, with the default applied.
    pub fn path(&self) -> &str {
        if self.path.is_empty() {
            METRICS_PATH
        } else {
            &self.path
        }
    }

    pub(crate) fn check(&self, has_dynamic_port: bool) -> Result<(), SpecError> {
        let letter = |c: char| c.is_ascii_alphabetic() || c == '_' || c == ':';
        let name = &self.name;
        let named = name.starts_with(letter) && name.len() <= MAX_TEXT;
        if !named || !name.chars().all(|c| letter(c) || c.is_ascii_digit()) {
            return Err(SpecError::new(
                "progress.metric",
                format!("`{name}` is not a valid metric name"),
                "name a counter of completed work, for example requests_total",
            ));
        }
        if self.port == 0 && !has_dynamic_port {
            return Err(SpecError::new(
                "progress.port",
                "no port is specified",
                "specify the port on which the task serves its metrics, or add `expose = [\"auto\"]`",
            ));
        }
        let path = self.path();
        if !path.starts_with('/')
            || path.len() > MAX_TEXT
            || !path.chars().all(|c| c.is_ascii_graphic())
        {
            return Err(SpecError::new(
                "progress.path",
                format!("`{path}` is not a valid HTTP path"),
                "start the path with a slash, for example /metrics, or omit it",
            ));
        }
        Ok(())
    }
}
