//! Seeded fuzzing. Small clusters receive jobs while they suffer crashes, pauses, partitions and frame loss. Invariants
//! are checked after the faults end. Seeds that found a bug become named regression tests.

mod batch;
mod checks;
pub mod command;
mod contention;
mod copied;
pub mod dishonest;
mod faults;
mod locked;
pub mod mixed;
mod ordered;
mod remote;
mod run;
mod services;
mod sharing;
mod split;
mod targets;
mod updated;

use std::panic::{AssertUnwindSafe, catch_unwind};

use run::Run;

use crate::sim::Sink;

/// A family of faults and workloads. Selected with `--weather`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultProfile {
    /// Crashes and restarts of daemons and machines, pauses, partitions and frame loss.
    Stormy,
    /// Like `Stormy`, and one machine is destroyed with its disk.
    Lethal,
    /// Crashes and one destroyed machine on a healthy network, so no node is wrongly marked dead.
    Clear,
    /// Like `Stormy`, with three-way partitions, long pauses and clock drift. Tasks run at most once.
    Leased,
    /// Up to 50 machines with differing clocks and disks, one-way and flapping partitions, and all kinds of jobs.
    Wild,
    /// Like `Stormy`, with contention between tasks. Some jobs have a slowdown limit.
    Pressed,
    /// One partition, with tasks that fail or succeed on only one side.
    Split,
    /// Task runners die, with or without their daemon, and machines silently lose power. Some tasks run at most once.
    Orphaned,
    /// Machines are in three racks, and one rack is destroyed.
    Racked,
    /// Disks fill up, become read-only or stall, and recover. Daemons and machines crash meanwhile.
    Worn,
    /// Like `Stormy`, with a service that is updated and scaled. Some runs add a long partition.
    Updated,
    /// Like `Stormy`, with dependencies between jobs. Some runs add a service whose dependencies disappear.
    Ordered,
    /// Like `Stormy`, with a service whose volumes are copied. Sometimes the volumes' home is destroyed.
    Copied,
    /// Like `Stormy`, with drains, in a full cluster whose jobs use priorities, quotas, gangs, devices and affinity.
    Shared,
    /// Like `Stormy`, with drains, quotas and updates, while jobs with targets are resized, scaled and put to sleep.
    Targets,
    /// Like `Stormy`, with stalls, in two sites that a slow link joins. Some machines are wireless or behind NAT.
    Remote,
    /// Like `Stormy`, while a job with limits is retried, a pool is resized, and a framework answers offers.
    Batch,
    /// A run of another profile in a locked cluster, in which some nodes may be workers.
    Locked,
    /// A worker forges messages about jobs, members and observations.
    Dishonest,
}

impl FaultProfile {
    /// All profiles.
    pub const ALL: [Self; 19] = [
        Self::Stormy,
        Self::Lethal,
        Self::Clear,
        Self::Leased,
        Self::Wild,
        Self::Pressed,
        Self::Split,
        Self::Orphaned,
        Self::Racked,
        Self::Worn,
        Self::Updated,
        Self::Ordered,
        Self::Copied,
        Self::Shared,
        Self::Targets,
        Self::Remote,
        Self::Batch,
        Self::Locked,
        Self::Dishonest,
    ];

    /// The name used on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stormy => "stormy",
            Self::Lethal => "lethal",
            Self::Clear => "clear",
            Self::Leased => "leased",
            Self::Wild => "wild",
            Self::Pressed => "pressed",
            Self::Split => "split",
            Self::Orphaned => "orphaned",
            Self::Racked => "racked",
            Self::Worn => "worn",
            Self::Updated => "updated",
            Self::Ordered => "ordered",
            Self::Copied => "copied",
            Self::Shared => "shared",
            Self::Targets => "targets",
            Self::Remote => "remote",
            Self::Batch => "batch",
            Self::Locked => "locked",
            Self::Dishonest => "dishonest",
        }
    }

    /// Looks up a profile by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|weather| weather.name() == name)
    }

    /// Whether daemons may process their inputs in batches.
    const fn is_batched(self) -> bool {
        matches!(
            self,
            Self::Split | Self::Orphaned | Self::Worn | Self::Shared | Self::Targets | Self::Batch
        )
    }

    /// Whether one machine is destroyed.
    const fn destroys_machine(self) -> bool {
        matches!(self, Self::Lethal | Self::Clear)
    }
}

/// Statistics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Events handled.
    pub events: u64,
    /// Number of acknowledged jobs.
    pub jobs: u64,
    /// Number of tasks in those jobs.
    pub tasks: u64,
    /// Number of task starts after each task's first.
    pub again: u64,
    /// Number of tasks stopped for rescheduling to meet a slowdown limit.
    pub moved: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// A hash of all inputs of all engines, see [`World::digest`](crate::sim::World::digest).
    pub digest: u64,
}

/// Runs one seed deterministically, and writes all events to `trace` if given. The error describes the violated
/// invariant.
pub fn play(seed: u64, weather: FaultProfile, trace: Option<Sink>) -> Result<Seen, String> {
    let result = catch_panic(|| Run::new(seed, weather, trace).play()).flatten();
    result.map_err(|problem| format!("{}, seed {seed}: {problem}", weather.name()))
}

/// Reports an engine's panic like any other failure.
fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        text.unwrap_or_else(|| "panic without a message".to_owned())
    })
}
