//! Membership: the roles of nodes, join tokens, expulsion and the recovery key.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{NodeRef, Quantity, RestoredSecrets};

/// How a cluster admits nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TrustMode {
    /// There is no membership log. Every node that knows the cluster secret is an admin.
    #[default]
    SharedSecret,
    /// There is a membership log, but the cluster secret still admits nodes.
    Enabled,
    /// Only the membership log admits nodes.
    Locked,
}

impl fmt::Display for TrustMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SharedSecret => "shared-secret",
            Self::Enabled => "enabled",
            Self::Locked => "locked",
        })
    }
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MemberRole {
    /// Can run any program on any node, and change the membership.
    #[default]
    Admin,
    /// Runs tasks, stores job records and relays traffic.
    Worker,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admin => "admin",
            Self::Worker => "worker",
        })
    }
}

/// Whether a node is admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Admission {
    /// The node is a member.
    #[default]
    Admitted,
    /// The node has no access until an admin confirms it.
    Suspended,
    /// The node's key is refused permanently.
    Expelled,
    /// The node has access only through the cluster secret, and loses it when the cluster is locked.
    Unlisted,
}

impl fmt::Display for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admitted => "admitted",
            Self::Suspended => "suspended",
            Self::Expelled => "expelled",
            Self::Unlisted => "unlisted",
        })
    }
}

/// The membership of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The node.
    pub node: NodeRef,
    /// Whether it is admitted.
    pub admission: Admission,
    /// Its role; omitted if it has no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// The labels that were granted to it. An admin needs no grants.
    #[serde(default)]
    pub labels: Vec<String>,
    /// ID of the token with which it joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// `connected`, `unreachable`, or `removed` after `nodes rm`; omitted unless the log lists it as a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub presence: Option<String>,
}

/// Whether a join token admits nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JoinTokenState {
    /// The token admits nodes.
    #[default]
    Valid,
    /// Its time has passed.
    Expired,
    /// It has admitted its maximum number of nodes.
    Used,
    /// It was revoked.
    Revoked,
}

impl fmt::Display for JoinTokenState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Valid => "valid",
            Self::Expired => "expired",
            Self::Used => "used",
            Self::Revoked => "revoked",
        })
    }
}

/// A join token, without its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenView {
    /// Token ID. It is not secret.
    pub id: String,
    /// Whether the token admits nodes.
    pub state: JoinTokenState,
    /// The role of the nodes that it admits.
    pub role: MemberRole,
    /// The labels that it grants.
    #[serde(default)]
    pub labels: Vec<String>,
    /// The node that issued it.
    pub issuer: NodeRef,
    /// Number of nodes that it has admitted.
    pub uses: u32,
    /// Maximum number of nodes; omitted if there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_uses: Option<u32>,
    /// Expiry time; omitted if it does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

/// The membership of the cluster, as known to the responding node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TrustView {
    /// How the cluster admits nodes.
    pub mode: TrustMode,
    /// The members and former members, sorted by name.
    pub members: Vec<MemberView>,
    /// The join tokens, including those that are no longer valid.
    pub tokens: Vec<JoinTokenView>,
    /// Whether the cluster has a recovery key.
    pub has_recovery_key: bool,
    /// Conditions that need an operator's attention, each with its remedy.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The projects that have a deployer and are not isolated; omitted if empty. Each has one of the `warnings`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unisolated: Vec<String>,
}

impl TrustView {
    /// The warning about a project that has a deployer and is not isolated.
    pub fn isolation_warning(project: &str) -> String {
        format!(
            "project {project} has a deployer but is not isolated, so its tasks can reach those of other projects; \
             run `starling project set {project} --isolated`"
        )
    }

    /// The warnings other than those about isolation, which is a choice.
    pub fn problems(&self) -> Vec<String> {
        let advice: Vec<_> = self
            .unisolated
            .iter()
            .map(|it| Self::isolation_warning(it))
            .collect();
        let problems = self.warnings.iter().filter(|it| !advice.contains(it));
        problems.cloned().collect()
    }
}

/// The settings of a join token. The default is an admin token without limits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewJoinToken {
    /// The role of the nodes that it admits.
    pub role: MemberRole,
    /// The labels that it grants, for example `ingress`.
    pub labels: Vec<String>,
    /// Maximum number of nodes that it admits.
    pub uses: Option<u32>,
    /// Time until it expires, for example `10m`.
    pub valid_for: Option<Quantity>,
}

/// A change to the membership. Nodes are named by name or ID prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum TrustChange {
    /// Issues a join token. Unix socket only.
    IssueToken {
        /// The token's settings.
        #[serde(default)]
        token: NewJoinToken,
    },
    /// Revokes a join token. The nodes that it has admitted remain members.
    RevokeToken {
        /// Token ID or a unique prefix.
        id: String,
    },
    /// Expels a node permanently, and revokes the tokens that it knows.
    Expel {
        /// The node.
        node: String,
        /// Expels the node although the cluster is not locked.
        #[serde(default)]
        force: bool,
    },
    /// Changes a node's role or granted labels.
    Grant {
        /// The node.
        node: String,
        /// The new role; unchanged if omitted.
        #[serde(default)]
        role: Option<MemberRole>,
        /// Replaces the granted labels; unchanged if omitted.
        #[serde(default)]
        labels: Option<Vec<String>>,
    },
    /// Admits a node that is suspended or unlisted.
    Confirm {
        /// The node.
        node: String,
    },
    /// Creates the recovery key. Unix socket only.
    CreateRecoveryKey {
        /// Whether an admin replaces a key that is lost. Default: false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        replace_lost: bool,
    },
    /// Creates the membership log of a cluster that has only a shared secret.
    Enable {
        /// IDs of the nodes that become admins, in addition to the responding node.
        nodes: Vec<String>,
    },
    /// Stops accepting the cluster secret.
    Lock {},
}

/// A change that is authorised by the recovery key.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRequest {
    /// The line that `starling recovery-key` printed.
    pub key: String,
    /// An `expel`, a `grant` or a `create-recovery-key`.
    pub change: TrustChange,
}

impl fmt::Debug for RecoveryRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("RecoveryRequest");
        fields.field("change", &self.change).finish_non_exhaustive()
    }
}

/// The result of a change to the membership. Fields that do not apply to the change are omitted.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TrustChanged {
    /// The new join token. Anyone who has it can join the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The new recovery key. No node stores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// The changed node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberView>,
    /// The tokens that were issued or revoked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<JoinTokenView>,
    /// Names of the user credentials that were revoked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub credentials: Vec<String>,
    /// Descriptions of the secrets and TLS keys that an expelled node may have read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exposed: Vec<String>,
    /// The users that were added on an expelled node. They stay valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub added_users: Vec<String>,
    /// The members that an expelled node has admitted, or that joined with its tokens. They stay members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub admitted_nodes: Vec<NodeRef>,
    /// The jobs whose variables and files an expelled node has had.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
    /// The other jobs that it was allowed to own or run, and so may have had earlier.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub possible_jobs: Vec<String>,
    /// The secrets that a promotion with the recovery key has restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredSecrets>,
    /// Conditions that need an operator's attention, each with its remedy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl fmt::Debug for TrustChanged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrustChanged")
            .field("member", &self.member)
            .field("tokens", &self.tokens)
            .field("warnings", &self.warnings)
            .finish_non_exhaustive()
    }
}
