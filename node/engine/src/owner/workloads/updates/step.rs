//! The next step of an update.

use starling_wire::UpdateProgress;

/// The task counts of an update.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskCounts {
    /// The desired number of new tasks.
    pub(super) wanted: u32,
    /// Number of new tasks that have been ready for long enough.
    pub(super) ready: u32,
    /// The desired number of tasks of the earlier job.
    pub(super) old: u32,
    /// Number of old tasks that are still placed.
    pub(super) old_placed: u32,
}

/// Computes the next step. Its counts are never lower than those of the last one. No more than `canaries` new tasks begin,
/// and those that start first run beside all old ones.
pub(super) fn next(
    stops_first: bool,
    (at_once, canaries): (u32, Option<u32>),
    seen: TaskCounts,
    last: UpdateProgress,
) -> UpdateProgress {
    if seen.old_placed > seen.old.saturating_sub(last.withdrawn) {
        // The withdrawn tasks have not exited yet.
        return last;
    }
    let begun = seen.wanted.min(seen.ready.saturating_add(at_once));
    let begun = begun.min(canaries.unwrap_or(u32::MAX));
    // The maximum total of old and new tasks, and the number of old ones that stay.
    let (most, stays) = if stops_first {
        (seen.wanted, seen.wanted - begun)
    } else if let Some(canaries) = canaries {
        (seen.old.saturating_add(canaries), seen.old)
    } else {
        let stays = match seen.ready {
            0 => seen.old,
            ready => seen.wanted.saturating_sub(ready),
        };
        (seen.wanted.max(seen.old).saturating_add(at_once), stays)
    };
    let released = begun.min(most.saturating_sub(seen.old_placed));
    UpdateProgress {
        released: last.released.max(released),
        withdrawn: last.withdrawn.max(seen.old.saturating_sub(stays)),
        ..last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates an update whose tasks become ready and exit immediately. Returns the minimum and maximum number of
    /// tasks.
    fn play(stops_first: bool, at_once: u32, old: u32, wanted: u32) -> (u32, u32) {
        let mut progress = UpdateProgress::default();
        let mut seen = TaskCounts {
            wanted,
            ready: 0,
            old,
            old_placed: old,
        };
        let (mut least, mut most) = (old, old);
        for _ in 0..1_000 {
            let step = next(stops_first, (at_once, None), seen, progress);
            assert!(step.released <= wanted && step.withdrawn <= old);
            if step == progress && seen.ready == wanted && seen.old_placed == 0 {
                return (least, most);
            }
            progress = step;
            most = most.max(progress.released + seen.old_placed);
            least = least.min(seen.ready + old - progress.withdrawn);
            (seen.ready, seen.old_placed) = (progress.released, old - progress.withdrawn);
        }
        panic!("the update is stuck at {progress:?}, {seen:?}");
    }

    #[test]
    fn there_are_never_fewer_tasks_than_before_if_new_ones_start_first() {
        assert_eq!(play(false, 1, 3, 3), (3, 4));
        assert_eq!(play(false, 2, 10, 10), (10, 12));
        assert_eq!(play(false, 1, 1, 1), (1, 2));
        assert_eq!(play(false, 1, 2, 5), (2, 6));
        assert_eq!(play(false, 1, 5, 2).0, 2);
    }

    #[test]
    fn there_are_never_more_tasks_than_before_if_old_ones_stop_first() {
        assert_eq!(play(true, 1, 3, 3), (2, 3));
        assert_eq!(play(true, 4, 10, 10), (6, 10));
        assert_eq!(play(true, 1, 1, 1), (0, 1));
        assert_eq!(play(true, 1, 2, 5), (2, 5));
        assert_eq!(play(true, 1, 5, 2), (1, 5));
    }
}
