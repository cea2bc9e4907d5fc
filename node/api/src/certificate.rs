//! Certificates that are ordered with a DNS challenge.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// A request to order and renew a certificate with a DNS challenge. It replaces the earlier one for its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddCertificate {
    /// A host name, or `*.DOMAIN`.
    pub name: String,
    /// lego's code for the DNS provider, for example `cloudflare`.
    pub dns: String,
    /// A secret without a project, with the provider's variables as lines of `NAME=VALUE`.
    pub secret: String,
    /// The DNS servers with which lego finds the zone and checks its record, as `ADDRESS[:PORT]`. Default: the node's.
    #[serde(default)]
    pub resolvers: Vec<String>,
}

/// A request to stop renewing a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveCertificate {
    /// The name with which it was added.
    pub name: String,
}

/// A certificate that is ordered with a DNS challenge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CertificateView {
    /// A host name, or `*.DOMAIN`.
    pub name: String,
    /// The DNS provider; empty until an ingress node has the request.
    pub dns: String,
    /// The secret with the provider's variables; empty until an ingress node has the request.
    pub secret: String,
    /// The expiry time in milliseconds since 1970; omitted until the certificate is issued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The ingress nodes that have a valid certificate for the name.
    pub nodes: Vec<NodeRef>,
    /// The cause of the last failed order; omitted after a success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
