//! Builds the simulated machines of a cluster, with their disks, tasks and network.

use std::sync::Arc;
use std::time::Duration;

use starling_api::LinkRoute;
use starling_api::whatif::{SnapshotNode, SnapshotVolume};
use starling_engine::{Config, SyntheticState};
use starling_gossip::Seed;
use starling_placement::Resources;
use starling_placement::items::Items;
use starling_sim::case::{Latency, Machine};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedMap;
use starling_wire::{Digest, NodeId, StaticHash, TaskId, Time, VolumeCopy, VolumeHome, VolumePart};

use crate::cluster::Cluster;

/// The machines' clocks at the start, which stands for the time of the snapshot.
pub(crate) const SNAPSHOT_TIME: Duration = Duration::from_secs(50 * 365 * 86_400);
/// Standard deviation of the logarithm of a frame's delay.
const JITTER: f64 = 0.1;

/// A world in the state of the snapshot, in which no daemon runs yet.
pub(crate) fn world(cluster: &Cluster, seed: u64, config: Config) -> World {
    let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let mut options = Options::new(0);
    options.machines = Vec::from_iter(cluster.nodes.values().map(|node| machine(&node.facts)));
    options.config = config;
    options.config.classes = Some(Arc::clone(&cluster.classes) as _);
    let mut world = World::from_state(seed, options, &ids, &state(cluster));
    for (id, node) in &cluster.nodes {
        if let Some(machine) = world.machines.get_mut(id) {
            machine.fixed.platform.clone_from(&node.facts.platform);
            let public = node.facts.public.then(|| format!("/dns/{id}"));
            machine.fixed.addrs.extend(public);
        }
    }
    let row = |a: &NodeId| ids.iter().map(|b| cluster.link(*a, *b).1).collect();
    world.network.latency = Latency::Matrix {
        rtt: Arc::new(ids.iter().map(row).collect()),
        sigma: JITTER,
    };
    sever(&mut world, cluster.pairs(LinkRoute::NoRoute));
    for volume in &cluster.volumes {
        let (home, copies) = entries(cluster, volume);
        let in_engine = is_in_engine(cluster, volume);
        if let Some(machine) = home.node.and_then(|node| world.machines.get_mut(&node)) {
            machine.volumes.add(&volume.name, in_engine);
        }
        for copy in copies {
            if let Some(machine) = world.machines.get_mut(&copy.node) {
                machine.volumes.add_copy(&copy.parts[0]);
            }
        }
    }
    for job in cluster.jobs.iter().filter(|job| job.is_simulated()) {
        for (index, (_, node, size)) in (0..).zip(&job.placed) {
            world.add_task(*node, TaskId { job: job.id, index }, &job.spec, *size);
        }
    }
    world
}

pub(crate) fn machine(node: &SnapshotNode) -> Machine {
    let capacity = Resources {
        cpu: node.cpu,
        memory: node.memory,
        disk: node.disk,
    };
    let mut machine = Machine::new(node.name.clone(), 0, capacity);
    machine.labels = node.labels.clone().into_iter().collect();
    machine.clock_ahead = SNAPSHOT_TIME;
    machine.up = !node.down;
    machine
}

/// Drops all traffic between the nodes of each pair.
pub(crate) fn sever(world: &mut World, pairs: impl IntoIterator<Item = (NodeId, NodeId)>) {
    let mut by_node: SortedMap<NodeId, Vec<NodeId>> = SortedMap::new();
    for (a, b) in pairs {
        by_node.entry(a).or_default().push(b);
    }
    for (node, others) in by_node {
        world.cut(&[node], &others);
    }
}

fn state(cluster: &Cluster) -> SyntheticState {
    let mut state = SyntheticState::default();
    let mut items = SortedMap::new();
    for (id, node) in &cluster.nodes {
        let peers = cluster.nodes.iter();
        let peers = peers.filter(|(peer, it)| *peer != id && !it.is_new);
        let seeds = peers.map(|(peer, _)| Seed {
            node: *peer,
            addrs: vec!["/memory/0".to_owned()],
        });
        // A node that is down runs for a moment, so that the others count it as a member. It must not get tasks then.
        let is_draining = node.facts.draining || node.facts.down;
        state.add_node(*id, &seeds.collect::<Vec<_>>(), is_draining);
        items.insert(*id, Items::from_labels(&node.facts.labels));
    }
    for (position, job) in (0..).zip(&cluster.jobs).filter(|(_, it)| it.is_simulated()) {
        let placed = job.placed.iter().map(|(_, node, size)| {
            let pool = items.get_mut(node);
            let assigned = pool.map(|pool| pool.take(&job.spec.sharing.resources));
            (*node, *size, assigned.unwrap_or_default())
        });
        let submitted = Time::ZERO + (SNAPSHOT_TIME - Duration::from_secs(3_600));
        state.add_job(
            (job.id, &job.spec),
            (job.actor, &job.owners),
            submitted + Duration::from_micros(position),
            placed.collect(),
        );
    }
    for volume in &cluster.volumes {
        let (home, copies) = entries(cluster, volume);
        state.add_volume(&home, &copies);
    }
    for project in &cluster.projects {
        state.add_project(project);
    }
    state
}

/// Whether the container runtime stores the volume.
fn is_in_engine(cluster: &Cluster, volume: &SnapshotVolume) -> bool {
    let mut containers = cluster.jobs.iter().filter(|it| it.spec.container.is_some());
    containers.any(|job| job.spec.kept_volumes().any(|name| name == volume.name))
}

fn entries(cluster: &Cluster, volume: &SnapshotVolume) -> (VolumeHome, Vec<VolumeCopy>) {
    let home = VolumeHome {
        volume: volume.name.clone(),
        term: 1,
        node: Some(cluster.home_of(volume)),
        host: volume.home.clone(),
    };
    let mut content = [0; 32];
    content[16..].copy_from_slice(&StaticHash::of(volume.name.as_bytes()).0);
    let copies = volume.copies.iter().filter_map(|copy| {
        Some(VolumeCopy {
            volume: volume.name.clone(),
            term: 1,
            node: cluster.find(&copy.node)?,
            host: copy.node.clone(),
            is_default: false,
            taken: Time::ZERO + SNAPSHOT_TIME.saturating_sub(Duration::from_millis(copy.age_ms)),
            parts: vec![VolumePart {
                in_engine: is_in_engine(cluster, volume),
                content: Digest(content),
                size: copy.size,
            }],
        })
    });
    (home, copies.collect())
}
