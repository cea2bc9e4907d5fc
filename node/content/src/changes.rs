//! Deciding whether a file has changed without reading it.
//!
//! An unchanged ctime proves nothing in three cases, and a file is then read again:
//!
//! - The ctime was recent when the file was read. A later write may have received the same timestamp.
//! - A page of a shared mapping was dirty. Only the first store to a clean page updates the ctime, so a file is flushed
//!   before its ctime is relied on.
//! - The file system keeps its data in memory. Its pages never become clean.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use rustix::fs::{fstatfs, syncfs};

/// The coarsest timestamp granularity of any file system.
pub(crate) const GRANULARITY: Duration = Duration::from_secs(2);
/// Files are flushed individually up to this number. Then the whole file system is flushed once.
const MAX_FLUSHES: u32 = 32;
/// Magic numbers of ext4, XFS, Btrfs and F2FS.
const UPDATED_ON_FAULT: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];
/// Magic numbers of tmpfs, ramfs and hugetlbfs.
const IN_MEMORY: [u32; 3] = [0x0102_1994, 0x8584_58F6, 0x9584_58F6];

/// The metadata that changes with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    len: u64,
    mtime: (i64, i64),
    pub(crate) ctime: SystemTime,
}

impl Stamp {
    pub(crate) fn of(meta: &Metadata) -> Self {
        let seconds = Duration::from_secs(meta.ctime().try_into().unwrap_or(0));
        let nanos = Duration::from_nanos(meta.ctime_nsec().try_into().unwrap_or(0));
        let ctime = SystemTime::UNIX_EPOCH.checked_add(seconds + nanos);
        Self {
            len: meta.len(),
            mtime: (meta.mtime(), meta.mtime_nsec()),
            ctime: ctime.unwrap_or(SystemTime::UNIX_EPOCH),
        }
    }

    /// Whether the last change was more than `age` before `time`.
    pub(crate) fn is_older(&self, age: Duration, time: SystemTime) -> bool {
        time.duration_since(self.ctime)
            .is_ok_and(|since| since > age)
    }
}

/// Change detection on the file system of one directory tree.
#[derive(Debug)]
pub(crate) struct Changes {
    root: File,
    device: u64,
    magic: u32,
    flushes: u32,
    /// When the last flush of the whole file system began.
    flushed: Option<SystemTime>,
}

impl Changes {
    pub(crate) fn of(root: File) -> io::Result<Self> {
        Ok(Self {
            device: root.metadata()?.dev(),
            // The width of this field depends on the architecture.
            magic: fstatfs(&root)?.f_type as u32,
            root,
            flushes: 0,
            flushed: None,
        })
    }

    /// Brings timestamps up to date. Some file systems, such as ZFS and NFS, set them when a page is written back.
    pub(crate) fn begin_pass(&mut self) -> io::Result<()> {
        match UPDATED_ON_FAULT.contains(&self.magic) {
            true => Ok(()),
            false => self.flush(),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let now = SystemTime::now();
        syncfs(&self.root)?;
        (self.flushed, self.flushes) = (Some(now), 0);
        Ok(())
    }

    /// Whether every change of a regular file from now on will change its stamp. Call this before reading the file.
    pub(crate) fn is_reliable(
        &mut self,
        file: &File,
        meta: &Metadata,
        may_flush: bool,
    ) -> io::Result<bool> {
        let stamp = Stamp::of(meta);
        if IN_MEMORY.contains(&self.magic) || meta.dev() != self.device {
            return Ok(false);
        }
        if self
            .flushed
            .is_some_and(|at| stamp.is_older(GRANULARITY, at))
        {
            return Ok(true);
        }
        if !may_flush || !stamp.is_older(GRANULARITY, SystemTime::now()) {
            return Ok(false);
        }
        if self.flushes < MAX_FLUSHES {
            self.flushes += 1;
            return Ok(file.sync_data().is_ok());
        }
        self.flush().map(|()| true)
    }
}
