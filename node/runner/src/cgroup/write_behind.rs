//! Writes the files of a limited task to disk in small steps, under cgroup v1.
//!
//! That version does not limit the kernel's own writing of the file cache. The kernel would collect the task's data for
//! half a minute, and then write it in one burst, which stalls all other users of the disk.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

use rustix::fs::{Mode, OFlags};

use super::MEMBERS;

/// The file that lists a group's limits on writing.
pub(super) const WRITE_LIMITS: &str = "blkio.throttle.write_bps_device";
const INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of a task's file descriptors that are examined in one step.
const MAX_DESCRIPTORS: usize = 1_024;

/// Whether a group of version 1 has a limit on writing.
pub(super) fn is_limited(group: &Path) -> bool {
    fs::read(group.join(WRITE_LIMITS)).is_ok_and(|limits| !limits.is_empty())
}

/// Continues until the group or its limit is removed. Each group has its own thread, because a disk may hang.
pub(super) fn start(group: &Path) {
    let group = group.to_owned();
    let work = move || repeat_while_limited(&group, File::sync_data);
    let builder = thread::Builder::new().name("write-behind".to_owned());
    if let Err(error) = builder.spawn(work) {
        tracing::warn!(%error, "cannot write the files of a limited task early");
    }
}

fn repeat_while_limited(group: &Path, mut flush: impl FnMut(&File) -> io::Result<()>) {
    while is_limited(group) {
        let links = descriptors(group).take(MAX_DESCRIPTORS);
        for file in links.filter_map(|link| open_if_written(&link)) {
            // The task has the file open, so the kernel reports an error to it too.
            let _ = flush(&file);
        }
        thread::sleep(INTERVAL);
    }
}

/// The links in `/proc` to the open files of a group's processes.
fn descriptors(group: &Path) -> impl Iterator<Item = PathBuf> {
    let members = fs::read_to_string(group.join(MEMBERS)).unwrap_or_default();
    let pids: Vec<u32> = members.lines().flat_map(str::parse).collect();
    let dirs = pids.into_iter();
    let dirs = dirs.flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
    dirs.flatten().flatten().map(|entry| entry.path())
}

/// Opens the target of such a link, if it is a regular file that is open for writing.
fn open_if_written(link: &Path) -> Option<File> {
    let access = Mode::from_raw_mode(link.symlink_metadata().ok()?.mode());
    if !access.contains(Mode::WUSR) {
        return None;
    }
    let open = |path: &Path, flags: OFlags| {
        let flags = flags.bits().cast_signed();
        OpenOptions::new().read(true).custom_flags(flags).open(path)
    };
    // The task can replace the target at any time, and opening a device or a pipe has effects.
    let target = open(link, OFlags::PATH).ok()?;
    if !target.metadata().ok()?.is_file() {
        return None;
    }
    let own_link = format!("/proc/self/fd/{}", target.as_raw_fd());
    open(Path::new(&own_link), OFlags::NONBLOCK).ok()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_files_that_a_task_writes_are_flushed_until_its_limit_ends() {
        let group = tempfile::tempdir().unwrap();
        let path = |name| group.path().join(name);
        fs::write(path("input"), "").unwrap();
        let mut task = Command::new("sleep")
            .arg("1000")
            .stdin(File::open(path("input")).unwrap())
            .stdout(File::create(path("output")).unwrap())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        fs::write(path(MEMBERS), format!("{}\n", task.id())).unwrap();
        fs::write(path(WRITE_LIMITS), "8:0 5\n").unwrap();

        let mut flushed = Vec::new();
        repeat_while_limited(group.path(), |file| {
            flushed.push(file.metadata()?.ino());
            match flushed.len() {
                1 => Ok(()),
                _ => fs::write(path(WRITE_LIMITS), ""),
            }
        });
        task.kill().unwrap();
        task.wait().unwrap();
        assert_eq!(flushed, [path("output").metadata().unwrap().ino(); 2]);
    }
}
