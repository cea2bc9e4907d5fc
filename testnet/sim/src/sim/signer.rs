//! A fast, insecure signer for simulations, with a shared cache of verified messages. Many engines run in one process,
//! and most records reach hundreds of them.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use sha2::{Digest, Sha256};
use starling_wire::codec::CodecError;
use starling_wire::sign::Signature;
use starling_wire::{
    NodeId, ObservationError, OpenObservation, OpenRecord, RecordError, SignedObservation,
    SignedRecord, Signer, StaticHash, StaticPart,
};

/// Verified messages, by the first eight bytes of their signature. Only iterated for eviction.
#[derive(Debug)]
struct Opened<T> {
    entries: FxHashMap<u64, Arc<T>>,
    /// Size at which unreferenced entries are evicted.
    limit: usize,
}

impl<T> Opened<T> {
    fn new() -> Self {
        Self {
            entries: FxHashMap::default(),
            limit: 1_024,
        }
    }

    /// Returns the cached value for this message, or calls `open` and caches the result.
    fn get<E>(
        &mut self,
        signature: &Signature,
        is_same: impl Fn(&T) -> bool,
        open: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        let mut key = [0; 8];
        key.copy_from_slice(&signature.0[..8]);
        let key = u64::from_be_bytes(key);
        if let Some(opened) = self.entries.get(&key)
            && is_same(opened)
        {
            return Ok(Arc::clone(opened));
        }
        let opened = Arc::new(open()?);
        if self.entries.len() >= self.limit {
            self.entries
                .retain(|_, opened| Arc::strong_count(opened) > 1);
            self.limit = (self.entries.len() * 2).max(1_024);
        }
        self.entries.insert(key, Arc::clone(&opened));
        Ok(opened)
    }
}

/// Messages verified by any engine of a world. A cached value is identical to a freshly verified one, so the cache
/// cannot affect a run.
#[derive(Debug)]
struct Checked {
    records: Opened<OpenRecord>,
    seen: Opened<OpenObservation>,
    parts: FxHashMap<StaticHash, Arc<StaticPart>>,
}

/// Signs with a hash of the node ID and the message. This binds both, like a real signature, at a fraction of the cost.
#[derive(Clone, Debug)]
pub struct SimSigner {
    node: NodeId,
    checked: Arc<Mutex<Checked>>,
}

impl SimSigner {
    /// The signer of the first node of a world.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            checked: Arc::new(Mutex::new(Checked {
                records: Opened::new(),
                seen: Opened::new(),
                parts: FxHashMap::default(),
            })),
        }
    }

    /// The signer of another node of the same world.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Self {
        Self {
            node,
            checked: Arc::clone(&self.checked),
        }
    }

    fn checked(&self) -> MutexGuard<'_, Checked> {
        self.checked.lock()
    }

    fn digest(node: &NodeId, bytes: &[u8]) -> Signature {
        let digest = Sha256::new()
            .chain_update(node.0)
            .chain_update(bytes)
            .finalize();
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&digest);
        Signature(signature)
    }
}

impl Signer for SimSigner {
    fn node(&self) -> NodeId {
        self.node
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        Self::digest(&self.node, bytes)
    }

    fn verify(&self, node: &NodeId, bytes: &[u8], signature: &Signature) -> bool {
        Self::digest(node, bytes) == *signature
    }

    fn open(&self, signed: &Arc<SignedRecord>) -> Result<Arc<OpenRecord>, RecordError> {
        let is_same = |open: &OpenRecord| *open.signed == **signed;
        let mut checked = self.checked();
        let records = &mut checked.records;
        records.get(signed.signature(), is_same, || signed.open(self))
    }

    fn open_seen(
        &self,
        signed: &Arc<SignedObservation>,
    ) -> Result<Arc<OpenObservation>, ObservationError> {
        let is_same = |open: &OpenObservation| *open.signed == **signed;
        let mut checked = self.checked();
        let seen = &mut checked.seen;
        seen.get(signed.signature(), is_same, || signed.open(self))
    }

    fn part(&self, hash: StaticHash, bytes: &[u8]) -> Result<Arc<StaticPart>, CodecError> {
        let mut checked = self.checked();
        if let Some(part) = checked.parts.get(&hash)
            && part.bytes.as_slice() == bytes
        {
            return Ok(Arc::clone(part));
        }
        let part = Arc::new(StaticPart::read(bytes)?);
        checked.parts.insert(hash, Arc::clone(&part));
        Ok(part)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use starling_wire::Record;

    #[test]
    fn verified_records_are_shared_and_forgeries_rejected() {
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        let first = SimSigner::new(a);
        let second = first.of(b);
        let record = Record {
            node: a,
            incarnation: 1,
            version: 1,
            fixed: StaticHash::default(),
            load: starling_wire::Load::default(),
        };
        let signed = Arc::new(SignedRecord::sign(&record, &first));
        let one = first.open(&signed).unwrap();
        let other = second.open(&Arc::new((*signed).clone())).unwrap();
        assert!(Arc::ptr_eq(&one, &other));
        let forged = Arc::new(SignedRecord::sign(&record, &second));
        assert!(second.open(&forged).is_err());
    }
}
