//! The sessions of the web UI. The types are internal; the OpenAPI document describes their JSON.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to sign in.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SignIn {
    /// Describes the client in the list of sessions, in at most 80 characters. Default: empty.
    pub client: String,
    /// Creates the token of a link instead, which can only sign in, once and within five minutes. Default: false.
    pub link: bool,
}

/// A new session. Its token cannot be shown again.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct SignedIn {
    /// The bearer token, which only the responding node accepts.
    pub token: String,
    /// The session.
    pub session: SessionView,
}

/// A browser that is signed in to a node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionView {
    /// Identifies the session. It grants no access.
    pub id: String,
    /// The user, as the audit log names it.
    pub user: String,
    /// The client's description of itself.
    pub client: String,
    /// The client's IP address when it signed in.
    pub from: String,
    /// Its start, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// Its end, in milliseconds since 1970. It ends earlier if the user's credential does.
    pub expires_at_ms: u64,
    /// Whether the request was made in this session.
    pub current: bool,
}
