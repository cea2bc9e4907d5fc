//! Environment files: `.env` next to a Compose file, and the files in `env_file`. Each line is `NAME=VALUE` or `NAME`
//! alone. A quoted value may span several lines.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;

use super::sealed::Sealing;
use super::text::Variables;
use crate::Missing;
use crate::budget::{Budget, VALUE};
use crate::checkout::{self, Absence};

/// Characters that a name may have besides letters and digits.
const IN_NAMES: &str = "_.-[]";

type Pairs = Vec<(String, String)>;

#[derive(Clone, Copy)]
pub(super) enum Format {
    Dotenv,
    /// The values are literal.
    Raw,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// A commit lacks the file, and no stored secret stands for it.
    #[error("it is missing")]
    Missing(Missing),
    #[error("{0}")]
    Invalid(String),
}

/// Whether an optional file is to be read. One that a commit has only as ciphertext or as a link is not skipped silently.
pub(super) fn is_present(file: &Path, sealing: Option<&Sealing>) -> bool {
    match checkout::absence(file) {
        None if file.exists() => !file.is_dir(),
        None | Some(Absence::Outside) => sealing.is_some_and(|sealing| sealing.file(file).is_ok()),
        Some(_) => true,
    }
}

/// Reads a file, or the secret that stands for it. References are looked up in `variables`, then in the file's earlier
/// lines.
pub(super) fn read(
    file: &Path,
    format: Format,
    variables: &mut Variables<'_>,
    sealing: Option<&Sealing>,
    budget: &Budget,
) -> Result<Pairs, ReadError> {
    let replacement = sealing.filter(|_| checkout::lacks(file));
    let text = match replacement {
        Some(sealing) => sealing.file(file).map_err(ReadError::Missing)?,
        None => {
            crate::text_file::read(file).map_err(|error| ReadError::Invalid(error.to_string()))?
        }
    };
    let references = RefCell::new(Vec::new());
    let value = |name: &str| {
        let value = (variables.value)(name);
        references
            .borrow_mut()
            .extend(sealing.and_then(|sealing| sealing.secret_value(name, value.as_deref()?)));
        value
    };
    let mut own = Variables::new(&value);
    let pairs = match format {
        Format::Dotenv => parse(&text, &mut own, budget),
        Format::Raw => parse_raw(&text, &mut own, budget),
    };
    if let Some(name) = own
        .unset
        .union(&own.omitted)
        .next()
        .filter(|_| replacement.is_some())
    {
        // The name may be a part of a password.
        let uses = [format!("${name}"), format!("${{{name}")];
        let is_use =
            |line: &str| line.trim() == name || uses.iter().any(|text| line.contains(text));
        let line = text.lines().position(is_use).unwrap_or_default() + 1;
        return Err(ReadError::Invalid(format!(
            "its stored secret uses an unset variable at line {line}; set that, or put a value with `$` in single quotes"
        )));
    }
    variables.unset.extend(own.unset);
    variables.omitted.extend(own.omitted);
    let pairs = pairs.map_err(|problem| match replacement {
        // The rest would quote the line.
        Some(_) => format!(
            "its stored secret is invalid at {}",
            problem.split(':').next().unwrap_or_default()
        ),
        None => problem,
    });
    let pairs = pairs.map_err(ReadError::Invalid)?;
    if let Some(sealing) = sealing {
        let references = references.borrow();
        for (name, value) in &pairs {
            if replacement.is_some() || references.iter().any(|secret| value.contains(secret)) {
                sealing.mark_variable(name, value);
            }
        }
    }
    Ok(pairs)
}

fn parse_raw(text: &str, variables: &mut Variables<'_>, budget: &Budget) -> Result<Pairs, String> {
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.filter_map(|line| match line.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((line.to_owned(), variables.inherit(line)?)),
    });
    budget.admit(text);
    pairs.map(|pair| charged(pair, budget)).collect()
}

/// Accounts for a variable.
fn charged(pair: (String, String), budget: &Budget) -> Result<(String, String), String> {
    budget.take(3 * VALUE + 2 * pair.0.len() + pair.1.len());
    budget
        .check()
        .map(|()| pair)
        .map_err(|excess| excess.to_string())
}

pub(super) fn parse(
    text: &str,
    variables: &mut Variables<'_>,
    budget: &Budget,
) -> Result<Vec<(String, String)>, String> {
    budget.admit(text);
    let text = &text.replace("\r\n", "\n")[..];
    let mut pairs: Vec<(String, String)> = Vec::new();
    // The position of the last pair with each name.
    let mut positions: HashMap<&str, usize> = HashMap::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return Ok(pairs);
        }
        if rest.starts_with('#') {
            rest = after_line(rest);
            continue;
        }
        let located = |problem: String| {
            let line = 1 + text[..text.len() - rest.len()].matches('\n').count();
            format!("line {line}: {problem}")
        };
        let whole = rest.lines().next().unwrap_or_default();
        let exported = whole
            .strip_prefix("export")
            .filter(|name| name.starts_with([' ', '\t']));
        let line = exported.map_or(whole, str::trim_start);
        let end = line.find(['=', ':']).unwrap_or(line.len());
        let name = line[..end].trim();
        let letter = |c: char| c.is_alphanumeric() || IN_NAMES.contains(c);
        if name.is_empty() || !name.chars().all(letter) {
            let shown: String = name.chars().take(60).collect();
            return Err(located(format!(
                "`{shown}` is not a valid variable name; expected NAME=VALUE"
            )));
        }
        let (value, after) = if end == line.len() {
            budget.take(VALUE + name.len());
            (variables.inherit(name), after_line(rest))
        } else {
            let at = whole.len() - line.len() + end + 1;
            let earlier = |name: &str| positions.get(name).map(|at| pairs[*at].1.clone());
            let (value, after) =
                value(&rest[at..], &earlier, variables, budget).map_err(located)?;
            (Some(value), after)
        };
        if let Some(value) = value {
            positions.insert(name, pairs.len());
            pairs.push(charged((name.to_owned(), value), budget).map_err(located)?);
        }
        rest = after;
    }
}

/// Returns the text after the first line.
fn after_line(text: &str) -> &str {
    text.split_once('\n').map_or("", |(_, after)| after)
}

/// Parses the value at the start of `text`. Returns it with the text after its last line.
fn value<'a>(
    text: &'a str,
    earlier: &dyn Fn(&str) -> Option<String>,
    variables: &mut Variables<'_>,
    budget: &Budget,
) -> Result<(String, &'a str), String> {
    let mut fill = |text: &str| {
        let known = |name: &str| {
            let value = budget
                .holds()
                .then(|| (variables.value)(name).or_else(|| earlier(name)));
            value.flatten().filter(|value| budget.take(value.len()))
        };
        let mut all = Variables::new(&known);
        let filled = all.fill(text);
        budget.take_each(all.unset.len(), 4 * VALUE);
        variables.unset.extend(all.unset);
        filled
    };
    let begin = text.trim_start_matches([' ', '\t']);
    let Some(quote) = begin
        .chars()
        .next()
        .filter(|first| ['"', '\''].contains(first))
    else {
        let line = text.lines().next().unwrap_or_default();
        // `#` starts a comment only after whitespace.
        let end = line
            .match_indices('#')
            .find(|(at, _)| line[..*at].ends_with([' ', '\t']));
        let value = end.map_or(line, |(at, _)| &line[..at]);
        return Ok((fill(value.trim())?, after_line(text)));
    };
    let mut inside = String::new();
    let mut letters = begin[1..].char_indices();
    let end = loop {
        let Some((at, letter)) = letters.next() else {
            return Err(format!("the value has no closing {quote}"));
        };
        match letter {
            '\\' => match letters.next() {
                Some((_, next)) if next == quote => inside.push(quote),
                Some((_, next)) if quote == '"' => inside.push_str(&escaped(next)),
                Some((_, next)) => inside.extend(['\\', next]),
                None => {}
            },
            letter if letter == quote => break at,
            letter => inside.push(letter),
        }
    };
    let after = &begin[1 + end + 1..];
    let line = after.lines().next().unwrap_or_default().trim();
    if !line.is_empty() && !line.starts_with('#') {
        return Err(format!(
            "unexpected text after the closing {quote}; quote the whole value"
        ));
    }
    let value = if quote == '"' { fill(&inside)? } else { inside };
    Ok((value, after_line(after)))
}

/// Returns the expansion of a backslash escape inside double quotes.
fn escaped(letter: char) -> String {
    match letter {
        'n' => "\n".to_owned(),
        'r' => "\r".to_owned(),
        't' => "\t".to_owned(),
        '\\' => "\\".to_owned(),
        // Keep the dollar sign literal during substitution.
        '$' => "$$".to_owned(),
        other => format!("\\{other}"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn outside(name: &str) -> Option<String> {
        (name == "SHELL_HAS").then(|| "it".to_owned())
    }

    fn parsed(text: &str) -> Result<Vec<(String, String)>, String> {
        parse(text, &mut Variables::new(&outside), &Budget::default())
    }

    #[test]
    fn values_follow_the_env_file_format() {
        for (line, value) in [
            ("A=b", "b"),
            ("A=", ""),
            ("A = b c ", "b c"),
            ("export A=b", "b"),
            ("export\tA='b'", "b"),
            ("A: b", "b"),
            ("A=b # comment", "b"),
            ("A=b# no comment", "b# no comment"),
            ("A= # comment", ""),
            ("A=#b", "#b"),
            ("A='secret' # change it", "secret"),
            ("A=\"My site\"   # shown on top", "My site"),
            ("A=\"b # c\"#d", "b # c"),
            ("A=\"print \\\"hi\\\"\\tnow\\\\\"", "print \"hi\"\tnow\\"),
            ("A='it\\'s me'", "it's me"),
            ("A='b\\nc'", "b\\nc"),
            ("A=b\\nc", "b\\nc"),
            ("A=\"\\w\"", "\\w"),
            ("A=a$$b", "a$b"),
            ("A=\"\\$b\"", "$b"),
            ("A=5$", "5$"),
            ("A=${SHELL_HAS}/$SHELL_HAS", "it/it"),
            ("A=\"${SHELL_HAS}\"", "it"),
            ("A='${SHELL_HAS}'", "${SHELL_HAS}"),
            ("A=\"two\nlines # here\"\n", "two\nlines # here"),
            ("\u{a0}A=b\r", "b"),
            ("A='b'\r", "b"),
            ("A=x=y", "x=y"),
            ("A={\"a\": \"b\"}", "{\"a\": \"b\"}"),
        ] {
            let text = format!("# first\n\n{line}\nZ=last");
            let pairs = parsed(&text).unwrap_or_else(|error| panic!("{line}: {error}"));
            let expected = [("A", value), ("Z", "last")].map(|(k, v)| (k.to_owned(), v.to_owned()));
            assert_eq!(pairs, expected, "{line}");
        }
    }

    #[test]
    fn references_use_earlier_lines_and_bare_names_use_the_environment() {
        let text = "HOST=db\nURL=http://${HOST}:80/\nSHELL_HAS\nNONE\nHOST=b\nX=$HOST\nY=$NONE";
        let mut variables = Variables::new(&outside);
        let pairs = parse(text, &mut variables, &Budget::default()).unwrap();
        let shown: Vec<String> = pairs.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let expected = [
            "HOST=db",
            "URL=http://db:80/",
            "SHELL_HAS=it",
            "HOST=b",
            "X=b",
            "Y=",
        ];
        assert_eq!(shown, expected);
        assert!(variables.unset.iter().eq(["NONE"]));
    }

    #[test]
    fn syntax_errors_report_their_line() {
        for (text, part) in [
            ("A=1\nnot a name\n", "line 2: `not a name`"),
            ("A='1\n2'\n=b", "line 3"),
            ("A=1\nB='no end\nC=1", "line 2: the value"),
            ("A='b'c", "line 1: unexpected text"),
            ("A=${b", "line 1"),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
