//! Collects the state that a backup records, except the data of volumes, images and files.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use starling_api::ApiError;
use starling_api::text::qualified;
use starling_backup::inventory::{self, Inventories, NodeInventory};
use starling_backup::manifest::{Encoded, Manifest, Node};
use starling_engine::Engine;
use starling_peer::secrets::Recipient;
use starling_secrets::{SavedSecret, Sealed};
use starling_sorted::SortedSet;
use starling_spec::labels::INGRESS_GRANT;
use starling_wire::{JobSpec, NodeId};

use super::calls;
use crate::fleet::ingress_settings;
use crate::{Cluster, NodeService};

/// Number of nodes that are queried at a time.
const CONCURRENT_CALLS: usize = 8;
/// Maximum size of a node's configuration in bytes.
const MAX_CONFIGURATION: usize = 64 << 10;
/// Number of times that the nodes are asked while their tables differ.
const COMPARISONS: usize = 8;
/// Time for the tables of the nodes to agree again.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The secrets of a job that a backup lacks.
fn absent_secrets(spec: &JobSpec, saved: &[SavedSecret]) -> Vec<String> {
    let absent = spec.secrets.iter().filter(|secret| {
        !saved.iter().any(|it| {
            it.id.project == spec.project
                && it.id.name == secret.name
                && Some(it.id.version) == secret.version
        })
    });
    absent
        .filter_map(|secret| qualified(&spec.project, &secret.name))
        .collect()
}

impl NodeService {
    pub(super) async fn backup_inventory(&self) -> Result<NodeInventory, ApiError> {
        let mut inventory = self.read(NodeInventory::of).await?;
        inventory.configuration = self.backups.0.configuration.clone();
        inventory.certificates = self.ingress.certificates_for_backup();
        inventory.volumes = self.volumes.names().await.map_err(ApiError::internal)?;
        Ok(inventory)
    }
}

impl Cluster {
    pub(super) async fn inventories(&self) -> Result<Inventories, ApiError> {
        let asked = stream::iter(self.local.read(inventory::peers).await?).map(|node| async move {
            let inventory = starling_peer::ask(&self.net, node, &calls::Inventory).await;
            Some((node, inventory.ok()?))
        });
        let answers: Vec<_> = asked.buffer_unordered(CONCURRENT_CALLS).collect().await;
        let mut nodes = Inventories::from_iter(answers.into_iter().flatten());
        nodes.insert(self.net.node(), self.local.backup_inventory().await?);
        Ok(nodes)
    }

    /// Adds the jobs to a manifest, once the admins agree on them or the time for that is up.
    async fn with_jobs(
        &self,
        manifest: Manifest,
        previous: &Manifest,
    ) -> Result<(Manifest, Inventories), ApiError> {
        let mut remaining = COMPARISONS;
        loop {
            remaining -= 1;
            let nodes = self.inventories().await?;
            let (mut manifest, previous) = (manifest.clone(), previous.jobs.clone());
            let add = move |engine: &Engine| {
                if remaining > 0 && !inventory::differing_projects(engine, &nodes).is_empty() {
                    return None;
                }
                inventory::add_jobs(engine, &nodes, &previous, &mut manifest);
                Some((manifest, nodes))
            };
            match self.local.read(add).await? {
                Some(done) => return Ok(done),
                None => tokio::time::sleep(SETTLE_TIME).await,
            }
        }
    }

    /// Fills a manifest. The parts of the `previous` one stay if their nodes are unreachable. Also returns whether all
    /// nodes have responded.
    pub(super) async fn take_inventory(
        &self,
        manifest: Manifest,
        previous: &Manifest,
        to: Recipient,
    ) -> Result<(Manifest, bool), ApiError> {
        let (mut manifest, nodes) = self.with_jobs(manifest, previous).await?;
        let members = self.local.read(inventory::members).await?;
        let has_all = members.iter().all(|(node, ..)| nodes.contains_key(node));
        add_nodes(&mut manifest, previous, members, &nodes);
        let roster = Arc::clone(&self.local.handle.roster().borrow());
        manifest.users = starling_trust::users::listed(&roster, self.local.handle.trust().date());
        let ingress = roster.ingress().map(|(_, stored)| ingress_settings(stored));
        manifest.ingress = ingress.map(|settings| settings.command());
        manifest.projects = self.list_projects().await?.items;
        manifest.projects.retain(super::restore::has_settings);
        let is_same_key = previous.recipient.as_ref().is_some_and(|it| it.0 == to);
        if is_same_key && !has_all {
            manifest.certificates.clone_from(&previous.certificates);
        }
        for (host, pem) in nodes
            .iter()
            .filter(|(node, _)| roster.granted(node, INGRESS_GRANT))
            .flat_map(|(_, inventory)| &inventory.certificates)
        {
            let sealed = Sealed::new(to, host.as_bytes(), pem.as_bytes())?;
            manifest.certificates.insert(host.clone(), Encoded(sealed));
        }
        let earlier = if is_same_key {
            &previous.secrets.0[..]
        } else {
            &[]
        };
        let secrets = self.local.secrets.for_backup(to, earlier).await?;
        let mut missing = SortedSet::from_iter(secrets.missing.iter().map(ToString::to_string));
        for job in &manifest.jobs {
            let absent = absent_secrets(&job.spec.0, &secrets.saved);
            if job.is_stopped {
                // A user may remove the secret of a stopped job.
                let describe = |name| format!("the removed secret {name} of {}", job.name);
                manifest.not_covered.extend(absent.iter().map(describe));
            } else {
                missing.extend(absent);
            }
        }
        manifest.missing.extend(
            missing
                .iter()
                .map(|it| format!("secret {it}: no reachable admin node has it")),
        );
        (manifest.recipient, manifest.secrets) = (Some(Encoded(to)), Encoded(secrets.saved));
        Ok((manifest, has_all))
    }
}

fn add_nodes(
    manifest: &mut Manifest,
    previous: &Manifest,
    members: Vec<(NodeId, String, String)>,
    nodes: &Inventories,
) {
    for (node, name, grant) in members {
        let before = previous.nodes.get(&name).map(|it| &it.configuration);
        let configuration = nodes
            .get(&node)
            .map(|inventory| &inventory.configuration)
            .filter(|text| text.len() <= MAX_CONFIGURATION)
            .or(before);
        let node = Node {
            configuration: configuration.cloned().unwrap_or_default(),
            grant,
        };
        manifest.nodes.insert(name, node);
    }
}
