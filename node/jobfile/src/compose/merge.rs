//! Compose's rules for merging one file or service over another.

use std::collections::HashMap;

use super::yaml::{Key, Merge, Node, Value};

/// Returns `over` merged onto `base`. The result keeps the tags of `over`, so that they can apply to a further base.
pub(super) fn merged(base: Node, over: Node) -> Node {
    merge(base, over, "")
}

/// Removes the values tagged `!reset`, and all tags.
pub(super) fn apply_tags(node: &mut Node) {
    node.merge = Merge::Join;
    match &mut node.value {
        Value::Null | Value::Scalar(_) => {}
        Value::List(list) => {
            list.retain(|node| node.merge != Merge::Reset);
            list.iter_mut().for_each(apply_tags);
        }
        Value::Map(map) => {
            map.retain(|(_, node)| node.merge != Merge::Reset);
            map.iter_mut().for_each(|(_, node)| apply_tags(node));
        }
    }
}

/// Whether the value at `path` is a map of strings that may be written as a list of `KEY=VALUE`.
fn is_pairs(path: &str) -> bool {
    let known = [".environment", ".sysctls", ".annotations", ".build.args"];
    known.contains(&path) || [".labels", ".deploy.labels", ".build.labels"].contains(&path)
}

/// Merges two values. `path` lists their keys, each after a dot.
fn merge(base: Node, over: Node, path: &str) -> Node {
    if over.merge != Merge::Join || [".command", ".entrypoint", ".healthcheck.test"].contains(&path)
    {
        return over;
    }
    if over.value == Value::Null {
        return base;
    }
    let (base, over) = (long_form(base, path), long_form(over, path));
    let value = match (base.value, over.value) {
        (Value::Map(mut all), Value::Map(more)) => {
            let keys = all.iter().map(|(key, _)| key.text.as_str());
            let known: HashMap<&str, usize> = keys.zip(0..).collect();
            let positions: Vec<_> = more
                .iter()
                .map(|(key, _)| known.get(&*key.text).copied())
                .collect();
            for ((key, node), at) in more.into_iter().zip(positions) {
                match at.and_then(|at| all.get_mut(at)) {
                    // In these maps a key without a value also overrides the base.
                    Some(under) if is_pairs(path) => *under = (key, node),
                    Some((known, under)) => {
                        let below = std::mem::replace(under, Node::new(0, Value::Null));
                        *under = merge(below, node, &format!("{path}.{}", key.text));
                        *known = key;
                    }
                    None => all.push((key, node)),
                }
            }
            Value::Map(all)
        }
        (Value::List(all), Value::List(more)) => Value::List(appended(all, more, path)),
        (_, over) => over,
    };
    Node::new(over.line, value)
}

/// Converts a short form to the form in which it is merged.
fn long_form(node: Node, path: &str) -> Node {
    let entry = |line, text: &str, value| {
        let text = text.to_owned();
        (Key { line, text }, Node::new(line, value))
    };
    let scalar = |text: &str| Value::Scalar(text.to_owned());
    let value = match (&node.value, path) {
        (Value::Scalar(text), ".build") => {
            Value::Map(vec![entry(node.line, "context", scalar(text))])
        }
        (
            Value::Scalar(_),
            ".dns" | ".dns_search" | ".dns_opt" | ".env_file" | ".label_file" | ".tmpfs"
            | ".x-publish",
        ) => Value::List(vec![node.clone()]),
        (Value::Map(map), ".extra_hosts" | ".build.extra_hosts") => {
            let hosts = map.iter().flat_map(|(key, node)| {
                let host = |it: &Node| {
                    let address = text(it).unwrap_or_default();
                    Node::new(it.line, Value::Scalar(format!("{}={address}", key.text)))
                };
                one_or_more(node).iter().map(host)
            });
            Value::List(hosts.collect())
        }
        (Value::List(list), _)
            if is_pairs(path) || [".depends_on", ".networks"].contains(&path) =>
        {
            let (mut all, mut positions) = (Vec::new(), HashMap::new());
            for item in list {
                // The parser of the key reports an item that is not a string.
                let Some(text) = text(item) else { return node };
                let (name, value) = match text.split_once('=') {
                    _ if path == ".depends_on" => {
                        let condition = entry(item.line, "condition", scalar("service_started"));
                        let required = entry(item.line, "required", scalar("true"));
                        (text, Value::Map(vec![condition, required]))
                    }
                    Some((name, value)) => (name, scalar(value)),
                    None => (text, Value::Null),
                };
                if let Some(earlier) = positions.insert(name, all.len()) {
                    all[earlier] = None;
                }
                all.push((!name.is_empty()).then(|| entry(item.line, name, value)));
            }
            Value::Map(all.into_iter().flatten().collect())
        }
        _ => return node,
    };
    Node { value, ..node }
}

/// Returns the items of a list, or else the value itself.
pub(super) fn one_or_more(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(list) => list,
        Value::Null => &[],
        _ => std::slice::from_ref(node),
    }
}

/// Appends a list. An item replaces an earlier one with the same identity.
fn appended(base: Vec<Node>, more: Vec<Node>, path: &str) -> Vec<Node> {
    let (mut all, mut positions) = (Vec::new(), HashMap::new());
    for node in base {
        positions.entry(identity(&node, path)).or_insert(all.len());
        all.push(Some(node));
    }
    for node in more {
        let at = positions.entry(identity(&node, path)).or_insert(all.len());
        match all.get_mut(*at) {
            // Mounts keep the order that `extends` has always given them.
            Some(earlier) if path == ".volumes" || path == ".devices" => *earlier = None,
            Some(earlier) => {
                *earlier = Some(node);
                continue;
            }
            None => {}
        }
        *at = all.len();
        all.push(Some(node));
    }
    all.into_iter().flatten().collect()
}

/// Returns the text by which an item of the list at `path` is unique.
fn identity(node: &Node, path: &str) -> String {
    let field = |name| node.get(name).and_then(text);
    let found = match (path, text(node)) {
        (".volumes" | ".devices", short) => {
            let target = short.map(|text| text.split(':').nth(1).unwrap_or(text));
            let target = target.or_else(|| field("target"));
            target.map(|target| target.trim_end_matches('/').to_owned())
        }
        (".tmpfs", Some(text)) => text.split(':').next().map(str::to_owned),
        (".secrets" | ".configs", short) => {
            let target = short
                .or_else(|| field("target"))
                .or_else(|| field("source"));
            let prefix = if path == ".secrets" {
                "/run/secrets/"
            } else {
                "/"
            };
            target.map(|target| target.strip_prefix(prefix).unwrap_or(target).to_owned())
        }
        (".ports", _) => super::ports::identity(node),
        // The same relative path may name different files.
        (".env_file" | ".label_file", _) => Some(node.line.to_string() + &shape(node)),
        _ => None,
    };
    found.unwrap_or_else(|| shape(node))
}

/// Returns a value without its lines.
fn shape(node: &Node) -> String {
    match &node.value {
        Value::Null => String::new(),
        Value::Scalar(text) => format!("{text:?}"),
        Value::List(list) => format!("[{}]", list.iter().map(shape).collect::<String>()),
        Value::Map(map) => {
            let entries = map
                .iter()
                .map(|(key, node)| key.text.clone() + &shape(node));
            format!("{{{}}}", entries.collect::<String>())
        }
    }
}

fn text(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Scalar(text) => Some(text),
        _ => None,
    }
}
