//! The counters of a task's own control groups.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cgroup::Hierarchies;
use crate::procfs;

/// How much a group was held back by its own CPU limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Throttling {
    /// The throttled time in nanoseconds, summed over the CPUs.
    pub(super) nanos: u64,
    /// The number of quota periods in which the group ran.
    pub(super) periods: u64,
    /// The number of those in which it used up its quota.
    pub(super) exhausted: u64,
}

impl Throttling {
    fn read(stat: &Path) -> Option<Self> {
        let text = fs::read_to_string(stat).ok()?;
        let value = |key| procfs::keyed_in(&text, key);
        let newer = value("throttled_usec").map(|micros| micros.saturating_mul(1_000));
        Some(Self {
            nanos: newer.or_else(|| value("throttled_time"))?,
            periods: value("nr_periods")?,
            exhausted: value("nr_throttled")?,
        })
    }

    /// The part of the threads' wait time that is due to contention. In a period in which the group used up its quota,
    /// it would have done no more on an idle machine.
    pub(super) fn contended(self, waited: u64) -> u64 {
        let free = u128::from(self.periods.saturating_sub(self.exhausted));
        let share = (u128::from(waited) * free).checked_div(self.periods.into());
        let share = share.and_then(|share| u64::try_from(share).ok());
        waited
            .saturating_sub(self.nanos)
            .min(share.unwrap_or(waited))
    }
}

/// A task's own control groups.
#[derive(Debug)]
pub(super) struct Group {
    cpu: PathBuf,
    memory: Option<PathBuf>,
    /// The previous reading. The groups are as old as the task, so it starts at zero.
    throttling: Throttling,
}

impl Group {
    /// The groups of a process, if it is not in those of the runner, where tasks without limits start.
    pub(super) fn of(pid: u32, runner: u32) -> Option<Self> {
        let names = |pid| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
        if names(pid)? == names(runner).unwrap_or_default() {
            return None;
        }
        let both = [pid, runner].map(Hierarchies::of);
        let own = |controller| {
            let [task, runner] = both.each_ref().map(|all| {
                let hierarchy = all.v1(controller).or_else(|| all.v2());
                hierarchy.map(|hierarchy| &hierarchy.own)
            });
            task.filter(|_| task != runner).cloned()
        };
        Some(Self {
            cpu: own("cpu")?,
            memory: own("memory"),
            throttling: Throttling::default(),
        })
    }

    /// The throttling since the previous call.
    pub(super) fn throttling(&mut self) -> Throttling {
        let now = Throttling::read(&self.cpu.join("cpu.stat")).unwrap_or(self.throttling);
        let before = std::mem::replace(&mut self.throttling, now);
        Throttling {
            nanos: now.nanos.saturating_sub(before.nanos),
            periods: now.periods.saturating_sub(before.periods),
            exhausted: now.exhausted.saturating_sub(before.exhausted),
        }
    }

    /// The group's memory without the file cache that no process has mapped, in bytes, if it is accounted separately.
    pub(super) fn working_set(&self) -> Option<u64> {
        let dir = self.memory.as_ref()?;
        let versions = [
            (
                "memory.current",
                ["inactive_file", "active_file", "file_mapped"],
            ),
            (
                "memory.usage_in_bytes",
                [
                    "total_inactive_file",
                    "total_active_file",
                    "total_mapped_file",
                ],
            ),
        ];
        versions.into_iter().find_map(|(usage, keys)| {
            let usage = fs::read_to_string(dir.join(usage)).ok()?;
            let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
            let [inactive, active, mapped] = keys.map(|key| procfs::keyed_in(&stat, key));
            let cache = inactive?.saturating_add(active?.saturating_sub(mapped?));
            Some(usage.trim().parse::<u64>().ok()?.saturating_sub(cache))
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_from_both_cgroup_versions() {
        let versions = [
            (
                "throttled_time 5000",
                "memory.usage_in_bytes",
                "inactive_file 1\ntotal_inactive_file 10\ntotal_active_file 25\ntotal_mapped_file 5",
            ),
            (
                "throttled_usec 5",
                "memory.current",
                "active_file 25\ninactive_file 10\nfile_mapped 5",
            ),
        ];
        for (throttled, usage, stat) in versions {
            let dir = tempfile::tempdir().unwrap();
            let write = |file, text: &str| fs::write(dir.path().join(file), text).unwrap();
            write(
                "cpu.stat",
                &format!("nr_periods 9\nnr_throttled 3\n{throttled}\n"),
            );
            write(usage, "100\n");
            write("memory.stat", stat);
            let mut group = Group {
                cpu: dir.path().into(),
                memory: Some(dir.path().into()),
                throttling: Throttling::default(),
            };
            let expected = Throttling {
                nanos: 5_000,
                periods: 9,
                exhausted: 3,
            };
            assert_eq!(group.throttling(), expected);
            assert_eq!(group.throttling(), Throttling::default());
            assert_eq!(group.working_set(), Some(70));
        }
    }
}
