//! The images that a version of a job runs.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The image that a job runs on nodes of one CPU architecture.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageIdView {
    /// The architecture as images name it, for example `amd64`.
    pub arch: String,
    /// The image ID, `sha256:...`.
    pub id: String,
    /// Hash of the layers and the configuration. It is the same in container runtimes that give the image different IDs.
    pub fingerprint: String,
    /// `NAME@sha256:DIGEST` in a registry; omitted if no registry is known to have the image.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repo_digest: String,
    /// ID of the node on which the name was resolved; empty if it was resolved at the registry.
    pub node: String,
    /// The latest time at which any node had built or tagged an image of this name, in milliseconds since 1970.
    pub tagged_at_ms: u64,
    /// Name of the init step or sidecar that runs the image; omitted for the main container.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub step: String,
}

/// Whether the image name of a job refers to another image by now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageStatus {
    /// The images that the job runs; empty if it records none.
    pub recorded: Vec<ImageIdView>,
    /// The images that a new version would run in their place; empty if the job is up to date.
    pub newer: Vec<ImageIdView>,
}
