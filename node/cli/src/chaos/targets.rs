//! Resolves the targets of a fault.

use std::collections::BTreeSet;

use starling_api::{
    ApiError, Client, ClientError, JobDetail, TaskState, choose_node, clipped, codes,
};
use starling_sorted::SortedSet;

use crate::error::CliError;
use crate::resolve;

/// Whole nodes, and single tasks with their nodes, all by ID.
#[derive(Debug, Default)]
pub(super) struct Targets {
    nodes: BTreeSet<String>,
    tasks: SortedSet<(String, String)>,
}

impl Targets {
    /// Looks each name up as a node, a task, a job and a project, in that order. `job:` and `project:` skip ahead.
    pub(super) async fn find(client: &Client, names: &[String]) -> Result<Self, CliError> {
        let nodes = client.nodes().await?.items;
        let mut targets = Self::default();
        for name in names {
            let node = choose_node(name, &nodes);
            // Short names such as `db` are also prefixes of node IDs.
            if let Some(node) = node.as_ref().ok().filter(|node| node.name == *name) {
                targets.nodes.insert(node.id.clone());
                continue;
            }
            let (jobs, index) = jobs_of(client, name).await?;
            match node {
                _ if !jobs.is_empty() => targets.add_tasks(name, &jobs, index)?,
                Ok(node) => drop(targets.nodes.insert(node.id)),
                Err(error) if error.code == codes::NOT_FOUND => return Err(unknown(name)),
                Err(error) => return Err(ClientError::Refused(error).into()),
            }
        }
        Ok(targets)
    }

    fn add_tasks(
        &mut self,
        name: &str,
        jobs: &[JobDetail],
        index: Option<u32>,
    ) -> Result<(), CliError> {
        let tasks = jobs.iter().flat_map(|job| &job.tasks);
        let tasks = tasks.filter(|task| {
            task.state == TaskState::Running && index.is_none_or(|it| it == task.index)
        });
        let tasks: Vec<_> = tasks
            .filter_map(|task| Some((task.node.clone()?.id, task.id.clone())))
            .collect();
        if tasks.is_empty() {
            let name = clipped(name);
            return Err(CliError::Other(format!(
                "{name} has no running task; see `starling ps`"
            )));
        }
        self.tasks.extend(tasks);
        Ok(())
    }

    /// The named nodes, and those that run the named tasks.
    pub(super) fn nodes(&self) -> BTreeSet<String> {
        let hosts = self.tasks.iter().map(|(node, _)| node);
        self.nodes.iter().chain(hosts).cloned().collect()
    }

    /// The named nodes, and the named tasks as `NODE:TASK`.
    pub(super) fn nodes_and_tasks(&self) -> Vec<String> {
        let tasks = self
            .tasks
            .iter()
            .map(|(node, task)| format!("{node}:{task}"));
        self.nodes.iter().cloned().chain(tasks).collect()
    }
}

/// The jobs that a name selects, and the index if it names a task.
async fn jobs_of(client: &Client, name: &str) -> Result<(Vec<JobDetail>, Option<u32>), CliError> {
    let project = name.strip_prefix("project:");
    if project.is_none() {
        let (job, index) = resolve::job(client, name.strip_prefix("job:").unwrap_or(name)).await?;
        match client.job(&job).await {
            Ok(job) => return Ok((vec![job], index)),
            Err(ClientError::Refused(error)) if error.code == codes::NOT_FOUND => {}
            Err(error) => return Err(error.into()),
        }
    }
    let project = project.unwrap_or(name);
    let mut jobs = Vec::new();
    for job in client.jobs().await?.items {
        if job.project == project && !project.is_empty() && !job.state.is_over() {
            jobs.push(client.job(&job.id).await?);
        }
    }
    Ok((jobs, None))
}

fn unknown(name: &str) -> CliError {
    let error = ApiError::not_found("node, job, task or project", name);
    ClientError::Refused(error.with_remedy("see `starling nodes` and `starling ps`")).into()
}
