//! Configs and secrets: files that are delivered to every node that runs a service.

use std::path::Path;

use starling_api::{FileEntry, FileRequest, JobRequest};

use super::context::FileContext;
use super::load::{Definition, Section};
use super::problems::Problems;
use super::read::{external, items, scalar};
use super::yaml::{Fault, Node, Value};
use crate::budget::FILE;
use crate::checkout;
use crate::desired_jobs::{InlineSecret, SecretPlace};

/// Whether a file is a config or a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Config,
    Secret,
}

impl Kind {
    /// The key, both at the top level and in a service.
    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Config => "configs",
            Self::Secret => "secrets",
        }
    }

    /// Returns the path in the container. A relative secret target is placed under `/run/secrets`.
    fn place(self, target: &str) -> String {
        match self {
            _ if target.starts_with('/') => target.to_owned(),
            Self::Config => format!("/{target}"),
            Self::Secret => format!("/run/secrets/{target}"),
        }
    }
}

/// Default permissions, in octal.
const MODE: &str = "444";

/// Parses a top-level config or secret.
fn declared(
    kind: Kind,
    definition: &Definition,
    file_context: &FileContext<'_>,
    problems: &mut Problems,
) -> FileEntry {
    let path = format!("{}.{}", kind.key(), definition.key.text);
    let before = problems.errors.len();
    let mut entry = FileEntry::default();
    let mut sources = 0;
    problems.section(&definition.node, &path, |key, node, problems| {
        let at = node.line;
        match key {
            "file" => {
                let part = format!("`{path}.file`");
                let file = file_context.path(at, &scalar(node)?, &part, "set `content` instead")?;
                entry.path = Some(file.display().to_string());
            }
            "content" => entry.text = Some(scalar(node)?),
            "environment" => {
                let name = scalar(node)?;
                entry.text = file_context.inherited(at, &name);
                if entry.text.is_none() {
                    problems.lack(at, crate::Missing::Variable(name.clone()));
                    file_context.check_unset(at, &name)?;
                    return Err(Fault::new(at, format!("the variable {name} is not set")));
                }
            }
            "external" if external(node)?.0 => {
                let text =
                    format!("`{path}`: external configs are not supported; set `file` instead");
                return Err(Fault::new(at, text));
            }
            _ => return Ok(key == "external"),
        }
        sources += 1;
        Ok(true)
    });
    let is_empty = |(key, node): &(super::yaml::Key, Node)| {
        key.text == "content" && node.value == Value::Scalar(String::new())
    };
    if sources == 0 && matches!(&definition.node.value, Value::Map(map) if map.iter().any(is_empty))
    {
        entry.text = Some(String::new());
    } else if sources != 1 && problems.errors.len() == before {
        let text = format!("`{path}` needs one of `file`, `content` and `environment`");
        problems.refuse(definition.key.line, text);
    }
    entry
}

/// Returns the name under which the cluster stores a secret, if it is declared as external.
fn external_name(definition: &Definition, problems: &mut Problems) -> Option<String> {
    let (is_external, mut name) = external(definition.node.get("external")?).ok()?;
    if !is_external {
        return None;
    }
    let path = format!("secrets.{}", definition.key.text);
    problems.section(&definition.node, &path, |key, node, _| {
        match key {
            "name" => name = Some(scalar(node)?),
            "file" | "content" | "environment" => {
                let text = format!("`{path}` is external and has a `{key}`; remove one");
                return Err(Fault::new(node.line, text));
            }
            _ => return Ok(key == "external"),
        }
        Ok(true)
    });
    Some(name.unwrap_or_else(|| definition.key.text.clone()))
}

/// Adds the files that a service uses to its job, and returns the secret ones. Declarations that no service uses are
/// not validated.
pub(super) fn add(
    kind: Kind,
    job: &mut JobRequest,
    service: &Node,
    definitions: &Section,
    file_context: &FileContext<'_>,
    problems: &mut Problems,
) -> Vec<InlineSecret> {
    let section = service.get(kind.key());
    let list = section.and_then(|node| problems.check(items(node, &format!("`{}`", kind.key()))));
    let mut secrets = Vec::new();
    for node in list.unwrap_or_default() {
        let (mut source, mut target) = (None, None);
        let mut mode = MODE.to_owned();
        if matches!(node.value, Value::Map(_)) {
            problems.section(node, kind.key(), |key, node, _| {
                match key {
                    "source" => source = Some(scalar(node)?),
                    "target" => target = Some(scalar(node)?),
                    "mode" => mode = octal(node)?,
                    _ => return Ok(false),
                }
                Ok(true)
            });
        } else {
            source = problems.check(scalar(node));
        }
        let Some(source) = source else {
            problems.refuse(node.line, "the config or secret entry has no `source`");
            continue;
        };
        let Some(definition) = definitions.get(&source) else {
            let text = format!(
                "`{source}` is not declared under the top-level `{}`",
                kind.key()
            );
            problems.refuse(node.line, text);
            continue;
        };
        // Each mount reads the definition again, and gets a copy of its content.
        if !problems.budget.take(FILE + definition.node.size()) {
            break;
        }
        let dest = kind.place(target.as_deref().unwrap_or(&source));
        if kind == Kind::Secret
            && let Some(name) = external_name(definition, problems)
        {
            job.secrets.push(format!("{name},file={dest},mode={mode}"));
            continue;
        }
        let entry = declared(kind, definition, file_context, problems);
        let sealing = file_context.sealing.as_ref();
        if let Some((sealing, path)) = sealing.zip(entry.path.as_ref())
            && kind == Kind::Secret
            && checkout::lacks(Path::new(path))
        {
            match sealing.secret_file(path, &source) {
                Ok(()) => job
                    .secrets
                    .push(format!("{source},file={dest},mode={mode}")),
                Err(missing) => problems.lack(node.line, missing),
            }
            continue;
        }
        let is_sealed = sealing
            .zip(entry.text.as_ref())
            .is_some_and(|(sealing, text)| sealing.is_secret(text));
        if kind == Kind::Secret || is_sealed {
            secrets.push(InlineSecret {
                name: source,
                step: String::new(),
                place: SecretPlace::File {
                    dest: dest.clone(),
                    path: None,
                },
            });
        }
        job.files.push(FileRequest::Long(FileEntry {
            dest: Some(dest),
            mode: Some(mode),
            ..entry
        }));
    }
    secrets
}

/// Parses permissions in a YAML octal form: `0440`, `0o440` or `"0440"`. A decimal number such as `493` is accepted if it
/// cannot be an octal one that lacks its zero.
fn octal(node: &Node) -> Result<String, Fault> {
    let text = scalar(node)?;
    let mode = match text.strip_prefix('0') {
        Some(_) => u32::from_str_radix(text.strip_prefix("0o").unwrap_or(&text), 8).ok(),
        None if text.contains(['8', '9']) => text.parse().ok(),
        None => None,
    };
    match mode {
        Some(mode) if mode <= 0o777 => Ok(format!("{mode:o}")),
        _ => Err(Fault::new(
            node.line,
            format!("`{text}`: expected permissions in octal, for example 0440"),
        )),
    }
}
