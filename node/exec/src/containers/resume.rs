//! Finds the place in a container runtime's log at which the stored output ends.
//!
//! The number of stored bytes gives that place only until the runtime rotates its log, and the runtime's API does not
//! report a rotation. Times alone are inexact, because the runtime and the daemon each take their own. So the last stored
//! lines are searched for, and their time decides between several matches.

use starling_runner::logs::file::Tail;

/// Maximum number of bytes of the last stored lines that are compared.
const MAX_COMPARED: usize = 4 << 10;
/// Maximum time by which the runtime logs a line after the daemon has stored it, in milliseconds.
const MAX_LOG_DELAY_MS: u64 = 10_000;
/// Maximum number of bytes by which the stored output differs from the log of its time, if no rotation explains it. A
/// rotated file holds more output, even with empty lines.
const MAX_IN_TRANSIT: u64 = 64 << 10;

/// The stored output of one stream.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// Number of bytes since the container's start.
    pub(super) length: u64,
    /// It has no bytes if the stream shares its file with others.
    pub(super) tail: Tail,
}

/// Where new output begins in the runtime's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Resumption {
    /// Number of bytes of stdout and of stderr that are already stored.
    pub(super) skipped: [u64; 2],
    /// Whether the runtime has discarded output that was not stored.
    pub(super) has_gap: bool,
}

/// A search through the messages of the runtime's log, from the oldest.
#[derive(Debug)]
pub(super) struct Search {
    /// Stdout and stderr.
    streams: [StreamSearch; 2],
    /// Whether the first message was written after all stored output. `None` while the log is empty.
    begins_later: Option<bool>,
}

impl Search {
    pub(super) fn new(stored: [Stored; 2]) -> Self {
        Self {
            streams: stored.map(StreamSearch::new),
            begins_later: None,
        }
    }

    /// Takes the next message. The messages of a terminal have no time.
    pub(super) fn read(&mut self, is_error: bool, at_ms: Option<u64>, bytes: &[u8]) {
        let [out, err] = &self.streams;
        let stored_ms = out.stored.tail.at_ms.max(err.stored.tail.at_ms);
        self.begins_later
            .get_or_insert_with(|| at_ms.is_none_or(|at_ms| at_ms > stored_ms));
        self.streams[usize::from(is_error)].read(at_ms, bytes);
    }

    pub(super) fn finish(self) -> Resumption {
        let [out, err] = &self.streams;
        let stored = out.stored.length + err.stored.length;
        let is_unrotated = stored.abs_diff(out.older + err.older) <= MAX_IN_TRANSIT;
        let found = [out.found(is_unrotated), err.found(is_unrotated)];
        let is_found =
            |stream: usize| self.streams[stream].stored.length > 0 && found[stream].is_some();
        Resumption {
            skipped: [found[0].unwrap_or(out.older), found[1].unwrap_or(err.older)],
            has_gap: stored > 0 && self.begins_later == Some(true) && !is_found(0) && !is_found(1),
        }
    }
}

/// A place at which the log has the last stored lines.
#[derive(Clone, Copy, Debug)]
struct Match {
    offset: u64,
    /// The difference between the log's time and the time of storing.
    distance_ms: u64,
}

#[derive(Debug)]
struct StreamSearch {
    stored: Stored,
    /// The end of the complete lines that are stored.
    lines: Vec<u8>,
    /// Number of stored bytes after `lines`. The runtime logs a line only when it is complete.
    incomplete: u64,
    /// Number of bytes read.
    offset: u64,
    /// The last bytes read, at least as many as `lines` has.
    window: Vec<u8>,
    /// The offset after the last message that is not later than the stored output.
    older: u64,
    best: Option<Match>,
}

impl StreamSearch {
    fn new(stored: Stored) -> Self {
        let tail = &stored.tail.bytes;
        let newline = tail.iter().rposition(|byte| *byte == b'\n');
        let (lines, incomplete) = tail.split_at(newline.map_or(0, |at| at + 1));
        Self {
            lines: lines[lines.len().saturating_sub(MAX_COMPARED)..].to_vec(),
            incomplete: incomplete.len() as u64,
            stored,
            offset: 0,
            window: Vec::new(),
            older: 0,
            best: None,
        }
    }

    fn read(&mut self, at_ms: Option<u64>, bytes: &[u8]) {
        if self.window.len() > 2 * MAX_COMPARED {
            self.window.drain(..self.window.len() - MAX_COMPARED);
        }
        self.window.extend(bytes);
        self.offset += bytes.len() as u64;

        let stored_ms = self.stored.tail.at_ms;
        if at_ms.is_some_and(|at_ms| at_ms <= stored_ms) {
            self.older = self.offset;
        }
        let at_ms = at_ms.unwrap_or(stored_ms);
        // The log may begin within the last stored lines.
        let has_lines = self.window.ends_with(&self.lines) || self.lines.ends_with(&self.window);
        if self.lines.is_empty() || !has_lines || at_ms > stored_ms + MAX_LOG_DELAY_MS {
            return;
        }
        let found = Match {
            offset: self.offset + self.incomplete,
            distance_ms: at_ms.abs_diff(stored_ms),
        };
        // A task can repeat its lines. A match at the stored length shows that the log is whole, and is exact.
        let is_better = |best: Match| {
            best.offset != self.stored.length && found.distance_ms <= best.distance_ms
        };
        if found.offset == self.stored.length || self.best.is_none_or(is_better) {
            self.best = Some(found);
        }
    }

    /// The offset at which the stored output ends, if more than the times show it.
    fn found(&self, is_unrotated: bool) -> Option<u64> {
        if self.lines.is_empty() && is_unrotated {
            return Some(self.stored.length);
        }
        self.best.map(|best| best.offset)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Line `n` is written at `n` seconds.
    const SECOND: u64 = 1000;
    const LINE: u64 = 100;

    fn numbered(number: u64) -> String {
        format!("{number:099}\n")
    }

    fn identical(_: u64) -> String {
        numbered(0)
    }

    /// The stored lines before `end`, of which the last was stored `delay_ms` after it was logged.
    fn stored(line: fn(u64) -> String, end: u64, delay_ms: i64) -> Stored {
        let bytes = String::from_iter((end.saturating_sub(600)..end).map(line)).into_bytes();
        let at_ms = ((end - 1) * SECOND).saturating_add_signed(delay_ms);
        Stored {
            length: end * LINE,
            tail: Tail { bytes, at_ms },
        }
    }

    /// Searches a log whose stdout has these lines.
    fn search(stored: [Stored; 2], line: fn(u64) -> String, logged: Range<u64>) -> Search {
        let mut search = Search::new(stored);
        for number in logged {
            search.read(false, Some(number * SECOND), line(number).as_bytes());
        }
        search
    }

    fn resume(stored: Stored, line: fn(u64) -> String, logged: Range<u64>) -> Resumption {
        search([stored, Stored::default()], line, logged).finish()
    }

    fn after(bytes: u64) -> Resumption {
        Resumption {
            skipped: [bytes, 0],
            has_gap: false,
        }
    }

    #[test]
    fn output_continues_after_the_stored_lines_wherever_the_log_begins() {
        for first in [0, 1000, 4990, 4999] {
            // A daemon stores a line before or after the runtime logs it, and late while a reader blocks it.
            for delay_ms in [-2000, 0, 3, 60_000] {
                let found = resume(stored(numbered, 5000, delay_ms), numbered, first..9000);
                assert_eq!(found, after((5000 - first) * LINE), "{first} {delay_ms}");
            }
        }
    }

    #[test]
    fn identical_lines_are_counted_in_a_whole_log_and_timed_in_a_rotated_one() {
        let whole = resume(stored(identical, 5000, 60_000), identical, 0..9000);
        assert_eq!(whole, after(5000 * LINE));
        let rotated = resume(stored(identical, 5000, -3), identical, 2000..9000);
        assert_eq!(rotated, after(3000 * LINE));
    }

    #[test]
    fn the_stored_part_of_a_line_is_skipped_before_the_runtime_has_logged_it() {
        let mut stored = stored(numbered, 5000, 0);
        stored.length += 7;
        stored.tail.bytes.extend(b"0000000");
        assert_eq!(resume(stored, numbered, 2000..5000), after(3000 * LINE + 7));

        let prompt = Stored {
            length: 7,
            tail: Tail {
                bytes: b"0000000".to_vec(),
                at_ms: 1,
            },
        };
        assert_eq!(resume(prompt, numbered, 60..70), after(7));
    }

    #[test]
    fn a_log_that_begins_after_the_stored_output_is_a_gap() {
        for line in [numbered, identical] {
            for end in [3, 5000] {
                let found = resume(stored(line, end, 0), line, 6000..20_000);
                assert_eq!((found.skipped, found.has_gap), ([0, 0], true), "{end}");
            }
        }
    }

    #[test]
    fn a_quiet_stream_loses_nothing_when_the_other_rotates_the_log() {
        let stored = [stored(numbered, 5000, 0), stored(numbered, 2, 0)];
        let mut search = search(stored, numbered, 2000..6000);
        search.read(true, Some(6000 * SECOND), b"a new error\n");
        assert_eq!(search.finish(), after(3000 * LINE));
    }

    #[test]
    fn a_stream_in_a_shared_file_is_counted_in_a_whole_log_and_timed_in_a_rotated_one() {
        let shared = |delay_ms| {
            let mut stored = stored(numbered, 5000, delay_ms);
            stored.tail.bytes.clear();
            stored
        };
        assert_eq!(resume(shared(-3), numbered, 0..9000), after(5000 * LINE));
        assert_eq!(resume(shared(3), numbered, 2000..9000), after(3000 * LINE));
    }

    #[test]
    fn a_terminal_is_resumed_without_times() {
        let mut search = Search::new([stored(numbered, 5000, 0), Stored::default()]);
        for number in 2000..9000 {
            search.read(false, None, numbered(number).as_bytes());
        }
        assert_eq!(search.finish(), after(3000 * LINE));
    }
}
