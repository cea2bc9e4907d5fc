//! Runs a protocol of the daemon under a seeded schedule of crashes and partitions, without sockets or real time.
//!
//! The engines are those of the simulator. Each daemon has its own Tokio runtime with a paused clock, and all advance in
//! ticks. A seed fixes the schedule, but not the order of a daemon's tasks within a tick. Files are real, and a crash
//! loses no completed write.

// A failure here is that of a test.
#![allow(clippy::unwrap_used)]

mod cluster;
mod daemon;
mod network;

use std::ops::Range;
use std::panic::catch_unwind;

pub use cluster::{Cluster, service};
pub use daemon::{Node, Protocol};
pub use starling_trust::members::Access;

/// Plays the schedules of these seeds, or only that of `STARLING_SEED`, and names those that fail.
pub fn play(seeds: Range<u64>, schedule: fn(u64)) {
    let only = std::env::var("STARLING_SEED").map(|it| it.parse().unwrap());
    let seeds = only.map_or(seeds, |seed| seed..seed + 1);
    let failed = seeds.filter(|seed| catch_unwind(|| schedule(*seed)).is_err());
    let failed: Vec<u64> = failed.take(5).collect();
    assert!(failed.is_empty(), "failing seeds: {failed:?}");
}

/// Declares the short and the long test of a schedule.
#[macro_export]
macro_rules! tests {
    ($schedule:ident) => {
        #[test]
        fn twenty_schedules_pass() {
            $crate::play(0..20, $schedule);
        }

        #[test]
        #[ignore = "takes minutes"]
        fn a_thousand_schedules_pass() {
            $crate::play(1_000..2_000, $schedule);
        }
    };
}
