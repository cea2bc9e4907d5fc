//! The files of a project, and all access to the client's files and variables.
//!
//! Each file gets its own range of line numbers. After files are merged, the line of a value therefore still identifies
//! its file, the directory of its relative paths and its variables.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::PROJECT;
use super::env_file::{self, Format, ReadError};
use super::merge::one_or_more;
use super::problems::Problems;
use super::sealed::Sealing;
use super::text::Variables;
use super::yaml::{self, Fault, Node, Value};
use crate::budget::{Budget, VALUE};
use crate::{Missing, needs_client, text_file};

/// Maximum number of times that `include` and `extends` read a file.
const MAX_FILES: usize = 1_000;

/// Looks up a variable of the client's environment.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The directories and variables against which a file is resolved.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    /// Start of relative paths.
    pub(super) directory: PathBuf,
    /// The default build context. It differs from `directory` in a file that `extends` names.
    pub(super) project_directory: PathBuf,
    /// Variables from environment files.
    pub(super) variables: Rc<BTreeMap<String, String>>,
}

impl Scope {
    pub(super) fn new(directory: &Path, variables: BTreeMap<String, String>) -> Self {
        Self {
            directory: directory.to_owned(),
            project_directory: directory.to_owned(),
            variables: Rc::new(variables),
        }
    }
}

struct File {
    name: String,
    /// Amount added to the file's line numbers.
    offset: usize,
    scope: Scope,
}

/// The files read so far.
pub(super) struct FileContext<'a> {
    /// `None` for pasted text, which may use neither variables nor files.
    environment: Option<Environment<'a>>,
    pub(super) project: Option<String>,
    /// Set for the files of a commit.
    pub(super) sealing: Option<Sealing>,
    files: Vec<File>,
    next_offset: usize,
    pub(super) budget: Budget,
    /// The line at which the budget was found to be exceeded.
    pub(super) excess_line: OnceCell<usize>,
}

impl<'a> FileContext<'a> {
    pub(super) fn new(environment: Option<Environment<'a>>, budget: &Budget) -> Self {
        Self {
            environment,
            project: None,
            sealing: None,
            files: Vec::new(),
            next_offset: 0,
            budget: budget.clone(),
            excess_line: OnceCell::new(),
        }
    }

    /// Returns whether the budget is exceeded. The error is reported at the first line for which it is.
    pub(super) fn note_excess(&self, line: usize) -> bool {
        let is_exceeded = !self.budget.holds();
        if is_exceeded {
            self.excess_line.get_or_init(|| line);
        }
        is_exceeded
    }

    /// Parses the text of a file.
    pub(super) fn parse(&mut self, name: &str, text: &str, scope: Scope) -> Result<Node, Fault> {
        let (name, offset) = (name.to_owned(), self.next_offset);
        self.files.push(File {
            name,
            offset,
            scope,
        });
        // The parser may report the line after the last one.
        self.next_offset += text.len() + 2;
        let shifted = |fault: Fault| Fault::new(fault.line + offset, fault.text);
        let mut root = yaml::read(text, &self.budget).map_err(shifted)?;
        shift(&mut root, offset);
        Ok(root)
    }

    /// Reads and parses a file that the key at `line` names.
    pub(super) fn open(&mut self, line: usize, path: &Path, scope: Scope) -> Result<Node, Fault> {
        self.budget.check_at(line)?;
        if self.files.len() >= MAX_FILES {
            let text = format!("`include` and `extends` read too many files (maximum {MAX_FILES})");
            return Err(Fault::new(line, text));
        }
        let name = path.components().collect::<PathBuf>().display().to_string();
        let text = text_file::read(path).map_err(|it| Fault::new(line, format!("{name}: {it}")))?;
        self.parse(&name, &text, scope)
    }

    fn file(&self, line: usize) -> Option<&File> {
        let after = self.files.partition_point(|file| file.offset < line);
        self.files.get(after.saturating_sub(1))
    }

    /// Returns `FILE:LINE`.
    pub(super) fn place(&self, line: usize) -> String {
        let place = |file: &File| format!("{}:{}", file.name, line - file.offset);
        self.file(line).map(place).unwrap_or_default()
    }

    pub(super) fn scope(&self, line: usize) -> Scope {
        self.file(line)
            .map(|file| file.scope.clone())
            .unwrap_or_default()
    }

    /// Returns a copy of a variable as the file of `line` sees it. Beyond the budget, no variable is set.
    pub(super) fn variable(&self, line: usize, name: &str) -> Option<String> {
        let value = match &self.project {
            _ if !self.budget.holds() => return None,
            Some(project) if name == PROJECT => project.clone(),
            _ => self.environment?(name)
                .or_else(|| self.file(line)?.scope.variables.get(name).cloned())?,
        };
        self.budget.take(value.len()).then_some(value)
    }

    /// Like [`Self::variable`], for a value that becomes part of a job as it is.
    pub(super) fn inherited(&self, line: usize, name: &str) -> Option<String> {
        let value = self.variable(line, name)?;
        if let Some(sealing) = &self.sealing {
            sealing.mark_text(&value, &[(name.to_owned(), value.clone())]);
        }
        Some(value)
    }

    /// Fails for pasted text, because `part` needs the client's files or variables.
    fn check_local(&self, line: usize, part: &str, alternative: &str) -> Result<(), Fault> {
        match self.environment {
            Some(_) => Ok(()),
            None => Err(Fault::new(line, needs_client(part, alternative))),
        }
    }

    /// Fails if pasted text uses the unset variable `name`, which an empty string would replace unnoticed.
    pub(super) fn check_unset(&self, line: usize, name: &str) -> Result<(), Fault> {
        let alternative = "write the value (`$$` is a dollar sign)";
        self.check_local(line, &format!("the variable {name}"), alternative)
    }

    /// Resolves a path that the key `part` has at `line`. Fails for pasted text.
    pub(super) fn path(
        &self,
        line: usize,
        path: &str,
        part: &str,
        alternative: &str,
    ) -> Result<PathBuf, Fault> {
        self.check_local(line, part, alternative)?;
        let invalid = |problem| Fault::new(line, format!("`{path}`: {problem}"));
        match path.strip_prefix('~') {
            None => Ok(self.scope(line).directory.join(path)),
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                let home = self.variable(line, "HOME");
                let home = home.ok_or_else(|| invalid("HOME is not set"))?;
                Ok(Path::new(&home).join(rest.trim_start_matches('/')))
            }
            Some(_) => Err(invalid("`~USER` is not supported; use an absolute path")),
        }
    }

    /// Reads a file of variables that the key at `line` names. `known` has further variables that it may refer to.
    pub(super) fn variables_in(
        &self,
        line: usize,
        file: &Path,
        format: Format,
        known: Environment<'_>,
        problems: &mut Problems,
    ) -> Vec<(String, String)> {
        if !self.budget.holds() {
            return Vec::new();
        }
        let known = |name: &str| self.variable(line, name).or_else(|| known(name));
        let mut variables = Variables::new(&known);
        let pairs = env_file::read(
            file,
            format,
            &mut variables,
            self.sealing.as_ref(),
            &self.budget,
        );
        warn_of_unset(line, &variables, problems);
        for name in variables.unset.union(&variables.omitted) {
            problems.lack(line, Missing::Variable(name.clone()));
        }
        if let Err(ReadError::Missing(missing)) = &pairs {
            problems.lack(line, missing.clone());
        }
        let located = |problem| Fault::new(line, format!("{}: {problem}", file.display()));
        problems.check(pairs.map_err(located)).unwrap_or_default()
    }

    /// Returns `node` with variables substituted. It fails only beyond the budget, which it charges for the result
    /// and for its copy in a job.
    pub(super) fn filled(&self, node: &Node, problems: &mut Problems) -> Result<Node, Fault> {
        self.budget.take_at(node.line, 2 * VALUE)?;
        let value = match &node.value {
            Value::Null => Value::Null,
            Value::Scalar(text) => {
                let filled = self.fill(node.line, text, problems);
                self.budget.take_at(node.line, text.len() + filled.len())?;
                // Commands and lists in labels become one string for each word.
                let words = filled
                    .split([' ', ',', '\t', '\n'])
                    .filter(|word| !word.is_empty());
                self.budget.take_at(node.line, VALUE * words.count())?;
                Value::Scalar(filled)
            }
            Value::List(list) => {
                let list = list.iter().map(|node| self.filled(node, problems));
                Value::List(list.collect::<Result<_, _>>()?)
            }
            Value::Map(map) => {
                let map = map.iter().map(|(key, node)| {
                    // `extra_hosts` repeats a key for each item of its value.
                    self.budget
                        .take_each(2 * one_or_more(node).len().max(1), key.text.len());
                    let node = self.filled(node, problems)?;
                    Ok((key.clone(), node))
                });
                Value::Map(map.collect::<Result<_, _>>()?)
            }
        };
        Ok(Node { value, ..*node })
    }

    /// Substitutes the variables of a string. After an error, it returns the string as it is.
    fn fill(&self, line: usize, text: &str, problems: &mut Problems) -> String {
        let used = RefCell::new(Vec::new());
        let known = |name: &str| {
            let value = self.variable(line, name);
            match (&self.sealing, &value) {
                (Some(_), Some(value)) => used.borrow_mut().push((name.to_owned(), value.clone())),
                (Some(sealing), None) => drop(sealing.unset.borrow_mut().insert(name.to_owned())),
                (None, _) => {}
            }
            value
        };
        let mut variables = Variables::new(&known);
        let filled = variables.fill(text).map_err(|it| Fault::new(line, it));
        if let (Some(sealing), Ok(filled)) = (&self.sealing, &filled) {
            sealing.mark_text(filled, &used.borrow());
        }
        for name in &variables.unset {
            problems.lack(line, Missing::Variable(name.clone()));
        }
        let mut unset = variables.unset.iter();
        match unset
            .try_for_each(|name| self.check_unset(line, name))
            .and(filled)
        {
            Ok(filled) => {
                warn_of_unset(line, &variables, problems);
                filled
            }
            Err(fault) => {
                problems.refuse_variable(fault);
                text.to_owned()
            }
        }
    }
}

fn warn_of_unset(line: usize, variables: &Variables<'_>, problems: &mut Problems) {
    for name in &variables.unset {
        problems.warn(
            line,
            format!("the variable {name} is not set; using an empty string"),
        );
    }
}

/// Adds `offset` to all lines. Keys merged by `<<` get the line of their value.
fn shift(node: &mut Node, offset: usize) {
    node.line += offset;
    match &mut node.value {
        Value::Null | Value::Scalar(_) => {}
        Value::List(list) => list.iter_mut().for_each(|node| shift(node, offset)),
        Value::Map(map) => map.iter_mut().for_each(|(key, node)| {
            key.line = super::read::line(key, node) + offset;
            shift(node, offset);
        }),
    }
}
