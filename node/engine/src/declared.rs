//! Declared state: the services and schedules that users have asked for. This module has the table and the pure plan.
//! `owner::reconciler` carries the plan out.

mod check;
mod follow;
mod goal;
pub(crate) mod plan;
mod pulls;
mod restores;
mod rows;
#[cfg(test)]
mod tests;
mod writes;

use std::sync::Arc;

use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::declared::{Entry, Name, Orders, Project, Revision, Service, Stamp};
use starling_wire::{JobId, JobSpec, StaticHash, Time, codec};

use crate::effect::Save;
use crate::saved;
use crate::table::{Row, Table, short_hash};
pub use check::{Check, Subject};
pub use goal::{Goal, Progress};
pub use restores::Restoration;
pub(crate) use rows::{BUCKETS, Key, definition_row, rank};
pub(crate) use writes::Writer;
pub use writes::{Apply, Change, Edit, Origin, Provenance};

/// Number of revisions that are kept for each project.
const MAX_REVISIONS: usize = 10;
/// Number of undeclared services whose last commands are stored.
const MAX_ORDERS: usize = 1_024;

/// The project and name of a job.
pub fn name_of(spec: &JobSpec) -> Name {
    (spec.project.clone(), spec.name.clone())
}

/// The table of declarations. Only admins have rows.
#[derive(Debug, Default)]
pub struct Declarations {
    table: Table<Entry>,
    /// The checksum of each bucket. Empty before the first row.
    sums: Vec<u64>,
    /// Number of references to each definition.
    references: SortedMap<StaticHash, u32>,
    /// The rows of undeclared services, oldest first.
    orders: SortedSet<(Time, JobId)>,
}

impl Declarations {
    pub fn service(&self, name: &Name) -> Option<&Arc<Service>> {
        match self.table.get(&Key::Service(name.clone()))? {
            Entry::Service(service) => Some(service),
            _ => None,
        }
    }

    pub fn definition(&self, hash: StaticHash) -> Option<&Arc<JobSpec>> {
        match self.table.get(&Key::Definition(hash))? {
            Entry::Definition(_, spec) => Some(spec),
            _ => None,
        }
    }

    /// Whether a project was taken down after its last revision.
    pub fn is_taken_down(&self, name: &str) -> bool {
        let down = self.project(name).map(|it| it.down.stamp);
        let mut revisions = self.revisions(name).map(|(_, revision)| revision);
        down.is_some_and(|down| revisions.all(|it| it.stamp < down || self.is_late_poll(it)))
    }

    pub(crate) fn project(&self, name: &str) -> Option<&Project> {
        match self.table.get(&Key::Project(name.to_owned()))? {
            Entry::Project(project) => Some(project),
            _ => None,
        }
    }

    pub(crate) fn orders(&self, service: JobId) -> Option<Orders> {
        match self.table.get(&Key::Orders(service))? {
            Entry::Orders(orders) => Some(*orders),
            _ => None,
        }
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.table.values()
    }

    pub fn definitions(&self) -> impl Iterator<Item = &Arc<JobSpec>> {
        self.references
            .keys()
            .filter_map(|hash| self.definition(*hash))
    }

    /// The services of one project, or of all.
    pub fn services<'a>(
        &'a self,
        project: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        let first = Key::Service((project.unwrap_or_default().to_owned(), String::new()));
        self.table
            .range(first..)
            .map_while(move |(_, entry)| match entry {
                Entry::Service(it) if project.is_none_or(|project| it.name.0 == project) => {
                    Some(it)
                }
                _ => None,
            })
    }

    /// A project's revisions with distinct numbers, oldest first.
    pub fn revisions<'a>(
        &'a self,
        project: &'a str,
    ) -> impl Iterator<Item = (u32, &'a Arc<Revision>)> {
        let rows = self
            .table
            .range(Key::Revision(project.to_owned(), Stamp::default())..);
        rows.scan(0_u32, move |number, (_, entry)| match entry {
            Entry::Revision(it) if it.project == project => {
                *number = it.number.max(number.saturating_add(1));
                Some((*number, it))
            }
            _ => None,
        })
    }

    /// The checksum of all rows.
    pub fn sum(&self) -> u64 {
        self.sums.iter().fold(0, |all, sum| all ^ sum)
    }

    /// For each project, a checksum of the commands that have reached this node. The work of owners does not change it.
    pub fn command_sums(&self) -> SortedMap<String, u64> {
        let mut sums = SortedMap::<String, u64>::new();
        for entry in self.entries() {
            let (project, commands) = match entry {
                Entry::Project(it) => (&it.name, codec::encode(&it.down)),
                Entry::Follow(it) => (&it.project, codec::encode(&it.stamp)),
                Entry::Revision(it) => (&it.project, codec::encode(&it.stamp)),
                Entry::Service(it) => (
                    &it.name.0,
                    codec::encode(&(&it.name.1, it.definition, it.count, it.run)),
                ),
                Entry::Definition(..) | Entry::Orders(_) => continue,
            };
            *sums.entry(project.clone()).or_default() ^= short_hash(&commands);
        }
        sums
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Entry> {
        self.table.get(key)
    }

    pub(crate) fn bucket_sums(&self) -> Vec<u64> {
        self.sums.clone()
    }

    /// The rows of each bucket whose checksum differs from a peer's.
    pub(crate) fn differing(&self, theirs: &[u64]) -> Vec<Vec<Entry>> {
        let mut buckets = vec![Vec::new(); BUCKETS];
        for entry in self.entries() {
            let at = rows::bucket(entry);
            if self.sums.get(at) != theirs.get(at) {
                buckets[at].push(entry.clone());
            }
        }
        buckets
    }

    /// The rows with these keys. Each definition follows the first row that refers to it, since a peer refuses it before.
    pub(crate) fn rows(&self, mut keys: SortedSet<Key>) -> Vec<Entry> {
        let mut all = Vec::new();
        while let Some(key) = keys.pop_first() {
            let Some(entry) = self.get(&key) else {
                continue;
            };
            let definitions = rows::references(entry)
                .into_iter()
                .map(Key::Definition)
                .filter(|it| keys.remove(it));
            all.push(entry.clone());
            all.extend(definitions.filter_map(|key| self.get(&key).cloned()));
        }
        all
    }

    /// Merges rows, and returns the keys of those that have changed.
    pub(crate) fn merge(
        &mut self,
        mut entries: Vec<Entry>,
        saves: &mut Vec<Save>,
    ) -> SortedSet<Key> {
        entries.order_by_cached_key(Row::key);
        let (mut changed, mut released) = (SortedSet::new(), Vec::new());
        for news in &entries {
            let key = news.key();
            let before = self.get(&key).cloned();
            if (before.is_none() && self.is_dropped(news)) || !self.table.merge(news) {
                continue;
            }
            released.extend(before.iter().flat_map(|it| self.count(it, -1)));
            if let Some(after) = self.get(&key).cloned() {
                self.count(&after, 1);
                saves.push(saved::save_declaration(&key, Some(&after)));
            }
            changed.insert(key);
            for key in self.displaced_by(news) {
                released.extend(self.remove(&key, saves));
            }
        }
        for hash in released {
            if !self.references.contains_key(&hash) {
                self.remove(&Key::Definition(hash), saves);
            }
        }
        changed
    }

    pub(crate) fn clear(&mut self, saves: &mut Vec<Save>) {
        let rows = std::mem::take(self);
        saves.extend(
            rows.entries()
                .map(|it| saved::save_declaration(&it.key(), None)),
        );
    }

    /// Whether all nodes delete this row, given the others.
    fn is_dropped(&self, entry: &Entry) -> bool {
        match entry {
            Entry::Project(_) | Entry::Follow(_) => false,
            Entry::Orders(it) => {
                self.orders.len() >= MAX_ORDERS
                    && Some(&(it.last(), it.service)) < self.orders.first()
            }
            Entry::Service(it) => self.is_purged(&it.name.0, last_command(it)),
            Entry::Revision(it) => {
                let later = self
                    .revisions(&it.project)
                    .filter(|(_, other)| other.stamp > it.stamp);
                later.count() >= MAX_REVISIONS || self.is_purged(&it.project, it.stamp.at)
            }
            Entry::Definition(hash, _) => !self.references.contains_key(hash),
        }
    }

    fn is_purged(&self, project: &str, at: Time) -> bool {
        self.project(project).is_some_and(|it| at < it.purged)
    }

    fn displaced_by(&self, news: &Entry) -> Vec<Key> {
        let project = match news {
            Entry::Project(it) => &it.name,
            Entry::Revision(it) => &it.project,
            Entry::Orders(_) if self.orders.len() > MAX_ORDERS => {
                return Vec::from_iter(self.orders.first().map(|it| Key::Orders(it.1)));
            }
            _ => return Vec::new(),
        };
        let services = self.services(Some(project)).cloned().map(Entry::Service);
        let revisions = self
            .revisions(project)
            .map(|(_, it)| Entry::Revision(Arc::clone(it)));
        services
            .chain(revisions)
            .filter(|it| self.is_dropped(it))
            .map(|it| it.key())
            .collect()
    }

    /// Deletes a row, and returns the definitions that it referred to.
    fn remove(&mut self, key: &Key, saves: &mut Vec<Save>) -> Vec<StaticHash> {
        let Some(entry) = self.get(key).cloned() else {
            return Vec::new();
        };
        self.table.remove(key);
        saves.push(saved::save_declaration(key, None));
        self.count(&entry, -1)
    }

    /// Adds a row to the checksums and reference counts, or subtracts it. Returns the definitions that it refers to.
    fn count(&mut self, entry: &Entry, change: i32) -> Vec<StaticHash> {
        self.sums.resize(BUCKETS, 0);
        self.sums[rows::bucket(entry)] ^= rows::checksum(entry);
        match entry {
            Entry::Orders(it) if change > 0 => _ = self.orders.insert((it.last(), it.service)),
            Entry::Orders(it) => _ = self.orders.remove(&(it.last(), it.service)),
            _ => {}
        }
        let hashes = rows::references(entry);
        for hash in &hashes {
            let count = self.references.entry(*hash).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                self.references.remove(hash);
            }
        }
        hashes
    }
}

/// The time of the last command that has written one of a service's registers.
pub(crate) fn last_command(service: &Service) -> Time {
    service
        .definition
        .stamp
        .max(service.count.stamp)
        .max(service.run.stamp)
        .at
}
