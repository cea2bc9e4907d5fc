//! A YAML tree that records the line of each value. Its depth is bounded, and every value and alias counts toward the
//! budget, so a small file cannot become a large tree.

mod indent;

use std::borrow::Cow;
use std::collections::HashMap;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use starling_sorted::SortedMap;

use crate::budget::{Budget, VALUE};

/// Maximum nesting depth.
const MAX_DEPTH: usize = 64;
/// Maximum length of a key, in bytes. YAML has this limit for most keys.
const MAX_KEY: usize = 1024;
/// Maximum number of characters in a file that can start a token. Inside brackets, the parser queues all tokens before
/// it returns the first value, so the budget would come too late.
const MAX_INDICATORS: usize = 500_000;
/// Maximum number of commas, colons and question marks among them. Each of these can cause several tokens.
const MAX_SEPARATORS: usize = 250_000;

/// A value and the line on which it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) line: usize,
    pub(crate) value: Value,
    /// The merge behaviour under `extends` and in override files.
    pub(crate) merge: Merge,
}

/// The way a value combines with a base value, selected by its tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Merge {
    /// Maps and lists are merged; other values are replaced.
    #[default]
    Join,
    /// `!override`: replaces the base value.
    Replace,
    /// `!reset`: removes both values.
    Reset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// A missing value, `~` or `null`. When quoted, these are strings.
    Null,
    /// A string, number or boolean as written, except that booleans such as `True` are lowercased.
    Scalar(String),
    List(Vec<Node>),
    /// Entries in file order.
    Map(Vec<(Key, Node)>),
}

/// A key, and its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) line: usize,
    pub(crate) text: String,
}

/// An error or warning with its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) line: usize,
    pub(crate) text: String,
    /// Whether this warning applies only to clusters without cross-node name resolution.
    pub(crate) same_node_only: bool,
}

impl Fault {
    pub(crate) fn new(line: usize, text: impl Into<String>) -> Self {
        Self {
            line,
            text: text.into(),
            same_node_only: false,
        }
    }

    /// Creates a warning that applies only to clusters without cross-node name resolution.
    pub(crate) fn same_node_warning(line: usize, text: String) -> Self {
        Self {
            same_node_only: true,
            ..Self::new(line, text)
        }
    }
}

impl Budget {
    /// Fails at `line` if the budget is exceeded.
    pub(crate) fn check_at(&self, line: usize) -> Result<(), Fault> {
        self.check()
            .map_err(|excess| Fault::new(line, excess.to_string()))
    }

    /// Accounts for memory, and fails at `line` if the budget is exceeded.
    pub(crate) fn take_at(&self, line: usize, bytes: usize) -> Result<(), Fault> {
        self.take(bytes);
        self.check_at(line)
    }
}

impl Merge {
    fn of(tag: Option<&Cow<'_, Tag>>) -> Self {
        match tag {
            Some(tag) if tag.handle == "!" && tag.suffix == "override" => Self::Replace,
            Some(tag) if tag.handle == "!" && tag.suffix == "reset" => Self::Reset,
            _ => Self::Join,
        }
    }
}

impl Node {
    pub(crate) const fn new(line: usize, value: Value) -> Self {
        let merge = Merge::Join;
        Self { line, value, merge }
    }

    /// Returns the value of a key of a map, unless it is empty.
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        let Value::Map(map) = &self.value else {
            return None;
        };
        let (_, node) = map.iter().find(|(key, _)| key.text == name)?;
        (!node.is_empty()).then_some(node)
    }

    /// Whether the value is null or an empty string.
    pub(crate) fn is_empty(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Scalar(text) => text.is_empty(),
            Value::List(_) | Value::Map(_) => false,
        }
    }

    /// Returns the memory of this node and its descendants, in bytes.
    pub(super) fn size(&self) -> usize {
        VALUE
            + match &self.value {
                Value::Null => 0,
                Value::Scalar(text) => text.len(),
                Value::List(list) => list.iter().map(Self::size).sum(),
                Value::Map(map) => map
                    .iter()
                    .map(|(key, node)| VALUE + key.text.len() + node.size())
                    .sum(),
            }
    }

    fn depth(&self) -> usize {
        1 + match &self.value {
            Value::Null | Value::Scalar(_) => 0,
            Value::List(list) => list.iter().map(Self::depth).max().unwrap_or(0),
            Value::Map(map) => map.iter().map(|(_, n)| n.depth()).max().unwrap_or(0),
        }
    }
}

/// A list or a map that is being read.
struct Open {
    anchor: usize,
    node: Node,
    /// The key whose value comes next.
    key: Option<Key>,
}

/// Maximum number of documents in a file.
const MAX_DOCUMENTS: usize = 4096;

/// Parses a file with exactly one document.
pub(crate) fn read(text: &str, budget: &Budget) -> Result<Node, Fault> {
    let mut documents = documents(text, budget)?;
    match documents.len() {
        0 => Err(Fault::new(1, "the file is empty")),
        1 => Ok(documents.remove(0)),
        _ => Err(Fault::new(
            documents[1].line,
            "expected one YAML document, found a second document",
        )),
    }
}

/// Parses all documents of a file, omitting empty ones.
pub(crate) fn documents(text: &str, budget: &Budget) -> Result<Vec<Node>, Fault> {
    first_documents(text, MAX_DOCUMENTS + 1, budget)
}

/// Parses the first `count` documents that are not empty.
pub(crate) fn first_documents(
    text: &str,
    count: usize,
    budget: &Budget,
) -> Result<Vec<Node>, Fault> {
    budget.admit(text);
    budget.check_at(1)?;
    let separators = text.bytes().filter(|byte| b",:?".contains(byte));
    if text.bytes().filter(is_indicator).count() > MAX_INDICATORS
        || separators.count() > MAX_SEPARATORS
    {
        let text = format!(
            "the file has more than {MAX_INDICATORS} punctuation marks, or {MAX_SEPARATORS} commas, colons and \
             question marks; split it into several files"
        );
        return Err(Fault::new(1, text));
    }
    // The parser's time for each token grows with the depth, and it may read all of them before it returns one.
    if let Some(line) = indent::line_deeper_than(text, MAX_DEPTH) {
        return Err(too_deep(line));
    }
    let parsed = match parse(text, count, budget) {
        // The parser has no typed error kinds.
        Err(Problem::Scan(error)) if error.info().starts_with("invalid indentation") => {
            let repaired = indent::repaired(text, budget);
            budget.check_at(error.marker().line())?;
            repaired.map_or(Err(Problem::Scan(error)), |text| {
                parse(&text, count, budget)
            })
        }
        parsed => parsed,
    };
    parsed.map_err(|problem| match problem {
        Problem::Scan(error) => Fault::new(error.marker().line(), error.info()),
        Problem::Fault(fault) => fault,
    })
}

const fn is_indicator(byte: &u8) -> bool {
    matches!(
        byte,
        b',' | b':'
            | b'['
            | b']'
            | b'{'
            | b'}'
            | b'?'
            | b'&'
            | b'*'
            | b'!'
            | b'#'
            | b'"'
            | b'\''
            | b'-'
            | b'%'
    )
}

enum Problem {
    Scan(ScanError),
    Fault(Fault),
}

fn parse(text: &str, count: usize, budget: &Budget) -> Result<Vec<Node>, Problem> {
    let mut reader = Reader {
        open: Vec::new(),
        anchors: SortedMap::new(),
        budget,
        documents: 0,
        roots: Vec::new(),
    };
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(Problem::Scan)?;
        let line = span.start.line();
        reader.event(event, line).map_err(Problem::Fault)?;
        if reader.roots.len() == count {
            break;
        }
    }
    Ok(reader.roots)
}

struct Reader<'a> {
    open: Vec<Open>,
    anchors: SortedMap<usize, Node>,
    budget: &'a Budget,
    documents: usize,
    roots: Vec<Node>,
}

impl Reader<'_> {
    fn event(&mut self, event: Event<'_>, line: usize) -> Result<(), Fault> {
        let begin = |value, anchor, tag: &Option<Cow<'_, Tag>>| Open {
            anchor,
            node: Node {
                line,
                value,
                merge: Merge::of(tag.as_ref()),
            },
            key: None,
        };
        match event {
            Event::SequenceStart(anchor, tag) => {
                self.enter(begin(Value::List(vec![]), anchor, &tag))
            }
            Event::MappingStart(anchor, tag) => self.enter(begin(Value::Map(vec![]), anchor, &tag)),
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(open) => self.done(closed(open.node)?, open.anchor),
                None => Err(Fault::new(line, "unexpected end of a list or map")),
            },
            Event::Scalar(text, style, anchor, tag) => {
                self.budget.take_at(line, VALUE + text.len())?;
                // The parser's strings have spare capacity.
                let (merge, text) = (Merge::of(tag.as_ref()), Cow::Borrowed(&*text));
                let is_plain =
                    style == ScalarStyle::Plain && (tag.is_none() || merge != Merge::Join);
                let value = if is_plain && !self.wants_key() {
                    plain(text)
                } else {
                    Value::Scalar(text.into_owned())
                };
                self.done(Node { line, value, merge }, anchor)
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor);
                let node =
                    node.ok_or_else(|| Fault::new(line, "the alias is recursive or undefined"))?;
                if self.open.len() + node.depth() > MAX_DEPTH {
                    return Err(too_deep(line));
                }
                self.budget.take_at(line, node.size())?;
                let mut node = node.clone();
                node.line = line;
                self.done(node, 0)
            }
            Event::DocumentStart(_) if self.documents >= MAX_DOCUMENTS => {
                let text = format!("the file has more than {MAX_DOCUMENTS} documents");
                Err(Fault::new(line, text))
            }
            Event::DocumentEnd => {
                self.anchors.clear();
                self.documents += 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Whether the next value is a map's key.
    fn wants_key(&self) -> bool {
        let open = self.open.last();
        open.is_some_and(|open| open.key.is_none() && matches!(open.node.value, Value::Map(_)))
    }

    fn enter(&mut self, open: Open) -> Result<(), Fault> {
        if self.open.len() >= MAX_DEPTH {
            return Err(too_deep(open.node.line));
        }
        self.budget.take_at(open.node.line, VALUE)?;
        self.open.push(open);
        Ok(())
    }

    /// Adds a complete value to its parent.
    fn done(&mut self, node: Node, anchor: usize) -> Result<(), Fault> {
        let line = node.line;
        if anchor > 0 {
            self.budget.take_at(line, VALUE + node.size())?;
            self.anchors.insert(anchor, node.clone());
        }
        let Some(open) = self.open.last_mut() else {
            self.roots
                .extend((node.value != Value::Null).then_some(node));
            return Ok(());
        };
        match (&mut open.node.value, open.key.take()) {
            (Value::List(list), _) => list.push(node),
            (Value::Map(_), None) => {
                let Value::Scalar(text) = node.value else {
                    return Err(Fault::new(line, "a key must be a string"));
                };
                if text.len() > MAX_KEY {
                    return Err(Fault::new(
                        line,
                        format!("the key is too long (maximum {MAX_KEY} bytes)"),
                    ));
                }
                open.key = Some(Key { line, text });
            }
            (Value::Map(map), Some(key)) if key.text == "<<" => merge(map, node)?,
            (Value::Map(map), Some(key)) => map.push((key, node)),
            (Value::Null | Value::Scalar(_), _) => {}
        }
        Ok(())
    }
}

/// Completes a list or a map. Of the entries with one key, an explicit one overrides those merged by `<<`, and the first
/// merged one overrides the later ones.
fn closed(mut node: Node) -> Result<Node, Fault> {
    match &mut node.value {
        Value::List(list) => list.shrink_to_fit(),
        Value::Map(map) => {
            let mut known = HashMap::with_capacity(map.len());
            let keys = map.iter().map(|(key, _)| key.text.as_str()).enumerate();
            let firsts: Vec<usize> = keys
                .map(|(at, key)| *known.entry(key).or_insert(at))
                .collect();
            for (at, &first) in firsts.iter().enumerate() {
                let key = &map[at].0;
                if at == first || key.line == 0 {
                    continue;
                }
                if map[first].0.line != 0 {
                    return Err(Fault::new(
                        key.line,
                        format!("duplicate key `{}`", key.text),
                    ));
                }
                map.swap(first, at);
            }
            let mut is_first = firsts
                .into_iter()
                .enumerate()
                .map(|(at, first)| at == first);
            map.retain(|_| is_first.next().unwrap_or_default());
            map.shrink_to_fit();
        }
        Value::Null | Value::Scalar(_) => {}
    }
    Ok(node)
}

/// Interprets an unquoted scalar.
fn plain(text: Cow<'_, str>) -> Value {
    match &*text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "True" | "TRUE" => Value::Scalar("true".to_owned()),
        "False" | "FALSE" => Value::Scalar("false".to_owned()),
        _ => Value::Scalar(text.into_owned()),
    }
}

/// Adds the entries of `<<`. Their keys have line 0.
fn merge(map: &mut Vec<(Key, Node)>, node: Node) -> Result<(), Fault> {
    let line = node.line;
    let parts = match node.value {
        Value::List(list) => list,
        value => vec![Node::new(line, value)],
    };
    for part in parts {
        let Value::Map(more) = part.value else {
            return Err(Fault::new(line, "`<<` takes a map, or a list of maps"));
        };
        map.extend(
            more.into_iter()
                .map(|(key, node)| (Key { line: 0, ..key }, node)),
        );
    }
    Ok(())
}

fn too_deep(line: usize) -> Fault {
    Fault::new(
        line,
        format!("the file is nested too deeply (maximum {MAX_DEPTH} levels)"),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    fn read(text: &str) -> Result<Node, Fault> {
        super::read(text, &Budget::default())
    }

    fn documents(text: &str) -> Result<Vec<Node>, Fault> {
        super::documents(text, &Budget::default())
    }

    #[test]
    fn brackets_and_quotes_in_plain_text_are_not_repaired() {
        let texts = r#"
a: it's [one
  "two
b: |
  x: [ "
  y

c:
- >-
  - {'
- k: v # it's [
  "l [": 'a''b \' # "
  &x m[: !!str "c\"["
  ? n
  : [it's, "]", {"a":"}"}, b#c, d:e] # [
"#;
        let strict = read(&format!("{texts}z: &z [1, 2] #\n")).unwrap();
        let loose = format!("{texts}z: &z [1, # ]\n2\n]\n");
        let repaired = indent::repaired(&loose, &Budget::default()).unwrap();
        assert_eq!(repaired, format!("{texts}z: &z [1, # ]\n  2\n  ]\n"));
        assert_eq!(read(&loose).unwrap().get("b"), strict.get("b"));
    }

    #[test]
    fn lines_are_recorded_and_explicit_keys_override_merges() {
        let text = "base: &b\n  a: 1\n  b: 2\nother:\n  <<: *b\n  b: 3\nlist:\n- x\n- *b\n";
        let Value::Map(map) = read(text).unwrap().value else {
            panic!()
        };
        let lines: Vec<_> = map.iter().map(|(key, _)| key.line).collect();
        assert_eq!(lines, [1, 4, 7]);
        let Value::Map(other) = &map[1].1.value else {
            panic!()
        };
        let texts: Vec<_> = other
            .iter()
            .map(|(k, n)| (k.text.as_str(), &n.value))
            .collect();
        let scalar = |text: &str| Value::Scalar(text.to_owned());
        assert_eq!(texts, [("a", &scalar("1")), ("b", &scalar("3"))]);
    }

    #[test]
    fn only_plain_scalars_can_be_null() {
        let text = "[~, null, NULL, '', \"null\", '~', True, 'True', !!str True, Null]\n";
        let Value::List(list) = read(text).unwrap().value else {
            panic!()
        };
        let shown = list.iter().map(|node| match &node.value {
            Value::Null => "-",
            Value::Scalar(text) => text,
            _ => panic!(),
        });
        let expected = ["-", "-", "-", "", "null", "~", "true", "True", "True", "-"];
        assert_eq!(shown.collect::<Vec<_>>(), expected);
        let Value::Map(map) = read("null: 1\nTrue:\n").unwrap().value else {
            panic!()
        };
        assert_eq!(
            (map[0].0.text.as_str(), &map[1].1.value),
            ("null", &Value::Null)
        );
        assert_eq!(map[1].0.text, "True");
    }

    #[test]
    fn indentation_is_ignored_inside_brackets_and_quotes() {
        let strict = "a:\n  b: [\n    x,\n    {c: 1}\n    ]\n  d: \"y z\"\n  e: [[1]]\n";
        for loose in [
            "a:\n  b: [\n    x,\n    {c: 1}\n  ]\n  d: \"y z\"\n  e: [[1]]\n",
            "a:\n  b: [\nx,\n{\nc: 1\n}\n]\n  d: \"y\nz\"\n  e: [\n[\n1\n]\n]\n",
            "a:\r\n  b: [\r\n  x, {c: 1}\r\n  ]\r\n  d: \"y\r\nz\"\r\n  e: [[1]]\r\n",
        ] {
            let without_lines = |text| {
                let shown = format!("{:?}", read(text).unwrap());
                let parts = shown
                    .split("line: ")
                    .map(|part| part.trim_start_matches(char::is_numeric));
                parts.collect::<String>()
            };
            assert_eq!(without_lines(loose), without_lines(strict), "{loose}");
        }
        assert_eq!(read("- \"y\nz\"\n"), read("- y z\n"));
        let Value::Map(map) = read("a: [\n1\n]\nb: 2\n").unwrap().value else {
            panic!()
        };
        assert_eq!(map[1].0.line, 4);
        // Outside brackets and quotes, indentation is significant.
        for text in [
            "a:\n    b: 1\n  c: 2\n",
            "a: [\nb: 1\n",
            "a:\n  - b\n c: 1\n",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn documents_are_split_and_limited() {
        let read = documents("a: &x 1\n---\n---\nb: 2\n").unwrap();
        let lines: Vec<_> = read.iter().map(|node| node.line).collect();
        assert_eq!(lines, [1, 4]);
        // Anchors are scoped to their document.
        assert!(documents("a: &x 1\n---\nb: *x\n").is_err());
        let many = "---\na: 1\n".repeat(MAX_DOCUMENTS + 1);
        assert!(documents(&many).unwrap_err().text.contains("documents"));
    }

    #[test]
    fn alias_bombs_and_syntax_errors_report_their_line() {
        let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
        for n in 1..10 {
            let list = vec![format!("*a{}", n - 1); 10].join(",");
            writeln!(bomb, "a{n}: &a{n} [{list}]").unwrap();
        }
        let deep = format!("a: {}", "[".repeat(MAX_DEPTH + 1));
        // Few values, but long ones.
        let long = format!(
            "a: &a {}\nb: [{}]\n",
            "x".repeat(100_000),
            "*a,".repeat(9_000)
        );
        for (text, part) in [
            (bomb.as_str(), "too large"),
            (&deep, ""),
            (&long, "too large"),
            ("a: &a [*a]\n", ""),
            ("a: 1\nb: 2\na: 3\n", "duplicate key `a`"),
            ("a: [\n", ""),
            ("", "empty"),
            ("a: 1\n---\nb: 2\n", "second document"),
            ("a:\n  <<: 3\n", "`<<`"),
            ("[a]: 1\n", "must be a string"),
        ] {
            let fault = read(text).unwrap_err();
            assert!(fault.text.contains(part), "{part}: {fault:?}");
            assert!(fault.line > 0, "{fault:?}");
        }
        assert_eq!(read("a: 1\nb: 2\na: 3\n").unwrap_err().line, 3);
    }
}
