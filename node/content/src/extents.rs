//! The ranges of a file that hold data. Everything between them is a hole.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::CHUNK;

/// Files are read in windows of one chunk, aligned to their start, so a write changes only the chunks that it touches.
pub(crate) const WINDOW: u64 = CHUNK as u64;
/// Every extent but the last must be a multiple of the tar block size.
const SECTOR: u64 = 512;
/// Beyond this number of extents, the rest of a file counts as data.
const MAX_EXTENTS: usize = 100_000;

/// The layout of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extents {
    /// The length of the file, with holes.
    pub(crate) len: u64,
    /// Ascending and disjoint.
    pub(crate) ranges: Vec<Range<u64>>,
}

impl Extents {
    /// A file without holes.
    pub(crate) fn dense(len: u64) -> Self {
        let ranges = (len > 0).then_some(0..len).into_iter().collect();
        Self { len, ranges }
    }

    /// Asks the file system. This takes the inode's lock, so it also waits for a write that is in progress.
    pub(crate) fn of(file: &File, len: u64) -> io::Result<Self> {
        let mut ranges = Vec::new();
        let mut at = 0;
        while at < len {
            let found = seek(file, SeekFrom::Data(at))
                .and_then(|start| Ok(start..seek(file, SeekFrom::Hole(start))?));
            let range = match found {
                Ok(range) if ranges.len() < MAX_EXTENTS && range.end > at => range,
                Ok(_) | Err(Errno::INVAL | Errno::NOTSUP) => at..len,
                Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            at = range.end;
            ranges.push(range);
        }
        Ok(Self { len, ranges }.aligned(SECTOR))
    }

    /// Widens the ranges to multiples of `unit`, within the file's length.
    pub(crate) fn aligned(self, unit: u64) -> Self {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for range in self.ranges {
            let start = range.start - range.start % unit;
            let end = range.end.next_multiple_of(unit).min(self.len);
            match ranges.last_mut() {
                Some(last) if last.end >= start => last.end = end,
                _ if start < end => ranges.push(start..end),
                _ => {}
            }
        }
        Self { ranges, ..self }
    }

    /// Number of bytes of data.
    pub(crate) fn bytes(&self) -> u64 {
        self.ranges
            .iter()
            .map(|range| range.end - range.start)
            .sum()
    }

    /// The ranges, grouped by window. Windows without data are omitted.
    pub(crate) fn windows(&self) -> Vec<Vec<Range<u64>>> {
        let mut windows: Vec<Vec<Range<u64>>> = Vec::new();
        for range in &self.ranges {
            let mut at = range.start;
            while at < range.end {
                let part = at..range.end.min((at / WINDOW + 1) * WINDOW);
                at = part.end;
                match windows.last_mut() {
                    Some(last) if last[0].start / WINDOW == part.start / WINDOW => last.push(part),
                    _ => windows.push(vec![part]),
                }
            }
        }
        windows
    }

    /// Writes the data of `file` without its holes.
    pub(crate) fn copy(&self, file: &File, to: &mut impl Write) -> io::Result<()> {
        let mut windows = self.windows().into_iter();
        windows.try_for_each(|window| to.write_all(&read_window(file, &window)?))
    }
}

/// The concatenated data of one window.
pub(crate) fn read_window(file: &File, window: &[Range<u64>]) -> io::Result<Vec<u8>> {
    let len = |range: &Range<u64>| (range.end - range.start) as usize;
    let mut bytes = vec![0; window.iter().map(len).sum()];
    let mut at = 0;
    for range in window {
        read_padded(file, &mut bytes[at..at + len(range)], range.start)?;
        at += len(range);
    }
    Ok(bytes)
}

/// Fills `buffer` from `offset`, with zeros where the file has become shorter.
pub(crate) fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(count) => {
                buffer = &mut buffer[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.fill(0);
    Ok(())
}
