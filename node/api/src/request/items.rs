//! The items of a batch job.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ContentRef;

/// The lines or files of which each task gets one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "expected a path, or a table with the `hash` and `size` of uploaded content"
)]
pub enum ItemSource {
    /// A path or glob pattern on the client's machine, relative to the job file.
    Path(String),
    /// Content that was uploaded to the node. Required in API requests; the command line sets it.
    Uploaded(ContentRef),
}
