//! Finds the entries of a Secret: in its manifest, or for a followed project in the stored secrets `NAME.KEY`.

use std::rc::Rc;

use super::config::Data;
use super::field::Field;
use super::objects::{Object, Objects, missing};

pub(super) fn is_encrypted(object: &Object<'_>) -> bool {
    object.root.get("sops").exists()
}

/// The entries of a Secret that the field `at` refers to. Stored secrets override those of its manifest.
pub(super) fn find(
    objects: &Objects<'_>,
    namespace: &str,
    name: &str,
    at: Field<'_>,
) -> Option<Rc<Data>> {
    let stored = at
        .stored_secrets()
        .map(|stored| stored.entries(name))
        .unwrap_or_default();
    let manifest = objects.find("Secret", namespace, name);
    match manifest {
        Some(object) if at.stored_secrets().is_some() && is_encrypted(&object) => {
            let maps = ["data", "stringData"].map(|key| object.root.get(key));
            for entry in maps.into_iter().flat_map(Field::entries) {
                if stored.iter().all(|(key, _)| key != entry.key) {
                    let secret = format!("{name}.{}", entry.key);
                    at.error(format!(
                        "the Secret `{name}` is encrypted; {}",
                        store(&object, &secret)
                    ));
                }
            }
            Some(Rc::new(stored.into_iter().collect()))
        }
        _ if stored.is_empty() => manifest.map(|object| objects.data(&object)),
        _ => {
            let mut data = manifest
                .map(|object| Data::clone(&objects.data(&object)))
                .unwrap_or_default();
            data.extend(stored);
            Some(Rc::new(data))
        }
    }
}

fn store(object: &Object<'_>, secret: &str) -> String {
    format!(
        "store its value with `starling secret set {}/{secret}`",
        object.project
    )
}

/// The error for a Secret, or one of its entries, that `find` has not found.
pub(super) fn absent(name: &str, key: Option<&str>, at: Field<'_>) -> String {
    let project = at.origin().project_of(None);
    match (at.stored_secrets(), key) {
        (None, _) => missing("Secret", name),
        (Some(_), Some(key)) => format!(
            "the Secret `{name}` has no key `{key}`; store its value with `starling secret set {project}/{name}.{key}`"
        ),
        (Some(_), None) => format!(
            "the Secret `{name}` is not in the commit; store each of its values with `starling secret set {project}/{name}.KEY`"
        ),
    }
}
