//! Parsers for the basic values of a Compose file: strings, numbers, booleans, lists and maps.

use starling_api::Quantity;

use super::text::words;
use super::yaml::{Fault, Key, Node, Value};

/// Warnings collected while reading a file.
pub(crate) type Warnings = Vec<Fault>;

/// Returns the error for an unsupported key, named by its full path.
pub(crate) fn unknown(key: &Key, node: &Node, path: &str) -> Fault {
    let text =
        format!("`{path}` is not supported, and ignoring it would change what runs; remove it");
    Fault::new(line(key, node), text)
}

/// Returns the line of a key. A key merged by `<<` uses the line of its value.
pub(crate) const fn line(key: &Key, node: &Node) -> usize {
    if key.line == 0 { node.line } else { key.line }
}

pub(crate) fn map<'a>(node: &'a Node, what: &str) -> Result<&'a [(Key, Node)], Fault> {
    match &node.value {
        Value::Map(map) => Ok(map),
        // A missing value is an empty map.
        Value::Null => Ok(&[]),
        Value::Scalar(text) if text.is_empty() => Ok(&[]),
        _ => Err(Fault::new(node.line, format!("{what} must be a map"))),
    }
}

/// Iterates over a map's entries, skipping null or empty values and `x-` extension keys.
pub(crate) fn options<'a>(
    node: &'a Node,
    what: &str,
) -> Result<impl Iterator<Item = (&'a Key, &'a Node)>, Fault> {
    let all = map(node, what)?.iter().map(|(key, node)| (key, node));
    Ok(all.filter(|(key, node)| !node.is_empty() && !key.text.starts_with("x-")))
}

pub(crate) fn items<'a>(node: &'a Node, what: &str) -> Result<&'a [Node], Fault> {
    match &node.value {
        Value::List(list) => Ok(list),
        Value::Null => Ok(&[]),
        _ => Err(Fault::new(node.line, format!("{what} must be a list"))),
    }
}

pub(crate) fn scalar(node: &Node) -> Result<String, Fault> {
    match &node.value {
        Value::Scalar(text) => Ok(text.clone()),
        Value::Null => Ok(String::new()),
        _ if crate::redact::is_placeholder(node) => {
            Err(Fault::new(node.line, crate::redact::UNFILLED))
        }
        _ => Err(Fault::new(node.line, "expected a string")),
    }
}

/// Parses a string or a list of strings.
pub(super) fn texts(node: &Node) -> Result<Vec<String>, Fault> {
    match &node.value {
        Value::List(list) => list.iter().map(scalar).collect(),
        Value::Null => Ok(Vec::new()),
        _ => Ok(vec![scalar(node)?]),
    }
}

pub(super) fn command(node: &Node) -> Result<Vec<String>, Fault> {
    match &node.value {
        Value::Scalar(text) => words(text).map_err(|problem| Fault::new(node.line, problem)),
        _ => texts(node),
    }
}

pub(crate) fn boolean(node: &Node) -> Result<bool, Fault> {
    let text = scalar(node)?;
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Ok(true),
        "false" | "no" | "off" | "n" | "0" => Ok(false),
        _ => Err(Fault::new(
            node.line,
            format!("`{text}`: expected true or false"),
        )),
    }
}

pub(crate) fn number(node: &Node) -> Result<u32, Fault> {
    let text = scalar(node)?;
    let number = text.parse();
    number.map_err(|_| Fault::new(node.line, format!("`{text}` is not a non-negative integer")))
}

/// Parses a limit. 0 and -1 mean unlimited.
pub(super) fn limit(node: &Node) -> Result<Option<u32>, Fault> {
    if scalar(node)?.trim() == "-1" {
        return Ok(None);
    }
    Ok(Some(number(node)?).filter(|number| *number > 0))
}

/// Parses a memory size; Compose's `64m` is `64MiB`. Returns `None` for zero.
pub(super) fn memory(node: &Node) -> Result<Option<Quantity>, Fault> {
    let text = scalar(node)?;
    let lower = text.trim().to_ascii_lowercase();
    let end = lower.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (amount, unit) = lower.split_at(end.unwrap_or(lower.len()));
    let unit = match unit.trim() {
        "" | "b" => Some(""),
        "k" | "kb" | "kib" => Some("KiB"),
        "m" | "mb" | "mib" => Some("MiB"),
        "g" | "gb" | "gib" => Some("GiB"),
        "t" | "tb" | "tib" => Some("TiB"),
        _ => None,
    };
    let number = amount.parse::<f64>().ok();
    let (Some(number), Some(unit)) = (number, unit) else {
        let text = format!("`{text}`: expected a number with b, k, m or g, for example 512m");
        return Err(Fault::new(node.line, text));
    };
    Ok((number > 0.0).then(|| Quantity::Text(format!("{amount}{unit}"))))
}

/// Parses a memory size into bytes. Returns `None` for zero.
pub(super) fn bytes(node: &Node) -> Result<Option<u64>, Fault> {
    let size = memory(node)?.map(|size| size.disk("size")).transpose();
    size.map_err(|error| Fault::new(node.line, error.to_string()))
}

/// Parses `external`. Returns the flag and the name from the legacy `external: {name: ...}` form.
pub(super) fn external(node: &Node) -> Result<(bool, Option<String>), Fault> {
    if !matches!(node.value, Value::Map(_)) {
        return Ok((boolean(node)?, None));
    }
    let mut name = None;
    for (key, node) in options(node, "`external`")? {
        match key.text.as_str() {
            "name" => name = Some(scalar(node)?),
            other => return Err(unknown(key, node, &format!("external.{other}"))),
        }
    }
    Ok((true, name))
}

/// Converts a Compose duration such as `1m30s` to milliseconds.
pub(super) fn span(node: &Node) -> Result<Quantity, Fault> {
    let text = scalar(node)?;
    let millis = millis(&text).ok_or_else(|| {
        let text = format!("`{text}`: expected a duration such as 500ms, 30s or 1m30s");
        Fault::new(node.line, text)
    })?;
    Ok(Quantity::Text(format!("{millis}ms")))
}

/// Compose requires a unit, except for zero.
fn millis(text: &str) -> Option<u64> {
    let has_unit = text.trim() == "0" || text.contains(char::is_alphabetic);
    let duration = starling_units::parse_duration(text).ok()?;
    let millis = u64::try_from((duration.as_micros() + 500) / 1_000).ok();
    millis.filter(|millis| has_unit && *millis < 1_000_000_000_000)
}

/// Parses a map or a list of `KEY=VALUE`. `alone` supplies the value for a key that has none, given its line.
pub(super) fn pairs(
    node: &Node,
    mut alone: impl FnMut(usize, &str) -> Option<String>,
) -> Result<Vec<(String, String)>, Fault> {
    let mut pairs = Vec::new();
    let mut add = |line, key: &str, value: Option<String>| {
        let value = value.or_else(|| alone(line, key));
        pairs.extend(value.map(|value| (key.to_owned(), value)));
    };
    if let Value::Map(map) = &node.value {
        for (key, node) in map {
            let value = (node.value != Value::Null).then(|| scalar(node));
            add(key.line, &key.text, value.transpose()?);
        }
        return Ok(pairs);
    }
    for node in super::merge::one_or_more(node) {
        let text = scalar(node)?;
        match text.split_once('=') {
            Some((key, value)) => add(node.line, key, Some(value.to_owned())),
            None if text.is_empty() => {}
            None => add(node.line, &text, None),
        }
    }
    Ok(pairs)
}

/// Parses labels, whose value is empty by default.
pub(super) fn labels(node: &Node) -> Result<Vec<(String, String)>, Fault> {
    pairs(node, |_, _| Some(String::new()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn compound_durations_are_parsed() {
        for (text, expected) in [
            ("500ms", Some(500)),
            ("1m30s", Some(90_000)),
            ("2h", Some(7_200_000)),
            ("1.5s", Some(1_500)),
            ("0s", Some(0)),
            ("0", Some(0)),
            ("90", None),
            ("", None),
            ("s", None),
            ("1d", Some(86_400_000)),
            ("1s1", None),
            ("999999999999h", None),
        ] {
            assert_eq!(millis(text), expected, "{text}");
        }
    }
}
