//! Selects the volumes of a run, and stores those of each group from one instant.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use starling_api::{ApiError, NodeState, VolumeKind, codes};
use starling_backup::manifest::{Archive, Volume};
use starling_backup::retention::Part;
use starling_peer::backup::Piece;
use starling_sorted::{Order as _, SortedSet};
use starling_wire::local_data::is_host_path;
use starling_wire::{JobSpec, NodeId};

use super::{Run, Saved};
use crate::backups::inventory::Inventories;
use crate::job_logs::parse;

/// Maximum number of captures of a volume whose files change while they are read.
const ATTEMPTS: usize = 3;

/// A volume on one node.
struct Source {
    name: String,
    node: NodeId,
    node_name: String,
    has_home: bool,
    /// The reason why it cannot be read.
    problem: Option<String>,
}

impl Source {
    fn is(&self, volume: &Volume) -> bool {
        volume.name == self.name
            && volume.has_home == self.has_home
            && (self.has_home || volume.node == self.node_name)
    }
}

fn has_home(sources: &[Source], name: &str) -> bool {
    sources.iter().any(|it| it.has_home && it.name == name)
}

/// Merges the sets that have a common name.
fn connected(sets: impl Iterator<Item = BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    sets.fold(Vec::new(), |mut groups: Vec<BTreeSet<String>>, mut set| {
        let overlapping = Vec::from_iter(groups.extract_if(.., |it| !it.is_disjoint(&set)));
        set.extend(overlapping.into_iter().flatten());
        groups.push(set);
        groups
    })
}

impl Run<'_> {
    /// The volumes to save, and the sets of names that are captured together.
    async fn sources(
        &mut self,
        nodes: &Inventories,
    ) -> Result<(Vec<Source>, Vec<BTreeSet<String>>), ApiError> {
        let mut homes = self.cluster.list_volumes().await?.items;
        homes.retain(|home| !is_host_path(&home.name));
        let mut sources = Vec::new();
        for home in &homes {
            let is_live = matches!(home.node_state, Some(NodeState::Alive | NodeState::Suspect));
            let problem = if is_live {
                home.unavailable.clone()
            } else {
                Some(format!("{} is unreachable", home.node.label()))
            };
            sources.push(Source {
                name: home.name.clone(),
                node: parse(&home.node)?,
                node_name: home.node.label().to_owned(),
                has_home: true,
                problem,
            });
        }
        let specs = || self.manifest.jobs.iter().map(|it| &it.spec.0);
        let local = SortedSet::from_iter(
            specs()
                .filter(|it| it.binding_volumes().next().is_none())
                .flat_map(|it| it.kept_volumes()),
        );
        let mut responding = SortedSet::new();
        for (node, inventory) in nodes {
            let node_name = self.cluster.node_label(*node).await;
            for name in &inventory.homes {
                if !has_home(&sources, name) {
                    sources.push(Source {
                        name: name.clone(),
                        node: *node,
                        node_name: node_name.clone(),
                        has_home: true,
                        problem: None,
                    });
                }
            }
            for name in inventory
                .volumes
                .iter()
                .filter(|it| local.contains(it.as_str()))
            {
                if !sources
                    .iter()
                    .any(|it| it.name == *name && it.node == *node)
                {
                    sources.push(Source {
                        name: name.clone(),
                        node: *node,
                        node_name: node_name.clone(),
                        has_home: false,
                        problem: None,
                    });
                }
            }
            responding.insert(node_name);
        }
        // A node that does not respond may have the volumes of any job that can run there.
        for node in self
            .cluster
            .local
            .read(starling_views::views::nodes)
            .await?
            .iter()
            .filter(|it| !responding.contains(&it.name))
        {
            let problem = Some(format!(
                "{} is unreachable or runs a version without backups",
                node.name
            ));
            let is_unlisted_home =
                !self.cluster.is_admin(&parse(&node.reference())?) && node.state != NodeState::Left;
            for old in self
                .previous
                .volumes
                .iter()
                .filter(|it| is_unlisted_home && it.has_home && it.node == node.name)
            {
                if !has_home(&sources, &old.name) {
                    sources.push(Source {
                        name: old.name.clone(),
                        node: parse(&node.reference())?,
                        node_name: node.name.clone(),
                        has_home: true,
                        problem: problem.clone(),
                    });
                }
            }
            let fitting = specs().filter(|it| {
                it.binding_volumes().next().is_none()
                    && it.constraints.iter().all(|it| it.met_by(&node.labels))
            });
            let names = fitting.flat_map(|it| it.kept_volumes()).filter(|name| {
                !homes
                    .iter()
                    .any(|it| it.name == *name && it.node.id == node.id)
            });
            for name in SortedSet::from_iter(names) {
                let problem = problem.clone();
                sources.push(Source {
                    name: name.to_owned(),
                    node: parse(&node.reference())?,
                    node_name: node.name.clone(),
                    has_home: false,
                    problem,
                });
            }
        }
        // The last copy of a removed node's volume stays for as long as a job uses it.
        for old in self
            .previous
            .volumes
            .iter()
            .filter(|it| !it.has_home && local.contains(&*it.name))
        {
            let is_named = specs().any(|it| {
                it.constraints
                    .iter()
                    .any(|it| it.key == "name" && it.values == [old.node.clone()])
            });
            if is_named && !sources.iter().any(|it| it.is(old)) {
                let problem = Some(format!("{} does not have it", old.node));
                sources.push(Source {
                    name: old.name.clone(),
                    node: self.cluster.net.node(),
                    node_name: old.node.clone(),
                    has_home: false,
                    problem,
                });
            }
        }
        let excluded = specs().flat_map(|it| it.volumes_listed(it.volumes_without_backup()));
        let excluded = SortedSet::from_iter(excluded);
        sources.retain(|source| !excluded.contains(&source.name));
        let (used, needed): (SortedSet<_>, SortedSet<_>) = (
            specs().flat_map(|it| it.named_volumes()).collect(),
            specs().flat_map(|it| it.kept_volumes()).collect(),
        );
        sources.retain(|it| needed.contains(&*it.name) || !used.contains(&*it.name));
        let kept_by = |spec: &JobSpec| {
            let names = sources.iter().map(|it| it.name.clone());
            names.filter(|name| spec.keeps_volume(name)).collect()
        };
        let together = specs()
            .map(kept_by)
            .chain(homes.iter().map(|it| it.group.iter().cloned().collect()));
        let groups = connected(together.chain(sources.iter().map(|it| [it.name.clone()].into())));
        Ok((sources, groups))
    }

    pub(super) async fn save_volumes(&mut self, nodes: &Inventories) -> Result<(), ApiError> {
        let (mut sources, groups) = self.sources(nodes).await?;
        sources.order_by_key(|it| it.node);
        for group in groups {
            let members = Vec::from_iter(sources.iter().filter(|it| group.contains(&it.name)));
            for on_node in members.chunk_by(|a, b| a.node == b.node) {
                let mut captured = Err(ApiError::new(codes::BUSY, "it has not been read yet"));
                // The volumes of a group must be from one instant.
                if let Some(problem) = on_node.iter().find_map(|it| it.problem.clone()) {
                    captured = Err(ApiError::new(codes::UNAVAILABLE, problem));
                }
                for attempt in 0..ATTEMPTS {
                    if captured.as_ref().is_err_and(|it| it.code == codes::BUSY) {
                        captured = self.capture(on_node, attempt > 0).await?;
                    }
                }
                on_node
                    .iter()
                    .for_each(|source| self.record(source, &captured));
            }
        }
        Ok(())
    }

    fn record(&mut self, source: &Source, captured: &Result<Vec<Volume>, ApiError>) {
        let new = Vec::from_iter(
            captured
                .iter()
                .flatten()
                .filter(|it| source.is(it))
                .cloned(),
        );
        let old = Vec::from_iter(
            self.previous
                .volumes
                .iter()
                .filter(|it| source.is(it))
                .cloned(),
        );
        let cause = match captured {
            Err(error) if error.message.contains(&source.node_name) => error.to_string(),
            Err(error) => format!("on {}, {error}", source.node_name),
            Ok(_) if new.is_empty() && !old.is_empty() => {
                format!("{} has none of its data", source.node_name)
            }
            Ok(_) => return self.manifest.volumes.extend(new),
        };
        let kept = old.first().map(|it| {
            format!(
                ", so its data is {} old",
                starling_api::text::span(self.manifest.at_ms.saturating_sub(it.at_ms))
            )
        });
        self.manifest.missing.push(format!(
            "volume {}: {cause}{}",
            source.name,
            kept.unwrap_or_default()
        ));
        self.manifest.volumes.extend(old);
    }

    /// Stores volumes of one node.
    async fn capture(&self, sources: &[&Source], copies_all: bool) -> Saved<Vec<Volume>> {
        let names = Vec::from_iter(sources.iter().map(|it| it.name.clone()));
        self.progress
            .step(format!("reading {}", names.join(", ")), 0);
        let mut pieces = match self
            .cluster
            .capture_on(sources[0].node, names, copies_all)
            .await
        {
            Ok(pieces) => pieces,
            Err(error) => return Ok(Err(error)),
        };
        let (mut saved, mut open) = (Vec::<Volume>::new(), None);
        loop {
            open = match (pieces.next().await, open) {
                (Some(Err(error)), _) => return Ok(Err(error)),
                (Some(Ok(Piece::Alive)), open) => open,
                (Some(Ok(Piece::Done)), None) => return Ok(Ok(saved)),
                (Some(Ok(Piece::Begin(name, kind))), None) => {
                    let is_new = !saved.iter().any(|it| it.name == name && it.kind == kind);
                    let Some(source) = sources.iter().find(|it| it.name == name && is_new) else {
                        break;
                    };
                    let volume = Volume {
                        name,
                        node: source.node_name.clone(),
                        has_home: source.has_home,
                        kind,
                        at_ms: self.cluster.local.date_ms(),
                        archive: Archive::default(),
                    };
                    let is_second = kind == VolumeKind::Container
                        && saved.iter().any(|it| it.name == volume.name);
                    let file = format!(
                        "{}{}.tar",
                        volume.label().replace('/', "-"),
                        if is_second { ".container" } else { "" }
                    );
                    let size = self
                        .previous
                        .volumes
                        .iter()
                        .find(|it| it.archive.file == file)
                        .map_or(0, |it| it.archive.size);
                    self.progress
                        .step(format!("volume {}", volume.label()), size);
                    Some((
                        volume,
                        self.repository
                            .upload(&self.manifest.id, Part::Archive, &file)?,
                    ))
                }
                (Some(Ok(Piece::Data(bytes))), Some((volume, upload))) => {
                    self.progress.add(bytes.len());
                    Some((volume, upload.write(&bytes).await?))
                }
                (Some(Ok(Piece::End)), Some((volume, upload))) => {
                    saved.push(Volume {
                        archive: upload.finish().await?,
                        ..volume
                    });
                    None
                }
                _ => break,
            };
        }
        Ok(Err(ApiError::new(
            codes::UNAVAILABLE,
            "its node interrupted the transfer",
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_that_jobs_connect_form_one_group() {
        let set = |text: &str| BTreeSet::from_iter(text.split(' ').map(str::to_owned));
        assert_eq!(
            connected(["a b", "e", "c d", "b c"].map(set).into_iter()),
            ["e", "a b c d"].map(set)
        );
    }
}
