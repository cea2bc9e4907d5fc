//! The resources available to tasks: the runner's CPU set, and the CPU quota and memory limit of its control group and
//! that group's ancestors. In a container, these define the node's capacity.

use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;
use std::time::Duration;

use starling_sorted::SortedSet;

use crate::cgroup::Hierarchies;
use crate::procfs;

/// The highest CPU number considered.
const MAX_CPU: usize = 1 << 16;

/// The limits, which are read once. Usage is read for each sample.
#[derive(Debug)]
pub(super) struct Limits {
    cpu_millis: u32,
    /// Where the CPU time of a group with a quota is counted.
    cpu_usage: Option<CpuUsage>,
    memory: Option<MemoryLimit>,
    /// The CPUs that tasks may run on; empty if unknown.
    cpus: SortedSet<usize>,
    /// The sources of CPU and memory stall times for tasks.
    stalls: [StallSource; 2],
}

/// Where the kernel counts stalls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StallSource {
    /// The machine-wide counters, if tasks may use the whole resource.
    Machine,
    /// The counters of the tasks' control group, if it is limited to part of the resource.
    Group(PathBuf),
    /// Tasks are limited to part of the resource, and no counter covers that part.
    Unknown,
}

#[derive(Debug)]
struct CpuUsage {
    read: fn(&Path) -> Option<u64>,
    path: PathBuf,
    micros: Option<u64>,
}

/// How much memory a group may use.
#[derive(Debug)]
struct MemoryLimit {
    bytes: u64,
    /// The file that reports usage, including the page cache.
    usage: PathBuf,
    /// The statistics file and its key for inactive page cache, which the kernel reclaims on demand.
    stat: (PathBuf, &'static str),
}

impl Limits {
    /// The limits of a process on a machine with the given CPU count and memory.
    pub(super) fn of(pid: u32, machine_cpus: usize, machine_memory: u64) -> Self {
        let hierarchies = Hierarchies::of(pid);
        let quota = quota(&hierarchies);
        let memory = memory(&hierarchies);
        let cpus = allowed_cpus(pid);
        let whole = if cpus.is_empty() {
            available_parallelism().map_or(machine_cpus, NonZero::get)
        } else {
            cpus.len()
        };
        let whole = u32::try_from(whole)
            .unwrap_or(u32::MAX)
            .saturating_mul(1000);
        let has_quota = quota.is_some();
        let has_all_cpus = whole as usize / 1000 >= machine_cpus && !has_quota;
        let has_all_memory = memory
            .as_ref()
            .is_none_or(|limit| limit.bytes >= machine_memory);
        let group = hierarchies.v2().map(|hierarchy| &*hierarchy.own);
        // It may be bound to fewer CPUs than the rest of its group.
        let is_bound = |dir: &&Path| has_quota || group_cpus(dir).is_some_and(|all| all == cpus);
        let stalls = [
            StallSource::of(has_all_cpus, group.filter(is_bound)),
            StallSource::of(has_all_memory, group),
        ];
        let cpu_millis = quota
            .as_ref()
            .map_or(whole, |(millis, _)| whole.min(*millis));
        let cpu_usage = quota.and_then(|(_, usage)| usage);
        Self {
            cpu_millis: cpu_millis.max(1),
            cpu_usage,
            memory,
            cpus,
            stalls,
        }
    }

    pub(super) fn stalls(&self) -> [StallSource; 2] {
        self.stalls.clone()
    }

    /// Whether tasks may run on a CPU.
    pub(super) fn has_cpu(&self, number: usize) -> bool {
        self.cpus.is_empty() || self.cpus.contains(&number)
    }

    /// The available CPU, in millicores.
    pub(super) const fn cpu_millis(&self) -> u32 {
        self.cpu_millis
    }

    /// CPU usage of the group with a quota since the previous call, in millicores. `None` without a quota.
    pub(super) fn group_cpu_millis(&mut self, elapsed: Duration) -> Option<u32> {
        let usage = self.cpu_usage.as_mut()?;
        let now = (usage.read)(&usage.path)?;
        let before = usage.micros.replace(now).unwrap_or(now);
        let elapsed = u64::try_from(elapsed.as_micros()).ok()?.max(1);
        u32::try_from(now.saturating_sub(before).saturating_mul(1000) / elapsed).ok()
    }

    /// The memory limit and the unreclaimable usage, in bytes.
    pub(super) fn memory(&self) -> Option<(u64, u64)> {
        let limit = self.memory.as_ref()?;
        Some((limit.bytes, limit.used()))
    }
}

impl MemoryLimit {
    fn of(group: &Path, names: [&str; 2], cached: &'static str) -> Option<Self> {
        let [limit, usage] = names;
        Some(Self {
            bytes: number(&group.join(limit))?,
            usage: group.join(usage),
            stat: (group.join("memory.stat"), cached),
        })
    }

    fn used(&self) -> u64 {
        let (stat, cached) = &self.stat;
        let used = number(&self.usage).unwrap_or(0);
        used.saturating_sub(procfs::keyed(stat, cached).unwrap_or(0))
    }
}

impl StallSource {
    fn of(has_all: bool, group: Option<&Path>) -> Self {
        match group.filter(|dir| dir.join("cpu.pressure").exists()) {
            _ if has_all => Self::Machine,
            Some(dir) => Self::Group(dir.to_owned()),
            None => Self::Unknown,
        }
    }
}

fn allowed_cpus(pid: u32) -> SortedSet<usize> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mut lines = status.lines();
    let list = lines.find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    parse_cpus(list.unwrap_or_default()).unwrap_or_default()
}

/// The CPUs on which the processes of a control group may run.
fn group_cpus(group: &Path) -> Option<SortedSet<usize>> {
    parse_cpus(&fs::read_to_string(group.join("cpuset.cpus.effective")).ok()?)
}

/// The numbers in a list such as `0-3,8`.
fn parse_cpus(list: &str) -> Option<SortedSet<usize>> {
    let mut cpus = SortedSet::new();
    for part in list.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (first.parse().ok()?, last.parse::<usize>().ok()?);
        cpus.extend(first..=last.min(MAX_CPU));
    }
    Some(cpus)
}

/// The smallest quota in millicores, and where its group's use is counted.
fn quota(hierarchies: &Hierarchies) -> Option<(u32, Option<CpuUsage>)> {
    let newer = hierarchies
        .v2()
        .into_iter()
        .flat_map(|hierarchy| hierarchy.ancestors())
        .filter_map(|dir| {
            let text = fs::read_to_string(dir.join("cpu.max")).ok()?;
            let (quota, period) = text.trim().split_once(' ')?;
            let read = |path: &Path| procfs::keyed(path, "usage_usec");
            let usage = CpuUsage {
                read,
                path: dir.join("cpu.stat"),
                micros: None,
            };
            Some((
                millis(quota.parse().ok()?, period.parse().ok()?)?,
                Some(usage),
            ))
        });
    let older = hierarchies
        .v1("cpu")
        .into_iter()
        .flat_map(|hierarchy| hierarchy.ancestors())
        .filter_map(|dir| {
            let quota = number(&dir.join("cpu.cfs_quota_us"))?;
            let period = number(&dir.join("cpu.cfs_period_us"))?;
            // The file exists only if `cpu` and `cpuacct` share a hierarchy, which is usual.
            let path = dir.join("cpuacct.usage");
            let read = |path: &Path| Some(number(path)? / 1000);
            let usage = path.exists().then_some(CpuUsage {
                read,
                path,
                micros: None,
            });
            Some((millis(quota, period)?, usage))
        });
    newer.chain(older).min_by_key(|(millis, _)| *millis)
}

fn millis(quota: u64, period: u64) -> Option<u32> {
    let millis = quota.saturating_mul(1000).checked_div(period)?;
    u32::try_from(millis).ok().filter(|millis| *millis > 0)
}

/// The smallest memory limit.
fn memory(hierarchies: &Hierarchies) -> Option<MemoryLimit> {
    let newer = hierarchies
        .v2()
        .into_iter()
        .flat_map(|hierarchy| hierarchy.ancestors())
        .filter_map(|dir| MemoryLimit::of(dir, ["memory.max", "memory.current"], "inactive_file"));
    let older = hierarchies
        .v1("memory")
        .into_iter()
        .flat_map(|hierarchy| hierarchy.ancestors())
        .filter_map(|dir| {
            let names = ["memory.limit_in_bytes", "memory.usage_in_bytes"];
            MemoryLimit::of(dir, names, "total_inactive_file")
        });
    // Version 1 writes "no limit" as the largest number of pages.
    newer
        .chain(older)
        .filter(|limit| limit.bytes < 1 << 60)
        .min_by_key(|limit| limit.bytes)
}

/// A file's only number; none if it holds something else, for example `max` or `-1`.
fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_a_number_of_millicores() {
        assert_eq!(millis(150_000, 100_000), Some(1500));
        assert_eq!((millis(1, 0), millis(0, 100_000)), (None, None));
    }

    #[test]
    fn lists_of_cpus_are_read() {
        assert_eq!(parse_cpus("\t0-2,5\n"), Some(SortedSet::from([0, 1, 2, 5])));
        assert_eq!((parse_cpus(""), parse_cpus("0-x")), (None, None));
    }

    #[test]
    fn a_limited_group_uses_its_own_stall_counters_or_none() {
        let group = tempfile::tempdir().unwrap();
        let dir = || Some(group.path());
        assert_eq!(StallSource::of(false, dir()), StallSource::Unknown);
        fs::write(group.path().join("cpu.pressure"), "").unwrap();
        let found = StallSource::of(false, dir());
        assert_eq!(found, StallSource::Group(group.path().to_owned()));
        assert_eq!(StallSource::of(true, dir()), StallSource::Machine);
    }

    #[test]
    fn this_process_has_cpu() {
        assert!(Limits::of(std::process::id(), 2, 1 << 30).cpu_millis() >= 1);
    }

    #[test]
    fn inactive_page_cache_does_not_count_as_used() {
        let group = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(group.path().join(name), text).unwrap();
        write("memory.max", "1000\n");
        write("memory.current", "900\n");
        write("memory.stat", "anon 50\nfile 850\ninactive_file 700\n");
        let names = ["memory.max", "memory.current"];
        let limit = MemoryLimit::of(group.path(), names, "inactive_file").unwrap();
        assert_eq!((limit.bytes, limit.used()), (1000, 200));
    }
}
