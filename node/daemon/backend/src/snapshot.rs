//! Snapshots of the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use starling_api::ApiError;
use starling_api::whatif::Snapshot;
use starling_local::handle::Unavailable;
use starling_peer::{RESPONSE_TIMEOUT, call};
use starling_sorted::{SortedMap, SortedSet};
use starling_views::snapshot::{SnapshotPart, assemble, requirements};

use super::{Cluster, NodeService};

/// Maximum number of paths in one request.
const MAX_PATHS: usize = 128;

/// The paths that this node lacks. A network file system may not respond.
pub(crate) async fn missing_paths(mut paths: Vec<String>) -> Result<Vec<String>, ApiError> {
    let lookup = starling_spawn::spawn_blocking(|| {
        paths.retain(|it| Path::new(it).try_exists().is_ok_and(|exists| !exists));
        paths
    });
    let missing = tokio::time::timeout(RESPONSE_TIMEOUT, lookup).await;
    Ok(missing.ok().and_then(Result::ok).ok_or(Unavailable)?)
}

impl NodeService {
    pub(crate) async fn snapshot_part(&self) -> Result<SnapshotPart, ApiError> {
        let peers = self.net.peers().await.map_err(|_| Unavailable)?;
        self.read(move |it| SnapshotPart::of(it, &peers)).await
    }
}

impl Cluster {
    pub(crate) async fn take_snapshot(&self) -> Result<Snapshot, ApiError> {
        let (others, silent) = self.ask_all(&call::Snapshot).await?;
        let mut parts = vec![self.local.snapshot_part().await?];
        parts.extend(others.into_iter().map(|(_, part)| part));
        let now = self.local.clock.now();
        let snapshot = self.local.read(move |it| assemble(it, now, parts, &silent));
        let mut snapshot = snapshot.await?;
        if snapshot
            .jobs
            .iter()
            .flat_map(|it| &it.needs)
            .any(|it| it.host_paths || it.secrets)
        {
            self.locate_needs(&mut snapshot).await?;
        }
        Ok(snapshot)
    }

    /// The missing paths of each node that has responded by its ID, and whether those are all live nodes.
    pub(crate) async fn missing_on_nodes(
        &self,
        paths: &[String],
    ) -> Result<(SortedMap<String, BTreeSet<String>>, bool), ApiError> {
        let (mut missing, mut is_complete) = (SortedMap::<_, BTreeSet<_>>::new(), true);
        for chunk in paths.chunks(MAX_PATHS) {
            let (mut answers, silent) = self.ask_all(&call::MissingPaths(chunk.to_vec())).await?;
            is_complete &= silent.is_empty();
            answers.push((self.net.node(), missing_paths(chunk.to_vec()).await?));
            for (node, paths) in answers {
                missing.entry(node.to_string()).or_default().extend(paths);
            }
        }
        Ok((missing, is_complete))
    }

    /// Adds the nodes that have each job's paths and secrets. They stay unknown if a node does not respond or refuses.
    async fn locate_needs(&self, snapshot: &mut Snapshot) -> Result<(), ApiError> {
        let mut all = self.local.read(requirements).await?;
        let (others, _) = self.ask_all(&call::Requirements).await?;
        all.extend(others.into_iter().flat_map(|it| it.1));
        let paths = Vec::from_iter(
            all.iter()
                .flat_map(|it| it.paths.clone())
                .collect::<SortedSet<_>>(),
        );
        let (missing, secrets, standbys) = tokio::join!(
            self.missing_on_nodes(&paths),
            self.local.secrets.list(),
            self.local.secrets.standbys()
        );
        let missing = missing.ok();
        let missing = missing.and_then(|(missing, is_complete)| is_complete.then_some(missing));
        let mut copies: SortedMap<_, Vec<String>> = SortedMap::new();
        for (node, stored) in standbys? {
            for (job, id) in stored {
                let key = (
                    job.to_string(),
                    [id.project, id.name, id.version.to_string()],
                );
                copies.entry(key).or_default().push(node.to_string());
            }
        }
        let secrets = secrets.ok().filter(|it| it.silent.is_empty());
        let names: SortedMap<_, _> = snapshot.nodes.iter().map(|it| (&it.id, &it.name)).collect();
        let name = |id: &String| names.get(id).copied().cloned();
        for job in &mut snapshot.jobs {
            let Some((needs, own)) = job
                .needs
                .as_mut()
                .zip(all.iter().find(|it| it.job == job.id))
            else {
                continue;
            };
            if let Some(missing) = missing.as_ref().filter(|_| needs.host_paths) {
                let complete = missing
                    .iter()
                    .filter(|(_, missing)| !own.paths.iter().any(|it| missing.contains(it)));
                let nodes: Vec<_> = complete.filter_map(|(id, _)| name(id)).collect();
                // A container runtime may see other files than its daemon.
                needs.nodes_with_paths = job
                    .tasks
                    .iter()
                    .all(|it| nodes.contains(&it.node))
                    .then_some(nodes);
            }
            needs.ungranted_nodes = own.ungranted.iter().filter_map(name).collect();
            if let Some(secrets) = secrets.as_ref().filter(|_| needs.secrets) {
                let holders = |id: &[String; 3]| {
                    let same = secrets
                        .items
                        .iter()
                        .filter(|it| [&it.project, &it.name, &it.version] == id.each_ref());
                    let admins = same.flat_map(|it| &it.holders).map(|it| &it.id);
                    let standbys = copies.get(&(own.job.clone(), id.clone()));
                    admins
                        .chain(standbys.into_iter().flatten())
                        .filter_map(name)
                        .collect()
                };
                needs.secret_holders = Some(own.secrets.iter().map(holders).collect());
            }
        }
        Ok(())
    }
}
