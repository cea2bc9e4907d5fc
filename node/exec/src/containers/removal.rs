//! Removal of containers.

use std::time::Duration;

use bollard::query_parameters::RemoveContainerOptions;
use futures::future::join_all;
use starling_runner::runner::Key;
use tokio::time::sleep;

use super::client::{RuntimeClient, is_missing};
use super::{Containers, Shared, adopt, labels};

/// Delay before a failed removal is retried at shutdown.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Containers {
    /// Removes all containers of this node. The caller applies a timeout.
    pub(crate) async fn remove_all(&self) {
        self.shared.remove_all().await;
    }
}

impl Shared {
    /// Force-removes the containers of a placement and their anonymous volumes. Returns false on failure.
    pub(super) async fn remove(&self, key: Key) -> bool {
        let client = self.client.borrow().clone();
        let Some(client) = client else {
            return false;
        };
        // Podman does not remove a sandbox whose network another container uses.
        let gone = self.remove_members(&client, key).await
            && remove(&client, &labels::name(key, &self.node)).await;
        if gone {
            self.notes.end(key);
        }
        gone
    }

    /// Removes the containers of a task that do not have the placement's name. Returns false on failure.
    pub(super) async fn remove_members(&self, client: &RuntimeClient, key: Key) -> bool {
        let names = self.notes.plan(key).map(|plan| plan.names(&self.node));
        let id = self.main_id(key);
        let removals = names
            .iter()
            .flatten()
            .chain(&id)
            .map(|name| remove(client, name));
        !join_all(removals).await.contains(&false)
    }

    /// Removes containers until the runtime lists none of this node. That includes untracked ones whose removal is
    /// still pending. The caller applies a timeout.
    pub(super) async fn remove_all(&self) {
        let client = self.client.borrow().clone();
        let Some(client) = client else { return };
        while let Ok(found) = adopt::list(self, &client).await {
            if found.is_empty() {
                return self.notes.clear(|_| false);
            }
            let removals = found.iter().map(|found| remove(&client, &found.id));
            // The runtime refuses while another removal is in progress.
            if join_all(removals).await.contains(&false) {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Removes a container by name or ID. Returns false on failure.
pub(super) async fn remove(client: &RuntimeClient, name: &str) -> bool {
    let options = RemoveContainerOptions {
        force: true,
        v: true,
        ..RemoveContainerOptions::default()
    };
    match client.docker.remove_container(name, Some(options)).await {
        Ok(()) => true,
        Err(error) if is_missing(&error) => true,
        Err(error) => {
            tracing::debug!(%name, %error, "cannot remove container yet");
            false
        }
    }
}
