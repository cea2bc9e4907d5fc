//! Compares the images of jobs with their registries, and pulls newer ones. One node of each architecture is asked.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use starling_api::fleet::{Freshness, ImageCheck};
use starling_api::{ApiError, ItemStream, JobState, codes};
use starling_engine::Engine;
use starling_engine::declared::{Change, name_of};
use starling_exec::{Latest, Lookup, LookupError};
use starling_http::Backend as _;
use starling_http::backend::fleet::ProjectFilter;
use starling_peer::ImageLookup;
use starling_sorted::SortedMap;
use starling_views::images::from_view;
use starling_views::views::node_ref;
use starling_wire::{Container, ImageId, JobId, JobSpec, NodeId, Pull, registry_host};
use tokio::time::Instant;

use super::LatestImage;
use crate::{Cluster, NodeService};

/// Number of jobs whose images are looked up at a time.
const CONCURRENT_JOBS: usize = 4;
/// Time for which pulled images wait for their `apply`.
const PULLED_TTL: Duration = Duration::from_mins(30);
/// Maximum number of images that wait.
const MAX_PULLED: usize = 4_096;
/// Interval at which the schedules of pulls are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The registry's image for each architecture, and whether it differs from the running one.
type Images = Vec<(ImageId, bool)>;
/// By project and image name, with the time of the pull.
type Waiting = SortedMap<(String, String), (Instant, Images)>;
/// The responses during one request, by node, project and image name. Jobs that share an image cause one lookup.
type Responses = Mutex<
    SortedMap<(NodeId, String, String), Arc<tokio::sync::OnceCell<Result<Latest, ApiError>>>>,
>;

/// The images that `apply --pull` has pulled, and not yet deployed.
#[derive(Clone, Debug, Default)]
pub struct PulledImages(Arc<Mutex<Waiting>>);

impl PulledImages {
    /// Removes the expired entries, and returns the others.
    fn current(&self) -> MutexGuard<'_, Waiting> {
        let mut all = self.0.lock();
        all.retain(|_, it| it.0.elapsed() < PULLED_TTL);
        all
    }

    pub(crate) fn get(&self, project: &str, image: &str) -> Images {
        self.current()
            .get(&(project.to_owned(), image.to_owned()))
            .map(|it| it.1.clone())
            .unwrap_or_default()
    }

    fn add(&self, project: &str, image: &str, mut images: Images) {
        let (mut all, key) = (self.current(), (project.to_owned(), image.to_owned()));
        // Another job of the file may run an older image under the same name.
        for (image, differs) in &mut images {
            *differs |= all
                .get(&key)
                .is_some_and(|it| it.1.iter().any(|it| it.1 && it.0.is_same(image)));
        }
        if all.len() < MAX_PULLED {
            all.insert(key, (Instant::now(), images));
        }
    }

    pub(crate) fn forget(&self, project: &str) {
        self.current().retain(|key, _| key.0 != project);
    }
}

/// A job that exists, with its recorded images.
struct Running {
    id: JobId,
    spec: JobSpec,
    hosts: Vec<NodeId>,
    /// Those whose task has its image.
    started: Vec<NodeId>,
}

/// For each architecture, the node that asks the registry, and a host of the job. For a pull, admins are preferred, because
/// other nodes run the image that the node names. Otherwise hosts are, because only they have the layers to compare.
fn nodes_for(
    engine: &Engine,
    spec: &JobSpec,
    hosts: &[NodeId],
    pulls: bool,
) -> SortedMap<String, (NodeId, NodeId)> {
    let gossip = engine.gossip();
    let mut by_arch: SortedMap<String, Vec<(NodeId, bool)>> = SortedMap::new();
    for member in gossip.members().filter(|it| it.state.is_live()) {
        if let Some((fixed, runtime)) = member
            .fixed
            .and_then(|it| Some((it, it.containers.as_ref()?)))
        {
            let suits = spec.constraints.iter().all(|it| it.met_by(&fixed.labels));
            by_arch
                .entry(runtime.arch.clone())
                .or_default()
                .push((member.node, suits));
        }
    }
    let choose = |(arch, nodes): (String, Vec<(NodeId, bool)>)| {
        let rank = |(node, suits): &&(NodeId, bool)| {
            (
                !pulls && hosts.contains(node),
                gossip.roster().is_admin(node),
                hosts.contains(node),
                *suits,
                *node == gossip.me(),
            )
        };
        let asked = nodes
            .iter()
            .max_by_key(rank)
            .filter(|_| nodes.iter().any(|it| it.1))?
            .0;
        let host = nodes
            .iter()
            .map(|it| it.0)
            .filter(|it| hosts.contains(it))
            .max_by_key(|it| *it == asked);
        Some((arch, (asked, host.unwrap_or(asked))))
    };
    by_arch.into_iter().filter_map(choose).collect()
}

impl NodeService {
    pub(crate) async fn latest_image(&self, lookup: ImageLookup) -> Result<Latest, ApiError> {
        let ImageLookup {
            image,
            project,
            job,
            asks_registry,
            pulls,
        } = lookup;
        let (lookup, login) = match asks_registry {
            false => (Lookup::Local, None),
            true => (
                if pulls { Lookup::Pull } else { Lookup::Check },
                self.secrets.registry_login(&project, &image, job).await?,
            ),
        };
        let found = self
            .contents
            .containers()
            .latest_image(&image, lookup, login)
            .await;
        found.map_err(|error| {
            let code = match error {
                LookupError::NotInRegistry(_) => codes::GONE,
                _ => codes::FAILED,
            };
            ApiError::new(code, error.to_string())
        })
    }
}

impl Cluster {
    async fn look_up(&self, node: NodeId, lookup: ImageLookup) -> Result<Latest, ApiError> {
        match node == self.net.node() {
            true => self.local.latest_image(lookup).await,
            false => starling_peer::ask(&self.net, node, &LatestImage(lookup)).await,
        }
    }

    async fn running(&self, reference: &str) -> Result<Running, ApiError> {
        let (id, owner) = self.find(&reference.parse()?).await?;
        let job = self.job_from(id, &owner, true).await?;
        let host = |task: &starling_api::TaskView| task.node.as_ref()?.id.parse().ok();
        let hosts = job.tasks.iter().filter_map(host).collect();
        let started = job
            .tasks
            .iter()
            .filter(|it| it.state == starling_api::TaskState::Running)
            .filter_map(host)
            .collect();
        let mut request = job.spec;
        request.count = request.count.max(1);
        let mut spec = starling_request::spec_from_request(request)?;
        let ids = |step: &str| {
            job.image_ids
                .iter()
                .filter(|it| it.step == step)
                .cloned()
                .map(from_view)
                .collect()
        };
        spec.container
            .iter_mut()
            .for_each(|it| it.resolved.ids = ids(""));
        for step in &mut spec.group.steps {
            step.container
                .iter_mut()
                .for_each(|it| it.resolved.ids = ids(&step.name));
        }
        Ok(Running {
            id,
            spec,
            hosts,
            started,
        })
    }

    /// Compares one image of a job with its registry, on each architecture.
    async fn compare(
        &self,
        spec: &JobSpec,
        image: &str,
        running: Option<&Running>,
        (pulls, responses): (bool, &Responses),
    ) -> (ImageCheck, Images) {
        let mut images = Images::new();
        let mut check = ImageCheck {
            project: spec.project.clone(),
            name: spec.name.clone(),
            image: image.to_owned(),
            state: Default::default(),
            latest: None,
            is_on_node: false,
            errors: Vec::new(),
        };
        let recorded = running.and_then(|it| it.spec.containers().find(|it| it.image == image));
        let recorded = recorded.map_or(&[][..], |it| &it.resolved.ids);
        let (wanted, hosts) = (
            spec.clone(),
            running.map(|it| it.hosts.clone()).unwrap_or_default(),
        );
        let nodes = self
            .local
            .read(move |engine| nodes_for(engine, &wanted, &hosts, pulls))
            .await
            .unwrap_or_default();
        if nodes.is_empty() {
            check.errors.push(
                "no reachable node meets the job's constraints and has a container runtime"
                    .to_owned(),
            );
        }
        let lookup = |asks_registry| ImageLookup {
            image: image.to_owned(),
            project: spec.project.clone(),
            job: running.map(|it| it.id),
            asks_registry,
            pulls,
        };
        let mut states = Vec::new();
        for (arch, (node, host)) in nodes {
            let own = match recorded.iter().find(|it| it.arch == arch) {
                Some(id) => Some(id.clone()),
                None => self
                    .look_up(host, lookup(false))
                    .await
                    .ok()
                    .and_then(|it| it.image),
            };
            if self.is_local_image(lookup(true), own.as_ref()).await {
                states.push(Freshness::Local);
                continue;
            }
            let key = (node, spec.project.clone(), image.to_owned());
            let response = Arc::clone(responses.lock().entry(key).or_default());
            match response
                .get_or_init(|| self.look_up(node, lookup(true)))
                .await
                .clone()
            {
                Ok(Latest {
                    repo_digest,
                    image: found,
                }) => {
                    let differs = own.as_ref().is_none_or(|own| {
                        own.repo_digest != repo_digest
                            && found.as_ref().is_none_or(|it| !own.is_same(it))
                    });
                    // A node that has never had the image runs nothing outdated.
                    let runs = own.is_some() || running.is_none_or(|it| it.started.contains(&host));
                    states.push(if differs && runs {
                        Freshness::Outdated
                    } else {
                        Freshness::Current
                    });
                    let found =
                        found.filter(|it| is_from(&it.repo_digest, image) && it.arch == arch);
                    images.extend(found.map(|mut it| {
                        (it.node, it.tagged_at_ms) = (String::new(), self.local.date_ms());
                        (it, differs && runs)
                    }));
                    check.latest = Some(repo_digest);
                }
                Err(error) => {
                    let name = self
                        .local
                        .read(move |engine| node_ref(engine, &node))
                        .await
                        .unwrap_or_default();
                    check
                        .errors
                        .push(format!("node {}: {}", name.label(), error.message));
                }
            }
        }
        check.state = states.into_iter().max().unwrap_or_default();
        if check.state == Freshness::Unknown {
            check.is_on_node = !self.contents.find_images(image).await.0.is_empty();
        }
        let (name, newer) = (name_of(spec), images.clone());
        let has_failed = move |engine: &Engine| {
            newer
                .iter()
                .any(|it| it.1 && engine.declarations().has_rolled_back(&name, &it.0))
        };
        if self.local.read(has_failed).await.unwrap_or(false) {
            check.state = Freshness::RolledBack;
        }
        (check, images)
    }

    /// Whether an image was built or loaded on a node. Its tag is then not looked up at Docker Hub, where it may belong to
    /// an unrelated image.
    async fn is_local_image(&self, lookup: ImageLookup, own: Option<&ImageId>) -> bool {
        if registry_host(&lookup.image).is_some()
            || own.is_some_and(|own| !own.repo_digest.is_empty())
        {
            return false;
        }
        // A copy from another node has no digest.
        let (offers, _) = self.contents.find_images(&lookup.image).await;
        let details = || {
            offers
                .iter()
                .filter_map(|(node, offer)| Some((node, offer.details.as_ref()?)))
        };
        if (own.is_none() && offers.is_empty())
            || details().any(|(_, image)| !image.repo_digest.is_empty())
        {
            return false;
        }
        // Some runtimes list a digest for every image. Only the registry knows whether it has that one.
        for (node, image) in details().filter(|(_, image)| !image.unconfirmed_digest.is_empty()) {
            let Ok(node) = node.parse() else { continue };
            let by_digest = ImageLookup {
                image: image.unconfirmed_digest.clone(),
                pulls: false,
                ..lookup.clone()
            };
            let confirmed = self.look_up(node, by_digest).await;
            if !confirmed.is_err_and(|error| error.code == codes::GONE) {
                return false;
            }
        }
        true
    }

    async fn compare_all(
        &self,
        spec: &JobSpec,
        running: Option<&Running>,
        how: (bool, &Responses),
    ) -> Vec<(ImageCheck, Images)> {
        let is_wanted = |it: &&Container| it.pull != Pull::Never && !it.image.contains('@');
        let names: starling_sorted::SortedSet<_> = spec
            .containers()
            .filter(is_wanted)
            .map(|it| it.image.clone())
            .collect();
        let mut all = Vec::new();
        for name in names {
            all.push(self.compare(spec, &name, running, how).await);
        }
        all
    }

    pub(super) async fn check_running(
        &self,
        projects: ProjectFilter,
    ) -> Result<ItemStream<ImageCheck>, ApiError> {
        let jobs = self.jobs().await?.items;
        let replaced = |id: &str| {
            jobs.iter()
                .filter_map(|it| it.update.as_ref())
                .any(|it| it.replaces == id && it.state != starling_api::UpdateState::TakenBack)
        };
        let is_rolled_back = |job: &starling_api::JobSummary| {
            job.update
                .as_ref()
                .is_some_and(|it| it.state == starling_api::UpdateState::TakenBack)
        };
        let current = jobs.iter().filter(|it| {
            it.state == JobState::Active
                && it.run_of.is_none()
                && projects(&it.project)
                && !replaced(&it.id)
                && !is_rolled_back(it)
        });
        let (cluster, responses) = (self.clone(), Arc::new(Responses::default()));
        let checks = stream::iter(Vec::from_iter(current.map(|it| it.id.clone()))).map(move |id| {
            let (cluster, responses) = (cluster.clone(), Arc::clone(&responses));
            async move {
                let checks = match cluster.running(&id).await {
                    Ok(job) if is_lasting(&job.spec) => {
                        cluster
                            .compare_all(&job.spec, Some(&job), (false, &responses))
                            .await
                    }
                    Err(error) if error.code != codes::NOT_FOUND => return vec![Err(error)],
                    _ => Vec::new(),
                };
                checks.into_iter().map(|it| Ok(it.0)).collect()
            }
        });
        Ok(Box::pin(
            checks.buffered(CONCURRENT_JOBS).flat_map(stream::iter),
        ))
    }

    pub(super) fn pull_for_apply(&self, jobs: Vec<JobSpec>) -> ItemStream<ImageCheck> {
        let (cluster, responses) = (self.clone(), Arc::new(Responses::default()));
        let checks = stream::iter(jobs).map(move |spec| {
            let (cluster, responses) = (cluster.clone(), Arc::clone(&responses));
            async move {
                let running = cluster.running(&spec.resolve_name(&spec.name)).await.ok();
                let checks = cluster
                    .compare_all(&spec, running.as_ref(), (true, &responses))
                    .await;
                Vec::from_iter(checks.into_iter().map(|(check, images)| {
                    cluster
                        .local
                        .pulled
                        .add(&check.project, &check.image, images);
                    Ok(check)
                }))
            }
        });
        Box::pin(checks.buffered(CONCURRENT_JOBS).flat_map(stream::iter))
    }

    /// Deploys newer images at the times in `update.pull`. Never returns.
    pub async fn pull_on_schedule(self) {
        let (mut handled, mut pace) = (SortedMap::new(), self.local.handle.pace());
        loop {
            pace.next(POLL_INTERVAL, false).await;
            let (due, responses) = (
                self.local.read(Engine::due_pulls).await.unwrap_or_default(),
                Responses::default(),
            );
            handled.retain(|name, _| due.iter().any(|it| name_of(&it.0) == *name));
            for (spec, planned) in due {
                if handled.insert(name_of(&spec), planned) == Some(planned) {
                    continue;
                }
                let name = spec.resolve_name(&spec.name);
                let result = self.pull_newer(spec, &responses).await;
                let failures = &mut self.local.handle.notes().failed_pulls;
                match result {
                    Ok(()) => drop(failures.remove(&name)),
                    Err(error) => drop(failures.insert(name, error.message)),
                }
            }
        }
    }

    async fn pull_newer(&self, spec: Arc<JobSpec>, responses: &Responses) -> Result<(), ApiError> {
        let name = name_of(&spec);
        let current = move |engine: &Engine| {
            Some(engine.declarations().service(&name)?.current.as_ref()?.job)
        };
        let Some(job) = self.local.read(current).await? else {
            return Ok(());
        };
        let running = self.running(&job.to_string()).await?;
        let (mut pulled, mut errors) = (JobSpec::clone(&spec), Vec::new());
        for (check, images) in self
            .compare_all(&spec, Some(&running), (true, responses))
            .await
        {
            errors.extend(
                check
                    .errors
                    .into_iter()
                    .filter(|_| check.state == Freshness::Unknown),
            );
            let users = pulled
                .containers_mut()
                .filter(|it| it.image == check.image && it.follows_tag());
            for container in users.filter(|_| check.state == Freshness::Outdated) {
                let has_recorded = !container.resolved.ids.is_empty();
                container
                    .resolved
                    .ids
                    .retain(|old| images.iter().all(|new| new.0.arch != old.arch));
                container
                    .resolved
                    .ids
                    .extend(images.iter().map(|it| it.0.clone()));
                container.resolved.previous.clear();
                if !has_recorded {
                    let (offers, _) = self.contents.find_images(&check.image).await;
                    self.note_previous_images(container, &offers);
                }
            }
        }
        if pulled != *spec
            && let Some(apply) = self
                .local
                .read(move |engine| engine.declarations().apply_pulled(&spec, pulled))
                .await?
        {
            self.write(Change::Apply(apply)).await?;
        }
        errors
            .first()
            .map_or(Ok(()), |it| Err(ApiError::new(codes::FAILED, it)))
    }
}

fn is_lasting(spec: &JobSpec) -> bool {
    spec.restart == starling_wire::Restart::Always || spec.schedule.is_some()
}

/// Whether a digest names the repository of an image.
fn is_from(repo_digest: &str, image: &str) -> bool {
    let rest = repo_digest
        .split_once('@')
        .and_then(|it| image.strip_prefix(it.0));
    rest.is_some_and(|tag| tag.is_empty() || (tag.starts_with(':') && !tag.contains('/')))
}
