//! The quotas that a file sets.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_api::text::{bytes, plain};
use starling_api::{Client, ClientError, NodeRef, ProjectList, SetProject};
use starling_jobfile::desired_jobs::Quota;

use crate::{DeployError, Deployer};

impl Deployer<'_> {
    /// Warns about the nodes that did not respond, and those that ignore quotas.
    pub fn check_projects(&self, projects: &ProjectList) {
        self.silent(&projects.silent);
        if !projects.outdated.is_empty() {
            let nodes: Vec<_> = projects.outdated.iter().map(NodeRef::label).collect();
            self.warn(&format!(
                "weights and quotas do not apply to the jobs owned by nodes with an older version; upgrade {}",
                nodes.join(", ")
            ));
        }
    }
}

/// Formats amounts like the value of `--quota`.
#[allow(clippy::cast_precision_loss)]
pub fn amounts(amounts: &BTreeMap<String, u64>) -> String {
    if amounts.is_empty() {
        return "-".to_owned();
    }
    let parts = amounts.iter().map(|(name, amount)| match name.as_str() {
        "memory" | "disk" => format!("{name}={}", bytes(*amount).replace(' ', "")),
        _ => format!("{name}={}", *amount as f64 / 1e3),
    });
    parts.collect::<Vec<_>>().join(",")
}

/// A quota in a file that differs from the project's.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct QuotaChange {
    pub(crate) project: String,
    before: BTreeMap<String, u64>,
    after: BTreeMap<String, u64>,
    #[serde(skip)]
    pub(crate) quota: Quota,
}

impl QuotaChange {
    /// Compares the quotas of a file with the cluster's.
    pub(crate) async fn plan(
        client: &Client,
        quotas: &BTreeMap<String, Quota>,
    ) -> Result<Vec<Self>, DeployError> {
        let mut changes = Vec::new();
        if quotas.is_empty() {
            return Ok(changes);
        }
        let projects = client.projects().await?.items;
        for (project, quota) in quotas {
            let current = projects.iter().find(|known| known.name == *project);
            let before = current.map(|known| known.quota.clone()).unwrap_or_default();
            let after = quota
                .iter()
                .map(|(name, limit)| Ok((name.clone(), starling_request::amount(name, limit)?)));
            let after = after
                .collect::<Result<_, _>>()
                .map_err(ClientError::Refused)?;
            if before != after {
                changes.push(Self {
                    project: project.clone(),
                    before,
                    after,
                    quota: quota.clone(),
                });
            }
        }
        Ok(changes)
    }

    pub(crate) async fn apply(&self, deployer: Deployer<'_>) -> Result<(), DeployError> {
        let mut change = SetProject::default();
        (change.name, change.quota, change.clear_quota) =
            (self.project.clone(), self.quota.clone(), true);
        deployer.check_projects(&deployer.client.set_project(&change).await?);
        deployer.note(&self.description());
        Ok(())
    }

    pub fn description(&self) -> String {
        let before = if self.before.is_empty() {
            "none".to_owned()
        } else {
            amounts(&self.before)
        };
        plain(&format!(
            "quota of project {}: {} (was {before})",
            self.project,
            amounts(&self.after)
        ))
    }
}
