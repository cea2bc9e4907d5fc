//! Requests about backups. Since version 15.

use std::fmt;

use serde::{Deserialize, Serialize};
use starling_api::{SelectBackup, VolumeKind};
use starling_sorted::SortedMap;
use starling_wire::NodeId;

/// Text with credentials.
#[derive(Clone, Serialize, Deserialize)]
pub struct Confidential(pub String);

impl fmt::Debug for Confidential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BackupRequest {
    /// The node's knowledge of the settings and the runs.
    State,
    /// The parts of a backup that only the node has.
    Inventory,
    /// Runs restic on the node.
    Work(Operation),
    /// Streams the archives of volumes at one instant. `copies_all` also copies the idle files first.
    Capture {
        volumes: Vec<String>,
        copies_all: bool,
    },
    HasData(String),
    /// Replaces a volume: `()`, then the caller sends the archive, and then the node sends its result.
    Fill(Filling),
    /// Gives an ingress node the ordered certificate of a host.
    AdoptCertificate(String, Confidential),
    /// Gives the repository's ID to an admin without the settings, so that it notices their loss.
    Expect(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Creates the repository of a key.
    Create(Confidential),
    /// Checks that the repository of a key can be read.
    Probe(Confidential),
    List,
    Run,
    /// Ends the present run.
    Cancel,
    Verify(SelectBackup),
    Recover(Recovery),
}

/// The volumes of a dead node that its replacement gets from the latest backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// The replacement.
    pub node: NodeId,
    pub former_name: String,
    /// The volumes whose home the dead node is, each with the time of its newest copy or 0. Only newer data is restored.
    pub copies: SortedMap<String, u64>,
}

/// A volume that gets the data of a streamed archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Filling {
    pub volume: String,
    pub kind: VolumeKind,
    /// The archive's length in bytes.
    pub size: u64,
    pub force: bool,
    /// Whether the node becomes the volume's home.
    pub is_home: bool,
}

/// An item of a capture.
#[derive(Debug, Serialize, Deserialize)]
pub enum Piece {
    /// The node is still reading the volumes.
    Alive,
    Begin(String, VolumeKind),
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    End,
    /// All archives are complete. A volume without data on the node has none.
    Done,
}
