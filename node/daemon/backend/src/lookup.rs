//! Finds the members, jobs and tasks that a request refers to, and the node to ask about them.

use futures::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use starling_api::{ApiError, JobDetail, JobSummary, NodeRef, TaskView, choose_node};
use starling_engine::Engine;
use starling_gossip::MemberState;
use starling_http::{JobRef, TaskRef};
use starling_peer::call::{self, Call};
use starling_sorted::Order as _;
use starling_trust::members::check_job_lists;
use starling_views::merge_jobs::merge_jobs_by_owner;
use starling_views::views;
use starling_wire::{JobId, NodeId, TaskId};
use tokio_stream::StreamExt;

use super::job_logs::parse;
use super::serve::Plain;
use super::{Cluster, Owner};

impl Cluster {
    /// The other members that are alive or suspect.
    pub(crate) async fn others(&self) -> Result<Vec<(NodeId, NodeRef)>, ApiError> {
        self.local
            .read(|engine| {
                let me = engine.gossip().me();
                engine
                    .gossip()
                    .members()
                    .filter(|member| member.node != me && can_answer(member.state))
                    .map(|member| (member.node, views::node_ref(engine, &member.node)))
                    .collect()
            })
            .await
    }

    /// Makes a call to this or another node.
    pub(crate) async fn ask<C: Plain>(&self, node: &Owner, call: C) -> Result<C::Reply, ApiError> {
        match node {
            Owner::Local => call.answer(&self.local).await,
            Owner::Remote(node) => starling_peer::ask(&self.net, *node, &call).await,
        }
    }

    /// Sends a request to all other members concurrently. Returns the responses and the members that failed.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &self,
        request: &impl Call<Reply = T>,
    ) -> Result<(Vec<(NodeId, T)>, Vec<NodeRef>), ApiError> {
        let mut asked: FuturesUnordered<_> = self
            .others()
            .await?
            .into_iter()
            .map(|(node, name)| async move {
                (
                    node,
                    name,
                    starling_peer::ask(&self.net, node, request).await,
                )
            })
            .collect();
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        while let Some((node, name, answer)) = asked.next().await {
            match answer {
                Ok(answer) => answers.push((node, answer)),
                Err(error) => {
                    tracing::debug!(node = %name.label(), %error, "request to a member failed");
                    silent.push(name);
                }
            }
        }
        Ok((answers, silent))
    }

    /// Like [`Cluster::ask_all`] for lists of jobs. Those of workers are checked against the others and `local`.
    pub(crate) async fn job_lists(
        &self,
        request: &impl Call<Reply = Vec<JobSummary>>,
        local: &[JobSummary],
    ) -> Result<(Vec<(NodeId, Vec<JobSummary>)>, Vec<NodeRef>), ApiError> {
        let (mut lists, silent) = self.ask_all(request).await?;
        check_job_lists(&self.local.handle.roster().borrow(), local, &mut lists);
        Ok((lists, silent))
    }

    /// Resolves a node name or ID. `None` means this node.
    pub(crate) async fn member(&self, text: &str) -> Result<Option<NodeId>, ApiError> {
        let nodes = self.local.read(views::nodes).await?;
        let found = choose_node(text, &nodes)?;
        if found.id == self.me.id {
            return Ok(None);
        }
        parse(&found).map(Some)
    }

    /// Resolves a job reference, and picks the node to query: the acting owner, or another owner if the acting owner
    /// does not respond.
    pub(crate) async fn find(&self, job: &JobRef) -> Result<(JobId, Owner), ApiError> {
        if let Some(id) = job.exact()
            && let Some(owner) = self.owner_of(id).await?
        {
            return Ok((id, owner));
        }
        let text = job.to_string();
        let local = self.local.find(&text).await?;
        let request = call::Find(text);
        let (answers, silent) = self.job_lists(&request, &local).await?;
        let acts = |job: &JobSummary, node: &str| {
            let id = job.id.parse::<JobId>().ok();
            id.map(|id| (id, job.owner.id == node))
        };
        let remote: Vec<(JobId, NodeId, bool)> = answers
            .iter()
            .flat_map(|(node, jobs)| {
                let name = node.to_string();
                let jobs = jobs.iter().filter_map(move |job| acts(job, &name));
                jobs.map(move |(id, acts)| (id, *node, acts))
            })
            .collect();
        let reports = answers.into_iter();
        let reports = reports.map(|(node, jobs)| (node.to_string(), jobs));
        let known = merge_jobs_by_owner(
            std::iter::once((self.me.id.clone(), local.clone())).chain(reports),
        );
        let local: Vec<(JobId, bool)> = local
            .iter()
            .filter_map(|job| acts(job, &self.me.id))
            .collect();
        let id = job.choose(&known).map_err(|error| {
            silent.iter().fold(error, |error, node| {
                error.with_detail(
                    Some(node.clone()),
                    "did not respond; it may have matching jobs",
                )
            })
        })?;
        let of_it = remote.iter().filter(|(found, ..)| *found == id);
        let actor = of_it.clone().find(|(.., acts)| *acts);
        let owner = match actor {
            _ if local.contains(&(id, true)) => Owner::Local,
            Some((_, node, _)) => Owner::Remote(*node),
            None if local.contains(&(id, false)) => Owner::Local,
            None => of_it
                .map(|(_, node, _)| Owner::Remote(*node))
                .next()
                .unwrap_or(Owner::Local),
        };
        Ok((id, owner))
    }

    /// The acting owner of a job, according to this node's record or else a peer's. `None` if that owner does not
    /// respond or no node has a record.
    async fn owner_of(&self, id: JobId) -> Result<Option<Owner>, ApiError> {
        let actor =
            move |engine: &Engine| (engine.gossip().me(), engine.job(id).map(|job| job.actor));
        let (me, actor) = self.local.read(actor).await?;
        let actor = match actor {
            Some(actor) => actor,
            // A peer may still name this node for a job that was removed here.
            None => match self.owner_from_peers(id).await? {
                Some(actor) if actor != me => actor,
                _ => return Ok(None),
            },
        };
        if actor == me {
            return Ok(Some(Owner::Local));
        }
        // The record may be out of date: the owner may have failed or been replaced.
        let request = call::Known(vec![id]);
        let known = starling_peer::ask(&self.net, actor, &request).await;
        let knows = known.is_ok_and(|known| known.contains(&id));
        Ok(knows.then_some(Owner::Remote(actor)))
    }

    /// Asks the other nodes for the acting owner of a job that this node has no record of.
    async fn owner_from_peers(&self, id: JobId) -> Result<Option<NodeId>, ApiError> {
        let request = call::Job { id, tasks: false };
        let (mut answers, _) = self.ask_all(&request).await?;
        let roster = self.local.handle.roster();
        answers.order_by_key(|(node, _)| !roster.borrow().is_admin(node));
        let mut owners = answers
            .iter()
            .filter_map(|(_, job)| parse(&job.as_ref()?.summary.owner).ok());
        Ok(owners.next())
    }

    pub(crate) async fn find_task(&self, task: &TaskRef) -> Result<(TaskId, Owner), ApiError> {
        let (job, owner) = self.find(&task.job).await?;
        Ok((
            TaskId {
                job,
                index: task.index,
            },
            owner,
        ))
    }

    pub(crate) async fn job_from(
        &self,
        id: JobId,
        owner: &Owner,
        tasks: bool,
    ) -> Result<JobDetail, ApiError> {
        let found = self.ask(owner, call::Job { id, tasks }).await?;
        found.ok_or_else(|| ApiError::not_found("job", &id.to_string()))
    }

    /// The tasks of a job with these indexes.
    pub(crate) async fn tasks_from(
        &self,
        job: JobId,
        owner: &Owner,
        tasks: Vec<u32>,
    ) -> Result<Vec<TaskView>, ApiError> {
        let found = match owner {
            Owner::Local => self.local.tasks(job, tasks).await?,
            Owner::Remote(node) => {
                starling_peer::ask(&self.net, *node, &call::Tasks { job, tasks }).await?
            }
        };
        found.ok_or_else(|| ApiError::not_found("job", &job.to_string()))
    }
}

const fn can_answer(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}
