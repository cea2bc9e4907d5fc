//! Jobs continue with the data that another tool, such as Docker Compose, has left on a node.
//!
//! Before a job is accepted, the nodes are asked what they have. `plan` decides from their answers, and the data becomes
//! an ordinary home before the first task is placed.

mod plan;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use starling_api::{ApiError, StoppedContainer, codes};
use starling_engine::declared::name_of;
use starling_engine::trust::could_run;
use starling_engine::{Command, Engine};
use starling_peer::{Inheritance, VolumeRequest};
use starling_placement::Constraint;
use starling_sorted::{SortedMap, SortedSet};
use starling_spawn::spawn_blocking;
use starling_views::views::node_ref;
use starling_wire::local_data::LocalData;
use starling_wire::{JobId, JobSpec, NodeId, Restart};
use tokio::time::{Instant, sleep, timeout};

use crate::{Cluster, NodeService};
use plan::{Arrival, Found, Plan, Surveyed};

starling_peer::calls! {
    VolumeRequest:
    pub(crate) Survey(sources: Vec<String>) -> Found;
    pub(crate) StopForeign(ids: Vec<String>) -> ();
    pub(crate) MoveIn(data: Inheritance) -> ();
}

/// Maximum time for a node to look at its runtime and its directories. A network file system may not respond.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time that `status` waits for the runtime's list of containers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum wait until this node knows the new homes, and the interval at which it checks that.
const HOME_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn failed(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(codes::UNAVAILABLE, error.to_string())
}

impl NodeService {
    /// `sources` are the names of volumes, and host paths.
    pub(crate) async fn survey(&self, sources: Vec<String>) -> Result<Found, ApiError> {
        let containers = self.volume_transfers.executor.containers();
        let survey = async {
            let (mut paths, names): (Vec<_>, Vec<_>) = sources
                .into_iter()
                .partition(|source| source.starts_with('/'));
            let has_entries =
                |path: &String| std::fs::read_dir(path).is_ok_and(|mut all| all.next().is_some());
            let paths = spawn_blocking(move || {
                paths.retain(has_entries);
                paths
            });
            let mut present = BTreeSet::from_iter(paths.await.map_err(failed)?);
            for name in names {
                let mountpoint = containers.volume_mountpoint(&name).await.map_err(failed)?;
                present.extend(mountpoint.map(|_| name));
            }
            // The data of a volume that was forgotten or has moved is about to be set aside.
            let stale = |engine: &Engine| Vec::from_iter(engine.stale_volumes().map(str::to_owned));
            for name in self.read(stale).await? {
                present.remove(&name);
            }
            Ok(Found {
                runtime: containers.runtime_identity(),
                containers: containers.foreign_containers().await.map_err(failed)?,
                anonymous: containers.anonymous_volumes(),
                present,
            })
        };
        let late = |_| failed("its container runtime or a file system does not respond");
        timeout(SURVEY_TIMEOUT, survey).await.map_err(late)?
    }

    pub(crate) async fn stop_foreign(&self, ids: &[String]) -> Result<(), ApiError> {
        let containers = self.volume_transfers.executor.containers();
        for id in ids {
            let stopped = containers.stop_foreign(id).await;
            stopped.map_err(|error| failed(format!("cannot stop container {id:.12}: {error}")))?;
        }
        Ok(())
    }

    /// The problems of the jobs here whose service Docker Compose has started again.
    pub(crate) async fn rival_containers(&self) -> Result<Vec<(JobId, String)>, ApiError> {
        let running = |engine: &Engine| {
            let held = engine.held().filter(|held| held.runs);
            let jobs: SortedSet<JobId> = held.map(|held| held.task.job).collect();
            let hosted = engine.hosted().filter(|hosted| jobs.contains(&hosted.job));
            let services = hosted.filter_map(|hosted| {
                let spec = hosted
                    .spec
                    .filter(|spec| spec.container.is_some() && !spec.project.is_empty())?;
                Some((name_of(spec), hosted.job))
            });
            services.collect::<SortedMap<_, _>>()
        };
        let services = self.read(running).await?;
        if services.is_empty() {
            return Ok(Vec::new());
        }
        // A runtime that does not respond is a problem of its own.
        let containers = self.volume_transfers.executor.containers();
        let others = timeout(STATUS_TIMEOUT, containers.running_foreign_containers()).await;
        let others = others.into_iter().flatten().flatten();
        let problems = others.filter(|other| !other.mounts.is_empty()).filter_map(|other| {
            let text = format!(
                "{}/{} also runs under Docker Compose, as {}, and may damage its data; stop that container",
                other.project, other.service, other.name
            );
            Some((*services.get(&(other.project, other.service))?, text))
        });
        Ok(problems.collect())
    }

    async fn has_home(&self, volume: &str) -> Result<bool, ApiError> {
        let volume = volume.to_owned();
        self.read(move |engine| engine.home_of(&volume).is_some())
            .await
    }

    pub(crate) async fn move_in(&self, data: Inheritance) -> Result<(), ApiError> {
        let containers = self.volume_transfers.executor.containers();
        for (service, paths) in data.anonymous {
            containers
                .adopt_anonymous_volumes(&service, paths)
                .map_err(failed)?;
        }
        for name in data.homes {
            // A simultaneous command may have given it a home.
            if !self.has_home(&name).await? {
                self.command(Command::AdoptVolume(name)).await?;
            }
        }
        Ok(())
    }
}

/// Whether a job can meet the data of another tool. A container without a project has to name it.
fn may_inherit(spec: &JobSpec) -> bool {
    let names_data = spec.kept_volumes().next().is_some() || spec.state_paths().next().is_some();
    spec.container.is_some() && (names_data || !spec.project.is_empty())
}

/// Looks up the nodes and homes of a job that is about to be accepted.
fn arrival(engine: &Engine, spec: JobSpec) -> Arrival {
    let (gossip, table) = (engine.gossip(), engine.declarations());
    let service = table
        .service(&name_of(&spec))
        .filter(|_| spec.is_declarable());
    let is_running = spec.replaces.is_some()
        || service.is_some_and(|service| table.should_run(service) && service.current.is_some());
    let (mut nodes, mut others) = (Vec::new(), Vec::new());
    for member in gossip.members() {
        let Some(fixed) = member
            .fixed
            .filter(|fixed| Constraint::runs_containers().met_by(&fixed.labels))
        else {
            continue;
        };
        // Data on a node that the job's constraints exclude is still its data. A worker could claim any volume.
        let is_admin = engine.roster().is_admin(&member.node);
        if could_run(gossip, &member.node, &fixed.labels, &spec) || (is_admin && !spec.is_pinned())
        {
            nodes.push(member.node);
        } else if is_admin && !spec.sharing.each_node {
            others.push(member.node);
        }
    }
    let is_own = |name: &&String| {
        LocalData::parse(name)
            .is_some_and(|data| data == LocalData::of(&spec, data.kind, data.path))
    };
    let rows = engine.volumes().filter(|home| home.node.is_some());
    let rows = rows
        .map(|home| &home.volume)
        .filter(is_own)
        .cloned()
        .collect();
    let homes = engine.homes_of(&spec, true).into_iter();
    Arrival {
        nodes,
        others,
        rows,
        homes: homes
            .filter_map(|home| Some((home.volume.clone(), home.node?)))
            .collect(),
        is_new_writer: !is_running && (spec.restart == Restart::Always || !spec.project.is_empty()),
        spec,
    }
}

impl Cluster {
    /// Asks the nodes, and decides.
    async fn plan_arrival(&self, mut specs: Vec<JobSpec>) -> Result<Plan, ApiError> {
        specs.retain(may_inherit);
        if specs.is_empty() {
            return Ok(Default::default());
        }
        let look = move |engine: &Engine| {
            let jobs = specs.into_iter().map(|spec| arrival(engine, spec));
            let jobs: Vec<Arrival> = jobs.filter(Arrival::has_questions).collect();
            let nodes: SortedSet<NodeId> = jobs
                .iter()
                .flat_map(|job| job.nodes.iter().chain(&job.others))
                .copied()
                .collect();
            let nodes = nodes.into_iter().map(|node| {
                let is_live = engine
                    .gossip()
                    .state(&node)
                    .is_some_and(|state| state.is_live());
                (node, node_ref(engine, &node), is_live)
            });
            let nodes: Vec<_> = nodes.collect();
            (jobs, nodes)
        };
        let (jobs, nodes) = self.local.read(look).await?;
        let homeless: BTreeSet<String> = jobs.iter().flat_map(Arrival::homeless).collect();
        let pinned = jobs.iter().flat_map(Arrival::pinned_volumes);
        let mut sources = homeless.clone();
        sources.extend(pinned.map(str::to_owned));
        let call = &Survey(Vec::from_iter(sources));
        let answers = join_all(nodes.into_iter().map(|(node, name, is_live)| async move {
            let found = match is_live {
                _ if node == self.net.node() => self.local.survey(call.0.clone()).await,
                true => starling_peer::ask(&self.net, node, call).await,
                false => Err(failed("it is unreachable")),
            };
            (node, name, found)
        }));
        let (mut surveyed, mut unchecked) = (SortedMap::new(), Vec::new());
        for (node, name, found) in answers.await {
            match found {
                Ok(found) => drop(surveyed.insert(node, Surveyed { name, found })),
                Err(error) => unchecked.push(format!("{}: {}", name.label(), error.message)),
            }
        }
        let mut plan = plan::plan(&jobs, &surveyed)?;
        plan.note_unchecked(&unchecked, &Vec::from_iter(homeless));
        Ok(plan)
    }

    /// Fails as [`Self::move_in`] would, and changes nothing. With `takes_over`, the jobs' own Compose projects may run.
    pub(crate) async fn check_arrival(
        &self,
        specs: Vec<JobSpec>,
        takes_over: bool,
    ) -> Result<(), ApiError> {
        self.plan_arrival(specs).await?.check(takes_over)
    }

    /// Stops the Compose projects that these jobs succeed.
    pub(crate) async fn stop_predecessors(
        &self,
        specs: Vec<JobSpec>,
    ) -> Result<Vec<StoppedContainer>, ApiError> {
        let plan = self.plan_arrival(specs).await?;
        plan.check(true)?;
        // Once they have stopped, nothing distinguishes their data from that of older containers.
        self.inherit(plan.inheritances).await?;
        let mut stopped = Vec::new();
        for (node, predecessors) in plan.predecessors {
            let containers = predecessors.containers.iter();
            self.stop_on(
                node,
                containers.map(|container| container.id.clone()).collect(),
            )
            .await?;
            stopped.extend(
                predecessors
                    .containers
                    .into_iter()
                    .map(|container| StoppedContainer {
                        name: container.name,
                        node: predecessors.node.clone(),
                    }),
            );
        }
        Ok(stopped)
    }

    /// Makes the existing data of these jobs their homes. Returns warnings for the user.
    pub(crate) async fn move_in(&self, specs: Vec<JobSpec>) -> Result<Vec<String>, ApiError> {
        let plan = self.plan_arrival(specs).await?;
        plan.check(false)?;
        for (node, ids) in plan.dormant {
            self.stop_on(node, ids.into_iter().collect()).await?;
        }
        self.inherit(plan.inheritances).await?;
        Ok(plan.warnings)
    }

    async fn stop_on(&self, node: NodeId, ids: Vec<String>) -> Result<(), ApiError> {
        match node == self.net.node() {
            true => self.local.stop_foreign(&ids).await,
            false => starling_peer::ask(&self.net, node, &StopForeign(ids)).await,
        }
    }

    async fn inherit(&self, inheritances: SortedMap<NodeId, Inheritance>) -> Result<(), ApiError> {
        for (node, data) in inheritances {
            let names = data.homes.clone();
            match node == self.net.node() {
                true => self.local.move_in(data).await?,
                false => starling_peer::ask(&self.net, node, &MoveIn(data)).await?,
            }
            let deadline = Instant::now() + HOME_TIMEOUT;
            for name in names {
                while !self.local.has_home(&name).await? {
                    if Instant::now() >= deadline {
                        let error =
                            failed(format!("the home of volume {name} has not been announced"));
                        return Err(error.with_remedy("repeat the command"));
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }
}
