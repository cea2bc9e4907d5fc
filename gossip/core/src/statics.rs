//! The cache of static parts, by hash. Each part is stored once while a record in the view refers to it, and is
//! requested until it arrives. A part that exceeds a size limit is rejected, and its hash is remembered so that it is
//! not requested again.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_bytes::ByteBuf;
use starling_sorted::SortedMap;
use starling_sorted::map::Entry;
use starling_types::record::MAX_STATIC;
use starling_types::{NodeId, NodeStatic, Signer, StaticHash, StaticPart, Time};

use crate::config::{MAX_ADDRS, MAX_LABELS, MAX_TEXT};

/// How many refused hashes are remembered.
const BAD_LIMIT: usize = 64;

/// A part that a record refers to and that has not arrived yet.
#[derive(Debug)]
pub(crate) struct Missing {
    /// The node whose record refers to the part.
    pub(crate) owner: NodeId,
    /// The sender of that record.
    pub(crate) source: NodeId,
    /// How often it was asked for.
    pub(crate) asked: u32,
    /// When to ask again.
    pub(crate) due: Time,
}

/// The result of receiving a static part.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Accepted {
    /// The part was missing and is now stored. Contains the node whose record refers to it.
    Taken(NodeId),
    /// The part was not requested.
    Unrequested,
    /// The part is invalid and will not be requested again.
    Refused,
}

/// A reference-counted part.
#[derive(Debug, Default)]
struct Named {
    /// The number of records that refer to the part.
    users: u32,
    /// `None` until the part arrives.
    part: Option<Arc<StaticPart>>,
}

/// The cache.
#[derive(Debug, Default)]
pub(crate) struct Statics {
    named: SortedMap<StaticHash, Named>,
    missing: SortedMap<StaticHash, Missing>,
    bad: VecDeque<StaticHash>,
}

impl Statics {
    /// Adds a record's reference to `hash`.
    pub(crate) fn acquire(&mut self, hash: StaticHash, owner: NodeId, source: NodeId) {
        let named = self.named.entry(hash).or_default();
        named.users += 1;
        if named.part.is_none() && !self.bad.contains(&hash) {
            let missing = Missing {
                owner,
                source,
                asked: 0,
                due: Time::ZERO,
            };
            self.missing.entry(hash).or_insert(missing);
        }
    }

    /// Removes a record's reference to `hash`.
    pub(crate) fn release(&mut self, hash: &StaticHash) {
        let Entry::Occupied(mut named) = self.named.entry(*hash) else {
            return;
        };
        named.get_mut().users -= 1;
        if named.get().users == 0 && named.remove().part.is_none() {
            self.missing.remove(hash);
        }
    }

    /// Stores a static part from a peer.
    pub(crate) fn accept(&mut self, bytes: &[u8], signer: &dyn Signer) -> Accepted {
        if self.missing.is_empty() {
            return Accepted::Unrequested;
        }
        let hash = StaticHash::of(bytes);
        if !self.missing.contains_key(&hash) {
            return Accepted::Unrequested;
        }
        let part = signer.part(hash, bytes).ok();
        let Some(part) = part.filter(|part| is_sane(&part.fixed)) else {
            self.missing.remove(&hash);
            if self.bad.len() >= BAD_LIMIT {
                self.bad.pop_front();
            }
            self.bad.push_back(hash);
            return Accepted::Refused;
        };
        if let Some(named) = self.named.get_mut(&hash) {
            named.part = Some(part);
        }
        match self.missing.remove(&hash) {
            Some(missing) => Accepted::Taken(missing.owner),
            None => Accepted::Unrequested,
        }
    }

    /// Stores this node's own part.
    pub(crate) fn put_own(&mut self, hash: StaticHash, fixed: NodeStatic, bytes: Vec<u8>) {
        let bytes = ByteBuf::from(bytes);
        let named = self.named.entry(hash).or_default();
        named.users += 1;
        named.part = Some(Arc::new(StaticPart { fixed, bytes }));
        self.missing.remove(&hash);
    }

    pub(crate) fn get(&self, hash: &StaticHash) -> Option<&NodeStatic> {
        self.part(hash).map(|part| &part.fixed)
    }

    pub(crate) fn bytes(&self, hash: &StaticHash) -> Option<&ByteBuf> {
        self.part(hash).map(|part| &part.bytes)
    }

    fn part(&self, hash: &StaticHash) -> Option<&StaticPart> {
        self.named.get(hash)?.part.as_deref()
    }

    pub(crate) fn missing_mut(&mut self) -> impl Iterator<Item = (&StaticHash, &mut Missing)> {
        self.missing.iter_mut()
    }

    pub(crate) fn missing(&self) -> impl Iterator<Item = &Missing> {
        self.missing.values()
    }

    /// The earliest retry time of any missing part.
    pub(crate) fn due(&self) -> Option<Time> {
        self.missing.values().map(|missing| missing.due).min()
    }

    pub(crate) fn is_missing(&self) -> bool {
        !self.missing.is_empty()
    }
}

/// Truncates this node's static part to the limits that peers accept.
pub(crate) fn clipped(mut fixed: NodeStatic) -> NodeStatic {
    let text = |text: &mut String| {
        while text.len() > MAX_TEXT {
            text.pop();
        }
    };
    text(&mut fixed.name);
    text(&mut fixed.platform);
    text(&mut fixed.version);
    if let Some(containers) = &mut fixed.containers {
        text(&mut containers.engine);
        text(&mut containers.version);
        text(&mut containers.arch);
    }
    if let Some(fault) = &mut fixed.storage_fault {
        text(fault);
    }
    fixed.addrs.truncate(MAX_ADDRS);
    fixed.addrs.retain(|addr| addr.len() <= MAX_TEXT);
    fixed
        .labels
        .retain(|key, value| key.len() <= MAX_TEXT && value.len() <= MAX_TEXT);
    while fixed.labels.len() > MAX_LABELS
        || (!fixed.labels.is_empty() && starling_types::encode(&fixed).len() > MAX_STATIC)
    {
        fixed.labels.pop_last();
    }
    while starling_types::encode(&fixed).len() > MAX_STATIC && fixed.addrs.pop().is_some() {}
    fixed
}

fn is_sane(fixed: &NodeStatic) -> bool {
    let containers = fixed.containers.iter();
    fixed.labels.len() <= MAX_LABELS
        && fixed.addrs.len() <= MAX_ADDRS
        && [&fixed.name, &fixed.platform, &fixed.version]
            .into_iter()
            .chain(&fixed.addrs)
            .chain(fixed.labels.keys())
            .chain(fixed.labels.values())
            .chain(&fixed.storage_fault)
            .chain(containers.flat_map(|c| [&c.engine, &c.version, &c.arch]))
            .all(|text| text.len() <= MAX_TEXT)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId([1; 32]);

    fn signer() -> starling_types::sign::Ed25519 {
        starling_types::sign::Ed25519::from_seed(&[1; 32])
    }

    #[test]
    fn only_requested_valid_parts_are_stored() {
        let mut statics = Statics::default();
        let fixed = NodeStatic {
            name: "a".into(),
            ..NodeStatic::default()
        };
        let bytes = starling_types::encode(&fixed);
        assert_eq!(statics.accept(&bytes, &signer()), Accepted::Unrequested);
        statics.acquire(StaticHash::of(&bytes), ME, ME);
        assert_eq!(statics.accept(&bytes, &signer()), Accepted::Taken(ME));
        assert_eq!(statics.get(&StaticHash::of(&bytes)), Some(&fixed));
        statics.release(&StaticHash::of(&bytes));
        assert_eq!(statics.get(&StaticHash::of(&bytes)), None);

        let many = NodeStatic {
            addrs: vec![String::new(); MAX_ADDRS + 1],
            ..NodeStatic::default()
        };
        let bytes = starling_types::encode(&many);
        statics.acquire(StaticHash::of(&bytes), ME, ME);
        assert_eq!(statics.accept(&bytes, &signer()), Accepted::Refused);
        assert!(!statics.is_missing());
        statics.acquire(StaticHash::of(&bytes), ME, ME);
        assert!(!statics.is_missing());
        assert!(is_sane(&clipped(many)));
    }
}
