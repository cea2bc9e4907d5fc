//! Records which tasks had their output removed, to distinguish them from tasks without output. Task indexes are stored
//! per job as ranges, because tasks that start together finish together. The file has one line per removal.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use starling_replace::{Durability, replace};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, TaskId};

use crate::paths;

/// Maximum number of ranges. Beyond it, all output of the job with the most ranges is treated as removed.
const MAX_RANGES: usize = 100_000;
/// The file is compacted when it has this many more lines than there are ranges.
const MAX_EXTRA_LINES: usize = 10_000;

/// An inclusive range of task indexes.
type Range = (u32, u32);

/// The tasks whose output was removed.
#[derive(Debug)]
pub(super) struct Removed {
    path: PathBuf,
    file: Option<File>,
    jobs: SortedMap<JobId, Vec<Range>>,
    ranges: usize,
    lines: usize,
}

impl Removed {
    /// Loads the records of an earlier daemon.
    pub(super) fn open(root: &Path) -> Self {
        let mut removed = Self {
            path: root.join(paths::REMOVED),
            file: None,
            jobs: SortedMap::new(),
            ranges: 0,
            lines: 0,
        };
        let text = fs::read_to_string(&removed.path).unwrap_or_default();
        for line in text.lines() {
            let mut words = line.split(' ');
            let job = words.next().and_then(|word| word.parse().ok());
            let mut index = || words.next().and_then(|word| word.parse().ok());
            if let (Some(job), Some(first), Some(last)) = (job, index(), index()) {
                removed.insert(job, (first, last));
                removed.lines += 1;
            }
        }
        removed
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        let ranges = self.jobs.get(&task.job).map_or(&[][..], Vec::as_slice);
        let next = ranges.partition_point(|(first, _)| *first <= task.index);
        next > 0 && ranges[next - 1].1 >= task.index
    }

    pub(super) fn add(&mut self, tasks: &[TaskId]) {
        if tasks.is_empty() {
            return;
        }
        let mut text = String::new();
        for task in tasks {
            self.insert(task.job, (task.index, task.index));
            text.push_str(&line(task.job, (task.index, task.index)));
        }
        self.lines += tasks.len();
        if self.lines > self.ranges + MAX_EXTRA_LINES {
            self.rewrite();
            return;
        }
        // On a full disk, the record lasts only until the daemon exits.
        let _ = self.append(&text);
    }

    /// Drops the records of jobs that are gone.
    pub(super) fn forget(&mut self, jobs: &SortedSet<JobId>) {
        let before = self.jobs.len();
        self.jobs.retain(|job, _| !jobs.contains(job));
        if self.jobs.len() < before {
            self.ranges = self.jobs.values().map(Vec::len).sum();
            self.rewrite();
        }
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.jobs.keys().copied()
    }

    fn insert(&mut self, job: JobId, (mut first, mut last): Range) {
        let ranges = self.jobs.entry(job).or_default();
        // Merge with overlapping and adjacent ranges.
        let from = ranges.partition_point(|(_, end)| end.saturating_add(1) < first);
        let to = ranges.partition_point(|(begin, _)| *begin <= last.saturating_add(1));
        let before = ranges.len();
        if from < to {
            (first, last) = (first.min(ranges[from].0), last.max(ranges[to - 1].1));
        }
        ranges.splice(from..to.max(from), [(first, last)]);
        self.ranges = self.ranges + ranges.len() - before;
        if self.ranges > MAX_RANGES
            && let Some(most) = self.jobs.values_mut().max_by_key(|ranges| ranges.len())
        {
            self.ranges -= most.len() - 1;
            *most = vec![(0, u32::MAX)];
            if self.ranges > MAX_RANGES {
                self.ranges -= self.jobs.pop_first().map_or(0, |(_, ranges)| ranges.len());
            }
        }
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let mut options = File::options();
                none.insert(options.append(true).create(true).open(&self.path)?)
            }
        };
        file.write_all(text.as_bytes())
    }

    fn rewrite(&mut self) {
        let ranges = self.jobs.iter();
        let ranges = ranges.flat_map(|(job, ranges)| ranges.iter().map(|range| line(*job, *range)));
        let text: String = ranges.collect();
        if replace(&self.path, text.as_bytes(), Durability::Cached).is_ok() {
            (self.file, self.lines) = (None, self.ranges);
        }
    }
}

fn line(job: JobId, (first, last): Range) -> String {
    format!("{job} {first} {last}\n")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn task(job: u64, index: u32) -> TaskId {
        let job = JobId(job);
        TaskId { job, index }
    }

    #[test]
    fn removed_tasks_are_recorded_and_reloaded() {
        let dir = tempfile::tempdir().unwrap();
        let mut removed = Removed::open(dir.path());
        let order = [3, 1, 9, 2, 7, 8, 0, 5];
        removed.add(&order.map(|index| task(1, index)));
        removed.add(&[task(2, 0)]);
        for mut removed in [removed, Removed::open(dir.path())] {
            assert_eq!(removed.jobs[&JobId(1)], [(0, 3), (5, 5), (7, 9)]);
            assert_eq!(removed.ranges, 4);
            for index in 0..12 {
                assert_eq!(removed.contains(task(1, index)), order.contains(&index));
            }
            assert!(!removed.contains(task(3, 0)));
            removed.forget(&[JobId(1)].into());
            assert!(!removed.contains(task(1, 3)) && removed.contains(task(2, 0)));
            removed.add(&order.map(|index| task(1, index)));
        }
    }

    #[test]
    fn the_number_of_ranges_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut removed = Removed::open(dir.path());
        for index in 0..MAX_RANGES as u32 + 10 {
            removed.insert(JobId(1), (2 * index, 2 * index));
        }
        assert!(removed.ranges <= MAX_RANGES && removed.contains(task(1, 1)));
    }
}
