//! Writes JSON, text and colours to standard output and error. A broken pipe ends the command quietly, without a panic.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use serde::Serialize;

pub(crate) use starling_api::text::plain;

/// Writes `value` as pretty-printed JSON.
pub fn json(value: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_string_pretty(value).map_err(io::Error::other)?;
    line(&text)
}

/// Writes `value` as one line of JSON.
pub(crate) fn json_line(value: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_string(value).map_err(io::Error::other)?;
    line(&text)
}

/// Writes `text`, adding a final newline if it has none.
pub fn line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    if !text.ends_with('\n') {
        out.write_all(b"\n")?;
    }
    out.flush()
}

/// Writes `bytes` as they are.
pub fn bytes(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}

/// Writes a message to standard error, ignoring write errors.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Formats a count with its noun: `1 task`, `3 tasks`.
pub fn count(number: u64, what: &str) -> String {
    let end = if number == 1 { "" } else { "s" };
    format!("{number} {what}{end}")
}

/// A semantic colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Busy,
    Bad,
    Dim,
    Strong,
}

/// Terminal output settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Style {
    /// Whether to use colours.
    pub(crate) colours: bool,
    /// Maximum line width, in characters.
    pub(crate) width: usize,
}

impl Style {
    /// Uses colours only on a terminal that is not dumb, and without `NO_COLOR`. The width is `COLUMNS`, else the
    /// terminal's width, else unlimited.
    pub(crate) fn of_stdout() -> Self {
        let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let asked = std::env::var("COLUMNS").ok();
        let asked = asked.and_then(|columns| columns.parse().ok());
        let terminal = || terminal_size::terminal_size_of(io::stdout());
        let width = asked.or_else(|| Some(usize::from(terminal()?.0.0)));
        Self {
            colours: io::stdout().is_terminal() && !refused && !dumb,
            width: width.filter(|width| *width > 0).unwrap_or(usize::MAX),
        }
    }

    /// `text` in a colour.
    pub(crate) fn paint(self, tone: Tone, text: &str) -> String {
        let code = match tone {
            Tone::Plain => return text.to_owned(),
            Tone::Good => "32",
            Tone::Busy => "33",
            Tone::Bad => "31",
            Tone::Dim => "2",
            Tone::Strong => "1",
        };
        if self.colours {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// Width of the label column.
const FACT: usize = 12;

/// Breaks a text into lines of at most `width` characters, between words where that is possible.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let width = width.max(FACT);
    if text.chars().count() <= width {
        return vec![text.to_owned()];
    }
    let mut lines = vec![String::new()];
    let mut used = 0;
    for word in text.split(' ') {
        let mut word: Vec<char> = word.chars().collect();
        if used > 0 && used + 1 + word.len() > width {
            lines.push(String::new());
            used = 0;
        }
        // Split a word that is longer than a line.
        while word.len() > width {
            let rest = word.split_off(width);
            lines.extend([word.into_iter().collect::<String>(), String::new()]);
            word = rest;
        }
        if let Some(line) = lines.last_mut() {
            if used > 0 {
                line.push(' ');
                used += 1;
            }
            used += word.len();
            line.extend(word);
        }
    }
    lines.retain(|line| !line.is_empty());
    lines
}

/// A page of labelled values, one per line.
pub(crate) struct Page {
    style: Style,
    text: String,
}

impl Page {
    pub(crate) fn new(style: Style) -> Self {
        Self {
            style,
            text: String::new(),
        }
    }

    /// Adds the sentence with which a page starts, and an empty line.
    pub(crate) fn lead(&mut self, sentence: &str) -> &mut Self {
        let lines = wrap(&plain(sentence), self.style.width).join("\n");
        let _ = writeln!(self.text, "{}\n", self.style.paint(Tone::Strong, &lines));
        self
    }

    /// Adds a labelled value, unless it is empty.
    pub(crate) fn fact(&mut self, name: &str, value: &str) -> &mut Self {
        if !value.is_empty() {
            let name = self.style.paint(Tone::Dim, &format!("{name:<FACT$}"));
            let room = self.style.width.saturating_sub(FACT);
            let value = wrap(&plain(value), room).join(&format!("\n{:FACT$}", ""));
            let _ = writeln!(self.text, "{name}{value}");
        }
        self
    }

    /// Adds an empty line, then `text` unchanged.
    pub(crate) fn block(&mut self, text: &str) -> &mut Self {
        let _ = writeln!(self.text, "\n{}", text.trim_end());
        self
    }

    pub(crate) fn finish(&mut self) -> String {
        std::mem::take(&mut self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_broken_between_words() {
        let text = "a node that has no room for it now";
        assert_eq!(wrap(text, 100), [text]);
        assert_eq!(wrap(text, 14), ["a node that", "has no room", "for it now"]);
        let long = "x".repeat(30);
        let lines = wrap(&format!("a {long} b"), 14);
        assert!(lines.iter().all(|line| line.len() <= 14), "{lines:?}");
        assert_eq!(lines.concat().replace(' ', ""), format!("a{long}b"));
    }
}
