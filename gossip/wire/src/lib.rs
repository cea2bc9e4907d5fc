//! The vocabulary that every Starling crate shares: identities, time, signed records, job
//! descriptions, the messages nodes send one another and the one codec that turns them into bytes.
//!
//! Nothing here does I/O or reads a clock. Everything that a peer can send is length-limited,
//! range-checked on decoding and free of panics; unknown fields are ignored, so neighbouring
//! versions understand one another.

pub mod after;
mod class;
pub mod codec;
pub mod container;
pub mod content;
pub mod copies;
pub mod engine_options;
pub mod gossip;
pub mod health;
pub mod ids;
mod image;
pub mod job;
pub mod jobs;
pub mod metric;
pub mod newer;
pub mod observation;
pub mod outcome;
mod policy;
pub mod publish;
pub mod readiness;
pub mod record;
pub mod runtime;
pub mod schedule;
mod services;
pub mod sign;
pub mod time;
pub mod update;
pub mod vm;
pub mod volume_copies;
pub mod volumes;

/// The version of the messages between nodes' engines that this program knows. Commit b193379 knows version 1, and says
/// nothing of it. Version 2 has questions for places (see [`jobs::JobMessage::Find`]), the homes of volumes
/// ([`VolumeHome`]) and jobs with a [`Schedule`]. Version 3 has jobs that take the place of others ([`Update`]).
/// Version 4 has jobs that wait for others ([`After`]), nodes that tell what their clocks show, and copies of volumes
/// ([`VolumeCopy`]). Version 5 has members that choose their scouts ([`jobs::JobMessage::LeaveGroup`]), and version 6
/// scouts that turn members away ([`jobs::JobMessage::GroupFull`]). Version 7 has groups of volumes, and
/// services that move off a draining node before they stop.
pub const PROTOCOL: u32 = 7;

pub use after::{After, Condition};
pub use codec::{CodecError, MAX_FRAME, Message, decode, decode_frame, encode, encode_frame};
pub use container::{Container, Port, Pull, Transport, Volume};
pub use content::JobFile;
pub use engine_options::{DeviceRequest, EngineOptions};
pub use health::{Health, HealthCheck};
pub use ids::{Digest, IdError, JobId, NodeId, TaskId};
pub use image::{ImageId, ResolvedImage};
pub use job::{Epoch, JobSpec, Outcome, Restart, SpecError};
pub use metric::Metric;
pub use observation::{
    Freshness, Observation, ObservationError, OpenObservation, SignedObservation, Tally, Total,
};
pub use publish::Publish;
pub use readiness::Readiness;
pub use record::{
    Aged, ContainerEngine, Load, NodeStatic, OpenRecord, Record, RecordError, SignedRecord,
    StaticHash, StaticPart, VmMonitor,
};
pub use runtime::Runtime;
pub use schedule::{RunOf, Schedule};
pub use sign::{Ed25519, Signature, Signer};
pub use time::Time;
pub use update::{Scale, Update, UpdateProgress};
pub use vm::Vm;
pub use volume_copies::{CopyPolicy, VolumeCopy, VolumePart};
pub use volumes::VolumeHome;
