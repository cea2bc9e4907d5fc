//! A progress bar over many runs.

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::{Mutex, MutexGuard};
use starling_sorted::SortedMap;

/// Seconds until the first progress line if there is no terminal. The interval then doubles, up to a minute.
const FIRST_LINE_DELAY: u64 = 10;
/// Steps of the bar per run.
const STEPS: f64 = 1000.0;

/// A thread-safe progress bar on standard error. Prints occasional lines instead if that is not a terminal.
#[derive(Clone, Debug)]
pub struct Progress {
    bar: ProgressBar,
    runs: usize,
    parts: Arc<Mutex<Parts>>,
    /// Time of the next line, in seconds since the start. `None` if no lines are printed.
    lines: Option<Arc<AtomicU64>>,
}

/// The number of finished runs, and the progress of each run that reports it.
#[derive(Debug, Default)]
struct Parts {
    done: u64,
    shares: SortedMap<usize, f64>,
}

impl Progress {
    /// Creates a bar for `runs` runs.
    pub fn new(runs: usize) -> Self {
        let hidden = Self {
            runs,
            ..Self::hidden()
        };
        if !io::stderr().is_terminal() {
            return Self {
                lines: Some(Arc::new(AtomicU64::new(FIRST_LINE_DELAY))),
                ..hidden
            };
        }
        let length = u64::try_from(runs)
            .unwrap_or(u64::MAX)
            .saturating_mul(STEPS as u64);
        let bar = ProgressBar::new(length);
        let template = "{bar:30} {percent}%, {elapsed} elapsed, about {eta} left  {msg}";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(250));
        Self { bar, ..hidden }
    }

    /// A bar that shows nothing.
    pub fn hidden() -> Self {
        Self {
            bar: ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden()),
            runs: 0,
            parts: Arc::default(),
            lines: None,
        }
    }

    /// Replaces the bar's message, such as `starling, seed 3`.
    pub fn says(&self, what: &str) {
        self.bar.set_message(what.to_owned());
    }

    /// Sets the completed fraction of the run numbered `run`.
    pub fn part(&self, run: usize, share: f64) {
        let mut parts = self.lock();
        parts.shares.insert(run, share.clamp(0.0, 1.0));
        self.show(&parts);
    }

    /// Counts one finished run.
    pub fn done(&self) {
        let mut parts = self.lock();
        parts.done += 1;
        self.show(&parts);
    }

    fn lock(&self) -> MutexGuard<'_, Parts> {
        self.parts.lock()
    }

    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss
    )]
    fn show(&self, parts: &Parts) {
        let runs = (parts.done as f64).max(parts.shares.values().sum());
        self.bar.set_position((runs * STEPS) as u64);
        let Some(lines) = &self.lines else {
            return;
        };
        let now = self.bar.elapsed().as_secs();
        let due = |due: u64| (now >= due).then_some(now + now.min(60));
        if lines
            .try_update(Ordering::Relaxed, Ordering::Relaxed, due)
            .is_ok()
        {
            let percent = 100.0 * runs / self.runs.max(1) as f64;
            let left = now as f64 * (100.0 / percent.max(0.01) - 1.0);
            let (done, all) = (parts.done, self.runs);
            eprintln!("{done} of {all} runs, {percent:.0}% after {now} s, about {left:.0} s left");
        }
    }

    /// Number of finished runs.
    pub fn count(&self) -> u64 {
        self.lock().done
    }

    /// Writes a line to standard error, above the bar if there is one.
    pub fn line(&self, text: &str) {
        self.suspend(|| eprintln!("{text}"));
    }

    /// Hides the bar while `write` writes to the terminal.
    pub fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.bar.suspend(write)
    }

    /// Clears the bar from the terminal.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_bar_counts_from_several_threads() {
        let progress = Progress::hidden();
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    progress.says("seed <1>");
                    (0..25).for_each(|_| progress.done());
                });
            }
        });
        assert_eq!(progress.count(), 100);
        progress.part(0, 0.5);
        assert_eq!(progress.bar.position(), 100_000);
        progress.finish();
    }
}
