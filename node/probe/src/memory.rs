//! Memory access patterns: dependent loads, which measure latency, and a stream, which measures bandwidth.

use std::hint::black_box;

/// Cache line size in bytes. On CPUs with larger lines, two steps share a line.
const LINE: usize = 64;
/// Words of a line.
const WORD_COUNT: usize = LINE / 8;
/// glibc maps an allocation of this size separately, and returns it to the kernel when it is freed. It would keep a
/// smaller one resident between probes. Pages that are not touched cost nothing.
const MAPPED_BYTES: usize = 33 << 20;

/// A zeroed buffer whose number of cache lines is a power of two.
#[derive(Debug)]
pub(crate) struct Arena {
    words: Vec<u64>,
    /// The current line of the pointer chase.
    at: usize,
    /// The next line of the stream.
    next: usize,
}

impl Arena {
    /// Allocates at most `bytes` and touches every page.
    pub(crate) fn new(bytes: usize) -> Self {
        let lines = (bytes / LINE).max(2);
        let lines = if lines.is_power_of_two() {
            lines
        } else {
            lines.next_power_of_two() / 2
        };
        let mut words = vec![0_u64; (lines * WORD_COUNT).max(MAPPED_BYTES / 8)];
        words.truncate(lines * WORD_COUNT);
        // Pages that are only read may all map to the shared zero page.
        for word in words.iter_mut().step_by(WORD_COUNT) {
            *word = black_box(0);
        }
        let (at, next) = (0, 0);
        Self { words, at, next }
    }

    /// Performs `loads` loads, each from an address that depends on the previous one.
    pub(crate) fn chase(&mut self, loads: u64) {
        let mask = self.words.len() / WORD_COUNT - 1;
        let mut at = self.at;
        for _ in 0..loads {
            // The loaded value is always zero, but the processor cannot know that. A linear congruential generator with
            // these constants visits every line (Hull and Dobell, 1962).
            let loaded = usize::try_from(self.words[at * WORD_COUNT]).unwrap_or(0);
            at = at
                .wrapping_mul(1_664_525)
                .wrapping_add(1_013_904_223)
                .wrapping_add(loaded)
                & mask;
        }
        self.at = black_box(at);
    }

    /// Reads and writes `lines` consecutive cache lines.
    pub(crate) fn stream(&mut self, lines: u64) {
        let all = self.words.len() / WORD_COUNT;
        let mut left = usize::try_from(lines).unwrap_or(usize::MAX);
        while left > 0 {
            let count = left.min(all - self.next);
            let from = self.next * WORD_COUNT;
            let words = &mut self.words[from..from + count * WORD_COUNT];
            for line in words.as_chunks_mut::<WORD_COUNT>().0 {
                let sum: u64 = line.iter().sum();
                line[0] = black_box(sum);
            }
            self.next = (self.next + count) % all;
            left -= count;
        }
    }
}

/// Runs `rounds` rounds of integer and floating-point arithmetic in registers.
pub(crate) fn arithmetic(rounds: u64) {
    let (mut whole, mut real) = (black_box(0x9e37_79b9_7f4a_7c15_u64), black_box(1.000_1_f64));
    for _ in 0..rounds {
        whole ^= whole << 13;
        whole ^= whole >> 7;
        whole ^= whole << 17;
        real = real.mul_add(0.999_9, 0.000_1);
    }
    black_box((whole, real));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chase_visits_every_line_in_one_cycle() {
        let mut arena = Arena::new(1_000);
        let lines = arena.words.len() / WORD_COUNT;
        assert_eq!(lines, 8);
        let mut seen = vec![false; lines];
        for _ in 0..lines {
            arena.chase(1);
            seen[arena.at] = true;
        }
        assert_eq!(arena.at, 0);
        assert!(seen.iter().all(|seen| *seen));
    }

    #[test]
    fn a_stream_wraps_around() {
        let mut arena = Arena::new(1 << 20);
        arena.stream(3);
        assert_eq!(arena.next, 3);
        arena.stream((1 << 20) / 64);
        assert_eq!(arena.next, 3);
        // The buffer must stay zero, or the chase would leave its cycle.
        arena.chase(100);
        assert!(arena.words.iter().all(|word| *word == 0));
    }
}
