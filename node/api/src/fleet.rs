//! Keeping a cluster current: newer images, followed repositories, labels and upgrades.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobRequest, NodeRef, Quantity};

/// A request to continue a staged update.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Promotion {
    /// Whether all remaining stages are promoted. Default: false.
    pub all: bool,
}

/// The state of an image, compared with its registry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Freshness {
    /// The image was built or loaded on a node.
    Local,
    /// The registry has the same image.
    Current,
    /// The registry has another image.
    Outdated,
    /// The update to the registry's image was rolled back.
    RolledBack,
    /// The comparison has failed.
    #[default]
    #[serde(other)]
    Unknown,
}

/// An image of a job, compared with its registry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ImageCheck {
    /// The job's project.
    pub project: String,
    /// The job's name.
    pub name: String,
    /// The image name in the job.
    pub image: String,
    /// The result.
    pub state: Freshness,
    /// `NAME@sha256:DIGEST` in the registry, if it has responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<String>,
    /// Whether a node has an image of this name. Only set if the registry has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_node: bool,
    /// The failures, each with its node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// Selects the images to compare.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImageQuery {
    /// Default: all projects that the caller may use.
    pub project: Option<String>,
}

/// A request to pull the images of jobs that are about to be applied through the same node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PullImages {
    /// The definitions.
    pub jobs: Vec<JobRequest>,
}

/// A git branch or tag that a project is kept equal to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// An `https://`, `http://`, `git://` or `ssh://` URL, or `USER@HOST:PATH`.
    pub url: String,
    /// A branch or a tag. Default: the repository's default branch.
    pub branch: Option<String>,
    /// The file or directory to apply. Default: the root of the repository.
    pub path: Option<String>,
    /// A secret of the project with `USER:PASSWORD` or an SSH private key. Default: none.
    pub secret: Option<String>,
    /// Time between polls, at least a second. Default: `1m`.
    pub every: Option<Quantity>,
    /// The node on which all jobs run. Default: any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// The keys and kinds whose differences are accepted, and the paths that are not read. Default: none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
}

/// A project that follows a repository.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FollowView {
    /// The project.
    pub project: String,
    /// Its settings.
    pub repository: FollowRequest,
    /// The user whose permissions apply.
    pub user: String,
    /// The time of the `follow` command, in milliseconds since 1970.
    pub since_ms: u64,
    /// The node that polls the repository.
    pub node: Option<NodeRef>,
    /// The end of that node's last poll, in milliseconds since 1970.
    pub polled_at_ms: Option<u64>,
    /// The last commit that was applied.
    pub commit: Option<String>,
    /// The jobs that commands have changed since then. The next poll restores them.
    pub drift: Vec<String>,
    /// The services whose update is in progress, or awaits promotion.
    pub updating: Vec<String>,
    /// The failure of the last poll, or of an update.
    pub error: Option<String>,
    /// The warnings about the files of the last commit that was applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The standard input of the internal command `apply-commit`.
#[derive(Serialize, Deserialize)]
pub struct CommitOrder {
    pub project: String,
    pub commit: String,
    pub settings: FollowRequest,
    /// The version and the value of each secret that a user has stored for the project.
    pub secrets: BTreeMap<String, (String, Vec<u8>)>,
    pub last: LastCommit,
}

/// The record of the commit that a project runs. Its lists have the keys of names.
#[derive(Default, Serialize, Deserialize)]
pub struct LastCommit {
    /// Its inputs, unless the project has drifted or is restored, or `follow` has run again.
    pub inputs: Option<String>,
    /// Whether the project runs as in a backup. The commit is then only read, for [`CommitOutcome::Seen`].
    pub is_restored: bool,
    /// The reason why it was undone.
    pub failure: Option<String>,
    /// The jobs that commits have defined.
    pub defined: Vec<u32>,
    /// The stored secrets that it uses, unless `follow` has run again.
    pub secrets: Vec<u32>,
}

/// The last line of the output of `apply-commit`.
#[derive(Debug, Serialize, Deserialize)]
pub enum CommitOutcome {
    /// The commit does not touch the project.
    Unchanged,
    /// The commit has these inputs.
    Seen(String),
    Applied,
    /// It has yet to remove jobs, and must run again. The text is the reason, if that is a failure.
    Waiting(Option<String>),
}

/// A commit ID as users see it.
pub fn short_commit(id: &str) -> &str {
    id.get(..10).unwrap_or(id)
}

/// A change to the labels of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelChange {
    /// The new values. `null` removes a label.
    pub labels: BTreeMap<String, Option<String>>,
    /// Whether earlier changes are undone first, so that the node's configuration applies. Default: false.
    pub reset: bool,
}

/// The labels that users have given a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeLabels {
    /// The node.
    pub node: NodeRef,
    /// Those of its configuration, with all changes.
    pub labels: BTreeMap<String, String>,
}

/// A request to replace a dead node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceNode {
    /// The name or ID prefix of the new node.
    pub by: String,
}

/// The ingress settings of a cluster. A node's own configuration takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct IngressSettings {
    /// Selects the nodes that run the ingress. Default: all admins, and the workers with the granted label `ingress`.
    pub constraints: Vec<String>,
    /// The floating addresses.
    pub address: Vec<String>,
    /// The HTTPS port that clients use, if a router forwards it to another port.
    pub public_port: Option<u16>,
    /// The addresses or networks of proxies whose X-Forwarded headers are trusted.
    pub trusted_proxies: Vec<String>,
    /// The ACME directory URL, or `off`. Default: that of Let's Encrypt.
    pub acme: Option<String>,
    /// The contact email address for the certificate authority.
    pub acme_contact: Option<String>,
}

impl IngressSettings {
    /// The command that sets them.
    pub fn command(&self) -> String {
        let port = self.public_port.map(|port| port.to_string());
        let flags = [
            ("constraint", &self.constraints[..]),
            ("address", &self.address),
            ("public-port", port.as_slice()),
            ("trusted-proxies", &self.trusted_proxies),
            ("acme", self.acme.as_slice()),
            ("acme-contact", self.acme_contact.as_slice()),
        ];
        let mut command = "starling ingress set".to_owned();
        for (flag, values) in flags {
            for value in values {
                command += &format!(" --{flag} '{}'", value.replace('\'', r"'\''"));
            }
        }
        command
    }
}

/// The ingress settings of a cluster, and their effect on the reachable nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct IngressView {
    /// Absent if only the nodes' own configurations apply.
    pub settings: Option<IngressSettings>,
    /// The nodes that run the ingress.
    pub nodes: Vec<NodeRef>,
    /// The nodes that have yet to apply the last change.
    pub pending: Vec<NodeRef>,
    /// The selected nodes that cannot run the ingress. The cluster's status has the cause.
    pub failed: Vec<NodeRef>,
}

/// A request to upgrade all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradeRequest {
    /// The hash of each uploaded package, by its file name.
    pub packages: BTreeMap<String, String>,
}

/// The latest upgrade.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeView {
    /// Identifies the upgrade.
    pub id: String,
    /// The version of its packages.
    pub version: String,
    /// The reason why it was halted, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halted: Option<String>,
    /// The nodes, in the order in which they are upgraded.
    pub nodes: Vec<NodeUpgrade>,
}

/// A node's part in an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeUpgrade {
    /// The node.
    pub node: NodeRef,
    /// The version that it runs.
    pub version: String,
    /// `waiting`, `installing`, `done`, `failed` or `skipped`.
    pub state: String,
    /// Whether the node is reachable.
    pub is_live: bool,
    /// The current step, or the reason for the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The properties of a package that its file name states.
#[derive(Debug, PartialEq, Eq)]
pub struct PackageName<'a> {
    pub version: &'a str,
    /// As Rust names it.
    pub arch: &'static str,
    pub is_deb: bool,
}

impl<'a> PackageName<'a> {
    pub fn parse(file: &'a str) -> Result<Self, crate::ApiError> {
        let deb = || {
            file.strip_prefix("starling_")?
                .strip_suffix(".deb")?
                .rsplit_once('_')
        };
        let archive = || {
            let name = file.strip_prefix("starling-")?.strip_suffix(".tar.gz")?;
            name.split_once("-unknown-linux-")?.0.rsplit_once('-')
        };
        let parsed = deb().or_else(archive).and_then(|(version, arch)| {
            Some(Self {
                version,
                arch: Self::architecture(arch)?,
                is_deb: deb().is_some(),
            })
        });
        parsed.ok_or_else(|| {
            crate::ApiError::invalid(
                "packages",
                format!("`{}` is not the name of a Starling package", crate::clipped(file)),
                "keep its name, such as starling_0.4.0_amd64.deb or starling-0.4.0-x86_64-unknown-linux-gnu.tar.gz",
            )
        })
    }

    /// Converts the name of an architecture in Debian, in a Rust target or in `uname -m`.
    pub fn architecture(name: &str) -> Option<&'static str> {
        match name {
            "amd64" | "x86_64" => Some("x86_64"),
            "arm64" | "aarch64" => Some("aarch64"),
            "armhf" | "armv7" | "armv7l" | "armv8l" => Some("arm"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_gives_the_version_and_the_architecture() {
        let parts = |file| {
            PackageName::parse(file)
                .ok()
                .map(|it| (it.version, it.arch, it.is_deb))
        };
        assert_eq!(
            parts("starling_0.4.0_armhf.deb"),
            Some(("0.4.0", "arm", true))
        );
        assert_eq!(
            parts("starling-0.5.0-rc.1-x86_64-unknown-linux-gnu.tar.gz"),
            Some(("0.5.0-rc.1", "x86_64", false))
        );
        assert_eq!(parts("starling-0.4.0-amd64-image.tar"), None);
        assert_eq!(parts("starling_0.4.0_mips.deb"), None);
    }
}
