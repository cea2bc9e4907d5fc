//! The entries and sealed values that a node stores, one file for each version. Methods that change or read a file
//! block.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_local::identity::write_secret;
use starling_peer::secrets::{Entry, SecretId};
use starling_sorted::SortedMap;
use starling_spec::secrets::MAX_VALUE;
use starling_types::codec;
use starling_types::ids::NodeId;
use tokio::sync::watch;

use crate::seal::{Value, label};
use crate::{Sealed, SealingKey, SecretError};

/// Maximum number of entries. At the limit, the oldest removed entry is forgotten.
pub(crate) const MAX_ENTRIES: usize = 8_192;
/// Maximum size of a file, in bytes.
pub(crate) const MAX_FILE: usize = 2 * MAX_VALUE;

/// The contents of a file.
#[derive(Serialize, Deserialize)]
struct Record {
    entry: Entry,
    /// `None` if the version is removed.
    value: Option<Sealed>,
}

pub(crate) struct Catalog {
    dir: PathBuf,
    key: SealingKey,
    /// Never locked during I/O, so that asynchronous code can read it.
    entries: Mutex<SortedMap<SecretId, Entry>>,
    /// Locked during each change.
    writer: Mutex<()>,
    changes: watch::Sender<u64>,
}

/// Creates a private directory, and returns its files.
pub(crate) fn open_dir(dir: &Path) -> Result<Vec<PathBuf>, SecretError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    let files = created.and_then(|()| fs::read_dir(dir));
    let files = files.map_err(SecretError::io(dir))?.flatten();
    Ok(files.map(|file| file.path()).collect())
}

/// The name of a version's file. It depends only on the ID.
pub(crate) fn file_name(id: &SecretId) -> String {
    blake3::hash(&label(id)).to_hex()[..32].to_owned()
}

fn read(path: &Path) -> Result<Record, SecretError> {
    let bytes = fs::read(path).map_err(SecretError::io(path))?;
    codec::decode_shared(&bytes, MAX_FILE).map_err(|_| SecretError::Unsealable)
}

impl Catalog {
    /// Loads the entries. A file that this node cannot read is skipped, so that another holder replaces it.
    pub(crate) fn open(dir: &Path, key: SealingKey) -> Result<Self, SecretError> {
        let mut entries = SortedMap::new();
        for path in open_dir(dir)? {
            if path.extension().is_some() {
                // The remainder of an interrupted write.
                let _ = fs::remove_file(path);
                continue;
            }
            match read(&path) {
                Ok(Record { entry, value })
                    if value.iter().all(|it| it.recipient() == key.public()) =>
                {
                    entries.insert(entry.id.clone(), entry);
                }
                _ => tracing::warn!(path = %path.display(), "cannot read a stored secret"),
            }
        }
        Ok(Self {
            dir: dir.to_owned(),
            key,
            entries: Mutex::new(entries),
            writer: Mutex::default(),
            changes: watch::Sender::default(),
        })
    }

    pub(crate) fn entries(&self, is_wanted: impl Fn(&SecretId) -> bool) -> Vec<Entry> {
        let entries = self.entries.lock();
        let wanted = entries.values().filter(|entry| is_wanted(&entry.id));
        wanted.cloned().collect()
    }

    pub(crate) fn entry(&self, id: &SecretId) -> Option<Entry> {
        self.entries.lock().get(id).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// A number that grows with each change.
    pub(crate) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Decrypts a value. A damaged one is forgotten, so that another holder replaces it.
    pub(crate) fn value(&self, id: &SecretId) -> Result<Value, SecretError> {
        let _writer = self.writer.lock();
        match self.entry(id) {
            None => return Err(SecretError::Missing(id.clone())),
            Some(entry) if entry.is_removed => return Err(SecretError::Removed(id.clone())),
            Some(_) => {}
        }
        let value = self
            .sealed(id)
            .and_then(|it| self.key.open(&label(id), &it));
        if matches!(value, Err(SecretError::Unsealable)) {
            tracing::warn!(secret = %id, "a stored secret is damaged");
            self.entries.lock().remove(id);
        }
        value
    }

    fn sealed(&self, id: &SecretId) -> Result<Sealed, SecretError> {
        let record = read(&self.dir.join(file_name(id)))?;
        record.value.ok_or(SecretError::Unsealable)
    }

    /// Merges an entry durably. One that is new and not removed needs its value, sealed to this node.
    pub(crate) fn merge(&self, other: &Entry, value: Option<Sealed>) -> Result<(), SecretError> {
        let (_writer, id) = (self.writer.lock(), &other.id);
        let known = self.entry(id);
        let mut entry = known.clone().unwrap_or_else(|| other.clone());
        entry.merge(other);
        let value = match (&known, value) {
            (Some(known), _) if *known == entry => return Ok(()),
            _ if entry.is_removed => None,
            (Some(_), _) => Some(self.sealed(id)?),
            (None, Some(value)) => Some(self.key.open(&label(id), &value).map(|_| value)?),
            (None, None) => return Err(SecretError::Missing(id.clone())),
        };
        if known.is_none() {
            self.make_space()?;
        }
        let record = Record { entry, value };
        write_secret(&self.dir.join(file_name(id)), &codec::encode(&record))?;
        self.entries.lock().insert(id.clone(), record.entry);
        self.changes.send_modify(|it| *it += 1);
        Ok(())
    }

    /// Records durably that a node gets the value.
    pub(crate) fn expose(&self, id: &SecretId, node: NodeId) -> Result<(), SecretError> {
        let entry = self.entry(id);
        let mut entry = entry.ok_or_else(|| SecretError::Missing(id.clone()))?;
        if !entry.is_removed {
            entry.exposed.insert(node);
        }
        self.merge(&entry, None)
    }

    /// Deletes an entry and its value, if `is_redundant` holds for its present state.
    pub(crate) fn drop_if(
        &self,
        id: &SecretId,
        is_redundant: impl FnOnce(&Entry) -> bool,
    ) -> Result<(), SecretError> {
        let _writer = self.writer.lock();
        match self.entry(id).as_ref().is_some_and(is_redundant) {
            true => self.delete(id),
            false => Ok(()),
        }
    }

    fn delete(&self, id: &SecretId) -> Result<(), SecretError> {
        let path = self.dir.join(file_name(id));
        fs::remove_file(&path).map_err(SecretError::io(path))?;
        self.entries.lock().remove(id);
        self.changes.send_modify(|it| *it += 1);
        Ok(())
    }

    fn make_space(&self) -> Result<(), SecretError> {
        let entries = self.entries.lock();
        if entries.len() < MAX_ENTRIES {
            return Ok(());
        }
        let removed = entries.values().filter(|entry| entry.is_removed);
        let oldest = removed.min_by_key(|entry| entry.created_at_ms);
        let id = oldest.ok_or(SecretError::Full)?.id.clone();
        drop(entries);
        self.delete(&id)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use starling_spec::SecretVersion;

    use super::*;

    pub(crate) fn id(name: &str, number: u32) -> SecretId {
        SecretId {
            project: "shop".to_owned(),
            name: name.to_owned(),
            version: SecretVersion::new(number, 7),
        }
    }

    pub(crate) fn entry(name: &str, number: u32) -> Entry {
        Entry {
            created_at_ms: 1,
            ..Entry::new(id(name, number))
        }
    }

    fn open(dir: &Path, seed: u8) -> Catalog {
        Catalog::open(dir, SealingKey::from_seed(&[seed; 32])).unwrap()
    }

    fn store(catalog: &Catalog, entry: &Entry) {
        let sealed = Sealed::new(catalog.key.public(), &label(&entry.id), b"hunter2");
        catalog.merge(entry, Some(sealed.unwrap())).unwrap();
    }

    #[test]
    fn a_removal_outlasts_a_restart_and_a_later_offer() {
        let (dir, mut db) = (tempfile::tempdir().unwrap(), entry("db", 1));
        let catalog = open(dir.path(), 1);
        store(&catalog, &db);
        catalog.expose(&db.id, NodeId([9; 32])).unwrap();
        assert_eq!(*open(dir.path(), 1).value(&db.id).unwrap(), b"hunter2");
        assert!(open(dir.path(), 2).is_empty());

        db.is_removed = true;
        catalog.merge(&db, None).unwrap();
        let catalog = open(dir.path(), 1);
        store(&catalog, &entry("db", 1));
        assert!(matches!(
            catalog.value(&db.id),
            Err(SecretError::Removed(_))
        ));
        assert!(catalog.sealed(&db.id).is_err());
        assert!(
            catalog
                .entry(&db.id)
                .unwrap()
                .is_exposed_to(&NodeId([9; 32]))
        );
    }

    #[test]
    fn a_recorded_file_still_opens() {
        let recorded = "omVlbnRyeaViaWSjZ3Byb2plY3Rkc2hvcGRuYW1lYmRiZ3ZlcnNpb26iYW4BYXQau3B8HG1jcmVhdGVkX2F0X21zGwAAAaK3\
            NThhaWZyb21fZmlsZfRqaXNfcmVtb3ZlZPRnZXhwb3NlZIFYIIqI4910CfGV/VLbLTy6XXLKZwm/HZQSG/N0iAG0D29cZXZh\
            bHVlo2J0b5ggGMEYWhiXGIUYMhhsGHoY1RiDGDAYRxiUGNUYTBiJGMIYvRioGKYY0xQYbhjBChghGNQYvRi9GHcYdBh9GH9s\
            ZW5jYXBzdWxhdGVkWCBrpYGnIV1En5Y3c9Gy2qWb9KcG2rpetF64zimvRR/8U2pjaXBoZXJ0ZXh0V/8J7086xmckE8YlLomu\
            NQBoH93fFjFI";
        let dir = tempfile::tempdir().unwrap();
        let bytes = data_encoding::BASE64.decode(recorded.as_bytes()).unwrap();
        fs::write(dir.path().join("4cdbaeae940338c151bf02b5d65ca4e9"), bytes).unwrap();
        let catalog = open(dir.path(), 1);
        let id = catalog.entries(|_| true).remove(0).id;
        assert_eq!(id.to_string(), "shop/db");
        assert_eq!(*catalog.value(&id).unwrap(), b"hunter2");
    }

    #[test]
    fn a_damaged_value_is_forgotten_and_can_be_replaced() {
        let (dir, db) = (tempfile::tempdir().unwrap(), entry("db", 1));
        let catalog = open(dir.path(), 1);
        store(&catalog, &db);
        let path = dir.path().join(file_name(&db.id));
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(catalog.value(&db.id).is_err() && catalog.is_empty());
        store(&catalog, &db);
        assert_eq!(*catalog.value(&db.id).unwrap(), b"hunter2");
    }
}
