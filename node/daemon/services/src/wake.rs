//! Asks the owners of a service with `sleep_after` to wake it.

use std::time::Duration;

use futures::future::join_all;
use starling_engine::Command;
use starling_engine::sizing::SizingCommand;
use starling_peer::{ask, call};
use starling_wire::{JobId, NodeId};
use tokio::time::timeout;

use crate::directory::Directory;

/// Timeout of a request. It is repeated at this interval while a client waits.
pub(crate) const WAKE_INTERVAL: Duration = Duration::from_millis(500);

impl Directory {
    /// Asks all reachable owners at once, so that an unreachable one causes no delay.
    pub(crate) fn request_wake(&self, job: JobId) {
        let directory = self.clone();
        starling_spawn::spawn(async move {
            let view = directory.view();
            let owners = view
                .reports()
                .iter()
                .filter(|(_, set)| set.sleepers.iter().any(|it| it.job() == job));
            let requests = owners.map(|(owner, _)| directory.wake_at(*owner, job));
            let _ = timeout(WAKE_INTERVAL, join_all(Vec::from_iter(requests))).await;
        });
    }

    async fn wake_at(&self, owner: NodeId, job: JobId) {
        let problem = if owner == self.me() {
            let command = Command::Sizing(SizingCommand::Wake(job));
            let reply = self.engine().command(command).await;
            reply.ok().and_then(Result::err).map(|it| it.to_string())
        } else {
            let reply = ask(self.net(), owner, &call::Wake(job)).await;
            reply.err().map(|error| error.message)
        };
        if let Some(error) = problem {
            tracing::debug!(%job, owner = %owner.short(), error, "cannot wake a service");
        }
    }
}
