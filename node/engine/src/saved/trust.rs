//! The stored membership log: one row per entry, in the order of arrival, which decides mutual expulsions.

use starling_wire::Signer;
use starling_wire::trust::SignedEntry;

use super::{Saved, SavedError, bad_key, put, remove, value_of};
use crate::effect::Save;
use crate::trust::{Log, Memory};

const PREFIX: &[u8] = b"m/trust/";
const MEMORY: &[u8] = b"m/trust-memory";

pub(crate) fn save_memory(memory: &Memory) -> Save {
    put(MEMORY.to_vec(), memory)
}

pub(crate) fn save_entry(position: usize, entry: &SignedEntry) -> Save {
    put([PREFIX, &(position as u64).to_be_bytes()].concat(), entry)
}

impl Saved {
    /// The stored membership log, which may be empty. Any signer can verify it.
    pub fn trust_log(&self, verifier: &dyn Signer) -> Result<Log, SavedError> {
        let rows = self.rows.iter().filter(|(key, _)| key.starts_with(PREFIX));
        let mut rows: Vec<_> = rows.collect();
        rows.sort_unstable();
        let entries = rows.iter().map(|(_, row)| value_of(row, "membership log"));
        let entries: Vec<SignedEntry> = entries.collect::<Result<_, _>>()?;
        let mut log = Log::restore(&entries, verifier).map_err(|_| bad_key("membership log"))?;
        if let Some((_, row)) = self.rows.iter().find(|(key, _)| key == MEMORY) {
            log.recall(value_of(row, "membership log")?);
        }
        Ok(log)
    }

    /// Replaces the membership log, for a node that founds or joins a cluster before its engine starts. An empty log
    /// deletes it. Returns the changed rows to save.
    pub fn set_trust_log(&mut self, log: &Log) -> Vec<Save> {
        let old = self
            .rows
            .extract_if(.., |(key, _)| key.starts_with(PREFIX) || key == MEMORY);
        let mut saves: Vec<Save> = old.map(|(key, _)| remove(key)).collect();
        let entries = log.entries().enumerate();
        let entries = entries.map(|(position, entry)| save_entry(position, &entry.signed));
        let memory = Some(log.memory()).filter(|it| **it != Memory::default());
        for save in entries.chain(memory.map(save_memory)) {
            let row = save.value.clone().map(|value| (save.key.clone(), value));
            self.rows.extend(row);
            saves.push(save);
        }
        saves
    }
}
