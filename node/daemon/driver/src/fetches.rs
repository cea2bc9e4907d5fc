//! Runs the fetches that the engine wants before an update.

use std::sync::Arc;

use starling_engine::{Engine, Input};
use starling_sorted::SortedMap;
use starling_transfer::Stage;
use starling_wire::JobId;
use tokio::task::{AbortHandle, JoinSet};

#[derive(Default)]
pub(crate) struct Fetches {
    tasks: JoinSet<Input>,
    running: SortedMap<JobId, AbortHandle>,
}

impl Fetches {
    /// Starts and cancels fetches.
    pub(crate) fn follow(&mut self, engine: &Engine, stage: &Stage) {
        for (_, task) in self
            .running
            .extract_if(.., |job, _| engine.fetches().all(|it| it.0 != *job))
        {
            task.abort();
        }
        for (job, spec) in engine.fetches() {
            self.running.entry(job).or_insert_with(|| {
                let fetch = stage.prefetch(job, Arc::clone(spec));
                self.tasks.spawn(async move {
                    Input::Fetched {
                        job,
                        result: fetch.await,
                    }
                })
            });
        }
    }

    /// The next result. `None` if no fetch is running.
    pub(crate) async fn next(&mut self) -> Option<Input> {
        loop {
            if let Ok(step) = self.tasks.join_next().await? {
                return Some(step);
            }
        }
    }
}
