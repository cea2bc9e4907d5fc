//! Commands that run inside a task.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{LogChunk, binary};

/// A request to run a command inside a task, to connect to one of its ports, or to copy files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecRequest {
    /// The program and its arguments. In a one-off container, the default is the job's command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Port to connect to instead of running a command, as seen inside the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Size of the terminal to allocate. Default: no terminal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
    /// Files to copy instead of running a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyRequest>,
}

/// A copy with the path rules of `starling cp`. Its data is a tar archive. It is complete if the exit code is 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum CopyRequest {
    /// Unpacks the session's input in the task.
    Upload {
        /// The destination.
        path: String,
        /// Name of the archive's only top-level member. Default: the archive has the contents of a directory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
    },
    /// Sends files of the task as the session's output, always in `base64`.
    Download {
        /// The source.
        path: String,
        /// Whether to follow the source if it is a symbolic link. Default: false.
        #[serde(default)]
        follow_link: bool,
    },
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TerminalSize {
    /// Width.
    pub columns: u16,
    /// Height.
    pub rows: u16,
}

/// An item of an exec stream: first the session ID, then the output, and finally the exit code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExecOutput {
    /// Session ID for sending input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Output of the command. With a terminal, all output is standard output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunk: Option<LogChunk>,
    /// Exit code of the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
}

/// Input for an exec session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecInput {
    /// Standard input, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "binary::serialize")]
    pub base64: Option<String>,
    /// New terminal size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
    /// Closes standard input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end: bool,
}

impl ExecInput {
    /// Creates an input that contains `bytes`.
    pub fn new(bytes: &[u8]) -> Self {
        Self {
            base64: (!bytes.is_empty()).then(|| binary::encode(bytes)),
            ..Self::default()
        }
    }

    /// Returns the standard input, or `None` if `base64` is invalid.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        binary::decode(self.base64.as_deref().unwrap_or_default())
    }
}
