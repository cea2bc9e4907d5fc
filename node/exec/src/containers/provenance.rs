//! Decides whether a registry has an image. An image that no registry has is copied to its job's owners and into backups.
//!
//! Docker's classic image store lists a digest only after a pull or a push. Podman and the containerd image store list
//! one for every name, also of an image that was built or loaded. Such a digest counts only if this node has pulled it,
//! or its registry has confirmed it.

use std::collections::VecDeque;
use std::path::Path;

use bollard::models::ImageInspect;
use parking_lot::Mutex;
use starling_wire::container::ImageName;

use super::client::ImageStore;
use super::registries;
use super::state_file::StateFile;

/// Name of the file in the executors' directory.
const FILE: &str = "registry-digests";
/// Maximum number of stored digests. The oldest is dropped first, and its image then counts as unconfirmed.
const MAX_DIGESTS: usize = 4_096;

/// Where an image has come from. A digest has the form `NAME@sha256:DIGEST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Provenance {
    /// A registry has it under this digest.
    Registry(String),
    /// Only the runtime lists this digest.
    Unconfirmed(String),
    /// It was built or loaded.
    Local,
}

impl Provenance {
    /// The digest under which a registry has the image; empty if none is known to have it.
    pub(super) fn repo_digest(&self) -> String {
        match self {
            Self::Registry(digest) => digest.clone(),
            Self::Unconfirmed(_) | Self::Local => String::new(),
        }
    }
}

/// The digests that registries have served to this node, oldest first.
#[derive(Debug)]
pub(super) struct ConfirmedDigests {
    file: StateFile,
    digests: Mutex<VecDeque<String>>,
}

impl ConfirmedDigests {
    pub(super) fn open(dir: &Path) -> Self {
        let file = StateFile::new(dir, FILE);
        Self {
            digests: Mutex::new(file.read()),
            file,
        }
    }

    /// Records that a registry has `NAME@sha256:DIGEST`.
    pub(super) fn confirm(&self, reference: &str) {
        let reference = canonical(reference);
        let mut digests = self.digests.lock();
        if digests.contains(&reference) {
            return;
        }
        if digests.len() >= MAX_DIGESTS {
            digests.pop_front();
        }
        digests.push_back(reference);
        self.file.write(&*digests);
    }

    /// Records the digests of an image that was just pulled by this name.
    pub(super) fn confirm_pull(&self, name: &str, image: &ImageInspect) {
        let digests = image.repo_digests.iter().flatten();
        for digest in digests.filter(|digest| has_same_repository(digest, name)) {
            self.confirm(digest);
        }
    }

    /// The provenance of the image that was found by `name`.
    pub(super) fn provenance(
        &self,
        store: ImageStore,
        name: &str,
        image: &ImageInspect,
    ) -> Provenance {
        // Podman gives this prefix to the images that it builds, and Starling to its own tags.
        let listed = image.repo_digests.iter().flatten();
        let mut listed = Vec::from_iter(listed.filter(|digest| !digest.starts_with("localhost/")));
        listed.sort_by_key(|digest| !has_same_repository(digest, name));
        let is_classic = store == ImageStore::Classic && image.descriptor.is_none();
        let confirmed = self.digests.lock();
        let is_confirmed = |digest: &&&String| is_classic || confirmed.contains(&canonical(digest));
        if let Some(digest) = listed.iter().find(is_confirmed) {
            return Provenance::Registry((*digest).clone());
        }
        // The record of a pull is no proof, because `docker import` makes one too. Its absence is.
        let pulls = image
            .identity
            .as_ref()
            .and_then(|identity| identity.pull.as_ref());
        let was_never_pulled =
            store == ImageStore::ContainerdWithOrigins && pulls.is_none_or(Vec::is_empty);
        match listed.first() {
            Some(digest) if !was_never_pulled => Provenance::Unconfirmed((*digest).clone()),
            _ => Provenance::Local,
        }
    }
}

fn has_same_repository(one: &str, other: &str) -> bool {
    registries::repository(one) == registries::repository(other)
}

/// Docker lists `nginx@DIGEST` where Podman lists `docker.io/library/nginx@DIGEST`.
fn canonical(reference: &str) -> String {
    let repository = registries::repository(reference);
    let digest = ImageName::of(reference).digest.unwrap_or_default();
    format!("{}/{}@{digest}", repository.host, repository.path)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    fn image(digests: &[&str], identity: serde_json::Value) -> ImageInspect {
        serde_json::from_value(json!({"RepoDigests": digests, "Identity": identity})).unwrap()
    }

    #[test]
    fn a_listed_digest_is_evidence_only_in_the_classic_store() {
        let dir = tempfile::tempdir().unwrap();
        let confirmed = ConfirmedDigests::open(dir.path());
        let digest = "app@sha256:1";
        let loaded = image(&[digest], json!(null));
        let imported = image(
            &[digest],
            json!({"Pull": [{"Repository": "docker.io/library/app"}]}),
        );
        let built = image(&[digest], json!({"Build": [{"Ref": "x"}]}));
        let unconfirmed = || Provenance::Unconfirmed(digest.into());
        for (store, image, expected) in [
            (
                ImageStore::Classic,
                &loaded,
                Provenance::Registry(digest.into()),
            ),
            (
                ImageStore::Classic,
                &image(&[], json!(null)),
                Provenance::Local,
            ),
            (ImageStore::Podman, &loaded, unconfirmed()),
            (
                ImageStore::Podman,
                &image(&["localhost/app@sha256:1"], json!(null)),
                Provenance::Local,
            ),
            (ImageStore::Containerd, &loaded, unconfirmed()),
            (ImageStore::ContainerdWithOrigins, &imported, unconfirmed()),
            (
                ImageStore::ContainerdWithOrigins,
                &loaded,
                Provenance::Local,
            ),
            (ImageStore::ContainerdWithOrigins, &built, Provenance::Local),
        ] {
            assert_eq!(
                confirmed.provenance(store, "app:1", image),
                expected,
                "{store:?} {image:?}"
            );
        }
    }

    #[test]
    fn a_pull_confirms_only_its_own_repository_and_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let pulled = image(
            &["alias@sha256:1", "docker.io/library/nginx@sha256:1"],
            json!(null),
        );
        ConfirmedDigests::open(dir.path()).confirm_pull("nginx:1", &pulled);
        let confirmed = ConfirmedDigests::open(dir.path());
        let of = |digest: &str| {
            confirmed.provenance(
                ImageStore::Containerd,
                "alias:1",
                &image(&[digest], json!(null)),
            )
        };
        assert_eq!(
            of("nginx@sha256:1"),
            Provenance::Registry("nginx@sha256:1".into())
        );
        for digest in ["alias@sha256:1", "nginx@sha256:2"] {
            assert_eq!(of(digest), Provenance::Unconfirmed(digest.into()));
        }
    }
}
