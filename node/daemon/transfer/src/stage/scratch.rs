//! Passes the volumes with `scope=task` of a task that has crashed to its next start on this node. Kubernetes restarts a
//! container in its pod, where `emptyDir` volumes and the work of init containers remain.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_exec::Launch;
use starling_wire::{Container, Step, TaskId};

use super::mounts::VOLUMES;
use super::{Key, Shared, key_of};

/// The directory of the volumes that wait for their task. A new daemon deletes it.
const RETAINED: &str = "retained";
/// Files in a staging directory: its volumes are to be kept, and they come from an earlier start.
const KEEPS: &str = "keeps-volumes";
const RETURNED: &str = "returned-volumes";
/// How long volumes wait. It exceeds the longest delay of a restart.
const KEEP_TIME: Duration = Duration::from_mins(15);

impl Shared {
    /// Moves the volumes of an ended task out of its staging directory, if they are to be kept.
    pub(super) fn keep_scratch(&self, key: Key) {
        let (staged, dir) = (self.path(key), self.dir.join(RETAINED));
        if !self.executor.has_crashed(key) || !staged.join(KEEPS).exists() {
            return;
        }
        let kept = dir.join(format!("{}-{}", key.0, key.1));
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        if made
            .and_then(|()| fs::rename(staged.join(VOLUMES), &kept))
            .is_ok()
        {
            let store = self.contents.store().clone();
            starling_spawn::spawn(async move {
                tokio::time::sleep(KEEP_TIME).await;
                starling_spawn::spawn_blocking(move || store.remove_task_dir(&kept));
            });
        }
    }

    /// Moves the kept volumes of a task into its new staging directory. If that fails, it starts like a new task.
    pub(super) fn return_scratch(&self, launch: &Launch) {
        if !launch
            .container
            .as_ref()
            .is_some_and(|it| it.options().keeps_scratch)
        {
            return;
        }
        let staged = self.path((launch.task, launch.epoch));
        let _ = fs::write(staged.join(KEEPS), []);
        if let Some(kept) = newest(&self.dir.join(RETAINED), launch.task) {
            let _ = fs::rename(kept, staged.join(VOLUMES))
                .and_then(|()| fs::write(staged.join(RETURNED), []));
        }
    }
}

fn newest(dir: &Path, task: TaskId) -> Option<PathBuf> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    let keyed = entries.filter_map(|it| Some((key_of(it.file_name().to_str()?)?, it.path())));
    keyed.filter(|it| it.0.0 == task).max().map(|it| it.1)
}

/// Removes the init steps whose work remains. That of others was in the earlier network namespace or in memory.
pub(super) fn skip_done_steps(launch: &mut Launch, staged: &Path) {
    let is_volatile = |it: &Container| {
        it.runtime.privileged
            || !it.runtime.cap_add.is_empty()
            || it.volumes.iter().any(|it| it.per_task)
    };
    if !launch.steps.is_empty() && staged.join(RETURNED).exists() {
        launch.steps.retain(|step: &Step| {
            step.is_sidecar || step.container.as_deref().is_some_and(is_volatile)
        });
    }
}
