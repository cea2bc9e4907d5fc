//! Finds the volumes that a backup needs, and the node that has each.

use std::collections::BTreeSet;

use starling_api::{NodeState, NodeView};
use starling_engine::Engine;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_views::views::{self, node_ref};
use starling_wire::local_data::is_host_path;
use starling_wire::{JobSpec, NodeId};

use super::Batch;
use crate::inventory::Inventories;
use crate::manifest::{Manifest, Volume};

/// A volume on one node.
#[derive(Clone, Debug)]
pub struct Source {
    pub name: String,
    pub node: NodeId,
    pub node_name: String,
    /// False if each node has its own volume of this name.
    pub has_home: bool,
    /// Whether it is known to have been on disk. Otherwise its first task may not have started yet.
    pub(super) must_exist: bool,
    /// Whether the nodes disagree on its home.
    pub(super) is_moving: bool,
    /// The reason why it cannot be read.
    pub(super) problem: Option<String>,
}

impl Source {
    pub(super) fn is(&self, volume: &Volume) -> bool {
        volume.name == self.name
            && volume.has_home == self.has_home
            && (self.has_home || volume.node == self.node_name)
    }
}

/// The knowledge of the node that runs restic.
pub struct Table {
    me: NodeId,
    homes: SortedMap<String, NodeId>,
    labels: SortedMap<NodeId, String>,
    nodes: Vec<(NodeId, NodeView)>,
    admins: SortedSet<NodeId>,
    /// The volumes that any declaration excludes, also one that no longer runs.
    excluded: SortedSet<String>,
}

impl Table {
    pub fn of(engine: &Engine) -> Self {
        let nodes = views::nodes(engine).into_iter();
        let nodes = Vec::from_iter(nodes.filter_map(|view| Some((view.id.parse().ok()?, view))));
        let mut labels = SortedMap::new();
        let mut homes = SortedMap::new();
        for home in engine.volumes().filter(|it| !is_host_path(&it.volume)) {
            if let Some(node) = home.node {
                homes.insert(home.volume.clone(), node);
                labels.insert(node, home.host.clone());
            }
        }
        let members = engine.gossip().members().filter(|it| it.fixed.is_some());
        labels.extend(members.map(|it| (it.node, node_ref(engine, &it.node).label().to_owned())));
        let table = engine.declarations();
        let goals = table.services(None).filter_map(|it| table.goal(it));
        let admins = labels.keys().filter(|it| engine.roster().is_admin(it));
        Self {
            me: engine.gossip().me(),
            admins: admins.copied().collect(),
            excluded: goals.flat_map(|goal| excluded_by(&goal.spec)).collect(),
            homes,
            labels,
            nodes,
        }
    }

    fn source(&self, name: &str, node: NodeId, has_home: bool) -> Source {
        Source {
            name: name.to_owned(),
            node,
            node_name: self
                .labels
                .get(&node)
                .map_or_else(|| node.short(), Clone::clone),
            has_home,
            must_exist: false,
            is_moving: false,
            problem: None,
        }
    }

    fn unreachable(&self, name: &str, node: NodeId, has_home: bool) -> Source {
        let mut source = self.source(name, node, has_home);
        source.problem = Some(format!("{} is unreachable", source.node_name));
        source
    }
}

fn excluded_by(spec: &JobSpec) -> Vec<String> {
    spec.volumes_listed(spec.volumes_without_backup())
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

/// The volumes that a backup should have.
#[derive(Default)]
pub struct Needed {
    pub(super) batches: Vec<Batch>,
    /// The existing volumes with `backup=false`.
    pub(super) excluded: SortedSet<String>,
}

impl Needed {
    pub fn of(
        table: &Table,
        nodes: &Inventories,
        manifest: &Manifest,
        previous: &Manifest,
    ) -> Self {
        let mut search = Search {
            table,
            nodes,
            specs: manifest.jobs.iter().map(|job| &job.spec.0).collect(),
            previous: &previous.volumes,
            sources: Vec::new(),
        };
        search.add_homes();
        search.add_local_volumes();
        search.add_silent_nodes();
        search.add_removed_nodes();
        let excluded = search.exclude();
        Self {
            batches: search.batches(),
            excluded,
        }
    }

    pub(super) fn names(&self) -> SortedSet<String> {
        let sources = self.batches.iter().flatten();
        sources.map(|source| source.name.clone()).collect()
    }
}

struct Search<'a> {
    table: &'a Table,
    nodes: &'a Inventories,
    /// The jobs of the backup.
    specs: Vec<&'a JobSpec>,
    previous: &'a [Volume],
    sources: Vec<Source>,
}

impl<'a> Search<'a> {
    fn has_home(&self, name: &str) -> bool {
        self.sources.iter().any(|it| it.has_home && it.name == name)
    }

    fn has(&self, name: &str, node: NodeId) -> bool {
        self.sources
            .iter()
            .any(|it| it.name == name && it.node == node)
    }

    /// The volumes of which each node has its own, because their jobs follow no home.
    fn local_names(&self) -> SortedSet<&'a str> {
        let specs = self.specs.iter();
        let unbound = specs.filter(|spec| spec.binding_volumes().next().is_none());
        unbound.flat_map(|spec| spec.kept_volumes()).collect()
    }

    fn add_homes(&mut self) {
        let mut homes = self.table.homes.clone();
        for (node, inventory) in self.nodes {
            for name in &inventory.homes {
                homes.entry(name.clone()).or_insert(*node);
            }
        }
        for (name, node) in homes {
            let Some(inventory) = self.nodes.get(&node) else {
                self.sources.push(self.table.unreachable(&name, node, true));
                continue;
            };
            let mut source = self.table.source(&name, node, true);
            let state = inventory.states.get(&name);
            source.problem = state.and_then(|state| state.unavailable.clone());
            source.must_exist =
                inventory.volumes.contains(&name) || state.is_some_and(|state| state.has_existed);
            // A worker's word must not keep another node's volume out of the backups.
            let is_claimed = self.nodes.iter().any(|(other, theirs)| {
                *other != node && self.table.admins.contains(other) && theirs.homes.contains(&name)
            });
            source.is_moving = is_claimed || !inventory.homes.contains(&name);
            self.sources.push(source);
        }
    }

    fn add_local_volumes(&mut self) {
        for name in self.local_names() {
            for (node, inventory) in self.nodes {
                if inventory.volumes.contains(name) && !self.has(name, *node) {
                    let mut source = self.table.source(name, *node, false);
                    source.must_exist = true;
                    self.sources.push(source);
                }
            }
        }
    }

    /// A node that does not respond may have the volumes of any job that can run there.
    fn add_silent_nodes(&mut self) {
        let table = self.table;
        let silent = table.nodes.iter();
        for (node, view) in silent.filter(|(node, _)| !self.nodes.contains_key(node)) {
            // The table lacks the volumes of a worker that no job has used there.
            let may_be_home = !table.admins.contains(node) && view.state != NodeState::Left;
            for old in self.previous.iter().filter(|_| may_be_home) {
                if old.has_home && old.node == view.name && !self.has_home(&old.name) {
                    self.sources.push(table.unreachable(&old.name, *node, true));
                }
            }
            for spec in self.specs.clone() {
                if !spec.constraints.iter().all(|it| it.met_by(&view.labels)) {
                    continue;
                }
                let is_bound = spec.binding_volumes().next().is_some();
                for name in spec.kept_volumes() {
                    let is_known = match is_bound {
                        true => self.has_home(name) || view.state == NodeState::Left,
                        false => self.has(name, *node),
                    };
                    if !is_known {
                        self.sources.push(table.unreachable(name, *node, is_bound));
                    }
                }
            }
        }
    }

    /// The last copy of a removed node's volume stays for as long as a job uses it.
    fn add_removed_nodes(&mut self) {
        let local = self.local_names();
        for old in self.previous {
            let mut constraints = self.specs.iter().flat_map(|spec| &spec.constraints);
            if !old.has_home
                && local.contains(&*old.name)
                && constraints.any(|it| it.key == "name" && it.values == [old.node.clone()])
                && !self.sources.iter().any(|source| source.is(old))
            {
                self.sources.push(Source {
                    node_name: old.node.clone(),
                    problem: Some(format!("{} does not have it", old.node)),
                    ..self.table.source(&old.name, self.table.me, false)
                });
            }
        }
    }

    /// Removes the volumes that need no backup, and returns those of them with `backup=false`. The jobs of the backup
    /// decide for the volumes that they use. Any other volume keeps the choice of its last job.
    fn exclude(&mut self) -> SortedSet<String> {
        let specs = || self.specs.iter().copied();
        let by_jobs = SortedSet::from_iter(specs().flat_map(excluded_by));
        let is_excluded = |source: &Source| {
            let name = &source.name;
            let inventory = self.nodes.get(&source.node);
            let state = inventory.and_then(|inventory| inventory.states.get(name));
            let by_last_job =
                self.table.excluded.contains(name) || state.is_some_and(|it| it.is_without_backup);
            by_jobs.contains(name) || (by_last_job && !specs().any(|it| it.keeps_volume(name)))
        };
        let excluded = self.sources.iter().filter(|source| is_excluded(source));
        let excluded = SortedSet::from_iter(excluded.map(|source| source.name.clone()));
        let used = SortedSet::from_iter(specs().flat_map(|spec| spec.named_volumes()));
        let kept = SortedSet::from_iter(specs().flat_map(|spec| spec.kept_volumes()));
        self.sources.retain(|source| {
            let name = &*source.name;
            !excluded.contains(name) && (kept.contains(name) || !used.contains(name))
        });
        excluded
    }

    /// Groups the volumes of each node that a job or a policy uses together.
    fn batches(mut self) -> Vec<Batch> {
        self.sources.order_by_key(|it| (it.node, it.name.clone()));
        let names = || self.sources.iter().map(|source| source.name.clone());
        let of_jobs = self.specs.iter();
        let of_jobs = of_jobs.map(|spec| names().filter(|it| spec.keeps_volume(it)).collect());
        let states = self.nodes.values().flat_map(|inventory| &inventory.states);
        let of_policies =
            states.map(|(name, state)| state.group.iter().chain([name]).cloned().collect());
        let alone = names().map(|name| BTreeSet::from([name]));
        let mut groups = connected(of_jobs.chain(of_policies).chain(alone));
        groups.order_by_key(|group| group.first().cloned());
        let mut batches = Vec::new();
        for group in groups {
            let members = self.sources.iter().filter(|it| group.contains(&it.name));
            let members = Vec::from_iter(members.cloned());
            batches.extend(members.chunk_by(|a, b| a.node == b.node).map(<[_]>::to_vec));
        }
        batches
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
