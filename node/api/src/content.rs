//! Content: the input files of jobs and the output files of tasks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{TaskState, TaskView};

/// Content that was uploaded completely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContentRef {
    /// Content hash.
    pub hash: String,
    /// Total size of the files, in bytes.
    pub size: u64,
}

/// The state of an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContentState {
    /// Hashes of some of the missing chunks. Empty only if the upload is complete.
    pub missing: Vec<String>,
}

/// The output files that a task's `collect` patterns matched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ResultsView {
    /// The task, `JOB.INDEX`.
    pub task: String,
    /// Epoch of the placement that produced the files.
    pub epoch: u64,
    /// Content hash of the directory with the files; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Total size of the files, in bytes.
    pub size: u64,
    /// Whether the responding node has downloaded all files. If false, repeat the request.
    pub here: bool,
    /// Why no files were retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The location of a task's output files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskResults {
    /// The task, `JOB.INDEX`.
    pub task: String,
    /// Index in the job.
    pub index: u32,
    /// Task state.
    pub state: TaskState,
    /// Content hash of the directory with the files; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Total size of the files, in bytes.
    pub size: u64,
    /// ID of a node that stores the content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Why there is no content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// If no file matched the job's patterns, the first files that the task's directory had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
}

impl TaskResults {
    /// The entry of a task whose output files have not been found.
    pub fn missing(task: &TaskView) -> Self {
        let problem = match (&task.node, task.state) {
            (_, state) if !state.is_over() => "the task has not finished".to_owned(),
            (Some(node), state)
                if state == TaskState::Succeeded || task.started_at_ms.is_some() =>
            {
                let node = node.label();
                format!("they are lost or have expired; the task ran on {node}")
            }
            _ => "the task never started".to_owned(),
        };
        Self {
            task: task.id.clone(),
            index: task.index,
            state: task.state,
            hash: None,
            size: 0,
            node: None,
            problem: Some(problem),
            unmatched: Vec::new(),
        }
    }
}
