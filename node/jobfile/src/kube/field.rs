//! A cursor over a manifest that records which values were read, and collects errors and warnings.
//!
//! An accessor that finds a wrong value reports it and returns nothing, so one run finds all problems. A value that no
//! accessor has read is found afterwards by [`Field::audit`], so a key cannot be dropped by omission.
//!
//! Each access counts toward the budget. Beyond it, all strings, lists and maps are empty, so every loop ends.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use starling_sorted::{SortedMap, SortedSet};

use super::harmless;
use super::merge::Origin;
use crate::budget::{Budget, ITEMS_PER_STEP, VALUE};
use crate::compose::yaml::{Key, Node, Value};
use crate::stored::StoredSecrets;

/// The steps that a search for a harmless key takes.
const HARMLESS_STEPS: usize = 40;

/// A message, ordered by the index of its file and its line.
pub(super) type Message = (usize, usize, String);

/// The state that all fields of one run share.
#[derive(Default)]
pub(super) struct Report {
    /// The values that were read, by address.
    usage: RefCell<SortedMap<*const Node, Usage>>,
    pub(super) errors: RefCell<SortedSet<Message>>,
    /// The places of each cause.
    pub(super) warnings: RefCell<SortedMap<String, SortedSet<Message>>>,
    /// The origin of each file.
    pub(super) origins: Vec<Origin>,
    pub(super) budget: Budget,
    /// The secrets of a followed project.
    pub(super) stored: Option<StoredSecrets>,
    /// The file and the line at which the budget was found to be exceeded.
    pub(super) excess_place: OnceCell<(usize, usize)>,
}

impl Report {
    /// The state of another run over the same files, within the same budget.
    pub(super) fn beside(other: &Self) -> Self {
        Self {
            origins: other.origins.clone(),
            budget: other.budget.clone(),
            stored: other.stored.clone(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Usage {
    /// A map or list whose entries are accounted for individually.
    Opened,
    /// The value and everything below it is accounted for.
    Complete,
}

/// A value of a manifest, which may be absent.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    node: Option<&'a Node>,
    /// The value's key. List items have the key of their list.
    pub(super) key: &'a str,
    /// An absent value has the line of its parent.
    pub(super) line: usize,
    file: usize,
    /// The kind and name of the object that contains the value.
    object: (&'a str, &'a str),
    report: &'a Report,
}

impl<'a> Field<'a> {
    pub(super) const fn root(node: &'a Node, file: usize, report: &'a Report) -> Self {
        Self {
            node: Some(node),
            key: "document",
            line: node.line,
            file,
            object: ("", ""),
            report,
        }
    }

    /// Names the object in the messages about this value and those below it.
    pub(super) const fn of_object(mut self, kind: &'a str, name: &'a str) -> Self {
        self.object = (kind, name);
        self
    }

    /// Accounts for one access, and for the memory of its result. Returns whether the budget holds.
    pub(super) fn take(self, bytes: usize) -> bool {
        let Report {
            budget,
            excess_place,
            ..
        } = self.report;
        let holds = budget.take(bytes) && budget.work(1);
        if !holds {
            excess_place.get_or_init(|| (self.file, self.line));
        }
        holds
    }

    pub(super) fn origin(self) -> &'a Origin {
        &self.report.origins[self.file]
    }

    pub(super) const fn stored_secrets(self) -> Option<&'a StoredSecrets> {
        self.report.stored.as_ref()
    }

    /// Whether this is a value of a stored Secret.
    pub(super) fn is_hidden(self) -> bool {
        self.object.0 == "Secret"
            && self.origin().stored_by.is_some()
            && self.node.is_some_and(crate::redact::is_placeholder)
    }

    pub(super) const fn budget(self) -> &'a Budget {
        &self.report.budget
    }

    fn value(self) -> &'a Value {
        self.node.map_or(&Value::Null, |node| &node.value)
    }

    fn mark(self, usage: Usage) {
        if let Some(node) = self.node {
            let mut all = self.report.usage.borrow_mut();
            let entry = all.entry(node).or_insert(usage);
            *entry = usage.max(*entry);
        }
    }

    fn usage(self) -> Option<Usage> {
        let all = self.report.usage.borrow();
        all.get(&std::ptr::from_ref(self.node?)).copied()
    }

    pub(super) fn was_read(self) -> bool {
        self.usage().is_some()
    }

    /// Whether the value is present and not null.
    pub(super) fn exists(self) -> bool {
        *self.value() != Value::Null
    }

    /// Whether the value is absent, or an empty string, list or map.
    pub(super) fn is_empty(self) -> bool {
        match self.value() {
            Value::Null => true,
            Value::Scalar(text) => text.is_empty(),
            Value::List(list) => list.is_empty(),
            Value::Map(map) => map.is_empty(),
        }
    }

    pub(super) fn is_map(self) -> bool {
        matches!(self.value(), Value::Map(_))
    }

    pub(super) fn is_list(self) -> bool {
        matches!(self.value(), Value::List(_))
    }

    /// Returns this value if it is not empty, and otherwise `other`. Both count as read if this one is chosen.
    pub(super) fn or(self, other: Self) -> Self {
        if self.is_empty() {
            return other;
        }
        other.accept();
        self
    }

    fn open_map(self) -> &'a [(Key, Node)] {
        let entries = match self.value() {
            _ if !self.take(0) => return &[],
            Value::Map(map) => map.as_slice(),
            _ => self.mismatch("a map"),
        };
        self.mark(Usage::Opened);
        entries
    }

    fn entry(self, (key, node): &'a (Key, Node)) -> Self {
        Self {
            node: Some(node),
            key: &key.text,
            // A key that was merged by `<<` has no line.
            line: if key.line == 0 { node.line } else { key.line },
            ..self
        }
    }

    /// Returns the entries of a map.
    pub(super) fn entries(self) -> impl Iterator<Item = Self> {
        let entries = self.open_map().iter().map(move |entry| self.entry(entry));
        entries.take_while(|entry| entry.take(VALUE + entry.key.len()))
    }

    /// Returns the items of a list.
    pub(super) fn items(self) -> impl Iterator<Item = Self> {
        let items = match self.value() {
            Value::List(list) => list.as_slice(),
            _ => self.mismatch("a list"),
        };
        self.mark(Usage::Opened);
        let items = items.iter().map(move |node| Self {
            node: Some(node),
            line: node.line,
            ..self
        });
        items.take_while(|item| item.take(VALUE))
    }

    fn mismatch<T>(self, expected: &str) -> &'a [T] {
        if self.is_hidden() {
            self.accept();
        } else if self.node.is_some_and(crate::redact::is_placeholder) {
            self.refuse(crate::redact::UNFILLED);
        } else if !self.is_empty() {
            self.refuse(format!("`{}` must be {expected}", self.key));
        }
        &[]
    }

    /// Returns the entry of a map with this key.
    pub(super) fn get(self, key: &'a str) -> Self {
        let entries = self.open_map();
        self.budget().work(entries.len() / ITEMS_PER_STEP);
        let found = entries.iter().find(|(known, _)| known.text == key);
        let found = found.map(|entry| self.entry(entry));
        found.unwrap_or_else(|| Self {
            key,
            ..self.absent()
        })
    }

    /// Returns an absent value at the same line.
    pub(super) const fn absent(self) -> Self {
        Self { node: None, ..self }
    }

    /// Returns a string, which may be empty.
    pub(super) fn string(self) -> &'a str {
        if !self.take(0) {
            return "";
        }
        self.accept();
        if let Value::Scalar(text) = self.value() {
            // Annotations are split at commas.
            let commas = text.bytes().filter(|byte| *byte == b',').count();
            return if self.take(text.len() + commas * VALUE / 2) {
                text
            } else {
                ""
            };
        }
        self.mismatch::<()>("a string");
        ""
    }

    /// Returns a string that is not empty.
    pub(super) fn text(self) -> Option<&'a str> {
        Some(self.string()).filter(|text| !text.is_empty())
    }

    /// Returns a string without counting it as read.
    pub(super) fn peek(self) -> Option<&'a str> {
        match self.value() {
            Value::Scalar(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn owned(self) -> Option<String> {
        self.text().map(str::to_owned)
    }

    pub(super) fn texts(self) -> Vec<String> {
        self.items().map(|item| item.string().to_owned()).collect()
    }

    pub(super) fn pairs(self) -> BTreeMap<String, String> {
        let pair = |entry: Self| (entry.key.to_owned(), entry.string().to_owned());
        self.entries().map(pair).collect()
    }

    pub(super) fn number<T: FromStr>(self) -> Option<T> {
        let text = self.text()?;
        let number = text.parse().ok();
        if number.is_none() {
            self.refuse(format!(
                "`{}: {text}` is not an integer, or is out of range",
                self.key
            ));
        }
        number
    }

    pub(super) fn boolean(self) -> Option<bool> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => self.refused(format!("`{}` must be true or false", self.key)),
        }
    }

    pub(super) fn is_true(self) -> bool {
        self.boolean() == Some(true)
    }

    /// Returns the value if it is one of `supported`.
    pub(super) fn one_of(self, supported: &[&str]) -> Option<&'a str> {
        let text = self.text()?;
        if supported.contains(&text) {
            return Some(text);
        }
        let supported = supported.join("`, `");
        self.unsupported(format!(
            "`{}: {text}` is not supported; use one of `{supported}`",
            self.key
        ));
        None
    }

    /// Reports an error if the value is empty.
    pub(super) fn required(self) -> Self {
        if self.is_empty() {
            self.refuse(format!("`{}` is missing or empty; add it", self.key));
        }
        self
    }

    /// Refuses the key unless it is empty.
    pub(super) fn forbid(self, reason: &str) {
        if !self.is_empty() {
            self.unsupported(format!("`{}` is not supported: {reason}", self.key));
        }
    }

    /// Refuses a flag that is true.
    pub(super) fn forbid_true(self, reason: &str) {
        if self.is_true() {
            self.forbid(reason);
        }
    }

    /// Counts the value and everything below it as read.
    pub(super) fn accept(self) {
        self.mark(Usage::Complete);
    }

    fn message(self, text: impl Display) -> Option<Message> {
        if !self.take(0) {
            return None;
        }
        let text = match self.object {
            ("", _) => text.to_string(),
            (kind, "") => format!("{kind}: {text}"),
            (kind, name) => format!("{kind} {name}: {text}"),
        };
        self.take(3 * (VALUE + text.len()))
            .then_some((self.file, self.line, text))
    }

    /// The argument of `--ignore` for a difference at this value.
    fn ignorable(self) -> &'a str {
        if ["kind", "spec"].contains(&self.key) {
            self.object.0
        } else {
            self.key
        }
    }

    /// Whether `--ignore` names this value by its key, or by a path that ends with it.
    fn is_ignored(self) -> bool {
        let ignore = &self.origin().context.ignore;
        self.budget().search(ignore.len())
            && ignore
                .iter()
                .any(|it| harmless::ends_with(it, self.ignorable()))
    }

    /// Refuses a value that the workloads can run without, unless the user has accepted that.
    pub(super) fn unsupported(self, text: impl Display) {
        self.accept();
        if !self.is_ignored() {
            self.error(format!(
                "{text}, or accept the difference with `--ignore {}`",
                self.ignorable()
            ));
        }
    }

    /// Reports an error that covers the whole value.
    pub(super) fn refuse(self, text: impl Display) {
        self.accept();
        self.error(text);
    }

    pub(super) fn refused<T>(self, text: impl Display) -> Option<T> {
        self.refuse(text);
        None
    }

    /// Reports an error at this line. The keys below the value are still checked.
    pub(super) fn error(self, text: impl Display) {
        let message = self.message(text);
        self.report.errors.borrow_mut().extend(message);
    }

    /// Reports a difference. That of a stored object was reported when it was applied.
    pub(super) fn warn(self, text: impl Display) {
        if self.origin().stored_by.is_none()
            && !self.is_ignored()
            && let Some(message) = self.message(&text)
        {
            self.report
                .warnings
                .borrow_mut()
                .entry(text.to_string())
                .or_default()
                .insert(message);
        }
    }

    /// Refuses every key below this value that was not read and is not harmless. `path` starts with the object's kind.
    pub(super) fn audit(self, path: &str) {
        let usage = self.usage();
        if usage == Some(Usage::Complete) || self.is_empty() {
            return;
        }
        let shown = path.split_once('.').map_or(path, |(_, rest)| rest);
        // The search passes over all harmless keys.
        let reason =
            (usage.is_none() && self.budget().work(HARMLESS_STEPS)).then(|| harmless::key(path));
        match (usage, reason.flatten(), self.value()) {
            (None, Some(""), _) => {}
            (None, Some(reason), _) => self.warn(format!("`{}` has no effect: {reason}", self.key)),
            (Some(_), _, Value::List(_)) => self.items().for_each(|item| item.audit(path)),
            (Some(_), _, Value::Map(_)) => {
                let audit = |entry: Self| entry.audit(&format!("{path}.{}", entry.key));
                self.entries().for_each(audit);
            }
            _ => self.unsupported(format!(
                "`{shown}` is not supported, and ignoring it could change behaviour or access; remove it"
            )),
        }
    }
}
