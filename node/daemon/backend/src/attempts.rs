//! Finds the node that has the output of a task's attempt. An owner stores only a task's current placement, so earlier
//! attempts are found by asking the nodes which output they have.

use starling_api::{ApiError, NodeRef, TaskView};
use starling_gossip::MemberState;
use starling_http::TaskRef;
use starling_peer::attempts::{Source, Survey, search_bound};
use starling_peer::call;
use starling_views::views;
use starling_wire::{Epoch, JobId, TaskId};

use super::Cluster;

impl Cluster {
    /// Locates the latest output of each task, or that of its previous attempt.
    pub(crate) async fn sources(
        &self,
        job: JobId,
        tasks: &[TaskView],
        previous: bool,
    ) -> Result<Vec<Result<Source, ApiError>>, ApiError> {
        let bound = |task: &TaskView| Some((task.index, search_bound(task, previous)?));
        let survey = self
            .survey(job, tasks.iter().filter_map(bound).collect())
            .await?;
        let source = |task| match previous {
            true => survey.previous(task),
            false => survey.latest(task),
        };
        Ok(tasks.iter().map(source).collect())
    }

    /// The node that has a task's latest output.
    pub(crate) async fn host_of_output(
        &self,
        task: &TaskRef,
    ) -> Result<(TaskId, NodeRef), ApiError> {
        let (id, owner) = self.find_task(task).await?;
        let tasks = self.tasks_from(id.job, &owner, vec![id.index]).await?;
        let source = self.sources(id.job, &tasks, false).await?.pop();
        let source = source.ok_or_else(|| ApiError::not_found("task", &id.to_string()))?;
        Ok((id, source?.node))
    }

    async fn survey(&self, job: JobId, bounds: Vec<(u32, Epoch)>) -> Result<Survey, ApiError> {
        let mut survey = Survey::default();
        if bounds.is_empty() {
            return Ok(survey);
        }
        survey.add(&self.me, self.local.stored_attempts(job, &bounds).await?);
        let request = &call::Attempts(job, bounds);
        let asked =
            self.others()
                .await?
                .into_iter()
                .map(|(id, node)| async move {
                    (node, starling_peer::ask(&self.net, id, request).await)
                });
        for (node, answer) in futures::future::join_all(asked).await {
            match answer {
                Ok(stored) => survey.add(&node, stored),
                Err(_) => survey.unanswered.push((node, "did not respond")),
            }
        }
        let dead = self.local.read(|engine| {
            let members = engine.gossip().members();
            let dead = members.filter(|member| member.state == MemberState::Dead);
            let dead = dead.map(|member| (views::node_ref(engine, &member.node), "unreachable"));
            dead.collect::<Vec<_>>()
        });
        survey.unanswered.extend(dead.await?);
        Ok(survey)
    }
}
