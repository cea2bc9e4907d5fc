//! The keys and merge rules of the rows.

use std::sync::Arc;

use serde::Serialize;
use starling_wire::declared::{
    Current, DeclaredMessage, Entry, Name, Orders, Phase, Project, Service, Stamp, Version,
};
use starling_wire::jobs::JobMessage;
use starling_wire::{JobId, JobSpec, StaticHash, codec};

use crate::projects;
use crate::table::{Row, short_hash};

/// Number of parts that peers compare, so that one differing row does not cause the whole table to be sent.
pub(crate) const BUCKETS: usize = 128;

/// Rows are merged in this order, because earlier kinds decide whether later ones are kept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Key {
    Project(String),
    Service(Name),
    Revision(String, Stamp),
    Definition(StaticHash),
    Orders(JobId),
    Follow(String),
}

impl Row for Entry {
    type Key = Key;
    const CAPACITY: usize = 1 << 17;
    const PER_MESSAGE: usize = 256;
    const FANOUT: usize = 4;
    const IS_CONFIDENTIAL: bool = true;

    fn key(&self) -> Key {
        match self {
            Self::Project(it) => Key::Project(it.name.clone()),
            Self::Service(it) => Key::Service(it.name.clone()),
            Self::Revision(it) => Key::Revision(it.project.clone(), it.stamp),
            Self::Definition(hash, _) => Key::Definition(*hash),
            Self::Orders(it) => Key::Orders(it.service),
            Self::Follow(it) => Key::Follow(it.project.clone()),
        }
    }

    fn join(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Project(a), Self::Project(b)) => Self::Project(Project {
                name: a.name.clone(),
                down: a.down.max(b.down),
                purged: a.purged.max(b.purged),
            }),
            (Self::Service(a), Self::Service(b)) => Self::Service(Arc::new(Service {
                name: a.name.clone(),
                definition: a.definition.max(b.definition),
                count: a.count.max(b.count),
                run: a.run.max(b.run),
                failure: a.failure.as_ref().max(b.failure.as_ref()).cloned(),
                current: a
                    .current
                    .iter()
                    .chain(&b.current)
                    .max_by_key(|it| (rank(it), *it))
                    .cloned(),
                restore: a.restore.as_ref().max(b.restore.as_ref()).cloned(),
            })),
            (Self::Revision(a), Self::Revision(b)) => Self::Revision(Arc::clone(a.max(b))),
            (Self::Follow(a), Self::Follow(b)) => Self::Follow(Arc::clone(a.max(b))),
            (Self::Orders(a), Self::Orders(b)) => Self::Orders(Orders {
                service: a.service,
                stopped: a.stopped.max(b.stopped),
                scaled: a.scaled.max(b.scaled),
            }),
            _ => self.clone(),
        }
    }

    fn message(rows: Vec<Self>) -> JobMessage {
        DeclaredMessage::Entries(rows).into()
    }

    fn size(&self) -> usize {
        codec::encode(self).len()
    }
}

/// The part of a current job that only grows. A finished job can become active again, but a stopped one cannot.
pub(crate) fn rank(current: &Current) -> (Version, JobId, Phase) {
    (
        current.version,
        current.job,
        current.phase.max(Phase::Finished),
    )
}

pub(crate) fn definition_row(spec: Arc<JobSpec>) -> (StaticHash, Entry) {
    let hash = StaticHash::of(&codec::encode(&spec));
    (hash, Entry::Definition(hash, spec))
}

pub(super) fn references(entry: &Entry) -> Vec<StaticHash> {
    match entry {
        Entry::Service(it) => it
            .current
            .iter()
            .map(|it| it.spec)
            .chain([it.definition.value])
            .collect(),
        Entry::Revision(it) => it.services.iter().map(|it| it.0).collect(),
        Entry::Project(_) | Entry::Definition(..) | Entry::Orders(_) | Entry::Follow(_) => {
            Vec::new()
        }
    }
}

/// A service and its definitions share a bucket.
pub(super) fn bucket(entry: &Entry) -> usize {
    let (project, name) = match entry {
        Entry::Project(it) => (&it.name, ""),
        Entry::Revision(it) => (&it.project, ""),
        Entry::Follow(it) => (&it.project, ""),
        Entry::Service(it) => (&it.name.0, &*it.name.1),
        Entry::Definition(_, spec) => (&spec.project, &*spec.name),
        Entry::Orders(it) => return (it.service.0 % BUCKETS as u64) as usize,
    };
    ((projects::checksum(project.as_bytes()) ^ projects::checksum(name.as_bytes()))
        % BUCKETS as u64) as usize
}

pub(super) fn checksum(entry: &Entry) -> u64 {
    match entry {
        Entry::Definition(hash, _) => short_hash(&hash.0),
        _ => short_hash(&codec::encode(entry)),
    }
}
