//! Container state that must be available without the runtime: which containers exist, and the outcome to report for
//! those that are stopping or have exited. Each container has one small file, its *note*. A group also has a plan
//! and the counters of its log.

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_replace::{DRAFT_SUFFIX, Durability, replace};
use starling_runner::runner::Key;
use starling_runner::{ExecError, paths};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Outcome, codec};

use super::group::Plan;

/// Separates the name of a note from the suffix of its group's files.
const SEPARATOR: char = '+';
/// Maximum size of a plan, in bytes.
const MAX_PLAN: usize = 1 << 20;
/// Maximum size of a note, in bytes.
const MAX_NOTE: usize = 64 << 10;

/// The directory of notes.
#[derive(Debug)]
pub(crate) struct Notes {
    dir: PathBuf,
    /// The containers of a group change one note.
    changing: Mutex<()>,
}

/// The stored state of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Note {
    /// The machine's boot ID when the container was created; empty if unknown.
    pub(super) boot: String,
    /// Opaque data that is returned to the daemon after a restart.
    #[serde(with = "serde_bytes")]
    pub(super) launch: Vec<u8>,
    /// The outcome to report, or already reported.
    pub(super) told: Option<Outcome>,
    /// Whether it was reported as lost because the runtime was unreachable for too long.
    pub(super) given_up: bool,
    /// The number of containers of a group, in start order, that have let the next one start.
    pub(super) started: usize,
    /// The ID of the main container, if it may have been renamed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) main_id: Option<String>,
    /// The progress of the containers that have start hooks or delayed checks, by name.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub(super) startups: SortedMap<String, super::startup::Progress>,
}

impl Notes {
    /// Opens the notes directory below the executor's directory.
    pub(super) fn open(dir: &Path) -> Result<Self, ExecError> {
        let dir = dir.join(paths::CONTAINERS);
        fs::create_dir_all(&dir)
            .map_err(|error| ExecError::io("create the directory", &dir, error))?;
        Ok(Self {
            dir,
            changing: Mutex::default(),
        })
    }

    fn path(&self, (task, epoch): Key) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}"))
    }

    fn of_group(&self, (task, epoch): Key, suffix: &str) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}{SEPARATOR}{suffix}"))
    }

    /// The file for the counters of a group's log.
    pub(super) fn counters(&self, key: Key) -> PathBuf {
        self.of_group(key, "log")
    }

    /// Writes the plan of a group whose sandbox is about to be created.
    pub(super) fn write_plan(&self, key: Key, plan: &Plan) -> io::Result<()> {
        fs::write(self.counters(key), [])?;
        fs::write(self.of_group(key, "plan"), codec::encode(plan))
    }

    /// The plan of a task, if it is a group.
    pub(super) fn plan(&self, key: Key) -> Option<Plan> {
        codec::decode_shared(&fs::read(self.of_group(key, "plan")).ok()?, MAX_PLAN).ok()
    }

    pub(super) fn is_group(&self, key: Key) -> bool {
        self.of_group(key, "plan").exists()
    }

    /// The placements that have a note.
    pub(super) fn all(&self) -> SortedSet<Key> {
        paths::keys(&self.dir)
    }

    /// Reads a container's note. An unreadable note counts as empty.
    pub(super) fn read(&self, key: Key) -> Note {
        let bytes = fs::read(self.path(key)).unwrap_or_default();
        // Earlier versions stored only the outcome.
        match codec::decode_shared(&bytes, MAX_NOTE) {
            Ok(told) => Note {
                told: Some(told),
                ..Note::default()
            },
            Err(_) => codec::decode_shared(&bytes, MAX_NOTE).unwrap_or_default(),
        }
    }

    /// Writes the note of a container that is about to be created.
    pub(super) fn begin(&self, key: Key, note: &Note) -> io::Result<()> {
        self.write(key, note)
    }

    /// Updates a container's note, if it still exists.
    pub(super) fn change(&self, key: Key, change: impl FnOnce(&mut Note)) {
        let _changing = self.changing.lock();
        if !self.path(key).exists() {
            return;
        }
        let mut note = self.read(key);
        change(&mut note);
        if let Err(error) = self.write(key, &note) {
            tracing::warn!(%error, "cannot save container state");
        }
    }

    fn write(&self, key: Key, note: &Note) -> io::Result<()> {
        replace(&self.path(key), &codec::encode(note), Durability::Cached)
    }

    /// Deletes the note of a removed container.
    pub(super) fn end(&self, key: Key) {
        // A leftover note is harmless: the next daemon looks for the container and does not find it.
        for path in [
            self.path(key),
            self.of_group(key, "plan"),
            self.counters(key),
        ] {
            let _ = fs::remove_file(path);
        }
    }

    /// Deletes all notes whose file names `keep` rejects.
    pub(super) fn clear(&self, keep: impl Fn(&str) -> bool) {
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let note = name.to_str().and_then(|name| name.split(SEPARATOR).next());
            if note.is_none_or(|name| !keep(name.trim_end_matches(DRAFT_SUFFIX))) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::{JobId, TaskId};

    use super::*;

    const fn task(index: u32) -> TaskId {
        TaskId {
            job: JobId(5),
            index,
        }
    }

    #[test]
    fn notes_persist_until_they_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = ((task(1), 7), (task(2), 7));
        let notes = Notes::open(dir.path()).unwrap();
        assert!(notes.all().is_empty());
        let note = Note {
            boot: "now".into(),
            launch: vec![0, 255, 7],
            ..Note::default()
        };
        notes.begin(one, &note).unwrap();
        assert_eq!(notes.read(one), note);
        notes.change(one, |note| note.told = Some(Outcome::Evicted));
        let notes = Notes::open(dir.path()).unwrap();
        let told = Some(Outcome::Evicted);
        assert_eq!(notes.read(one), Note { told, ..note });
        // Updating a missing note does not create it.
        notes.change(two, |note| note.given_up = true);
        assert_eq!(
            paths::keys(&dir.path().join(paths::CONTAINERS)),
            [one].into()
        );
        notes.begin(two, &Note::default()).unwrap();
        assert_eq!(
            paths::keys(&dir.path().join(paths::CONTAINERS)),
            [one, two].into()
        );
        let kept = format!("{}-{}", two.0, two.1);
        let unfinished = notes.dir.join(format!("{kept}{DRAFT_SUFFIX}"));
        fs::write(&unfinished, []).unwrap();
        notes.clear(|name| name == kept);
        // The container's start would fail without it.
        fs::remove_file(unfinished).unwrap();
        assert_eq!(notes.all(), [two].into());
        notes.end(two);
        notes.end(two);
        assert!(notes.all().is_empty());
    }

    #[test]
    fn notes_of_earlier_versions_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let notes = Notes::open(dir.path()).unwrap();
        for (index, told) in [
            None,
            Some(Outcome::Stopped),
            Some(Outcome::Failed("unhealthy".into())),
        ]
        .into_iter()
        .enumerate()
        {
            let key = (task(u32::try_from(index).unwrap()), 7);
            let bytes = told.as_ref().map(codec::encode).unwrap_or_default();
            fs::write(notes.path(key), bytes).unwrap();
            let note = Note {
                told,
                ..Note::default()
            };
            assert_eq!(notes.read(key), note);
        }
    }
}
