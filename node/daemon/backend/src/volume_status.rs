//! The state of all volumes. Each node reports what only it knows: the home its errors, a holder its older copies, and a
//! former home its leftovers.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use starling_api::{ApiError, NodeRef, VolumeCopyView, VolumeLeftover, VolumeList, VolumeStatus};
use starling_engine::Engine;
use starling_peer::VolumeRequest;
use starling_sorted::Order as _;
use starling_views::{views, volumes};
use starling_wire::NodeId;
use starling_wire::local_data::plain_name;

use super::node_service::NodeService;
use crate::Cluster;

starling_peer::calls! { VolumeRequest: pub(crate) Status -> NodeVolumes; }

/// One node's part of the state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeVolumes {
    /// The volumes whose home is this node, without their copies and leftovers.
    homes: Vec<VolumeStatus>,
    /// The number of copies that the node's owned jobs request. Available even while a home is unreachable.
    wanted: Vec<(String, u32)>,
    older: Vec<(String, VolumeCopyView)>,
    pub(crate) leftovers: Vec<VolumeLeftover>,
}

/// The volume whose leftover has this name (`VOLUME.before-N` or `VOLUME.before-N.M`), and the two numbers.
pub(crate) fn parse_leftover(name: &str) -> Option<(&str, (u32, u32))> {
    let (volume, numbers) = name.rsplit_once(".before-")?;
    let (term, number) = numbers.split_once('.').unwrap_or((numbers, "1"));
    Some((volume, (term.parse().ok()?, number.parse().ok()?)))
}

fn node_volumes(engine: &Engine, on_disk: &BTreeSet<String>) -> NodeVolumes {
    let homes = engine.volume_status().into_iter().map(|home| VolumeStatus {
        name: home.volume,
        group: home.group,
        wanted_copies: home.wanted_copies,
        every_ms: home
            .every
            .and_then(|every| every.as_millis().try_into().ok()),
        fails_over: home.fails_over,
        movable: home.is_movable,
        up_to_date: home.is_copied,
        overdue: home.is_overdue,
        last_error: home.error,
        unavailable: home.unavailable,
        node: Default::default(),
        node_state: None,
        copies: Vec::new(),
        older_copies: Vec::new(),
        leftovers: Vec::new(),
    });
    let jobs = engine.jobs().filter(|job| !job.state.is_over());
    let policies = jobs.flat_map(|job| &job.spec.volume_copies);
    let older = engine.older_volume_copies();
    // A leftover that a task has used under its own name is a volume, and names of unknown volumes are not ours.
    let is_in_use = |name: &str| {
        engine
            .volumes()
            .any(|h| h.volume == name && h.node.is_some())
    };
    let aside = on_disk.iter().filter_map(|name| {
        let (volume, _) = parse_leftover(name)?;
        let home = engine
            .volumes()
            .find(|home| plain_name(&home.volume) == volume)?;
        (!is_in_use(name)).then_some((home.volume.as_str(), name.as_str()))
    });
    let stale = engine
        .stale_volumes()
        .filter(|name| on_disk.contains(*name));
    let leftovers = aside
        .chain(stale.map(|name| (name, name)))
        .map(|(volume, name)| VolumeLeftover {
            volume: volume.to_owned(),
            name: name.to_owned(),
            node: views::node_ref(engine, &engine.gossip().me()),
            diverged: false,
        });
    NodeVolumes {
        homes: homes.collect(),
        wanted: policies.map(|(name, p)| (name.clone(), p.count)).collect(),
        older: older
            .map(|copy| (copy.volume.clone(), volumes::copy(engine, copy)))
            .collect(),
        leftovers: leftovers.collect(),
    }
}

/// The other live nodes whose records have arrived.
fn peers(engine: &Engine) -> Vec<(NodeId, NodeRef)> {
    let members = engine.gossip().members();
    let members = members.filter(|member| {
        member.node != engine.gossip().me() && member.state.is_live() && member.fixed.is_some()
    });
    members
        .map(|member| (member.node, views::node_ref(engine, &member.node)))
        .collect()
}

impl NodeService {
    pub(crate) async fn local_volumes(&self) -> Result<NodeVolumes, ApiError> {
        let mut on_disk = BTreeSet::new();
        if self
            .read(|engine| engine.volumes().next().is_some())
            .await?
        {
            on_disk = self.volumes.names().await.map_err(ApiError::internal)?;
        }
        let mut volumes = self
            .read(move |engine| node_volumes(engine, &on_disk))
            .await?;
        for leftover in &mut volumes.leftovers {
            leftover.diverged = self
                .volumes
                .has_diverged(&leftover.name)
                .await
                .map_err(ApiError::internal)?;
        }
        Ok(volumes)
    }
}

impl Cluster {
    pub(crate) async fn list_volumes(&self) -> Result<VolumeList, ApiError> {
        let request = &Status;
        let peers = self.local.read(peers).await?.into_iter();
        let asked = peers.map(|(node, name)| async move {
            (starling_peer::ask(&self.net, node, request).await, name)
        });
        let (own, others) = tokio::join!(self.local.local_volumes(), join_all(asked));
        let mut list = VolumeList::default();
        let mut parts = vec![(own?, self.me.clone())];
        for (answer, node) in others {
            match answer {
                Ok(part) => parts.push((part, node)),
                Err(_) => list.silent.push(node),
            }
        }
        let table = self.local.read(|engine| {
            let homes = volumes::all(engine).into_iter();
            homes
                .map(|home| (volumes::copies(engine, &home.name), home))
                .collect::<Vec<_>>()
        });
        list.leftovers = parts
            .iter()
            .flat_map(|(part, _)| part.leftovers.clone())
            .collect();
        for (copies, home) in table.await? {
            let mut status = combine(&parts, &home.name, &home.node);
            let leftovers = list.leftovers.extract_if(.., |one| one.volume == home.name);
            (status.leftovers, status.copies) = (leftovers.collect(), copies);
            (status.name, status.node, status.node_state) = (home.name, home.node, home.node_state);
            list.items.push(status);
        }
        Ok(list)
    }
}

/// Combines the reports of all nodes about one volume.
fn combine(parts: &[(NodeVolumes, NodeRef)], name: &str, home: &NodeRef) -> VolumeStatus {
    let at_home = parts.iter().filter(|(_, node)| node.id == home.id);
    let mut homes = at_home.flat_map(|(part, _)| &part.homes);
    let mut status = homes
        .find(|status| status.name == name)
        .cloned()
        .unwrap_or_else(|| {
            let wanted = parts.iter().flat_map(|(part, _)| &part.wanted);
            let wanted = wanted
                .filter(|(volume, _)| volume == name)
                .map(|(_, count)| *count);
            VolumeStatus {
                wanted_copies: wanted.max().unwrap_or(0),
                ..VolumeStatus::default()
            }
        });
    let older = parts.iter().flat_map(|(part, _)| &part.older);
    let older = older.filter(|(volume, _)| volume == name);
    status.older_copies = older.map(|(_, copy)| copy.clone()).collect();
    status
        .older_copies
        .order_by_key(|copy| std::cmp::Reverse(copy.taken_at_ms));
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbered_names_are_leftovers() {
        assert_eq!(parse_leftover("db.before-3"), Some(("db", (3, 1))));
        assert_eq!(parse_leftover("a.b.before-10.2"), Some(("a.b", (10, 2))));
        for name in ["db", "db.before-", "db.before-upgrade", "db.before-2.old"] {
            assert_eq!(parse_leftover(name), None, "{name}");
        }
    }
}
