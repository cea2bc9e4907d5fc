//! Users, their roles, and the audit log.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// The role of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum UserRole {
    /// Reads the cluster's state and task output, but no variable values or files.
    #[default]
    Viewer,
    /// Runs and changes the jobs of named projects.
    Deployer,
    /// Has all permissions, which amounts to root on every node.
    Admin,
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        })
    }
}

/// An additional permission of a deployer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum Permission {
    /// Jobs without a container, as the node's task user.
    Processes,
    /// Fixed ports of the node.
    Ports,
    /// Directories of the node, and virtual machines.
    HostMounts,
    /// Devices of the node.
    Devices,
    /// The node's network, existing networks, network options and forward authentication.
    HostNetwork,
    /// Privileged containers, capabilities, the node's namespaces, other users for processes, and system priority.
    Privileged,
    /// The volumes of other projects.
    OtherVolumes,
    /// The networks and services of other projects, and the network of Kubernetes manifests.
    OtherNetworks,
}

impl Permission {
    /// All permissions.
    pub const ALL: &[Self] = &[
        Self::Processes,
        Self::Ports,
        Self::HostMounts,
        Self::Devices,
        Self::HostNetwork,
        Self::Privileged,
        Self::OtherVolumes,
        Self::OtherNetworks,
    ];

    /// The name in JSON and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Ports => "ports",
            Self::HostMounts => "host-mounts",
            Self::Devices => "devices",
            Self::HostNetwork => "host-network",
            Self::Privileged => "privileged",
            Self::OtherVolumes => "other-volumes",
            Self::OtherNetworks => "other-networks",
        }
    }
}

/// A role with its scope. Only a deployer has projects, permissions and host names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserAccess {
    /// The role.
    pub role: UserRole,
    /// The projects that the user may change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub projects: Vec<String>,
    /// Additional permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Permission>,
    /// The host names that the user may publish: `NAME`, `*.DOMAIN` for all names below a domain, or `*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
}

impl From<UserRole> for UserAccess {
    fn from(role: UserRole) -> Self {
        Self {
            role,
            ..Self::default()
        }
    }
}

/// The form of a credential.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CredentialKind {
    /// A one-time line that has not been used yet.
    #[default]
    Invite,
    /// The key of a context.
    Key,
    /// A bearer token.
    Token,
}

/// A request to add a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddUser {
    /// A unique name of up to 64 letters, digits and `-_.@`.
    pub name: String,
    /// The role and its scope.
    pub access: UserAccess,
    /// Creates a bearer token instead of a one-time line. Not for admins. Default: false.
    #[serde(default)]
    pub token: bool,
    /// Time after which the user's access ends, in milliseconds. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_for_ms: Option<u64>,
    /// The caller, which the server sets.
    #[serde(skip)]
    pub added_by: String,
}

/// A new user. The credential cannot be shown again.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddedUser {
    /// The user.
    pub user: UserView,
    /// The one-time line or the token.
    pub credential: String,
    /// Reasons why other machines may be unable to use the credential, and a deployer's projects that are not isolated;
    /// omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl fmt::Debug for AddedUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("AddedUser");
        shown.field("user", &self.user).finish_non_exhaustive()
    }
}

/// A user of the API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserView {
    /// The name.
    pub name: String,
    /// The role and its scope.
    pub access: UserAccess,
    /// The form of the credential.
    pub kind: CredentialKind,
    /// The end of its validity, in milliseconds since 1970; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The user that added it, as the audit log names it; omitted if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<String>,
    /// The node on which it was added; only in the list of users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<NodeRef>,
    /// After a removal: the users that it has added, directly or through others. They stay valid.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_users: Vec<String>,
    /// After a removal: the secrets that it could read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exposed: Vec<String>,
    /// After a removal: the unfinished jobs that it could change. They keep running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
}

/// A request to exchange a one-time line for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RegisterKey {
    /// An Ed25519 public key, written like a node ID.
    pub key: String,
}

/// An admin node that serves the API over TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiNode {
    /// The node ID, which is the public key of its certificate.
    pub id: String,
    /// Addresses as `HOST:PORT`; empty if they are unknown.
    pub addresses: Vec<String>,
}

impl ApiNode {
    /// Creates a node.
    pub const fn new(id: String, addresses: Vec<String>) -> Self {
        Self { id, addresses }
    }
}

/// The caller's identity and role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessView {
    /// The name under which the audit log records the caller.
    pub user: String,
    /// The caller's role on the responding node. On a worker, every caller is a viewer.
    pub access: UserAccess,
    /// Admin nodes that clients can use, according to the membership log.
    pub nodes: Vec<ApiNode>,
}

/// A change, or a refused attempt at one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditRecord {
    /// Time by the node's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node that received the request.
    pub node: NodeRef,
    /// A user's name, `unix:NAME` for the Unix socket, `node:NAME` for another node, `token:api` for the node's
    /// `api.token`, or `-` without a valid credential.
    pub user: String,
    /// IP address of the client; omitted unless it used TCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The action, for example `stop job`.
    pub action: String,
    /// The job, node, volume or other object; may be empty.
    pub object: String,
    /// `ok`, an error code, `started` for an operation that reports its outcome in a stream, or `interrupted` if the
    /// client disconnected before the response.
    pub result: String,
    /// Number of refused requests that the record stands for; omitted unless they were merged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

impl AuditRecord {
    /// Creates a record without time and node, which the audit log sets.
    pub fn new(user: &str, action: &str, object: &str, result: &str) -> Self {
        Self {
            at_ms: 0,
            node: NodeRef {
                id: String::new(),
                name: String::new(),
            },
            user: user.to_owned(),
            from: None,
            action: action.to_owned(),
            object: object.to_owned(),
            result: result.to_owned(),
            count: None,
        }
    }
}

/// Selects audit records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only records since this time, in milliseconds since 1970. Default: all.
    pub since_ms: u64,
    /// Only records of this user. Default: all users.
    pub user: Option<String>,
    /// Only the newest records, at most 100,000. Default: 1,000.
    pub limit: u32,
}

impl AuditQuery {
    /// Maximum of `limit`.
    pub const MAX_LIMIT: u32 = 100_000;
}

impl Default for AuditQuery {
    fn default() -> Self {
        Self {
            since_ms: 0,
            user: None,
            limit: 1_000,
        }
    }
}
