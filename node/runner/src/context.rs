//! The environment and the user of a task, and their way through the `enter` step.
//!
//! The step begins with the daemon's privileges, and the dynamic loader obeys variables such as `LD_PRELOAD`. A job's
//! variables therefore reach the step with a prefix, which makes them inert, and get their names back only in the task's
//! program. Arguments would be visible to every user of the node. The supervisor of a group gets them in the same way.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::{env, fmt, fs, io};

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

use crate::launch::GROUP_VARIABLE;

const PREFIX: &str = "STARLING_FOR_TASK_";
const GROUP_PREFIX: &str = "STARLING_FOR_GROUP_";

/// A user ID, its primary group and its supplementary groups.
pub(crate) type UserIds = (u32, u32, Vec<u32>);

/// The settings with which a task was started. `/proc` cannot supply them: programs overwrite their environment to set
/// their title, and a process is root during the `enter` step or while it runs a setuid program. The variables may be
/// secret, so they are kept only in the runner's memory.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct TaskContext {
    pub(crate) variables: SortedMap<OsString, OsString>,
    /// `None` if the task has the runner's user.
    pub(crate) user: Option<UserIds>,
}

impl fmt::Debug for TaskContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("TaskContext");
        fields.field("user", &self.user).finish_non_exhaustive()
    }
}

impl TaskContext {
    /// The best guess for a task of a runner before 0.4.0, which keeps no context.
    pub(crate) fn of_process(pid: u32) -> io::Result<Self> {
        Ok(Self::parse(&fs::read(format!("/proc/{pid}/environ"))?))
    }

    fn parse(environment: &[u8]) -> Self {
        let mut context = Self::default();
        for pair in environment.split(|byte| *byte == 0) {
            if let Some(at @ 1..) = pair.iter().position(|byte| *byte == b'=') {
                context.set(
                    OsStr::from_bytes(&pair[..at]),
                    OsStr::from_bytes(&pair[at + 1..]),
                );
            }
        }
        context
    }

    pub(crate) fn get(&self, name: &str) -> Option<&OsStr> {
        self.variables
            .get(OsStr::new(name))
            .map(OsString::as_os_str)
    }

    pub(crate) fn set(&mut self, name: impl Into<OsString>, value: impl Into<OsString>) {
        self.variables.insert(name.into(), value.into());
    }

    /// Turns the variables of a group's supervisor into those of its main program.
    pub(crate) fn remove_supervisor(&mut self) {
        if self.variables.remove(OsStr::new(GROUP_VARIABLE)).is_some() {
            for (name, value) in self.variables.clone() {
                if let Some(own_name) = unprefixed(&name, GROUP_PREFIX) {
                    self.variables.remove(&name);
                    self.set(own_name, value);
                }
            }
        }
    }

    /// Adds the variables to a command that runs the `enter` step.
    pub(crate) fn pass_to_step(&self, step: &mut Command) {
        for (name, value) in &self.variables {
            step.env(prefixed(name), value);
        }
    }
}

fn prefixed(name: &OsStr) -> OsString {
    [OsStr::new(PREFIX), name].into_iter().collect()
}

fn unprefixed<'a>(name: &'a OsStr, prefix: &str) -> Option<&'a OsStr> {
    name.as_bytes()
        .strip_prefix(prefix.as_bytes())
        .map(OsStr::from_bytes)
}

/// The name under which a variable passes through a group's supervisor. The runner reads and overrides Starling's own.
pub fn name_in_supervisor(name: String) -> String {
    match name.starts_with("STARLING_") {
        true => name,
        false => format!("{GROUP_PREFIX}{name}"),
    }
}

/// In a group's supervisor: gives the task's variables to one of its programs.
pub fn pass_to_member(program: &mut Command) {
    restore_names(program.env_remove(GROUP_VARIABLE), GROUP_PREFIX);
}

/// In the `enter` step: the value of one of the task's variables.
pub(crate) fn task_variable(name: &str) -> Option<String> {
    env::var(prefixed(name.as_ref())).ok()
}

/// In the `enter` step: gives the task's variables to its program. They override those that the step has itself.
pub(crate) fn pass_to_program(program: &mut Command) {
    restore_names(program, PREFIX);
}

fn restore_names(program: &mut Command, prefix: &str) {
    let mut passed = Vec::new();
    for (name, value) in env::vars_os() {
        if let Some(own_name) = unprefixed(&name, prefix) {
            program.env_remove(&name);
            passed.push((own_name.to_owned(), value));
        }
    }
    program.envs(passed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_entries_of_a_process_are_ignored() {
        let found = TaskContext::parse(b"A=b\0PATH=/bin:/x\0=odd\0broken\0C=\0");
        let expected = [("A", "b"), ("PATH", "/bin:/x"), ("C", "")];
        let expected = expected.map(|(name, value)| (name.into(), value.into()));
        assert_eq!(found.variables, SortedMap::from(expected));
    }
}
