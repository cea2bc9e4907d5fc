//! Follows the values of stored secrets through a project's files, and keeps them out of its jobs.
//!
//! A variable, a word of a command, a label or the mount options of a share that has such a value becomes a secret of its
//! own. The cluster must read the values of other keys, such as `ports`, so those get a warning.

use std::cell::RefCell;
use std::mem::replace;
use std::path::{Path, PathBuf};

use starling_api::clipped;
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::options::{ContainerOptions, Storage};
use starling_spec::secrets::SEALED_WORD;

use super::VARIABLES;
use super::env_file::is_present;
use super::load::{Definition, Model};
use super::problems::Problems;
use super::service::Service;
use super::yaml::{Node, Value};
use crate::Missing;
use crate::desired_jobs::{InlineSecret, SecretPlace};
use crate::stored::{StoredSecrets, name_of_file};

/// The keys of a service whose values are sealed, or do not become part of its job.
const SEALED_KEYS: [&str; 7] = [
    "environment",
    "env_file",
    "command",
    "entrypoint",
    "healthcheck",
    "labels",
    "label_file",
];
/// The prefix of the labels that become routes.
const ROUTE_LABELS: &str = "traefik.";

/// Secret variables, each with its name and value.
type Sources = SortedSet<(String, String)>;

pub(super) struct Sealing {
    stored: StoredSecrets,
    /// The directory of the project.
    directory: PathBuf,
    /// The secret variables of env files.
    variables: RefCell<Sources>,
    /// The texts into which secret variables were substituted.
    texts: RefCell<SortedMap<String, Sources>>,
    /// The variables that were looked up, and are not set.
    pub(super) unset: RefCell<SortedSet<String>>,
}

impl Sealing {
    pub(super) fn new(stored: &StoredSecrets, directory: &Path) -> Self {
        Self {
            stored: stored.clone(),
            directory: directory.to_owned(),
            variables: RefCell::default(),
            texts: RefCell::default(),
            unset: RefCell::default(),
        }
    }

    /// The text of the secret that stands for an env file.
    pub(super) fn file(&self, file: &Path) -> Result<String, Missing> {
        let secret = name_of_file(file, &self.directory);
        self.stored
            .text(&secret)
            .ok_or_else(|| missing(file, secret))
    }

    /// The warning for variables with defaults, if the project has no `.env`.
    pub(super) fn warning_of_defaults(&self) -> Option<String> {
        let names = Vec::from_iter(self.unset.borrow().iter().cloned()).join(", ");
        (!names.is_empty() && !is_present(&self.directory.join(VARIABLES), Some(self))).then(|| {
            format!(
                "the commit has no {VARIABLES}, so the defaults of {} apply; to use yours, run `starling secret set PROJECT/env <{VARIABLES}`",
                clipped(&names)
            )
        })
    }

    /// Fails unless the secret `name` is stored, which then stands for its file.
    pub(super) fn secret_file(&self, file: &str, name: &str) -> Result<(), Missing> {
        let value = self.stored.get(name);
        value
            .map(drop)
            .ok_or_else(|| missing(Path::new(file), name.to_owned()))
    }

    /// The value of a variable, if it is secret.
    pub(super) fn secret_value(&self, name: &str, value: &str) -> Option<String> {
        let variable = (name.to_owned(), value.to_owned());
        let is_secret = self.variables.borrow().contains(&variable)
            || self.stored.text(name).is_some_and(|stored| stored == value);
        (is_secret && !value.is_empty()).then_some(variable.1)
    }

    /// Records a secret variable of an env file.
    pub(super) fn mark_variable(&self, name: &str, value: &str) {
        let variable = (name.to_owned(), value.to_owned());
        self.stored.keep_hidden(value);
        self.variables.borrow_mut().insert(variable.clone());
        self.mark_text(value, &[variable]);
    }

    /// Records the result of a substitution that has looked up these variables.
    pub(super) fn mark_text(&self, text: &str, used: &[(String, String)]) {
        for (name, value) in used {
            if text.contains(value) && self.secret_value(name, value).is_some() {
                let mut texts = self.texts.borrow_mut();
                texts
                    .entry(text.to_owned())
                    .or_default()
                    .insert((name.clone(), value.clone()));
            }
        }
    }

    pub(super) fn is_secret(&self, text: &str) -> bool {
        self.texts.borrow().contains_key(text)
    }

    /// Whether the files contain any value of a stored secret.
    pub(super) fn has_values(&self) -> bool {
        !self.texts.borrow().is_empty()
    }

    /// The secret variables that were substituted anywhere in a value.
    fn sources(&self, node: &Node) -> Sources {
        match &node.value {
            Value::Null => Sources::new(),
            Value::Scalar(text) => self.texts.borrow().get(text).cloned().unwrap_or_default(),
            Value::List(list) => list.iter().flat_map(|node| self.sources(node)).collect(),
            Value::Map(map) => map
                .iter()
                .flat_map(|(_, node)| self.sources(node))
                .collect(),
        }
    }

    /// Whether an entry of `environment` or `labels` is secret, in the form of a map or of a list.
    fn is_secret_pair(&self, name: &str, value: &str) -> bool {
        self.is_secret(value) || self.is_secret(&format!("{name}={value}"))
    }

    /// Marks the secret values of a service's job.
    pub(super) fn seal(&self, service: &mut Service<'_>, problems: &mut Problems) {
        self.warn_of_open_keys(service, problems);
        let Service {
            job,
            node,
            key,
            secrets,
            ..
        } = service;
        let variables = job
            .env
            .iter()
            .filter(|(name, value)| self.is_secret_pair(name, value));
        let mut variables = Vec::from_iter(variables.map(|(name, _)| name.clone()));
        let mut options = ContainerOptions::of(&job.labels);
        let mut words = Vec::new();
        let lists = [
            ("command", Some(&mut job.command)),
            ("entrypoint", job.entrypoint.as_mut()),
            (
                "healthcheck",
                job.health.as_mut().map(|check| &mut check.test),
            ),
        ];
        for (key, list) in lists {
            let sources = node
                .get(key)
                .map(|node| self.sources(node))
                .unwrap_or_default();
            words.extend(
                list.into_iter()
                    .flatten()
                    .filter(|word| has_part(word, &sources)),
            );
        }
        for (name, value) in &mut job.labels {
            if !name.starts_with(ROUTE_LABELS) && self.is_secret_pair(name, value) {
                words.push(value);
            }
        }
        let numbered = words.into_iter().enumerate();
        let numbered = numbered.map(|(number, word)| (format!("{SEALED_WORD}{number}"), word));
        // The services of a group share their volumes, so these names must not depend on the service.
        let of_shares = options
            .storage
            .iter_mut()
            .filter_map(|(name, storage)| match storage {
                Storage::Remote { options, .. } if self.is_secret(options) => {
                    Some((format!("{SEALED_WORD}SHARE_{name}"), options))
                }
                _ => None,
            });
        for (variable, word) in numbered.chain(of_shares) {
            job.env
                .insert(variable.clone(), replace(word, variable.clone()));
            variables.push(variable);
        }
        options.write(&mut job.labels);
        secrets.extend(variables.into_iter().map(|variable| InlineSecret {
            name: format!("{}.{variable}", key.text),
            step: String::new(),
            place: SecretPlace::Variable(variable),
        }));
    }

    /// Warns of the secrets in networks and volumes, except in the mount options of a file server.
    pub(super) fn warn_of_open_definitions(&self, model: &Model, problems: &mut Problems) {
        for (key, section) in [("networks", &model.networks), ("volumes", &model.volumes)] {
            for Definition { node, .. } in section.iter() {
                let options = node.get("driver_opts").and_then(|options| options.get("o"));
                let sealed = options.map(|node| self.sources(node)).unwrap_or_default();
                let open = self
                    .sources(node)
                    .into_iter()
                    .filter(|source| !sealed.contains(source));
                warn_of_open_values(node.line, key, open.collect(), problems);
            }
        }
    }

    fn warn_of_open_keys(&self, service: &Service<'_>, problems: &mut Problems) {
        let Value::Map(keys) = &service.node.value else {
            return;
        };
        let mut warn = |key: &str, sources: Sources| {
            warn_of_open_values(service.line(key), key, sources, problems);
        };
        for (key, node) in keys {
            if !SEALED_KEYS.contains(&&*key.text) {
                warn(&key.text, self.sources(node));
            }
        }
        let texts = self.texts.borrow();
        for (name, value) in service
            .labels
            .iter()
            .filter(|(name, _)| name.starts_with(ROUTE_LABELS))
        {
            let sources = texts
                .get(value)
                .or_else(|| texts.get(&format!("{name}={value}")));
            warn("labels", sources.cloned().unwrap_or_default());
        }
    }
}

fn warn_of_open_values(line: usize, key: &str, sources: Sources, problems: &mut Problems) {
    for (name, _) in sources {
        let text =
            format!("the secret {name} is used in `{key}`, so the job has its value unencrypted");
        problems.warn(line, text);
    }
}

fn missing(file: &Path, secret: String) -> Missing {
    let path = file.strip_prefix(".").unwrap_or(file).display().to_string();
    Missing::File { path, secret }
}

/// Whether a word has a secret value, or one of the parts into which the splitting of a command may have cut it.
fn has_part(word: &str, sources: &Sources) -> bool {
    let is_separator = |c: char| c.is_whitespace() || "'\"\\".contains(c);
    let mut parts = sources
        .iter()
        .flat_map(|(_, value)| value.split(is_separator));
    // The first word of a health check selects its kind.
    !["CMD", "CMD-SHELL", "NONE"].contains(&word)
        && parts.any(|part| !part.is_empty() && word.contains(part))
}
