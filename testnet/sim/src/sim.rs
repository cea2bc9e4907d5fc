//! Engines in virtual time, driven by one event queue without a real clock or I/O. A seed always produces the same run,
//! which [`World::digest`] verifies.
//!
//! [`run()`] executes a [`Case`](crate::case::Case) on production engines. Tests build a [`World`] and control it
//! directly.

mod agenda;
mod backups;
mod batch;
mod byzantine;
mod canary;
mod controls;
mod declared;
mod disk;
mod effects;
mod execute;
mod facts;
mod framework;
mod guard;
mod invariant;
mod lan;
mod ledger;
mod loads;
mod lookahead;
mod machine;
mod network;
mod oracle;
pub mod outages;
mod queue;
mod replay;
mod run;
mod runner;
mod sensors;
mod sharing;
mod signer;
mod sizing;
mod tally;
mod trace;
mod trust;
mod verdicts;
mod volumes;
mod world;

pub(crate) use backups::Backup;
pub use declared::{BROKEN, UNFETCHABLE};
pub use disk::{Condition, Disk};
pub use execute::{Durations, End, IMAGE_VOLUME, Runs, SLOW_STOP, anonymous_volume};
pub use lan::Lan;
pub use machine::{Machine, Machines};
pub use network::Network;
pub use run::{Finished, config, resume, run_ranked};
pub use run::{Watch, run, run_with_replicas};
pub use signer::SimSigner;
pub use trace::Sink;
pub(crate) use verdicts::Verdicts;
pub use volumes::{VolumeDir, Volumes};
pub use world::{Loses, Options, World};
