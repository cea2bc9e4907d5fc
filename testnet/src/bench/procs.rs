//! Memory and CPU use of a process, read from `/proc`.

use std::fs;
use std::ops::AddAssign;

/// Clock ticks per second in `/proc/PID/stat`. The Linux ABI fixes this value on all supported platforms.
const TICKS: f64 = 100.0;

/// Resource use of one or more processes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Resident memory in bytes, with shared pages counted in full.
    pub(crate) rss: f64,
    /// Resident memory in bytes, with shared pages counted proportionally.
    pub(crate) pss: f64,
    /// Resident memory in bytes that no file backs.
    pub(crate) private: f64,
    /// Cumulative CPU time in seconds.
    pub(crate) cpu: f64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.rss += other.rss;
        self.pss += other.pss;
        self.private += other.private;
        self.cpu += other.cpu;
    }
}

/// Returns the current resource use of a process, or `None` if it has exited.
pub(crate) fn usage_of(pid: u32) -> Option<Usage> {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(Usage {
        rss: kilobytes(&status, "VmRSS:")?,
        pss: kilobytes(&rollup, "Pss:").unwrap_or_default(),
        private: kilobytes(&status, "RssAnon:").unwrap_or_default(),
        cpu: cpu(pid)?,
    })
}

/// Returns the user and system CPU time of a process in seconds. Prefers the scheduler's statistics, because ticks are
/// too coarse for an idle process.
fn cpu(pid: u32) -> Option<f64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let of_thread = |path: std::path::PathBuf| {
        let text = fs::read_to_string(path.join("schedstat")).ok()?;
        text.split(' ')
            .next()?
            .parse::<f64>()
            .ok()
            .map(|nanos| nanos / 1e9)
    };
    let exact: Option<f64> = threads.map(|entry| of_thread(entry.path())).sum();
    if let Some(exact) = exact.filter(|exact| *exact > 0.0) {
        return Some(exact);
    }
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS)
}

/// The CPU time in seconds of the children that a process has waited for.
pub(crate) fn children_cpu(pid: u32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
    Some(
        ticks
            .map(|it| it.parse::<f64>().ok())
            .sum::<Option<f64>>()?
            / TICKS,
    )
}

fn children(pid: u32) -> Vec<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = children.unwrap_or_default();
    children.split_whitespace().flat_map(str::parse).collect()
}

/// The CPU time in seconds of a process and all its descendants.
pub(crate) fn tree_cpu(pid: u32) -> f64 {
    let running = children(pid).into_iter().map(tree_cpu);
    running.chain(cpu(pid)).chain(children_cpu(pid)).sum()
}

/// The children of a runner that start the tasks of other users.
pub(crate) fn spawners(runner: u32) -> Vec<u32> {
    let is_spawner = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "task-spawner\n")
    };
    children(runner).into_iter().filter(is_spawner).collect()
}

/// The number of times that the threads of a process have slept.
pub(crate) fn switches(pid: u32) -> Option<f64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let counts = threads.filter_map(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        count.trim().parse::<f64>().ok()
    });
    Some(counts.sum())
}

fn kilobytes(text: &str, field: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let number: f64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(number * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_usage_of_the_current_process() {
        let weight = usage_of(std::process::id()).unwrap();
        assert!(weight.rss > 1e5 && weight.cpu >= 0.0, "{weight:?}");
        assert!(usage_of(u32::MAX).is_none());
    }
}
