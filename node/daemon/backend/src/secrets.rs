//! The part of secrets and TLS keys in membership changes and in the status.

use std::collections::BTreeSet;

use starling_api::{
    ApiError, HealthLevel, JobSummary, MemberRole, NodeRef, NodeView, Problem, TrustChange,
    TrustChanged,
};
use starling_peer::call;
use starling_secrets::SecretsStatus;
use starling_sorted::SortedSet;
use starling_trust::members::recovery_seed;
use starling_views::findings::NodeFindings;
use starling_wire::NodeId;

use super::Cluster;

/// The problems of secrets, and of ingress workers that lack the grant for the TLS keys of published hosts.
pub(crate) fn problems(
    status: SecretsStatus,
    parts: &[(NodeRef, NodeFindings)],
    (nodes, jobs): (&[NodeView], &[JobSummary]),
) -> Vec<Problem> {
    let orders = |node: &NodeView| {
        let role = node.labels.get(starling_ingress::LABEL);
        role.is_some_and(|it| it == starling_ingress::CERTIFIED)
    };
    let published = parts.iter().flat_map(|(_, it)| &it.published);
    let published = SortedSet::from_iter(published.map(|(job, _)| job.to_string()));
    let has_key = |job: &JobSummary| {
        published.contains(&job.id) && status.tls_projects.contains(&job.project)
    };
    let uses_https = nodes.iter().any(orders) || jobs.iter().any(has_key);
    let ungranted = parts.iter().filter(|_| uses_https).filter_map(|(node, part)| {
        let (name, host) = (node.label(), part.host_without_key.as_ref()?);
        let text = format!(
            "the ingress on {name} cannot serve {host} over HTTPS, because the worker lacks the granted label `ingress`; \
             add it to the labels with `starling trust grant {name} --label ingress`"
        );
        let mut problem = Problem::new(HealthLevel::Error, text);
        problem.node = Some(node.id.clone());
        Some(problem)
    });
    let warnings = status.warnings.into_iter();
    let warnings = warnings.map(|text| Problem::new(HealthLevel::Warning, text));
    ungranted.chain(warnings).collect()
}

impl Cluster {
    /// Changes the membership. A new recovery key gets backups, and a promotion with the key restores them.
    pub(crate) async fn change_with_secrets(
        &self,
        change: TrustChange,
        recovery_key: Option<String>,
    ) -> Result<TrustChanged, ApiError> {
        let (seed, secrets) = (
            recovery_key.as_deref().and_then(recovery_seed),
            &self.local.secrets,
        );
        let is_promotion = matches!(
            change,
            TrustChange::Grant {
                role: Some(MemberRole::Admin),
                ..
            }
        );
        let mut changed = self.members().change(change, recovery_key).await?;
        if changed.recovery_key.is_some() {
            if let Some(seed) = &seed
                && let Err(error) = secrets.note_replaced_key(seed).await
            {
                let cause = error.message;
                changed.warnings.push(format!(
                    "the new key opens the backups of secrets only after an admin node has renewed them: {cause}"
                ));
            }
            secrets.back_up().await;
        }
        let promoted = changed.member.as_ref().filter(|_| is_promotion);
        if let Some((seed, node)) = seed.zip(promoted.and_then(|it| it.node.id.parse().ok())) {
            match secrets.restore(&seed, node).await {
                Ok(restored) => {
                    changed.restored = Some(restored.secrets);
                    changed.warnings.extend(restored.warnings);
                }
                Err(error) => changed.warnings.push(format!(
                    "the secrets are not restored: {}; repeat the command on the promoted node",
                    error.message
                )),
            }
        }
        Ok(changed)
    }

    /// Describes the values that the operator must change after expelling a node. An expulsion deletes the node's
    /// record, which shows whether it is an ingress, so call this first.
    pub(crate) async fn held_by(&self, node: NodeId) -> Vec<String> {
        let held = self.local.secrets.exposed_to(node).await;
        let mut held = held.unwrap_or_else(|error| vec![format!("possibly any secret ({error})")]);
        let is_ingress = self.local.read(move |engine| {
            let fixed = engine.gossip().member(&node)?.fixed?;
            Some(fixed.labels.contains_key(starling_ingress::LABEL))
        });
        let certainty = match is_ingress.await {
            Ok(Some(false)) => return held,
            Ok(Some(true)) => "",
            _ => "if it was an ingress: ",
        };
        // Ingress nodes share all ordered certificates.
        let request = call::Certificates;
        let others = self.ask_all(&request).await;
        let others = others
            .unwrap_or_default()
            .0
            .into_iter()
            .flat_map(|(_, it)| it);
        let all = others.chain(self.local.ingress.ordered_certificates());
        let hosts: BTreeSet<String> = all.map(|(host, _)| host).collect();
        held.extend(
            hosts
                .iter()
                .map(|host| format!("{certainty}TLS key of {host}")),
        );
        held.push(format!(
            "{certainty}its ACME account key and the keys in its certificate directory, if any"
        ));
        held
    }
}
