//! The items of a batch job, and their substitution into commands.

use std::ops::Range;

use starling_spec::content::CONTAINER_TASK_DIR;
use starling_spec::items::Array;
use starling_spec::job::MAX_COUNT;

use crate::listing::{self, Node};
use crate::place::{Read, checked};
use crate::{Chunk, ContentError, Kind, List};

/// Maximum size of a list of lines, in bytes.
pub const MAX_LIST_BYTES: usize = 16 << 20;
/// Maximum length of a line, in bytes.
const MAX_LINE: usize = 32 << 10;
/// Maximum number of files and directories in the listing of file items.
pub(crate) const MAX_ITEM_ENTRIES: usize = 3 * MAX_COUNT as usize;
/// The texts between braces that are placeholders.
const PLACEHOLDERS: [&str; 7] = ["", ".", "/", "//", "/.", "name", "#"];

/// All items of a job, without the data of files.
#[derive(Debug)]
pub struct ItemList(Source);

#[derive(Debug)]
enum Source {
    Array(Array),
    Lines(Vec<Box<str>>),
    /// The path, permissions and range of chunks of each file.
    Files(Vec<(String, u32, Range<usize>)>, Vec<Chunk>),
}

/// The item of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The task's index.
    pub index: u32,
    /// The number, the line, or the file's path in the task directory.
    pub text: String,
    /// The permissions and content of a file.
    pub file: Option<(u32, List)>,
}

/// Returns the items in a list of lines. Line endings, byte order marks and blank lines are not part of any item.
pub fn lines(text: &str) -> Result<Vec<&str>, ContentError> {
    let refuse = |problem: String| Err(ContentError::Items(problem));
    let mut items = Vec::new();
    for (at, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
        let line = line.trim_start_matches('\u{feff}');
        if line.len() > MAX_LINE || line.contains('\0') {
            let number = at + 1;
            return refuse(format!(
                "line {number} is longer than 32 KiB or contains a NUL byte"
            ));
        }
        if !line.trim().is_empty() {
            items.push(line);
        }
        if items.len() > MAX_COUNT as usize {
            return Err(too_many());
        }
    }
    match items.is_empty() {
        true => refuse("the list is empty; write one item per line".to_owned()),
        false => Ok(items),
    }
}

/// Returns the items in a list in which each ends with a NUL byte. Empty items are skipped.
pub fn terminated(text: &str) -> Result<Vec<&str>, ContentError> {
    let refuse = |problem: &str| Err(ContentError::Items(problem.to_owned()));
    let items = text.split('\0').filter(|item| !item.is_empty());
    let items: Vec<&str> = items.take(MAX_COUNT as usize + 1).collect();
    match items.len() {
        0 => refuse("the list is empty"),
        count if count > MAX_COUNT as usize => Err(too_many()),
        _ if items.iter().any(|item| item.len() > MAX_LINE) => {
            refuse("an item is longer than 32 KiB")
        }
        _ => Ok(items),
    }
}

pub(crate) fn too_many() -> ContentError {
    ContentError::Items(format!(
        "too many items (maximum {MAX_COUNT}); submit several jobs"
    ))
}

impl From<Array> for ItemList {
    fn from(array: Array) -> Self {
        Self(Source::Array(array))
    }
}

impl ItemList {
    /// The part of a content that [`ItemList::read`] needs: a whole list of lines, or a directory's listing.
    pub fn index(list: &List) -> Result<List, ContentError> {
        let chunks = match list.kind {
            Kind::File => &list.chunks[..],
            Kind::Folder => &list.chunks[..list.head as usize],
        };
        let index = file_of(chunks);
        if index.size() > MAX_LIST_BYTES as u64 {
            let problem = "the list is too large (maximum 16 MiB)";
            return Err(ContentError::Items(problem.to_owned()));
        }
        Ok(index)
    }

    /// Reads the lines of a file content, or the regular files of a directory content.
    pub fn read(list: &List, read: Read<'_>) -> Result<Self, ContentError> {
        let mut bytes = Vec::new();
        for chunk in &Self::index(list)?.chunks {
            bytes.extend(checked(chunk, read)?);
        }
        if list.kind == Kind::File {
            let text = String::from_utf8(bytes)
                .map_err(|_| ContentError::Items("the list is not valid UTF-8".to_owned()))?;
            let split = if text.ends_with('\0') {
                terminated
            } else {
                lines
            };
            let lines = split(&text)?.into_iter().map(Box::from);
            return Ok(Self(Source::Lines(lines.collect())));
        }
        let (mut files, mut end) = (Vec::new(), list.head as usize);
        for entry in listing::read_at_most(&bytes, MAX_ITEM_ENTRIES)? {
            let Node::File(mode, mut left) = entry.node else {
                continue;
            };
            let start = end;
            while left > 0 {
                let chunk = list.chunks.get(end);
                let rest = chunk.and_then(|chunk| left.checked_sub(chunk.len.into()));
                left = rest.ok_or(ContentError::Corrupt("the directory listing"))?;
                end += 1;
            }
            files.push((entry.path, mode, start..end));
        }
        Ok(Self(Source::Files(files, list.chunks.clone())))
    }

    /// Number of items.
    pub fn count(&self) -> u32 {
        match &self.0 {
            Source::Array(array) => array.count(),
            Source::Lines(lines) => lines.len() as u32,
            Source::Files(files, _) => files.len() as u32,
        }
    }

    /// The item of the task with this index.
    pub fn get(&self, index: u32) -> Option<Item> {
        let (text, file) = match &self.0 {
            Source::Array(array) => (array.get(index)?.to_string(), None),
            Source::Lines(lines) => (lines.get(index as usize)?.to_string(), None),
            Source::Files(files, chunks) => {
                let (path, mode, range) = files.get(index as usize)?;
                (path.clone(), Some((*mode, file_of(&chunks[range.clone()]))))
            }
        };
        Some(Item { index, text, file })
    }
}

fn file_of(chunks: &[Chunk]) -> List {
    List {
        kind: Kind::File,
        head: 0,
        chunks: chunks.to_vec(),
    }
}

/// A part of a text with placeholders.
pub(crate) enum Part<'a> {
    Text(&'a str),
    Placeholder(&'a str),
}

/// Splits a text at its placeholders. Doubled braces escape one, and `${name}` belongs to a shell.
pub(crate) fn parts(mut text: &str) -> Vec<Part<'_>> {
    fn placeholder(text: &str) -> Option<(&str, &str)> {
        let found = text.strip_prefix('{')?.split_once('}');
        found.filter(|(name, _)| PLACEHOLDERS.contains(name))
    }
    let mut parts = Vec::new();
    while let Some(at) = text.find('{') {
        let (before, open) = text.split_at(at);
        let escaped = placeholder(&open[1..]).filter(|(_, rest)| rest.starts_with('}'));
        let (part, rest) = match (placeholder(open), escaped) {
            (Some((name, rest)), _) if !before.ends_with('$') => (Part::Placeholder(name), rest),
            (_, Some((name, rest))) => (Part::Text(&open[1..name.len() + 3]), &rest[1..]),
            _ => (Part::Text("{"), &open[1..]),
        };
        parts.extend([Part::Text(before), part]);
        text = rest;
    }
    parts.push(Part::Text(text));
    parts
}

/// Whether a text contains a placeholder for the item or a part of it.
pub fn has_placeholder(text: &str) -> bool {
    let is_item = |part: &Part<'_>| matches!(part, Part::Placeholder(name) if *name != "#");
    parts(text).iter().any(is_item)
}

impl Item {
    /// Makes a file's path valid in any working directory of a container.
    #[must_use]
    pub fn in_container(mut self) -> Self {
        if self.file.is_some() {
            self.text = format!("{CONTAINER_TASK_DIR}/{}", self.text);
        }
        self
    }

    /// Replaces the placeholders in `template`, in one pass.
    pub fn substitute(&self, template: &str) -> String {
        let path = self.text.as_str();
        let (directory, base) = match path.rsplit_once('/') {
            Some(("", base)) => ("/", base),
            Some(split) => split,
            None => (".", path),
        };
        let extension = base.rfind('.').filter(|at| *at > 0);
        let stem = &base[..extension.unwrap_or(base.len())];
        let number = (u64::from(self.index) + 1).to_string();
        let text = |part| match part {
            Part::Text(text) => text,
            Part::Placeholder("") => path,
            Part::Placeholder(".") => &path[..path.len() - base.len() + stem.len()],
            Part::Placeholder("/") => base,
            Part::Placeholder("//") => directory,
            Part::Placeholder("#") => &number,
            Part::Placeholder(_) => stem,
        };
        parts(template).into_iter().map(text).collect()
    }

    /// Like [`Item::substitute`], but a file name never turns the argument into an option.
    pub fn argument(&self, template: &str) -> String {
        let argument = self.substitute(template);
        match self.file.is_some() && argument.starts_with('-') && !template.starts_with('-') {
            true => format!("./{argument}"),
            false => argument,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn item(text: &str, is_file: bool) -> Item {
        Item {
            index: 4,
            text: text.to_owned(),
            file: is_file.then(|| (0o644, file_of(&[]))),
        }
    }

    #[test]
    fn placeholders_are_replaced_in_one_pass() {
        let all = "{}|{.}|{/}|{//}|{/.}|{name}|{#}";
        for (text, template, expected) in [
            (
                "a.d/b.tar.gz",
                all,
                "a.d/b.tar.gz|a.d/b.tar|b.tar.gz|a.d|b.tar|b.tar|5",
            ),
            (".rc", all, ".rc|.rc|.rc|.|.rc|.rc|5"),
            ("/é", all, "/é|/é|é|/|é|é|5"),
            ("{name} '$x'\n{}", "<{}>", "<{name} '$x'\n{}>"),
            (
                "x",
                "{print $1} ${name} ${#} {",
                "{print $1} ${name} ${#} {",
            ),
            ("x", "{{}} {{name}} {\"a\":{}}", "{} {name} {\"a\":x}"),
        ] {
            assert_eq!(item(text, false).substitute(template), expected);
        }
        assert!(has_placeholder("a{/.}") && !has_placeholder("{#} ${name} {{}}"));
    }

    #[test]
    fn a_file_name_never_becomes_an_option() {
        assert_eq!(item("-rf", true).argument("{}"), "./-rf");
        assert_eq!(item("a/-o.jpg", true).argument("{name}.png"), "./-o.png");
        assert_eq!(item("-rf", true).argument("--in={}"), "--in=-rf");
        assert_eq!(item("-5", false).argument("{}"), "-5");
    }

    #[test]
    fn line_endings_marks_and_blank_lines_do_not_change_a_list() {
        for text in ["a\nb c\n", "\u{feff}a\r\n\r\n \t\r\nb c", "\na\rb c\r"] {
            assert_eq!(lines(text).unwrap(), ["a", "b c"]);
        }
        let most = "x\n".repeat(MAX_COUNT as usize);
        assert!(lines(&most).is_ok());
        for bad in [
            "",
            "\u{feff}\r\n",
            "a\0",
            &(most + "x"),
            &"x".repeat(MAX_LINE + 1),
        ] {
            assert!(lines(bad).is_err());
        }
    }
}
