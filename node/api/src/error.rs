//! The error response of the API.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// The stable values of [`ApiError::code`].
pub mod codes {
    /// The request is malformed: invalid JSON, an unknown field or a wrong type.
    pub const BAD_REQUEST: &str = "bad_request";
    /// A value is out of range or contradicts another.
    pub const INVALID: &str = "invalid";
    /// The bearer token is missing or wrong.
    pub const UNAUTHORIZED: &str = "unauthorized";
    /// The request is not allowed from this origin or connection.
    pub const FORBIDDEN: &str = "forbidden";
    /// The job, task, node or endpoint does not exist.
    pub const NOT_FOUND: &str = "not_found";
    /// The object existed but is no longer retained.
    pub const GONE: &str = "gone";
    /// The name or ID prefix matches several objects.
    pub const AMBIGUOUS: &str = "ambiguous";
    /// The endpoint does not support the HTTP method.
    pub const METHOD_NOT_ALLOWED: &str = "method_not_allowed";
    /// The request is too large.
    pub const TOO_LARGE: &str = "too_large";
    /// The job or task has already finished.
    pub const ALREADY_FINISHED: &str = "already_over";
    /// No node in the cluster can ever run the task.
    pub const IMPOSSIBLE: &str = "impossible";
    /// A bounded queue is full; retry later.
    pub const BUSY: &str = "busy";
    /// The responsible node is unreachable.
    pub const UNAVAILABLE: &str = "unavailable";
    /// The request timed out.
    pub const TIMEOUT: &str = "timeout";
    /// The data directory is not writable; the request was not accepted.
    pub const STORAGE: &str = "storage";
    /// A deployment did not succeed, for example because a service crashes.
    pub const FAILED: &str = "failed";
    /// An internal error.
    pub const INTERNAL: &str = "internal";
}

/// Maximum number of characters of user input that an error quotes.
const MAX_REPEATED: usize = 60;

/// Truncates user input for quoting in an error.
pub fn clipped(text: &str) -> String {
    match text.char_indices().nth(MAX_REPEATED) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// An error response, with the cause and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiError {
    /// Stable, machine-readable code, for example `not_found`.
    pub code: String,
    /// Human-readable message. Its wording may change between versions.
    pub message: String,
    /// The invalid field, as named in the job file or request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Suggested fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Additional details, for example why each node cannot run the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<Detail>,
}

/// One detail of an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Detail {
    /// The node that the detail refers to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeRef>,
    /// Human-readable text.
    pub text: String,
}

impl ApiError {
    /// Creates an error with one of the [`codes`].
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            message: message.into(),
            field: None,
            remedy: None,
            details: Vec::new(),
        }
    }

    /// Creates an error for an invalid field.
    pub fn invalid(field: &str, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(codes::INVALID, problem)
            .with_field(field)
            .with_remedy(remedy)
    }

    /// Creates an error for a missing object of kind `what` (job, task, node).
    pub fn not_found(what: &str, text: &str) -> Self {
        let text = clipped(text);
        Self::new(codes::NOT_FOUND, format!("{what} `{text}` not found"))
    }

    /// Creates an internal error.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(codes::INTERNAL, message)
    }

    /// Sets the invalid field.
    #[must_use]
    pub fn with_field(mut self, field: &str) -> Self {
        self.field = Some(field.to_owned());
        self
    }

    /// Sets the suggested fix.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Adds a detail.
    #[must_use]
    pub fn with_detail(mut self, node: Option<NodeRef>, text: impl Into<String>) -> Self {
        self.details.push(Detail {
            node,
            text: text.into(),
        });
        self
    }
}

/// Formats as one line, `field: message; remedy`, without the details.
impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(field) = &self.field {
            write!(f, "{field}: ")?;
        }
        f.write_str(&self.message)?;
        if let Some(remedy) = &self.remedy {
            write!(f, "; {remedy}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ApiError {}
