//! Variable substitution and command splitting for Compose files.

use std::collections::BTreeSet;

/// Maximum nesting depth of variables in default values.
const MAX_NESTED: usize = 8;

/// A source of variable values.
pub(super) struct Variables<'a> {
    pub(super) value: &'a dyn Fn(&str) -> Option<String>,
    /// Variables that were referenced but not set.
    pub(super) unset: BTreeSet<String>,
    /// Names without a value in an environment file, which were omitted because they are not set.
    pub(super) omitted: BTreeSet<String>,
}

impl<'a> Variables<'a> {
    pub(super) const fn new(value: &'a dyn Fn(&str) -> Option<String>) -> Self {
        Self {
            value,
            unset: BTreeSet::new(),
            omitted: BTreeSet::new(),
        }
    }

    /// Returns the value for a name that an environment file lists without one.
    pub(super) fn inherit(&mut self, name: &str) -> Option<String> {
        let value = (self.value)(name);
        if value.is_none() {
            self.omitted.insert(name.to_owned());
        }
        value
    }

    /// Substitutes `$NAME` and `${NAME}`, with Compose's modifiers: `-` gives a default, `+` an alternative if the
    /// variable is set, and `?` an error if it is not. With a leading colon, an empty variable counts as unset. `$$`,
    /// and a `$` that starts no name, are literal dollar signs. Unset variables expand to an empty string.
    pub(super) fn fill(&mut self, text: &str) -> Result<String, String> {
        self.fill_at(text, 0)
    }

    fn fill_at(&mut self, text: &str, depth: usize) -> Result<String, String> {
        if depth > MAX_NESTED {
            return Err("variables are nested too deeply".to_owned());
        }
        let mut filled = String::new();
        let mut rest = text;
        // A default such as `$2a$14$xyz` is a password hash, not a string with variables.
        let has_names = depth == 0 || !has_lone_dollar(text);
        while let Some((before, after)) = rest.split_once('$') {
            filled.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                filled.push('$');
                rest = after;
            } else if let Some(after) = after.strip_prefix('{') {
                let end =
                    end_of(after).ok_or_else(|| format!("`${{{after}` has no closing brace"))?;
                filled.push_str(&self.braced(&after[..end], depth)?);
                rest = &after[end + 1..];
            } else {
                let (name, after) = after.split_at(name_length(after));
                let is_name = !name.is_empty() && has_names;
                match (self.value)(name).filter(|_| !name.is_empty()) {
                    Some(value) => filled.push_str(&value),
                    None if is_name => {
                        self.unset.insert(name.to_owned());
                    }
                    None => {
                        filled.push('$');
                        filled.push_str(name);
                    }
                }
                rest = after;
            }
        }
        filled.push_str(rest);
        Ok(filled)
    }

    fn braced(&mut self, inside: &str, depth: usize) -> Result<String, String> {
        let (name, modifier) = inside.split_at(name_length(inside));
        let set = (self.value)(name).filter(|_| !name.is_empty());
        if modifier.is_empty() && !name.is_empty() {
            return Ok(set.unwrap_or_else(|| {
                self.unset.insert(name.to_owned());
                String::new()
            }));
        }
        let (modifier, set) = match modifier.strip_prefix(':') {
            Some(modifier) => (modifier, set.filter(|value| !value.is_empty())),
            None => (modifier, set),
        };
        match (modifier.chars().next(), set) {
            _ if name.is_empty() => {}
            (Some('-' | '?'), Some(set)) => return Ok(set),
            (Some('-'), None) | (Some('+'), Some(_)) => {
                return self.fill_at(&modifier[1..], depth + 1);
            }
            (Some('+'), None) => return Ok(String::new()),
            (Some('?'), None) => {
                self.unset.insert(name.to_owned());
                let complaint = self.fill_at(&modifier[1..], depth + 1)?;
                return Err(format!("the variable {name} is not set: {complaint}"));
            }
            _ => {}
        }
        Err(format!(
            "`${{{inside}}}` is not a valid substitution; use ${{NAME}}, ${{NAME:-DEFAULT}}, or $$ for a dollar sign"
        ))
    }
}

/// Returns the length of the variable name at the start of `text`, or 0 if there is none.
fn name_length(text: &str) -> usize {
    let letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return 0;
    }
    text.find(|c| !letter(c)).unwrap_or(text.len())
}

/// Whether `text` has a `$` that starts neither a variable nor `$$`.
fn has_lone_dollar(text: &str) -> bool {
    let mut rest = text;
    while let Some((_, after)) = rest.split_once('$') {
        match after.strip_prefix('$') {
            Some(after) => rest = after,
            None if after.starts_with('{') || name_length(after) > 0 => rest = after,
            None => return true,
        }
    }
    false
}

/// Returns the offset of the brace that closes a `${` just before `text`.
fn end_of(text: &str) -> Option<usize> {
    let mut open = 0;
    let mut dollar = false;
    for (at, c) in text.char_indices() {
        match c {
            '{' if dollar => open += 1,
            '}' if open == 0 => return Some(at),
            '}' => open -= 1,
            _ => {}
        }
        dollar = c == '$';
    }
    None
}

/// Splits a command into words as a shell does, without expanding variables.
pub(crate) fn words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut letters = text.chars();
    while let Some(c) = letters.next() {
        match (quote, c) {
            (Some(q), c) if c == q => quote = None,
            (Some('"') | None, '\\') => {
                let next = letters.next().ok_or("the command ends with a backslash")?;
                // Line continuation.
                if next == '\n' {
                    continue;
                }
                let word = word.get_or_insert_default();
                // Inside double quotes, a backslash escapes only special characters.
                if quote.is_some() && !matches!(next, '"' | '\\' | '$' | '`') {
                    word.push('\\');
                }
                word.push(next);
            }
            (Some(_), c) => word.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (None, c) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err("a quotation mark is not closed".to_owned());
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value(name: &str) -> Option<String> {
        match name {
            "A" => Some("x".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    fn fill(text: &str) -> Result<String, String> {
        Variables::new(&value).fill(text)
    }

    #[test]
    fn variables_are_substituted() {
        for (text, filled) in [
            ("$A-${A}", "x-x"),
            ("${B:-d} ${EMPTY:-d} ${EMPTY-d}!", "d d !"),
            ("${B:-${A}/$A} ${B-${C:-}}.", "x/x ."),
            (
                "${A:+y}${B:+y}${EMPTY+z}${EMPTY:+z} ${A:?no} ${EMPTY?no}",
                "yz x ",
            ),
            ("$$A 5$$", "$A 5$"),
            ("", ""),
            // A `$` that starts no name is literal.
            ("^https?://x$", "^https?://x$"),
            (
                "$(date) $! $1 {print $2} 5$ ",
                "$(date) $! $1 {print $2} 5$ ",
            ),
            ("${B:-$2a$14$abcdefgh}", "$2a$14$abcdefgh"),
        ] {
            assert_eq!(fill(text).unwrap(), filled, "{text}");
        }
        for text in [
            "${A",
            "${B:?no}",
            "${EMPTY:?no}",
            "${}",
            "${A*b}",
            "${:-a}",
            "${1:-a}",
        ] {
            assert!(fill(text).is_err(), "{text}");
        }
    }

    #[test]
    fn unset_variables_are_empty_and_recorded() {
        let mut variables = Variables::new(&value);
        for (text, filled) in [
            ("v$B", "v"),
            ("${C}!", "!"),
            ("${D:-$E}", ""),
            ("${F:-}${G+x}", ""),
        ] {
            assert_eq!(variables.fill(text).unwrap(), filled, "{text}");
        }
        assert!(
            variables.unset.iter().eq(["B", "C", "E"]),
            "{:?}",
            variables.unset
        );
    }

    #[test]
    fn nesting_is_limited() {
        let deep = format!("{}x{}", "${B:-".repeat(100), "}".repeat(100));
        assert!(fill(&deep).unwrap_err().contains("deeply"));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[$\\{}A1:?+a-]{0,24}") {
            let _ = fill(&text);
            let _ = words(&text);
        }
    }

    #[test]
    fn commands_are_split_as_a_shell_does() {
        for (text, split) in [
            ("a  b\tc", &["a", "b", "c"][..]),
            ("sh -c 'echo \"x\" y'", &["sh", "-c", "echo \"x\" y"]),
            ("\"a\\\"b\" c\\ d ''", &["a\"b", "c d", ""]),
            (
                r#"sh -c "printf 'a\nb\n' | grep '^\w' \$x \\""#,
                &["sh", "-c", r"printf 'a\nb\n' | grep '^\w' $x \"],
            ),
            ("a \\\n b\\\nc '\\n'", &["a", "bc", "\\n"]),
            ("", &[]),
        ] {
            assert_eq!(words(text).unwrap(), split, "{text}");
        }
        assert!(words("a 'b").is_err() && words("a\\").is_err());
    }
}
