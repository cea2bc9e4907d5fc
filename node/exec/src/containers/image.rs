//! Getting an image, and whether it can run here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::ImageInspect;
use bollard::query_parameters::{CreateImageOptions, RemoveImageOptions};
use futures::future::{BoxFuture, Shared as FutureShared, WeakShared};
use futures::{FutureExt, StreamExt};
use starling_wire::{Container, ImageId, Pull, TaskId};
use tokio::time::timeout;

use super::brought::Hold;
use super::engine::{Engine, Trouble, is_missing};
use super::{Shared, lock, pinned, registries};

/// How long a registry may say nothing while an image is fetched.
const SILENCE: Duration = Duration::from_secs(120);

/// Images that are being fetched: whoever wants one too waits for the same, and shares what becomes of it.
#[derive(Default)]
pub(super) struct Fetches(Mutex<BTreeMap<String, WeakShared<Fetch>>>);

type Fetch = BoxFuture<'static, Result<(), Trouble>>;

impl std::fmt::Debug for Fetches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fetches")
    }
}

impl Fetches {
    /// The fetch of an image that is under way, else the one that `begin` makes. It ends when nobody waits
    /// for it any more.
    fn join(&self, name: &str, begin: impl FnOnce() -> Fetch) -> FutureShared<Fetch> {
        let mut all = lock(&self.0);
        all.retain(|_, fetch| fetch.upgrade().is_some());
        if let Some(fetch) = all.get(name).and_then(WeakShared::upgrade) {
            return fetch;
        }
        let fetch = begin().shared();
        all.extend(fetch.downgrade().map(|weak| (name.to_owned(), weak)));
        fetch
    }
}

/// An image that is in the engine. It stays there as long as this value lives.
pub(super) struct Image<'a> {
    /// The name or ID by which a container is created.
    pub(super) reference: String,
    /// The paths at which it declares volumes.
    pub(super) volumes: Vec<String>,
    _holds: Vec<Hold<'a>>,
}

/// Makes sure that the image of a container is here and runs on this machine.
pub(super) async fn ensure<'a>(
    shared: &'a Arc<Shared>,
    engine: &Arc<Engine>,
    container: &Container,
    task: TaskId,
) -> Result<Image<'a>, Trouble> {
    let name = full_name(&container.image);
    let mut holds = vec![shared.brought.hold(&name).await];
    let (reference, image) = match pinned::for_arch(container, &engine.facts.arch) {
        Some(wanted) => {
            holds.push(shared.brought.hold(&wanted.id).await);
            by_id(shared, engine, (&name, wanted), container.pull, task).await?
        }
        None => {
            let image = by_name(shared, engine, &name, container.pull, task).await?;
            (name.clone(), image)
        }
    };
    check_platform(&name, &image, &engine.facts.arch).map_err(Trouble::Refused)?;
    Ok(Image {
        reference,
        volumes: pinned::declared_volumes(&image),
        _holds: holds,
    })
}

/// Gets the image that the job records.
async fn by_id(
    shared: &Arc<Shared>,
    engine: &Arc<Engine>,
    (name, wanted): (&str, &ImageId),
    policy: Pull,
    task: TaskId,
) -> Result<(String, ImageInspect), Trouble> {
    if let Some(found) = pinned::locate(engine, name, wanted).await? {
        return Ok(found);
    }
    let begin = || {
        let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
        let (name, wanted) = (name.to_owned(), wanted.clone());
        async move {
            // Another fetch may have ended a moment ago.
            if pinned::locate(&engine, &name, &wanted).await?.is_some() {
                return Ok(());
            }
            pinned::fetch(&shared, &engine, (&name, &wanted), policy, task).await
        }
        .boxed()
    };
    shared.fetches.join(&wanted.id, begin).await?;
    let found = pinned::locate(engine, name, wanted).await?;
    found.ok_or_else(|| Trouble::Refused(format!("image {name} was removed while a task started")))
}

/// Gets whichever image has this name.
async fn by_name(
    shared: &Arc<Shared>,
    engine: &Arc<Engine>,
    name: &str,
    policy: Pull,
    task: TaskId,
) -> Result<ImageInspect, Trouble> {
    if policy == Pull::Always {
        pull(shared, engine, name).await?;
    }
    let mut image = find(engine, name).await?;
    if image.is_none() && policy == Pull::Missing {
        let begin = || {
            let (shared, engine, name) = (Arc::clone(shared), Arc::clone(engine), name.to_owned());
            async move {
                // Another may have been done with it a moment ago.
                if find(&engine, &name).await?.is_some() {
                    return Ok(());
                }
                fetch(&shared, &engine, &name, task).await?;
                if let Some(image) = find(&engine, &name).await? {
                    shared.brought.note(&name, &image);
                    shared.brought.trim(&engine).await;
                }
                Ok(())
            }
            .boxed()
        };
        shared.fetches.join(name, begin).await?;
        image = find(engine, name).await?;
    }
    image.ok_or_else(|| {
        let policy = match policy {
            Pull::Never => "never",
            Pull::Always => "always",
            Pull::Missing => "missing",
        };
        Trouble::Refused(format!(
            "image {name} is not on this node, and its pull policy is `{policy}`"
        ))
    })
}

/// An image, if the engine has it.
pub(super) async fn find(engine: &Engine, name: &str) -> Result<Option<ImageInspect>, Trouble> {
    match engine.docker.inspect_image(name).await {
        Ok(image) => Ok(Some(image)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(Trouble::of(&format!("image {name}: "), &error)),
    }
}

/// Takes its name from an image; without another it goes, unless a container uses it.
pub(super) async fn remove(engine: &Engine, name: &str) -> Result<(), Error> {
    let removed = engine
        .docker
        .remove_image(name, None::<RemoveImageOptions>, None);
    match removed.await {
        Err(error) if !is_missing(&error) => Err(error),
        _ => Ok(()),
    }
}

/// An image's name with a tag: without one an engine would fetch every tag there is.
pub(super) fn full_name(image: &str) -> String {
    let has_tag = image
        .rsplit_once(':')
        .is_some_and(|(_, tag)| !tag.contains('/'));
    if has_tag || image.contains('@') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}

/// Gets an image from another node that has it, which is near and needs no registry; else from its
/// registry.
async fn fetch(shared: &Shared, engine: &Engine, name: &str, task: TaskId) -> Result<(), Trouble> {
    let mut why = None;
    // By a digest only registries know images.
    if let Some(source) = shared.source.get().filter(|_| !name.contains('@')) {
        let _turn = shared.pulls.acquire().await;
        match source.bring(name, task).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(problem) => {
                tracing::warn!(image = %name, %problem, "an image did not come from another node");
                why = Some(problem);
            }
        }
    }
    let pulled = pull(shared, engine, name).await;
    pulled.map_err(|trouble| match (trouble, why) {
        (Trouble::Refused(text), Some(why)) => Trouble::Refused(format!(
            "image {name} does not come from another node: {why}; {text}"
        )),
        (trouble, _) => trouble,
    })
}

pub(super) async fn pull(shared: &Shared, engine: &Engine, name: &str) -> Result<(), Trouble> {
    let _turn = shared.pulls.acquire().await;
    let what = format!("image {name} cannot be fetched: ");
    let failed = |reason: String| Err(Trouble::Refused(format!("{what}{reason}")));
    tracing::info!(image = %name, "fetching an image");
    let credentials = registries::credentials(shared.docker_config.as_deref(), name).await;
    let credentials = match credentials {
        Ok(credentials) => credentials,
        Err(problem) => return failed(problem),
    };
    let options = CreateImageOptions {
        from_image: Some(name.to_owned()),
        ..CreateImageOptions::default()
    };
    let docker = engine.docker.clone().with_timeout(SILENCE);
    let mut progress = std::pin::pin!(docker.create_image(Some(options), None, credentials));
    loop {
        match timeout(SILENCE, progress.next()).await {
            Err(_) | Ok(Some(Err(Error::RequestTimeoutError))) => {
                let secs = SILENCE.as_secs();
                return failed(format!("nothing came for {secs} s"));
            }
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => return Err(Trouble::of(&what, &error)),
            Ok(Some(Ok(step))) => {
                if let Some(problem) = step.error_detail.and_then(|error| error.message) {
                    return failed(problem);
                }
            }
        }
    }
}

/// Whether a processor (`arch`) runs the programs of an image that is for another or the same (`of`), both
/// in the words of images; what is not known may.
pub fn image_runs(of: &str, arch: &str) -> bool {
    of.is_empty()
        || arch.is_empty()
        || of == arch
        || matches!((arch, of), ("amd64", "386") | ("arm64", "arm"))
}

/// The processors that run an image which is for one, in the words of nodes; the first is that one.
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

/// Whether the engine's processor runs the image's programs.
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
        "image {name} is for {of}, this node's engine runs {arch}; ask for a node that fits with \
         the constraint arch={label}"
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
    async fn those_that_want_the_same_image_wait_for_one_fetch() {
        let (fetches, begun) = (Fetches::default(), std::cell::Cell::new(0));
        let (done, over) = tokio::sync::oneshot::channel::<()>();
        let mut over = Some(over);
        let mut join = |name: &str| {
            fetches.join(name, || {
                begun.set(begun.get() + 1);
                let over = over.take();
                async move {
                    match over {
                        Some(over) => over.await.map_err(|_| Trouble::Silence("gone".into())),
                        None => Err(Trouble::Refused("no".into())),
                    }
                }
                .boxed()
            })
        };
        let (first, second) = (join("a:1"), join("a:1"));
        assert_eq!(join("b:1").await, Err(Trouble::Refused("no".into())));
        assert_eq!(begun.get(), 2);
        // Whoever began it may be gone before it is over.
        drop(first);
        done.send(()).expect("it is waited for");
        assert_eq!(second.await, Ok(()));
        // Later it is fetched anew.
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
        for (arch, engine) in [
            ("amd64", "amd64"),
            ("386", "amd64"),
            ("arm", "arm64"),
            ("", "x"),
        ] {
            assert_eq!(check_platform("i", &image("linux", arch), engine), Ok(()));
        }
        let wrong = check_platform("i", &image("linux", "arm64"), "amd64").unwrap_err();
        assert!(
            wrong.contains("is for arm64") && wrong.contains("arch=aarch64"),
            "{wrong}"
        );
        assert!(check_platform("i", &image("windows", "amd64"), "amd64").is_err());
    }
}
