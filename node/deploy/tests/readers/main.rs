//! The results of the readers, and the memory that they take. `examples/readers.rs` also prints their times.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod inputs;
mod recorded;

use parking_lot::Mutex;

use inputs::{excessive, measure, usual};

/// The allocator counts for all threads.
static ALONE: Mutex<()> = Mutex::new(());

#[test]
fn ten_times_a_usual_file_costs_at_most_twelve_times_as_much() {
    let _alone = ALONE.lock();
    for ((name, small), (_, large)) in usual(20).into_iter().zip(usual(200)) {
        let (small, large) = (measure(&small), measure(&large));
        assert!(
            small.outcome.is_ok() && large.outcome.is_ok(),
            "{name}: {:?}",
            large.outcome
        );
        for (kind, small, large) in [
            ("peak", small.peak, large.peak),
            ("allocated", small.allocated, large.allocated),
        ] {
            assert!(
                large <= 12 * small,
                "{name}: {kind} {small} and {large} bytes"
            );
        }
    }
}

#[test]
fn files_beyond_the_limits_are_refused_with_little_memory() {
    let _alone = ALONE.lock();
    for (name, files, part) in excessive() {
        let cost = measure(&files);
        let error = cost.outcome.expect_err(name);
        assert!(
            error.contains(part) && error.lines().count() == 1,
            "{name}: {error:.300}"
        );
        // The first is also the limit of the fuzzer, whose inputs are shorter.
        let is_pasted = files.len() == 1 && files[0].1.len() <= 256 << 10;
        let limit = if is_pasted { 64 << 20 } else { 256 << 20 };
        assert!(cost.peak <= limit, "{name}: {} MiB", cost.peak >> 20);
    }
}
