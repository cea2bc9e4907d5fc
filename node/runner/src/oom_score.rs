//! The order in which the kernel kills processes when memory runs out: best-effort tasks, batch tasks, services, and
//! only then the daemon, the runner and the proxy.
//!
//! An `oom_score_adj` counts like that many thousandths of the machine's memory. Raising it needs no privilege.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// The `oom_score_adj` of best-effort tasks, which is the maximum.
pub const BEST_EFFORT: i16 = 1_000;
/// The amounts by which the scores of other tasks exceed that of Starling's own processes.
pub(crate) const BATCH: i16 = 600;
pub(crate) const SERVICE: i16 = 200;

const OWN_FILE: &str = "/proc/self/oom_score_adj";

/// Whether a process belongs to a best-effort task, also in a container.
pub(crate) fn is_best_effort(pid: u32) -> bool {
    let score = fs::read_to_string(format!("/proc/{pid}/oom_score_adj"));
    score.is_ok_and(|score| score.trim().parse() == Ok(BEST_EFFORT))
}

/// Gives this process the highest score. A sandbox may forbid that.
pub(crate) fn become_first_victim() {
    let _ = fs::write(OWN_FILE, BEST_EFFORT.to_string());
}

/// The score of this process, which its children inherit.
#[derive(Debug)]
pub(crate) struct OwnScore {
    /// `None` if a sandbox hides the file.
    file: Option<File>,
    score: i16,
}

impl OwnScore {
    /// Must be called before the process changes its user, which makes the file root's.
    pub(crate) fn open() -> Self {
        let text = fs::read_to_string(OWN_FILE).unwrap_or_default();
        Self {
            file: File::options().write(true).open(OWN_FILE).ok(),
            score: text.trim().parse().unwrap_or(0),
        }
    }

    /// Runs `action` so that the processes it spawns have a score that is `higher`. Setting it afterwards would miss the
    /// processes that they have forked by then.
    pub(crate) fn raised<T>(&self, higher: i16, action: impl FnOnce() -> T) -> T {
        let set = |score: i16| {
            if let Some(file) = &self.file {
                let _ = file.write_at(score.to_string().as_bytes(), 0);
            }
        };
        set((self.score.max(0) + higher).min(BEST_EFFORT - 1));
        let result = action();
        set(self.score);
        result
    }
}
