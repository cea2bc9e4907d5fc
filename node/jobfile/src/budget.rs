//! The memory and work that reading the files of one command may take.
//!
//! A reader takes from the budget wherever a small text can become a large result or a long search. Once the budget is
//! exceeded it stays so, loops end early, and [`Budget::check`] has the only error that is reported.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

/// The size to which any files may expand, in bytes.
const BASE_SIZE: usize = 24 << 20;
/// The further size for each byte of text.
const SIZE_PER_BYTE: usize = 64;
/// The size that no files may exceed, in bytes.
const MAX_SIZE: usize = 128 << 20;
/// Maximum number of steps. A step is a lookup or comparison that takes about 100 ns.
const MAX_STEPS: usize = 4_000_000;

/// The size of a value or a short string, in addition to its text.
pub(crate) const VALUE: usize = 64;
/// The size of an entry of a job's `files`, in addition to its content.
pub(crate) const FILE: usize = 512;
/// The size of an empty job in all stages of a reader.
pub(crate) const JOB: usize = 8 << 10;
/// The number of items that a search passes in one step.
pub(crate) const ITEMS_PER_STEP: usize = 8;

/// The limit that was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Excess {
    #[error(
        "the files are too large after expanding aliases, variables and references (maximum {} MiB for files of this \
         length); repeat less, or apply fewer jobs at a time",
        .0 >> 20
    )]
    Size(usize),
    #[error(
        "the files have too many references between their parts (maximum {MAX_STEPS} lookups); apply fewer jobs at a time"
    )]
    Steps,
}

/// A handle of a budget. Its clones share the amounts.
#[derive(Clone, Debug, Default)]
pub struct Budget(Rc<Used>);

#[derive(Debug, Default)]
struct Used {
    text: Cell<usize>,
    size: Cell<usize>,
    steps: Cell<usize>,
    excess: Cell<Option<Excess>>,
}

fn add(total: &Cell<usize>, amount: usize) -> usize {
    total.set(total.get().saturating_add(amount));
    total.get()
}

impl Budget {
    /// Accounts for the text of a file, which also raises the limit.
    pub(crate) fn admit(&self, text: &str) -> bool {
        add(&self.0.text, text.len());
        self.take(text.len())
    }

    /// Accounts for memory. Returns whether the budget holds.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        let earned = self.0.text.get().saturating_mul(SIZE_PER_BYTE);
        let limit = BASE_SIZE.saturating_add(earned).min(MAX_SIZE);
        self.note((add(&self.0.size, bytes) > limit).then_some(Excess::Size(limit)))
    }

    /// Accounts for `count` strings of about `length` bytes.
    pub(crate) fn take_each(&self, count: usize, length: usize) -> bool {
        self.take(count.saturating_mul(VALUE + length))
    }

    /// Accounts for a copy of `value`.
    pub(crate) fn take_copy(&self, value: &impl serde::Serialize) -> bool {
        self.holds() && self.take(size(value))
    }

    /// Accounts for work. Returns whether the budget holds.
    pub(crate) fn work(&self, steps: usize) -> bool {
        self.note((add(&self.0.steps, steps) > MAX_STEPS).then_some(Excess::Steps))
    }

    /// Accounts for a search through a list.
    pub(crate) fn search(&self, items: usize) -> bool {
        self.work(1 + items / ITEMS_PER_STEP)
    }

    fn note(&self, excess: Option<Excess>) -> bool {
        self.0.excess.set(self.0.excess.get().or(excess));
        self.holds()
    }

    pub(crate) fn holds(&self) -> bool {
        self.0.excess.get().is_none()
    }

    /// Fails with the limit that was exceeded first.
    pub(crate) fn check(&self) -> Result<(), Excess> {
        self.0.excess.get().map_or(Ok(()), Err)
    }

    /// The memory that was accounted for, in bytes.
    pub fn size(&self) -> usize {
        self.0.size.get()
    }
}

/// Estimates the memory of a value from the length and the number of the pieces of its JSON.
pub(crate) fn size(value: &impl serde::Serialize) -> usize {
    struct Counter(usize);

    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Strings end with a comma. The pieces between their escapes count only with their length.
            self.0 += if bytes == b"," {
                VALUE / 2
            } else {
                bytes.len()
            };
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut counter = Counter(0);
    // The types of a job are always serializable.
    let _ = serde_json::to_writer(&mut counter, value);
    counter.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_raises_the_limit_up_to_a_maximum_and_an_excess_is_final() {
        let budget = Budget::default();
        assert!(budget.take(BASE_SIZE) && budget.admit("x") && budget.take(SIZE_PER_BYTE - 1));
        assert!(!budget.clone().take(1));
        assert!(!budget.admit("more") && !budget.work(MAX_STEPS + 1));
        assert_eq!(budget.check(), Err(Excess::Size(BASE_SIZE + SIZE_PER_BYTE)));

        let budget = Budget::default();
        assert!(budget.admit(&"x".repeat(4 << 20)) && !budget.take_each(usize::MAX, 1));
        assert_eq!(budget.check(), Err(Excess::Size(MAX_SIZE)));
    }
}
