//! Decides which existing data becomes the home of new jobs, and which containers stand in their way.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use starling_api::{ApiError, NodeRef, codes};
use starling_exec::ForeignContainer;
use starling_peer::Inheritance;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::local_data::{LocalData, LocalKind, state_path_names};
use starling_wire::{JobSpec, NodeId};

/// The result of a survey on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Found {
    /// Equal for nodes that share a container runtime, and therefore its data.
    pub(super) runtime: Option<String>,
    /// The requested volumes that exist, and the requested directories that are not empty.
    pub(super) present: BTreeSet<String>,
    pub(super) containers: Vec<ForeignContainer>,
    /// The anonymous volumes that Starling has for each service, by their paths.
    pub(super) anonymous: BTreeMap<String, BTreeMap<String, String>>,
}

pub(super) struct Surveyed {
    pub(super) name: NodeRef,
    pub(super) found: Found,
}

/// A job that is about to be accepted.
pub(super) struct Arrival {
    pub(super) spec: JobSpec,
    /// The nodes that may have its data.
    pub(super) nodes: Vec<NodeId>,
    /// The nodes that its pin excludes.
    pub(super) others: Vec<NodeId>,
    /// The rows of its local data that have a home.
    pub(super) rows: BTreeSet<String>,
    /// The homes that bind it already.
    pub(super) homes: SortedMap<String, NodeId>,
    /// Whether it is a service or a project's job that does not run yet. An update, and a single command on a volume that
    /// is in use, are no new risk.
    pub(super) is_new_writer: bool,
}

impl Arrival {
    /// The volumes and host paths that could give the job a home.
    pub(super) fn homeless(&self) -> Vec<String> {
        let volumes = self.spec.binding_volumes();
        let volumes = volumes.filter(|name| !self.homes.contains_key(*name));
        let is_free = self.homes.is_empty() && !self.spec.is_pinned();
        let paths = self
            .spec
            .state_paths()
            .chain(self.spec.read_paths())
            .filter(|_| is_free);
        volumes.map(str::to_owned).chain(paths).collect()
    }

    /// The volumes that a new pinned job expects on its node.
    pub(super) fn pinned_volumes(&self) -> impl Iterator<Item = &str> {
        let is_pinned = self.is_new_writer && self.spec.is_pinned();
        self.spec.kept_volumes().filter(move |_| is_pinned)
    }

    pub(super) fn has_questions(&self) -> bool {
        self.is_new_writer || !self.spec.project.is_empty() || !self.homeless().is_empty()
    }

    fn label(&self) -> String {
        self.spec.resolve_name(&self.spec.name)
    }

    /// Whether a container runs the same service under Compose.
    fn succeeds(&self, container: &ForeignContainer) -> bool {
        !container.project.is_empty()
            && container.project == self.spec.project
            && container.service == self.spec.name
    }

    /// The anonymous volumes of its predecessor that the job would use, by path.
    fn anonymous_volumes(&self, container: &ForeignContainer) -> BTreeMap<String, String> {
        let mounts = container.mounts.iter().filter(|mount| {
            self.succeeds(container)
                && mount.is_anonymous()
                && self.spec.keeps_anonymous_volume(&mount.target)
        });
        mounts
            .map(|mount| (mount.target.clone(), mount.source.clone()))
            .collect()
    }

    /// The first data of the job that a container can write to.
    fn data_of(&self, container: &ForeignContainer) -> Option<String> {
        let mounts = self.spec.containers().flat_map(|own| &own.volumes);
        let written = mounts.filter(|mount| mount.is_named() && !mount.read_only);
        let volumes: Vec<&str> = written.map(|mount| mount.source.as_str()).collect();
        let shared = container.mounts.iter().find_map(|mount| {
            let source = &mount.source;
            // A container that mounts a parent, such as a file manager, is not the same program.
            let is_same_path = self
                .spec
                .state_paths()
                .any(|path| Path::new(&path) == Path::new(source));
            match volumes.contains(&source.as_str()) {
                true => Some(format!("the volume {source}")),
                false => is_same_path.then(|| format!("the host path {source}")),
            }
        });
        let anonymous = self.anonymous_volumes(container).into_keys().next();
        shared.or_else(|| anonymous.map(|path| format!("the anonymous volume at {path}")))
    }
}

/// A container that writes to a job's data, or has another version of it.
struct Writer {
    problem: String,
    container: String,
    /// Its Compose project, if that is the job's.
    own_project: Option<String>,
}

/// The running containers of the jobs' Compose projects on one node, the newest first. A dependency is older than its users.
pub(super) struct Predecessors {
    pub(super) node: NodeRef,
    pub(super) containers: Vec<ForeignContainer>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) inheritances: SortedMap<NodeId, Inheritance>,
    pub(super) predecessors: SortedMap<NodeId, Predecessors>,
    /// The IDs of their stopped containers that would start beside the jobs after a reboot.
    pub(super) dormant: SortedMap<NodeId, BTreeSet<String>>,
    pub(super) warnings: Vec<String>,
    writers: Vec<Writer>,
    /// Why a take-over would not continue with the data of a Compose project.
    misses: Vec<String>,
}

impl Plan {
    /// Records the nodes that have not answered, each with the cause. `sources` were looked for.
    pub(super) fn note_unchecked(&mut self, nodes: &[String], sources: &[String]) {
        for node in nodes {
            if !sources.is_empty() {
                let sources = sources.join(", ");
                self.warnings.push(format!(
                    "warning: cannot look for existing data in {sources} on {node}"
                ));
            }
            if self.predecessors.is_empty() {
                self.misses
                    .push(format!("the Compose project may run on {node}"));
            }
        }
    }

    /// Fails if data would have two writers. With `takes_over`, the jobs' own Compose projects are about to stop, and the
    /// jobs must get their data.
    pub(super) fn check(&self, takes_over: bool) -> Result<(), ApiError> {
        if let Some(miss) = self.misses.first().filter(|_| takes_over) {
            let remedy = "make sure that the node is up and that no --on excludes it, or omit --take-over to run the jobs without its data";
            return Err(ApiError::new(codes::IMPOSSIBLE, miss.clone()).with_remedy(remedy));
        }
        let mut writers = self.writers.iter();
        let Some(writer) = writers.find(|writer| !takes_over || writer.own_project.is_none())
        else {
            return Ok(());
        };
        let remedy = match &writer.own_project {
            Some(project) => format!(
                "`starling apply --take-over` stops the Compose project {project}, and continues with its data"
            ),
            None => format!(
                "stop or remove {} first; or mount the data with `ro`, or use --on NODE and mark a host path that both may write to as `shared`",
                writer.container
            ),
        };
        Err(ApiError::new(codes::IMPOSSIBLE, writer.problem.clone()).with_remedy(remedy))
    }

    fn inherit(&mut self, node: NodeId) -> &mut Inheritance {
        self.inheritances.entry(node).or_default()
    }
}

/// The surveyed nodes of one job. Of those that share a runtime, only one counts: a home, or else the first.
struct Sites<'a>(Vec<(NodeId, &'a Surveyed)>);

impl<'a> Sites<'a> {
    fn of(job: &Arrival, surveyed: &'a SortedMap<NodeId, Surveyed>) -> Self {
        let homes = job.homes.values().filter(|node| job.nodes.contains(node));
        let nodes = homes.chain(&job.nodes);
        let sites = nodes.filter_map(|node| Some((*node, surveyed.get(node)?)));
        let mut seen = SortedSet::new();
        let is_first = |(node, site): &(NodeId, &Surveyed)| {
            seen.insert(
                site.found
                    .runtime
                    .clone()
                    .unwrap_or_else(|| node.to_string()),
            )
        };
        Self(sites.filter(is_first).collect())
    }

    fn with(&self, has: impl Fn(&Found) -> bool) -> Vec<(NodeId, &'a Surveyed)> {
        let sites = self.0.iter().copied();
        sites.filter(|(_, site)| has(&site.found)).collect()
    }
}

fn ambiguous(what: &str, sites: &[(NodeId, &Surveyed)], remedy: String) -> ApiError {
    let names: Vec<&str> = sites.iter().map(|(_, site)| site.name.label()).collect();
    let text = format!("{what} exists on several nodes: {}", names.join(", "));
    ApiError::new(codes::AMBIGUOUS, text).with_remedy(remedy)
}

/// Fails if several nodes have the data of a job, or if Compose runs it beside its home.
pub(super) fn plan(
    jobs: &[Arrival],
    surveyed: &SortedMap<NodeId, Surveyed>,
) -> Result<Plan, ApiError> {
    let mut plan = Plan::default();
    for job in jobs {
        let sites = Sites::of(job, surveyed);
        let home = inherit_volumes(&mut plan, job, &sites)?;
        let home = home.or_else(|| job.homes.values().next().copied());
        if job.is_new_writer {
            inherit_local_data(&mut plan, job, &sites, home)?;
            let stranded = stranded_predecessor(job, surveyed, home);
            if let Some(text) = stranded.as_ref().filter(|_| !job.spec.is_pinned()) {
                let remedy = "stop that container, which has other data than the job; `starling volume ls` shows the home, and `starling volume adopt NAME NODE --force` changes it";
                return Err(ApiError::new(codes::IMPOSSIBLE, text.clone()).with_remedy(remedy));
            }
            if let Some(text) = stranded.or_else(|| stranded_volume(job, surveyed)) {
                plan.warnings.push(format!("warning: {text}"));
                plan.misses.push(text);
            }
        }
        find_writers(&mut plan, job, &sites, home);
    }
    Ok(plan)
}

/// Returns the node of a volume that the job inherits.
fn inherit_volumes(
    plan: &mut Plan,
    job: &Arrival,
    sites: &Sites<'_>,
) -> Result<Option<NodeId>, ApiError> {
    let mut home = None;
    for name in job
        .homeless()
        .into_iter()
        .filter(|name| !name.starts_with('/'))
    {
        match sites.with(|found| found.present.contains(&name))[..] {
            [] => {}
            [(node, _)] => {
                home = Some(node);
                plan.inherit(node).homes.insert(name);
            }
            ref several => {
                let remedy = format!(
                    "choose the one with the data by `starling volume adopt {name} NODE`, or pin the job with --on NODE"
                );
                return Err(ambiguous(&format!("volume {name}"), several, remedy));
            }
        }
    }
    Ok(home)
}

/// Ties a job to the host paths and anonymous volumes of its predecessor.
fn inherit_local_data(
    plan: &mut Plan,
    job: &Arrival,
    sites: &Sites<'_>,
    home: Option<NodeId>,
) -> Result<(), ApiError> {
    let predecessor = |found: &Found, must_run: bool| {
        let mut containers = found.containers.iter();
        let is_match = |container: &&ForeignContainer| {
            job.succeeds(container)
                && job.data_of(container).is_some()
                && (container.is_active || !must_run)
        };
        containers.find(is_match).cloned()
    };
    let among = |must_run| {
        let mut all = sites.with(|found| predecessor(found, must_run).is_some());
        all.retain(|(node, _)| home.is_none_or(|home| home == *node));
        all
    };
    let must_run = !among(true).is_empty();
    let (node, site) = match among(must_run)[..] {
        [only] => only,
        [] if home.is_none() => return inherit_directories(plan, job, sites),
        [] => return Ok(()),
        // Each node of such a job continues with its own directories.
        _ if job.spec.sharing.each_node => return Ok(()),
        ref several => {
            let what = format!("a Compose container with the data of {}", job.label());
            let remedy = "choose one with --on NODE, or remove the other containers".to_owned();
            return Err(ambiguous(&what, several, remedy));
        }
    };
    let container = predecessor(&site.found, must_run).unwrap_or_default();
    let mut anonymous = job.anonymous_volumes(&container);
    let rows = anonymous
        .keys()
        .map(|path| LocalData::of(&job.spec, LocalKind::Anonymous, path).name());
    let rows = rows.chain(state_path_names(&job.spec));
    let rows: Vec<String> = rows.filter(|name| !job.rows.contains(name)).collect();
    if !rows.is_empty() {
        plan.inherit(node).homes.extend(rows);
    }

    // Compose creates another volume after `down`. Only the user knows which of the two has the current data.
    let service = format!("{}/{}", job.spec.project, job.spec.name);
    let own = |path: &String| site.found.anonymous.get(&service)?.get(path);
    anonymous.retain(|path, volume| own(path) != Some(volume));
    if let Some(path) = anonymous.keys().find(|path| own(path).is_some()) {
        plan.writers.push(Writer {
            problem: format!(
                "{service} has had another anonymous volume at {path} than the container {} on {}; remove that container to keep the former",
                container.name,
                site.name.label()
            ),
            container: container.name.clone(),
            own_project: Some(container.project.clone()),
        });
    }
    if !anonymous.is_empty() {
        plan.inherit(node).anonymous.insert(service, anonymous);
    }
    Ok(())
}

/// Describes a predecessor that runs with its data on a node where the job will not.
fn stranded_predecessor(
    job: &Arrival,
    surveyed: &SortedMap<NodeId, Surveyed>,
    home: Option<NodeId>,
) -> Option<String> {
    let runs_predecessor = |site: &&Surveyed| {
        let mut containers = site.found.containers.iter();
        containers.any(|container| {
            container.is_active && job.succeeds(container) && job.data_of(container).is_some()
        })
    };
    let site = |node: &NodeId| surveyed.get(node).filter(runs_predecessor);
    let mut possible = job
        .nodes
        .iter()
        .filter(|node| home.is_none_or(|home| home == **node));
    if possible.any(|node| site(node).is_some()) {
        return None;
    }
    let site = job.nodes.iter().chain(&job.others).find_map(site)?;
    let tie = match job.spec.is_pinned() {
        true => "is pinned to",
        false => "has its home on",
    };
    Some(format!(
        "Compose runs {} with its data on {}, but the job {tie} another node",
        job.label(),
        site.name.label()
    ))
}

/// Describes a volume that exists only on a node that the job's pin excludes, as after `docker compose down`.
fn stranded_volume(job: &Arrival, surveyed: &SortedMap<NodeId, Surveyed>) -> Option<String> {
    job.pinned_volumes().find_map(|name| {
        let has_volume = |site: &&Surveyed| site.found.present.contains(name);
        let is_absent = |node| surveyed.get(node).is_some_and(|site| !has_volume(&site));
        if !job.nodes.iter().all(is_absent) {
            return None;
        }
        let mut others = job.others.iter().filter_map(|node| surveyed.get(node));
        Some(format!(
            "the volume {name} is on {}, but {} is pinned to another node, where it starts with an empty one",
            others.find(has_volume)?.name.label(),
            job.label()
        ))
    })
}

/// Ties a job without a predecessor to the only node on which its directories have files.
fn inherit_directories(plan: &mut Plan, job: &Arrival, sites: &Sites<'_>) -> Result<(), ApiError> {
    if sites.0.len() < 2 {
        return Ok(());
    }
    let written = job.spec.state_paths().map(|path| (path, true));
    for (path, is_written) in written.chain(job.spec.read_paths().map(|path| (path, false))) {
        match sites.with(|found| found.present.contains(&path))[..] {
            [(node, _)] => {
                let row = LocalData::of(&job.spec, LocalKind::HostPath, &path).name();
                plan.inherit(node).homes.insert(row);
                break;
            }
            ref several @ [_, _, ..] if is_written => {
                let remedy = "choose the node with the data by --on NODE, or mark the path as `shared` if all have the same";
                return Err(ambiguous(
                    &format!("data in {path}"),
                    several,
                    remedy.to_owned(),
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Lists the running containers on the nodes where the job may start.
fn find_writers(plan: &mut Plan, job: &Arrival, sites: &Sites<'_>, home: Option<NodeId>) {
    for (node, site) in &sites.0 {
        if home.is_some_and(|home| home != *node) {
            continue;
        }
        let active = || {
            site.found
                .containers
                .iter()
                .filter(|container| container.is_active)
        };
        let is_own = |container: &ForeignContainer| {
            !container.project.is_empty() && container.project == job.spec.project
        };
        let mut is_succeeded = active().any(|container| job.succeeds(container));
        for container in &site.found.containers {
            // A job that runs already has shared its data with the other services before.
            let matters = (container.is_active || container.is_dormant)
                && (job.is_new_writer || job.succeeds(container));
            let Some(data) = job.data_of(container).filter(|_| matters) else {
                continue;
            };
            if container.is_dormant && is_own(container) {
                plan.dormant
                    .entry(*node)
                    .or_default()
                    .insert(container.id.clone());
                continue;
            }
            let verb = match container.is_dormant {
                true => "starts after a reboot and writes",
                false => "writes",
            };
            is_succeeded |= is_own(container);
            plan.writers.push(Writer {
                problem: format!(
                    "the container {} on {} {verb} to {data}, which {} would use too",
                    container.name,
                    site.name.label(),
                    job.label()
                ),
                container: container.name.clone(),
                own_project: is_own(container).then(|| container.project.clone()),
            });
        }
        if is_succeeded {
            let known = plan
                .predecessors
                .entry(*node)
                .or_insert_with(|| Predecessors {
                    node: site.name.clone(),
                    containers: Vec::new(),
                });
            for container in active().filter(|container| is_own(container)) {
                if !known.containers.contains(container) {
                    known.containers.push(container.clone());
                }
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
