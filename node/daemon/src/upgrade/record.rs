//! The state of this node's last upgrade. The old and the new version share the file, so its format must not change: the
//! upgrade's hash, the phase and a reason, each on a line.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use starling_engine::upgrade::State;
use starling_wire::labels::UPGRADE;
use starling_wire::trust::EntryHash;

const FILE: &str = "state";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The new program runs. It must reach another node if the old one did.
    Trial {
        had_peers: bool,
    },
    Installing,
    Done,
    Failed(String),
}

impl Phase {
    pub(super) const fn state(&self) -> State {
        match self {
            Self::Trial { .. } | Self::Installing => State::Installing,
            Self::Done => State::Done,
            Self::Failed(_) => State::Failed,
        }
    }

    pub(super) fn detail(&self) -> Option<String> {
        match self {
            Self::Trial { .. } => Some("trying the new version".to_owned()),
            Self::Installing => Some("installing the package".to_owned()),
            Self::Done => None,
            Self::Failed(reason) => Some(reason.clone()),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: EntryHash,
    pub(super) phase: Phase,
}

pub(super) fn directory(data_dir: &Path) -> PathBuf {
    std::path::absolute(data_dir)
        .unwrap_or_else(|_| data_dir.to_owned())
        .join("upgrade")
}

/// The label with which a node starts, so that no other node sees it waiting during a reload.
pub(crate) fn stored_label(data_dir: &Path) -> Option<(String, String)> {
    Record::read(&directory(data_dir)).map(|it| (UPGRADE.to_owned(), it.phase.state().label(it.id)))
}

/// Forgets a trial that a shutdown ends. The watcher then exits, and the node repeats the trial after its next start.
pub(crate) fn abandon_trial(data_dir: &Path) {
    let dir = directory(data_dir);
    if Record::read(&dir).is_some_and(|it| matches!(it.phase, Phase::Trial { .. }))
        && let Err(error) = fs::remove_file(dir.join(FILE))
    {
        tracing::warn!(%error, "cannot end the trial of the upgrade");
    }
}

impl Record {
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(FILE)).ok()?;
        let mut lines = text.splitn(3, '\n');
        let id = lines.next()?.parse().ok()?;
        let phase = match lines.next()? {
            "trial" => Phase::Trial { had_peers: true },
            "trial-alone" => Phase::Trial { had_peers: false },
            "installing" => Phase::Installing,
            "done" => Phase::Done,
            _ => Phase::Failed(lines.next()?.to_owned()),
        };
        Some(Self { id, phase })
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let (phase, reason) = match &self.phase {
            Phase::Trial { had_peers: true } => ("trial", ""),
            Phase::Trial { had_peers: false } => ("trial-alone", ""),
            Phase::Installing => ("installing", ""),
            Phase::Done => ("done", ""),
            Phase::Failed(reason) => ("failed", &**reason),
        };
        fs::create_dir_all(dir)?;
        let mut part = tempfile::NamedTempFile::new_in(dir)?;
        write!(part, "{}\n{phase}\n{reason}", self.id)?;
        part.as_file().sync_all()?;
        part.persist(dir.join(FILE))?;
        File::open(dir)?.sync_all()
    }
}
