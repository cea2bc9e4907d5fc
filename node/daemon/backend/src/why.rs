//! Explanations of placements, from the acting owner or else from the members' histories.

use starling_api::{ApiError, TaskState, VerdictView, WhyView, codes};
use starling_http::TaskRef;
use starling_peer::call;
use starling_wire::TaskId;

use super::Cluster;

impl Cluster {
    pub(crate) async fn explain(&self, task: &TaskRef) -> Result<WhyView, ApiError> {
        let (id, owner) = self.find_task(task).await?;
        let why = self.ask(&owner, call::Why(id)).await?;
        let mut why: WhyView = why.ok_or_else(|| ApiError::not_found("task", &id.to_string()))?;
        if why.state == TaskState::Starting && why.waits_for.is_none() {
            let tasks = self.tasks_from(id.job, &owner, vec![id.index]).await?;
            if let Some(host) = tasks.into_iter().find_map(|it| it.node?.id.parse().ok()) {
                why.waits_for = self.local.secrets.waits_for(host, id).await;
            }
        }
        if why.state == TaskState::Running && why.waits_for.is_none() {
            let mut tasks = self.tasks_from(id.job, &owner, vec![id.index]).await?;
            self.add_checks_to_tasks(&mut tasks).await;
            why.waits_for = tasks.pop().and_then(|it| it.waits_for);
        }
        if why.decided_at_ms.is_some() || why.state == TaskState::Pending {
            return Ok(why);
        }
        // Decisions are not in the job's record, so a restarted or new acting owner lacks them.
        let tasks = self.tasks_from(id.job, &owner, vec![id.index]).await?;
        let Some(host) = tasks.into_iter().find_map(|task| task.node) else {
            return Ok(why);
        };
        let chose_host = |past: &WhyView| {
            let mut candidates = past.candidates.iter();
            candidates.any(|it| it.verdict == VerdictView::Chosen && it.node.id == host.id)
        };
        let recorded = self.recorded(id, u64::MAX).await?.into_iter();
        let Some(past) = recorded
            .filter(chose_host)
            .max_by_key(|past| past.decided_at_ms)
        else {
            return Ok(why);
        };
        Ok(WhyView {
            decided_at_ms: past.decided_at_ms,
            batch: past.batch,
            offers: past.offers,
            candidates: past.candidates,
            ..why
        })
    }

    pub(crate) async fn explain_at(&self, task: &TaskRef, at_ms: u64) -> Result<WhyView, ApiError> {
        // The history retains a task's events for longer than its job's record exists.
        let id = match task.exact() {
            Some(id) => id,
            None => self.find_task(task).await?.0,
        };
        let recorded = self.recorded(id, at_ms).await?.into_iter();
        let latest = recorded.max_by_key(|why| why.history.last().map(|line| line.at_ms));
        latest.ok_or_else(|| {
            let text = format!("no node has a history of task {id} at that time");
            ApiError::new(codes::NOT_FOUND, text).with_remedy(
                "`starling events --since TIME` shows how far back the nodes' histories go",
            )
        })
    }

    /// Each member's last decision about a task until `at_ms`.
    async fn recorded(&self, task: TaskId, at_ms: u64) -> Result<Vec<WhyView>, ApiError> {
        let request = call::WhyAt { task, at_ms };
        let (local, remote) = tokio::join!(self.local.why_at(task, at_ms), self.ask_all(&request));
        let remote = remote?.0.into_iter().filter_map(|(_, why)| why);
        Ok(local?.into_iter().chain(remote).collect())
    }
}
