//! Prints task output: unchanged, prefixed with the task index or the time, or as JSON.

use std::io::{self, Write};

use starling_api::{LogChunk, LogEntry, LogStream};
use starling_sorted::{SortedMap, SortedSet};

use crate::{output, units};

/// Length in bytes at which an unterminated line is flushed.
const MAX_LINE: usize = 64 * 1024;

/// Writes chunks of task output to standard output or standard error.
pub(crate) struct Printer {
    json: bool,
    /// Width of the index prefix, or `None` for no prefix.
    width: Option<usize>,
    /// The job's ID and the text before the index, if several jobs share the output.
    job: Option<(String, String)>,
    /// Lines that have not ended yet.
    rest: SortedMap<(u32, bool), Vec<u8>>,
    /// Whether standard output and standard error of a single task are in the middle of a line.
    within: [bool; 2],
    /// With timestamps, the streams whose current line already has one.
    stamped: Option<SortedSet<(u32, bool)>>,
}

impl Printer {
    pub(crate) fn new(json: bool, many: bool, count: u32) -> Self {
        let width = count.saturating_sub(1).to_string().len();
        Self {
            json,
            width: many.then_some(width),
            job: None,
            rest: SortedMap::new(),
            within: [false; 2],
            stamped: None,
        }
    }

    /// Starts each line with the time at which its first byte was written.
    pub(crate) fn with_timestamps(mut self, timestamps: bool) -> Self {
        self.stamped = timestamps.then(SortedSet::new);
        self
    }

    /// Starts each line with `NAME.INDEX`, and adds the job's ID to JSON.
    pub(crate) fn with_job(mut self, id: &str, name: &str) -> Self {
        self.width = Some(0);
        self.job = Some((id.to_owned(), format!("{}.", output::plain(name))));
        self
    }

    fn prefix(&self, index: u32, width: usize) -> String {
        let name = self.job.as_ref().map_or("", |(_, name)| name);
        format!("{name}{index:>width$} | ")
    }

    pub(crate) fn take(&mut self, entry: &LogEntry) -> io::Result<()> {
        let (index, chunk, written_at_ms) =
            (entry.log.index, &entry.log.chunk, entry.written_at_ms);
        if self.json {
            #[derive(serde::Serialize)]
            struct Line<'a> {
                #[serde(skip_serializing_if = "Option::is_none")]
                job: Option<&'a str>,
                index: u32,
                #[serde(flatten)]
                chunk: &'a LogChunk,
                #[serde(skip_serializing_if = "Option::is_none")]
                written_at_ms: Option<u64>,
            }
            return output::json_line(&Line {
                job: self.job.as_ref().map(|(id, _)| &**id),
                index,
                chunk,
                written_at_ms,
            });
        }
        let mut bytes = chunk.bytes().unwrap_or_default();
        let is_error = chunk.stream == LogStream::Err;
        if let Some(stamped) = &mut self.stamped {
            let time = written_at_ms.map_or_else(|| "-".to_owned(), units::timestamp);
            bytes = with_time(&time, &bytes, stamped.remove(&(index, is_error)));
            if !bytes.ends_with(b"\n") {
                stamped.insert((index, is_error));
            }
        }
        let Some(width) = self.width else {
            self.within[usize::from(is_error)] = bytes.last().is_some_and(|last| *last != b'\n');
            return write(is_error, &bytes);
        };
        let rest = self.rest.entry((index, is_error)).or_default();
        rest.extend_from_slice(&bytes);
        let whole = match rest.iter().rposition(|byte| *byte == b'\n') {
            Some(end) => end + 1,
            None if rest.len() > MAX_LINE => rest.len(),
            None => return Ok(()),
        };
        let lines: Vec<u8> = rest.drain(..whole).collect();
        write(is_error, &prefixed(&self.prefix(index, width), &lines))
    }

    /// Terminates the current line, before a gap in the output.
    pub(crate) fn end_line(&mut self, index: u32, is_error: bool) -> io::Result<()> {
        if let Some(stamped) = &mut self.stamped {
            stamped.remove(&(index, is_error));
        }
        if std::mem::take(&mut self.within[usize::from(is_error)]) {
            write(is_error, b"\n")?;
        }
        let rest = self.rest.remove(&(index, is_error)).unwrap_or_default();
        match self.width {
            Some(width) if !rest.is_empty() => {
                write(is_error, &prefixed(&self.prefix(index, width), &rest))
            }
            _ => Ok(()),
        }
    }

    /// Flushes the unterminated lines of a finished task.
    pub(crate) fn finish(&mut self, index: u32) -> io::Result<()> {
        // Do not add a newline to the output of a single task.
        self.within = [false; 2];
        self.end_line(index, false)?;
        self.end_line(index, true)
    }
}

fn write(is_error: bool, bytes: &[u8]) -> io::Result<()> {
    if is_error {
        let mut err = io::stderr().lock();
        err.write_all(bytes)?;
        err.flush()
    } else {
        output::bytes(bytes)
    }
}

/// Inserts `time` before each line, except a first one that `continues` an earlier chunk.
fn with_time(time: &str, bytes: &[u8], mut continues: bool) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len() + time.len() + 1);
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        if !std::mem::take(&mut continues) {
            text.extend_from_slice(time.as_bytes());
            text.push(b' ');
        }
        text.extend_from_slice(line);
    }
    text
}

fn prefixed(prefix: &str, lines: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(lines.len() + 16);
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(prefix.as_bytes());
        text.extend_from_slice(line);
        if !line.ends_with(b"\n") {
            text.push(b'\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_gets_one_timestamp() {
        assert_eq!(with_time("T", b"a\n\nb", false), b"T a\nT \nT b");
        assert_eq!(with_time("T", b"b\nc\n", true), b"b\nT c\n");
    }

    #[test]
    fn lines_of_many_tasks_carry_the_index() {
        let text = prefixed(&Printer::new(false, true, 1).prefix(7, 3), b"a\nb\nc");
        assert_eq!(
            String::from_utf8_lossy(&text),
            "  7 | a\n  7 | b\n  7 | c\n"
        );
    }
}
