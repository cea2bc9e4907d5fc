//! The state that a backup records, except the data of volumes, images and files.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use starling_api::ApiError;
use starling_api::text::qualified;
use starling_backup::manifest::{Encoded, Job, Manifest, Node};
use starling_engine::declared::{Progress, name_of};
use starling_engine::{Engine, JobState};
use starling_gossip::MemberState;
use starling_peer::secrets::Recipient;
use starling_secrets::Sealed;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_spec::labels::INGRESS_GRANT;
use starling_views::views::node_ref;
use starling_wire::declared::Name;
use starling_wire::local_data::is_host_path;
use starling_wire::{JobId, JobSpec, NodeId, Restart, Time};

use super::{calls, peers};
use crate::{Cluster, NodeService};

/// Number of nodes that are queried at a time.
const CONCURRENT_CALLS: usize = 8;
/// Maximum size of a node's configuration in bytes.
const MAX_CONFIGURATION: usize = 64 << 10;
/// Maximum number of jobs that run once in the inventory of a node.
const MAX_LAST_RUNS: usize = 256;
/// Number of a job's owners.
const OWNERS: usize = 3;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeInventory {
    configuration: String,
    /// The services and schedules without a declaration that the node owns. They have no spec once they have stopped.
    undeclared: Vec<(JobId, Option<JobSpec>)>,
    /// The last runs of the jobs that run once.
    last_runs: Vec<LastRun>,
    certificates: Vec<(String, String)>,
    /// The names of all directories and container volumes.
    pub(super) volumes: BTreeSet<String>,
    /// The volumes whose home it is. Other nodes do not list those of a worker until a job has used them there.
    pub(super) homes: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct LastRun {
    name: Name,
    submitted: (Time, JobId),
    /// Its spec, if it has succeeded.
    success: Option<JobSpec>,
}

/// The nodes that have responded.
pub(super) type Inventories = SortedMap<NodeId, NodeInventory>;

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

fn homes(engine: &Engine) -> BTreeSet<String> {
    let own = engine
        .volumes()
        .filter(|it| it.node == Some(engine.gossip().me()) && !is_host_path(&it.volume));
    own.map(|it| it.volume.clone()).collect()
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

/// Adds the declarations and users, which every admin has.
fn add_declared(engine: &Engine, manifest: &mut Manifest) {
    let (table, mut stopped) = (engine.declarations(), Vec::new());
    for service in table.services(None) {
        let (project, name) = (
            &service.name.0,
            qualified(&service.name.0, &service.name.1).unwrap_or_default(),
        );
        match table.goal(service) {
            Some(goal) if goal.runs && goal.count != Some(0) => {
                // An update may still fail, and the restored service could not roll back.
                let serving = service
                    .current
                    .as_ref()
                    .filter(|_| matches!(table.progress(service), Progress::Updating(_)));
                let serving = serving.and_then(|it| table.definition(it.spec));
                manifest
                    .not_covered
                    .extend(serving.map(|_| format!("the unfinished update of {name}")));
                let is_waiting = service.current.as_ref().is_none_or(|it| it.is_gated);
                manifest.jobs.push(Job {
                    name,
                    undeclared: None,
                    count: goal.count,
                    spec: Encoded(serving.unwrap_or(&goal.spec).definition()),
                    is_waiting,
                });
                let source = table.revisions(project).last().and_then(|it| it.1.source);
                manifest
                    .sources
                    .extend(source.map(|it| (project.clone(), it.to_string())));
            }
            Some(_) => stopped.push((project, name)),
            None => manifest.missing.push(format!(
                "job {name}: this node has not received its definition"
            )),
        }
    }
    stopped.retain(|(project, _)| {
        manifest
            .jobs
            .iter()
            .any(|it| it.spec.0.project == **project)
    });
    manifest.not_covered.extend(
        stopped
            .iter()
            .map(|(_, name)| format!("the stopped job {name}")),
    );
}

/// The name of each member, and the arguments of its grant.
fn members(engine: &Engine) -> Vec<(NodeId, String, String)> {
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

fn not_covered(job: &Job) -> Vec<String> {
    let (name, spec) = (&job.name, &job.spec.0);
    let mounts = spec
        .containers()
        .flat_map(|it| &it.volumes)
        .filter(|it| it.source.starts_with('/') && !it.read_only);
    let mut all = Vec::from_iter(mounts.map(|it| format!("the host path {} of {name}", it.source)));
    all.extend(
        spec.volumes_listed(spec.volumes_without_backup())
            .iter()
            .map(|it| format!("the volume {it}, which has backup=false")),
    );
    all.extend(
        (spec.has_anonymous_volumes() && (job.count > Some(1) || !spec.keeps_anonymous_volumes()))
            .then(|| format!("the anonymous volumes of {name}")),
    );
    all.extend(spec.vm.is_some().then(|| format!("the disks of {name}")));
    all
}

impl NodeService {
    pub(super) async fn backup_inventory(&self) -> Result<NodeInventory, ApiError> {
        Ok(NodeInventory {
            configuration: self.backups.0.configuration.clone(),
            undeclared: self.read(undeclared).await?,
            last_runs: self.read(last_runs).await?,
            homes: self.read(homes).await?,
            certificates: self.ingress.certificates_for_backup(),
            volumes: self.volumes.names().await.map_err(ApiError::internal)?,
        })
    }
}

impl Cluster {
    /// Fills a manifest. The parts of the `previous` one stay if their nodes are unreachable.
    pub(super) async fn take_inventory(
        &self,
        mut manifest: Manifest,
        previous: &Manifest,
        to: Recipient,
    ) -> Result<(Manifest, Inventories), ApiError> {
        let asked = stream::iter(self.local.read(peers).await?).map(|node| async move {
            Some((
                node,
                starling_peer::ask(&self.net, node, &calls::Inventory)
                    .await
                    .ok()?,
            ))
        });
        let answers: Vec<_> = asked.buffer_unordered(CONCURRENT_CALLS).collect().await;
        let mut nodes = Inventories::from_iter(answers.into_iter().flatten());
        nodes.insert(self.net.node(), self.local.backup_inventory().await?);
        let declared = move |engine: &Engine| {
            add_declared(engine, &mut manifest);
            (manifest, members(engine))
        };
        let (mut manifest, members) = self.local.read(declared).await?;
        let roster = std::sync::Arc::clone(&self.local.handle.roster().borrow());
        let silent_admins = members
            .iter()
            .filter(|it| roster.is_admin(&it.0) && !nodes.contains_key(&it.0))
            .count();
        for (node, name, grant) in members {
            let before = previous.nodes.get(&name).map(|it| &it.configuration);
            let configuration = nodes
                .get(&node)
                .map(|it| &it.configuration)
                .filter(|it| it.len() <= MAX_CONFIGURATION)
                .or(before);
            manifest.nodes.insert(
                name,
                Node {
                    configuration: configuration.cloned().unwrap_or_default(),
                    grant,
                },
            );
        }
        self.add_undeclared(&mut manifest, previous, &nodes, silent_admins >= OWNERS);
        manifest.succeeded =
            succeeded(nodes.iter().filter(|it| self.is_admin(it.0)).map(|it| it.1));
        manifest.succeeded.retain(|it| {
            manifest
                .jobs
                .iter()
                .any(|job| job.spec.0.project == it.0.project)
        });
        manifest.not_covered.extend(SortedSet::from_iter(
            manifest.jobs.iter().flat_map(not_covered),
        ));
        manifest.users = starling_trust::users::listed(&roster, self.local.handle.trust().date());
        manifest.projects = self.list_projects().await?.items;
        manifest.projects.retain(super::restore::has_settings);
        let is_same_key = previous.recipient.as_ref().is_some_and(|it| it.0 == to);
        if is_same_key && nodes.len() < manifest.nodes.len() {
            manifest.certificates.clone_from(&previous.certificates);
        }
        for (host, pem) in nodes
            .iter()
            .filter(|it| roster.granted(it.0, INGRESS_GRANT))
            .flat_map(|it| &it.1.certificates)
        {
            manifest.certificates.insert(
                host.clone(),
                Encoded(Sealed::new(to, host.as_bytes(), pem.as_bytes())?),
            );
        }
        let secrets = self
            .local
            .secrets
            .for_backup(
                to,
                if is_same_key {
                    &previous.secrets.0
                } else {
                    &[]
                },
            )
            .await?;
        let mut missing = SortedSet::from_iter(secrets.missing.iter().map(ToString::to_string));
        for spec in manifest.jobs.iter().map(|it| &it.spec.0) {
            let is_saved = |name: &str, version| {
                secrets.saved.iter().any(|it| {
                    it.id.project == spec.project
                        && it.id.name == name
                        && Some(it.id.version) == version
                })
            };
            missing.extend(
                spec.secrets
                    .iter()
                    .filter(|it| !is_saved(&it.name, it.version))
                    .filter_map(|it| qualified(&spec.project, &it.name)),
            );
        }
        manifest.missing.extend(
            missing
                .iter()
                .map(|it| format!("secret {it}: no reachable admin node has it")),
        );
        (manifest.recipient, manifest.secrets) = (Some(Encoded(to)), Encoded(secrets.saved));
        Ok((manifest, nodes))
    }

    fn add_undeclared(
        &self,
        manifest: &mut Manifest,
        previous: &Manifest,
        nodes: &Inventories,
        may_miss_jobs: bool,
    ) {
        // A restore signs the jobs, so a worker's word is not enough.
        let (admins, workers): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| self.is_admin(it.0));
        let mut jobs = SortedMap::new();
        for (id, spec) in admins.iter().flat_map(|it| &it.1.undeclared) {
            let known = jobs.entry(*id).or_insert(spec.as_ref());
            *known = known.and(spec.as_ref());
        }
        // A worker has no table, so it also lists the older jobs that a declaration has adopted.
        let declared = SortedSet::from_iter(manifest.jobs.iter().map(|it| name_of(&it.spec.0)));
        let mut lost = SortedSet::from_iter(
            workers
                .iter()
                .flat_map(|it| &it.1.undeclared)
                .filter(|it| {
                    it.1.as_ref()
                        .is_some_and(|spec| !declared.contains(&name_of(spec)))
                })
                .map(|it| it.0),
        );
        lost.extend(
            previous
                .jobs
                .iter()
                .filter(|_| may_miss_jobs)
                .filter_map(|it| Some(it.undeclared.as_ref()?.0)),
        );
        for id in lost.into_iter().filter(|it| !jobs.contains_key(it)) {
            manifest
                .missing
                .push(format!("job {id}: no reachable admin node owns it"));
            manifest.jobs.extend(
                previous
                    .jobs
                    .iter()
                    .find(|it| it.undeclared.as_ref().is_some_and(|it| it.0 == id))
                    .cloned(),
            );
        }
        for (id, spec) in jobs
            .into_iter()
            .filter_map(|(id, spec)| Some((id, spec?.clone())))
        {
            let name = qualified(&spec.project, &spec.name).unwrap_or_else(|| id.to_string());
            manifest.jobs.push(Job {
                name,
                undeclared: Some(Encoded(id)),
                count: None,
                is_waiting: false,
                spec: Encoded(spec),
            });
        }
    }
}
