//! Input files and directories of a job, addressed by content hash.

use serde::{Deserialize, Serialize};
use starling_types::ids::Digest;

/// Maximum number of input files and directories of a job.
pub const MAX_FILES: usize = 64;
/// Maximum number of `collect` patterns of a job.
pub const MAX_PATTERNS: usize = 16;
/// Maximum length of a path in the task directory, in bytes.
pub const MAX_PATH: usize = 1024;
/// Mount point of the task directory in a container.
pub const CONTAINER_TASK_DIR: &str = "/starling";
/// Default permissions of an input file.
pub const DEFAULT_MODE: u32 = 0o644;

/// An input file or directory that is in place before a task starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFile {
    /// The content hash.
    #[serde(rename = "h")]
    pub hash: Digest,
    /// The size in bytes.
    #[serde(rename = "s")]
    pub size: u64,
    /// Permissions of a file. The entries of a directory keep their own permissions.
    #[serde(rename = "m")]
    pub mode: u32,
    /// The destination: a path in the task directory (`.` is the directory itself), or an absolute path in the
    /// container, which is mounted read-only.
    #[serde(rename = "d")]
    pub dest: String,
    /// The step in whose container the file is mounted. Empty for the main program.
    #[serde(rename = "t", default, skip_serializing_if = "String::is_empty")]
    pub step: String,
}

impl JobFile {
    /// Whether `path`, relative to the task directory, is this file or could be inside this directory.
    pub(crate) fn contains_path(&self, path: &str) -> bool {
        let inside = match path.strip_prefix(&self.dest) {
            Some(rest) => rest.is_empty() || rest.starts_with('/'),
            None => self.dest == ".",
        };
        inside && problem_of_path(path).is_none()
    }
}

/// Returns the reason why `path` is not a valid path inside a directory, or `None` if it is valid. A valid path is
/// relative and consists only of plain names.
pub fn problem_of_path(path: &str) -> Option<&'static str> {
    if path.is_empty() {
        return Some("the path is empty");
    }
    if path.len() > MAX_PATH {
        return Some("the path is longer than 1024 bytes");
    }
    if path.starts_with('/') {
        return Some("the path is absolute");
    }
    if path.contains('\0') {
        return Some("the path contains a NUL byte");
    }
    path.split('/').find_map(|part| match part {
        "" => Some("the path has an empty component"),
        "." => Some("the path has a `.` component"),
        ".." => Some("the path has a `..` component"),
        part if part.len() > 255 => Some("a path component is longer than 255 bytes"),
        _ => None,
    })
}
