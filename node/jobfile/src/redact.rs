//! Removes secret values from the text of Compose files and manifests.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::budget::Budget;
use crate::compose::yaml::{self, Merge, Node, Value};

/// The only item of the list that replaces a value.
const PLACEHOLDER: &str = "hidden";
pub(crate) const UNFILLED: &str =
    "`[hidden]` stands for a secret value; replace it with that value";

/// Whether a value was removed by [`without_secrets`].
pub(crate) fn is_placeholder(node: &Node) -> bool {
    let Value::List(list) = &node.value else {
        return false;
    };
    matches!(&list[..], [Node { value: Value::Scalar(text), .. }] if text == PLACEHOLDER)
}

/// The text without secret values. A file that has some is written again from its tree, because a value may be spread
/// over lines or come from an anchor. `None` if it is not YAML, or exceeds the budget.
pub fn without_secrets(text: &str, budget: &Budget) -> Option<String> {
    let (mut documents, mut values) = (yaml::documents(text, budget).ok()?, BTreeSet::new());
    documents
        .iter_mut()
        .for_each(|it| hide_secrets(it, &mut values));
    if values.is_empty() {
        return Some(text.to_owned());
    }
    let texts = documents.iter_mut().map(|document| {
        // Anchors end with their document, and an equal value in another object is no secret.
        if document.get("kind").is_none() || document.get("items").is_some() {
            hide_copies(document, &values);
        }
        &*document
    });
    rewritten(texts, budget)
}

/// The text of documents. `None` if it exceeds the budget.
pub(crate) fn rewritten<'a>(
    documents: impl Iterator<Item = &'a Node>,
    budget: &Budget,
) -> Option<String> {
    let mut text = "# Comments were removed. Replace each [hidden] with its secret value before you apply this file.".to_owned();
    for document in documents {
        text.push_str("\n---");
        write(document, 0, &mut text, budget);
    }
    budget.holds().then(|| text + "\n")
}

fn children(node: &mut Node) -> Vec<(&str, &mut Node)> {
    match &mut node.value {
        Value::List(list) => list.iter_mut().map(|it| ("", it)).collect(),
        Value::Map(map) => map.iter_mut().map(|(key, it)| (&*key.text, it)).collect(),
        Value::Null | Value::Scalar(_) => Vec::new(),
    }
}

/// Replaces all strings by a list, which the readers refuse. A string would be stored as the secret by the next `apply`.
fn hide(node: &mut Node, values: &mut BTreeSet<String>) {
    if let Value::Scalar(text) = &mut node.value {
        values.insert(std::mem::take(text));
        node.value = Value::List(vec![Node::new(
            node.line,
            Value::Scalar(PLACEHOLDER.to_owned()),
        )]);
    } else {
        children(node).into_iter().for_each(|it| hide(it.1, values));
    }
}

fn hide_secrets(node: &mut Node, values: &mut BTreeSet<String>) {
    let all = children(node);
    let is_secret = all.iter().any(|it| {
        it.0 == "kind" && matches!(&it.1.value, Value::Scalar(kind) if kind.starts_with("Secret"))
    });
    for (key, child) in all {
        match key {
            "data" | "stringData" | "items" if is_secret => hide(child, values),
            // kubectl stores the whole object in an annotation.
            "metadata" if is_secret => children(child)
                .into_iter()
                .filter(|it| it.0 == "annotations")
                .for_each(|it| hide(it.1, values)),
            "secrets" => {
                let keys = children(child).into_iter().flat_map(|it| children(it.1));
                keys.filter(|it| it.0 == "content")
                    .for_each(|it| hide(it.1, values));
            }
            _ => hide_secrets(child, values),
        }
    }
}

fn hide_copies(node: &mut Node, values: &BTreeSet<String>) {
    match &node.value {
        Value::Scalar(text) if !text.is_empty() && values.contains(text) => {
            hide(node, &mut BTreeSet::new())
        }
        _ => children(node)
            .into_iter()
            .for_each(|it| hide_copies(it.1, values)),
    }
}

fn quoted(text: &str, budget: &Budget) -> String {
    // An escape has up to six bytes, and the text's capacity doubles as it grows.
    let escapes = text
        .bytes()
        .filter(|byte| *byte < b' ' || b"\"\\".contains(byte))
        .count();
    if !budget.take(2 * (text.len() + 5 * escapes)) {
        return String::new();
    }
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !["null", "true", "false"]
            .iter()
            .any(|it| text.eq_ignore_ascii_case(it) && (text != *it || *it == "null"));
    if is_plain {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}

/// Appends a value after its key or dash.
fn write(node: &Node, indent: usize, text: &mut String, budget: &Budget) {
    text.push_str(match node.merge {
        Merge::Join => "",
        Merge::Replace => " !override",
        Merge::Reset => " !reset",
    });
    let scalar = |node: &Node| match &node.value {
        Value::Scalar(value) => Some(quoted(value, budget)),
        _ => None,
    };
    let entries: Vec<(String, &Node)> = match &node.value {
        Value::Null => return,
        Value::Scalar(value) => return text.extend([" ", &quoted(value, budget)]),
        Value::Map(map) if map.is_empty() => return text.push_str(" {}"),
        Value::Map(map) => map
            .iter()
            .map(|(key, it)| (quoted(&key.text, budget) + ":", it))
            .collect(),
        Value::List(list) => match list.iter().map(scalar).collect::<Option<Vec<_>>>() {
            Some(items) => return text.extend([" [", &items.join(", "), "]"]),
            None => list.iter().map(|it| ("-".to_owned(), it)).collect(),
        },
    };
    for (at, (label, child)) in entries.into_iter().enumerate() {
        if !budget.take(2 * indent) {
            return;
        }
        let _ = match at == 0 && text.ends_with(" -") {
            true => write!(text, " {label}"),
            false => write!(text, "\n{:indent$}{label}", ""),
        };
        write(child, indent + 2, text, budget);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::{self, Asked};
    use crate::kube;

    #[test]
    fn no_secret_value_remains_and_the_result_cannot_be_applied() {
        let asked = Asked {
            project: Some("p"),
            ..Asked::default()
        };
        let compose = "x-pw: &pw hunter1 # was hunter0\nservices: {a: {image: 'a:1', secrets: [s]}}\nsecrets:\n  s: {content: *pw}\n  t:\n    content: |\n      hunter2\n      hunter3\n";
        let manifest = "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: s, annotations: {last: '{hunter1}'}}, stringData: {a: hunter2}}\n\
            - {apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: a, image: 'a:1', envFrom: [{secretRef: {name: s}}]}]}}";
        for (text, parse) in [
            (compose, compose::parse as fn(&[(&str, &str)], _) -> _),
            (manifest, kube::parse_files),
        ] {
            let hidden = without_secrets(text, &Budget::default()).unwrap();
            assert!(!hidden.contains("hunter"), "{hidden}");
            let error = parse(&[("f", &hidden)], asked).unwrap_err().to_string();
            assert!(error.contains(UNFILLED), "{error}");
            let filled = parse(&[("f", &hidden.replace("[hidden]", "x"))], asked).unwrap();
            assert_eq!(filled.jobs[0].job.image.as_deref(), Some("a:1"));
        }
        let plain = "# Comment\nservices: {a: {image: a}}";
        assert_eq!(without_secrets(plain, &Budget::default()).unwrap(), plain);
    }
}
