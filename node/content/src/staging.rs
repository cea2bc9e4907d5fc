//! Where a snapshot keeps the data of files until its archive is written.
//!
//! | file | kept as | cost of reading it again |
//! | --- | --- | --- |
//! | small | a part of the [`Draft`] | negligible |
//! | small, and read after the first pass | a range of one temporary file | negligible |
//! | large and idle | chunks in the store, usually those of the previous snapshot | hashing all of it |
//! | large and busy | a reflink | independent of its data |
//! | the same without reflinks | a temporary copy | comparing all of it, and writing the blocks that differ |
//!
//! A snapshot that is streamed does not use the store: see [`IdleFiles`]. Temporary files have no name, so a crash leaves none behind.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::fs::{Mode, OFlags, ioctl_ficlone, openat};

use crate::draft::{Draft, DraftReader, Position};
use crate::extents::{Extents, WINDOW, read_padded, read_window};
use crate::import::MIN_SPLIT_SIZE;
use crate::snapshot::Holes;
use crate::{ContentError, Import, Store};

/// Maximum number of reflinks and temporary copies. Each holds a file descriptor.
const MAX_COPIES: usize = 200;
/// Maximum number of threads that compare one file.
const MAX_THREADS: usize = 4;
/// Bytes compared at a time; both buffers fit into the processor's cache.
const COMPARED: usize = 128 << 10;
/// Bytes written where a copy differs.
const PATCHED: usize = 16 << 10;

/// Where the data of large, idle files waits for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdleFiles {
    /// In the store.
    Stored,
    /// In the files themselves. The archive fails if one of them changes before it is written.
    InPlace,
    /// In reflinks or temporary copies while the disk has space, and otherwise in place.
    Copied,
}

/// The data of a file as it was read.
#[derive(Debug)]
pub(crate) struct Staged {
    pub(crate) extents: Extents,
    location: Location,
}

impl Staged {
    pub(crate) const fn is_in_place(&self) -> bool {
        matches!(self.location, Location::InPlace)
    }
}

#[derive(Debug)]
enum Location {
    InPlace,
    /// Just read, and about to join the draft.
    Memory(Vec<u8>),
    Draft(Position),
    /// At this offset of the spool.
    Spool(u64),
    /// One chunk for each window.
    Store(Box<Import>),
    Reflink(Copy),
    Copy(Copy),
}

/// A temporary file that counts against [`MAX_COPIES`] while it exists.
#[derive(Debug)]
struct Copy {
    file: File,
    _slot: Arc<()>,
}

/// The temporary storage of one snapshot.
#[derive(Debug)]
pub(crate) struct Staging {
    store: Store,
    holes: Holes,
    pub(crate) idle: IdleFiles,
    draft: Draft,
    /// Whether small files go to the draft.
    pub(crate) is_drafting: bool,
    spool: File,
    spooled: u64,
    /// The directory in which reflinks are created; none once that has failed.
    reflinks: Option<File>,
    slots: Arc<()>,
    /// Replaced reflinks. Deleting one takes time, so that waits until the writers run again.
    retired: Vec<File>,
    pub(crate) cancelled: Arc<AtomicBool>,
}

impl Staging {
    pub(crate) fn new(
        store: &Store,
        root: File,
        holes: Holes,
        cancelled: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        Ok(Self {
            draft: Draft::new(store),
            is_drafting: false,
            spool: store.temporary_file()?,
            store: store.clone(),
            holes,
            idle: IdleFiles::Stored,
            spooled: 0,
            reflinks: Some(root),
            slots: Arc::default(),
            retired: Vec::new(),
            cancelled,
        })
    }

    pub(crate) fn release_retired(&mut self) {
        self.retired.clear();
    }

    /// Reads the first `len` bytes of a file. `previous` is the result of its last reading.
    pub(crate) fn read(
        &mut self,
        file: &File,
        len: u64,
        (is_busy, is_reliable): (bool, bool),
        previous: Option<Staged>,
    ) -> io::Result<Staged> {
        let mut extents = Extents::of(file, len)?;
        if len < MIN_SPLIT_SIZE {
            let extents = Extents::dense(len);
            let location = match self.is_drafting {
                true => Location::Memory(read_window(file, &extents.ranges)?),
                false => self.add_to_spool(file, &extents)?,
            };
            return Ok(Staged { extents, location });
        }
        if self.holes == Holes::Fill {
            extents = extents.aligned(WINDOW);
        }
        // Previous chunks stay until the end of this call, so unchanged ones are not written again.
        let (copy, _chunks) = match previous.map(|previous| previous.location) {
            Some(Location::Copy(copy)) => (Some(copy), None),
            Some(Location::Reflink(reflink)) => {
                self.retired.push(reflink.file);
                (None, None)
            }
            other => (None, other),
        };
        let is_busy = is_busy || self.idle == IdleFiles::Copied;
        let location = match copy {
            None if is_busy && extents.bytes() >= WINDOW => self.new_copy(file, &extents)?,
            copy => copy.map(Location::Copy),
        };
        let location = match location {
            Some(location) => location,
            None if self.idle == IdleFiles::Stored => {
                Location::Store(Box::new(self.chunks(file, &extents)?))
            }
            None if is_busy && self.store.has_disk_space(extents.bytes()) => {
                self.add_to_spool(file, &extents)?
            }
            None if is_reliable => Location::InPlace,
            None => {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the data directory has no space for a copy of this changing file",
                ));
            }
        };
        if let Location::Copy(copy) = &location {
            update(&copy.file, file, &extents, &self.cancelled)?;
        }
        Ok(Staged { extents, location })
    }

    /// Appends a member to the draft. `data` is the file whose `size` bytes follow the header.
    pub(crate) fn add_to_draft(
        &mut self,
        header: &[u8],
        size: u64,
        data: Option<&mut Staged>,
    ) -> Result<(), ContentError> {
        let Some(Staged { location, .. }) = data else {
            return self.draft.add_small(header, &[]).map(drop);
        };
        match location {
            Location::Memory(bytes) => {
                *location = Location::Draft(self.draft.add_small(header, bytes)?);
                Ok(())
            }
            _ => self.draft.add_large(header, size),
        }
    }

    pub(crate) fn close_draft(&mut self) -> Result<(), ContentError> {
        self.is_drafting = false;
        self.draft.close()
    }

    pub(crate) const fn draft_reader(&self) -> DraftReader<'_> {
        self.draft.reader()
    }

    fn add_to_spool(&mut self, file: &File, extents: &Extents) -> io::Result<Location> {
        let location = Location::Spool(self.spooled);
        for window in extents.windows() {
            check(&self.cancelled)?;
            let bytes = read_window(file, &window)?;
            self.spool.write_all_at(&bytes, self.spooled)?;
            self.spooled += bytes.len() as u64;
        }
        Ok(location)
    }

    /// Writes the data of a file. `original` is needed if the data is in place.
    pub(crate) fn stream(
        &self,
        staged: &Staged,
        original: Option<&File>,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let (mut end, mut read) = (0, 0);
        let fill = |len: u64, to: &mut dyn Write| {
            io::copy(
                &mut io::repeat(0).take(if self.holes == Holes::Fill { len } else { 0 }),
                to,
            )
        };
        for window in staged.extents.windows() {
            check(&self.cancelled)?;
            let bytes = match (&staged.location, original) {
                (Location::Spool(offset), _) => {
                    let mut bytes =
                        vec![0; window.iter().map(|it| (it.end - it.start) as usize).sum()];
                    self.spool.read_exact_at(&mut bytes, offset + read)?;
                    bytes
                }
                (Location::Reflink(copy) | Location::Copy(copy), _) => {
                    read_window(&copy.file, &window)?
                }
                (Location::InPlace, Some(file)) => read_window(file, &window)?,
                _ => return Err(io::ErrorKind::Unsupported.into()),
            };
            fill(window[0].start - end, to)?;
            to.write_all(&bytes)?;
            (end, read) = (window[0].end, read + bytes.len() as u64);
        }
        fill(staged.extents.len - end, to).map(drop)
    }

    /// A reflink, or else an empty temporary file; none if descriptors or disk space are short.
    fn new_copy(&mut self, file: &File, extents: &Extents) -> io::Result<Option<Location>> {
        if Arc::strong_count(&self.slots) > MAX_COPIES {
            return Ok(None);
        }
        let _slot = Arc::clone(&self.slots);
        if let Some(directory) = &self.reflinks {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            let clone = openat(directory, ".", flags, Mode::RUSR | Mode::WUSR);
            match clone.and_then(|clone| ioctl_ficlone(&clone, file).map(|()| clone)) {
                Ok(clone) => {
                    let file = clone.into();
                    return Ok(Some(Location::Reflink(Copy { file, _slot })));
                }
                Err(_) => self.reflinks = None,
            }
        }
        // The copy and its chunks exist at the same time.
        if !self.store.has_disk_space(extents.bytes().saturating_mul(2)) {
            return Ok(None);
        }
        let file = self.store.temporary_file()?;
        Ok(Some(Location::Copy(Copy { file, _slot })))
    }

    fn chunks(&self, file: &File, extents: &Extents) -> io::Result<Import> {
        let mut chunks = Import::manual(&self.store);
        for window in extents.windows() {
            check(&self.cancelled)?;
            chunks.append_bytes(&read_window(file, &window)?)?;
        }
        Ok(chunks)
    }

    /// Appends the data of a file to an archive. A large file starts and ends at a chunk boundary.
    pub(crate) fn write(
        &self,
        staged: &Staged,
        draft: &mut DraftReader<'_>,
        to: &mut Import,
    ) -> io::Result<()> {
        let Staged { extents, location } = staged;
        let read;
        let chunks: &Import = match location {
            Location::Draft(position) => {
                return Ok(draft.copy(*position, extents.len as usize, to)?);
            }
            Location::Spool(offset) => {
                let mut bytes = vec![0; extents.len as usize];
                self.spool.read_exact_at(&mut bytes, *offset)?;
                return Ok(to.push(&bytes)?);
            }
            Location::InPlace | Location::Memory(_) => {
                return Err(io::ErrorKind::Unsupported.into());
            }
            Location::Store(chunks) => chunks,
            Location::Reflink(copy) | Location::Copy(copy) => {
                read = self.chunks(&copy.file, extents)?;
                &read
            }
        };
        to.cut()?;
        let mut end = 0;
        for (window, chunk) in extents.windows().iter().zip(chunks.chunks()) {
            if self.holes == Holes::Fill {
                to.append_zeros(window[0].start - end)?;
                end = window[0].end;
            }
            to.append(*chunk)?;
        }
        if self.holes == Holes::Fill {
            to.append_zeros(extents.len - end)?;
        }
        Ok(())
    }
}

pub(crate) fn check(cancelled: &AtomicBool) -> io::Result<()> {
    match cancelled.load(Ordering::Relaxed) {
        true => Err(io::Error::other("the snapshot was cancelled")),
        false => Ok(()),
    }
}

/// Makes `copy` equal to `file` within the extents.
fn update(copy: &File, file: &File, extents: &Extents, cancelled: &AtomicBool) -> io::Result<()> {
    copy.set_len(extents.len)?;
    let ranges = extents.windows().concat();
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let share = ranges.len().div_ceil(threads.min(MAX_THREADS)).max(16);
    thread::scope(|scope| {
        let workers = ranges.chunks(share).map(|ranges| {
            thread::Builder::new().spawn_scoped(scope, move || patch(copy, file, ranges, cancelled))
        });
        let workers = workers.collect::<io::Result<Vec<_>>>()?;
        workers.into_iter().try_for_each(|worker| {
            let panicked = |_| Err(io::Error::other("a thread of the snapshot panicked"));
            worker.join().unwrap_or_else(panicked)
        })
    })
}

fn patch(
    copy: &File,
    file: &File,
    ranges: &[Range<u64>],
    cancelled: &AtomicBool,
) -> io::Result<()> {
    let (mut new, mut old) = (vec![0; COMPARED], vec![0; COMPARED]);
    for range in ranges {
        check(cancelled)?;
        for offset in range.clone().step_by(COMPARED) {
            let len = (range.end - offset).min(COMPARED as u64) as usize;
            read_padded(file, &mut new[..len], offset)?;
            copy.read_exact_at(&mut old[..len], offset)?;
            let blocks = new[..len].chunks(PATCHED).zip(old[..len].chunks(PATCHED));
            for (at, (new, old)) in (offset..).step_by(PATCHED).zip(blocks) {
                if new != old {
                    copy.write_all_at(new, at)?;
                }
            }
        }
    }
    Ok(())
}
