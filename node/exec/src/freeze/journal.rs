//! The steps of one freeze, on disk, so that any process can undo them. Undoing a step twice is harmless.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_runner::{monotonic, procfs};
use starling_spawn::spawn_blocking;
use tokio::time::sleep;

use super::processes::{Group, resume_process};
use crate::containers::ContainerAddress;

/// Delay between attempts to resume.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of attempts. The journal then stays for the next daemon.
const ATTEMPTS: u32 = 60;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// A control group was created and frozen.
    Group(Group),
    /// The process with this ID and start time received SIGSTOP.
    Stopped(u32, u64),
    Paused(ContainerAddress),
}

/// A file with one step per line. It is not flushed: no task survives a power cut.
#[derive(Clone, Debug)]
pub(super) struct Journal {
    pub(super) path: PathBuf,
    /// Also in memory: the guard may remove the file while a stalled daemon is about to take a step.
    steps: Arc<Mutex<Vec<Step>>>,
}

impl Journal {
    /// Reads a journal. A missing one has no steps.
    pub(super) fn load(path: PathBuf) -> Self {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let steps = text.lines().flat_map(serde_json::from_str).collect();
        let steps = Arc::new(Mutex::new(steps));
        Self { path, steps }
    }

    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let path = dir.join(format!("{}-{}", procfs::boot_id(), monotonic()));
        File::create_new(&path).map(|_| Self::load(path))
    }

    /// The journals in `dir`. Those from before the machine's last boot are removed.
    pub(super) fn all(dir: &Path) -> Vec<Self> {
        let boot = procfs::boot_id();
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let journals = entries.map(|entry| Self::load(entry.path()));
        let (current, stale): (Vec<_>, Vec<_>) =
            journals.partition(|journal| journal.id().starts_with(&boot));
        stale.iter().for_each(Self::remove);
        current
    }

    /// Unique on this machine.
    pub(super) fn id(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Fails once the guard has removed the file.
    pub(super) fn append(&self, step: &Step) -> io::Result<()> {
        let line = serde_json::to_string(step)? + "\n";
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(line.as_bytes())?;
        let mut steps = self.steps.lock();
        steps.push(step.clone());
        Ok(())
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        let steps = self.steps.lock();
        steps.clone()
    }

    /// Lets all tasks run again. Returns false if a container runtime did not respond.
    pub(super) async fn resume(&self) -> bool {
        let mut is_resumed = true;
        // Children first, so that a parent never finds a stopped child.
        for step in self.steps().iter().rev() {
            match step {
                Step::Group(group) => group.thaw(),
                Step::Stopped(pid, start) => resume_process(*pid, *start),
                Step::Paused(container) => is_resumed &= container.unpause().await,
            }
        }
        is_resumed
    }

    /// Removes the control groups and the journal.
    pub(super) async fn finish(self) {
        let finished = spawn_blocking(move || {
            for step in self.steps() {
                if let Step::Group(group) = step {
                    group.dissolve();
                }
            }
            self.remove();
        });
        // It fails only if the Tokio runtime shuts down. The guard then finishes.
        let _ = finished.await;
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }

    /// Undoes a freeze that did not end normally. Returns false if a container may still be paused.
    pub(super) async fn recover(self) -> bool {
        self.resume().await;
        for _ in 0..ATTEMPTS {
            // A container runtime may still have been processing the request to pause.
            if self
                .steps()
                .iter()
                .any(|step| matches!(step, Step::Paused(_)))
            {
                sleep(RETRY_DELAY).await;
            }
            if self.resume().await {
                self.finish().await;
                return true;
            }
        }
        false
    }
}
