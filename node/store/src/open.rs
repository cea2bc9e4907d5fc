//! Opens the file: locks it, verifies it without modifying it, creates it if necessary, and reads its contents.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use redb::{Builder, CompactionMode, Database, ReadableDatabase, ReadableTable, TableDefinition};

use crate::verify::verify;
use crate::{FORMAT, Lock, Saved, StoreError};

pub(crate) const STATE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
pub(crate) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(crate) const FORMAT_KEY: &str = "format";

/// Size of the page cache. The data is read once at startup and then only written.
const CACHE_BYTES: usize = 8 << 20;

/// Unused space, in bytes, above which the file is compacted.
pub(crate) const SLACK_BYTES: u64 = 32 << 20;

/// The open file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) path: PathBuf,
    pub(crate) database: Database,
    /// Held as long as the file is in use, including while the database is reopened after an error.
    pub(crate) lock: Lock,
}

pub(crate) fn open(path: &Path) -> Result<(OpenFile, Saved), StoreError> {
    let lock = lock(path)?;
    let length = fs::metadata(path).map(|data| data.len());
    let mut needs_repair = false;
    match length {
        Ok(0) => create(path)?,
        Ok(_) => needs_repair = verify(path)?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => create(path)?,
        Err(error) => return Err(StoreError::io(path, error)),
    }
    let mut database = open_database(path)?;
    if needs_repair {
        database
            .check_integrity()
            .map_err(|error| StoreError::redb(path, error))?;
    }
    let saved = read_all(&database).map_err(|error| StoreError::redb(path, error))?;
    let data_size: usize = saved
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    let data_size = u64::try_from(data_size).unwrap_or(u64::MAX);
    if length_of(path) >= data_size.saturating_mul(4).saturating_add(SLACK_BYTES) {
        compact(path, &mut database);
    }
    let file = OpenFile {
        path: path.to_owned(),
        database,
        lock,
    };
    Ok((file, saved))
}

pub(crate) fn open_database(path: &Path) -> Result<Database, StoreError> {
    builder()
        .open(path)
        .map_err(|error| StoreError::redb(path, error))
}

pub(crate) fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

/// Takes a separate lock file, which also covers creating and reopening the database.
fn lock(path: &Path) -> Result<Lock, StoreError> {
    let lock_path = path.with_extension("lock");
    Lock::take(&lock_path)
        .map_err(|error| StoreError::io(&lock_path, error))?
        .ok_or_else(|| StoreError::InUse(path.to_owned()))
}

/// Creates the file under a temporary name and renames it, so that a crash leaves no partial file.
fn create(path: &Path) -> Result<(), StoreError> {
    let draft = path.with_extension("new");
    let failed = |error| StoreError::io(&draft, error);
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let filled = fill(&draft);
    if filled.is_err() {
        let _ = fs::remove_file(&draft);
    }
    filled.map_err(|error| StoreError::redb(&draft, error))?;
    fs::rename(&draft, path).map_err(failed)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or_else(|| Path::new(".")))
        .and_then(|dir| dir.sync_all())
        .map_err(|error| StoreError::io(path, error))
}

fn fill(draft: &Path) -> Result<(), redb::Error> {
    let database = builder().create(draft)?;
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(FORMAT_KEY, FORMAT)?;
    transaction.open_table(STATE)?;
    transaction.commit()?;
    Ok(database.close()?)
}

pub(crate) fn read_all(database: &Database) -> Result<Saved, redb::Error> {
    let transaction = database.begin_read()?;
    let table = transaction.open_table(STATE)?;
    let mut saved = Vec::new();
    for entry in table.iter()? {
        let (key, value) = entry?;
        saved.push((key.value().to_vec(), value.value().to_vec()));
    }
    Ok(saved)
}

/// The length of a file, or zero if it cannot be read.
pub(crate) fn length_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |data| data.len())
}

/// Reclaims the space of deleted rows. This is best effort, and a failure is only logged.
pub(crate) fn compact(path: &Path, database: &mut Database) {
    let before = length_of(path);
    match database.compact(CompactionMode::Balanced) {
        Ok(_) => tracing::info!(before, now = length_of(path), "compacted the store"),
        Err(error) => tracing::warn!(%error, "cannot compact the store"),
    }
}
