//! Access to the directory of a volume, and `fs_group` and claims, for which runtimes have no equivalent.
//! Containers control the content of a volume, so no symbolic link in it is ever followed.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, chownat, openat};
use rustix::io::Errno;
use starling_runner::launch::Launch;
use starling_sorted::SortedSet;
use starling_spawn::spawn_blocking;
use starling_wire::options::ContainerOptions;
use starling_wire::{Container, Volume};

use super::Shared;
use super::client::{RuntimeClient, StartError};

/// Maximum depth of the directories whose owner or group is changed.
pub(crate) const MAX_DEPTH: usize = 256;
/// The permission bit that makes new entries inherit a directory's group.
const SETGID: u32 = 0o2000;

fn containers(task: &Launch) -> impl Iterator<Item = &Container> {
    let steps = task.steps.iter().map(|step| &step.container);
    std::iter::once(&task.container)
        .chain(steps)
        .filter_map(Option::as_deref)
}

/// The mounts of named volumes in all containers of a task.
fn named(task: &Launch) -> impl Iterator<Item = &Volume> {
    containers(task)
        .flat_map(|it| &it.volumes)
        .filter(|it| it.is_named())
}

/// The mounts of claims in all containers of a task.
fn claims(task: &Launch) -> impl Iterator<Item = &Volume> {
    containers(task).flat_map(|container| {
        let targets = container.options().claims;
        container
            .volumes
            .iter()
            .filter(move |it| it.is_named() && targets.contains(&it.target))
    })
}

/// Keeps the runtime from filling the volumes that [`prepare`] sets up, which would change their owner and mode.
pub(super) fn keep_prepared_empty(container: &mut Container) {
    let shared = container
        .volumes
        .iter()
        .filter(|it| it.is_named() && container.fs_group.is_some());
    ContainerOptions::edit(&mut container.runtime.labels, |options| {
        options
            .no_copy
            .extend(shared.map(|it| &it.target).chain(&options.claims).cloned());
    });
}

fn fs_group(task: &Launch) -> Option<u32> {
    task.container.as_ref()?.fs_group
}

/// The volumes that the sandbox mounts. That creates them, and keeps those that are mounted by path in use.
pub(super) fn held_by_sandbox(task: &Launch) -> Vec<Volume> {
    let held = named(task).filter(|it| fs_group(task).is_some() || !it.subpath.is_empty());
    let names: SortedSet<&String> = held
        .chain(claims(task))
        .map(|volume| &volume.source)
        .collect();
    let mount = |name: &String| Volume {
        source: name.clone(),
        target: format!("/starling-volumes/{name}"),
        read_only: true,
        ..Volume::default()
    };
    names.into_iter().map(mount).collect()
}

pub(super) fn need_preparation(task: &Launch) -> bool {
    fs_group(task).is_some() || claims(task).next().is_some()
}

/// Gives the task's writable volumes to its `fs_group`, or else lets all users write to its new claims. Volumes on other
/// file systems, such as NFS, are left alone.
pub(super) async fn prepare(
    shared: &Shared,
    client: &RuntimeClient,
    task: &Launch,
) -> Result<(), StartError> {
    if let Some(group) = fs_group(task) {
        return apply_fs_group(client, task, group).await;
    }
    for name in claims(task).map(|it| &it.source).collect::<SortedSet<_>>() {
        let what = format!("only root can write to volume {name}: ");
        let (dir, is_plain) = directory_of(client, name, &what).await?;
        // Most containers run without this.
        if is_plain
            && let Err(StartError::Refused(why)) = blocking(&what, move || open_to_all(&dir)).await
        {
            shared.warn_once(why).await;
        }
    }
    Ok(())
}

/// Changes the mode of a directory that is still as the runtime has created it.
fn open_to_all(path: &Path) -> io::Result<()> {
    let dir = open(CWD, path)?;
    let (meta, creator) = (dir.metadata()?, fs::metadata(path.join(".."))?.uid());
    let is_new = meta.is_dir() && meta.uid() == creator && meta.mode() & 0o7777 == 0o755;
    if is_new && fs::read_dir(path_of(&dir))?.next().is_none() {
        fs::set_permissions(path_of(&dir), Permissions::from_mode(0o777))?;
    }
    Ok(())
}

async fn apply_fs_group(
    client: &RuntimeClient,
    task: &Launch,
    group: u32,
) -> Result<(), StartError> {
    let writable = named(task).filter(|volume| !volume.read_only);
    let names: SortedSet<&String> = writable.map(|volume| &volume.source).collect();
    for name in names {
        let what = format!("cannot give volume {name} to group {group}: ");
        let (dir, is_plain) = directory_of(client, name, &what).await?;
        if client.maps_users {
            let cause = "the container runtime maps user IDs; omit `fs_group`, or change the owner in an init step";
            return Err(StartError::Refused(what + cause));
        }
        if is_plain {
            blocking(&what, move || share_with_group(&dir, group, true)).await?;
        }
    }
    Ok(())
}

/// The directory of a volume, and whether it is an ordinary directory of the runtime.
pub(super) async fn directory_of(
    client: &RuntimeClient,
    name: &str,
    what: &str,
) -> Result<(PathBuf, bool), StartError> {
    let volume = client.docker.inspect_volume(name).await;
    let volume = volume.map_err(|error| StartError::of(what, &error))?;
    let is_plain = volume.driver == "local" && volume.options.is_empty();
    Ok((volume.mountpoint.into(), is_plain))
}

pub(super) async fn blocking<T: Send + 'static>(
    what: &str,
    action: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, StartError> {
    let result = spawn_blocking(action).await.map_err(io::Error::other);
    result.and_then(|result| result).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "; run the daemon as root",
            _ => "",
        };
        StartError::Refused(format!("{what}{error}{remedy}"))
    })
}

/// Opens an entry of any type without following a link or reading it.
pub(crate) fn open(
    dir: impl rustix::fd::AsFd,
    name: impl rustix::path::Arg,
) -> Result<File, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(dir, name, flags, Mode::empty()).map(|fd: OwnedFd| File::from(fd))
}

/// A path that names exactly the opened entry.
pub(crate) fn path_of(entry: &File) -> PathBuf {
    format!("/proc/self/fd/{}", entry.as_raw_fd()).into()
}

/// Gives a file or a directory tree to a group, which may then read it and, if `is_writable`, change it. New entries
/// inherit the group. A tree whose top directory is already set up is not visited again.
pub fn share_with_group(path: &Path, group: u32, is_writable: bool) -> io::Result<()> {
    let access = if is_writable { 0o660 } else { 0o440 };
    share(&open(CWD, path)?, group, access, 0)
}

fn share(entry: &File, group: u32, access: u32, depth: usize) -> io::Result<()> {
    let meta = entry.metadata()?;
    let mode = meta.mode() & 0o7777;
    let wanted = mode | access | if meta.is_dir() { SETGID | 0o110 } else { 0 };
    if meta.is_symlink() || (depth == 0 && (meta.gid(), mode) == (group, wanted)) {
        return Ok(());
    }
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "directories are nested more than {MAX_DEPTH} deep"
        )));
    }
    if meta.is_dir() {
        for child in fs::read_dir(path_of(entry))? {
            match open(entry, child?.file_name()) {
                // Another task is using the volume.
                Err(Errno::NOENT) => {}
                child => share(&child?, group, access, depth + 1)?,
            }
        }
    }
    // After the children, so that an interrupted run is repeated. A program that the group can change loses its
    // setuid and setgid bits.
    chownat(
        entry,
        "",
        None,
        Some(Gid::from_raw(group)),
        AtFlags::EMPTY_PATH,
    )?;
    let wanted = if meta.is_dir() {
        wanted
    } else {
        wanted & 0o777
    };
    fs::set_permissions(path_of(entry), Permissions::from_mode(wanted))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn a_group_gets_the_tree_but_not_the_targets_of_links() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (file, other) = (volume.path().join("a/file"), outside.path().join("file"));
        fs::create_dir(volume.path().join("a")).unwrap();
        for path in [&file, &other] {
            fs::write(path, "x").unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        }
        symlink(&other, volume.path().join("file")).unwrap();
        symlink(outside.path(), volume.path().join("dir")).unwrap();
        let own = rustix::process::getegid();
        let group = if own.is_root() { 4321 } else { own.as_raw() };
        share_with_group(volume.path(), group, true).unwrap();
        assert_eq!(
            (mode(&file), fs::metadata(&file).unwrap().gid()),
            (0o660, group)
        );
        assert_eq!(mode(&volume.path().join("a")) & 0o2070, 0o2070);
        assert_eq!(mode(&other), 0o600);
        // A program may restrict its files again.
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        share_with_group(volume.path(), group, true).unwrap();
        assert_eq!(mode(&file), 0o600);
    }
}
