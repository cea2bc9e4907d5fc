//! Retention of the logs of finished tasks. The oldest are removed first. Only the last attempts of a task are kept, so
//! that a crash loop does not displace the logs of other tasks.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::{Epoch, JobId, TaskId};

use crate::paths;
use crate::runner::Key;

/// The files a task's log may consist of.
const SUFFIXES: [&str; 8] = [
    "out",
    "out.1",
    "out.at",
    "out.times",
    "err",
    "err.1",
    "err.at",
    "err.times",
];
/// Maximum number of finished attempts of a task whose logs are kept.
const MAX_ATTEMPTS: usize = 3;

/// The log of a finished placement.
#[derive(Clone, Copy, Debug)]
struct Entry {
    key: Key,
    bytes: u64,
    /// Time of the last write.
    at: SystemTime,
}

/// The logs of finished tasks, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RetainedLogs {
    retained: VecDeque<Entry>,
    /// The keys of `retained`.
    keys: SortedSet<Key>,
    bytes: u64,
}

impl RetainedLogs {
    /// Adds the log of a finished task, if it has one below `root`, and removes those of its oldest attempts.
    pub(crate) fn add(&mut self, root: &Path, key: Key) {
        let dir = root.join(paths::job_logs(key.0.job));
        if self.attempts(key.0).next().is_some() {
            // Without a file, the output of an earlier attempt would pass for that of this one.
            let _ = super::file::touch(&dir.join(file_name(key, "out")));
        }
        if !dir.exists() {
            return;
        }
        let files = SUFFIXES.map(|suffix| fs::metadata(dir.join(file_name(key, suffix))).ok());
        let times = files.iter().flatten().map(|meta| meta.modified().ok());
        let Some(at) = times.max() else { return };
        let bytes = files.iter().flatten().map(fs::Metadata::len).sum();
        let at = at.unwrap_or(SystemTime::UNIX_EPOCH);
        self.unlist(key);
        self.retained.push_back(Entry { key, bytes, at });
        self.keys.insert(key);
        self.bytes += bytes;
        let oldest: Vec<Key> = self.attempts(key.0).rev().skip(MAX_ATTEMPTS).collect();
        for key in oldest {
            self.unlist(key);
            remove_files(root, key);
        }
    }

    /// The retained attempts of a task, oldest first.
    fn attempts(&self, task: TaskId) -> impl DoubleEndedIterator<Item = Key> {
        self.keys.range((task, 0)..=(task, Epoch::MAX)).copied()
    }

    fn unlist(&mut self, key: Key) {
        if self.keys.remove(&key)
            && let Some(at) = self.retained.iter().rposition(|entry| entry.key == key)
            && let Some(entry) = self.retained.remove(at)
        {
            self.bytes = self.bytes.saturating_sub(entry.bytes);
        }
    }

    fn recount(&mut self) {
        self.keys = self.retained.iter().map(|entry| entry.key).collect();
        self.bytes = self.retained.iter().map(|entry| entry.bytes).sum();
    }

    /// Finds the logs that earlier runs left below `root`, except those of `running` tasks.
    pub(crate) fn scan(&mut self, root: &Path, running: &SortedSet<Key>) {
        let mut found: SortedMap<Key, Entry> = SortedMap::new();
        for job_dir in fs::read_dir(root.join(paths::LOGS)).into_iter().flatten() {
            let Ok(job_dir) = job_dir else { continue };
            let name = job_dir.file_name();
            let Some(job) = name.to_str().and_then(|name| name.parse::<JobId>().ok()) else {
                continue;
            };
            for file in fs::read_dir(job_dir.path()).into_iter().flatten().flatten() {
                let name = file.file_name();
                let (Some(key), Ok(meta)) = (key(job, name.to_str()), file.metadata()) else {
                    continue;
                };
                let modified = meta.modified().unwrap_or(SystemTime::UNIX_EPOCH);
                let entry = found.entry(key).or_insert(Entry {
                    key,
                    bytes: 0,
                    at: modified,
                });
                entry.at = entry.at.max(modified);
                entry.bytes += meta.len();
            }
        }
        // Logs added since startup are already listed, and are newer.
        let newer = std::mem::take(&mut self.retained);
        found.retain(|key, _| !running.contains(key) && !self.keys.contains(key));
        let mut found: Vec<Entry> = found.into_values().collect();
        found.order_by_key(|entry| entry.at);
        self.retained = found.into_iter().chain(newer).collect();
        self.recount();
    }

    /// Removes the oldest logs until both limits are met. Returns their tasks.
    pub(crate) fn trim(&mut self, root: &Path, bytes: u64, tasks: u64) -> Vec<TaskId> {
        let mut removed = Vec::new();
        while self.bytes > bytes || self.retained.len() as u64 > tasks {
            let Some(Entry { key, bytes, .. }) = self.retained.pop_front() else {
                break;
            };
            self.bytes = self.bytes.saturating_sub(bytes);
            self.keys.remove(&key);
            remove_files(root, key);
            removed.push(key.0);
        }
        removed
    }

    /// The jobs that have logs, each with the time of its last write.
    pub(crate) fn jobs(&self) -> SortedMap<JobId, SystemTime> {
        let mut jobs = SortedMap::new();
        for entry in &self.retained {
            let at = jobs.entry(entry.key.0.job).or_insert(entry.at);
            *at = entry.at.max(*at);
        }
        jobs
    }

    /// Removes all logs of jobs that have no running task on this node.
    pub(crate) fn forget(&mut self, root: &Path, jobs: &SortedSet<JobId>) {
        for job in jobs {
            let _ = fs::remove_dir_all(root.join(paths::job_logs(*job)));
        }
        self.retained
            .retain(|entry| !jobs.contains(&entry.key.0.job));
        self.recount();
    }
}

fn remove_files(root: &Path, key: Key) {
    let dir = root.join(paths::job_logs(key.0.job));
    for suffix in SUFFIXES {
        let _ = fs::remove_file(dir.join(file_name(key, suffix)));
    }
    // Succeeds with the job's last log only.
    let _ = fs::remove_dir(dir);
}

fn file_name((task, epoch): Key, suffix: &str) -> String {
    format!("{}.{epoch}.{suffix}", task.index)
}

/// Parses the name of a log file.
fn key(job: JobId, name: Option<&str>) -> Option<Key> {
    let parts: Vec<&str> = name?.splitn(3, '.').collect();
    let [index, epoch, suffix] = parts[..] else {
        return None;
    };
    let index = index.parse().ok()?;
    let is_ours = SUFFIXES.contains(&suffix);
    is_ours.then_some((TaskId { job, index }, epoch.parse().ok()?))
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
    fn a_crash_loop_keeps_its_last_attempts_and_spares_other_tasks() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let mut logs = RetainedLogs::default();
        fs::create_dir_all(root.join(paths::job_logs(JobId(1)))).unwrap();
        let looping = (1..=50).map(|epoch| (task(1, 1), epoch));
        for key in [(task(1, 0), 1)].into_iter().chain(looping) {
            fs::write(root.join(paths::log(key.0, key.1, "err")), [0; 100]).unwrap();
            logs.add(root, key);
            assert_eq!(logs.trim(root, 1000, 10), []);
        }
        // An attempt without output counts as well.
        logs.add(root, (task(1, 1), 51));
        let stored = crate::logs::attempts(root, JobId(1)).unwrap();
        assert_eq!(stored, [(0, 1), (1, 49), (1, 50), (1, 51)].into());
        assert_eq!((logs.retained.len(), logs.bytes), (4, 300));
    }

    #[test]
    fn the_oldest_logs_and_empty_job_directories_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let path = |job: u64, name: &str| root.join(paths::job_logs(JobId(job))).join(name);
        let write = |job: u64, name: &str, age: u64| {
            let path = path(job, name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, [0; 100]).unwrap();
            let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1000 - age);
            let file = fs::File::options().append(true).open(path).unwrap();
            file.set_modified(time).unwrap();
        };
        write(1, "0.1.out", 9);
        write(1, "0.1.out.1", 9);
        write(2, "0.1.out", 5);
        write(2, "1.1.err", 3);
        write(2, "stranger", 99);
        let mut logs = RetainedLogs::default();
        logs.scan(root, &SortedSet::new());
        assert_eq!((logs.retained.len(), logs.bytes), (3, 400));
        assert_eq!(logs.trim(root, 250, 10), [task(1, 0)]);
        assert!(!path(1, "").exists() && path(2, "0.1.out").exists());
        // A task without output does not count towards the limit.
        logs.add(root, (task(2, 7), 1));
        write(2, "8.1.out", 0);
        logs.add(root, (task(2, 8), 1));
        assert_eq!(logs.trim(root, 250, 2), [task(2, 0)]);
        assert!(!path(2, "0.1.out").exists());
        assert!(path(2, "1.1.err").exists() && path(2, "stranger").exists());
        let jobs: Vec<JobId> = logs.jobs().into_keys().collect();
        assert_eq!(jobs, [JobId(2)]);
        logs.forget(root, &jobs.into_iter().collect());
        assert_eq!((logs.retained.len(), logs.bytes), (0, 0));
        assert!(!path(2, "").exists());
    }
}
