//! Enabling the isolation of a project.

use std::collections::BTreeSet;

use starling_api::{ApiError, JobSummary};
use starling_engine::Engine;
use starling_engine::trust::{check_isolatable, could_isolate, shares_pod_network};
use starling_http::Backend as _;
use starling_placement::constraint::CONTAINERS_LABEL;
use starling_request::spec_from_request;
use starling_spec::labels::ISOLATION;

use super::Cluster;
use super::lifecycle::impossible;

/// Maximum number of names in a message.
const MAX_NAMES: usize = 20;

/// The names of the live nodes that cannot isolate all of their tasks.
fn unable_nodes(engine: &Engine) -> BTreeSet<String> {
    let live = engine.gossip().members().filter(|it| it.state.is_live());
    let unable = live.filter_map(|it| it.fixed).filter(|fixed| {
        let label = fixed.labels.get(ISOLATION).map(String::as_str);
        label != Some("all")
            && (label != Some("processes") || fixed.labels.contains_key(CONTAINERS_LABEL))
    });
    unable.map(|fixed| fixed.name.clone()).collect()
}

fn listed(names: &BTreeSet<String>) -> String {
    let shown: Vec<_> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}

impl Cluster {
    /// Refuses if a job's tasks could not start again once its project is isolated. Returns whether the job must be
    /// applied again.
    async fn check_isolatable(&self, job: &JobSummary) -> Result<bool, ApiError> {
        let (name, mut request) = (
            job.qualified_name(),
            self.job(job.id.parse()?, false).await?.spec,
        );
        request.count = request.count.max(1);
        let spec = spec_from_request(request)?;
        check_isolatable(&spec).map_err(|error| {
            impossible(
                format!("{name} could not start again: {}", error.problem),
                error.remedy,
            )
        })?;
        let is_pod = shares_pod_network(&spec);
        let has_node = self.local.read(move |engine| {
            let mut nodes = engine.gossip().members().filter_map(|it| it.fixed);
            nodes.any(|fixed| could_isolate(&fixed.labels, &spec))
        });
        match has_node.await? {
            true => Ok(is_pod),
            false => Err(impossible(
                format!("{name} could not start again, because none of its nodes can isolate it"),
                "the log of each node gives the reason; or stop the job first",
            )),
        }
    }

    /// Isolates a project. Returns the steps that remain.
    pub(crate) async fn isolate(&self, project: &str) -> Result<Vec<String>, ApiError> {
        if self
            .local
            .handle
            .roster()
            .borrow()
            .project_user(project)
            .is_some()
        {
            return Ok(Vec::new());
        }
        let unable = self.local.read(unable_nodes).await?;
        let (mut open, mut pods) = (BTreeSet::new(), BTreeSet::new());
        for job in self.jobs().await?.items {
            if job.project == project && !project.is_empty() && !job.state.is_over() {
                match self.check_isolatable(&job).await? {
                    true => pods.insert(job.qualified_name()),
                    false => open.insert(job.qualified_name()),
                };
            }
        }
        self.members().isolate(project).await?;
        let mut warnings = Vec::new();
        if !open.is_empty() {
            warnings.push(format!(
                "running tasks are not isolated until they restart; run `starling restart` for {}",
                listed(&open)
            ));
        }
        if !pods.is_empty() {
            warnings.push(format!(
                "pods share one network until their manifests are applied again; run `starling apply` for {}",
                listed(&pods)
            ));
        }
        if !unable.is_empty() {
            warnings.push(format!(
                "these nodes refuse the tasks that they cannot isolate, and their logs give the reason: {}",
                listed(&unable)
            ));
        }
        Ok(warnings)
    }
}
