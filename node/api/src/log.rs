//! Task output.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ApiError, binary};

/// An output stream of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LogStream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

/// A chunk of a task's output, exactly as written: `text` if it is valid UTF-8, otherwise `base64`. Chunks need not end
/// at line boundaries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogChunk {
    /// The stream that the task wrote to.
    pub stream: LogStream,
    /// The data, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The data in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "binary::serialize")]
    pub base64: Option<String>,
    /// Byte offset in the stream. A gap after the previous chunk means that output was discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
}

impl LogChunk {
    /// Creates a chunk that contains `bytes`.
    pub fn new(stream: LogStream, bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self {
                stream,
                text: Some(text.to_owned()),
                base64: None,
                at: None,
            },
            Err(_) => Self::binary(stream, bytes),
        }
    }

    /// Creates a chunk that has `bytes` in base64, which is faster to transfer than text.
    pub fn binary(stream: LogStream, bytes: &[u8]) -> Self {
        Self {
            stream,
            text: None,
            base64: Some(binary::encode(bytes)),
            at: None,
        }
    }

    /// Sets the byte offset in the stream.
    #[must_use]
    pub fn at(mut self, at: u64) -> Self {
        self.at = Some(at);
        self
    }

    /// Returns the data, or `None` if `base64` is invalid.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        match (&self.text, &self.base64) {
            (Some(text), _) => Some(text.clone().into_bytes()),
            (None, Some(base64)) => binary::decode(base64),
            (None, None) => Some(Vec::new()),
        }
    }
}

/// A chunk of output from one of a job's tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskLog {
    /// The task's index in its job.
    pub index: u32,
    /// Epoch of the placement that wrote the chunk.
    pub epoch: u64,
    /// The output.
    #[serde(flatten)]
    pub chunk: LogChunk,
    /// Whether this item marks the end of the task's output.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end: bool,
    /// Why some or all of the output is unavailable. Present only with `end`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<ApiError>,
}

impl TaskLog {
    /// Creates the end marker of a task's output.
    pub fn end(index: u32, epoch: u64, problem: Option<ApiError>) -> Self {
        Self {
            index,
            epoch,
            chunk: LogChunk::new(LogStream::Out, &[]),
            end: true,
            problem,
        }
    }
}

/// Selects output by attempt and by time. Each field is a query parameter of the log endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Read the last attempt that ended and was or will be followed by another. The stream is not followed.
    pub previous: bool,
    /// Only lines written at or after this time, in milliseconds since 1970. Implies `timestamps`.
    pub since_ms: Option<u64>,
    /// Split the output by the time of writing, and set `written_at_ms`.
    pub timestamps: bool,
}

/// An item of a log stream: a chunk of output or an end marker, with its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogEntry {
    /// The output or end marker.
    #[serde(flatten)]
    pub log: TaskLog,
    /// When the task wrote the chunk, in milliseconds since 1970, to within 100 ms. Present with `timestamps` or
    /// `since_ms`, unless no time was recorded. Output without a time is not filtered by `since_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_at_ms: Option<u64>,
    /// Why the output may not be that of the requested attempt. Present only with `end`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl From<TaskLog> for LogEntry {
    fn from(log: TaskLog) -> Self {
        Self {
            log,
            written_at_ms: None,
            warning: None,
        }
    }
}

/// A client's position in a task's output, written as `INDEX` or `INDEX:EPOCH:OUT:ERR`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskRead {
    /// The task's index in its job.
    pub index: u32,
    /// Epoch of the placement that was read, or 0 for none.
    pub epoch: u64,
    /// Bytes read from standard output and standard error.
    pub bytes: [u64; 2],
}

impl fmt::Display for TaskRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [out, err] = self.bytes;
        match self.epoch {
            0 => write!(f, "{}", self.index),
            epoch => write!(f, "{}:{epoch}:{out}:{err}", self.index),
        }
    }
}

impl FromStr for TaskRead {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let numbers: Option<Vec<u64>> = text.split(':').map(|part| part.parse().ok()).collect();
        let read = match numbers.as_deref() {
            Some([index]) => Some((*index, 0, [0, 0])),
            Some([index, epoch, out, err]) => Some((*index, *epoch, [*out, *err])),
            _ => None,
        };
        let read = read.and_then(|(index, epoch, bytes)| {
            let index = u32::try_from(index).ok()?;
            Some(Self {
                index,
                epoch,
                bytes,
            })
        });
        read.ok_or_else(|| {
            let shown: String = text.chars().take(80).collect();
            ApiError::invalid(
                "tasks",
                format!("`{shown}` is not a task index"),
                "use a comma-separated list of INDEX, or INDEX:EPOCH:OUT:ERR with the number of bytes already read",
            )
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn read_positions_round_trip_through_text() {
        for (index, epoch, bytes) in [(7, 0, [0, 0]), (0, 1 << 40, [3, u64::MAX])] {
            let read = TaskRead {
                index,
                epoch,
                bytes,
            };
            assert_eq!(read.to_string().parse(), Ok(read));
        }
        for text in ["", "x", "1:2", "1:2:3:4:5", "5000000000", "1:2:3:-4"] {
            assert!(text.parse::<TaskRead>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_survive_json(bytes: Vec<u8>) {
            let chunk = LogChunk::new(LogStream::Out, &bytes);
            let json = serde_json::to_string(&chunk).unwrap();
            let back: LogChunk = serde_json::from_str(&json).unwrap();
            prop_assert_eq!(back.bytes(), Some(bytes));
        }
    }
}
