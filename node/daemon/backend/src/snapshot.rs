//! Snapshots of the cluster.

use starling_api::ApiError;
use starling_api::whatif::Snapshot;
use starling_local::handle::Unavailable;
use starling_peer::call;
use starling_views::snapshot::{SnapshotPart, assemble};

use super::{Cluster, NodeService};

impl NodeService {
    pub(crate) async fn snapshot_part(&self) -> Result<SnapshotPart, ApiError> {
        let peers = self.net.peers().await.map_err(|_| Unavailable)?;
        self.read(move |it| SnapshotPart::of(it, &peers)).await
    }
}

impl Cluster {
    pub(crate) async fn take_snapshot(&self) -> Result<Snapshot, ApiError> {
        let (others, silent) = self.ask_all(&call::Snapshot).await?;
        let mut parts = vec![self.local.snapshot_part().await?];
        parts.extend(others.into_iter().map(|(_, part)| part));
        let now = self.local.clock.now();
        let snapshot = self.local.read(move |it| assemble(it, now, parts, &silent));
        snapshot.await
    }
}
