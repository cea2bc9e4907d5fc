//! Measures the CPU time of the runner and its descendants. The runner adopts orphaned task processes, so its tree is
//! complete. The time of an exited process is included in that of the parent that reaped it.

use std::time::Duration;

/// Tracks the CPU time of a runner's process tree.
#[derive(Debug, Default)]
pub(super) struct OwnCpu {
    runner: u32,
    ticks: Option<u64>,
}

impl OwnCpu {
    /// CPU usage since the previous call in millicores, from the clock ticks of the tree `now`. Returns 0 for the first
    /// sample of a runner.
    pub(super) fn millis(&mut self, (runner, now): (u32, u64), elapsed: Duration) -> u32 {
        if self.runner != runner {
            *self = Self {
                runner,
                ticks: None,
            };
        }
        if runner == 0 {
            return 0;
        }
        // A process that exits during the scan may be missed once. The next sample includes it in its parent's times.
        let before = self.ticks.replace(now).unwrap_or(now);
        let used = u128::from(now.saturating_sub(before)) * 1_000_000;
        let per_second = u128::from(rustix::param::clock_ticks_per_second().max(1));
        let millis = used / per_second / elapsed.as_millis().max(1);
        u32::try_from(millis).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::procfs;
    use crate::sense::trees::ticks_of;
    use std::process::Command;

    #[test]
    fn the_time_of_grandchildren_counts() {
        let mut own = OwnCpu::default();
        assert_eq!(own.millis((0, 0), Duration::from_secs(1)), 0);
        own.millis((1, 0), Duration::from_secs(1));
        let script = "(while :; do :; done) & sleep 60";
        let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let begin = crate::clock::now();
        let mut used = 0;
        while used == 0 && begin.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(50));
            let below: Vec<u32> = procfs::Tree::of(child.id()).collect();
            used = own.millis((1, ticks_of(&below)), Duration::from_millis(50));
        }
        for pid in procfs::Tree::of(child.id()) {
            let pid = rustix::process::Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        child.wait().unwrap();
        assert!(used > 0);
    }
}
