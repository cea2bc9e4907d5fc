//! Collects the errors and warnings of a file, so that one run reports all of them.

use std::collections::{BTreeMap, BTreeSet};

use starling_sorted::SortedSet;

use super::keys;
use super::read::{Warnings, line, options, unknown};
use super::yaml::{Fault, Key, Node};
use crate::Missing;
use crate::budget::{Budget, VALUE};

/// The errors and warnings found so far.
#[derive(Debug)]
pub(super) struct Problems {
    pub(super) errors: Vec<Fault>,
    pub(super) warnings: Warnings,
    /// Lines whose variables could not be substituted. Further errors on them would only be consequences.
    unfilled: SortedSet<usize>,
    /// The inputs that do not exist, each with a line that uses it.
    pub(super) missing: SortedSet<(usize, Missing)>,
    /// See [`crate::desired_jobs::DesiredJobs::absent_env_files`].
    pub(super) absent_env_files: BTreeMap<String, String>,
    pub(super) budget: Budget,
    /// The paths of the unsupported keys that the user has accepted.
    pub(super) ignored: BTreeSet<String>,
}

impl Problems {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            errors: Vec::new(),
            warnings: Vec::new(),
            unfilled: SortedSet::new(),
            missing: SortedSet::new(),
            absent_env_files: BTreeMap::new(),
            budget: budget.clone(),
            ignored: BTreeSet::new(),
        }
    }

    /// Returns the fault if the budget has space for it and for its copies in the output.
    fn admit(&self, fault: Fault) -> Option<Fault> {
        self.budget
            .take(3 * (VALUE + fault.text.len()))
            .then_some(fault)
    }

    pub(super) fn warn(&mut self, line: usize, text: impl Into<String>) {
        self.add_warning(Fault::new(line, text));
    }

    pub(super) fn add_warning(&mut self, fault: Fault) {
        self.warnings.extend(self.admit(fault));
    }

    pub(super) fn refuse(&mut self, line: usize, text: impl Into<String>) {
        if !self.unfilled.contains(&line) {
            self.errors.extend(self.admit(Fault::new(line, text)));
        }
    }

    /// Records the use of an input that does not exist.
    pub(super) fn lack(&mut self, line: usize, missing: Missing) {
        let (Missing::Variable(name) | Missing::File { path: name, .. }) = &missing;
        if self.budget.take(VALUE + 2 * name.len()) {
            self.missing.insert((line, missing));
        }
    }

    /// Records a failed substitution.
    pub(super) fn refuse_variable(&mut self, fault: Fault) {
        self.unfilled.insert(fault.line);
        self.errors.extend(self.admit(fault));
    }

    /// Records the error of `result`, or returns its value.
    pub(super) fn check<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        let record = |fault: Fault| self.refuse(fault.line, fault.text);
        result.map_err(record).ok()
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.errors.append(&mut other.errors);
        self.warnings.append(&mut other.warnings);
        self.missing.extend(other.missing);
        self.absent_env_files.extend(other.absent_env_files);
        self.unfilled.extend(other.unfilled);
    }

    /// Calls `read` for each key of the map at `path`. It returns whether it implements the key.
    pub(super) fn section<'a>(
        &mut self,
        node: &'a Node,
        path: &str,
        mut read: impl FnMut(&'a str, &'a Node, &mut Self) -> Result<bool, Fault>,
    ) {
        let entries = self.check(options(node, &format!("`{path}`")).map(Vec::from_iter));
        for (key, node) in entries.unwrap_or_default() {
            if !self.budget.work(1) {
                return;
            }
            let is_implemented = read(&key.text, node, self);
            if self.check(is_implemented) == Some(false) {
                self.unimplemented(key, node, &format!("{path}.{}", key.text));
            }
        }
    }

    /// Refuses the key at `path`, unless it is on the list of harmless keys.
    pub(super) fn unimplemented(&mut self, key: &Key, node: &Node, path: &str) {
        let at = line(key, node);
        if self.ignored.contains(path) {
            return;
        }
        if let Some(reason) = keys::find(&keys::IGNORED, path) {
            self.warn(at, format!("`{path}` has no effect: {reason}"));
        } else if let Some(remedy) = keys::find(&keys::REMEDIES, path) {
            self.refuse(at, format!("`{path}` is not supported; {remedy}"));
        } else if !keys::is_descriptive(path) {
            let text = unknown(key, node, path).text;
            self.refuse(at, format!("{text}, or accept that with `--ignore {path}`"));
        }
    }
}
