//! Access to the place of one key, after a single search.

use crate::chunks::{Chunks, Position};

/// The result of [`SortedMap::entry`](super::SortedMap::entry).
pub enum Entry<'a, K, V> {
    Occupied(OccupiedEntry<'a, K, V>),
    Vacant(VacantEntry<'a, K, V>),
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert(self, value: V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => entry.insert(value),
        }
    }

    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => entry.insert(value()),
        }
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn and_modify(mut self, modify: impl FnOnce(&mut V)) -> Self {
        if let Self::Occupied(entry) = &mut self {
            modify(entry.get_mut());
        }
        self
    }
}

/// The place of a key that is in the map.
pub struct OccupiedEntry<'a, K, V> {
    entries: &'a mut Chunks<(K, V)>,
    position: Position,
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    pub(super) const fn new(entries: &'a mut Chunks<(K, V)>, position: Position) -> Self {
        Self { entries, position }
    }

    pub fn key(&self) -> &K {
        &self.entries.at(self.position).0
    }

    pub fn get(&self) -> &V {
        &self.entries.at(self.position).1
    }

    pub fn get_mut(&mut self) -> &mut V {
        &mut self.entries.at_mut(self.position).1
    }

    pub fn into_mut(self) -> &'a mut V {
        &mut self.entries.at_mut(self.position).1
    }

    pub fn remove(self) -> V {
        self.remove_entry().1
    }

    pub fn remove_entry(self) -> (K, V) {
        self.entries.remove(self.position).0
    }
}

/// The place of a key that is not in the map.
pub struct VacantEntry<'a, K, V> {
    entries: &'a mut Chunks<(K, V)>,
    position: Position,
    key: K,
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    pub(super) const fn new(entries: &'a mut Chunks<(K, V)>, position: Position, key: K) -> Self {
        Self {
            entries,
            position,
            key,
        }
    }

    pub fn insert(self, value: V) -> &'a mut V {
        &mut self.entries.insert(self.position, (self.key, value)).1
    }
}
