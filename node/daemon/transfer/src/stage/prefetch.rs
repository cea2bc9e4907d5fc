//! Brings the content of a job to this node before one of its tasks is placed here.

use std::sync::Arc;

use futures::future::BoxFuture;
use starling_peer::content::ExportSource;
use starling_wire::{JobId, JobSpec, TaskId};

use super::{Stage, missing};

impl Stage {
    /// Fetches a job's files, images and secrets. The error is a message for users.
    pub fn prefetch(
        &self,
        job: JobId,
        spec: Arc<JobSpec>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (shared, task) = (Arc::clone(&self.shared), TaskId { job, index: 0 });
        Box::pin(async move {
            let contents = &shared.contents;
            shared.fetch(task, &spec.files).await?;
            for path in missing(&spec).collect::<Vec<_>>() {
                let wanted = ExportSource::File(path.to_owned());
                let offers = contents.offers(&wanted).await;
                if offers.is_empty() {
                    return Err(format!("no reachable node has the file {path}"));
                }
                contents
                    .fetch_from(&offers, &wanted, (format!("file {path}"), task))
                    .await?;
            }
            for container in spec.containers().collect::<Vec<_>>() {
                contents
                    .containers()
                    .fetch_image(container, job)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            shared.secrets.prefetch(task, &spec).await
        })
    }
}
