//! Backups, restores and `follow` on the simulator's engines, under seeded crashes, partitions, drains and wrong clocks.
//!
//! The steps of the daemon are repeated here without I/O, and a fault can come between any two. The content of a volume is
//! the time of its last write.

// A failure here is that of a test.
#![allow(clippy::unwrap_used)]

mod backups;
mod cluster;
mod polls;
mod restores;

use rand::RngExt as _;

use cluster::{Cluster, FOLLOWED, MANUAL, SECOND};

/// Number of commands in a schedule.
const STEPS: usize = 24;

fn schedule(seed: u64) {
    let mut cluster = Cluster::new(seed);
    let mut repository = backups::Repository::default();
    cluster.deploy(MANUAL[0]);
    cluster.follow();
    cluster.pass(10 * SECOND);
    for _ in 0..STEPS {
        let project = MANUAL[cluster.rng.random_range(..MANUAL.len())];
        match cluster.rng.random_range(0..16) {
            0..3 => cluster.deploy(project),
            3 => cluster.stop_database(project),
            4 => cluster.take_down(project),
            5 | 6 => cluster.head += 1,
            7 => cluster.take_down(FOLLOWED),
            8 => cluster.unfollow_and_fix(),
            9 => cluster.follow(),
            10..14 => repository.back_up(&mut cluster),
            _ => restores::restore_in_place(&mut cluster, &repository),
        }
        cluster.disturb();
    }
    cluster.recover();
    cluster.check_goals();
    repository.back_up_quietly(&mut cluster);
    repository.check_order();
    for backup in repository.complete() {
        restores::check_whole(seed, backup);
    }
}

starling_schedules::tests!(schedule);

/// A `down` on a node whose clock is behind, beside the first poll of an unchanged commit.
#[test]
fn a_poll_of_an_unchanged_commit_does_not_undo_a_down() {
    schedule(1_059);
}
