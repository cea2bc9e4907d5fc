//! A small file with facts about the runtime's images. Losing it is safe, so errors are only logged.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_replace::{Durability, replace};
use starling_wire::codec;

/// Maximum size of a file, in bytes.
const MAX_SIZE: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct StateFile(PathBuf);

impl StateFile {
    pub(super) fn new(dir: &Path, name: &str) -> Self {
        Self(dir.join(name))
    }

    /// The stored value, or else the default.
    pub(super) fn read<T: DeserializeOwned + Default>(&self) -> T {
        let bytes = std::fs::read(&self.0).unwrap_or_default();
        codec::decode_shared(&bytes, MAX_SIZE).unwrap_or_default()
    }

    pub(super) fn write(&self, value: &impl Serialize) {
        if let Err(error) = replace(&self.0, &codec::encode(value), Durability::Cached) {
            tracing::warn!(file = %self.0.display(), %error, "cannot save the state of images");
        }
    }
}
