//! Marks that identify a task's processes, even after they are reparented. Child processes inherit two marks: an
//! environment variable and, because programs may clear or overwrite their environment, a resource limit that has no
//! effect. That is the soft `RLIMIT_RTTIME`, set to more than a hundred thousand years.

use std::fs;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use starling_wire::{Epoch, TaskId};

use super::hash;

/// The variable that marks every process of a task.
pub(super) const VARIABLE: &str = "STARLING_RUN";
/// The smallest numeric mark, in microseconds.
const FIRST: u64 = 1 << 62;

/// The value of [`VARIABLE`] for one task of one runner.
pub(super) fn text(runner: &str, task: TaskId, epoch: Epoch) -> String {
    format!("{runner}/{task}-{epoch}")
}

/// The numeric form of a mark, used as the limit's value.
pub(super) fn number(text: &str) -> u64 {
    FIRST | hash(text.as_bytes()) >> 2
}

/// The numeric mark of a process, if it has one.
pub fn read(pid: u32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap_or_default();
    by_limit(&limits).or_else(|| {
        // Tasks of earlier versions have only the variable, and some systems do not store the limit.
        by_variable(&fs::read(format!("/proc/{pid}/environ")).ok()?)
    })
}

fn by_limit(limits: &str) -> Option<u64> {
    let line = |line: &str| Some(line.strip_prefix("Max realtime timeout")?.to_owned());
    let soft = limits.lines().find_map(line)?;
    let soft: u64 = soft.split_whitespace().next()?.parse().ok()?;
    (soft >= FIRST).then_some(soft)
}

fn by_variable(environment: &[u8]) -> Option<u64> {
    let value = environment.split(|byte| *byte == 0).find_map(|variable| {
        variable
            .strip_prefix(VARIABLE.as_bytes())?
            .strip_prefix(b"=")
    })?;
    std::str::from_utf8(value).ok().map(number)
}

/// Runs `action` so that the processes it spawns inherit the mark.
pub(crate) fn mark<T>(number: u64, action: impl FnOnce() -> T) -> T {
    let before = getrlimit(Resource::Rttime);
    let marked = Rlimit {
        current: Some(number),
        maximum: before.maximum,
    };
    // A real limit is preserved. An existing mark is replaced: it belongs to a task in which this runner is nested.
    let is_free = before.current.is_none_or(|limit| limit >= FIRST);
    let is_set = is_free && setrlimit(Resource::Rttime, marked).is_ok();
    let result = action();
    if is_set {
        let _ = setrlimit(Resource::Rttime, before);
    }
    result
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn either_mark_identifies_a_process() {
        let own = number("runner/x.0-1");
        let mut command = Command::new("sleep");
        command.arg("60");
        let mut marked = mark(own, || command.env_clear().spawn()).unwrap();
        let mut named = command.env(VARIABLE, "runner/x.0-1").spawn().unwrap();
        let mut neither = command.env_clear().spawn().unwrap();
        let found = [&marked, &named, &neither].map(|child| read(child.id()));
        for child in [&mut marked, &mut named, &mut neither] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(found, [Some(own), Some(own), None]);
        assert_eq!(read(marked.id()), None);
    }
}
