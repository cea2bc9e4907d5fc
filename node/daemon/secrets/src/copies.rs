//! A host's sealed copies of the values that its jobs use. With them, it restarts a task without a holder.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_local::identity::write_secret;
use starling_peer::secrets::SecretId;
use starling_sorted::SortedMap;
use starling_types::codec;
use starling_types::ids::JobId;

use crate::catalog::{MAX_FILE, file_name, open_dir};
use crate::seal::{Value, label};
use crate::{Sealed, SealingKey, SecretError};

/// Time for which the copies of a job remain without a task here, because the next attempt may come here too.
const RETENTION: Duration = Duration::from_secs(600);

/// A host's knowledge of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The job has a task here.
    Hosted,
    /// This node is a standby for the job.
    Standby,
    /// The job has finished.
    Finished,
    Unknown,
}

struct Usage {
    at: Instant,
    /// Whether no further attempt is expected: since the last start, a task of the job was stopped on request, or this
    /// node was only a standby.
    is_stopped: bool,
}

/// One directory for each job, so that a job never gets a value that was released for another.
pub(crate) struct Copies {
    dir: PathBuf,
    key: SealingKey,
    jobs: Mutex<SortedMap<JobId, Usage>>,
}

impl Copies {
    pub(crate) fn open(dir: &Path, key: SealingKey) -> Result<Self, SecretError> {
        let copies = Self {
            dir: dir.to_owned(),
            key,
            jobs: Mutex::default(),
        };
        for path in open_dir(dir)? {
            if let Some(job) = path.file_name().and_then(|it| it.to_str()?.parse().ok()) {
                copies.touch(job);
            }
        }
        Ok(copies)
    }

    fn touch(&self, job: JobId) {
        let usage = Usage {
            at: Instant::now(),
            is_stopped: false,
        };
        self.jobs.lock().insert(job, usage);
    }

    /// Decrypts a copy for a task that starts. Blocks.
    pub(crate) fn value(&self, job: JobId, id: &SecretId) -> Option<Value> {
        self.touch(job);
        self.read(job, id)
    }

    /// Decrypts a copy. Blocks.
    pub(crate) fn read(&self, job: JobId, id: &SecretId) -> Option<Value> {
        let bytes = fs::read(self.dir.join(job.to_string()).join(file_name(id))).ok()?;
        let sealed = codec::decode_shared(&bytes, MAX_FILE).ok()?;
        self.key.open(&label(id), &sealed).ok()
    }

    /// Stores a copy durably if it opens, and returns its value. Blocks.
    pub(crate) fn store(
        &self,
        job: JobId,
        id: &SecretId,
        value: &Sealed,
    ) -> Result<Value, SecretError> {
        let clear = self.key.open(&label(id), value)?;
        let dir = self.dir.join(job.to_string());
        open_dir(&dir)?;
        write_secret(&dir.join(file_name(id)), &codec::encode(value))?;
        self.touch(job);
        let synced = fs::File::open(&self.dir).and_then(|dir| dir.sync_all());
        synced.map(|()| clear).map_err(SecretError::io(&self.dir))
    }

    /// Deletes a copy, if it exists. Blocks.
    pub(crate) fn remove(&self, job: JobId, id: &SecretId) {
        let _ = fs::remove_file(self.dir.join(job.to_string()).join(file_name(id)));
    }

    pub(crate) fn jobs(&self) -> Vec<JobId> {
        self.jobs.lock().keys().copied().collect()
    }

    /// Notes that a task of a job was stopped on request, so that no further attempt is expected.
    pub(crate) fn note_stop(&self, job: JobId) {
        if let Some(usage) = self.jobs.lock().get_mut(&job) {
            usage.is_stopped = true;
        }
    }

    /// Deletes the copies of a job if they are no longer needed. `need` was read at `now`. Blocks.
    pub(crate) fn expire(&self, job: JobId, need: Need, now: Instant) {
        let mut jobs = self.jobs.lock();
        let Some(usage) = jobs.get_mut(&job).filter(|usage| usage.at <= now) else {
            return;
        };
        if matches!(need, Need::Hosted | Need::Standby) {
            usage.at = now;
            usage.is_stopped |= need == Need::Standby;
        } else if need == Need::Finished || usage.is_stopped || usage.at + RETENTION < now {
            jobs.remove(&job);
            drop(jobs);
            // The directory does not exist if no holder ever responded.
            let _ = fs::remove_dir_all(self.dir.join(job.to_string()));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::catalog::tests::id;

    #[test]
    fn a_copy_remains_between_attempts_and_only_for_its_job() {
        let (dir, key) = (
            tempfile::tempdir().unwrap(),
            SealingKey::from_seed(&[1; 32]),
        );
        let (job, db) = (JobId(1), id("db", 1));
        let sealed = Sealed::new(key.public(), &label(&db), b"hunter2").unwrap();
        for (need, is_stopped, delay, remains) in [
            (Need::Hosted, true, 2 * RETENTION, true),
            (Need::Standby, true, 2 * RETENTION, true),
            (Need::Unknown, false, RETENTION / 2, true),
            (Need::Unknown, false, 2 * RETENTION, false),
            (Need::Unknown, true, Duration::ZERO, false),
            (Need::Finished, false, Duration::ZERO, false),
        ] {
            let before = Copies::open(dir.path(), key.clone()).unwrap();
            before.store(job, &db, &sealed).unwrap();
            let copies = Copies::open(dir.path(), key.clone()).unwrap();
            if is_stopped {
                copies.note_stop(job);
            }
            copies.expire(job, need, Instant::now() + delay);
            assert_eq!(copies.value(job, &db).is_some(), remains, "{need:?}");
            assert!(copies.value(JobId(2), &db).is_none());
        }
    }
}
