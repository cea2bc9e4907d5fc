//! The secrets that users have stored for a followed project. They stand for the values that its commits lack.

use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_sorted::{Order as _, SortedSet};

/// Minimum length of a value that is removed from messages. A shorter one would also match ordinary words.
const MIN_HIDDEN: usize = 6;

/// The latest value of each secret. Clones share the record of their use.
#[derive(Clone, Default)]
pub struct StoredSecrets(Arc<Shared>);

#[derive(Default)]
struct Shared {
    values: BTreeMap<String, Vec<u8>>,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The names that the files refer to, whether or not they are stored.
    requested: SortedSet<String>,
    /// The values that have been read, and those of the variables in them.
    texts: SortedSet<String>,
}

impl std::fmt::Debug for StoredSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.values.keys()).finish()
    }
}

impl StoredSecrets {
    pub fn new(values: BTreeMap<String, Vec<u8>>) -> Self {
        Self(Arc::new(Shared {
            values,
            usage: Mutex::default(),
        }))
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.usage().requested.insert(name.to_owned());
        let value = self.0.values.get(name)?;
        self.keep_hidden(&String::from_utf8_lossy(value));
        Some(value)
    }

    /// A secret that is not text counts as missing.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        crate::text_file::decode(self.get(name)?.to_vec())
    }

    /// The entries of the Kubernetes Secret `name`, which are the secrets `NAME.KEY`.
    pub(crate) fn entries(&self, name: &str) -> Vec<(String, Vec<u8>)> {
        let entries = self.0.values.keys().filter_map(|whole| {
            let key = whole.strip_prefix(name)?.strip_prefix('.')?;
            Some((key.to_owned(), self.get(whole)?.to_vec()))
        });
        entries.collect()
    }

    /// Records a part of a value for [`Self::hide`].
    pub(crate) fn keep_hidden(&self, text: &str) {
        if text.len() >= MIN_HIDDEN {
            self.usage().texts.insert(text.to_owned());
        }
    }

    /// Removes the values from a message.
    pub fn hide(&self, message: &str) -> String {
        let mut texts = Vec::from_iter(self.usage().texts.iter().cloned());
        texts.order_by_key(|text| std::cmp::Reverse(text.len()));
        let hide = |message: String, text: &String| message.replace(text, "[hidden]");
        texts.iter().fold(message.to_owned(), hide)
    }

    /// The names that the files have referred to: those that are stored, and the others.
    pub fn requested(&self) -> (Vec<String>, Vec<String>) {
        let usage = self.usage();
        let names = usage.requested.iter().cloned();
        names.partition(|name| self.0.values.contains_key(name))
    }
}

/// The name of the secret that stands for a file of the project in `directory`: `env` for `.env`, and `db.env` for
/// `db/.env`.
pub fn name_of_file(file: &Path, directory: &Path) -> String {
    let mut parts = Vec::new();
    for part in file.strip_prefix(directory).unwrap_or(file).components() {
        match part {
            Component::Normal(name) => parts.push(
                name.to_string_lossy()
                    .trim_start_matches(['.', '_', '-'])
                    .to_owned(),
            ),
            Component::ParentDir if parts.last().is_some_and(|last| last != "up") => {
                drop(parts.pop())
            }
            Component::ParentDir => parts.push("up".to_owned()),
            _ => {}
        }
    }
    parts.join(".").replace(
        |c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c),
        "-",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_named_by_its_path_in_the_project() {
        for (file, name) in [
            ("shop/.env", "env"),
            ("shop/./db.env", "db.env"),
            ("shop/db/.env", "db.env"),
            ("shop/a/../.env", "env"),
            ("shop/../../.env", "up.up.env"),
            ("/opt/my app/.env", "opt.my-app.env"),
        ] {
            assert_eq!(name_of_file(Path::new(file), Path::new("shop")), name);
        }
    }
}
