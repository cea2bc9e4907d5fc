//! The quotas that a file sets.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_api::text::{bytes, plain};
use starling_api::{Client, ClientError, SetProject};
use starling_jobfile::desired_jobs::Quota;

use crate::{DeployError, Deployer};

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
        let change = SetProject {
            name: self.project.clone(),
            quota: self.quota.clone(),
            clear_quota: true,
            weight: None,
            addresses: None,
            isolated: false,
        };
        deployer.silent(&deployer.client.set_project(&change).await?.silent);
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
