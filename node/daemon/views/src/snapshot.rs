//! Snapshots of the cluster. Each node contributes its links and the jobs that it acts for.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_api::whatif::{
    FORMAT, Snapshot, SnapshotCell, SnapshotCopy, SnapshotJob, SnapshotLink, SnapshotNeeds,
    SnapshotNode, SnapshotProject, SnapshotTask, SnapshotVolume,
};
use starling_api::{LinkRoute, NodeRef};
use starling_engine::trust::{isolation_constraint, ungranted};
use starling_engine::{Engine, Job, JobState, Task, TaskState};
use starling_gossip::{Gossip, MemberState, SITE_LABEL, is_public};
use starling_net::{PeerStatus, Route};
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_request::{host_paths, scheduling_request, snapshot_needs};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::local_data::{is_anonymous, is_host_path, plain_name};
use starling_wire::{NodeId, NodeStatic, Pull, Time};

/// Maximum round-trip time of a link that gossip has measured as near. A single ping on a busy node may take longer.
const MAX_NEAR_RTT_MS: f64 = 2.0;
/// A longer time until a task was ready is probably that of a later recovery.
const MAX_STARTUP: Duration = Duration::from_secs(600);

/// One node's contribution, in which nodes are named by their IDs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotPart {
    links: Vec<SnapshotLink>,
    /// Each job with its submission time and its term.
    jobs: Vec<(Time, u32, SnapshotJob)>,
}

impl SnapshotPart {
    pub fn of(engine: &Engine, peers: &[PeerStatus]) -> Self {
        let gossip = engine.gossip();
        let is_acting = |job: &&Job| job.actor == gossip.me() && job.state == JobState::Active;
        let jobs = engine.jobs().filter(is_acting);
        Self {
            links: peers.iter().filter_map(|it| link(gossip, it)).collect(),
            jobs: jobs
                .map(|job| (job.submitted, job.term, job_of(engine, job)))
                .collect(),
        }
    }
}

/// The needs of a job that only admins may see.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobRequirements {
    pub job: String,
    pub paths: Vec<String>,
    /// The project, name and version of each secret.
    pub secrets: Vec<[String; 3]>,
    /// The IDs of the workers that may not have those secrets.
    #[serde(default)]
    pub ungranted: Vec<String>,
}

/// The requirements of the jobs that a node acts for.
pub fn requirements(engine: &Engine) -> Vec<JobRequirements> {
    let acting = engine
        .jobs()
        .filter(|job| job.actor == engine.gossip().me() && job.state == JobState::Active);
    acting
        .map(|job| JobRequirements {
            job: job.id.to_string(),
            paths: host_paths(&job.spec).map(str::to_owned).collect(),
            ungranted: (engine.roster().members().keys())
                .filter(|node| {
                    !job.spec.secrets.is_empty()
                        && ungranted(engine.gossip(), node, &job.spec).is_some()
                })
                .map(ToString::to_string)
                .collect(),
            secrets: job
                .spec
                .secrets
                .iter()
                .filter_map(|it| {
                    Some([
                        job.spec.project.clone(),
                        it.name.clone(),
                        it.version?.to_string(),
                    ])
                })
                .collect(),
        })
        .collect()
}

fn link(gossip: &Gossip, status: &PeerStatus) -> Option<SnapshotLink> {
    gossip.state(&status.peer).filter(|it| it.is_live())?;
    let route = match status.route {
        None => status.error.as_ref().map(|_| LinkRoute::NoRoute)?,
        Some(Route::Relayed(_)) => LinkRoute::Relayed,
        Some(Route::Punched) => LinkRoute::Punched,
        Some(_) => LinkRoute::Direct,
    };
    let limit = match gossip.failure_timeout(&status.peer) {
        Some(_) => f64::INFINITY,
        None => MAX_NEAR_RTT_MS,
    };
    Some(SnapshotLink {
        from: gossip.me().to_string(),
        to: status.peer.to_string(),
        route,
        rtt_ms: status
            .rtt
            .map(|rtt| limit.min(rtt.as_micros() as f64 / 1e3)),
    })
}

fn job_of(engine: &Engine, job: &Job) -> SnapshotJob {
    let is_live = |node: &NodeId| {
        engine
            .gossip()
            .state(node)
            .is_some_and(MemberState::is_live)
    };
    // Two versions of a service count as two services, each with the tasks that it has.
    let is_fixed = job.is_updating() || engine.is_replaced(job.id);
    let may_wait = !is_fixed && !job.spec.batch.offers && job.spec.schedule.is_none();
    let (mut tasks, mut open) = (Vec::new(), 0);
    for (index, task) in (0..).zip(&job.tasks) {
        if task.state.is_over() || task.halting {
            continue;
        }
        open += 1;
        let node = task.node.filter(|_| task.state != TaskState::Pending);
        if let Some(node) = node.filter(is_live) {
            let (size, need) = (job.size_of(index), job.spec.need);
            tasks.push(SnapshotTask {
                index,
                node: node.to_string(),
                cpu: Some(size.cpu).filter(|cpu| *cpu != need.cpu),
                memory: Some(size.memory).filter(|memory| *memory != need.memory),
            });
        }
    }
    let placed = u32::try_from(tasks.len()).unwrap_or(u32::MAX);
    let mut spec = scheduling_request(&job.spec);
    if engine.roster().project_user(&job.spec.project).is_some() {
        spec.constraints
            .push(isolation_constraint(&job.spec).to_string());
    }
    // A snapshot has no host paths, so the job names the node that has its data.
    let homes = engine.homes_of(&job.spec, job.has_one_replica());
    let local_data = homes.iter().find(|home| is_host_path(&home.volume));
    spec.constraints
        .extend(local_data.map(|home| format!("name={}", home.host)));
    // It has no images either, so anonymous volumes become named ones.
    for home in homes.iter().filter(|home| is_anonymous(&home.volume)) {
        let name = plain_name(&home.volume);
        spec.volumes.push(format!("{name}:/volumes/{name}"));
    }
    if job.update.released > 0 || job.tasks.iter().any(|task| task.epoch != 0) {
        spec.after.clear();
    }
    let startups = job.tasks.iter().filter_map(|task| startup(job, task));
    SnapshotJob {
        id: job.id.to_string(),
        owners: job.owners.iter().map(ToString::to_string).collect(),
        acting_owner: job.actor.to_string(),
        published: job.spec.is_published(),
        needs: Some(SnapshotNeeds {
            asleep: job.is_asleep(),
            local_data: local_data.is_some(),
            worker_image: job
                .spec
                .containers()
                .any(|it| it.resolved.ids.is_empty() && it.pull != Pull::Always)
                && job
                    .tasks
                    .iter()
                    .filter_map(|it| it.node)
                    .map(|node| engine.roster().is_admin(&node))
                    .max()
                    == Some(false),
            ..snapshot_needs(&job.spec)
        }),
        startup_ms: u32::try_from(startups.min().unwrap_or_default().as_millis()).unwrap_or(0),
        pending: u32::from(may_wait) * job.wanted().min(open).saturating_sub(placed),
        spec,
        tasks,
    }
}

/// The time that a task needed to become ready. Only the owner that placed it has seen that.
fn startup(job: &Job, task: &Task) -> Option<Duration> {
    let decided = Time(task.decision.as_ref()?.at_us);
    // A process starts at once, so a delay after the decision was a wait for capacity or for a retry.
    let is_process = job.spec.container.is_none() && job.spec.vm.is_none();
    let began = match is_process || task.attempts > 0 {
        true => task.started?,
        false => decided,
    };
    Some(task.ready_since.and(task.first_ready)?.since(began)).filter(|time| *time <= MAX_STARTUP)
}

/// The unique name of each member, by ID.
struct Names(BTreeMap<String, String>);

impl Names {
    fn of(nodes: &[SnapshotNode]) -> Self {
        let named = nodes.iter().map(|it| (it.id.clone(), it.name.clone()));
        Self(named.collect())
    }

    /// Replaces an ID with its name. Returns whether the node is a member.
    fn replace(&self, id: &mut String) -> bool {
        let name = self.0.get(id);
        name.inspect(|name| id.clone_from(name)).is_some()
    }

    fn get(&self, node: NodeId) -> Option<String> {
        self.0.get(&node.to_string()).cloned()
    }
}

/// Combines the parts with the tables that every node has. `now` is the engine's time.
pub fn assemble(
    engine: &Engine,
    now: Time,
    parts: Vec<SnapshotPart>,
    silent: &[NodeRef],
) -> Snapshot {
    let date = engine.gossip().date_at(now);
    let mut nodes = nodes(engine);
    let names = Names::of(&nodes);
    let (links, jobs): (Vec<_>, Vec<_>) = parts.into_iter().map(|it| (it.links, it.jobs)).unzip();
    let links = merge_links(links.into_iter().flatten(), &names);
    name_sites(&mut nodes, &links);
    let mut jobs = merge_jobs(jobs.into_iter().flatten().collect(), &names);
    let classes = number_classes(&mut jobs, classes(engine.gossip(), date));
    let projects = engine.projects().into_iter();
    let projects = projects.filter(|it| it.weight != DEFAULT_WEIGHT || !it.quota.is_empty());
    Snapshot {
        format: FORMAT,
        taken_at_ms: date.as_micros() / 1_000,
        silent: silent.iter().map(|it| it.label().to_owned()).collect(),
        nodes,
        links,
        jobs,
        volumes: volumes(engine, date, &names),
        projects: projects
            .map(|it| SnapshotProject {
                quota: it.quota.iter().map(|(k, v)| (k.to_owned(), v)).collect(),
                name: it.name,
                weight: it.weight,
            })
            .collect(),
        classes,
    }
}

fn nodes(engine: &Engine) -> Vec<SnapshotNode> {
    // Members that are shut down or missing still count for the majority that promotes a copy.
    let has_copies = engine.volume_copies().next().is_some();
    let members = engine
        .gossip()
        .members()
        .filter(|it| has_copies || it.state != MemberState::Left);
    let unknown = NodeStatic::default();
    let nodes = members
        .chain(engine.missing_members().filter(|_| has_copies))
        .filter_map(|member| {
            let fixed = member
                .fixed
                .or_else(|| (!member.state.is_live()).then_some(&unknown))?;
            Some(SnapshotNode {
                name: engine
                    .member_name(&member.node)
                    .unwrap_or_default()
                    .to_owned(),
                id: member.node.to_string(),
                site: fixed.labels.get(SITE_LABEL).cloned().unwrap_or_default(),
                platform: fixed.platform.clone(),
                cpu: fixed.capacity.cpu,
                memory: fixed.capacity.memory,
                disk: fixed.capacity.disk,
                public: is_public(fixed),
                worker: !engine.roster().is_admin(&member.node),
                draining: member.load.draining || fixed.storage_fault.is_some(),
                down: !member.state.is_live(),
                labels: fixed.labels.clone(),
            })
        });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.order_by(|a, b| (&a.name, a.down).cmp(&(&b.name, b.down)));
    let mut seen = SortedSet::new();
    for node in &mut nodes {
        if node.name.is_empty() || !seen.insert(node.name.clone()) {
            node.name = format!("{}-{}", node.name, &node.id[..8]);
        }
    }
    nodes
}

/// Keeps one link per pair of nodes: the working one with the shorter round trip.
fn merge_links(links: impl Iterator<Item = SnapshotLink>, names: &Names) -> Vec<SnapshotLink> {
    let mut links: Vec<_> = links.collect();
    links.retain_mut(|link| {
        let is_known = names.replace(&mut link.from) && names.replace(&mut link.to);
        if link.from > link.to {
            std::mem::swap(&mut link.from, &mut link.to);
        }
        is_known
    });
    links.order_by_cached_key(|link| {
        let rtt = link.rtt_ms.unwrap_or(f64::INFINITY).to_bits();
        let is_broken = link.route == LinkRoute::NoRoute;
        (link.from.clone(), link.to.clone(), is_broken, rtt)
    });
    links.dedup_by(|a, b| (&a.from, &a.to) == (&b.from, &b.to));
    links
}

/// Gives each node without a site label the site of an earlier node that it has a near link to.
fn name_sites(nodes: &mut [SnapshotNode], links: &[SnapshotLink]) {
    let mut sites: BTreeMap<String, String> = BTreeMap::new();
    for node in nodes {
        if node.site.is_empty() {
            let near = links.iter().find(|link| {
                link.to == node.name && link.rtt_ms.is_some_and(|rtt| rtt <= MAX_NEAR_RTT_MS)
            });
            let site = near.and_then(|link| sites.get(&link.from));
            node.site.clone_from(site.unwrap_or(&node.name));
        }
        sites.insert(node.name.clone(), node.site.clone());
    }
}

/// Orders the jobs by age. Of two owners that act for one job, the one with the later term counts.
fn merge_jobs(mut jobs: Vec<(Time, u32, SnapshotJob)>, names: &Names) -> Vec<SnapshotJob> {
    jobs.order_by(|a, b| (a.0, &a.2.id, b.1).cmp(&(b.0, &b.2.id, a.1)));
    let mut jobs: Vec<_> = jobs.into_iter().map(|(.., job)| job).collect();
    jobs.dedup_by(|a, b| a.id == b.id);
    jobs.retain_mut(|job| {
        job.owners.retain_mut(|owner| names.replace(owner));
        let placed = job.tasks.len();
        job.tasks.retain_mut(|task| names.replace(&mut task.node));
        job.pending += u32::try_from(placed - job.tasks.len()).unwrap_or(0);
        names.replace(&mut job.acting_owner)
    });
    jobs
}

fn volumes(engine: &Engine, date: Time, names: &Names) -> Vec<SnapshotVolume> {
    let mut volumes = SortedMap::new();
    for home in engine.volumes().filter(|home| !is_host_path(&home.volume)) {
        if let Some(node) = home.node {
            let volume = SnapshotVolume {
                name: plain_name(&home.volume).into_owned(),
                home: names.get(node).unwrap_or_else(|| home.host.clone()),
                copies: Vec::new(),
            };
            volumes.insert(&home.volume, (home, volume));
        }
    }
    for copy in engine.volume_copies() {
        if let Some((home, volume)) = volumes.get_mut(&copy.volume)
            && let Some(node) = names.get(copy.node).filter(|_| copy.is_of(home))
        {
            volume.copies.push(SnapshotCopy {
                node,
                age_ms: u64::try_from(date.since(copy.taken).as_millis()).unwrap_or(u64::MAX),
                size: copy.parts.iter().map(|part| part.size).sum(),
            });
        }
    }
    volumes.into_values().map(|(_, volume)| volume).collect()
}

/// Measurements by class and column.
type Classes = BTreeMap<String, BTreeMap<String, SnapshotCell>>;

/// Replaces the names of classes with numbers. The name of a container's class contains its first argument.
fn number_classes(jobs: &mut [SnapshotJob], classes: Classes) -> Classes {
    let mut numbers: SortedMap<String, usize> = SortedMap::new();
    let mut rename = |name: String| {
        let next = numbers.len() + 1;
        format!("class-{}", numbers.entry(name).or_insert(next))
    };
    for job in jobs {
        job.spec.class = job.spec.class.take().map(&mut rename);
    }
    let classes = classes.into_iter();
    classes.map(|(name, cells)| (rename(name), cells)).collect()
}

fn classes(gossip: &Gossip, date: Time) -> Classes {
    let table = gossip.observations();
    let cells = |class: &str| {
        let cells = table.columns(class).filter_map(|column| {
            let summary = table.summary(class, column, date)?;
            let (mean, count) = (summary.mean, summary.count);
            Some((column.to_owned(), SnapshotCell { mean, count }))
        });
        cells.collect()
    };
    let classes = table.classes();
    classes.map(|it| (it.to_owned(), cells(it))).collect()
}
