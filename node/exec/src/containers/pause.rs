//! Pausing and killing containers, and reading the runtime's volumes directly.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_runner::runner::Key;

use super::Containers;
use super::client::{RuntimeClient, describe_error, is_missing};
use super::exits::{signal, state_of};

/// A container that is to be paused.
#[derive(Debug)]
pub(crate) struct Pausable {
    client: Arc<RuntimeClient>,
    name: String,
}

/// Identifies a container for another process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ContainerAddress {
    pub(super) socket: PathBuf,
    pub(super) name: String,
}

impl Pausable {
    pub(crate) fn address(&self) -> ContainerAddress {
        ContainerAddress {
            socket: self.client.path.clone(),
            name: self.name.clone(),
        }
    }

    /// Whether it has processes and is not paused.
    pub(crate) async fn is_running(&self) -> Result<bool, String> {
        match state_of(&self.client, &self.name).await {
            Ok(state) => Ok(state.running == Some(true) && state.paused != Some(true)),
            Err(error) if is_missing(&error) => Ok(false),
            Err(error) => Err(describe_error(&error)),
        }
    }

    pub(crate) async fn pause(&self) -> Result<(), String> {
        let paused = self.client.docker.pause_container(&self.name).await;
        paused.map_err(|error| describe_error(&error))
    }
}

impl ContainerAddress {
    /// Returns false if the container may still run.
    pub(super) async fn kill(&self) -> bool {
        let Ok(docker) = super::client::open(&self.socket) else {
            return false;
        };
        // The runtime refuses this for a container that has exited.
        let _ = docker.kill_container(&self.name, None).await;
        match docker.inspect_container(&self.name, None).await {
            Ok(container) => container.state.and_then(|state| state.running) != Some(true),
            Err(error) => is_missing(&error),
        }
    }

    /// Returns false if the container may still be paused.
    pub(crate) async fn unpause(&self) -> bool {
        let Ok(docker) = super::client::open(&self.socket) else {
            return false;
        };
        if docker.unpause_container(&self.name).await.is_ok() {
            return true;
        }
        match docker.inspect_container(&self.name, None).await {
            Ok(container) => container.state.and_then(|state| state.paused) != Some(true),
            Err(error) => is_missing(&error),
        }
    }
}

impl Containers {
    /// The containers of a task, except for a sandbox.
    pub(super) fn names(&self, key: Key) -> Vec<String> {
        let mut names = self
            .shared
            .group(key)
            .map(|it| it.names)
            .unwrap_or_default();
        names.pop();
        names.push(self.shared.main_name(key));
        names
    }

    pub(crate) fn pausable(&self, key: Key) -> Result<Vec<Pausable>, String> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or_else(|| self.shared.unavailable_reason())?;

        let pausable = |name| Pausable {
            client: Arc::clone(&client),
            name,
        };
        Ok(self.names(key).into_iter().map(pausable).collect())
    }

    /// Sends SIGKILL to the containers of a task, except for a sandbox.
    pub(crate) async fn kill(&self, key: Key) {
        for Pausable { client, name } in self.pausable(key).unwrap_or_default() {
            signal(&client, &name, "SIGKILL").await;
        }
    }

    /// The directory of a volume, if this process sees the same files and owners in it as containers do. That excludes
    /// a daemon that is not root or cannot see the runtime's directories, user namespaces, and mounted volumes.
    pub async fn readable_volume(&self, name: &str) -> Option<PathBuf> {
        let client = self.shared.client.borrow().clone()?;
        if client.maps_users || !rustix::process::geteuid().is_root() {
            return None;
        }
        let volume = client.docker.inspect_volume(name).await.ok()?;
        let dir = PathBuf::from(volume.mountpoint);
        let is_plain = volume.driver == "local" && volume.options.is_empty() && dir.is_dir();
        (is_plain && dir.parent()?.metadata().ok()?.uid() == 0).then_some(dir)
    }
}
