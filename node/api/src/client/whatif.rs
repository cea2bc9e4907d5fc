//! Snapshots.

use crate::whatif::Snapshot;
use crate::{Client, ClientError};

impl Client {
    /// Returns the state that determines how the cluster schedules.
    pub async fn snapshot(&self) -> Result<Snapshot, ClientError> {
        self.get("/v1/snapshot").await
    }
}
