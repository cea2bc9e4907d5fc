//! The few lines of `/proc` that the runner and the sensors need, parsed without a library.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _};
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use starling_sorted::SortedMap;

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// Its parent.
    pub parent: u32,
    /// Its process group.
    pub(crate) group: u32,
    session: u32,
    /// Whether it is a zombie: exited but not yet reaped.
    pub(crate) zombie: bool,
    /// Whether it waits for a disk, during which no signal can end it.
    pub(crate) is_blocked: bool,
    /// CPU time in clock ticks: its own.
    pub(crate) own_ticks: u64,
    /// CPU time in clock ticks: of its children that ended and were waited for.
    pub(crate) children_ticks: u64,
    /// Start time in clock ticks since boot. Together with the PID and the boot ID, it identifies the process uniquely.
    pub start: u64,
}

/// Reads the status line of `pid`; none if there is no such process.
pub fn stat(pid: u32) -> Option<Stat> {
    // One read suffices, because the fields of `Stat` are at the start of the line.
    let (mut file, mut line) = (File::open(format!("/proc/{pid}/stat")).ok()?, [0; 1024]);
    let count = file.read(&mut line).ok()?;
    parse_stat(&line[..count])
}

fn parse_stat(line: &[u8]) -> Option<Stat> {
    // The name is in parentheses and may contain anything, including parentheses.
    let close = line.iter().rposition(|byte| *byte == b')')?;
    let rest = std::str::from_utf8(line.get(close + 1..)?).ok()?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().take(20).collect();
    let number = |at: usize| fields.get(at).and_then(|text| text.parse::<u64>().ok());
    Some(Stat {
        parent: u32::try_from(number(1)?).ok()?,
        group: u32::try_from(number(2)?).ok()?,
        session: u32::try_from(number(3)?).ok()?,
        zombie: matches!(fields.first(), Some(&("Z" | "X"))),
        is_blocked: fields.first() == Some(&"D"),
        own_ticks: number(11)?.saturating_add(number(12)?),
        children_ticks: number(13)?.saturating_add(number(14)?),
        start: number(19)?,
    })
}

/// The boot ID; empty if the kernel does not provide it.
pub fn boot_id() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// Converts a PID for system calls.
pub(crate) fn pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?)
}

/// Sends a signal to a process, which may be gone.
pub fn signal(to: u32, signal: Signal) {
    if let Some(process) = pid(to) {
        let _ = kill_process(process, signal);
    }
}

/// Kills a command with its descendants, and the process group and the session that it leads. Returns false if this
/// user may not kill one of them.
pub fn kill_command(leader: u32) -> bool {
    /// Further passes find the processes that were created during the previous one.
    const MAX_PASSES: usize = 8;
    let is_member = |process: &u32| {
        stat(*process).is_some_and(|it| [*process, it.group, it.session].contains(&leader))
    };
    let (mut killed, mut is_permitted) = (starling_sorted::SortedSet::new(), true);
    for _ in 0..MAX_PASSES {
        let members = pids().into_iter().filter(is_member).flat_map(Tree::of);
        let new: Vec<u32> = members.filter(|it| killed.insert(*it)).collect();
        if new.is_empty() {
            break;
        }
        for process in new.into_iter().filter_map(pid) {
            is_permitted &= kill_process(process, Signal::KILL) != Err(Errno::PERM);
        }
    }
    is_permitted
}

/// The PIDs of all current processes.
pub fn pids() -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Iterates over a process and its descendants, parents first. A process that is created or reparented during the
/// iteration may be missed.
#[derive(Debug)]
pub struct Tree {
    waiting: Vec<u32>,
    by_parent: Option<SortedMap<u32, Vec<u32>>>,
}

impl Tree {
    /// The tree below `root`.
    pub fn of(root: u32) -> Self {
        Self {
            waiting: vec![root],
            by_parent: None,
        }
    }

    /// The children of `root`.
    pub(crate) fn children_of(root: u32) -> Vec<u32> {
        let mut tree = Self::of(root);
        tree.next();
        tree.waiting
    }
}

impl Iterator for Tree {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        let pid = self.waiting.pop()?;
        match children(pid) {
            Some(children) => self.waiting.extend(children),
            // Without `children` files in the kernel, scan all processes once per tree.
            None => self.waiting.extend(
                self.by_parent
                    .get_or_insert_with(all_by_parent)
                    .remove(&pid)
                    .unwrap_or_default(),
            ),
        }
        Some(pid)
    }
}

/// The children of every thread of a process; none if the kernel keeps no such list.
fn children(pid: u32) -> Option<Vec<u32>> {
    let mut found = Vec::new();
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else {
        return Some(found);
    };
    for thread in threads.flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(text) => found.extend(text.split_whitespace().filter_map(number)),
            Err(_) if thread.path().exists() => return None,
            Err(_) => {}
        }
    }
    Some(found)
}

/// The children of this process, all of which belong to its main thread.
pub(crate) fn own_children() -> Vec<u32> {
    let own = std::process::id();
    match fs::read_to_string(format!("/proc/self/task/{own}/children")) {
        Ok(text) => text.split_whitespace().filter_map(number).collect(),
        Err(_) => all_by_parent().remove(&own).unwrap_or_default(),
    }
}

fn number(text: &str) -> Option<u32> {
    text.parse().ok()
}

fn all_by_parent() -> SortedMap<u32, Vec<u32>> {
    let mut found: SortedMap<u32, Vec<u32>> = SortedMap::new();
    for pid in pids() {
        if let Some(stat) = stat(pid) {
            found.entry(stat.parent).or_default().push(pid);
        }
    }
    found
}

/// A kernel file that is read repeatedly. It stays open, which saves a path lookup for each reading.
#[derive(Debug)]
pub(crate) struct Counters(Option<File>);

impl Counters {
    pub(crate) fn open(path: impl AsRef<Path>) -> Self {
        Self(File::open(path).ok())
    }

    /// The current contents. `None` if the kernel has no such file.
    pub(crate) fn read(&self) -> Option<String> {
        let (mut file, mut text) = (self.0.as_ref()?, String::with_capacity(4096));
        file.rewind().ok()?;
        // Unlike `File`, `Take` does not query the size first.
        file.take(u64::MAX).read_to_string(&mut text).ok()?;
        Some(text)
    }
}

/// The value of `key` in the lines `key value` of a file.
pub fn keyed(path: &Path, key: &str) -> Option<u64> {
    keyed_in(&fs::read_to_string(path).ok()?, key)
}

/// Like `keyed`, for a string.
pub(crate) fn keyed_in(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        line.strip_prefix(key)?
            .strip_prefix(' ')?
            .trim()
            .parse()
            .ok()
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_status_line_with_a_hostile_name_is_read() {
        let line =
            b"42 (a) R 1 (b)) S 7 42 42 0 -1 4194560 1 2 3 4 10 20 30 40 20 0 1 0 9876 1 2\n";
        let stat = parse_stat(line).unwrap();
        assert_eq!((stat.parent, stat.group, stat.start), (7, 42, 9876));
        assert_eq!(
            (stat.own_ticks, stat.children_ticks, stat.zombie),
            (30, 70, false)
        );
    }

    #[test]
    fn a_short_status_line_is_none() {
        for text in ["", "1 (x", "1 (x) S 1", "1 (x) S a b c"] {
            assert_eq!(parse_stat(text.as_bytes()), None);
        }
    }

    #[test]
    fn the_current_process_is_found() {
        let own = stat(std::process::id()).unwrap();
        assert!(own.start > 0 && !own.zombie);
        assert!(pids().contains(&std::process::id()));
    }

    #[test]
    fn children_are_found_by_list_and_by_parent() {
        let own = std::process::id();
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        assert!(children(own).unwrap().contains(&child.id()));
        assert!(all_by_parent()[&own].contains(&child.id()));
        assert!(Tree::of(own).any(|pid| pid == child.id()));
        assert!(Tree::children_of(own).contains(&child.id()));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!Tree::of(own).any(|pid| pid == child.id()));
    }

    #[test]
    fn a_keyed_value_is_found_by_its_whole_key() {
        let text = "oom 1\noom_kill 3\noom_kill_group 9\n";
        assert_eq!(keyed_in(text, "oom_kill"), Some(3));
        assert_eq!(keyed_in(text, "none"), None);
    }
}
