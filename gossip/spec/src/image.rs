//! The images that a version of a job runs. A tag can name another image at any time, and on each node.

use serde::{Deserialize, Serialize};

/// The result of looking an image name up in the cluster. The node that accepts the job fills it in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResolvedImage {
    /// One image per CPU architecture. A node with another architecture looks the name up when it starts a task.
    #[serde(rename = "i", skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<ImageId>,
    /// Whether the image, or that of the previous version, declares a volume at a path where the job mounts nothing.
    #[serde(rename = "v", skip_serializing_if = "std::ops::Not::not")]
    pub anonymous_volumes: bool,
    /// The images that the previous version ran, if it has recorded none. A rollback returns to them.
    #[serde(rename = "p", skip_serializing_if = "Vec::is_empty")]
    pub previous: Vec<ImageId>,
}

impl ResolvedImage {
    /// Whether nothing is known about the image.
    pub const fn is_empty(&self) -> bool {
        self.ids.is_empty() && !self.anonymous_volumes
    }
}

/// One image, whichever tags it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageId {
    /// The CPU architecture as images name it, for example `amd64`.
    #[serde(rename = "a")]
    pub arch: String,
    /// The image ID in the container engine of `node`.
    #[serde(rename = "i")]
    pub id: String,
    /// Hash of the layers and the configuration. Engines with different image stores give one image different IDs,
    /// but the same fingerprint.
    #[serde(rename = "f")]
    pub fingerprint: String,
    /// `NAME@sha256:DIGEST` in a registry; empty if no registry is known to have the image.
    #[serde(rename = "r", skip_serializing_if = "String::is_empty")]
    pub repo_digest: String,
    /// ID of the node on which the name was resolved; empty if it was resolved at the registry.
    #[serde(rename = "n")]
    pub node: String,
    /// The latest time at which any node had built or tagged an image of this name, in milliseconds since 1970.
    #[serde(rename = "t")]
    pub tagged_at_ms: u64,
}

impl ImageId {
    /// Whether both are the same image.
    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id || self.fingerprint == other.fingerprint
    }
}

/// The host of an image's registry, with its port. `None` for Docker Hub.
pub fn registry_host(image: &str) -> Option<&str> {
    let (first, _) = image.split_once('/')?;
    let is_host = first.contains(['.', ':']) || first == "localhost";
    (is_host && !["docker.io", "index.docker.io"].contains(&first)).then_some(first)
}

impl crate::JobSpec {
    /// Records the images that this version ran, if it has recorded none and a `later` version knows them.
    pub fn learn_images_from(&mut self, later: &Self) {
        let mut has_changed = false;
        for container in self
            .containers_mut()
            .filter(|it| it.resolved.ids.is_empty())
        {
            if let Some(same) = later.containers().find(|it| it.image == container.image) {
                container.resolved.ids.clone_from(&same.resolved.previous);
                has_changed |= !container.resolved.ids.is_empty();
            }
        }
        self.original.take_if(|_| has_changed);
    }
}

impl crate::Container {
    /// Whether its registry can have a newer image that a version of the job could record.
    pub fn follows_tag(&self) -> bool {
        self.pull == crate::Pull::Missing && !self.image.contains('@')
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::Container;

    #[test]
    fn a_declared_volume_is_anonymous_unless_the_job_mounts_something_there() {
        let mut container = Container {
            volumes: vec!["data:/db/".parse().unwrap()],
            ..Container::default()
        };
        container.runtime.tmpfs = vec!["/run:size=1m".into()];
        container.runtime.options.own_volumes = vec!["/cache/".into(), "/logs".into()];
        let declared = ["/db", "/run", "/logs/", "/db/wal"].map(str::to_owned);
        let paths = Vec::from_iter(container.anonymous_volumes(&declared));
        assert_eq!(paths, ["/cache", "/db/wal", "/logs"]);
    }
}
