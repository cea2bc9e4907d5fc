//! Checks the format version and all checksums before the file is used. redb verifies nothing after a clean shutdown, and
//! may repair a file or panic while it reads one, so the checks use a copy in memory.

use std::cell::Cell;
use std::path::Path;
use std::sync::Once;
use std::{fs, panic};

use parking_lot::RwLock;
use redb::{BackendError, ReadableDatabase, ReadableTable, StorageBackend, TableError};

use crate::open::{FORMAT_KEY, META, builder, read_all};
use crate::{FORMAT, StoreError};

thread_local! {
    /// Whether a panic on this thread is reported as damage, and not printed.
    static IS_VERIFYING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the file needs a repair that changes none of its rows.
pub(crate) fn verify(path: &Path) -> Result<bool, StoreError> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_VERIFYING.get() {
                print(info);
            }
        }));
    });
    let bytes = fs::read(path).map_err(|error| StoreError::io(path, error))?;
    IS_VERIFYING.set(true);
    let result = panic::catch_unwind(|| verify_bytes(path, bytes));
    IS_VERIFYING.set(false);
    result.unwrap_or_else(|_| Err(damaged(path, "a page has an invalid structure")))
}

fn verify_bytes(path: &Path, bytes: Vec<u8>) -> Result<bool, StoreError> {
    let failed = |error: redb::Error| StoreError::redb(path, error);
    let open = |bytes| {
        builder()
            .create_with_backend(Copy(RwLock::new(bytes)))
            .map_err(|error| failed(error.into()))
    };
    let mut copy = open(bytes)?;
    let is_intact = copy
        .check_integrity()
        .map_err(|error| failed(error.into()))?;
    match version(&copy).map_err(failed)? {
        Some(FORMAT) => {}
        Some(found) if found > FORMAT => {
            return Err(StoreError::Newer {
                path: path.to_owned(),
                found,
                known: FORMAT,
            });
        }
        _ => {
            return Err(damaged(
                path,
                "the file has no format version, so starling did not write it",
            ));
        }
    }
    if !is_intact {
        // The repair may have returned to an earlier transaction.
        let original = open(fs::read(path).map_err(|error| StoreError::io(path, error))?)?;
        if read_all(&original).map_err(failed)? != read_all(&copy).map_err(failed)? {
            return Err(damaged(path, "a checksum does not match"));
        }
    }
    Ok(!is_intact)
}

fn damaged(path: &Path, problem: &str) -> StoreError {
    StoreError::Damaged {
        path: path.to_owned(),
        problem: problem.to_owned(),
    }
}

fn version(database: &impl ReadableDatabase) -> Result<Option<u64>, redb::Error> {
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(META) {
        Ok(table) => table,
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    Ok(table.get(FORMAT_KEY)?.map(|value| value.value()))
}

/// A database backend that holds a copy of the file in memory.
#[derive(Debug)]
struct Copy(RwLock<Vec<u8>>);

impl Copy {
    fn span(offset: u64, length: usize) -> std::io::Result<std::ops::Range<usize>> {
        let start = usize::try_from(offset).map_err(std::io::Error::other)?;
        let end = start.checked_add(length);
        end.map(|end| start..end)
            .ok_or_else(|| std::io::ErrorKind::InvalidInput.into())
    }

    fn past_the_end() -> std::io::Error {
        std::io::ErrorKind::UnexpectedEof.into()
    }
}

impl StorageBackend for Copy {
    fn len(&self) -> Result<u64, BackendError> {
        let bytes = self.0.read();
        Ok(bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let bytes = self.0.read();
        let span = Self::span(offset, out.len())?;
        let found = bytes.get(span).ok_or_else(Self::past_the_end)?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let len = usize::try_from(len).map_err(std::io::Error::other)?;
        let mut bytes = self.0.write();
        bytes.resize(len, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut bytes = self.0.write();
        let span = Self::span(offset, data.len())?;
        let target = bytes.get_mut(span).ok_or_else(Self::past_the_end)?;
        target.copy_from_slice(data);
        Ok(())
    }
}
