//! Export and import of volumes as tar archives. An archive travels as content: a list and its chunks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Processes and containers have separate volumes, even if the name is the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeKind {
    /// A directory in the node's data directory.
    #[default]
    Process,
    /// A volume of the container runtime.
    Container,
}

impl VolumeKind {
    /// The comment by which an exported archive records the kind of its volume.
    pub const fn comment(self) -> &'static str {
        match self {
            Self::Process => "Starling process volume",
            Self::Container => "Starling container volume",
        }
    }
}

/// A request to export a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportVolume {
    /// The node whose data is exported, by name or ID prefix. The default is the volume's home, or else this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Required only if both kinds have data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<VolumeKind>,
}

/// A request to fill a volume from an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportVolume {
    /// The hash of the archive, which must have been sent to this node as content.
    pub content: String,
    /// The home of a volume that has no reachable one, by name or ID prefix. The default is this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Required only if neither the volume, the archive nor the node determines it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<VolumeKind>,
    /// Whether to replace existing data, and to restart the tasks that use it.
    #[serde(default)]
    pub force: bool,
}

/// Progress of an export or import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArchiveProgress {
    /// The current step, for display.
    pub step: String,
    /// Bytes that this step has processed.
    pub bytes: u64,
    /// Bytes that it will process; 0 if that is unknown.
    pub total: u64,
    /// The result, in the last item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<VolumeArchive>,
}

/// An archive that was exported or imported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeArchive {
    /// The volume's name.
    pub volume: String,
    /// The name of the volume's home.
    pub node: String,
    /// The kind of volume.
    pub kind: VolumeKind,
    /// The hash of the archive as content.
    pub content: String,
    /// Its size in bytes.
    pub size: u64,
    /// Whether an import replaced data, which the home keeps under another name.
    #[serde(default)]
    pub replaced: bool,
}
