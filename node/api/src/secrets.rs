//! Secrets. No response contains a value.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// One version of a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SecretView {
    /// The project whose jobs can use the secret; empty for the jobs without a project.
    pub project: String,
    /// The name, which is unique in the project.
    pub name: String,
    /// The version, for example `3-5f0c21ab`.
    pub version: String,
    /// Whether this is the version that a new job gets by default.
    pub latest: bool,
    /// Time at which the version was stored, in milliseconds since 1970; 0 if only a host's copy was recovered.
    pub created_at_ms: u64,
    /// Whether `apply` stored the version, so that `down` removes it.
    pub from_file: bool,
    /// The responding admin nodes that store the value.
    pub holders: Vec<NodeRef>,
    /// The names of the unfinished jobs that use the version.
    pub used_by: Vec<String>,
}

impl SecretView {
    /// `PROJECT/NAME`, or the name alone without a project.
    pub fn qualified_name(&self) -> String {
        match self.project.as_str() {
            "" => self.name.clone(),
            project => format!("{project}/{}", self.name),
        }
    }
}

/// A request to store a value. It creates no version if the latest one has this value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSecret {
    /// The secret's project. Default: none, for the jobs without a project.
    #[serde(default)]
    pub project: String,
    /// The name: letters, digits, `_`, `.` and `-`. With the prefix `tls:`, the value is a key and its certificates.
    pub name: String,
    /// The value in Base64, at most 128 KiB before encoding.
    pub base64: String,
    /// Whether the value comes from a file that is being applied. An older version with this value is then reused, and
    /// `down` removes a new one. Default: false.
    #[serde(default)]
    pub from_file: bool,
    /// Only reports whether a version has this value. Default: false.
    #[serde(default)]
    pub dry_run: bool,
}

/// Omits the value.
impl fmt::Debug for SetSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("SetSecret");
        let shown = shown.field("project", &self.project);
        shown.field("name", &self.name).finish_non_exhaustive()
    }
}

/// The result of storing a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SecretStored {
    /// The version that has the value; omitted if a dry run found none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the value is new.
    pub changed: bool,
    /// The admin nodes that store the value.
    pub holders: Vec<NodeRef>,
    /// The names of the unfinished jobs that keep another value until they are applied or submitted again. Omitted if
    /// there are none, and for a value from a file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outdated_jobs: Vec<String>,
}

/// The result of restoring secrets with the recovery key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RestoredSecrets {
    /// Number of secrets that were recovered from backups and host copies. The versions of a secret count once.
    pub count: usize,
    /// The newest backup of each admin node that was found. Later changes on that node are missing.
    pub backups: Vec<SecretBackup>,
}

/// A backup of the secrets of one admin node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SecretBackup {
    /// The node that signed it.
    pub node: NodeRef,
    /// Time of the signature, in milliseconds since 1970.
    pub signed_at_ms: u64,
}

/// A request to remove all versions of a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveSecret {
    /// The secret's project. Default: none.
    #[serde(default)]
    pub project: String,
    /// The secret's name.
    pub name: String,
    /// Removes the secret even if an unfinished job uses it. Default: false.
    #[serde(default)]
    pub force: bool,
    /// Removes only the versions that `apply` stored. Default: false.
    #[serde(default)]
    pub from_file: bool,
}
