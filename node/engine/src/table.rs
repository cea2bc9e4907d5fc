//! The replicated table. Every node stores all rows, and merges them in any order with the same result.
//! `engine::tables` spreads them.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::Serialize;
use starling_wire::codec;
use starling_wire::jobs::JobMessage;

pub(crate) trait Row: Clone + PartialEq + Serialize {
    type Key: Ord + std::fmt::Debug;
    /// The protocol version that introduced the table.
    const SINCE: u32;
    /// Rows with new keys are refused beyond this number.
    const CAPACITY: usize;
    /// Maximum number of rows in one message.
    const PER_MESSAGE: usize;
    /// Maximum number of peers to which a received row is forwarded.
    const FANOUT: usize = usize::MAX;

    fn key(&self) -> Self::Key;
    /// Combines two rows with the same key. It is commutative, associative and idempotent.
    fn join(&self, other: &Self) -> Self;
    fn message(rows: Vec<Self>) -> JobMessage;
}

#[derive(Debug)]
pub(crate) struct Table<R: Row>(BTreeMap<R::Key, R>);

impl<R: Row> Default for Table<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R: Row> Deref for Table<R> {
    type Target = BTreeMap<R::Key, R>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<R: Row> Table<R> {
    /// Returns whether the table changed.
    pub(crate) fn merge(&mut self, news: &R) -> bool {
        let (key, has_space) = (news.key(), self.len() < R::CAPACITY);
        match self.0.get_mut(&key) {
            Some(row) => {
                let joined = row.join(news);
                std::mem::replace(row, joined) != *row
            }
            None => has_space && self.0.insert(key, news.clone()).is_none(),
        }
    }

    /// Deletes a row on this node. The caller must refuse it from now on, or a peer brings it back.
    pub(crate) fn remove(&mut self, key: &R::Key) {
        self.0.remove(key);
    }

    pub(crate) fn rows(&self) -> Vec<R> {
        self.values().cloned().collect()
    }

    /// The input of the table's checksum.
    pub(crate) fn encoded(&self) -> Vec<u8> {
        codec::encode(&self.rows())
    }
}
