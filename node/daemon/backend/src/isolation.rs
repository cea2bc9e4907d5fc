//! Enabling the isolation of a project.

use std::collections::BTreeSet;

use starling_api::{ApiError, JobSummary};
use starling_engine::Engine;
use starling_http::Backend as _;
use starling_spec::labels::ISOLATION;

use super::Cluster;
use super::lifecycle::impossible;

/// Maximum number of names in a message.
const MAX_NAMES: usize = 20;

/// The names of the live nodes that can isolate some tasks, and of those that cannot isolate all.
fn abilities(engine: &Engine) -> (BTreeSet<String>, BTreeSet<String>) {
    let live = engine.gossip().members().filter(|it| it.state.is_live());
    let (mut able, mut unable) = (BTreeSet::new(), BTreeSet::new());
    for fixed in live.filter_map(|it| it.fixed) {
        let label = fixed.labels.get(ISOLATION).map(String::as_str);
        let runs_containers = fixed
            .labels
            .contains_key(starling_placement::constraint::CONTAINERS_LABEL);
        if label.is_some() {
            able.insert(fixed.name.clone());
        }
        if label != Some("all") && (label != Some("processes") || runs_containers) {
            unable.insert(fixed.name.clone());
        }
    }
    (able, unable)
}

fn listed(names: &BTreeSet<String>) -> String {
    let shown: Vec<_> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}

impl Cluster {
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
        let (able, unable) = self.local.read(abilities).await?;
        let jobs = self.jobs().await?.items;
        let open = jobs
            .iter()
            .filter(|it| it.project == project && !it.state.is_over());
        let open: BTreeSet<String> = open.map(JobSummary::qualified_name).collect();
        if able.is_empty() && !open.is_empty() && !project.is_empty() {
            return Err(impossible(
                format!(
                    "no node can isolate tasks, so those of {} could not start again",
                    listed(&open)
                ),
                "run the daemon as root and install nftables; its log gives the reason".to_owned(),
            ));
        }
        self.members().isolate(project).await?;
        let mut warnings = Vec::new();
        if !open.is_empty() {
            warnings.push(format!(
                "running tasks are not isolated until they restart; run `starling restart` for {}",
                listed(&open)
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
