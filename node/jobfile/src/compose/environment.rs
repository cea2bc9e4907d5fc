//! A service's variables and labels, each from files and from the service itself.

use std::collections::BTreeMap;

use starling_sorted::SortedSet;

use super::context::FileContext;
use super::env_file::{Format, is_present};
use super::merge::one_or_more;
use super::problems::Problems;
use super::read::{self, boolean, pairs, scalar};
use super::yaml::{Node, Value};
use crate::Missing;

type Pairs = BTreeMap<String, String>;

/// The variables or labels of a service.
pub(super) struct Merged {
    pub(super) pairs: Pairs,
    /// The first optional file that does not exist.
    pub(super) absent_file: Option<String>,
}

/// Returns a service's environment. `environment` overrides `env_file`.
pub(super) fn variables(
    service: &Node,
    context: &FileContext<'_>,
    problems: &mut Problems,
) -> Merged {
    let inherit = |line, name: &str| {
        let value = context.inherited(line, name);
        // No shell can set a name such as `data:/data`, so Compose omits it everywhere.
        if value.is_none() && !name.contains([':', '/']) {
            problems.lack(line, Missing::Variable(name.to_owned()));
            problems.check(context.check_unset(line, name));
        }
        value
    };
    let own = service.get("environment").map(|node| pairs(node, inherit));
    let own = own.and_then(|own| problems.check(own)).unwrap_or_default();
    with_files(own, service, ("env_file", "environment"), context, problems)
}

/// Returns the labels of a service's containers. `labels` overrides `label_file`.
pub(super) fn labels(service: &Node, context: &FileContext<'_>, problems: &mut Problems) -> Pairs {
    let own = service
        .get("labels")
        .and_then(|node| problems.check(read::labels(node)));
    with_files(
        own.unwrap_or_default(),
        service,
        ("label_file", "labels"),
        context,
        problems,
    )
    .pairs
}

/// Adds the pairs in the files of `key` to those of `own_key`.
fn with_files(
    own: Vec<(String, String)>,
    service: &Node,
    (key, own_key): (&str, &str),
    context: &FileContext<'_>,
    problems: &mut Problems,
) -> Merged {
    let mut absent_file = None;
    let own: Pairs = own.into_iter().collect();
    let (mut all, mut seen) = (Pairs::new(), SortedSet::new());
    let files = service.get(key).map(one_or_more).unwrap_or_default();
    for node in files.iter().filter(|node| !node.is_empty()) {
        let (mut path, mut required, mut format) = (None, true, Format::Dotenv);
        if matches!(node.value, Value::Map(_)) {
            problems.section(node, key, |key, node, _| {
                match key {
                    "path" => path = Some(scalar(node)?),
                    "required" => required = boolean(node)?,
                    "format" if scalar(node)? == "raw" => format = Format::Raw,
                    _ => return Ok(false),
                }
                Ok(true)
            });
        } else {
            path = scalar(node).ok();
        }
        let Some(path) = path else {
            problems.refuse(node.line, format!("the {key} has no `path`"));
            continue;
        };
        let alternative = format!("move the values to `{own_key}`");
        let file = context.path(node.line, &path, &format!("`{key}`"), &alternative);
        let file = problems.check(file);
        if !required
            && file
                .as_ref()
                .is_some_and(|file| !is_present(file, context.sealing.as_ref()))
        {
            absent_file.get_or_insert(path);
            continue;
        }
        // As in Compose, a file that is listed twice keeps its first position.
        if let Some(file) = file.filter(|file| seen.insert(file.clone())) {
            let known = |name: &str| own.get(name).or_else(|| all.get(name)).cloned();
            let pairs = context.variables_in(node.line, &file, format, &known, problems);
            all.extend(pairs);
        }
    }
    all.extend(own);
    Merged {
        pairs: all,
        absent_file,
    }
}
