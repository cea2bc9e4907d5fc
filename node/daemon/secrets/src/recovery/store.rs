//! The backups on a backup node's disk. A value is deleted only when a manifest lists it as removed. Methods that change or
//! read a file block.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_engine::trust::Roster;
use starling_local::identity::write_secret;
use starling_peer::secrets::Recipient;
use starling_sorted::{SortedMap, SortedSet};
use starling_types::codec;
use starling_types::ids::{Digest, NodeId};

use super::{Backup, Manifest, Signed};
use crate::catalog::{MAX_ENTRIES, open_dir};
use crate::{Sealed, SecretError};

/// The subdirectory with the newest manifest of each admin.
const MANIFESTS: &str = "manifests";
/// The subdirectory with one file for each version.
const VALUES: &str = "values";
/// The file with the keys that were replaced on this node.
const KEYS: &str = "keys";
/// Maximum number of those keys. Older ones are forgotten.
pub(super) const MAX_KEYS: usize = 16;

/// The metadata of the backups on a node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(super) manifests: Vec<Signed>,
    pub(super) values: SortedSet<Digest>,
    /// Earlier recovery keys, each sealed to its successor.
    pub(super) keys: Vec<Sealed>,
}

#[derive(Default)]
struct Index {
    manifests: SortedMap<NodeId, (Signed, Manifest)>,
    /// The signer and the recipient of each value.
    values: SortedMap<Digest, (NodeId, Recipient)>,
    keys: Vec<Sealed>,
}

impl Index {
    fn is_removed(&self, alias: &Digest) -> bool {
        (self.manifests.values()).any(|(_, it)| it.removed.contains(alias))
    }

    /// The former admins whose manifests add nothing to those of the present ones.
    fn superseded(&self, roster: &Roster) -> Vec<NodeId> {
        let all = self.manifests.iter().map(|(node, (_, it))| (*node, it));
        let (present, former): (Vec<_>, Vec<_>) = all.partition(|(node, _)| roster.is_admin(node));
        let is_removed = |alias| present.iter().any(|(_, it)| it.removed.contains(alias));
        let is_live = |alias| present.iter().any(|(_, it)| it.live.contains(alias));
        let covered = former.iter().filter(|(_, it)| {
            it.removed.iter().all(is_removed)
                && it.live.iter().all(|it| is_live(it) || is_removed(it))
        });
        covered.map(|(node, _)| *node).collect()
    }
}

pub(crate) struct Store {
    dir: PathBuf,
    /// Never locked during I/O, so that asynchronous code can read it.
    index: Mutex<Index>,
    /// Held while backups are fetched, so that an older manifest never replaces a newer one.
    pub(super) turn: tokio::sync::Mutex<()>,
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T, SecretError> {
    let bytes = fs::read(path).map_err(SecretError::io(path))?;
    codec::decode_shared(&bytes, bytes.len()).map_err(|_| SecretError::Forged)
}

/// The readable files of a directory. The others are deleted, so that an admin replaces them.
fn load<T: super::Document>(
    dir: &Path,
) -> Result<impl Iterator<Item = (Signed, T)> + use<T>, SecretError> {
    Ok(open_dir(dir)?.into_iter().filter_map(|path| {
        let loaded = read(&path).and_then(|signed: Signed| Ok((signed.decode()?, signed)));
        match loaded {
            Ok((document, signed)) if path.extension().is_none() => {
                return Some((signed, document));
            }
            Err(error @ SecretError::Io { .. }) => {
                tracing::warn!(%error, "cannot read the backup of a secret")
            }
            Err(error) if path.extension().is_none() => {
                tracing::warn!(%error, path = %path.display(), "deleting the damaged backup of a secret");
                drop(fs::remove_file(path));
            }
            _ => drop(fs::remove_file(path)),
        }
        None
    }))
}

impl Store {
    pub(crate) fn open(dir: &Path) -> Result<Self, SecretError> {
        let manifests = load::<Manifest>(&dir.join(MANIFESTS))?.map(|it| (it.0.signer, it));
        let values = load::<Backup>(&dir.join(VALUES))?;
        let values = values.map(|(signed, it)| (it.alias, (signed.signer, it.value.recipient())));
        let index = Index {
            manifests: manifests.collect(),
            values: values.collect(),
            keys: read(&dir.join(KEYS)).unwrap_or_default(),
        };
        Ok(Self {
            dir: dir.to_owned(),
            index: Mutex::new(index),
            turn: tokio::sync::Mutex::default(),
        })
    }

    fn path(&self, kind: &str, name: &[u8; 32]) -> PathBuf {
        self.dir
            .join(kind)
            .join(data_encoding::HEXLOWER.encode(name))
    }

    #[cfg(test)]
    pub(super) fn clear(&self) {
        *self.index.lock() = Index::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.index.lock().values.is_empty()
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let index = self.index.lock();
        Inventory {
            manifests: index.manifests.values().map(|it| it.0.clone()).collect(),
            values: index.values.keys().copied().collect(),
            keys: index.keys.clone(),
        }
    }

    /// The values that are sealed to a key.
    pub(super) fn sealed_to(&self, key: Recipient) -> SortedSet<Digest> {
        let index = self.index.lock();
        let values = index.values.iter().filter(|(_, (_, to))| *to == key);
        values.map(|(alias, _)| *alias).collect()
    }

    pub(crate) fn value(&self, alias: &Digest) -> Result<Signed, SecretError> {
        read(&self.path(VALUES, &alias.0))
    }

    pub(super) fn state_of(&self, admin: &NodeId) -> Option<Digest> {
        Some(self.index.lock().manifests.get(admin)?.1.state)
    }

    pub(super) fn is_removed(&self, alias: &Digest) -> bool {
        self.index.lock().is_removed(alias)
    }

    /// The values in an admin's manifest that are absent, or sealed to another key, or signed by a former admin.
    pub(super) fn missing(&self, admin: &NodeId, roster: &Roster) -> Vec<Digest> {
        let index = self.index.lock();
        let Some((_, manifest)) = index.manifests.get(admin) else {
            return Vec::new();
        };
        let is_current = |(signer, to): &(NodeId, Recipient)| {
            roster.is_admin(signer) && *to == manifest.entries.recipient()
        };
        let live = manifest.live.iter().copied();
        live.filter(|it| !index.is_removed(it) && !index.values.get(it).is_some_and(is_current))
            .collect()
    }

    /// The manifests that list a version as removed which is live in that of `admin`.
    pub(super) fn contradicting(&self, admin: &NodeId) -> Vec<Signed> {
        let index = self.index.lock();
        let Some((_, own)) = index.manifests.get(admin) else {
            return Vec::new();
        };
        let others = index.manifests.values();
        let others = others.filter(|(_, it)| !it.removed.is_disjoint(&own.live));
        others.map(|(signed, _)| signed.clone()).collect()
    }

    pub(super) fn put_manifest(
        &self,
        signed: Signed,
        manifest: Manifest,
    ) -> Result<(), SecretError> {
        write_secret(
            &self.path(MANIFESTS, &signed.signer.0),
            &codec::encode(&signed),
        )?;
        self.index
            .lock()
            .manifests
            .insert(signed.signer, (signed, manifest));
        Ok(())
    }

    pub(super) fn put_value(&self, signed: &Signed, backup: &Backup) -> Result<(), SecretError> {
        let index = self.index.lock();
        if index.values.len() >= MAX_ENTRIES && !index.values.contains_key(&backup.alias) {
            return Err(SecretError::Full);
        }
        drop(index);
        write_secret(&self.path(VALUES, &backup.alias.0), &codec::encode(signed))?;
        let held = (signed.signer, backup.value.recipient());
        self.index.lock().values.insert(backup.alias, held);
        Ok(())
    }

    pub(super) fn put_key(&self, key: Sealed) -> Result<(), SecretError> {
        let mut keys = self.index.lock().keys.clone();
        keys.insert(0, key);
        keys.truncate(MAX_KEYS);
        write_secret(&self.dir.join(KEYS), &codec::encode(&keys))?;
        self.index.lock().keys = keys;
        Ok(())
    }

    /// Deletes the removed values, and the manifests of former admins that are no longer needed.
    pub(super) fn prune(&self, roster: &Roster) -> Result<(), SecretError> {
        let index = self.index.lock();
        let removed = Vec::from_iter(
            index
                .values
                .keys()
                .copied()
                .filter(|it| index.is_removed(it)),
        );
        let superseded = index.superseded(roster);
        drop(index);
        let delete = |path: PathBuf| match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(SecretError::io(path)(error))
            }
            _ => Ok(()),
        };
        for alias in removed {
            delete(self.path(VALUES, &alias.0))?;
            self.index.lock().values.remove(&alias);
        }
        for admin in superseded {
            delete(self.path(MANIFESTS, &admin.0))?;
            self.index.lock().manifests.remove(&admin);
        }
        Ok(())
    }
}
