//! Mounts of a part of a volume.
//!
//! A runtime takes a path and resolves it when the container starts. By then another container could have replaced a
//! part of that path with a link out of the volume. The daemon therefore *pins* the entry that it has checked: it mounts
//! the open descriptor in a private directory, and gives the runtime that path until the container has started. A daemon
//! that may not mount starts such a container only while no other one can change the path.

use std::fs::{self, DirBuilder, File};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::{io, thread};

use bollard::models::ContainerSummary;
use bollard::query_parameters::ListContainersOptions;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{CWD, Mode, mkdirat};
use rustix::io::Errno;
use starling_runner::PASSABLE;
use starling_runner::isolation::{can_mount, has_other_mounts};
use starling_wire::Container;
use tokio::net::UnixStream;

use super::client::{RuntimeClient, StartError};
use super::labels::node_of;
use super::mounts::{blocking, directory_of, open, path_of};

/// Holds the pins, below the executors' directory.
const PINS: &str = "subpaths";
/// The mount point in the directory of a pin.
const ENTRY: &str = "entry";
/// An omitted argument of `mount`.
const OMITTED: Option<&Path> = None;

/// Whether no other container may start at the same time as this one.
pub(super) fn must_start_alone(container: &Container) -> bool {
    container.volumes.iter().any(|it| !it.subpath.is_empty()) && !can_mount()
}

/// Replaces each mount that has a `subpath` by a bind mount of that entry, which is created if it is missing. The
/// container, whose name is `name`, must start before the result is dropped. `dir` is the executors' directory.
pub(super) async fn resolve(
    client: &RuntimeClient,
    dir: &Path,
    name: &str,
    container: &mut Container,
) -> Result<Vec<Pin>, StartError> {
    let mut pins = Vec::new();
    for volume in container
        .volumes
        .iter_mut()
        .filter(|it| !it.subpath.is_empty())
    {
        let subpath = std::mem::take(&mut volume.subpath);
        let what = format!("cannot mount subpath {subpath} at {}: ", volume.target);
        let root = match volume.is_named() {
            true => directory_of(client, &volume.source, &what).await?.0,
            false => PathBuf::from(&volume.source),
        };
        if std::mem::take(&mut volume.create) {
            let root = root.clone();
            blocking(&what, move || fs::create_dir_all(root)).await?;
        }
        let source = if can_mount() {
            let pin = Pin(dir.join(PINS).join(format!("{name}-{}", pins.len())));
            let source = pin.0.join(ENTRY);
            // A runtime that maps user IDs opens the path as another user.
            let mode = if client.maps_users { PASSABLE } else { 0o700 };
            let namespace = mount_namespace(client).await;
            let attach = move || {
                pin.create()?;
                within(namespace, || {
                    pin.attach(&create_beneath(&root, &subpath)?, mode)
                })?;
                Ok(pin)
            };
            pins.push(blocking(&what, attach).await?);
            source
        } else {
            let running = client
                .docker
                .list_containers(None::<ListContainersOptions>)
                .await;
            let running = running.map_err(|error| StartError::of(&what, &error))?;
            blocking(&what, move || unpinned(&root, &subpath, &running)).await?
        };
        volume.source = source.to_string_lossy().into_owned();
    }
    Ok(pins)
}

/// Removes the pins of a daemon that was killed during a start.
pub(super) fn remove_stale_pins(dir: &Path) {
    for entry in fs::read_dir(dir.join(PINS)).into_iter().flatten().flatten() {
        drop(Pin(entry.path()));
    }
}

/// A directory in which one entry of a volume is mounted. Dropping it does not affect a container that has started.
pub(super) struct Pin(PathBuf);

impl Pin {
    /// Creates the directory, with a link to itself in place of the entry. A runtime that does not see the mounts then
    /// fails, instead of giving the container an empty directory.
    fn create(&self) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(PASSABLE)
            .create(&self.0)?;
        symlink(ENTRY, self.0.join(ENTRY))
    }

    fn attach(&self, entry: &File, mode: u32) -> io::Result<()> {
        let options = format!("mode={mode:o},size=4k");
        mount(
            Some("starling"),
            &self.0,
            Some("tmpfs"),
            MsFlags::empty(),
            Some(&*options),
        )?;
        let target = self.0.join(ENTRY);
        if entry.metadata()?.is_dir() {
            fs::create_dir(&target)?;
        } else {
            File::create(&target)?;
        }
        mount(
            Some(&path_of(entry)),
            &target,
            OMITTED,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            OMITTED,
        )?;
        // Otherwise removing the pin would also unmount the file systems below the original entry.
        let flags = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        Ok(mount(OMITTED, &target, OMITTED, flags, OMITTED)?)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        // Mounts in another namespace end with their directory. Nothing is removed recursively, so a failure cannot
        // delete the volume's data.
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
        let _ = fs::remove_file(self.0.join(ENTRY));
        if let Err(error) = fs::remove_dir(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove the mount of a subpath");
        }
    }
}

/// The runtime's mount namespace, if it is known and differs from the daemon's.
async fn mount_namespace(client: &RuntimeClient) -> Option<File> {
    let socket = UnixStream::connect(&client.path).await.ok()?;
    let pid = u32::try_from(socket.peer_cred().ok()?.pid()?).ok()?;
    File::open(format!("/proc/{pid}/ns/mnt"))
        .ok()
        .filter(|_| has_other_mounts(pid))
}

/// Runs `action` in a mount namespace, on a thread that is not used again.
fn within(
    namespace: Option<File>,
    action: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<()> {
    let Some(namespace) = namespace else {
        return action();
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            setns(namespace.as_fd(), CloneFlags::CLONE_NEWNS)?;
            action()
        })?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The checked path of an entry, unless one of the `running` containers could change it.
fn unpinned(root: &Path, subpath: &str, running: &[ContainerSummary]) -> io::Result<PathBuf> {
    let path = root.canonicalize()?.join(subpath);
    for container in running {
        let writable = container
            .mounts
            .iter()
            .flatten()
            .filter(|it| it.rw != Some(false));
        let mut sources = writable.filter_map(|it| fs::canonicalize(it.source.as_ref()?).ok());
        // A daemon in a container has mounted the volumes itself, and is no task.
        let is_task = container.labels.as_ref().and_then(node_of).is_some();
        if is_task && sources.any(|source| source != path && path.starts_with(source)) {
            let name = container.names.iter().flatten().next();
            return Err(io::Error::other(format!(
                "needs a root daemon, or a read-only volume in container {}",
                name.map_or("", |name| name.trim_start_matches('/'))
            )));
        }
    }
    create_beneath(root, subpath)?;
    Ok(path)
}

/// Opens `subpath` unless it contains a symbolic link, and creates missing directories with the permissions of `root`.
fn create_beneath(root: &Path, subpath: &str) -> io::Result<File> {
    let mut dir = open(CWD, root.canonicalize()?)?;
    let permissions = dir.metadata()?.permissions();
    for name in subpath.split('/') {
        let is_new = matches!(open(&dir, name), Err(Errno::NOENT))
            && match mkdirat(&dir, name, Mode::RWXU) {
                Err(Errno::EXIST) => false,
                created => created.map(|()| true)?,
            };
        dir = open(&dir, name)?;
        if dir.metadata()?.is_symlink() {
            return Err(io::Error::other(format!(
                "`{name}` is a symbolic link; mount its target instead"
            )));
        }
        if is_new {
            fs::set_permissions(path_of(&dir), permissions.clone())?;
        }
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_subpath_is_created_inside_the_volume_only() {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let root = volume.path();
        fs::set_permissions(root, Permissions::from_mode(0o2775)).unwrap();
        create_beneath(root, "a/b").unwrap();
        assert_eq!(
            fs::metadata(root.join("a/b")).unwrap().permissions().mode() & 0o7777,
            0o2775
        );
        fs::write(root.join("a/file"), "x").unwrap();
        create_beneath(root, "a/file").unwrap();
        assert!(create_beneath(root, "a/file/below").is_err());
        symlink(outside.path(), root.join("a/link")).unwrap();
        for subpath in ["a/link", "a/link/new"] {
            let error = create_beneath(root, subpath).unwrap_err();
            assert!(error.to_string().contains("symbolic link"), "{error}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn without_a_pin_no_other_task_may_write_above_the_subpath() {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        create_beneath(root, "a/b").unwrap();
        create_beneath(root, "other").unwrap();
        for (mounted, is_writable, is_allowed) in [
            ("", true, false),
            ("a", true, false),
            ("", false, true),
            ("a/b", true, true),
            ("other", true, true),
        ] {
            let other = serde_json::from_value(json!({
                "Labels": {"starling.node": "node"},
                "Mounts": [{"Source": root.join(mounted), "RW": is_writable}],
            }));
            let result = unpinned(root, "a/b", &[other.unwrap()]);
            assert_eq!(result.is_ok(), is_allowed, "{mounted}: {result:?}");
        }
    }
}
