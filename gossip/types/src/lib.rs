//! Identifiers, time, signed records, gossip messages and the codec. This package does not depend on jobs, do I/O or
//! read a clock.
//!
//! Input from a peer is length-limited, range-checked and cannot cause a panic. Unknown fields are ignored, so
//! neighbouring versions understand each other.

pub mod codec;
pub mod gossip;
pub mod ids;
pub mod link;
pub mod newer;
pub mod observation;
pub mod pairs;
pub mod record;
pub mod sign;
pub mod time;
pub mod token;
pub mod trust;

pub use codec::{CodecError, MAX_FRAME, decode, encode};
pub use ids::{Digest, IdError, JobId, NodeId, TaskId};
pub use observation::{
    Freshness, Observation, ObservationError, OpenObservation, SignedObservation, Tally, Total,
};
pub use record::{
    Aged, ContainerRuntime, Load, NodeStatic, OpenRecord, Record, RecordError, SignedRecord,
    StaticHash, StaticPart, VmMonitor,
};
pub use sign::{Ed25519, Signature, Signer};
pub use time::Time;
