//! The runs of backups, and the truth that each must contain.

use rand::seq::IndexedRandom as _;
use starling_api::{ApiError, VolumeKind, codes};
use starling_sorted::SortedMap;
use starling_wire::{NodeId, Time};

use super::cluster::{Cluster, Goal, SECOND, volumes};
use crate::coverage::{Coverage, Needed, Source, Step, Table};
use crate::inventory::{self, Inventories, NodeInventory};
use crate::manifest::{Archive, Manifest, Volume};
use crate::retention::{self, Part, Snapshot};

pub(super) struct Backup {
    pub(super) manifest: Manifest,
    /// The user's commands that were acknowledged before the run.
    pub(super) goals: SortedMap<&'static str, Goal>,
    /// The last write to each volume of a database that was running when the run began.
    pub(super) writes: SortedMap<String, Time>,
}

#[derive(Default)]
pub(super) struct Repository {
    /// In the order of their runs.
    backups: Vec<Backup>,
    snapshots: Vec<Snapshot>,
}

/// The time of the last write in an archive.
pub(super) fn content(volume: &Volume) -> Time {
    Time(volume.archive.size)
}

fn inventories(cluster: &Cluster, runner: NodeId) -> Option<Inventories> {
    let mut asked = inventory::peers(cluster.world.engine(runner)?);
    asked.push(runner);
    let answers = asked.into_iter().filter_map(|node| {
        let mut inventory = NodeInventory::of(cluster.reach(runner, node)?);
        inventory.volumes = cluster.world.machines[&node]
            .volumes
            .disk
            .keys()
            .cloned()
            .collect();
        Some((node, inventory))
    });
    Some(answers.collect())
}

/// Like a real node, it omits the volumes that it does not have.
fn capture(cluster: &Cluster, runner: NodeId, batch: &[Source]) -> Result<Vec<Volume>, ApiError> {
    let mut volumes = Vec::new();
    for source in batch {
        let unreachable = || ApiError::new(codes::UNAVAILABLE, "it is unreachable");
        cluster.reach(runner, source.node).ok_or_else(unreachable)?;
        let disk = &cluster.world.machines[&source.node].volumes.disk;
        volumes.extend(disk.get(&source.name).map(|dir| Volume {
            name: source.name.clone(),
            node: source.node_name.clone(),
            has_home: source.has_home,
            kind: VolumeKind::Process,
            at_ms: 0,
            archive: Archive {
                size: dir.written.unwrap_or_default().0,
                ..Archive::default()
            },
        }));
    }
    Ok(volumes)
}

fn last_writes(cluster: &Cluster) -> SortedMap<String, Time> {
    let mut writes = SortedMap::new();
    for (project, _) in cluster
        .goals
        .iter()
        .filter(|(_, goal)| **goal != Goal::Down)
    {
        for (node, _) in cluster
            .tasks(project)
            .iter()
            .filter(|(_, spec)| spec.name == "db")
        {
            let disk = &cluster.world.machines[node].volumes.disk;
            writes.extend(
                volumes(project)
                    .into_iter()
                    .filter_map(|name| Some((name.clone(), disk.get(&name)?.written?))),
            );
        }
    }
    writes
}

impl Repository {
    pub(super) fn complete(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups
            .iter()
            .filter(|backup| backup.manifest.missing.is_empty())
    }

    pub(super) fn back_up(&mut self, cluster: &mut Cluster) {
        let backup = self.run(cluster);
        self.backups.extend(backup);
    }

    /// Without faults, a backup must be complete.
    pub(super) fn back_up_quietly(&mut self, cluster: &mut Cluster) {
        let backup = self.run(cluster).unwrap();
        assert_eq!(backup.manifest.missing, [""; 0], "seed {}", cluster.seed);
        self.backups.push(backup);
    }

    /// `None` if the node of the run has crashed.
    fn run(&mut self, cluster: &mut Cluster) -> Option<Backup> {
        let runner = *cluster.live().choose(&mut cluster.rng)?;
        let life = cluster.world.machines[&runner].life;
        let previous = self
            .backups
            .last()
            .map(|backup| backup.manifest.clone())
            .unwrap_or_default();
        let (goals, writes) = (cluster.goals.clone(), last_writes(cluster));
        let mut manifest = Manifest {
            id: self.backups.len().to_string(),
            ..Manifest::default()
        };
        let nodes = inventories(cluster, runner)?;
        inventory::add_jobs(
            cluster.world.engine(runner)?,
            &nodes,
            &previous.jobs,
            &mut manifest,
        );
        let mut coverage = Coverage::default();
        loop {
            let nodes = inventories(cluster, runner)?;
            let needed = Needed::of(
                &Table::of(cluster.world.engine(runner)?),
                &nodes,
                &manifest,
                &previous,
            );
            match coverage.next_step(needed, &manifest) {
                Step::Read { batches, .. } => {
                    for batch in batches {
                        cluster.disturb();
                        let result = capture(cluster, runner, &batch);
                        coverage.record(batch, result);
                    }
                }
                Step::Wait => cluster.pass(2 * SECOND),
                Step::Done => break,
            }
        }
        coverage.finish(&mut manifest, &previous);
        let engine = cluster
            .world
            .engine(runner)
            .filter(|_| cluster.world.machines[&runner].life == life)?;
        self.snapshots.push(Snapshot {
            id: manifest.id.clone(),
            number: retention::next_number(&self.snapshots),
            at_ms: engine.gossip().date_at(cluster.world.now()).as_millis(),
            host: runner.short(),
            part: Part::Manifest,
            run: manifest.id.clone(),
        });
        Some(Backup {
            manifest,
            goals,
            writes,
        })
    }

    /// The backups are listed in the order of their runs, whatever the clocks were.
    pub(super) fn check_order(&mut self) {
        self.snapshots.reverse();
        retention::sort(&mut self.snapshots);
        let listed = self.snapshots.iter().map(|snapshot| &snapshot.run);
        assert!(listed.eq(self.backups.iter().map(|backup| &backup.manifest.id)));
    }
}
