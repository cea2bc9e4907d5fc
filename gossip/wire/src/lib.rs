//! The messages between engines, and the frames that carry them. Re-exports `starling-types` and `starling-spec`.

pub mod batch;
pub mod codec;
pub mod declared;
pub mod jobs;
pub mod proofs;
pub mod quorum;
pub mod removals;
pub mod replicas;
pub mod sharing;
pub mod sizing;

pub use codec::{Message, decode_frame, encode_frame};
pub use starling_spec::{
    After, Batch, Condition, Container, CopyPolicy, DeviceRequest, Epoch, Group, Health,
    HealthCheck, ImageId, JobFile, JobSpec, Launch, Metric, Outcome, PerformanceTarget, Port,
    Publish, Pull, Readiness, ResolvedImage, Restart, RunOf, Runtime, RuntimeOptions, Scale,
    Schedule, Sharing, Sizing, SpecError, Step, Transport, Update, UpdateProgress, Vm, Volume,
    VolumeCopy, VolumeHome, VolumePart, after, container, content, health, job, labels, metric,
    outcome, publish, readiness, route, runtime, runtime_options, schedule, secrets, update, vm,
    volume_copies, volumes,
};
pub use starling_spec::{local_data, options, registry_host, sharing::SetMember, update_options};
pub use starling_types::{
    Aged, CodecError, ContainerRuntime, Digest, Ed25519, Freshness, IdError, JobId, Load,
    MAX_FRAME, NodeId, NodeStatic, Observation, ObservationError, OpenObservation, OpenRecord,
    Record, RecordError, Signature, SignedObservation, SignedRecord, Signer, StaticHash,
    StaticPart, Tally, TaskId, Time, Total, VmMonitor, decode, encode, gossip, ids, newer,
    observation, pairs, record, sign, time, token, trust,
};

/// The version of the engine protocol that this program implements.
///
/// | version | adds |
/// | --- | --- |
/// | 1 | the protocol of Starling 0.1.0, which does not announce its version |
/// | 2 | scout queries ([`jobs::JobMessage::Find`]), volume homes ([`VolumeHome`]), jobs with a [`Schedule`] |
/// | 3 | rolling updates ([`Update`]) |
/// | 4 | job dependencies ([`After`]), wall-clock time in gossip, volume copies ([`VolumeCopy`]) |
/// | 5 | members that choose their scouts ([`jobs::JobMessage::LeaveGroup`]) |
/// | 6 | scouts that reject members ([`jobs::JobMessage::GroupFull`]) |
/// | 7 | volume groups, services that move off a draining node before they stop |
/// | 8 | priorities, holds, fair shares, quotas and gangs ([`Sharing`]) |
/// | 9 | performance targets, resizing and sleep ([`Sizing`]), removed nodes, offers and keep-alive ([`Batch`]) |
/// | 10 | the membership log ([`trust`]), workers, signed jobs, audit digests |
/// | 11 | declarations of services and schedules, fetching before an update |
/// | 12 | leases and votes for the homes of volumes |
/// | 13 | capacity for sleeping services |
/// | 14 | suspensions, names and isolated projects in the membership log |
/// | 15 | floating addresses, certificates with DNS challenges, backups |
/// | 16 | followed repositories, staged updates, usage reports for every job |
pub const PROTOCOL: u32 = 16;
/// The lowest protocol version of a peer that this program works with.
pub const MIN_PROTOCOL: u32 = 16;
/// The release that introduced [`MIN_PROTOCOL`].
pub const OLDEST_RELEASE: &str = "0.4.0";
