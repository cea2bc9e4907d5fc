//! The jobs that a backup records, and the proof that no node knows of others.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use starling_api::text::qualified;
use starling_engine::declared::{Progress, name_of};
use starling_engine::{Engine, JobState};
use starling_gossip::MemberState;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_views::views::node_ref;
use starling_wire::declared::{Name, RestoreState, Verb};
use starling_wire::local_data::is_host_path;
use starling_wire::{JobId, JobSpec, NodeId, Restart, Time};

use crate::manifest::{Encoded, Followed, Job, Manifest};

/// Maximum number of jobs that run once in the inventory of a node.
const MAX_LAST_RUNS: usize = 256;
/// The host paths that belong to the machine, and have no data of a job.
const SYSTEM_PATHS: [&str; 7] = [
    "/dev",
    "/proc",
    "/run",
    "/sys",
    "/var/run",
    "/etc/localtime",
    "/etc/timezone",
];

/// The parts of a backup that only one node knows.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeInventory {
    pub configuration: String,
    /// The services and schedules without a declaration that the node owns. They have no spec once they have stopped.
    undeclared: Vec<(JobId, Option<JobSpec>)>,
    /// The last runs of the jobs that run once.
    last_runs: Vec<LastRun>,
    /// The jobs of projects that run once, and have not ended.
    unfinished: Vec<String>,
    /// See [`starling_engine::declared::Declarations::command_sums`]. A node of 0.4.0 sends none.
    commands: Option<SortedMap<String, u64>>,
    pub certificates: Vec<(String, String)>,
    /// The names of all directories and container volumes.
    pub volumes: BTreeSet<String>,
    /// The volumes whose home it is. Other nodes do not list those of a worker until a job has used them there.
    pub(crate) homes: BTreeSet<String>,
    /// The state of those volumes.
    pub(crate) states: SortedMap<String, HomeState>,
}

/// See [`starling_engine::VolumeStatus`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HomeState {
    pub(crate) group: Vec<String>,
    pub(crate) unavailable: Option<String>,
    pub(crate) has_existed: bool,
    pub(crate) is_without_backup: bool,
}

#[derive(Serialize, Deserialize)]
struct LastRun {
    name: Name,
    submitted: (Time, JobId),
    /// Its spec, if it has succeeded.
    success: Option<JobSpec>,
}

/// The nodes that have responded.
pub type Inventories = SortedMap<NodeId, NodeInventory>;

impl NodeInventory {
    /// The caller adds the configuration, the certificates and the volumes on disk.
    pub fn of(engine: &Engine) -> Self {
        let me = Some(engine.gossip().me());
        let homes = engine
            .volumes()
            .filter(|home| home.node == me && !is_host_path(&home.volume));
        let states = engine.volume_status().into_iter().map(|status| {
            let state = HomeState {
                group: status.group,
                unavailable: status.unavailable,
                has_existed: status.has_existed,
                is_without_backup: status.is_without_backup,
            };
            (status.volume, state)
        });
        Self {
            undeclared: undeclared(engine),
            last_runs: last_runs(engine),
            unfinished: unfinished(engine),
            commands: Some(engine.declarations().command_sums()),
            homes: homes.map(|home| home.volume.clone()).collect(),
            states: states.collect(),
            ..Self::default()
        }
    }
}

fn undeclared(engine: &Engine) -> Vec<(JobId, Option<JobSpec>)> {
    let lasting = engine.jobs().filter(|job| {
        let spec = &job.spec;
        (spec.restart == Restart::Always || spec.schedule.is_some())
            && spec.run_of.is_none()
            && !spec.batch.needs_host()
            && !spec.attached
            && spec.version().is_none()
    });
    let lasting =
        lasting.filter(|job| engine.declarations().service(&name_of(&job.spec)).is_none());
    let jobs = lasting.map(|job| {
        let mut spec = job.spec.definition();
        if spec.schedule.is_none() && spec.sizing.count.is_none() && !spec.sharing.each_node {
            spec.count = job.awake_count().max(1);
        }
        let runs = job.state == JobState::Active
            && !job.is_scaled_to_zero()
            && !engine.is_replaced(job.id);
        (job.id, runs.then_some(spec))
    });
    jobs.collect()
}

/// Only projects with a service or schedule count, because the others have no state that a second run could damage.
fn last_runs(engine: &Engine) -> Vec<LastRun> {
    let table = engine.declarations();
    let projects = SortedSet::from_iter(table.services(None).map(|it| &it.name.0));
    let mut jobs = Vec::from_iter(engine.jobs().filter(|job| {
        let spec = &job.spec;
        spec.restart != Restart::Always
            && spec.schedule.is_none()
            && spec.run_of.is_none()
            && !spec.batch.needs_host()
            && !spec.name.is_empty()
            && projects.contains(&spec.project)
    }));
    jobs.order_by_key(|it| Reverse((it.submitted, it.id)));
    let mut names = SortedSet::new();
    let last = jobs
        .into_iter()
        .filter(|it| names.insert(name_of(&it.spec)))
        .take(MAX_LAST_RUNS);
    let runs = last.map(|job| LastRun {
        name: name_of(&job.spec),
        submitted: (job.submitted, job.id),
        success: (job.state == JobState::Finished && job.counts.succeeded == job.wanted())
            .then(|| job.spec.definition()),
    });
    runs.collect()
}

fn unfinished(engine: &Engine) -> Vec<String> {
    let jobs = engine.jobs().filter(|job| {
        let spec = &job.spec;
        job.state == JobState::Active
            && !spec.project.is_empty()
            && spec.restart != Restart::Always
            && spec.schedule.is_none()
            && spec.run_of.is_none()
    });
    let names = jobs.filter_map(|job| qualified(&job.spec.project, &job.spec.name));
    names.take(MAX_LAST_RUNS).collect()
}

/// The jobs whose last run on any of these nodes has succeeded, oldest first.
fn succeeded<'a>(nodes: impl Iterator<Item = &'a NodeInventory>) -> Vec<Encoded<JobSpec>> {
    let mut runs = Vec::from_iter(nodes.flat_map(|it| &it.last_runs));
    runs.order_by_key(|it| Reverse((it.submitted, it.success.is_some())));
    let mut names = SortedSet::new();
    runs.retain(|it| names.insert(&it.name));
    runs.iter()
        .rev()
        .filter_map(|it| it.success.clone().map(Encoded))
        .collect()
}

/// The name of each member, and the arguments of its grant.
pub fn members(engine: &Engine) -> Vec<(NodeId, String, String)> {
    let members = engine
        .gossip()
        .members()
        .filter(|it| !engine.roster().is_expelled(&it.node));
    let members = members
        .filter(|it| it.state != MemberState::Left || engine.roster().member(&it.node).is_some());
    let all = members.map(|it| {
        let role = if engine.roster().is_admin(&it.node) {
            "admin"
        } else {
            "worker"
        };
        let labels = engine
            .roster()
            .member(&it.node)
            .into_iter()
            .flat_map(|it| &it.labels);
        let grant = labels.fold(format!("--role {role}"), |text, (key, value)| {
            format!("{text} --label {key}={value}")
        });
        (
            it.node,
            node_ref(engine, &it.node).label().to_owned(),
            grant,
        )
    });
    all.collect()
}

/// The other members that are to be asked for their inventories.
pub fn peers(engine: &Engine) -> Vec<NodeId> {
    let members = engine.gossip().members();
    members
        .filter(|it| it.state.is_live() && it.node != engine.gossip().me() && it.fixed.is_some())
        .map(|it| it.node)
        .collect()
}

/// The admins that may have accepted commands, and have not responded. One that has announced its shutdown accepts none.
fn silent_admins(engine: &Engine, nodes: &Inventories) -> Vec<NodeId> {
    let (gossip, roster) = (engine.gossip(), engine.roster());
    // A node that has just started has yet to hear of the others, but its log lists them.
    let known = gossip.members().map(|member| member.node);
    let all = SortedSet::from_iter(known.chain(roster.members().keys().copied()));
    let silent = all.into_iter().filter(|node| {
        roster.is_admin(node) && !gossip.has_left(node) && !nodes.contains_key(node)
    });
    silent.collect()
}

/// The projects for which a reachable admin has other commands than this node, each with such an admin. The tables
/// agree again within moments.
pub fn differing_projects(engine: &Engine, nodes: &Inventories) -> SortedMap<String, NodeId> {
    let own = engine.declarations().command_sums();
    let mut differing = SortedMap::new();
    for (node, inventory) in nodes {
        if let Some(theirs) = &inventory.commands
            && engine.roster().is_admin(node)
            && *node != engine.gossip().me()
        {
            let projects = theirs.keys().filter(|it| own.get(*it) != theirs.get(*it));
            differing.extend(projects.map(|project| (project.clone(), *node)));
        }
    }
    differing
}

/// Adds the jobs, their sources and their repositories to a manifest. The jobs of the `previous` one stay if their
/// owners are unreachable.
pub fn add_jobs(engine: &Engine, nodes: &Inventories, previous: &[Job], manifest: &mut Manifest) {
    let label = |node: &NodeId| node_ref(engine, node).label().to_owned();
    let silent = silent_admins(engine, nodes);
    manifest.missing.extend(silent.iter().map(|node| {
        format!(
            "the admin node {} is unreachable, and may have other jobs; start it, or run `starling nodes rm`",
            label(node)
        )
    }));
    for (project, node) in differing_projects(engine, nodes) {
        manifest.missing.push(format!(
            "project {project}: {} has commands that this node lacks",
            label(&node)
        ));
    }
    add_declared(engine, manifest);
    let (admins, workers): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|(node, _)| engine.roster().is_admin(node));
    let [admins, workers] = [admins, workers]
        .map(|nodes| Vec::from_iter(nodes.into_iter().map(|(_, inventory)| inventory)));
    add_undeclared(manifest, previous, &admins, &workers, !silent.is_empty());
    manifest.succeeded = succeeded(admins.iter().copied());
    let projects = SortedSet::from_iter(manifest.jobs.iter().map(|job| &job.spec.0.project));
    manifest
        .succeeded
        .retain(|spec| projects.contains(&spec.0.project));
    let unfinished = admins.iter().flat_map(|inventory| &inventory.unfinished);
    let unfinished = unfinished.map(|name| format!("the unfinished job {name}, which runs once"));
    let uncovered = manifest.jobs.iter().flat_map(not_covered).chain(unfinished);
    let uncovered = SortedSet::from_iter(uncovered);
    manifest.not_covered.extend(uncovered);
}

/// Adds the declarations, which every admin has. The jobs that `down` or a later file has removed are none of them.
fn add_declared(engine: &Engine, manifest: &mut Manifest) {
    let table = engine.declarations();
    for service in table.services(None) {
        let (project, name) = &service.name;
        let name = qualified(project, name).unwrap_or_default();
        let mark = table.restore_mark(service);
        let is_stopped = !table.should_run(service);
        if is_stopped && mark.is_none() && table.last_switch(service) != Verb::Stop {
            continue;
        }
        let Some(goal) = table.goal(service) else {
            let text = format!("job {name}: this node has not received its definition");
            manifest.missing.push(text);
            continue;
        };
        if mark.is_some_and(|mark| mark.state == RestoreState::InProgress) {
            let text = format!("job {name}: a restore is replacing its volumes");
            manifest.missing.push(text);
        }
        // An update may still fail, and the restored service could not roll back.
        let serving = service
            .current
            .as_ref()
            .filter(|_| matches!(table.progress(service), Progress::Updating(_)));
        let serving = serving.and_then(|current| table.definition(current.spec));
        manifest
            .not_covered
            .extend(serving.map(|_| format!("the unfinished update of {name}")));
        manifest.jobs.push(Job {
            name,
            undeclared: None,
            count: goal.count,
            spec: Encoded(serving.unwrap_or(&goal.spec).definition()),
            is_waiting: !is_stopped && service.current.as_ref().is_none_or(|it| it.is_gated),
            is_stopped,
        });
        if let Some(source) = table.revisions(project).last().and_then(|it| it.1.source) {
            manifest.sources.insert(project.clone(), source.to_string());
        }
    }
    for follow in table.follows() {
        let revision = table.last_commit(&follow.project);
        let followed = follow.repository.clone().map(|repository| Followed {
            repository,
            commit: revision.and_then(|revision| revision.commit.clone()),
            poll: revision.and_then(|revision| revision.poll.clone()),
        });
        let entry = followed.map(|followed| (follow.project.clone(), Encoded(followed)));
        manifest.follows.extend(entry);
    }
}

fn add_undeclared(
    manifest: &mut Manifest,
    previous: &[Job],
    admins: &[&NodeInventory],
    workers: &[&NodeInventory],
    may_miss_jobs: bool,
) {
    // A restore signs the jobs, so a worker's word is not enough.
    let mut jobs = SortedMap::new();
    for (id, spec) in admins.iter().flat_map(|it| &it.undeclared) {
        let known = jobs.entry(*id).or_insert(spec.as_ref());
        *known = known.and(spec.as_ref());
    }
    // A worker has no table, so it also lists the older jobs that a declaration has adopted.
    let declared = SortedSet::from_iter(manifest.jobs.iter().map(|job| name_of(&job.spec.0)));
    let of_workers = workers.iter().flat_map(|it| &it.undeclared);
    let of_workers = of_workers.filter(|(_, spec)| {
        spec.as_ref()
            .is_some_and(|it| !declared.contains(&name_of(it)))
    });
    let id_of = |job: &Job| Some(job.undeclared.as_ref()?.0);
    let mut lost = SortedSet::from_iter(of_workers.map(|(id, _)| *id));
    lost.extend(previous.iter().filter(|_| may_miss_jobs).filter_map(id_of));
    for id in lost.into_iter().filter(|id| !jobs.contains_key(id)) {
        let text = format!("job {id}: no reachable admin node owns it");
        manifest.missing.push(text);
        let before = previous.iter().find(|job| id_of(job) == Some(id));
        manifest.jobs.extend(before.cloned());
    }
    for (id, spec) in jobs {
        manifest.jobs.extend(spec.map(|spec| Job {
            name: qualified(&spec.project, &spec.name).unwrap_or_else(|| id.to_string()),
            undeclared: Some(Encoded(id)),
            count: None,
            is_waiting: false,
            is_stopped: false,
            spec: Encoded(spec.clone()),
        }));
    }
}

/// The host paths in which a job has data or configuration.
pub fn host_paths(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.containers().flat_map(|container| &container.volumes);
    mounts.map(|mount| mount.source.as_str()).filter(|path| {
        path.starts_with('/')
            && !SYSTEM_PATHS
                .iter()
                .any(|it| Path::new(path).starts_with(it))
    })
}

fn not_covered(job: &Job) -> Vec<String> {
    let (name, spec) = (&job.name, &job.spec.0);
    let mut all =
        Vec::from_iter(host_paths(spec).map(|it| format!("the host path {it} of {name}")));
    if spec.has_anonymous_volumes() && (job.count > Some(1) || !spec.keeps_anonymous_volumes()) {
        all.push(format!("the anonymous volumes of {name}"));
    }
    all.extend(spec.vm.is_some().then(|| format!("the disks of {name}")));
    all
}
