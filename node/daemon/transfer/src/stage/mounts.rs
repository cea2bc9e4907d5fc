//! Mounts the content of a staging directory in the containers of its task.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use starling_exec::{Launch, share_with_group};
use starling_wire::content::CONTAINER_TASK_DIR;
use starling_wire::{JobFile, Volume};

use super::{MOUNTS, TASK_DIR, path_to_string};

/// The directory of volumes with `scope=task`.
pub(super) const VOLUMES: &str = "volumes";

/// Gives each container the task directory, its files, and its volumes with `scope=task`. Blocks.
pub(super) fn add(launch: &mut Launch, files: &[JobFile], staged: &Path) -> Result<(), String> {
    let fs_group = launch.container.as_ref().and_then(|main| main.fs_group);
    // The container runtime mounts these.
    let storage = launch
        .container
        .as_ref()
        .map(|main| main.options().storage)
        .unwrap_or_default();
    let share = |path: &Path, is_writable| {
        fs_group.map_or(Ok(()), |group| share_with_group(path, group, is_writable))
    };
    let failed = |target: &str, error: io::Error| match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "cannot prepare {target}: {error}; `fs_group` requires a daemon that runs as root"
        ),
        _ => format!("cannot prepare {target}: {error}"),
    };
    let mount = |source: &Path, target: &str, read_only| {
        Ok::<_, String>(Volume {
            source: path_to_string(source)?,
            target: target.to_owned(),
            read_only,
            ..Volume::default()
        })
    };
    let steps = launch
        .steps
        .iter_mut()
        .map(|step| (step.name.as_str(), &mut step.container));
    for (step, container) in steps.chain([("", &mut launch.container)]) {
        let Some(container) = container else { continue };
        for volume in container
            .volumes
            .iter_mut()
            .filter(|it| it.per_task && !storage.contains_key(&it.source))
        {
            let dir = staged.join(VOLUMES).join(&volume.source);
            if !dir.exists() {
                // The containers' users come from their images. The staging directory keeps other users out.
                let made = fs::create_dir_all(&dir)
                    .and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(0o777)));
                made.and_then(|()| share(&dir, true))
                    .map_err(|error| failed(&volume.target, error))?;
            }
            (volume.source, volume.per_task) = (path_to_string(&dir)?, false);
        }
        container
            .volumes
            .push(mount(&staged.join(TASK_DIR), CONTAINER_TASK_DIR, false)?);
        for (at, file) in files.iter().enumerate() {
            if file.step == step && file.dest.starts_with('/') {
                let source = staged.join(MOUNTS).join(at.to_string());
                share(&source, false).map_err(|error| failed(&file.dest, error))?;
                container.volumes.push(mount(&source, &file.dest, true)?);
            }
        }
        container.relabel_below(staged);
    }
    Ok(())
}
