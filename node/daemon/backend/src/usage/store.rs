//! One node's usage history: a file of JSON lines for each day, in `usage/` of the data directory.
//!
//! A line is `[SERIES, MINUTE, SUMS]`. The series is a job's name, or empty for the node, and the minute since 1970 starts
//! a step. Lines with the same series and minute add up, so files are only appended to. Lines that cannot be parsed, such
//! as the last one after a power cut, are skipped.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use starling_placement::sizing::Latencies;
use starling_sorted::SortedMap;

/// The length of a stored step, in minutes.
pub(super) const STEP: u64 = 5;
const DAY: u64 = 24 * 60;
/// Number of files. A week touches eight days.
const FILES: usize = 8;
/// Maximum size of a file in bytes. Beyond it, the rest of the day is a gap.
const MAX_FILE: u64 = 8 << 20;
/// Maximum number of jobs in a step. With more, the step is marked as incomplete.
const MAX_JOBS: usize = 200;
/// The series of the node itself.
pub(super) const NODE: &str = "";

/// Measurements that can be added, over time and over nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sums {
    /// The time that the samples cover, in milliseconds. Only the node's series has it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) millis: u64,
    /// Millicores times milliseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) cpu: Option<u64>,
    /// KiB times milliseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) memory: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) latencies: Latencies,
    /// Whether jobs were omitted. Only the node's series has it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_incomplete: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Sums {
    pub(super) fn add(&mut self, other: &Self) {
        let sum =
            |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).reduce(u64::saturating_add);
        self.millis = self.millis.saturating_add(other.millis);
        (self.cpu, self.memory) = (sum(self.cpu, other.cpu), sum(self.memory, other.memory));
        self.latencies.add(&other.latencies);
        self.is_incomplete |= other.is_incomplete;
    }
}

/// A node's record of one step.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The time for which the node has measured, in milliseconds.
    pub(super) millis: u64,
    /// Whether jobs were omitted.
    pub(super) is_incomplete: bool,
    /// `None` if the node has no measurement of the series.
    pub(super) sums: Option<Sums>,
}

/// Records by the minute in which their step starts.
pub(crate) type Records = SortedMap<u64, Record>;

pub(super) struct Store {
    dir: PathBuf,
    /// The sums that are not written yet, by minute and series.
    unwritten: SortedMap<u64, SortedMap<String, Sums>>,
}

impl Store {
    pub(super) const fn new(dir: PathBuf) -> Self {
        let unwritten = SortedMap::new();
        Self { dir, unwritten }
    }

    /// Adds a sample in memory.
    pub(super) fn add(&mut self, minute: u64, node: &Sums, jobs: Vec<(String, Sums)>) {
        let step = self.unwritten.entry(minute - minute % STEP).or_default();
        step.entry(NODE.to_owned()).or_default().add(node);
        for (name, sums) in jobs {
            match step.len() <= MAX_JOBS || step.contains_key(&name) {
                true => step.entry(name).or_default().add(&sums),
                false => step.entry(NODE.to_owned()).or_default().is_incomplete = true,
            }
        }
    }

    fn path(&self, day: u64) -> PathBuf {
        self.dir.join(format!("{day:06}.jsonl"))
    }

    /// Appends the samples to the files, and deletes the oldest files. After an error, the samples are lost.
    pub(super) fn write(&mut self) -> io::Result<()> {
        let mut days: SortedMap<u64, Vec<u8>> = SortedMap::new();
        for (minute, step) in std::mem::take(&mut self.unwritten) {
            let text = days.entry(minute / DAY).or_default();
            // The node's line comes last, so that a step that was cut off does not count as recorded.
            for (series, sums) in step.into_iter().rev() {
                text.push(b'\n');
                serde_json::to_writer(&mut *text, &(series, minute, sums))?;
            }
        }
        for (day, text) in days {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)?;
            let path = self.path(day);
            let files = fs::read_dir(&self.dir)?.flatten().map(|it| it.path());
            // By their number and not their age, so that a wrong clock deletes one day at most.
            let mut others: Vec<_> = files.filter(|it| *it != path).collect();
            others.sort();
            others
                .iter()
                .rev()
                .skip(FILES - 1)
                .try_for_each(fs::remove_file)?;
            let mut file = File::options().append(true).create(true).open(path)?;
            if file.metadata()?.len() + text.len() as u64 > MAX_FILE {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            file.write_all(&text)?;
        }
        Ok(())
    }

    /// Adds a series up in steps of `step` minutes, from the minute `from` until before `until`.
    pub(super) fn read(
        &self,
        series: &str,
        from: u64,
        until: u64,
        step: u64,
    ) -> io::Result<Records> {
        let mut records = Records::new();
        let mut add = |name: &str, minute: u64, sums: &Sums| {
            if (from..until).contains(&minute) {
                let record = records.entry(minute - minute % step).or_default();
                record.millis = record.millis.saturating_add(sums.millis);
                record.is_incomplete |= sums.is_incomplete && series != NODE;
                if name == series {
                    record.sums.get_or_insert_default().add(sums);
                }
            }
        };
        let prefixes = [NODE, series].map(|it| format!("[{},", serde_json::Value::from(it)));
        for day in from / DAY..=until / DAY {
            let file = match File::open(self.path(day)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            for line in BufReader::new(io::Read::take(file, MAX_FILE)).split(b'\n') {
                let line = line?;
                if prefixes.iter().any(|it| line.starts_with(it.as_bytes()))
                    && let Ok((name, minute, sums)) =
                        serde_json::from_slice::<(String, _, _)>(&line)
                {
                    add(&name, minute, &sums);
                }
            }
        }
        for (minute, step) in &self.unwritten {
            let selected = step.iter().filter(|it| it.0 == NODE || it.0 == series);
            selected.for_each(|(name, sums)| add(name, *minute, sums));
        }
        Ok(records)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn sums(millis: u64, cpu: u64) -> Sums {
        Sums {
            millis,
            cpu: Some(cpu),
            ..Sums::default()
        }
    }

    #[test]
    fn the_first_format_is_read_and_a_torn_line_loses_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::new(dir.path().to_owned());
        let recorded = "\n[\"a/web\",5,{\"cpu\":7,\"memory\":9,\"latencies\":{\"80\":2}}]\n[\"\",5,{\"millis\":30}]\n[\"a/web\",5,{\"cp";
        fs::write(store.path(0), recorded).unwrap();
        store.add(
            6,
            &sums(30, 0),
            vec![("a/web".into(), sums(0, 1)), ("a/web2".into(), sums(0, 50))],
        );
        store.write().unwrap();
        store.add(14, &sums(30, 0), Vec::new());
        let records = store.read("a/web", 0, 20, STEP).unwrap();
        let sums = records[&5].sums.as_ref().unwrap();
        assert_eq!(
            (
                records[&5].millis,
                sums.cpu,
                sums.memory,
                sums.latencies.requests()
            ),
            (60, Some(8), Some(9), 2)
        );
        assert_eq!(
            (records.len(), records[&10].millis, &records[&10].sums),
            (2, 30, &None)
        );
    }

    #[test]
    fn a_week_is_retained_within_the_limits() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::new(dir.path().to_owned());
        for day in 0..20 {
            let jobs = (0..=MAX_JOBS).map(|at| (at.to_string(), sums(0, 1)));
            store.add(day * DAY, &sums(30, 1), jobs.collect());
            store.write().unwrap();
        }
        let records = store.read(&MAX_JOBS.to_string(), 0, 20 * DAY, DAY).unwrap();
        assert!(records.keys().map(|it| it / DAY).eq(12..20));
        assert!(
            records
                .values()
                .all(|it| it.is_incomplete && it.sums.is_none())
        );

        File::create(store.path(20))
            .unwrap()
            .set_len(MAX_FILE)
            .unwrap();
        store.add(20 * DAY, &sums(30, 1), Vec::new());
        assert!(store.write().is_err() && store.unwritten.is_empty());
    }
}
