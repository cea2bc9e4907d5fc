//! Fetches images and checks their platform.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::ImageInspect;
use bollard::query_parameters::{
    CreateImageOptions, InspectImageOptions, RemoveImageOptions, TagImageOptions,
};
use futures::future::{BoxFuture, Shared as FutureShared, WeakShared};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use starling_runner::launch::ExecEvent;
use starling_sorted::SortedMap;
use starling_wire::container::ImageName;
use starling_wire::{Container, ImageId, Pull, TaskId};
use tokio::time::timeout;

use super::client::{RuntimeClient, StartError, is_missing};
use super::image_cache::ImagePin;
use super::latest::LookupError;
use super::own_tags::has_tag;
use super::registries::Login;
use super::{Shared, pinned, registries};

/// Maximum time without progress during a pull.
const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Fetches in progress. Concurrent requests for an image share one fetch and its result.
#[derive(Default)]
pub(super) struct Fetches(Mutex<SortedMap<String, WeakShared<Fetch>>>);

type Fetch = BoxFuture<'static, Result<(), StartError>>;

impl std::fmt::Debug for Fetches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fetches")
    }
}

impl Fetches {
    /// Joins the image's fetch in progress, or starts one with `begin`. A fetch is cancelled when its last waiter is
    /// dropped.
    fn join(&self, name: &str, begin: impl FnOnce() -> Fetch) -> FutureShared<Fetch> {
        let mut all = self.0.lock();
        all.retain(|_, fetch| fetch.upgrade().is_some());
        if let Some(fetch) = all.get(name).and_then(WeakShared::upgrade) {
            return fetch;
        }
        let fetch = begin().shared();
        all.extend(fetch.downgrade().map(|weak| (name.to_owned(), weak)));
        fetch
    }
}

/// An image in the runtime, protected from eviction until this value is dropped.
pub(super) struct Image<'a> {
    /// The name or ID by which a container is created.
    pub(super) reference: String,
    /// The paths at which it declares volumes.
    pub(super) volumes: Vec<String>,
    _pins: Vec<ImagePin<'a>>,
}

/// Ensures that a container's image is present and can run on this machine.
pub(super) async fn ensure<'a>(
    shared: &'a Arc<Shared>,
    client: &Arc<RuntimeClient>,
    container: &Container,
    task: TaskId,
) -> Result<Image<'a>, StartError> {
    let name = full_name(&container.image);
    let mut pins = vec![shared.image_cache.pin(&name).await];
    let (reference, image) = match pinned::for_arch(container, &client.facts.arch) {
        Some(wanted) => {
            pins.push(shared.image_cache.pin(&wanted.id).await);
            let (reference, image) =
                by_id(shared, client, (&name, wanted), container.pull, task).await?;
            if let Some(id) = &image.id
                && !has_tag(&image, &shared.own_tags.tag(wanted))
            {
                shared.own_tags.add(client, id, wanted).await;
            }
            (reference, image)
        }
        None => {
            let image = by_name(shared, client, &name, container.pull, task).await?;
            (name.clone(), image)
        }
    };
    check_platform(&name, &image, &client.facts.arch).map_err(StartError::Refused)?;
    Ok(Image {
        reference,
        volumes: pinned::declared_volumes(&image),
        _pins: pins,
    })
}

/// Gets the image that the job records.
async fn by_id(
    shared: &Arc<Shared>,
    client: &Arc<RuntimeClient>,
    (name, wanted): (&str, &ImageId),
    policy: Pull,
    task: TaskId,
) -> Result<(String, ImageInspect), StartError> {
    if let Some(found) = pinned::locate(shared, client, name, wanted).await? {
        return Ok(found);
    }
    let begin = || {
        let (shared, client) = (Arc::clone(shared), Arc::clone(client));
        let (name, wanted) = (name.to_owned(), wanted.clone());
        async move {
            // Another fetch may have ended a moment ago.
            if pinned::locate(&shared, &client, &name, &wanted)
                .await?
                .is_some()
            {
                return Ok(());
            }
            pinned::fetch(&shared, &client, (&name, &wanted), policy, task).await
        }
        .boxed()
    };
    shared.fetches.join(&wanted.id, begin).await?;
    let found = pinned::locate(shared, client, name, wanted).await?;
    found.ok_or_else(|| {
        StartError::Refused(format!("image {name} was removed while a task started"))
    })
}

/// Gets whichever image has this name.
async fn by_name(
    shared: &Arc<Shared>,
    client: &Arc<RuntimeClient>,
    name: &str,
    policy: Pull,
    task: TaskId,
) -> Result<ImageInspect, StartError> {
    if policy == Pull::Always {
        pull_unless_down(shared, client, name, task).await?;
    }
    let mut image = find(client, name).await?;
    if image.is_none() && policy == Pull::Missing {
        let begin = || {
            let (shared, client, name) = (Arc::clone(shared), Arc::clone(client), name.to_owned());
            async move {
                // Another fetch may have just finished.
                if find(&client, &name).await?.is_some() {
                    return Ok(());
                }
                fetch(&shared, &client, &name, task).await?;
                if let Some(image) = find(&client, &name).await? {
                    shared.image_cache.record(&name, &image);
                    shared.trim_images(&client).await;
                }
                Ok(())
            }
            .boxed()
        };
        shared.fetches.join(name, begin).await?;
        image = find(client, name).await?;
    }
    image.ok_or_else(|| {
        let policy = match policy {
            Pull::Never => "never",
            Pull::Always => "always",
            Pull::Missing => "missing",
        };
        StartError::Refused(format!(
            "image {name} is not on this node, and its pull policy is `{policy}`"
        ))
    })
}

/// Pulls an image. While its registry is down or limits requests, the image that the node has is good enough: a service
/// must return from a crash during an outage of the internet.
async fn pull_unless_down(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    task: TaskId,
) -> Result<(), StartError> {
    let is_present = find(client, name).await?.is_some();
    let cause = if is_present && shared.pauses.is_paused(name) {
        LookupError::RateLimited.to_string()
    } else {
        match pull(shared, client, name, task).await {
            Err(StartError::Refused(cause)) if is_present && !registries::is_denial(&cause) => {
                cause
            }
            pulled => return pulled,
        }
    };
    let warning = format!("task {task} starts from the image {name} that this node has: {cause}");
    // Sending fails only if the daemon is shutting down.
    let _ = shared.events.send(ExecEvent::Warning(warning)).await;
    Ok(())
}

/// Inspects an image. Returns `None` if the runtime does not have it.
pub(super) async fn find(
    client: &RuntimeClient,
    name: &str,
) -> Result<Option<ImageInspect>, StartError> {
    match client
        .docker
        .inspect_image(name, None::<InspectImageOptions>)
        .await
    {
        Ok(image) => Ok(Some(image)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(StartError::of(&format!("image {name}: "), &error)),
    }
}

/// Untags an image. The runtime deletes it if it has no other tag and no container uses it.
pub(super) async fn remove(client: &RuntimeClient, name: &str) -> Result<(), Error> {
    let removed = client
        .docker
        .remove_image(name, None::<RemoveImageOptions>, None);
    match removed.await {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Gives an image the further name `REPOSITORY:TAG`.
pub(super) async fn add_tag(client: &RuntimeClient, image: &str, name: &str) -> Result<(), Error> {
    let name = ImageName::of(name);
    let options = TagImageOptions {
        repo: Some(name.path.to_owned()),
        tag: name.tag.map(str::to_owned),
    };
    client.docker.tag_image(image, Some(options)).await
}

/// Adds `:latest` to an untagged name, for which the runtime would otherwise pull every tag.
pub(super) fn full_name(image: &str) -> String {
    let name = ImageName::of(image);
    if name.tag.is_some() || name.digest.is_some() {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}

/// Fetches an image from another node, which is closer and needs no registry, or else from its registry.
async fn fetch(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    task: TaskId,
) -> Result<(), StartError> {
    let mut why = None;
    // Only registries can resolve a digest.
    if let Some(source) = shared.source.get().filter(|_| !name.contains('@')) {
        let _permit = shared.pulls.acquire().await;
        match source.bring(name, task).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(problem) => {
                tracing::warn!(image = %name, %problem, "cannot fetch image from another node");
                why = Some(problem);
            }
        }
    }
    let pulled = pull(shared, client, name, task).await;
    pulled.map_err(|error| match (error, why) {
        (StartError::Refused(text), Some(why)) => StartError::Refused(format!(
            "cannot fetch image {name} from another node: {why}; {text}"
        )),
        (error, _) => error,
    })
}

pub(super) async fn pull(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    task: TaskId,
) -> Result<(), StartError> {
    let login = match shared.logins.get().and_then(Weak::upgrade) {
        Some(logins) => logins.login(name, task.job).await,
        None => None,
    };
    pull_with(shared, client, name, login, Layers::Download).await
}

/// The action when a pull needs a layer that the runtime lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layers {
    Download,
    /// The pull ends without an image.
    Cancel,
}

pub(super) async fn pull_with(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    login: Option<Login>,
    layers: Layers,
) -> Result<(), StartError> {
    let pulled = request_pull(shared, client, name, login, layers).await;
    match &pulled {
        Ok(()) => {
            if let Some(image) = find(client, name).await? {
                shared.digests.confirm_pull(name, &image);
            }
        }
        Err(StartError::Refused(cause)) if registries::is_rate_limit(cause) => {
            shared.pauses.begin(name)
        }
        Err(_) => {}
    }
    pulled
}

async fn request_pull(
    shared: &Shared,
    client: &RuntimeClient,
    name: &str,
    login: Option<Login>,
    layers: Layers,
) -> Result<(), StartError> {
    let _permit = shared.pulls.acquire().await;
    let what = format!("cannot pull image {name}: ");
    let failed = |reason: String| Err(StartError::Refused(format!("{what}{reason}")));
    tracing::info!(image = %name, "pulling image");
    let credentials = registries::choose(shared.docker_config.as_deref(), name, login).await;
    let credentials = match credentials {
        Ok(credentials) => credentials,
        Err(problem) => return failed(problem),
    };
    let options = CreateImageOptions {
        from_image: Some(name.to_owned()),
        ..CreateImageOptions::default()
    };
    let docker = client.docker.clone().with_timeout(PULL_IDLE_TIMEOUT);
    let mut progress = std::pin::pin!(docker.create_image(Some(options), None, credentials));
    loop {
        match timeout(PULL_IDLE_TIMEOUT, progress.next()).await {
            Err(_) | Ok(Some(Err(Error::RequestTimeoutError))) => {
                return failed(format!(
                    "no progress for {}",
                    crate::error::format_duration(PULL_IDLE_TIMEOUT)
                ));
            }
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => {
                return Err(registries::explain(StartError::of(&what, &error), name));
            }
            Ok(Some(Ok(step))) => {
                if let Some(problem) = step.error_detail.and_then(|error| error.message) {
                    return failed(problem);
                }
                if layers == Layers::Cancel
                    && step.status.as_deref() == Some("Pulling fs layer")
                    && !is_known_configuration(client, step.id).await?
                {
                    return Ok(());
                }
            }
        }
    }
}

/// Podman reports the configuration of an image as a layer, also if it has that image. Its digest is the image's ID.
async fn is_known_configuration(
    client: &RuntimeClient,
    digest: Option<String>,
) -> Result<bool, StartError> {
    match digest.filter(|_| client.is_podman()) {
        Some(digest) => Ok(find(client, &digest).await?.is_some()),
        None => Ok(false),
    }
}

/// Whether a CPU of architecture `arch` can run an image built for `of`. Both use OCI names. An unknown architecture is
/// assumed to be compatible.
pub fn image_runs(of: &str, arch: &str) -> bool {
    of.is_empty()
        || arch.is_empty()
        || of == arch
        || matches!((arch, of), ("amd64", "386") | ("arm64", "arm"))
}

/// The node architectures that can run an image of OCI architecture `of`, the native one first.
pub fn processors_for(of: &str) -> Vec<String> {
    let names: &[&str] = match of {
        "" => &[],
        "amd64" => &["x86_64"],
        "386" => &["x86", "x86_64"],
        "arm64" => &["aarch64"],
        "arm" => &["arm", "aarch64"],
        other => &[other],
    };
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Checks that the image's OS and architecture are compatible with the runtime.
fn check_platform(name: &str, image: &ImageInspect, arch: &str) -> Result<(), String> {
    let text = |text: &Option<String>| text.as_deref().unwrap_or_default().to_owned();
    let (os, of) = (text(&image.os), text(&image.architecture));
    if !os.is_empty() && os != "linux" {
        return Err(format!("image {name} is for {os}, this node runs linux"));
    }
    if image_runs(&of, arch) {
        return Ok(());
    }
    let label = processors_for(&of).swap_remove(0);
    Err(format!(
        "image {name} is for {of}, but this node's container runtime runs {arch}; add the constraint arch={label}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_tag_means_the_latest() {
        let digest = format!("a@sha256:{}", "0".repeat(64));
        for (name, full) in [
            ("alpine", "alpine:latest"),
            ("alpine:3", "alpine:3"),
            ("registry:5000/a", "registry:5000/a:latest"),
            ("registry:5000/a:1", "registry:5000/a:1"),
            (&digest, &digest),
        ] {
            assert_eq!(full_name(name), full);
        }
    }

    #[tokio::test]
    async fn concurrent_requests_for_an_image_share_one_fetch() {
        let (fetches, begun) = (Fetches::default(), std::cell::Cell::new(0));
        let (finish, finished) = tokio::sync::oneshot::channel::<()>();
        let mut finished = Some(finished);
        let mut join = |name: &str| {
            fetches.join(name, || {
                begun.set(begun.get() + 1);
                let finished = finished.take();
                async move {
                    match finished {
                        Some(finished) => finished
                            .await
                            .map_err(|_| StartError::Unreachable("gone".into())),
                        None => Err(StartError::Refused("no".into())),
                    }
                }
                .boxed()
            })
        };
        let (first, second) = (join("a:1"), join("a:1"));
        assert_eq!(join("b:1").await, Err(StartError::Refused("no".into())));
        assert_eq!(begun.get(), 2);
        // The fetch continues when the caller that started it is dropped.
        drop(first);
        finish.send(()).expect("the fetch has a waiter");
        assert_eq!(second.await, Ok(()));
        // A later request starts a new fetch.
        assert!(join("a:1").await.is_err());
        assert_eq!(begun.get(), 3);
    }

    #[test]
    fn only_images_for_this_machine_run() {
        let image = |os: &str, arch: &str| ImageInspect {
            os: Some(os.into()),
            architecture: Some(arch.into()),
            ..ImageInspect::default()
        };
        for (arch, host) in [
            ("amd64", "amd64"),
            ("386", "amd64"),
            ("arm", "arm64"),
            ("", "x"),
        ] {
            assert_eq!(check_platform("i", &image("linux", arch), host), Ok(()));
        }
        let wrong = check_platform("i", &image("linux", "arm64"), "amd64").unwrap_err();
        assert!(
            wrong.contains("is for arm64") && wrong.contains("arch=aarch64"),
            "{wrong}"
        );
        assert!(check_platform("i", &image("windows", "amd64"), "amd64").is_err());
    }
}
