//! The observation table: for each class and column, the measurements of the most recent few observers.
//!
//! The table's content depends on the set of observations inserted, not on their order. It retains each node's freshest
//! observation of a cell, the freshest [`Limits::cell`] observers of each cell, and the freshest [`Limits::table`]
//! observations overall, so classes that are no longer measured are evicted first. The freshest few of a union are the
//! freshest few of its parts' freshest few. Merging is therefore commutative, associative and idempotent (a state-based
//! CRDT: Shapiro et al. 2011), and the two sides of a healed partition converge to equal tables.
//!
//! Each node is also limited to [`Limits::observer`] cells, so a node that invents class names displaces only its own.
//! The content depends on arrival order only while a node exceeds that limit, and only in that node's cells and those
//! they displaced.
//!
//! An observation takes about 1 KiB with its indexes, at most 2; a full table of 8,192 about 8 MiB.
//! An aggregator's totals of a class (`report`) take up to 6 KiB, but there are few of them.

mod aggregate;
mod digest;
mod measured;
mod pairs;
mod reconcile;
mod report;
mod summary;
mod transfer;

use std::sync::Arc;

use starling_sorted::{SortedMap, SortedSet};
use starling_types::observation::{ALL, FORGET};
use starling_types::{Freshness, NodeId, Observation, OpenObservation, Time};

use digest::Digest;
use measured::STALE_AGE;

pub(crate) use aggregate::AggregateStore;
pub(crate) use measured::{Added, MAX_OWN_PAIRS, Measured};
pub use summary::{CellReport, Summary};

/// Size limits of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Observers per cell.
    pub cell: usize,
    /// Cells per observer.
    pub observer: usize,
    /// Observations in all.
    pub table: usize,
}

impl Limits {
    /// The limits for a table of `table` observations: five observers per cell, and an eighth of the table per
    /// observer.
    pub const fn of(table: usize) -> Self {
        let eighth = table / 8;
        Self {
            cell: 5,
            observer: if eighth == 0 { 1 } else { eighth },
            table,
        }
    }
}

/// The timestamp of a new observation, in seconds. It is `date`, but always later than the previous timestamp, even if
/// the clock has stopped or gone back.
fn stamp(date: Time, last: Option<u32>) -> u32 {
    let second = u32::try_from(date.as_micros() / 1_000_000).unwrap_or(u32::MAX);
    last.map_or(second, |last| second.max(last.saturating_add(1)))
}

/// The result of inserting an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// It is in the table now.
    New,
    /// It, or a fresher one, was in the table.
    Known,
    /// Fresher observations fill the limits that apply to it.
    Crowded,
}

/// The eviction order. Fresher observations rank higher.
type Rank = (Freshness, u64);

/// The table. See the module's documentation.
#[derive(Debug)]
pub struct Observations {
    limits: Limits,
    cells: SortedMap<u64, Arc<OpenObservation>>,
    /// The observations of each cell, by class and column.
    rows: SortedMap<String, SortedMap<String, SortedSet<Rank>>>,
    ranks: SortedSet<Rank>,
    observers: SortedMap<NodeId, SortedSet<Rank>>,
    digest: Digest,
    /// The cells that changed since [`Observations::take_changed`].
    changed: SortedSet<(String, String)>,
    /// The tags that changed since [`Observations::take_unsaved`].
    unsaved: SortedSet<u64>,
    /// Whether one of those changes does more than renew a stale observation.
    has_unsaved_news: bool,
}

impl Observations {
    /// An empty table.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            cells: SortedMap::new(),
            rows: SortedMap::new(),
            ranks: SortedSet::new(),
            observers: SortedMap::new(),
            digest: Digest::default(),
            changed: SortedSet::new(),
            unsaved: SortedSet::new(),
            has_unsaved_news: false,
        }
    }

    /// Inserts an observation in O(log n) time.
    pub fn insert(&mut self, open: Arc<OpenObservation>) -> Taken {
        let tag = open.tag;
        let mut is_renewal = false;
        if let Some(stored) = self.cells.get(&tag) {
            if stored.fresh >= open.fresh {
                return Taken::Known;
            }
            let age = summary::measured_at(&open).since(summary::measured_at(stored));
            is_renewal = age >= STALE_AGE && open.seen.column != FORGET;
            self.remove(tag);
        }
        self.has_unsaved_news |= !is_renewal;
        let node = open.seen.node;
        self.add(open);
        let crowded = |ranks: Option<&SortedSet<Rank>>, most: usize| {
            let ranks = ranks.filter(|ranks| ranks.len() > most)?;
            ranks.first().map(|(_, tag)| *tag)
        };
        if let Some(last) = crowded(self.observers.get(&node), self.limits.observer) {
            self.remove(last);
        }
        let cell = self.cells.get(&tag).map(|open| &open.seen);
        let cell = cell.and_then(|seen| self.rows.get(&seen.class)?.get(&seen.column));
        if let Some(last) = crowded(cell, self.limits.cell) {
            self.remove(last);
        }
        if let Some(last) = crowded(Some(&self.ranks), self.limits.table) {
            self.remove(last);
        }
        if self.cells.contains_key(&tag) {
            Taken::New
        } else {
            Taken::Crowded
        }
    }

    /// How many observations there are.
    pub fn len(&self) -> usize {
        self.cells.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// All observations, by tag.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<OpenObservation>> {
        self.cells.values()
    }

    /// The classes that have observations.
    pub fn classes(&self) -> impl Iterator<Item = &str> {
        self.rows.keys().map(String::as_str)
    }

    /// The columns in which a class has observations.
    pub fn columns(&self, class: &str) -> impl Iterator<Item = &str> {
        let columns = self.rows.get(class).into_iter().flatten();
        let alone = columns.map(|(column, _)| column.as_str());
        let aggregated = self.cell(class, ALL).flat_map(|open| &open.seen.totals);
        let aggregated = aggregated.map(|total| total.column.as_str());
        let alone = alone.filter(|column| ![ALL, FORGET].contains(column));
        let all: SortedSet<&str> = alone.chain(aggregated).collect();
        all.into_iter()
    }

    /// The time up to which the measurements of a class have been discarded.
    pub(crate) fn forgotten(&self, class: &str) -> Option<Time> {
        let last = self.cell(class, FORGET).next();
        last.map(|open| summary::measured_at(open))
    }

    /// The observations of a cell, the freshest first.
    pub fn cell(&self, class: &str, column: &str) -> impl Iterator<Item = &Arc<OpenObservation>> {
        let ranks = self.rows.get(class).and_then(|row| row.get(column));
        let ranks = ranks.into_iter().flat_map(|ranks| ranks.iter().rev());
        ranks.filter_map(|(_, tag)| self.cells.get(tag))
    }

    /// One observation.
    pub fn get(&self, tag: u64) -> Option<&Arc<OpenObservation>> {
        self.cells.get(&tag)
    }

    /// A checksum over all of it, 0 if it is empty.
    pub const fn sum(&self) -> u32 {
        self.digest.whole()
    }

    /// Whether any cell changed since [`Observations::take_changed`] was last asked.
    pub fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The cells that changed since this was last asked, as class and column.
    pub fn take_changed(&mut self) -> SortedSet<(String, String)> {
        std::mem::take(&mut self.changed)
    }

    /// Up to `most` tags that were added or removed since the last save, each with its current observation.
    pub(crate) fn take_unsaved(&mut self, most: usize) -> Vec<(u64, Option<&OpenObservation>)> {
        let tags: Vec<u64> = self.unsaved.iter().copied().take(most).collect();
        for tag in &tags {
            self.unsaved.remove(tag);
        }
        self.has_unsaved_news = !self.unsaved.is_empty();
        let stored = |tag| self.cells.get(&tag).map(|open| &**open);
        tags.into_iter().map(|tag| (tag, stored(tag))).collect()
    }

    /// The number of unsaved changes.
    pub fn unsaved(&self) -> usize {
        self.unsaved.len()
    }

    /// Marks the table as saved after a restore. Saved tags that are not in the table are scheduled for removal.
    pub(crate) fn found_saved(&mut self, tags: &[u64]) {
        self.unsaved.clear();
        let stray = tags.iter().filter(|tag| !self.cells.contains_key(tag));
        self.unsaved.extend(stray);
        self.has_unsaved_news = !self.unsaved.is_empty();
    }

    /// Deletes the observations of the nodes for which `keep` is false.
    pub(crate) fn retain_observers(&mut self, keep: impl Fn(&NodeId) -> bool) {
        let dropped = self.observers.iter().filter(|(node, _)| !keep(node));
        let ranks: Vec<Rank> = dropped.flat_map(|(_, ranks)| ranks).copied().collect();
        for (_, tag) in ranks {
            self.remove(tag);
            self.has_unsaved_news = true;
        }
    }

    fn add(&mut self, open: Arc<OpenObservation>) {
        let (tag, rank) = (open.tag, (open.fresh, open.tag));
        let seen = &open.seen;
        self.digest.flip(tag, open.fresh);
        self.ranks.insert(rank);
        self.observers.entry(seen.node).or_default().insert(rank);
        let row = self.rows.entry(seen.class.clone()).or_default();
        row.entry(seen.column.clone()).or_default().insert(rank);
        self.note(seen, tag);
        self.cells.insert(tag, open);
    }

    fn remove(&mut self, tag: u64) {
        let Some(open) = self.cells.remove(&tag) else {
            return;
        };
        let (seen, rank) = (&open.seen, (open.fresh, tag));
        self.digest.flip(tag, open.fresh);
        self.ranks.remove(&rank);
        if let Some(ranks) = self.observers.get_mut(&seen.node) {
            ranks.remove(&rank);
            if ranks.is_empty() {
                self.observers.remove(&seen.node);
            }
        }
        if let Some(row) = self.rows.get_mut(&seen.class) {
            if let Some(ranks) = row.get_mut(&seen.column) {
                ranks.remove(&rank);
                if ranks.is_empty() {
                    row.remove(&seen.column);
                }
            }
            if row.is_empty() {
                self.rows.remove(&seen.class);
            }
        }
        self.note(seen, tag);
    }

    /// Records a change for the learner and for saving. Both lists are bounded in case they are never drained.
    fn note(&mut self, seen: &Observation, tag: u64) {
        let most = self.limits.table.saturating_mul(2);
        let columns: Vec<String> = if seen.column == FORGET {
            self.columns(&seen.class).map(str::to_owned).collect()
        } else if seen.totals.is_empty() {
            vec![seen.column.clone()]
        } else {
            seen.totals.iter().map(|it| it.column.clone()).collect()
        };
        for column in columns {
            if self.changed.len() < most {
                self.changed.insert((seen.class.clone(), column));
            }
        }
        if self.unsaved.len() < most {
            self.unsaved.insert(tag);
        }
    }
}

#[cfg(test)]
#[path = "observations/tests.rs"]
mod tests;
