//! Observations of the daemon that users should see, and on which the engine decides nothing.

use std::collections::BTreeMap;

use starling_wire::{Epoch, TaskId};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub struct Notes {
    /// Why the last reload was refused or undone.
    pub reload_error: Option<String>,
    /// Why the user's directory of certificates yields none.
    pub certificates_error: Option<String>,
    /// The cause of each failing check. The flag in the key marks health checks.
    pub failed_checks: BTreeMap<((TaskId, Epoch), bool), String>,
    /// When an external proxy last read the published names.
    pub proxy_polled_at: Option<Instant>,
}
