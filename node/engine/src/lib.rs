//! The engine: all of a node's decision logic, as one deterministic state machine.
//!
//! It has no clock, no socket, no thread and no file. The daemon feeds it from libp2p, the
//! operating system and the disk; the simulator feeds ten thousand of them from one seeded queue.
//! The same compiled code runs in both, so simulation results apply to the daemon.
//!
//! The README follows a job through the files. A [`Command::Submit`] enters in [`engine`] and becomes a [`Job`] in
//! `owner::workloads`; `owner::scheduler` places its tasks; `host` runs them and reports to the owner
//! until every task has ended.

pub mod addresses;
mod audit;
mod batch;
pub mod commit;
pub mod config;
mod context;
pub mod counters;
pub mod declared;
mod demand;
pub mod effect;
pub mod engine;
mod epoch;
mod groups;
mod host;
pub mod input;
pub mod invariant;
pub mod job;
mod knowledge;
pub mod lease;
mod ledger;
mod members;
mod outdated;
mod owner;
mod partitions;
mod projects;
mod proofs;
mod ranking;
mod replicas;
mod saved;
pub mod schedule;
mod scout;
pub mod sizing;
mod table;
#[cfg(test)]
mod testing;
mod text;
pub mod trust;
pub mod upgrade;
mod volumes;

pub use batch::{BatchCommand, OpenOffer};
pub use commit::{GroupCommit, Settled, Transaction};
pub use config::Config;
pub use counters::{Counters, SharingCounters};
pub use effect::{
    CommandError, Effect, Effects, Event, EventKind, Inside, NearMiss, Reply, Save, Unpack,
    VolumeEffect,
};
pub use engine::{Engine, VolumeStatus};
pub use host::{AllocationView, CpuUse, GuardNote, HoldView, HostedJob};
pub use input::{
    Command, CpuTime, HostSample, Input, RecoveredTask, RequestId, Target, TaskEvent, VolumeCheck,
    VolumeContent, VolumeEvent,
};
pub use job::{
    Counts, Job, JobState, MAX_PRIOR_PLACEMENTS, Offer, PriorPlacement, SearchLog, Task, TaskState,
    TaskStatus,
};
pub use outdated::{OutdatedMember, RestoreError};
pub use owner::{Imbalance, Predictions};
pub use partitions::{Duplicate, MAX_NAMED, MAX_PARTITIONS, PartitionRecord};
pub use projects::ProjectStatus;
pub use proofs::{ClaimProof, ProofError};
pub use ranking::{Choice, Ranking};
pub use saved::SyntheticState;
pub use saved::{Origin, Saved, SavedError, StateSummary};
