//! The reports about secrets for `status` and `expel`.

use std::collections::BTreeSet;

use starling_api::ApiError;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::secrets::TLS_PREFIX;
use starling_types::ids::NodeId;

use crate::order::History;
use crate::recovery::alias;
use crate::{Secrets, call};

/// Maximum number of secrets or versions that one warning names.
const MAX_NAMED: usize = 8;

/// The secrets' part of the cluster's status.
#[derive(Debug, Default)]
pub struct SecretsStatus {
    /// Conditions that need an operator's attention, each with its remedy.
    pub warnings: Vec<String>,
    /// The projects that have a TLS secret.
    pub tls_projects: BTreeSet<String>,
}

/// Joins the first items of a list.
pub(crate) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = Vec::from_iter(items.into_iter().map(|it| it.to_string()));
    let more = items.len().saturating_sub(MAX_NAMED);
    items.truncate(MAX_NAMED);
    items.extend((more > 0).then(|| format!("and {more} more")));
    items.join(", ")
}

/// One line for each secret, with its versions.
fn describe<'a>(ids: impl Iterator<Item = &'a SecretId>) -> impl Iterator<Item = String> {
    let mut secrets: SortedMap<String, Vec<String>> = SortedMap::new();
    for id in ids {
        let versions = secrets.entry(id.to_string()).or_default();
        versions.push(id.version.to_string());
    }
    let secrets = secrets.into_iter();
    secrets.map(|(name, versions)| format!("secret {name} ({})", versions.join(", ")))
}

/// The warning about versions that were stored without knowledge of each other.
fn conflict(history: &History<'_>) -> Option<String> {
    let (latest, mut others) = (history.latest()?, history.concurrent());
    // A file's jobs name the version with the file's value, whichever is the latest.
    let is_named = |it: &Entry| it.from_file && !it.id.name.starts_with(TLS_PREFIX);
    others.retain(|it| !(is_named(it) && is_named(latest)));
    let (id, versions) = (&latest.id, listed(others.iter().map(|it| it.id.version)));
    (!others.is_empty()).then(|| {
        if let Some(name) = crate::dns_orders::ordered_name(id) {
            return format!("the certificate for {name} was changed on nodes that did not reach each other; add it again");
        }
        format!(
            "the secret {id} was changed on nodes that did not reach each other: new jobs get {}, not {versions}; \
             store the right value with `starling secret set {id}`",
            id.version
        )
    })
}

impl Secrets {
    /// Finds the problems of all secrets. A worker cannot list them, and finds none.
    pub async fn status(&self) -> Result<SecretsStatus, ApiError> {
        let (mut status, roster) = (SecretsStatus::default(), self.roster());
        if !self.is_admin() {
            return Ok(status);
        }
        // A value is backed up after it is stored, so the survey must come second.
        let (backups, _) = self
            .ask_each(self.backup_nodes().await?, &call::BackedUp)
            .await;
        let mut backups = SortedSet::from_iter(backups.into_iter().flat_map(|(_, it)| it));
        let survey = self.survey(None).await?;
        let mut lone: SortedMap<NodeId, Vec<&SecretId>> = SortedMap::new();
        for history in History::each(survey.entries.values()) {
            let Some(Entry { id, .. }) = history.latest() else {
                continue;
            };
            status.warnings.extend(conflict(&history));
            if id.name.starts_with(TLS_PREFIX) {
                status.tls_projects.insert(id.project.clone());
            }
            if let [holder] = survey.holders(id)
                && !backups.contains(&alias(id))
            {
                lone.entry(*holder).or_default().push(id);
            }
        }
        // A cluster of one node has no second copy of anything.
        if roster.members().len().max(survey.admins.len()) > 1 {
            let remedy = match roster.recovery_key() {
                Some(_) => "start a second admin, or a worker of this version",
                None => {
                    "start a second admin, or run `starling recovery-key` so that workers store backups"
                }
            };
            for (holder, ids) in lone {
                let (name, ids) = (self.name_of(holder).await, listed(ids));
                status.warnings.push(format!(
                    "{name} has the only reachable copy of these secrets, and no recovery key can restore them: {ids}; {remedy}"
                ));
            }
        }
        for id in survey.entries.keys() {
            backups.remove(&alias(id));
        }
        if !backups.is_empty() && survey.silent.is_empty() {
            let name = self.name_of(self.0.node.me).await;
            status.warnings.push(format!(
                "workers have backups of secrets that no reachable admin stores; unless that admin returns, \
                 restore them with `starling trust grant {name} --role admin --recovery-key FILE`"
            ));
        }
        Ok(status)
    }

    /// Describes the secrets whose values a node has been given, including removed ones.
    pub async fn exposed_to(&self, node: NodeId) -> Result<Vec<String>, ApiError> {
        if !self.is_admin() {
            let text = "possibly all secrets, because only an admin node can list them";
            return Ok(vec![text.to_owned()]);
        }
        let (roster, workers, call) = (self.roster(), self.workers().await?, call::Relayed(node));
        // A promoted standby keeps its records.
        let nodes = [workers, self.admins().await?].concat();
        let (survey, (relayed, _)) = tokio::join!(self.survey(None), self.ask_each(nodes, &call));
        let (survey, relayed) = (survey?, SortedMap::from_iter(relayed));
        let direct = survey.entries.values().filter(|it| it.is_exposed_to(&node));
        let mut given = SortedSet::from_iter(direct.map(|it| &it.id));
        given.extend(relayed.values().flatten());
        let mut lines = Vec::from_iter(describe(given.iter().copied()));
        let known = roster.members().keys().chain(&survey.admins).chain([&node]);
        for other in SortedSet::from_iter(known.copied()) {
            if survey.has_answer_of(&other) {
                continue;
            }
            let name = async || self.name_of(other).await;
            if other == node {
                if roster.is_admin(&node) || roster.was_admin(&node) && !roster.is_member(&node) {
                    let name = name().await;
                    lines.push(format!(
                        "possibly all secrets, because the admin {name} did not respond"
                    ));
                }
            } else if roster.is_admin(&other) {
                let name = name().await;
                lines.push(format!(
                    "possibly secrets known only to {name}, which did not respond"
                ));
            } else if !relayed.contains_key(&other) {
                let held = survey.entries.values().filter(|it| {
                    it.is_exposed_to(&other) && !it.is_removed && !given.contains(&it.id)
                });
                for secret in Vec::from_iter(describe(held.map(|it| &it.id))) {
                    let name = name().await;
                    lines.push(format!(
                        "possibly {secret}, through {name}, which did not respond"
                    ));
                }
            }
        }
        Ok(lines)
    }
}
