//! The error type shared by all readers.

use starling_api::clipped;

/// Maximum number of missing values that an error names.
const MAX_NAMED: usize = 12;

/// An input that the files refer to, and that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missing {
    /// A variable with neither a value nor a default.
    Variable(String),
    /// A file of variables or a secret's file that is missing or encrypted, and the secret that would stand for it.
    File { path: String, secret: String },
}

/// A missing input, and its first use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingValue {
    /// The file name, with the line if known.
    pub place: String,
    pub missing: Missing,
}

fn list(values: &[MissingValue]) -> String {
    let describe = |MissingValue { place, missing }: &MissingValue| match missing {
        Missing::Variable(name) => format!("{place}: the variable {} is not set", clipped(name)),
        Missing::File { path, secret } => format!(
            "{place}: the file {} is missing or encrypted, and its secret {} is not stored",
            clipped(path),
            clipped(secret)
        ),
    };
    let mut parts = Vec::from_iter(values.iter().take(MAX_NAMED).map(describe));
    if values.len() > MAX_NAMED {
        parts.push(format!("and {} more", values.len() - MAX_NAMED));
    }
    parts.join(", ")
}

/// An error in reading or validating a job file.
#[derive(Debug, thiserror::Error)]
pub enum JobFileError {
    /// The file, or one that it refers to, cannot be read or parsed.
    #[error("{file}: {problem}")]
    Unreadable { file: String, problem: String },
    /// A key or a value is invalid. `place` is the file name, with the line if known.
    #[error("{place}: {problem}")]
    Invalid { place: String, problem: String },
    /// The files need values that they do not contain. See [`crate::compose::Asked::stored`].
    #[error("{}", list(.0))]
    MissingValues(Vec<MissingValue>),
    /// Several errors, shown one per line.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<Self>),
}

/// Returns the error message for a part of a pasted file that refers to the client's files or environment.
pub fn needs_client(part: &str, alternative: &str) -> String {
    format!(
        "{part} depends on your machine, whose files and variables the daemon cannot read; {alternative}, or run \
         `starling apply` there"
    )
}
