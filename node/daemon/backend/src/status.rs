//! The status of the cluster.

use std::time::Duration;

use async_trait::async_trait;
use starling_api::{AddressView, Answer, ApiError, ClusterStatus, HealthLevel, NodeRef, Problem};
use starling_engine::Engine;
use starling_http::Backend as _;
use starling_http::backend::status::Status;
use starling_peer::call;
use starling_sorted::Order as _;
use starling_trust::members::own_warnings;
use starling_views::findings::{NodeFindings, problems};
use starling_views::views::node_ref;

use crate::{Cluster, NodeService};

/// An external proxy counts as an ingress for this time after it has read the published names.
const PROXY_TTL: Duration = Duration::from_secs(120);

impl NodeService {
    pub(crate) async fn findings(&self, declared: bool) -> Result<NodeFindings, ApiError> {
        let mut found = self
            .read(move |engine| NodeFindings::of(engine, declared))
            .await?;
        let trust = self.read(own_warnings).await?.into_iter();
        found
            .problems
            .extend(trust.map(|text| (HealthLevel::Warning, None, text)));
        let rivals = self.rival_containers().await?.into_iter();
        found
            .problems
            .extend(rivals.map(|(job, text)| (HealthLevel::Error, Some(job), text)));
        let closed = self.services.closed_ports().await.into_iter();
        found
            .problems
            .extend(closed.map(|(job, text)| (HealthLevel::Error, Some(job), text)));
        found.problems.extend(
            self.services
                .proxy()
                .problem()
                .map(|(level, text)| (level, None, text)),
        );
        let full = self.services.ingress_problem().await;
        found
            .problems
            .extend(full.map(|text| (HealthLevel::Warning, None, text)));
        let now = self.clock.dates().millis(self.clock.now()) / 1_000;
        found.certificates = self.ingress.dns_certificates(now);
        let certificates = self.ingress.certificate_problems(now);
        found.problems.extend(
            certificates
                .into_iter()
                .map(|(level, text)| (level, None, text)),
        );
        if !self.secrets.may_serve_tls() {
            found.host_without_key = self.ingress.uncertified_host();
        }
        let is_expelled = self.handle.roster().borrow().is_expelled(&self.net.node());
        let shipping = self
            .shipper
            .as_ref()
            .and_then(starling_local::shipping::Shipper::problem);
        found
            .problems
            .extend(shipping.map(|text| (HealthLevel::Warning, None, text)));
        let fleet = self.fleet_problems().await?;
        found.problems.extend(
            fleet
                .into_iter()
                .map(|text| (HealthLevel::Warning, None, text)),
        );
        let notes = self.handle.notes();
        found.follows = notes.follows.values().cloned().collect();
        found.upgrade.clone_from(&notes.upgrade);
        found
            .problems
            .extend(notes.clones().map(|text| (HealthLevel::Error, None, text)));
        // An expelled node that has the entry reports that already.
        let refusal = notes.refusal.clone().filter(|_| !is_expelled);
        found
            .problems
            .extend(refusal.map(|text| (HealthLevel::Error, None, text)));
        found.has_proxy = notes
            .proxy_polled_at
            .is_some_and(|at| at.elapsed() < PROXY_TTL);
        found
            .problems
            .extend(notes.certificates_error.iter().map(|it| {
                (
                    HealthLevel::Warning,
                    None,
                    format!("`certificates` is unusable: {it}"),
                )
            }));
        if let Some(error) = &notes.ingress_error {
            let text = format!("the cluster's ingress settings do not apply: {error}");
            found.problems.push((HealthLevel::Warning, None, text));
        }
        if let Some(error) = &notes.reload_error {
            // The further lines of a syntax error quote the file, which may hold credentials.
            let cause = error.lines().next().unwrap_or_default();
            found.problems.push((
                HealthLevel::Warning,
                None,
                format!("the last reload failed, so the previous configuration applies: {cause}"),
            ));
        }
        Ok(found)
    }
}

impl Cluster {
    /// The findings of each node, by name. Other nodes include their declarations only if `declared` is set.
    pub(crate) async fn all_findings(
        &self,
        declared: bool,
    ) -> Result<Answer<(NodeRef, NodeFindings)>, ApiError> {
        let request = call::Findings { declared };
        let (own, (others, silent)) =
            futures::try_join!(self.local.findings(true), self.ask_all(&request))?;
        let name = |engine: &Engine| {
            Vec::from_iter(
                others
                    .into_iter()
                    .map(|(node, part)| (node_ref(engine, &node), part)),
            )
        };
        let mut items = self.local.read(name).await?;
        items.push((self.me.clone(), own));
        items.order_by(|a, b| a.0.name.cmp(&b.0.name));
        Ok(Answer { items, silent })
    }
}

#[async_trait]
impl Status for Cluster {
    async fn status(&self) -> Result<ClusterStatus, ApiError> {
        // A worker has no declarations of its own.
        let declared = !self
            .local
            .handle
            .roster()
            .borrow()
            .is_admin(&self.net.node());
        let (nodes, jobs, volumes, trust, secrets, backups, Answer { items: parts, .. }) = futures::try_join!(
            self.nodes(),
            self.jobs(),
            self.volume_status(),
            self.trust(),
            self.local.secrets.status(),
            self.backup_health(),
            self.all_findings(declared)
        )?;
        let mut warnings = trust.problems();
        for (_, own) in parts.iter().filter(|it| it.0 == self.me) {
            warnings.retain(|text| own.problems.iter().all(|it| it.2 != *text));
        }
        let mut found = problems(&parts, &nodes.items, &jobs);
        let is_backed_up = |volume: &str| backups.record.as_ref().map(|it| it.covers(volume));
        for (_, part) in &parts {
            found.extend(part.unprotected_volumes(&is_backed_up));
        }
        found.extend(backups.problem);
        found.extend(backups.restores);
        warnings.extend(self.local.read(crate::fleet::upgrade_problem).await?);
        found.extend(crate::secrets::problems(
            secrets,
            &parts,
            (&nodes.items, &jobs.items),
        ));
        found.extend(
            warnings
                .into_iter()
                .map(|text| Problem::new(HealthLevel::Warning, text)),
        );
        let guard = parts.iter().flat_map(|(node, part)| {
            let notes = part.guard.iter();
            notes.map(|note| format!("on {}, {note}", node.label()))
        });
        let status = ClusterStatus::with_problems(&nodes.items, &jobs, &volumes.items, found);
        Ok(status.with_guard(guard))
    }

    async fn addresses(&self) -> Result<Answer<AddressView>, ApiError> {
        let Answer { items, silent } = self.all_findings(false).await?;
        Ok(Answer {
            items: starling_views::addresses::list(&items),
            silent,
        })
    }
}
