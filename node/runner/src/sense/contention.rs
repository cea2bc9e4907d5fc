//! Estimates the CPU contention that a new task would meet while no Starling task runs. The kernel's stall times cannot
//! show this: "some task waits" is always true with two programs on one core, and also with nine on eight.

use crate::procfs::Counters;

/// Tracks the number of runnable threads.
#[derive(Debug)]
pub(super) struct Contention {
    stat: Counters,
    /// Smoothed, in thousandths.
    ready: u32,
}

impl Contention {
    pub(super) fn new() -> Self {
        let stat = Counters::open("/proc/stat");
        Self { stat, ready: 0 }
    }

    /// The share of time that a thread waits for one of `cpus` CPUs, estimated from the current number of runnable
    /// threads.
    pub(super) fn of_machine(&mut self, cpus: usize) -> Option<u8> {
        let text = self.stat.read()?;
        let ready = parse_ready(&text)?.min(1 << 20);
        // Exclude the thread that is reading the file.
        self.ready = self.ready / 2 + ready.saturating_sub(1) * 500;
        Some(crowding(self.ready, cpus))
    }
}

/// The share of time that a thread waits when `ready` threads, in thousandths, share the CPUs.
fn crowding(ready: u32, cpus: usize) -> u8 {
    let cpus = u32::try_from(cpus)
        .unwrap_or(u32::MAX)
        .saturating_mul(1_000);
    super::share(ready.saturating_sub(cpus).into(), ready.into())
}

fn parse_ready(text: &str) -> Option<u32> {
    let mut lines = text.lines();
    let ready = lines.find_map(|line| line.strip_prefix("procs_running "))?;
    ready.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_cpus_share_them() {
        let pressure =
            [(1_000, 1), (2_000, 1), (9_000, 8), (0, 4)].map(|(n, cpus)| crowding(n, cpus));
        assert_eq!(pressure, [0, 127, 28, 0]);
    }

    #[test]
    fn the_runnable_count_is_parsed() {
        assert_eq!(
            parse_ready("ctxt 7\nprocs_running 3\nprocs_blocked 0\n"),
            Some(3)
        );
    }
}
