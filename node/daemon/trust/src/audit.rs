//! The audit log of a node: JSON lines in `audit/` of the data directory.
//!
//! A thread appends the records without `fsync`, so a request never waits for the disk, and a power cut can lose the
//! last seconds. Refusals have files of their own, so that a client without a credential cannot displace changes.

mod refusals;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_api::{ApiError, AuditQuery, AuditRecord, NodeRef, codes};
use starling_local::trust::Published;
use starling_sorted::Order as _;
use tokio::sync::{mpsc, oneshot};

use refusals::{Refusals, is_refusal};

/// Maximum number of records that wait for the disk. Further ones are only counted.
const QUEUE: usize = 8192;
/// Maximum length of a text in a record, in bytes.
const MAX_TEXT: usize = 300;
/// Maximum number of refusals in a result that displace older changes.
const MAX_DISPLACING: usize = 100;
/// The name of each series of records, and the size in bytes at which its file replaces the previous one.
const CHANGES: (&str, u64) = ("changes", 8 << 20);
const REFUSALS: (&str, u64) = ("refusals", 1 << 20);

/// A handle of the audit log.
#[derive(Clone)]
pub struct Audit {
    queue: mpsc::Sender<Message>,
    lost: Arc<AtomicU64>,
    dates: Published,
}

enum Message {
    Record(Box<AuditRecord>),
    Read(AuditQuery, oneshot::Sender<io::Result<Vec<AuditRecord>>>),
    Flush(oneshot::Sender<()>),
}

impl Audit {
    /// Starts the thread that writes to `dir`. The thread ends with the last handle.
    pub fn open(dir: &Path, me: NodeRef, dates: Published) -> io::Result<Self> {
        Self::with_series(
            me,
            dates,
            [CHANGES, REFUSALS].map(|it| Series::new(dir, it)),
        )
    }

    fn with_series(
        me: NodeRef,
        dates: Published,
        [changes, refusals]: [Series; 2],
    ) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel(QUEUE);
        let lost = Arc::default();
        let writer = Writer {
            me,
            changes,
            refusals,
            merging: Refusals::default(),
            is_failing: false,
            lost: Arc::clone(&lost),
            dates: dates.clone(),
        };
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || writer.run(messages))?;
        Ok(Self { queue, lost, dates })
    }

    /// Records an action. No argument may contain a secret value.
    pub fn record(&self, user: &str, action: &str, object: &str, result: &str) {
        self.append(AuditRecord::new(user, action, object, result));
    }

    pub(crate) fn append(&self, mut record: AuditRecord) {
        record.at_ms = self.dates.record_date().as_millis();
        for text in [&mut record.user, &mut record.object] {
            text.truncate(text.floor_char_boundary(MAX_TEXT));
            text.shrink_to_fit();
        }
        if self
            .queue
            .try_send(Message::Record(Box::new(record)))
            .is_err()
        {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns this node's newest matching records, oldest first.
    pub async fn read(&self, query: AuditQuery) -> Result<Vec<AuditRecord>, ApiError> {
        let (sender, receiver) = oneshot::channel();
        let _ = self.queue.send(Message::Read(query, sender)).await;
        let records = receiver.await.map_err(io::Error::other).flatten();
        records.map_err(|error| {
            ApiError::new(
                codes::STORAGE,
                format!("cannot read the audit log: {error}"),
            )
        })
    }

    /// Waits until the earlier records have been passed to the operating system.
    pub async fn flush(&self) {
        let (sender, receiver) = oneshot::channel();
        let _ = self.queue.send(Message::Flush(sender)).await;
        let _ = receiver.await;
    }
}

/// Sorts records by time, and retains the newest `limit`. Only the newest refusals displace changes.
pub(crate) fn keep_newest(records: &mut Vec<AuditRecord>, limit: u32) {
    let limit = limit as usize;
    records.order_by_key(|record| record.at_ms);
    let refusals = records.iter().filter(|it| is_refusal(it)).count();
    let allowed = limit
        .saturating_sub(records.len() - refusals)
        .max(MAX_DISPLACING);
    let mut excess = refusals.saturating_sub(allowed);
    records.retain(|record| {
        let is_dropped = excess > 0 && is_refusal(record);
        excess -= usize::from(is_dropped);
        !is_dropped
    });
    records.drain(..records.len().saturating_sub(limit));
}

struct Writer {
    me: NodeRef,
    changes: Series,
    refusals: Series,
    merging: Refusals,
    is_failing: bool,
    /// Number of records that were not written and are not yet reported in the log.
    lost: Arc<AtomicU64>,
    dates: Published,
}

impl Writer {
    fn run(mut self, mut messages: mpsc::Receiver<Message>) {
        while let Some(message) = messages.blocking_recv() {
            match message {
                Message::Record(record) => {
                    let due = self.merging.add(*record);
                    self.write_all(due);
                }
                Message::Read(query, sender) => {
                    self.write_counts();
                    let _ = self.report_lost();
                    let _ = sender.send(self.read(&query));
                }
                Message::Flush(sender) => {
                    self.write_counts();
                    let _ = sender.send(());
                }
            }
        }
    }

    fn write_counts(&mut self) {
        let counts = self.merging.take_counts();
        self.write_all(counts);
    }

    fn write_all(&mut self, records: Vec<AuditRecord>) {
        for record in records {
            let written = self.report_lost().and_then(|()| self.write(record));
            if let Err(error) = &written {
                self.lost.fetch_add(1, Ordering::Relaxed);
                if !self.is_failing {
                    tracing::warn!(%error, "cannot write to the audit log");
                }
            }
            self.is_failing = written.is_err();
        }
    }

    fn report_lost(&mut self) -> io::Result<()> {
        let lost = self.lost.load(Ordering::Relaxed);
        if lost > 0 {
            let mut record =
                AuditRecord::new("-", "lose records", &lost.to_string(), codes::STORAGE);
            record.at_ms = self.dates.record_date().as_millis();
            self.write(record)?;
            self.lost.fetch_sub(lost, Ordering::Relaxed);
        }
        Ok(())
    }

    fn write(&mut self, mut record: AuditRecord) -> io::Result<()> {
        record.node = self.me.clone();
        let mut line = serde_json::to_vec(&record)?;
        line.push(b'\n');
        match is_refusal(&record) {
            true => self.refusals.append(&line),
            false => self.changes.append(&line),
        }
    }

    fn read(&self, query: &AuditQuery) -> io::Result<Vec<AuditRecord>> {
        let mut records = self.changes.read(query)?;
        records.extend(self.refusals.read(query)?);
        keep_newest(&mut records, query.limit);
        Ok(records)
    }
}

/// A file, and the one that it replaced.
struct Series {
    path: PathBuf,
    previous: PathBuf,
    max_size: u64,
    /// The open file and its size.
    file: Option<(File, u64)>,
}

impl Series {
    fn new(dir: &Path, (name, max_size): (&str, u64)) -> Self {
        Self {
            path: dir.join(format!("{name}.jsonl")),
            previous: dir.join(format!("{name}.1.jsonl")),
            max_size,
            file: None,
        }
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let (mut file, mut size) = self.file.take().map_or_else(|| self.open(), Ok)?;
        if size + line.len() as u64 > self.max_size {
            fs::rename(&self.path, &self.previous)?;
            (file, size) = self.open()?;
        }
        file.write_all(line)?;
        self.file = Some((file, size + line.len() as u64));
        Ok(())
    }

    fn open(&self) -> io::Result<(File, u64)> {
        use std::os::unix::fs::FileExt as _;

        if let Some(dir) = self.path.parent() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)?;
        }
        let mut options = File::options();
        options.read(true).append(true).create(true).mode(0o600);
        let mut file = options.open(&self.path)?;
        let (mut size, mut last) = (file.metadata()?.len(), *b"\n");
        file.read_at(&mut last, size.saturating_sub(1))?;
        // A crash or a full disk has left half a line.
        if last != *b"\n" {
            file.write_all(b"\n")?;
            size += 1;
        }
        Ok((file, size))
    }

    /// The last `limit` matching records, in the order in which they were written. Damaged lines are skipped.
    fn read(&self, query: &AuditQuery) -> io::Result<Vec<AuditRecord>> {
        let is_wanted = |record: &AuditRecord| {
            let is_of_user = query.user.as_ref().is_none_or(|user| *user == record.user);
            is_of_user && record.at_ms >= query.since_ms
        };
        let mut records = Vec::new();
        for path in [&self.path, &self.previous] {
            let bytes = match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            let lines = bytes.rsplit(|byte| *byte == b'\n');
            let found = lines.filter_map(|line| serde_json::from_slice(line).ok());
            let missing = query.limit as usize - records.len();
            records.extend(found.filter(is_wanted).take(missing));
        }
        records.reverse();
        Ok(records)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> Audit {
        let me = NodeRef {
            id: "id".into(),
            name: "attic".into(),
        };
        let series = ["changes", "refusals"].map(|name| Series::new(dir, (name, 2_000)));
        Audit::with_series(me, Published::default(), series).unwrap()
    }

    async fn objects(audit: &Audit, change: impl FnOnce(&mut AuditQuery)) -> Vec<String> {
        let mut query = AuditQuery::default();
        change(&mut query);
        let records = audit.read(query).await.unwrap();
        records.into_iter().map(|record| record.object).collect()
    }

    #[tokio::test]
    async fn the_files_are_bounded_and_refusals_do_not_displace_changes() {
        let dir = tempfile::tempdir().unwrap();
        let audit = open(dir.path());
        audit.record("alice", "stop job", "web", "ok");
        for number in 0..500 {
            let number = number.to_string();
            audit.record(&number, "stop job", &number, codes::UNAUTHORIZED);
        }
        audit.record("-", "stop job", &"ü".repeat(9_000), codes::FORBIDDEN);
        let of_alice = objects(&audit, |query| query.user = Some("alice".into())).await;
        assert_eq!(of_alice, ["web"]);
        let newest = objects(&audit, |query| query.limit = 3).await;
        assert_eq!(newest, ["498", "499", &"ü".repeat(MAX_TEXT / 2)]);
        assert!(
            objects(&audit, |query| query.since_ms = u64::MAX)
                .await
                .is_empty()
        );
        let files = fs::read_dir(dir.path()).unwrap();
        let sizes: Vec<_> = files
            .map(|it| it.unwrap().metadata().unwrap().len())
            .collect();
        assert!(
            sizes.len() == 3 && sizes.iter().all(|size| *size <= 2_000),
            "{sizes:?}"
        );
    }

    #[test]
    fn newer_refusals_displace_few_changes() {
        let kept = |changes, refusals| {
            let results = [("ok", changes), (codes::FORBIDDEN, refusals)].into_iter();
            let records = results
                .flat_map(|(result, count)| vec![AuditRecord::new("a", "b", "c", result); count]);
            let mut records: Vec<_> = records.collect();
            keep_newest(&mut records, 1_000);
            (
                records.iter().filter(|it| it.result == "ok").count(),
                records.len(),
            )
        };
        assert_eq!(kept(5, 5_000), (5, 1_000));
        assert_eq!(kept(5_000, 5_000), (900, 1_000));
        assert_eq!(kept(5_000, 5), (995, 1_000));
    }

    #[tokio::test]
    async fn records_survive_a_restart_and_half_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let audit = open(dir.path());
        audit.record("alice", "stop job", "a\nb", "ok");
        audit.flush().await;
        let file = File::options()
            .append(true)
            .open(dir.path().join("changes.jsonl"));
        file.unwrap().write_all(b"{\"at_ms\":1").unwrap();
        let audit = open(dir.path());
        audit.record("alice", "stop job", "c", "ok");
        assert_eq!(objects(&audit, |_| {}).await, ["a\nb", "c"]);
    }

    #[tokio::test]
    async fn records_that_cannot_be_written_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let blocked = dir.path().join("audit");
        fs::write(&blocked, "").unwrap();
        let audit = open(&blocked);
        audit.record("alice", "stop job", "a", "ok");
        audit.record("alice", "stop job", "b", "ok");
        audit.flush().await;
        fs::remove_file(&blocked).unwrap();
        let records = audit.read(AuditQuery::default()).await.unwrap();
        let found: Vec<_> = records
            .iter()
            .map(|it| (&*it.action, &*it.object))
            .collect();
        assert_eq!(found, [("lose records", "2")]);
    }
}
