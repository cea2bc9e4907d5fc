//! Selects the parts of a backup, places its volumes, and finds the data that a restore would replace.

use std::collections::BTreeSet;

use starling_api::{ApiError, NodeState, NodeView, VolumeKind, clipped, codes};
use starling_backup::inventory::host_paths;
use starling_backup::manifest::{Job, Manifest, Volume};
use starling_engine::Engine;
use starling_engine::declared::name_of;
use starling_http::Backend as _;
use starling_placement::constraint::replaced_names;
use starling_sorted::SortedSet;
use starling_spec::after::Condition;
use starling_views::views;
use starling_wire::NodeId;
use starling_wire::declared::{RestoreState, Transition};
use starling_wire::volumes::is_name;

use super::{Restore, has_settings};
use crate::job_logs::parse;

/// Maximum number of conflicts in an error.
const MAX_LISTED: usize = 20;

pub(super) struct Placement {
    pub(super) volume: Volume,
    pub(super) node: NodeId,
    node_name: String,
    pub(super) becomes_home: bool,
    /// Whether it may replace existing data.
    pub(super) replaces_data: bool,
}

impl Placement {
    pub(super) fn label(&self) -> String {
        format!("volume {} on {}", self.volume.name, self.node_name)
    }

    pub(super) fn journal_entry(&self) -> String {
        let node = if self.volume.has_home {
            ""
        } else {
            &self.node_name
        };
        format!("{} {} {node}", self.volume.name, self.volume.archive.file)
    }
}

fn is_live(node: &NodeView) -> bool {
    matches!(node.state, NodeState::Alive | NodeState::Suspect)
}

impl Restore {
    /// Changes nothing in the cluster.
    pub(super) async fn plan(&mut self) -> Result<Vec<Placement>, ApiError> {
        self.progress.step("comparing with the cluster", 0);
        if let Some(name) = self.request.map.keys().find(|it| {
            !self.manifest.nodes.contains_key(*it)
                && self
                    .manifest
                    .volumes
                    .iter()
                    .all(|volume| volume.node != **it)
        }) {
            let known = Vec::from_iter(
                self.manifest
                    .nodes
                    .keys()
                    .take(MAX_LISTED)
                    .map(String::as_str),
            )
            .join(", ");
            return Err(ApiError::invalid(
                "map",
                format!("the backup has no node `{}`", clipped(name)),
                format!("its nodes are {known}"),
            ));
        }
        self.select_parts()?;
        self.check_finished_steps();
        let manifest = &self.manifest;
        let has_sealed = !manifest.secrets.0.is_empty() || !manifest.certificates.is_empty();
        if has_sealed
            && manifest
                .recipient
                .as_ref()
                .is_none_or(|it| it.0 != self.key.public())
        {
            let remedy = "use the key file from the time of the backup; --volume works with either";
            return Err(ApiError::invalid(
                "key",
                "the backup's secrets are sealed to another key",
                remedy,
            ));
        }
        let secrets = self
            .cluster
            .local
            .secrets
            .conflicts(&manifest.secrets.0, &self.key)
            .await?;
        manifest
            .secrets
            .0
            .iter()
            .try_for_each(|it| it.open(&self.key).map(drop))?;
        let mut conflicts = BTreeSet::from_iter(secrets.iter().map(|it| format!("secret {it}")));
        let nodes = self.cluster.local.read(views::nodes).await?;
        self.map_nodes(&nodes)?;
        let held = self.held_projects().await?;
        let placements = self.place_volumes(&nodes, &held, &mut conflicts).await?;
        let running = self.compare_jobs(&held, &mut conflicts).await?;
        self.check_host_paths(&nodes, &running).await?;
        self.pause_schedules(&running).await?;
        for own in self
            .cluster
            .list_projects()
            .await?
            .items
            .iter()
            .filter(|it| has_settings(it))
        {
            let differs = |it: &&starling_api::ProjectView| {
                it.name == own.name
                    && (it.weight, &it.quota, &it.addresses)
                        != (own.weight, &own.quota, &own.addresses)
            };
            conflicts.extend(
                self.manifest
                    .projects
                    .iter()
                    .find(differs)
                    .map(|it| format!("settings of project {}", it.name)),
            );
        }
        for (id, image) in &self.manifest.images {
            let own = self
                .cluster
                .contents
                .containers()
                .inspect_image(&image.name)
                .await;
            if own.is_ok_and(|it| {
                it.is_some_and(|it| it.id != *id && !self.manifest.images.contains_key(&it.id))
            }) {
                conflicts.insert(format!("image {}", image.name));
            }
        }
        if conflicts.is_empty() || self.request.force {
            return Ok(placements);
        }
        let listed =
            Vec::from_iter(conflicts.iter().take(MAX_LISTED).map(String::as_str)).join(", ");
        let more = if conflicts.len() > MAX_LISTED {
            " and more"
        } else {
            ""
        };
        let text =
            format!("nothing was changed, because the cluster has other data for {listed}{more}");
        Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(
            "use --force to replace it; --volume NAME --as NEW restores a volume beside the present one",
        ))
    }

    fn select_parts(&mut self) -> Result<(), ApiError> {
        let (request, all) = (&self.request, &mut self.manifest);
        let absent = |field, name: &str| {
            ApiError::invalid(
                field,
                format!("the backup has no {field} `{}`", clipped(name)),
                "`--dry-run --force` without this flag lists its parts",
            )
        };
        match (&request.project, &request.volume, &request.rename) {
            (None, None, None) => {}
            (Some(project), None, None) => {
                all.jobs.retain(|it| it.spec.0.project == *project);
                all.follows.retain(|name, _| name == project);
                if all.jobs.is_empty() && all.follows.is_empty() {
                    return Err(absent("project", project));
                }
                let specs = || all.jobs.iter().map(|it| &it.spec.0);
                all.volumes
                    .retain(|volume| specs().any(|it| it.uses_volume(&volume.name)));
                all.succeeded.retain(|it| it.0.project == *project);
                let mut images = std::mem::take(&mut all.images);
                images.retain(|id, _| !all.image_names(id).is_empty());
                all.images = images;
                let source = all.sources.get(project);
                all.contents.retain(|hash, _| {
                    source == Some(hash)
                        || specs()
                            .flat_map(|it| it.contents())
                            .any(|it| it.hash.to_string() == *hash)
                });
                all.certificates.retain(|host, _| {
                    specs()
                        .flat_map(|it| it.published())
                        .any(|it| it.host == *host)
                });
                all.secrets.0.retain(|it| it.id.project == *project);
                all.projects.retain(|it| it.name == *project);
            }
            (None, Some(name), rename) if rename.as_deref().is_none_or(is_name) => {
                let mut volumes = Vec::from_iter(
                    all.volumes
                        .drain(..)
                        .filter(|it| it.name == *name || it.label() == *name),
                );
                let Some(first) = volumes.first().map(|it| it.name.clone()) else {
                    return Err(absent("volume", name));
                };
                volumes
                    .iter_mut()
                    .for_each(|it| it.name = rename.clone().unwrap_or_else(|| first.clone()));
                let missing = all
                    .missing
                    .drain(..)
                    .filter(|it| it.starts_with(&format!("volume {first}:")))
                    .collect();
                *all = Manifest {
                    id: all.id.clone(),
                    volumes,
                    missing,
                    ..Manifest::default()
                };
            }
            _ => {
                return Err(ApiError::invalid(
                    "volume",
                    "the selection or the new name is invalid",
                    "use --project, or --volume with an optional --as of at least two letters, digits, `_`, `.` and `-`",
                ));
            }
        }
        self.result.notes.extend(
            all.missing
                .iter()
                .map(|it| format!("the backup is partial: {it}")),
        );
        // A job must not start with an empty volume in place of one that the backup lacks.
        let names = all.missing.iter().filter_map(|text| {
            let (name, _) = text.strip_prefix("volume ")?.split_once(": ")?;
            Some(name)
        });
        let lost = names.filter(|name| {
            !all.volumes.iter().any(|it| it.name == *name)
                && all.jobs.iter().any(|it| it.spec.0.keeps_volume(name))
        });
        for name in SortedSet::from_iter(lost.map(str::to_owned)) {
            self.skip_users_of(&name);
        }
        Ok(())
    }

    /// A restored service does not wait for a job that runs once, such as a migration.
    fn check_finished_steps(&mut self) {
        let succeeded =
            SortedSet::from_iter(self.manifest.succeeded.iter().map(|it| name_of(&it.0)));
        let unrecorded = |job: &Job| {
            let steps = job
                .spec
                .0
                .after
                .iter()
                .filter(|it| it.condition == Condition::Succeeded);
            Vec::from_iter(
                steps
                    .map(|it| it.name.clone())
                    .filter(|it| !succeeded.contains(&(job.spec.0.project.clone(), it.clone()))),
            )
        };
        for job in self
            .manifest
            .jobs
            .extract_if(.., |it| it.is_waiting && !unrecorded(it).is_empty())
        {
            // The first poll then applies the commit, with the job that this one waits for.
            if let Some(followed) = self.manifest.follows.get_mut(&job.spec.0.project) {
                followed.0.commit = None;
            }
            self.result.problems.push(format!(
                "job {}: it was still waiting for {} to succeed; apply the project's file",
                job.name,
                unrecorded(&job).join(", ")
            ));
        }
        let all = self.manifest.jobs.iter().flat_map(|job| {
            unrecorded(job)
                .into_iter()
                .map(|it| format!("{}/{it}", job.spec.0.project))
        });
        self.result.notes.extend(SortedSet::from_iter(all).iter().map(|it| {
            format!("the backup has no result of {it}, which had expired or failed, so the next `apply` of its file runs it again")
        }));
    }

    /// Gives the former nodes their new names, in volumes and in constraints.
    fn map_nodes(&mut self, nodes: &[NodeView]) -> Result<(), ApiError> {
        let map = &self.request.map;
        if let Some(name) = map
            .values()
            .find(|name| !nodes.iter().any(|it| it.name == **name && is_live(it)))
        {
            return Err(ApiError::invalid(
                "map",
                format!("no reachable node is named `{}`", clipped(name)),
                "`starling nodes` lists them",
            ));
        }
        let constraints = self
            .manifest
            .jobs
            .iter_mut()
            .map(|it| &mut it.spec)
            .chain(&mut self.manifest.succeeded)
            .flat_map(|it| &mut it.0.constraints)
            .filter(|it| it.key == "name");
        for name in constraints
            .flat_map(|it| &mut it.values)
            .chain(self.manifest.volumes.iter_mut().map(|it| &mut it.node))
        {
            if let Some(new) = map.get(name) {
                name.clone_from(new);
            }
        }
        Ok(())
    }

    /// The node of the same name, or its replacement. A volume with a home may also go to another node that can run its jobs.
    fn node_for<'n>(&self, volume: &Volume, nodes: &'n [NodeView]) -> Option<&'n NodeView> {
        let users = || {
            self.manifest
                .jobs
                .iter()
                .map(|it| &it.spec.0)
                .filter(|it| it.uses_volume(&volume.name))
        };
        let able = nodes.iter().filter(|it| {
            is_live(it) && (volume.kind == VolumeKind::Process || it.containers.is_some())
        });
        let is_successor = |node: &NodeView| {
            node.name == volume.node || replaced_names(&node.labels).any(|name| name == volume.node)
        };
        let able = able.filter(|it| {
            is_successor(it)
                || volume.has_home && it.id.parse().is_ok_and(|id| self.cluster.is_admin(&id))
        });
        able.max_by_key(|node| {
            (
                is_successor(node),
                users()
                    .flat_map(|it| &it.constraints)
                    .all(|it| it.met_by(&node.labels)),
                node.is_self,
                &node.id,
            )
        })
    }

    async fn place_volumes(
        &mut self,
        nodes: &[NodeView],
        held: &BTreeSet<String>,
        conflicts: &mut BTreeSet<String>,
    ) -> Result<Vec<Placement>, ApiError> {
        let homes = self.cluster.list_volumes().await?.items;
        let (mut placements, mut volumes) = (Vec::<Placement>::new(), Vec::new());
        let specs = self.manifest.jobs.iter().map(|it| &it.spec.0);
        let pinned = Vec::from_iter(specs.filter(|it| it.is_pinned()));
        let names = self.manifest.volumes.iter().map(|it| it.name.clone());
        let local = SortedSet::from_iter(
            names.filter(|name| pinned.iter().any(|it| it.keeps_volume(name))),
        );
        let (mut unplaced, mut has_node) = (Vec::new(), SortedSet::new());
        for mut volume in std::mem::take(&mut self.manifest.volumes) {
            // A job that names its node would not follow a home elsewhere, and would start with an empty volume.
            let becomes_home = volume.has_home
                && !(local.contains(&volume.name) && homes.iter().any(|it| it.name == volume.name));
            volume.has_home &= !local.contains(&volume.name);
            let home = homes
                .iter()
                .find(|it| it.name == volume.name && volume.has_home);
            let live_home =
                home.and_then(|home| nodes.iter().find(|it| it.id == home.node.id && is_live(it)));
            // The volumes of a former node stay together, because a job may use several.
            let sibling = placements.iter().find(|it| {
                it.volume.node == volume.node
                    && volume.has_home
                    && self.shares_job(&it.volume, &volume)
            });
            let sibling = sibling
                .and_then(|sibling| nodes.iter().find(|it| it.id == sibling.node.to_string()));
            let Some(node) = live_home
                .or(sibling)
                .or_else(|| self.node_for(&volume, nodes))
            else {
                unplaced.push(volume);
                continue;
            };
            let placement = Placement {
                node: parse(&node.reference())?,
                node_name: node.name.clone(),
                becomes_home,
                replaces_data: self.request.force || self.is_held(&volume, held),
                volume,
            };
            if placements.iter().any(|it| {
                it.label() == placement.label() && it.volume.kind == placement.volume.kind
            }) {
                if self.is_on_each_node(&placement.volume) {
                    self.result.notes.push(format!(
                        "several former nodes had the {}, which gets the data of one",
                        placement.label()
                    ));
                    continue;
                }
                return Err(ApiError::invalid(
                    "map",
                    format!("two archives would become the {}", placement.label()),
                    "map their nodes to different ones",
                ));
            }
            has_node.insert(placement.volume.name.clone());
            let is_elsewhere = home.is_some() && live_home.is_none();
            if is_elsewhere
                || self
                    .cluster
                    .has_data_on(placement.node, placement.volume.name.clone())
                    .await?
            {
                if !self.request.force && self.was_restored(&placement).await? {
                    self.result.notes.push(format!(
                        "{} was restored before, and keeps its data",
                        placement.label()
                    ));
                    continue;
                }
                if !placement.replaces_data {
                    conflicts.insert(format!("volume {}", placement.volume.name));
                }
            }
            volumes.push(placement.volume.clone());
            placements.push(placement);
        }
        for volume in unplaced {
            let (label, old) = (volume.label(), &volume.node);
            let text = format!(
                "volume {label}: no node can take it; add the node {old}, or use --map {old}=NODE"
            );
            // A job that runs on each node needs no data of a node that no longer exists.
            if self.is_on_each_node(&volume) && has_node.contains(&volume.name) {
                self.result.notes.push(text);
            } else {
                self.result.problems.push(text);
                self.skip_users_of(&volume.name);
            }
        }
        self.manifest.volumes = volumes;
        Ok(placements)
    }

    /// The projects in which this restore had stopped services before the daemon's restart. No command has started them.
    async fn held_projects(&self) -> Result<BTreeSet<String>, ApiError> {
        let (backup, is_resumed) = (self.manifest.id.clone(), self.is_resumed);
        let held = move |engine: &Engine| {
            let marks = engine.declarations().restore_marks().filter(|(_, mark)| {
                is_resumed && mark.backup == backup && mark.state == RestoreState::InProgress
            });
            marks.map(|(service, _)| service.name.0.clone()).collect()
        };
        self.cluster.local.read(held).await
    }

    fn is_held(&self, volume: &Volume, held: &BTreeSet<String>) -> bool {
        let mut specs = self.manifest.jobs.iter().map(|job| &job.spec.0);
        specs.any(|spec| held.contains(&spec.project) && spec.uses_volume(&volume.name))
    }

    /// Whether an unfinished restore of this backup has filled a volume, which has not been replaced since.
    async fn was_restored(&self, placement: &Placement) -> Result<bool, ApiError> {
        let (journal, name) = (self.cluster.local.backups.journal(), &placement.volume.name);
        let (backup, volumes) = &journal.restored;
        let is_same = journal.terms.get(name) >= Some(&self.cluster.term_of(name).await?);
        Ok(*backup == self.manifest.id
            && volumes.contains(&placement.journal_entry())
            && (is_same || self.is_resumed))
    }

    /// Keeps a job stopped if no node has its host paths. The runtime would create empty directories in their place.
    async fn check_host_paths(
        &mut self,
        nodes: &[NodeView],
        running: &BTreeSet<String>,
    ) -> Result<(), ApiError> {
        let jobs = self.manifest.jobs.iter();
        let jobs = Vec::from_iter(
            jobs.filter(|it| !it.is_stopped && !running.contains(&it.name))
                .cloned(),
        );
        let paths = SortedSet::from_iter(jobs.iter().flat_map(|job| host_paths(&job.spec.0)));
        let paths = Vec::from_iter(paths.into_iter().map(str::to_owned));
        let (missing, _) = self.cluster.missing_on_nodes(&paths).await?;
        for job in jobs {
            let spec = &job.spec.0;
            let fitting = nodes
                .iter()
                .filter(|node| spec.constraints.iter().all(|it| it.met_by(&node.labels)));
            let lacking = fitting
                .filter_map(|node| missing.get(&node.id))
                .map(|missing| host_paths(spec).find(|path| missing.contains(*path)));
            let Some(&[path, ..]) = lacking.collect::<Option<Vec<_>>>().as_deref() else {
                continue;
            };
            let cause = format!("no node has its host path {path}, which backups do not cover");
            if job.undeclared.is_some() {
                self.skip_jobs(&cause, |other| other == spec);
                continue;
            }
            let cause = format!(
                "{cause}; put that back, and run `starling start {}`",
                job.name
            );
            self.result
                .problems
                .push(format!("job {}: {cause}", job.name));
            self.stopped
                .insert(name_of(spec), RestoreState::Failed(cause));
        }
        Ok(())
    }

    /// Pauses the schedules unless this cluster writes the backups. Otherwise the original may still run them.
    async fn pause_schedules(&mut self, running: &BTreeSet<String>) -> Result<(), ApiError> {
        let plan = self.cluster.stored_settings().await?.map(|it| it.plan);
        if plan.is_some_and(|plan| plan.target == self.repository.access.id() && !plan.is_paused) {
            return Ok(());
        }
        let mut has_paused = false;
        for job in &self.manifest.jobs {
            if job.spec.0.schedule.is_some() && !job.is_stopped && !running.contains(&job.name) {
                self.stopped
                    .entry(name_of(&job.spec.0))
                    .or_insert(RestoreState::Paused);
                has_paused = true;
            }
        }
        self.result.notes.extend(has_paused.then(|| {
            "schedules are paused; `starling backup resume` starts all of them, and `starling start JOB` one".to_owned()
        }));
        Ok(())
    }

    fn is_on_each_node(&self, volume: &Volume) -> bool {
        let mut users = self
            .manifest
            .jobs
            .iter()
            .map(|it| &it.spec.0)
            .filter(|it| it.uses_volume(&volume.name))
            .peekable();
        users.peek().is_some() && users.all(|it| it.sharing.each_node)
    }

    fn shares_job(&self, one: &Volume, other: &Volume) -> bool {
        self.manifest.jobs.iter().any(|job| {
            [one, other]
                .iter()
                .all(|volume| job.spec.0.uses_volume(&volume.name))
        })
    }

    /// Returns the names of the backup's jobs that run in the cluster.
    async fn compare_jobs(
        &mut self,
        held: &BTreeSet<String>,
        conflicts: &mut BTreeSet<String>,
    ) -> Result<BTreeSet<String>, ApiError> {
        let running = self.cluster.jobs().await?.items;
        let (jobs, force) = (std::mem::take(&mut self.manifest.jobs), self.request.force);
        // With --force the data returns to the time of the backup, so later results no longer count.
        self.manifest.succeeded.retain(|spec| {
            let mut namesakes = running
                .iter()
                .filter(|it| it.project == spec.0.project && it.name == spec.0.name);
            namesakes.all(|it| force && it.state.is_over())
        });
        let compare = move |engine: &Engine| {
            let table = engine.declarations();
            let compared = jobs.into_iter().map(|job| {
                let goal = table
                    .service(&name_of(&job.spec.0))
                    .and_then(|it| table.goal(it))
                    .filter(|it| it.runs);
                (
                    goal.map(|it| it.spec.transition_to(&job.spec.0) == Transition::Keep),
                    job,
                )
            });
            Vec::from_iter(compared)
        };
        let mut names_running = BTreeSet::new();
        for (is_same, job) in self.cluster.local.read(compare).await? {
            let is_running = running.iter().any(|it| {
                !it.state.is_over() && (it.qualified_name() == job.name || it.id == job.name)
            });
            names_running.extend(is_running.then(|| job.name.clone()));
            let is_held = held.contains(&job.spec.0.project);
            let names = self.manifest.volumes.iter().map(|it| &it.name);
            let replaced = SortedSet::from_iter(names.filter(|it| job.spec.0.uses_volume(it)));
            let has_several = replaced.len() > 1;
            if force && job.undeclared.is_some() && is_running && has_several {
                let text = format!(
                    "job {} would restart between the restores of its volumes",
                    job.name
                );
                return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy("stop it first"));
            }
            match is_same {
                _ if job.undeclared.is_some() && is_running => self
                    .result
                    .notes
                    .push(format!("job {} is running, and stays as it is", job.name)),
                Some(false) if self.is_resumed && !is_held => self.result.problems.push(format!(
                    "job {}: the cluster has another definition of it",
                    job.name
                )),
                _ if is_held => self.manifest.jobs.push(job),
                Some(true) if !force => self
                    .result
                    .notes
                    .push(format!("job {} has the same definition already", job.name)),
                _ => {
                    conflicts.extend((is_same == Some(false)).then(|| format!("job {}", job.name)));
                    self.manifest.jobs.push(job);
                }
            }
        }
        Ok(names_running)
    }
}
