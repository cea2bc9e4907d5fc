//! Records of the output files that a node retains: those of its own tasks, and copies for other nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use starling_replace::{Durability, replace};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::{Epoch, Outcome};
use starling_types::{Digest, JobId, TaskId, Time, codec};

use crate::pack::file_names;
use crate::{Packed, Pattern, Store, pack_matching};

const RETENTION_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// Results may use the cache size divided by this.
const SHARE: u64 = 4;
/// Maximum number of results retained: twice the number of tasks of the largest job.
const MAX_RESULTS: usize = 200_000;
/// Maximum size of a record in bytes.
const MAX_RECORD: usize = 4096;
/// Maximum total length of the names in [`Results::unmatched`], in bytes. A response has thousands of records.
const MAX_UNMATCHED: usize = 200;

/// The collected output files of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    /// Epoch of the placement that produced the files.
    pub epoch: Epoch,
    /// When the files were stored.
    pub at: Time,
    /// The digest and size of the directory's content, or the reason why collection failed.
    pub kept: Result<(Digest, u64), String>,
    /// Whether the task ran on another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// Whether the attempt did not succeed, so that its files may be incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// If no file matched, the first files that the directory had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
}

impl Results {
    fn size(&self) -> u64 {
        self.kept.as_ref().map_or(0, |(_, size)| *size)
    }
}

/// The results on one node, with one record file each. Copies are evicted first, and never evict other results.
#[derive(Debug)]
pub struct ResultStore {
    dir: PathBuf,
    store: Store,
    /// Maximum total size of the files, in bytes.
    bound: u64,
    records: Mutex<Records>,
}

#[derive(Debug, Default)]
struct Records {
    by_task: SortedMap<TaskId, Results>,
    own: Ages,
    copies: Ages,
}

#[derive(Debug, Default)]
struct Ages {
    oldest_first: SortedSet<(Time, TaskId)>,
    bytes: u64,
}

impl Records {
    fn ages(&mut self, is_copy: bool) -> &mut Ages {
        match is_copy {
            true => &mut self.copies,
            false => &mut self.own,
        }
    }

    fn insert(&mut self, task: TaskId, results: Results) {
        self.remove(task);
        let ages = self.ages(results.is_copy);
        ages.oldest_first.insert((results.at, task));
        ages.bytes += results.size();
        self.by_task.insert(task, results);
    }

    fn remove(&mut self, task: TaskId) {
        if let Some(gone) = self.by_task.remove(&task) {
            let ages = self.ages(gone.is_copy);
            ages.oldest_first.remove(&(gone.at, task));
            ages.bytes -= gone.size();
        }
    }
}

impl ResultStore {
    /// Opens the records in `dir`, whose content is in `store`.
    pub fn open(dir: &Path, store: &Store) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut records = Records::default();
        for entry in fs::read_dir(dir)?.flatten() {
            let name = entry.file_name();
            let task = name.to_str().and_then(|name| name.parse().ok());
            let bytes = fs::read(entry.path()).unwrap_or_default();
            match (task, codec::decode_shared(&bytes, MAX_RECORD)) {
                (Some(task), Ok(results)) => records.insert(task, results),
                _ => drop(fs::remove_file(entry.path())),
            }
        }
        Ok(Self {
            dir: dir.to_owned(),
            store: store.clone(),
            bound: store.fill().1 / SHARE,
            records: Mutex::new(records),
        })
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    /// The results of a task.
    pub fn get(&self, task: TaskId) -> Option<Results> {
        self.records().by_task.get(&task).cloned()
    }

    /// The results of a job's tasks from index `first` to `last`, by index.
    pub fn range(&self, job: JobId, first: u32, last: u32) -> Vec<(u32, Results)> {
        let records = self.records();
        let from = records.by_task.range(TaskId { job, index: first }..);
        from.take_while(|(task, _)| task.job == job && task.index <= last)
            .map(|(task, results)| (task.index, results.clone()))
            .collect()
    }

    /// Evicts expired results, and returns the contents of the others.
    pub fn retained(&self, now: Time) -> Vec<Digest> {
        let mut records = self.records();
        for is_copy in [true, false] {
            while let Some((at, task)) = records.ages(is_copy).oldest_first.first().copied()
                && now.since(at) >= RETENTION_PERIOD
            {
                self.evict(&mut records, task);
            }
        }
        let kept = records.by_task.values().flat_map(|results| &results.kept);
        kept.map(|(name, _)| *name).collect()
    }

    fn evict(&self, records: &mut Records, task: TaskId) {
        records.remove(task);
        let _ = fs::remove_file(self.dir.join(task.to_string()));
    }

    /// Whether a copy of `size` bytes fits beside the results of this node's own tasks.
    pub fn accepts_copy(&self, size: u64) -> bool {
        let own = &self.records().own;
        own.bytes.saturating_add(size) <= self.bound && own.oldest_first.len() < MAX_RESULTS
    }

    /// Records a copy whose content is in the store, unless a later attempt of the task has a record.
    pub fn add_copy(
        &self,
        (task, epoch): (TaskId, Epoch),
        content: (Digest, u64),
        at: Time,
    ) -> io::Result<()> {
        if self.get(task).is_some_and(|known| known.epoch > epoch) {
            return Ok(());
        }
        let results = Results {
            epoch,
            at,
            kept: Ok(content),
            is_copy: true,
            is_partial: false,
            unmatched: Vec::new(),
        };
        self.put(task, results)
    }

    /// Stores and records the files in `directory` that match the patterns. The error is a message for users, and is
    /// recorded too.
    pub fn collect(
        &self,
        (task, epoch): (TaskId, Epoch),
        outcome: &Outcome,
        directory: &Path,
        patterns: &[String],
        at: Time,
    ) -> Result<(), String> {
        let is_interrupted = *outcome == Outcome::Stopped || !outcome.is_final();
        if is_interrupted && self.get(task).is_some_and(|known| !known.is_partial) {
            // After a partition, an owner may start a task again before it learns of its success.
            return Ok(());
        }
        let patterns: Vec<Pattern> = patterns.iter().map(|text| Pattern::new(text)).collect();
        let packed = pack_matching(directory, &patterns).map_err(|error| error.to_string());
        let is_empty = packed.as_ref().is_ok_and(Packed::is_empty_directory);
        let kept = packed.and_then(|packed| self.store_files(&packed));
        let results = Results {
            epoch,
            at,
            kept: kept.clone(),
            is_copy: false,
            is_partial: *outcome != Outcome::Exited(0),
            unmatched: if is_empty {
                first_files(directory)
            } else {
                Vec::new()
            },
        };
        self.put(task, results).map_err(|error| error.to_string())?;
        kept.map(drop)
    }

    fn store_files(&self, packed: &Packed) -> Result<(Digest, u64), String> {
        let (size, bound) = (packed.list.size(), self.bound);
        if size > bound {
            return Err(format!(
                "the output files are too large: {size} bytes (maximum {bound}); raise the node's --content-cache"
            ));
        }
        let stored = packed.keep_in(&self.store);
        stored.map_err(|error| error.to_string())?;
        Ok((packed.name(), size))
    }

    /// Writes a record, and evicts the oldest results that no longer fit.
    fn put(&self, task: TaskId, results: Results) -> io::Result<()> {
        let path = self.dir.join(task.to_string());
        replace(&path, &codec::encode(&results), Durability::Cached)?;
        let mut records = self.records();
        records.insert(task, results);
        while records.own.bytes + records.copies.bytes > self.bound
            || records.by_task.len() > MAX_RESULTS
        {
            let mut order = (records.copies.oldest_first.iter()).chain(&records.own.oldest_first);
            let Some(&(_, oldest)) = order.next() else {
                break;
            };
            self.evict(&mut records, oldest);
        }
        Ok(())
    }
}

/// The first files of a directory, and `…` if there are more.
fn first_files(directory: &Path) -> Vec<String> {
    let (mut names, mut length) = (file_names(directory), 0);
    let fitting = names.iter().position(|name| {
        length += name.len() + 2;
        length > MAX_UNMATCHED
    });
    if let Some(fitting) = fitting {
        names.truncate(fitting);
        names.push("…".to_owned());
        names.shrink_to_fit();
    }
    names
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_duplicate_does_not_replace_the_files_of_a_success() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let store = Store::open(&at("store"), 1_000).unwrap();
        let kept = ResultStore::open(&at("results"), &store).unwrap();
        fs::create_dir(at("task")).unwrap();
        let task = TaskId {
            job: JobId(9),
            index: 0,
        };
        let end = |epoch, outcome| {
            let all = ["*".to_owned()];
            kept.collect((task, epoch), &outcome, &at("task"), &all, Time::ZERO)
                .unwrap();
            let results = kept.get(task).unwrap();
            (results.epoch, results.is_partial)
        };
        assert_eq!(end(1, Outcome::Exited(1)), (1, true));
        assert_eq!(end(2, Outcome::Stopped), (2, true));
        assert_eq!(end(3, Outcome::Exited(0)), (3, false));
        assert_eq!(end(4, Outcome::Stopped), (3, false));
        assert_eq!(end(5, Outcome::Evicted), (3, false));
    }

    #[test]
    fn copies_and_then_old_results_are_evicted_and_all_expire() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let store = Store::open(&at("store"), 35 * SHARE).unwrap();
        let kept = ResultStore::open(&at("results"), &store).unwrap();
        fs::create_dir(at("task")).unwrap();
        fs::write(at("task/out"), [1; 10]).unwrap();
        let (job, time) = (JobId(9), |second: u32| Time(u64::from(second) * 1_000_000));
        let task = |index| (TaskId { job, index }, 1);
        let (success, all) = (Outcome::Exited(0), ["*".to_owned()]);
        let own = |index| kept.collect(task(index), &success, &at("task"), &all, time(index));
        let copy = |index| kept.add_copy(task(index), (Digest([1; 32]), 10), time(index));
        let left = |kept: &ResultStore| {
            let all = kept.range(job, 0, 8).into_iter();
            all.map(|(index, _)| index).collect::<Vec<_>>()
        };
        own(0).and_then(|()| own(1)).unwrap();
        copy(2).and_then(|()| copy(3)).unwrap();
        assert_eq!(left(&kept), [0, 1, 3]);
        own(4).unwrap();
        assert_eq!(left(&kept), [0, 1, 4]);
        assert!(kept.accepts_copy(5) && !kept.accepts_copy(6));
        own(5).unwrap();
        let again = ResultStore::open(&at("results"), &store).unwrap();
        assert_eq!(left(&again), [1, 4, 5]);
        assert_eq!(again.retained(time(4 + 24 * 3600)).len(), 1);
        assert_eq!(fs::read_dir(at("results")).unwrap().count(), 1);
    }
}
