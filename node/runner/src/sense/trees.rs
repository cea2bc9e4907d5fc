//! The processes of each task. A tree is read again only after one of its processes has run, because nothing else changes
//! its members or their counters. That check costs one system call per process.

use std::time::Duration;

use nix::time::ClockId;
use starling_sorted::SortedMap;

use super::MAX_PROCESSES;
use crate::procfs::{self, Tree};

/// A process and its descendants.
#[derive(Clone, Debug, Default)]
pub(super) struct Processes {
    /// The root first.
    pub(super) pids: Vec<u32>,
    /// Their CPU time and that of their reaped children, in clock ticks.
    pub(super) ticks: u64,
    /// Whether none has run since the previous reading.
    pub(super) is_quiet: bool,
    /// The CPU clock of each.
    clocks: Vec<ClockId>,
    /// The sum of those clocks before the reading, if the tree had the same members then.
    time: Option<Duration>,
}

impl Processes {
    /// `None` if a process has exited.
    fn time(&self) -> Option<Duration> {
        let times = self
            .clocks
            .iter()
            .map(|clock| clock.now().ok().map(Duration::from));
        times
            .sum::<Option<Duration>>()
            .filter(|_| self.clocks.len() == self.pids.len())
    }

    fn update(&mut self, root: u32, most: usize) {
        let time = self.time();
        self.is_quiet = time.is_some() && time == self.time;
        if self.is_quiet {
            return;
        }
        let pids = Vec::from_iter(Tree::of(root).take(most));
        (self.ticks, self.time) = (ticks_of(&pids), time.filter(|_| pids == self.pids));
        if self.time.is_none() {
            let clock = |pid: &u32| {
                ClockId::pid_cpu_clock_id(nix::unistd::Pid::from_raw(pid.cast_signed())).ok()
            };
            (self.clocks, self.pids) = (pids.iter().filter_map(clock).collect(), pids);
        }
    }
}

/// The CPU time in clock ticks of processes and of their children that were waited for.
pub(super) fn ticks_of(processes: &[u32]) -> u64 {
    processes
        .iter()
        .filter_map(|pid| procfs::stat(*pid))
        .map(|stat| stat.own_ticks.saturating_add(stat.children_ticks))
        .fold(0, u64::saturating_add)
}

/// The trees, by their roots.
#[derive(Debug, Default)]
pub(super) struct Trees(pub(super) SortedMap<u32, Processes>);

impl Trees {
    /// Reads the trees of these roots, up to [`MAX_PROCESSES`] in total.
    pub(super) fn update(&mut self, roots: impl IntoIterator<Item = u32>) {
        let (mut before, mut left) = (std::mem::take(&mut self.0), MAX_PROCESSES);
        for root in roots {
            if left > 0 && !self.0.contains_key(&root) {
                let mut tree = before.remove(&root).unwrap_or_default();
                tree.update(root, left);
                left = left.saturating_sub(tree.pids.len());
                self.0.insert(root, tree);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_quiet_tree_is_read_again_once_a_descendant_has_run() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "(read a; (echo forked; read b); :); :"]);
        let mut shell = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut trees, root) = (Trees::default(), shell.id());
        let mut read = || {
            trees.update([root]);
            (trees.0[&root].pids.len(), trees.0[&root].is_quiet)
        };
        let mut readings = std::iter::repeat_with(|| {
            std::thread::sleep(Duration::from_millis(1));
            read()
        });
        assert!(readings.by_ref().take(20_000).any(|it| it == (2, true)));
        writeln!(shell.stdin.as_ref().unwrap()).unwrap();
        BufReader::new(shell.stdout.take().unwrap())
            .read_line(&mut String::new())
            .unwrap();
        assert_eq!(readings.next(), Some((3, false)));
        shell.wait().unwrap();
    }
}
