//! The replicated table. Every node stores all rows, and merges them in any order with the same result.
//! `engine::tables` spreads them.

use std::ops::Deref;

use rand::seq::IteratorRandom;
use serde::Serialize;
use starling_gossip::{Gossip, MemberState};
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::{MAX_FRAME, NodeId, StaticHash, codec};

use crate::context::Ctx;

pub(crate) trait Row: Clone + PartialEq + Serialize {
    type Key: Ord + std::fmt::Debug;
    /// Rows with new keys are refused beyond this number.
    const CAPACITY: usize;
    /// Maximum number of rows in one message.
    const PER_MESSAGE: usize;
    /// Maximum number of peers to which a received row is forwarded.
    const FANOUT: usize = usize::MAX;
    /// Whether only admins get the rows.
    const IS_CONFIDENTIAL: bool = false;

    fn key(&self) -> Self::Key;
    /// Combines two rows with the same key. It is commutative, associative and idempotent.
    fn join(&self, other: &Self) -> Self;
    fn message(rows: Vec<Self>) -> JobMessage;

    /// The encoded size in bytes, if [`Self::PER_MESSAGE`] rows can exceed a frame.
    fn size(&self) -> usize {
        0
    }
}

#[derive(Debug)]
pub(crate) struct Table<R: Row>(SortedMap<R::Key, R>);

impl<R: Row> Default for Table<R> {
    fn default() -> Self {
        Self(SortedMap::new())
    }
}

impl<R: Row> Deref for Table<R> {
    type Target = SortedMap<R::Key, R>;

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

impl Ctx<'_> {
    /// Pushes changed rows, which came `from` a peer or from this node.
    pub(crate) fn push_rows<R: Row>(&mut self, rows: &[R], from: Option<NodeId>) {
        let mut peers = gossip_targets(self.gossip, from);
        peers.retain(|peer| !R::IS_CONFIDENTIAL || self.is_admin(peer));
        if from.is_some() && peers.len() > R::FANOUT {
            peers = peers.into_iter().sample(self.rng, R::FANOUT);
        }
        for peer in peers {
            self.send_rows(rows, peer);
        }
    }

    pub(crate) fn send_rows<R: Row>(&mut self, rows: &[R], peer: NodeId) {
        for chunk in chunks(rows) {
            self.send(peer, R::message(chunk.to_vec()));
        }
    }
}

/// The peers to which an entry received `from` a node is forwarded. None in a fully linked cluster, where the
/// sender reaches all of them.
pub(crate) fn gossip_targets(gossip: &Gossip, from: Option<NodeId>) -> Vec<NodeId> {
    let me = gossip.me();
    let members = gossip.members();
    let others = members.filter(|member| member.node != me && Some(member.node) != from);
    let others: Vec<_> = others
        .filter(|member| member.state != MemberState::Left)
        .collect();
    if from.is_some() && others.iter().all(|member| member.linked) {
        return Vec::new();
    }
    let peers = others
        .iter()
        .filter(|member| member.linked && member.fixed.is_some());
    peers.map(|member| member.node).collect()
}

/// Splits rows into the contents of messages.
pub(crate) fn chunks<R: Row>(mut rows: &[R]) -> impl Iterator<Item = &[R]> {
    std::iter::from_fn(move || {
        let mut size = 0;
        let fitting = rows.iter().take(R::PER_MESSAGE).take_while(|row| {
            size += row.size();
            size <= MAX_FRAME / 8 * 7
        });
        rows.split_off(..fitting.count().max(1))
    })
}

/// The first eight bytes of the SHA-256.
pub(crate) fn short_hash(bytes: &[u8]) -> u64 {
    (u128::from_be_bytes(StaticHash::of(bytes).0) >> 64) as u64
}
