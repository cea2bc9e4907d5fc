//! Real files use any indentation inside brackets and quotes, but the parser rejects lines that are not indented more
//! than their block. One pass finds all such lines.

use crate::budget::Budget;

/// Maximum indentation that a line gets.
const MAX_INDENT: usize = 256;

/// Returns the text with those lines indented. `None` if there is none, or the budget is exceeded.
pub(super) fn repaired(text: &str, budget: &Budget) -> Option<String> {
    let (mut lexer, mut repaired) = (Lexer::default(), String::new());
    let spaces = " ".repeat(MAX_INDENT);
    for line in text.split_inclusive('\n') {
        let missing = lexer.line(line);
        if !budget.take(2 * (missing + line.len())) {
            return None;
        }
        repaired.push_str(&spaces[..missing]);
        repaired.push_str(line);
    }
    (repaired.len() > text.len()).then_some(repaired)
}

/// Returns the first line on which brackets are nested more than `limit` deep.
pub(super) fn line_deeper_than(text: &str, limit: usize) -> Option<usize> {
    let mut lexer = Lexer::default();
    let at = text.split_inclusive('\n').position(|line| {
        lexer.line(line);
        lexer.deepest > limit
    });
    at.map(|at| at + 1)
}

fn is_blank(byte: Option<&u8>) -> bool {
    byte.is_none_or(u8::is_ascii_whitespace)
}

/// Follows as much of YAML's syntax as is needed to find the brackets and quotes that are not plain text.
#[derive(Default)]
struct Lexer {
    /// The smallest column of a value of the innermost block: one more than that of its key or dash.
    block: usize,
    /// Whether the lines of that value continue a block scalar or a plain scalar.
    is_in_scalar: bool,
    brackets: usize,
    /// The maximum of `brackets` in the current document.
    deepest: usize,
    quote: Option<u8>,
    /// Whether a plain scalar has started since the last indicator.
    is_plain: bool,
}

impl Lexer {
    const fn is_enclosed(&self) -> bool {
        self.brackets > 0 || self.quote.is_some()
    }

    /// Reads a line, and returns the indentation that it lacks.
    fn line(&mut self, line: &str) -> usize {
        let indent = line.bytes().take_while(|byte| *byte == b' ').count();
        let is_marker = (line.starts_with("---") || line.starts_with("..."))
            && is_blank(line.as_bytes().get(3));
        let mut missing = 0;
        if is_marker {
            *self = Self::default();
            self.scan(line.as_bytes(), 3);
        } else if self.is_enclosed() {
            missing = (self.block + 1).min(MAX_INDENT).saturating_sub(indent);
            self.scan(line.as_bytes(), indent);
        } else if !(self.is_in_scalar && (indent >= self.block || line.trim_ascii().is_empty())) {
            self.is_in_scalar = false;
            self.scan(line.as_bytes(), indent);
        }
        missing
    }

    fn scan(&mut self, line: &[u8], mut at: usize) {
        // The column of the value that may turn out to be a key.
        let mut start = None;
        self.is_plain &= self.is_enclosed();
        while let Some(&byte) = line.get(at) {
            let (column, ends_word) = (at, is_blank(line.get(at + 1)));
            at += 1;
            if let Some(quote) = self.quote {
                at += usize::from(quote == b'"' && byte == b'\\');
                // `''` closes and opens a quote.
                self.quote = Some(quote).filter(|quote| *quote != byte);
                continue;
            }
            let is_block = self.brackets == 0;
            match byte {
                _ if byte.is_ascii_whitespace() => continue,
                b'#' if column == 0 || is_blank(line.get(column - 1)) => break,
                b':' | b'-' | b'?' if is_block && ends_word && (byte == b':' || !self.is_plain) => {
                    (self.block, self.is_plain) = (start.take().unwrap_or(column) + 1, false);
                    continue;
                }
                _ if is_block && self.is_plain => {}
                b'[' | b'{' => (self.brackets, self.is_plain) = (self.brackets + 1, false),
                b']' | b'}' if !is_block => {
                    (self.brackets, self.is_plain) = (self.brackets - 1, false)
                }
                b',' if !is_block => self.is_plain = false,
                b':' | b'?' if !is_block => self.is_plain &= !(ends_word && byte == b':'),
                _ if self.is_plain => {}
                b'"' | b'\'' => self.quote = Some(byte),
                b'&' | b'!' => {
                    let is_part =
                        |byte: &&u8| !byte.is_ascii_whitespace() && !b",[]{}".contains(byte);
                    at += line[at..].iter().take_while(is_part).count();
                }
                // This includes the header of a block scalar.
                _ => self.is_plain = true,
            }
            start.get_or_insert(column);
            self.deepest = self.deepest.max(self.brackets);
        }
        self.is_in_scalar = self.is_plain && !self.is_enclosed();
    }
}
