//! Requests for files, images and volume archives.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_api::VolumeKind;
use starling_wire::volume_copies::CopyKind;
use starling_wire::{Digest, Epoch, JobId, NodeId, TaskId, VolumePart};

/// Maximum time without data from a node that sends content.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A content request, sent inside a `PeerRequest`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ContentRequest {
    /// The chunk list of a content, as a byte stream. Empty if the node lacks it.
    List(Digest),
    /// The concatenated chunks, starting at byte `skip` of the first, up to `most` bytes in total. The stream ends
    /// before the first missing chunk, or earlier if the node's upload budget is small.
    Chunks {
        hashes: Vec<Digest>,
        skip: u32,
        most: u32,
    },
    /// Responds once the node has all files of a job that it owns.
    Hold(JobId),
    /// Whether the node has an image or file: `Option<Offer>`.
    Have(ExportSource),
    /// Stores an offered image or file as content, and streams progress until done.
    Export { wanted: ExportSource, id: String },
    /// Fetches and stores a volume copy from the node `from`, and streams progress until done.
    Keep {
        volume: String,
        parts: Vec<VolumePart>,
        from: NodeId,
        #[serde(default, skip_serializing_if = "CopyKind::is_requested")]
        kind: CopyKind,
    },
    /// Exports or imports a volume: `ArchiveProgress` items, each within a `Result`.
    Archive(ArchiveRequest),
    /// Registers the caller as downloading a content until it closes the stream. Each item lists the earlier downloaders
    /// and whether they are still active: `Vec<(NodeId, bool)>` within a `Result`. Since version 9.
    Download(Digest),
    /// The output files of a job's tasks in a range of indexes: `Vec<(u32, Results)>` within a `Result`. Since version 9.
    JobResults { job: JobId, first: u32, last: u32 },
    /// Copies a task's output files, which have this name and size, from the caller. Responds with a `Result` when the
    /// copy is stored. Since version 9.
    KeepResults(TaskId, Epoch, (Digest, u64)),
}

/// An image or file that a node can export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportSource {
    /// An image, by its name with its tag, or by its ID.
    Image(String),
    /// A file, by its path.
    File(String),
}

/// A request to the home of a volume. The response is a stream of `ArchiveProgress`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ArchiveRequest {
    /// The home keeps the archive until the caller closes the stream.
    Export {
        volume: String,
        kind: Option<VolumeKind>,
    },
    Import {
        volume: String,
        content: Digest,
        /// The node that has the content.
        from: NodeId,
        kind: Option<VolumeKind>,
        force: bool,
    },
}
