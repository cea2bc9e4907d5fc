//! Resolves an image name to one image ID per CPU architecture, from the images in the nodes' container runtimes.
//!
//! Nodes can have different images under one tag. A first version takes the image of the node that accepts the job, or
//! else the newest. A later version keeps the recorded image unless a user has put a newer one on some node, or has
//! moved the tag on the node that it came from. So a stale copy never replaces a deployed image.

use std::collections::BTreeSet;

use futures::future::join_all;
use jiff::Timestamp;
use starling_api::{ApiError, ImageStatus, JobDetail, PullPolicy};
use starling_exec::processors_for;
use starling_http::JobRef;
use starling_sorted::{Order as _, SortedSet};
use starling_transfer::Offer;
use starling_views::images::{from_view, view};
use starling_wire::{Container, ImageId, JobSpec, Pull, Restart, Step};

use crate::Cluster;

/// An image with the requested name on one node.
#[derive(Clone, Debug)]
struct Candidate {
    image: ImageId,
    /// When it was built, in milliseconds since 1970.
    created_ms: u64,
    /// Whether its node fetched it for a task. Such a copy was not chosen by a user.
    cached: bool,
    /// Whether it is on the node that resolves the name.
    is_local: bool,
}

impl Candidate {
    fn new((node, offer): &(String, Offer), me: &str) -> Option<Self> {
        let details = offer.details.as_ref()?;
        let millis = |text: &str| {
            let time = text.parse::<Timestamp>().ok();
            time.and_then(|time| u64::try_from(time.as_millisecond()).ok())
        };
        let created_ms = millis(&details.created).unwrap_or(0);
        let tagged_ms = millis(&details.tagged).filter(|_| !details.cached);
        let mut image = ImageId {
            arch: offer.arch.clone(),
            id: offer.id.clone(),
            node: node.clone(),
            ..ImageId::default()
        };
        image.fingerprint.clone_from(&details.fingerprint);
        image.repo_digest.clone_from(&details.repo_digest);
        image.tagged_at_ms = created_ms.max(tagged_ms.unwrap_or(0));
        Some(Self {
            image,
            created_ms,
            cached: details.cached,
            is_local: node == me,
        })
    }
}

/// The previous version of a job, with the same image name.
#[derive(Debug)]
struct Previous {
    ids: Vec<ImageId>,
    submitted_ms: u64,
    is_finished: bool,
}

impl Previous {
    /// `step` is empty for the main container.
    fn of(job: &JobDetail, step: &str) -> Self {
        let ids = job.image_ids.iter().filter(|id| id.step == step);
        Self {
            ids: ids.cloned().map(from_view).collect(),
            submitted_ms: job.summary.submitted_at_ms,
            is_finished: job.summary.state.is_over(),
        }
    }

    fn is_superseded_by(&self, found: &Candidate) -> bool {
        let image = &found.image;
        !found.cached
            && match self.ids.iter().find(|id| id.arch == image.arch) {
                Some(recorded) if recorded.is_same(image) => false,
                Some(recorded) => {
                    image.node == recorded.node || image.tagged_at_ms > recorded.tagged_at_ms
                }
                // Without a recorded ID, only an image that did not exist yet is certain to differ.
                None => found.created_ms > self.submitted_ms,
            }
    }
}

/// The images for a new version of a job. Each comes with whether it supersedes that of the previous version.
fn choose(found: &[Candidate], previous: Option<&Previous>) -> Vec<(ImageId, bool)> {
    let recorded = previous.map_or(&[][..], |previous| &previous.ids);
    let images = found.iter().map(|it| &it.image).chain(recorded);
    let archs: SortedSet<&str> = images.map(|image| image.arch.as_str()).collect();
    let choose_for = |arch: &str| {
        let all = || found.iter().filter(|it| it.image.arch == arch);
        let recorded = recorded.iter().find(|id| id.arch == arch);
        let rank = |it: &&Candidate| {
            let (by_user, has_registry) = (!it.cached, !it.image.repo_digest.is_empty());
            let time = it.image.tagged_at_ms;
            (by_user, by_user && it.is_local, time, has_registry)
        };
        let newer = all().filter(|it| previous.is_some_and(|old| old.is_superseded_by(it)));
        let newer = newer.max_by_key(rank);
        // The image of a finished job is reused only while some node still has it under this name.
        let is_kept = |id: &&ImageId| {
            previous.is_some_and(|old| !old.is_finished) || all().any(|it| it.image.is_same(id))
        };
        if let (None, Some(kept)) = (newer, recorded.filter(is_kept)) {
            return Some((kept.clone(), false));
        }
        let mut image = newer.or_else(|| all().max_by_key(rank))?.image.clone();
        let seen = all().map(|it| &it.image).chain(recorded);
        image.tagged_at_ms = seen.map(|image| image.tagged_at_ms).max()?;
        Some((image, newer.is_some()))
    };
    archs.into_iter().filter_map(choose_for).collect()
}

/// Whether a job records image IDs. A digest needs none, and `pull = "always"` asks for the registry's latest image.
fn is_recorded(image: &str, pulls_always: bool) -> bool {
    !image.contains('@') && !pulls_always
}

/// Whether a job would record image IDs if it were submitted again, and has none.
pub(crate) fn lacks_image_ids(job: &JobDetail) -> bool {
    Previous::of(job, "").ids.is_empty() && recorded_name(job).is_some()
}

fn recorded_name(job: &JobDetail) -> Option<&str> {
    let pulls_always = job.spec.pull == Some(PullPolicy::Always);
    let name = job.spec.image.as_deref();
    name.filter(|name| is_recorded(name, pulls_always))
}

/// The name and the image of each step that records image IDs. A step with the job's image uses the job's IDs.
fn recorded_steps(job: &JobDetail) -> impl Iterator<Item = (&str, &str)> {
    job.spec.steps().filter_map(|step| {
        let image = step
            .image
            .as_deref()
            .filter(|_| step.image != job.spec.image)?;
        is_recorded(image, step.pull == Some(PullPolicy::Always)).then_some((&*step.name, image))
    })
}

/// The CPU types that can run an image, if no registry is known to have it. A registry may have it for others too.
fn processors(offers: &[(String, Offer)]) -> Vec<String> {
    let offers = offers.iter().map(|(_, offer)| offer);
    if offers.clone().any(|it| !it.local || it.arch.is_empty()) {
        return Vec::new();
    }
    let processors = offers.flat_map(|offer| processors_for(&offer.arch));
    processors.collect::<SortedSet<_>>().into_iter().collect()
}

/// The paths at which the images declare a volume and the container mounts nothing.
fn anonymous_volumes(container: &Container, offers: &[(String, Offer)]) -> BTreeSet<String> {
    let details = offers.iter().filter_map(|(_, it)| it.details.as_ref());
    let declared: Vec<String> = details.flat_map(|it| it.volumes.clone()).collect();
    let mut paths = container.anonymous_volumes(&declared);
    let listed = container.anonymous_volumes(&[]);
    paths.retain(|path| !listed.contains(path));
    paths
}

impl Cluster {
    /// Records in a new job which images it runs, and on which CPU types. Returns warnings for the user.
    pub(crate) async fn resolve_image(&self, spec: &mut JobSpec) -> Vec<String> {
        let Some(name) = spec.container.as_ref().map(|it| it.image.clone()) else {
            return Vec::new();
        };
        let (found, previous) = (self.contents.find_images(&name), self.previous(spec));
        let ((offers, is_complete), previous) = tokio::join!(found, previous);
        let steps = spec.group.steps.iter_mut();
        let steps = steps.filter(|step| step.container.iter().any(|it| it.image != name));
        join_all(steps.map(|step| self.resolve_step(step, &spec.project, previous.as_ref()))).await;
        let Some(container) = &mut spec.container else {
            return Vec::new();
        };
        if is_complete {
            container.processors = processors(&offers);
        }
        if is_recorded(&name, container.pull == Pull::Always) {
            let same = previous
                .as_ref()
                .filter(|it| recorded_name(it) == Some(&name));
            let recorded = same.map(|job| Previous::of(job, ""));
            let chosen = match recorded {
                Some(service) if container.is_one_off() && !service.ids.is_empty() => {
                    service.ids.into_iter().map(|id| (id, false)).collect()
                }
                _ => choose(
                    &self.candidates(&offers, (&spec.project, &name)),
                    recorded.as_ref(),
                ),
            };
            self.record(
                container,
                chosen,
                same.map(|job| Previous::of(job, "")),
                &offers,
            );
        }
        let mut paths = anonymous_volumes(container, &offers);
        // The new image may not be pulled yet, and the previous version may have been submitted before its own was.
        let old_name = previous.and_then(|previous| previous.spec.image);
        if let Some(old_name) = old_name.filter(|old| offers.is_empty() && *old != name) {
            paths = anonymous_volumes(container, &self.contents.find_images(&old_name).await.0);
        }
        container.resolved.anonymous_volumes = !paths.is_empty();
        let is_alone = self.others().await.is_ok_and(|others| others.is_empty());
        if is_alone || spec.restart != Restart::Always {
            return Vec::new();
        }
        paths.retain(|path| !spec.keeps_anonymous_volume(path));
        let warning = |path| {
            format!(
                "the image declares a volume at {path}, which is empty when a task starts on another node; mount a \
                 named volume there to keep the task with its data"
            )
        };
        paths.into_iter().map(warning).collect()
    }

    async fn resolve_step(&self, step: &mut Step, project: &str, previous: Option<&JobDetail>) {
        let Some(container) = &mut step.container else {
            return;
        };
        let (offers, is_complete) = self.contents.find_images(&container.image).await;
        if is_complete {
            container.processors = processors(&offers);
        }
        if is_recorded(&container.image, container.pull == Pull::Always) {
            let same = previous
                .filter(|job| recorded_steps(job).any(|it| it == (&step.name, &container.image)));
            let same = same.map(|job| Previous::of(job, &step.name));
            let chosen = choose(
                &self.candidates(&offers, (project, &container.image)),
                same.as_ref(),
            );
            self.record(container, chosen, same, &offers);
        }
    }

    /// Stores the result of [`choose`] in a container.
    fn record(
        &self,
        container: &mut Container,
        chosen: Vec<(ImageId, bool)>,
        previous: Option<Previous>,
        offers: &[(String, Offer)],
    ) {
        let is_newer = chosen.iter().any(|(_, is_newer)| *is_newer);
        container.resolved.ids = chosen.into_iter().map(|(image, _)| image).collect();
        if is_newer && previous.is_some_and(|previous| previous.ids.is_empty()) {
            self.note_previous_images(container, offers);
        }
    }

    /// Records the images that a version without IDs has run, in the container of its successor. A pull moves no tag,
    /// so the nodes still have them under the container's name.
    pub(crate) fn note_previous_images(
        &self,
        container: &mut Container,
        offers: &[(String, Offer)],
    ) {
        let resolved = &mut container.resolved;
        let mut found = Vec::from_iter(
            offers
                .iter()
                .filter_map(|it| Candidate::new(it, &self.me.id)),
        );
        found.retain(|it| !resolved.ids.iter().any(|new| new.is_same(&it.image)));
        // The tasks have fetched their images, so those come before any that a user has put on a node.
        found.order_by_key(|it| (it.image.arch.clone(), !it.cached, it.created_ms));
        found.dedup_by(|later, first| later.image.arch == first.image.arch);
        resolved.previous = found.into_iter().map(|it| it.image).collect();
    }

    /// The job that a new one replaces, or else the latest one with its project and name. For a one-off container,
    /// its service.
    async fn previous(&self, spec: &JobSpec) -> Option<JobDetail> {
        let reference = match spec.replaces {
            Some(job) => job.to_string(),
            None if spec.is_one_off() => spec.container.as_ref()?.options().one_off,
            None if spec.project.is_empty() => return None,
            None => format!("{}/{}", spec.project, spec.name),
        };
        let (id, owner) = self.find(&reference.parse().ok()?).await.ok()?;
        let job = self.job_from(id, &owner, false).await.ok();
        job.filter(|job| !spec.is_one_off() || job.summary.project == spec.project)
    }

    /// The images on the nodes, and those that were just pulled for the project.
    fn candidates(
        &self,
        offers: &[(String, Offer)],
        (project, name): (&str, &str),
    ) -> Vec<Candidate> {
        let pulled = self.local.pulled.get(project, name).into_iter();
        let pulled = pulled.map(|(image, differs)| Candidate {
            created_ms: if differs { u64::MAX } else { 0 },
            image,
            cached: false,
            is_local: true,
        });
        let candidate = |offer| Candidate::new(offer, &self.me.id);
        offers.iter().filter_map(candidate).chain(pulled).collect()
    }

    pub(crate) async fn check_image(&self, job: &JobRef) -> Result<ImageStatus, ApiError> {
        let (id, owner) = self.find(job).await?;
        let job = self.job_from(id, &owner, false).await?;
        let mut status = ImageStatus::default();
        let main = recorded_name(&job).map(|name| ("", name));
        let all: Vec<_> = main.into_iter().chain(recorded_steps(&job)).collect();
        for (step, name) in all {
            let (offers, _) = self.contents.find_images(name).await;
            let chosen = choose(
                &self.candidates(&offers, (&job.summary.project, name)),
                Some(&Previous::of(&job, step)),
            );
            for (image, _) in chosen.into_iter().filter(|(_, is_newer)| *is_newer) {
                let mut image = view(image);
                step.clone_into(&mut image.step);
                status.newer.push(image);
            }
        }
        status.recorded = job.image_ids;
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An amd64 image that a user built on a node at a time. The node `here` resolves the name.
    fn built(id: &str, node: &str, at_ms: u64) -> Candidate {
        let image = ImageId {
            arch: "amd64".into(),
            id: id.into(),
            node: node.into(),
            fingerprint: id.into(),
            tagged_at_ms: at_ms,
            ..ImageId::default()
        };
        Candidate {
            image,
            created_ms: at_ms,
            cached: false,
            is_local: node == "here",
        }
    }

    fn cached(id: &str, node: &str, at_ms: u64) -> Candidate {
        Candidate {
            cached: true,
            ..built(id, node, at_ms)
        }
    }

    /// A job that was submitted at time 100, when the nodes had these images.
    fn deployed(found: &[Candidate]) -> Previous {
        Previous {
            ids: choose(found, None).into_iter().map(|(id, _)| id).collect(),
            submitted_ms: 100,
            is_finished: false,
        }
    }

    /// The chosen IDs; `!` marks one that `apply` deploys.
    fn chosen(found: &[Candidate], previous: Option<&Previous>) -> String {
        let chosen = choose(found, previous).into_iter();
        let ids = chosen.map(|(image, is_newer)| image.id + if is_newer { "!" } else { "" });
        ids.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_first_version_takes_the_local_image_or_else_the_newest() {
        let (a, b) = (built("a", "n1", 10), built("b", "n2", 20));
        assert_eq!(chosen(&[], None), "");
        assert_eq!(chosen(&[b.clone(), a.clone()], None), "b");
        assert_eq!(chosen(&[cached("c", "here", 30), a], None), "a");
        let found = [built("c", "here", 5), b];
        assert_eq!(chosen(&found, None), "c");
        assert_eq!(chosen(&found, Some(&deployed(&found))), "c");
    }

    #[test]
    fn a_new_image_on_any_node_is_deployed_and_a_stale_one_is_not() {
        let old = deployed(&[built("v2", "n1", 20)]);
        let next = |found: &[Candidate]| chosen(found, Some(&old));
        assert_eq!(
            next(&[built("v3", "n2", 30), built("v2", "here", 20)]),
            "v3!"
        );
        // The tag was moved back on purpose.
        assert_eq!(
            next(&[built("v1", "n1", 10), cached("v2", "n2", 20)]),
            "v1!"
        );
        // The node that built the image is off.
        assert_eq!(next(&[built("v1", "here", 10)]), "v2");
        assert_eq!(next(&[cached("v3", "here", 30)]), "v2");
        assert_eq!(next(&[]), "v2");
        // A cached build tags the same image again.
        assert_eq!(next(&[built("v2", "n1", 40)]), "v2");
        let over = Previous {
            is_finished: true,
            ..old
        };
        assert_eq!(chosen(&[], Some(&over)), "");
    }

    #[test]
    fn a_job_without_an_id_is_redeployed_only_for_an_image_built_after_it() {
        let old = deployed(&[]);
        let mut tagged_again = built("v1", "here", 10);
        tagged_again.image.tagged_at_ms = 200;
        assert_eq!(chosen(&[tagged_again], Some(&old)), "v1");
        assert_eq!(chosen(&[cached("v2", "n1", 200)], Some(&old)), "v2");
        assert_eq!(chosen(&[built("v2", "n1", 200)], Some(&old)), "v2!");
    }

    #[test]
    fn each_architecture_has_its_own_image() {
        let mut arm = built("arm", "pi", 50);
        arm.image.arch = "arm64".into();
        let old = deployed(&[built("v1", "here", 10), arm.clone()]);
        assert_eq!(
            chosen(&[built("v1", "here", 10), arm], Some(&old)),
            "v1 arm"
        );
        assert_eq!(chosen(&[built("v2", "n2", 20)], Some(&old)), "v2! arm");
    }
}
