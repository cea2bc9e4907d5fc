//! Output files of tasks. When a task exits, the files that match its job's `collect` patterns are stored as content on
//! its node. If it has succeeded, a second node copies them. Both happen before the exit is reported.

use std::path::PathBuf;
use std::time::Duration;

use starling_api::{ApiError, ResultsView, TaskResults, TaskView, codes};
use starling_content::{Part, Results};
use starling_peer::{ask, call};
use starling_sorted::Order as _;
use starling_wire::{Digest, Epoch, JobId, NodeId, Outcome, TaskId};
use tokio::time::timeout;

use super::{Contents, FetchError, Label};
use crate::results::{Search, read_part};

/// Maximum time that a request or a task's exit waits for a transfer, which then continues in the background.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum duration of the transfer of a copy. It bounds the backlog behind a slow link.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum number of nodes that are asked for a part of a content.
const MAX_ASKED: usize = 16;

impl Contents {
    /// Stores the matching files from the directory of a task that has exited.
    pub async fn collect(
        &self,
        key: (TaskId, Epoch),
        outcome: &Outcome,
        dir: PathBuf,
        patterns: &[String],
    ) {
        let (contents, outcome, patterns) = (self.clone(), outcome.clone(), patterns.to_vec());
        let collected = starling_spawn::spawn_blocking(move || {
            let (results, now) = (&contents.shared.results, contents.shared.clock.now());
            results.collect(key, &outcome, &dir, &patterns, now)
        });
        if let Ok(Err(problem)) = collected.await {
            tracing::warn!(task = %key.0, "cannot store the task's output files: {problem}");
        }
    }

    /// A task's results on this node.
    pub(crate) fn local_results(&self, task: TaskId) -> Option<Results> {
        self.shared.results.get(task)
    }

    /// Has another node copy a task's results. Two nodes take turns, preferably owners of the job at this site.
    pub(crate) async fn copy_results(&self, task: TaskId) {
        let Some((epoch, Ok(content))) = self.local_results(task).map(|it| (it.epoch, it.kept))
        else {
            return;
        };
        let mut nodes = self.holders(Some(task.job)).await;
        let owners = self.shared.handle.read(move |engine| {
            let hosted = engine.hosted().find(|hosted| hosted.job == task.job);
            hosted.map(|hosted| hosted.owners.to_vec())
        });
        let owners = owners.await.ok().flatten().unwrap_or_default();
        if self.is_admin(&self.shared.net.node()) {
            // Another worker may be one that the job excludes.
            nodes.retain(|node| owners.contains(node) || self.is_admin(node));
            nodes.truncate(2);
        } else {
            // Only an owner can check that a worker ran the task.
            nodes.retain(|node| owners.contains(node));
        }
        if task.index % 2 == 1 {
            nodes.reverse();
        }
        let request = call::KeepResults(task, epoch, content);
        for node in nodes {
            match timeout(WAIT_TIMEOUT, ask(&*self.shared.net, node, &request)).await {
                Ok(Err(error)) => tracing::debug!(%task, %error, "cannot copy the output files"),
                Ok(Ok(())) | Err(_) => return,
            }
        }
    }

    /// Copies the results of a task from its host.
    pub(crate) async fn keep_results(
        &self,
        host: NodeId,
        key: (TaskId, Epoch),
        content: (Digest, u64),
    ) -> Result<(), ApiError> {
        if !self.shared.results.accepts_copy(content.1) {
            return Err(ApiError::new(codes::STORAGE, "no space for a copy"));
        }
        let (contents, label) = (self.clone(), label(key.0, Some(host)));
        let copy = starling_spawn::spawn(timeout(COPY_TIMEOUT, async move {
            let fetched = contents.fetch_within(content.0, &label, Duration::ZERO);
            fetched.await.map_err(unavailable)?;
            let (results, now) = (&contents.shared.results, contents.shared.clock.now());
            results.add_copy(key, content, now).map_err(unavailable)
        }));
        copy.await.map_err(unavailable)?.map_err(unavailable)?
    }

    /// Locates the results of a job's tasks.
    pub async fn locate_results(
        &self,
        job: JobId,
        tasks: &[TaskView],
    ) -> Result<Vec<TaskResults>, ApiError> {
        let search = Search {
            net: &*self.shared.net,
            me: self.shared.me.id.parse().map_err(unavailable)?,
            local: &self.shared.results,
            others: self.holders(None).await,
        };
        Ok(search.locate(job, tasks).await)
    }

    /// Reads a part of a content from another node, preferably `node`, without storing it.
    pub async fn read_part(&self, node: NodeId, part: Part) -> Result<Vec<u8>, ApiError> {
        let mut nodes = self.holders(None).await;
        nodes.order_by_key(|other| *other != node);
        for node in nodes.into_iter().take(MAX_ASKED) {
            if let Some(bytes) = read_part(&*self.shared.net, node, part).await {
                return Ok(bytes);
            }
        }
        Err(unavailable("no reachable node has the files"))
    }

    /// Downloads results to this node.
    pub(crate) async fn fetch_results(
        &self,
        task: TaskId,
        found: &TaskResults,
        name: Digest,
    ) -> Result<(), FetchError> {
        let node = found.node.as_ref().and_then(|node| node.parse().ok());
        self.fetch(name, &label(task, node)).await?;
        drop(self.store().hold(name));
        Ok(())
    }

    /// Starts to download a task's results. The response states whether the transfer is complete.
    pub async fn results(&self, id: TaskId, task: &TaskView) -> Result<ResultsView, ApiError> {
        let found = self.locate_results(id.job, std::slice::from_ref(task));
        let found = found.await?.pop().filter(|found| found.node.is_some());
        let found = found.ok_or_else(|| {
            let problem = format!("no reachable node has output files of task {id}");
            ApiError::new(codes::NOT_FOUND, problem).with_remedy(
                "set `collect` in the job; matching files are retained for a day after the task finishes",
            )
        })?;
        let mut view = ResultsView {
            task: id.to_string(),
            epoch: task.epoch,
            hash: found.hash.clone(),
            size: found.size,
            here: true,
            problem: found.problem.clone(),
        };
        if let Some(name) = found.hash.as_ref().and_then(|hash| hash.parse().ok()) {
            let contents = self.clone();
            let fetch =
                starling_spawn::spawn(
                    async move { contents.fetch_results(id, &found, name).await },
                );
            match timeout(WAIT_TIMEOUT, fetch).await {
                Ok(fetched) => fetched.map_err(unavailable)?.map_err(unavailable)?,
                Err(_) => view.here = false,
            }
        }
        Ok(view)
    }
}

fn label(task: TaskId, from: Option<NodeId>) -> Label {
    Label {
        job: Some(task.job),
        task: Some(task),
        what: format!("results of {task}"),
        from,
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unavailable(error: impl ToString) -> ApiError {
    ApiError::new(codes::UNAVAILABLE, error.to_string())
}
