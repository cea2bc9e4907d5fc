//! Ingress routes with options.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An ingress route with options. The ingress applies them in this order: `https_only`, `allow`, `basic_auth`,
/// `forward_auth`, `strip_prefix`, `request_headers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteRequest {
    /// `HOST=PORT` or `HOST/PATH=PORT`, as in the job's `publish`. `HOST` may also be `*.DOMAIN`, which matches one
    /// label, or `*`, which matches every host. Required.
    pub publish: String,
    /// How the path is compared with that of a request. Default: `prefix`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_match: Option<PathMatch>,
    /// Redirects plain HTTP requests to HTTPS, even while the name has no certificate. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub https_only: bool,
    /// Client addresses and networks, such as `192.168.0.0/16`. Other clients get 403. Default: all clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Requires a user name and password. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuthRequest>,
    /// Asks another server to authorize each request. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forward_auth: Option<ForwardAuthRequest>,
    /// Path prefixes. The first that matches is removed from the path and sent in `X-Forwarded-Prefix`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strip_prefix: Vec<String>,
    /// Headers to set in requests. An empty value removes the header. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub request_headers: BTreeMap<String, String>,
    /// Headers to set in responses. An empty value removes the header. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
    /// Protocol between the ingress and the task. Default: `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<RouteProtocol>,
}

impl RouteRequest {
    /// Creates a route without options for `HOST[/PATH][=PORT]`.
    pub fn new(publish: impl Into<String>) -> Self {
        Self {
            publish: publish.into(),
            ..Self::default()
        }
    }
}

/// How the path of a route is compared with that of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PathMatch {
    /// The path and everything below it: `/api` matches `/api/v1`, but not `/apis`.
    Prefix,
    /// Only the path itself. A trailing slash is significant.
    Exact,
    /// Every path that starts with the text: `/api` also matches `/apis`.
    StartsWith,
}

/// The protocol between the ingress and a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RouteProtocol {
    /// HTTP/1.1.
    Http,
    /// HTTP/2 without TLS, which gRPC servers use.
    H2c,
    /// HTTP/1.1 over TLS. The task's certificate is not verified.
    Https,
}

/// HTTP basic authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BasicAuthRequest {
    /// `USER:HASH` entries as `htpasswd -nB USER` prints them, with bcrypt, MD5 or SHA-1 hashes. Required.
    pub users: Vec<String>,
    /// Realm of the password prompt. Default: `restricted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub realm: Option<String>,
    /// Request header that passes the user's name to the task. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_header: Option<String>,
    /// Removes the `Authorization` header before the request reaches the task. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_header: bool,
}

/// Authorization by another server, such as Authelia or Authentik.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForwardAuthRequest {
    /// URL that receives a GET request for each request. A 2xx status admits the request; any other response goes to
    /// the client. The host may be a service name. Required.
    pub url: String,
    /// Request headers that the server receives. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub request_headers: Vec<String>,
    /// Headers of the server's response that the task receives, such as `Remote-User`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub response_headers: Vec<String>,
}
