//! The table of volume copies, and this node's copy operations in progress. Every node stores the whole table, like
//! that of homes, because a copy is needed when its home is gone.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::volume_copies::{CopyKind, MAX_COPIES_PER_MESSAGE};
use starling_wire::{NodeId, StaticHash, Time, VolumeCopy, VolumeHome, VolumePart};

use crate::effect::Save;
use crate::input::RequestId;
use crate::saved::volumes as rows;
use crate::table::{Row, Table};

/// How long an older generation outlasts its newer one, which is briefly unknown after a change of home.
const ORPHAN_RETENTION: Duration = Duration::from_secs(60);

/// The table of copies, and the operations in progress.
#[derive(Debug, Default)]
pub(crate) struct VolumeCopies {
    pub(crate) known: Table<VolumeCopy>,
    /// Obsolete entries that have yet to be deleted from disk.
    dropped: Vec<(String, NodeId)>,
    /// The previous generation of this node's copies, by volume. Only this node knows them.
    pub(crate) older: SortedMap<String, Older>,
    pub(crate) sending: Vec<Sending>,
    last_taken: Time,
    pub(crate) handovers: Vec<Handover>,
    pub(crate) promotions: Vec<Promotion>,
    /// Volumes whose promotion has failed, and when it may be retried.
    pub(crate) failed: SortedMap<String, Time>,
    /// How many groups were promoted here because their home was lost.
    pub(crate) failovers: u64,
    /// Homes that are unreachable, and since when.
    pub(crate) absent: SortedMap<NodeId, Time>,
    /// When this node last verified its copy of each volume, and that copy's `taken`.
    pub(crate) verified: SortedMap<String, (Time, Time)>,
    pub(crate) verifying: Option<VolumeCopy>,
    /// The forked copy that is being unpacked, and the name of its leftover.
    pub(crate) rescue: Option<(VolumeCopy, String)>,
}

/// The previous generation of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Older {
    #[serde(rename = "c")]
    pub(crate) copy: VolumeCopy,
    /// The `taken` of the copy that it precedes. This distinguishes it from the copy of a deleted volume of the same name.
    #[serde(rename = "n")]
    newer: Time,
    #[serde(skip)]
    expires: Option<Time>,
}

/// A copy of a group, in progress.
#[derive(Debug)]
pub(crate) struct Sending {
    /// The volumes, and the terms of their home.
    pub(crate) terms: SortedMap<String, u32>,
    pub(crate) kind: CopyKind,
    /// The volumes whose copies were not requested.
    pub(crate) defaults: Vec<String>,
    /// Its start as a date, and in the engine's time.
    pub(crate) taken: Time,
    pub(crate) begun: Time,
    pub(crate) to: SortedSet<NodeId>,
    /// The targets that have not answered for all volumes, with their answers so far.
    pub(crate) open: SortedMap<NodeId, SortedMap<String, Result<Vec<VolumePart>, String>>>,
    /// Whether the copies on other nodes are removed when all targets have this one.
    pub(crate) replaces_others: bool,
    /// No task has used the volumes since it began.
    pub(crate) is_final: bool,
    pub(crate) is_captured: bool,
    /// Why its result is discarded.
    pub(crate) cancelled: Option<String>,
    pub(crate) has_failed: bool,
}

impl Sending {
    pub(crate) const fn is_capturing(&self) -> bool {
        !self.is_captured && self.cancelled.is_none()
    }

    /// Records a target's answer for one volume. After its last answer, returns its copies or the first error.
    pub(crate) fn answer(
        &mut self,
        volume: &str,
        (node, host): (NodeId, &str),
        copied: Result<Vec<VolumePart>, String>,
    ) -> Option<Result<Vec<VolumeCopy>, String>> {
        let answers = self.open.get_mut(&node)?;
        answers.insert(volume.to_owned(), copied);
        if answers.len() < self.terms.len() {
            return None;
        }
        let answers = self.open.remove(&node)?.into_iter();
        let copies = answers
            .zip(self.terms.values())
            .map(|((volume, parts), term)| {
                Ok(VolumeCopy {
                    is_default: self.defaults.contains(&volume),
                    volume,
                    term: *term,
                    node,
                    host: host.to_owned(),
                    taken: self.taken,
                    parts: parts?,
                })
            });
        let result = self.cancelled.clone().map_or_else(|| copies.collect(), Err);
        self.has_failed |= result.is_err();
        Some(result)
    }
}

/// A group that this node hands over to another.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) volumes: Vec<String>,
    pub(crate) to: NodeId,
    /// When the request is sent next.
    pub(crate) next: Time,
}

/// Why copies are promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    HomeLost,
    Given,
    /// This node is the home, and has lost the data.
    DataLost,
    Requested(RequestId),
}

/// Copies that are to become the volumes on this node.
#[derive(Debug)]
pub(crate) struct Promotion {
    /// Never empty. Their terms are those of the homes that they replace.
    pub(crate) copies: Vec<VolumeCopy>,
    pub(crate) cause: Cause,
    /// Whether the data of each volume was invalid before unpacking began; none until then.
    pub(crate) was_invalid: Option<Vec<bool>>,
    /// Since when it is unpacked, and waits for the final vote.
    pub(crate) unpacked: Option<Time>,
}

impl Promotion {
    pub(crate) const fn new(copies: Vec<VolumeCopy>, cause: Cause) -> Self {
        Self {
            copies,
            cause,
            was_invalid: None,
            unpacked: None,
        }
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &str> {
        self.copies.iter().map(|copy| &*copy.volume)
    }
}

impl VolumeCopies {
    pub(crate) fn sending(&self, volume: &str) -> Option<&Sending> {
        self.sending.iter().find(|s| s.terms.contains_key(volume))
    }

    pub(crate) fn sending_mut(&mut self, volume: &str) -> Option<&mut Sending> {
        self.sending
            .iter_mut()
            .find(|s| s.terms.contains_key(volume))
    }

    pub(crate) fn promotion(&self, volume: &str) -> Option<&Promotion> {
        let mut all = self.promotions.iter();
        all.find(|promotion| promotion.volumes().any(|name| name == volume))
    }

    /// Whether a volume is being copied or handed over.
    pub(crate) fn is_busy(&self, volume: &str) -> bool {
        let mut moving = self.handovers.iter().flat_map(|handover| &handover.volumes);
        self.sending(volume).is_some() || moving.any(|name| name == volume)
    }

    pub(crate) fn has_failed(&self, volume: &str, now: Time) -> bool {
        self.failed.get(volume).is_some_and(|retry| *retry > now)
    }

    /// The time of a new copy of these volumes. It differs from that of every other group of this node, and is later
    /// than their existing copies even if the clock was set back.
    pub(crate) fn next_taken(&mut self, volumes: &[String], date: Time) -> Time {
        let known = volumes.iter().flat_map(|name| self.of(name));
        let last = known.map(|copy| copy.taken).max().unwrap_or_default();
        let step = Duration::from_micros(1);
        // A future time in one volume's table must not spread to other groups.
        self.last_taken = date.max(self.last_taken + step);
        self.last_taken.max(last + step)
    }

    /// The previous generation of this node's copy of a volume.
    pub(crate) fn older_at(&self, volume: &str, me: NodeId) -> Option<&VolumeCopy> {
        let (older, newer) = (self.older.get(volume)?, self.at(volume, me)?);
        (newer.is_kept() && newer.taken == older.newer).then_some(&older.copy)
    }

    /// Keeps copies of this node that have just been replaced as the previous generation. A group whose content is
    /// unchanged keeps the previous generation that it has.
    pub(crate) fn keep_older(&mut self, replaced: &[VolumeCopy], saves: &mut Vec<Save>) {
        let pairs = replaced.iter().filter(|old| old.is_kept());
        let pairs = pairs.filter_map(|old| Some((old, self.at(&old.volume, old.node)?.clone())));
        let pairs: Vec<_> = pairs.collect();
        for (old, new) in pairs
            .iter()
            .filter(|(old, new)| old.taken != new.taken || !new.is_kept())
        {
            let mut group = pairs.iter().filter(|(_, other)| other.taken == new.taken);
            let has_changed = group.any(|(old, new)| old.parts != new.parts);
            let before = self.older.remove(&old.volume);
            let before = before.filter(|older| older.newer == old.taken && !has_changed);
            let older = new.is_kept().then(|| Older {
                copy: before.map_or_else(|| (*old).clone(), |older| older.copy),
                newer: new.taken,
                expires: None,
            });
            saves.push(rows::save_older(&old.volume, older.as_ref()));
            self.older
                .extend(older.map(|older| (old.volume.clone(), older)));
        }
    }

    /// Forgets old failures, and older generations whose newer one is gone.
    pub(crate) fn expire(&mut self, me: NodeId, now: Time, saves: &mut Vec<Save>) {
        self.failed.retain(|_, retry| *retry > now);
        for name in self.older.keys().cloned().collect::<Vec<_>>() {
            let is_orphan = self.older_at(&name, me).is_none();
            let Some(older) = self.older.get_mut(&name) else {
                continue;
            };
            older.expires = is_orphan.then(|| older.expires.unwrap_or(now + ORPHAN_RETENTION));
            if older.expires.is_some_and(|at| at <= now) {
                self.older.remove(&name);
                saves.push(rows::save_older(&name, None));
            }
        }
    }

    pub(crate) fn restore(&mut self, copies: Vec<VolumeCopy>) {
        for copy in copies {
            self.known.merge(&copy);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &VolumeCopy> {
        self.known.values()
    }

    /// The entries for a volume.
    pub(crate) fn of<'a>(&'a self, volume: &str) -> impl Iterator<Item = &'a VolumeCopy> + use<'a> {
        let all = (volume.to_owned(), NodeId([0; 32]))..=(volume.to_owned(), NodeId([u8::MAX; 32]));
        self.known.range(all).map(|(_, copy)| copy)
    }

    /// The entry for a volume on one node.
    pub(crate) fn at(&self, volume: &str, node: NodeId) -> Option<&VolumeCopy> {
        self.known.get(&(volume.to_owned(), node))
    }

    /// The newest copy of the current data among the selected nodes.
    pub(crate) fn newest(
        &self,
        home: &VolumeHome,
        mut at: impl FnMut(&NodeId) -> bool,
    ) -> Option<&VolumeCopy> {
        let copies = self.of(&home.volume).filter(|copy| copy.is_of(home));
        let there = copies.filter(|copy| at(&copy.node));
        there.max_by_key(|copy| (copy.taken, copy.node))
    }

    /// The copy from which the current home got the volume's data.
    pub(crate) fn origin(&self, home: &VolumeHome) -> Option<&VolumeCopy> {
        let copy = self.at(&home.volume, home.node?)?;
        (copy.is_kept() && copy.term < home.term).then_some(copy)
    }

    /// A checksum of the table.
    pub(crate) fn sum(&self) -> StaticHash {
        StaticHash::of(&self.known.encoded())
    }

    /// Merges an entry for a volume with this home. Returns whether the table changed.
    pub(crate) fn learn(&mut self, copy: &VolumeCopy, home: Option<&VolumeHome>) -> bool {
        copy.is_sane() && home.is_none_or(|home| still_counts(copy, home)) && self.known.merge(copy)
    }

    /// Drops the copies of earlier terms when a volume has a new home.
    pub(crate) fn follow(&mut self, home: &VolumeHome) {
        let old = self.of(&home.volume);
        let old = old.filter(|copy| !still_counts(copy, home));
        let old: Vec<_> = old.map(|copy| (copy.volume.clone(), copy.node)).collect();
        for key in old {
            self.known.remove(&key);
            self.dropped.push(key);
        }
    }

    /// Takes the keys of the entries to delete from disk.
    pub(crate) fn take_dropped(&mut self) -> Vec<(String, NodeId)> {
        std::mem::take(&mut self.dropped)
    }
}

/// Whether an entry is still needed. The entry of a promoted copy is retained for its age.
fn still_counts(copy: &VolumeCopy, home: &VolumeHome) -> bool {
    copy.term >= home.term || home.node == Some(copy.node)
}

impl Row for VolumeCopy {
    type Key = (String, NodeId);
    const CAPACITY: usize = 16_384;
    const PER_MESSAGE: usize = MAX_COPIES_PER_MESSAGE;
    // Each copy changes a row, so a flood would cost a frame on every link each time.
    const FANOUT: usize = 4;

    fn key(&self) -> Self::Key {
        (self.volume.clone(), self.node)
    }

    fn join(&self, other: &Self) -> Self {
        Self::clone(if other.replaces(self) { other } else { self })
    }

    fn message(rows: Vec<Self>) -> JobMessage {
        JobMessage::VolumeCopies(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_wire::Digest;

    fn copy(node: u8, term: u32, taken: u64) -> VolumeCopy {
        VolumeCopy {
            volume: "db".into(),
            term,
            node: NodeId([node; 32]),
            host: String::new(),
            taken: Time(taken),
            is_default: false,
            parts: vec![VolumePart {
                in_engine: false,
                content: Digest([node; 32]),
                size: 1,
            }],
        }
    }

    fn home(node: Option<u8>, term: u32) -> VolumeHome {
        VolumeHome {
            volume: "db".into(),
            term,
            node: node.map(|node| NodeId([node; 32])),
            host: String::new(),
        }
    }

    #[test]
    fn the_newest_reachable_copy_replaces_the_home() {
        let mut copies = VolumeCopies::default();
        let first = home(Some(1), 1);
        for copy in [copy(2, 1, 10), copy(3, 1, 20), copy(4, 1, 5)] {
            assert!(copies.learn(&copy, Some(&first)));
            assert!(!copies.learn(&copy, Some(&first)));
        }
        let newest = |copies: &VolumeCopies, home: &VolumeHome, gone: u8| {
            let there = |node: &NodeId| *node != NodeId([gone; 32]);
            copies.newest(home, there).map(|copy| copy.node.0[0])
        };
        assert_eq!(newest(&copies, &first, 0), Some(3));
        assert_eq!(newest(&copies, &first, 3), Some(2));
        let next = home(Some(3), 2);
        copies.follow(&next);
        // The promoted copy's age is retained, and all other copies of the earlier term are dropped.
        assert_eq!(copies.origin(&next).map(|copy| copy.taken), Some(Time(20)));
        assert_eq!(newest(&copies, &next, 0), None);
        assert_eq!(copies.take_dropped().len(), 2);
        assert!(!copies.learn(&copy(2, 1, 30), Some(&next)));
        assert!(copies.learn(&copy(2, 2, 30), Some(&next)));
        assert_eq!(newest(&copies, &next, 0), Some(2));
        copies.follow(&home(None, 3));
        assert!(copies.is_empty());
    }
}
