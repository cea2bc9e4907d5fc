//! The mount namespace of an isolated process: its own temporary directories, a `/proc` with only its user's processes,
//! and of the daemon's directories only the task's own.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Mode, OFlags};
use rustix::process::umask;
use starling_sorted::SortedMap;

use crate::isolation::OMITTED;

/// The directories that all users of a machine share.
const TEMPORARY: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Moves the calling thread to a new mount namespace. The `hidden` directories are empty there, except for `paths`.
pub fn enter(hidden: &[PathBuf], paths: &[PathBuf]) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let detached = MsFlags::MS_SLAVE | MsFlags::MS_REC;
    mount(OMITTED, "/", OMITTED, detached, OMITTED)?;
    let mut opened = Vec::new();
    for path in paths {
        let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let file = File::from(file.map_err(|error| at(path, error.into()))?);
        opened.push((file, [path.canonicalize()?, path.clone()]));
    }
    // Covering a directory that the user could not enter hides nothing, and makes the paths below it reachable.
    let names = opened.iter().flat_map(|(_, names)| names);
    let parents = names.flat_map(|name| name.ancestors().skip(1));
    let closed = parents.filter(|dir| fs::metadata(dir).is_ok_and(|it| it.mode() & 0o001 == 0));
    let empty = closed.chain(hidden.iter().map(PathBuf::as_path));
    let covers = empty
        .map(|dir| (dir, "mode=755"))
        .chain(TEMPORARY.map(|dir| (Path::new(dir), "mode=1777")));
    let covers: SortedMap<PathBuf, &str> = covers
        .filter_map(|(dir, options)| Some((dir.canonicalize().ok()?, options)))
        .collect();
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    // Parents come first, and their covers remove the directories below them.
    for (dir, options) in covers.into_iter().filter(|(dir, _)| dir.is_dir()) {
        mount(Some("tmpfs"), &dir, Some("tmpfs"), flags, Some(options))
            .map_err(|error| at(&dir, error.into()))?;
    }
    let before = umask(Mode::from_raw_mode(0o022));
    let restored = opened.iter().try_for_each(|(file, names)| {
        let mut names = names.iter();
        names.try_for_each(|name| restore(file, name).map_err(|error| at(name, error)))
    });
    umask(before);
    restored?;
    // Kernels before 5.8 would ignore the numeric form of this option, and refuse the name.
    let (flags, options) = (flags | MsFlags::MS_NOEXEC, Some("hidepid=invisible"));
    mount(Some("proc"), "/proc", Some("proc"), flags, options)
        .map_err(|error| at(Path::new("/proc"), error.into()))
}

/// Mounts an open file or directory at `path`, if a cover has removed it from there.
fn restore(file: &File, path: &Path) -> io::Result<()> {
    let own = file.metadata()?;
    if fs::metadata(path).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino())) {
        return Ok(());
    }
    if own.is_dir() {
        fs::create_dir_all(path)?;
    } else {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create_new(path)?;
    }
    let source = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(mount(Some(&*source), path, OMITTED, flags, OMITTED)?)
}

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("`{}`: {error}", path.display()))
}
