//! A validated snapshot.

use std::sync::Arc;
use std::time::Duration;

use starling_api::text::qualified;
use starling_api::whatif::{
    FORMAT, Snapshot, SnapshotJob, SnapshotNeeds, SnapshotNode, SnapshotVolume,
};
use starling_api::{LinkRoute, clipped};
use starling_placement::{CellEstimate, ClassId, Learned, Resources};
use starling_request::spec_from_request;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::MAX_COUNT;
use starling_wire::observation::column_of;
use starling_wire::sharing::ProjectEntry;
use starling_wire::{JobId, JobSpec, NodeId, Readiness, StaticHash};

use crate::Invalid;
use crate::trial::{Fault, FaultKind};
use crate::waits::{self, Waits};

pub(crate) const ZONE_LABEL: &str = "zone";
const MAX_NODES: usize = 1_024;
/// Maximum number of names in an error.
const MAX_NAMED: usize = 20;
/// The round-trip time of a link that was not measured.
const DEFAULT_RTT: Duration = Duration::from_micros(600);
const MAX_RTT_MS: f64 = 60_000.0;
const MAX_STARTUP_MS: u32 = 600_000;

pub(crate) struct Cluster {
    pub(crate) nodes: SortedMap<NodeId, Node>,
    /// By pair of nodes, the smaller ID first.
    links: SortedMap<(NodeId, NodeId), (LinkRoute, Duration)>,
    pub(crate) jobs: Vec<Job>,
    pub(crate) volumes: Vec<SnapshotVolume>,
    pub(crate) projects: Vec<ProjectEntry>,
    pub(crate) classes: Arc<Learned>,
    /// The nodes whose jobs are missing.
    pub(crate) silent: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) facts: SnapshotNode,
    /// Whether it joins with the change, instead of being a member from the start.
    pub(crate) is_new: bool,
}

#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) id: JobId,
    /// The qualified name, or else the ID.
    pub(crate) label: String,
    /// The spec with a simulated command.
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) owners: Vec<NodeId>,
    pub(crate) actor: NodeId,
    pub(crate) is_published: bool,
    pub(crate) needs: Option<SnapshotNeeds>,
    pub(crate) startup: Duration,
    pub(crate) waits: Waits,
    /// The real index, the node and the size of each placed task. The simulation numbers them from 0.
    pub(crate) placed: Vec<(u32, NodeId, Resources)>,
}

fn invalid(text: &str) -> Invalid {
    Invalid::Snapshot(text.to_owned())
}

fn derived_id(name: &str) -> NodeId {
    let mut id = [0; 32];
    id[..16].copy_from_slice(&StaticHash::of(name.as_bytes()).0);
    NodeId(id)
}

impl Job {
    /// A job without owners and placements. Its tasks never exit, and are ready after the measured time.
    pub(crate) fn unplaced(job: &SnapshotJob, id: JobId) -> Result<Self, (String, String)> {
        let (project, name) = (job.spec.project.as_deref(), job.spec.name.as_deref());
        let label = qualified(project.unwrap_or_default(), name.unwrap_or_default());
        let label = label.unwrap_or_else(|| id.to_string());
        let mut spec = match spec_from_request(job.spec.clone()) {
            Ok(spec) => spec,
            Err(error) => return Err((label, error.message)),
        };
        let startup_ms = job.startup_ms.min(MAX_STARTUP_MS);
        let waits = Waits::of(&spec);
        spec.class = spec.class_name();
        spec.command = vec!["sim".to_owned(), u32::MAX.to_string()];
        spec.imply_constraints();
        spec.sharing.preemptible = true;
        // The time to start includes that of the health check.
        spec.health = None;
        spec.ready = (startup_ms > 0).then(|| {
            Box::new(Readiness {
                command: vec!["sim".to_owned(), startup_ms.to_string()],
                interval_ms: 1_000,
                timeout_ms: 1_000,
                ..Readiness::default()
            })
        });
        Ok(Self {
            id,
            label,
            spec: Arc::new(spec),
            owners: Vec::new(),
            actor: NodeId([0; 32]),
            is_published: job.published,
            needs: job.needs.clone(),
            startup: Duration::from_millis(startup_ms.into()),
            waits,
            placed: Vec::new(),
        })
    }

    /// Skips the idle part of its long waits.
    pub(crate) fn shorten_waits(&mut self) {
        waits::shorten(Arc::make_mut(&mut self.spec));
    }

    /// Whether it has tasks. A schedule has none, and a service may sleep.
    pub(crate) fn is_simulated(&self) -> bool {
        self.spec.count > 0 && self.spec.schedule.is_none()
    }
}

impl Cluster {
    pub(crate) fn read(snapshot: &Snapshot) -> Result<Self, Invalid> {
        if snapshot.format != FORMAT {
            return Err(Invalid::Format(snapshot.format));
        }
        if snapshot.nodes.iter().all(|node| node.down) || snapshot.nodes.len() > MAX_NODES {
            return Err(invalid(&format!(
                "it must have 1 to {MAX_NODES} nodes that are up"
            )));
        }
        let projects = snapshot.projects.iter().map(|project| ProjectEntry {
            name: project.name.clone(),
            version: 1,
            weight: Some(project.weight.max(1)),
            quota: project.quota.clone().into_iter().collect(),
            ..ProjectEntry::default()
        });
        let mut cluster = Self {
            nodes: SortedMap::new(),
            links: SortedMap::new(),
            jobs: Vec::new(),
            volumes: snapshot.volumes.clone(),
            projects: projects.collect(),
            classes: Arc::new(classes(snapshot)),
            silent: snapshot.silent.clone(),
        };
        for node in &snapshot.nodes {
            cluster.insert(node.clone(), false)?;
        }
        for link in &snapshot.links {
            let (a, b) = (cluster.member(&link.from)?, cluster.member(&link.to)?);
            let rtt = link.rtt_ms.filter(|ms| (0.0..=MAX_RTT_MS).contains(ms));
            let rtt = rtt.map_or(DEFAULT_RTT, |ms| Duration::from_secs_f64(ms / 1e3));
            cluster
                .links
                .insert((a.min(b), a.max(b)), (link.route, rtt));
        }
        for copy in snapshot.volumes.iter().flat_map(|volume| &volume.copies) {
            cluster.member(&copy.node)?;
        }
        let mut ids = SortedSet::new();
        for (position, job) in (1..).zip(&snapshot.jobs) {
            let job = cluster.read_job(job, position)?;
            if !ids.insert(job.id) {
                return Err(invalid(&format!("two jobs have the ID {}", job.id)));
            }
            cluster.jobs.push(job);
        }
        Ok(cluster)
    }

    fn insert(&mut self, mut facts: SnapshotNode, is_new: bool) -> Result<NodeId, Invalid> {
        let id = match facts.id.as_str() {
            "" => derived_id(&facts.name),
            id => id.parse().map_err(|error| invalid(&format!("{error}")))?,
        };
        let is_taken = self.nodes.keys().any(|other| other.head() == id.head());
        if is_taken || self.find(&facts.name).is_some() {
            let name = clipped(&facts.name);
            return Err(invalid(&format!(
                "two nodes have the name or the ID of `{name}`"
            )));
        }
        let name = facts.labels.entry("name".to_owned());
        name.or_insert_with(|| facts.name.clone());
        self.nodes.insert(id, Node { facts, is_new });
        Ok(id)
    }

    fn read_job(&self, job: &SnapshotJob, position: u64) -> Result<Job, Invalid> {
        let id = match job.id.as_str() {
            "" => JobId(position),
            id => id.parse().map_err(|error| invalid(&format!("{error}")))?,
        };
        let of_job = |label: &str, text: &str| invalid(&format!("job {}: {text}", clipped(label)));
        let mut read = Job::unplaced(job, id).map_err(|(label, text)| of_job(&label, &text))?;
        for name in job.owners.iter().chain([&job.acting_owner]) {
            let owner = (!name.is_empty()).then(|| self.member(name)).transpose()?;
            read.actor = owner
                .or_else(|| read.owners.first().copied())
                .unwrap_or(read.actor);
            read.owners
                .extend(owner.filter(|it| !read.owners.contains(it)));
        }
        let count = job.tasks.len().saturating_add(job.pending as usize);
        let count = u32::try_from(count)
            .ok()
            .filter(|count| *count <= MAX_COUNT);
        let Some(count) = count.filter(|_| !read.owners.is_empty()) else {
            let text = format!("it needs an owner, and at most {MAX_COUNT} tasks");
            return Err(of_job(&read.label, &text));
        };
        Arc::make_mut(&mut read.spec).count = count;
        for task in &job.tasks {
            let (node, need) = (self.member(&task.node)?, read.spec.need);
            let size = Resources {
                cpu: task.cpu.unwrap_or(need.cpu),
                memory: task.memory.unwrap_or(need.memory),
                disk: need.disk,
            };
            if !self.nodes[&node].facts.down {
                read.placed.push((task.index, node, size));
            }
        }
        if read.spec.sharing.gang && read.placed.len() < count as usize {
            read.placed.clear();
        }
        Ok(read)
    }

    pub(crate) fn find(&self, name: &str) -> Option<NodeId> {
        let mut nodes = self.nodes.iter();
        nodes.find_map(|(id, node)| (node.facts.name == name).then_some(*id))
    }

    fn member(&self, name: &str) -> Result<NodeId, Invalid> {
        let missing = || {
            invalid(&format!(
                "it refers to `{}`, which is not among its nodes",
                clipped(name)
            ))
        };
        self.find(name).ok_or_else(missing)
    }

    /// The ID of a volume's home, which may no longer be a member.
    pub(crate) fn home_of(&self, volume: &SnapshotVolume) -> NodeId {
        let id = self.find(&volume.home);
        id.unwrap_or_else(|| derived_id(&volume.home))
    }

    pub(crate) fn name(&self, node: NodeId) -> String {
        let known = self.nodes.get(&node);
        known.map_or_else(|| node.short(), |it| it.facts.name.clone())
    }

    /// The sorted names of some nodes.
    pub(crate) fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        let names: SortedSet<_> = nodes.into_iter().map(|node| self.name(node)).collect();
        names.into_iter().collect()
    }

    fn select(&self, is_selected: impl Fn(&SnapshotNode) -> bool) -> SortedSet<NodeId> {
        let selected = self.nodes.iter().filter(|(_, it)| is_selected(&it.facts));
        selected.map(|(id, _)| *id).collect()
    }

    fn unknown(&self, kind: &'static str, name: &str) -> Invalid {
        let mut known = self.names(self.nodes.keys().copied());
        if known.len() > MAX_NAMED {
            known.splice(MAX_NAMED.., ["and more".to_owned()]);
        }
        Invalid::Unknown {
            kind,
            name: clipped(name),
            known: format!("the nodes {}", known.join(", ")),
        }
    }

    /// The node with this name, or the only one with this ID prefix.
    fn node(&self, text: &str) -> Option<NodeId> {
        let matching = self.select(|it| !text.is_empty() && it.id.starts_with(text));
        let unique = matching.first().filter(|_| matching.len() == 1);
        self.find(text).or_else(|| unique.copied())
    }

    /// A fault of nodes, zones and sites. `zone=NAME` and `site=NAME` select those even if a node has the name.
    pub(crate) fn fault(&self, targets: &[String], kind: FaultKind) -> Result<Fault, Invalid> {
        let (mut nodes, mut names) = (SortedSet::new(), Vec::new());
        for target in targets {
            let group = |kind: &str, of: fn(&SnapshotNode) -> Option<&String>| {
                let name = target.strip_prefix(&format!("{kind}=")).unwrap_or(target);
                let nodes =
                    self.select(|it| of(it).is_some_and(|it| !name.is_empty() && it == name));
                (!nodes.is_empty()).then(|| (format!("{kind} {name}"), nodes))
            };
            let single = |node: NodeId| (self.name(node), SortedSet::from([node]));
            let (name, selected) = (self.find(target).map(single))
                .or_else(|| group("zone", |it| it.labels.get(ZONE_LABEL)))
                .or_else(|| group("site", |it| Some(&it.site)))
                .or_else(|| self.node(target).map(single))
                .ok_or_else(|| self.unknown("node, zone or site", target))?;
            names.push(name);
            nodes.extend(selected);
        }
        let name = names.join(" and ");
        Ok(Fault { name, nodes, kind })
    }

    /// The loss of each node that is up, and of each zone that is not the whole cluster.
    pub(crate) fn losses(&self) -> Vec<Fault> {
        let up = self.select(|it| !it.down);
        let (mut nodes, mut zones) = (SortedMap::new(), SortedMap::<_, SortedSet<_>>::new());
        for id in &up {
            nodes.insert(self.name(*id), SortedSet::from([*id]));
            if let Some(zone) = self.nodes[id].facts.labels.get(ZONE_LABEL) {
                zones.entry(format!("zone {zone}")).or_default().insert(*id);
            }
        }
        zones.retain(|_, nodes| *nodes != up);
        let kind = FaultKind::PowerOff;
        let all = nodes.into_iter().chain(zones);
        all.map(|(name, nodes)| Fault { name, nodes, kind })
            .collect()
    }

    /// Adds nodes with the hardware, labels and links of an existing one. Returns their names.
    pub(crate) fn add_like(&mut self, like: &str, count: u32) -> Result<Vec<String>, Invalid> {
        let model = self.node(like).ok_or_else(|| self.unknown("node", like))?;
        let (mut added, mut number) = (Vec::new(), 0);
        while added.len() < (count as usize).min(MAX_NODES) {
            number += 1;
            let mut facts = self.nodes[&model].facts.clone();
            facts.name = format!("new{number}");
            if self.find(&facts.name).is_some() {
                continue;
            }
            (facts.id, facts.down, facts.draining) = (String::new(), false, false);
            facts.labels.remove("name");
            added.push(facts.name.clone());
            let id = self.insert(facts, true)?;
            for other in self.nodes.keys().copied().filter(|other| *other != id) {
                let link = self.link(model, other);
                self.links.insert((id.min(other), id.max(other)), link);
            }
        }
        Ok(added)
    }

    /// The route and the round-trip time between two nodes.
    pub(crate) fn link(&self, a: NodeId, b: NodeId) -> (LinkRoute, Duration) {
        let known = self.links.get(&(a.min(b), a.max(b)));
        known.copied().unwrap_or((LinkRoute::Direct, DEFAULT_RTT))
    }

    /// The pairs of nodes with this route.
    pub(crate) fn pairs(&self, route: LinkRoute) -> impl Iterator<Item = (NodeId, NodeId)> {
        let links = self.links.iter();
        links.filter_map(move |(pair, link)| (link.0 == route).then_some(*pair))
    }

    /// The pairs of remaining nodes with this route, whose relays are all lost. A relay has a direct link to both.
    pub(crate) fn without_relay(
        &self,
        route: LinkRoute,
        lost: &SortedSet<NodeId>,
    ) -> Vec<(NodeId, NodeId)> {
        let up = self.select(|it| !it.down);
        let is_severed = |&(a, b): &(NodeId, NodeId)| {
            let is_direct = |relay: NodeId, end| self.link(relay, end).0 == LinkRoute::Direct;
            let relays = up
                .iter()
                .filter(|it| is_direct(**it, a) && is_direct(**it, b));
            let relays: SortedSet<NodeId> = relays.copied().collect();
            !lost.contains(&a) && !lost.contains(&b) && !relays.is_empty() && relays.is_subset(lost)
        };
        self.pairs(route).filter(is_severed).collect()
    }
}

fn classes(snapshot: &Snapshot) -> Learned {
    let mut learned = Learned::default();
    for (class, cells) in &snapshot.classes {
        for (column, cell) in cells {
            let (mean, count) = (cell.mean, cell.count);
            let is_sane = mean.is_finite() && count.is_finite() && count > 0.0;
            if let Some(column) = column_of(column).filter(|_| is_sane) {
                learned.learn(
                    ClassId::of(class),
                    column,
                    Some(CellEstimate { mean, count }),
                );
            }
        }
    }
    learned
}
