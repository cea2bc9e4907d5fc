//! ConfigMaps and Secrets, as environment variables and as files.

use std::collections::BTreeMap;
use std::rc::Rc;

use data_encoding::BASE64;
use starling_api::InlineFile;
use starling_sorted::SortedMap;
use starling_spec::job::MAX_SPEC_BYTES;

use super::field::Field;
use super::objects::{Object, Objects};
use super::pod::Template;
use super::secrets;
use crate::budget::{FILE, VALUE};
use crate::desired_jobs::{DesiredJobs, SecretPlace};

/// The entries of a ConfigMap or Secret.
pub(super) type Data = SortedMap<String, Vec<u8>>;
/// The files of a volume by relative path. A file from a Secret has the name of its value.
pub(super) type Files = SortedMap<String, (InlineFile, Option<String>)>;

/// Begins the text that stands for a value of a stored Secret.
pub(super) const HIDDEN: &str = "<hidden by Starling: ";

/// The text that stands for the value with this name.
pub(super) fn hidden_value(name: &str) -> String {
    format!("{HIDDEN}{name}>")
}

/// The name of the first hidden value in a text.
pub fn hidden_secret(text: &str) -> Option<&str> {
    text.split_once(HIDDEN)?.1.split('>').next()
}

/// The error for a job that needs a hidden value itself.
pub fn needs_value(name: &str) -> String {
    format!(
        "the job needs the value of `{name}`, which the stored manifests lack; add the manifest of its Secret with another `-f`"
    )
}

/// Reads a Secret. Its values are stored, because the workloads of a later command may use them.
pub(super) fn keep_secret(objects: &Objects<'_>, secret: &Object<'_>, desired: &mut DesiredJobs) {
    if secret.root.stored_secrets().is_some() && secrets::is_encrypted(secret) {
        // Stored secrets stand for the values that a workload uses.
        return secret.root.accept();
    }
    for (key, value) in objects.data(secret).iter().filter(|_| !secret.is_stored()) {
        if secret
            .root
            .take(2 * VALUE + secret.project.len() + secret.name.len() + key.len() + value.len())
        {
            desired.merged.secret_values.insert(
                (secret.project.to_owned(), format!("{}.{key}", secret.name)),
                value.clone(),
            );
        }
    }
}

/// Decodes a ConfigMap or Secret.
pub(super) fn data(object: &Object<'_>) -> Data {
    let (encoded, plain) = match object.kind {
        "Secret" => ("data", "stringData"),
        _ => ("binaryData", "data"),
    };
    let mut data = Data::new();
    for entry in object.root.get(encoded).entries() {
        let text: String = entry.string().split_whitespace().collect();
        let bytes = BASE64.decode(text.as_bytes()).unwrap_or_else(|_| {
            entry.refuse(format!(
                "`{}` is not valid base64; encode it, or move it to `{plain}`",
                entry.key
            ));
            Vec::new()
        });
        data.insert(entry.key.to_owned(), bytes);
    }
    for entry in object.root.get(plain).entries() {
        data.insert(entry.key.to_owned(), entry.string().into());
    }
    if object.kind == "Secret" && object.is_stored() {
        for (key, value) in data.iter_mut().take_while(|it| {
            object
                .root
                .take(HIDDEN.len() + object.name.len() + it.0.len())
        }) {
            *value = hidden_value(&format!("{}.{key}", object.name)).into();
        }
    }
    if secrets::is_encrypted(object) {
        object
            .root
            .get("sops")
            .refuse("the values are encrypted; decrypt the file with `sops -d`");
    }
    data
}

impl<'a> Template<'a> {
    /// Returns the data of the object that `reference` names in its key `name`, or nothing if it is missing.
    fn data(&self, kind: &str, reference: Field<'a>, name: &'a str) -> Option<Rc<Data>> {
        let (name, namespace) = (reference.get(name), self.object.namespace);
        let is_optional = reference.get("optional").is_true();
        if kind == "Secret" {
            let text = match is_optional {
                true => name.string(),
                false => name.required().text()?,
            };
            let data = secrets::find(self.objects, namespace, text, name);
            if data.is_none() && !is_optional {
                name.refuse(secrets::absent(text, reference.get("key").text(), name));
            }
            return data;
        }
        let object = match is_optional {
            true => self.objects.find(kind, namespace, name.string()),
            false => self.objects.require(kind, namespace, name),
        };
        Some(self.objects.data(&object?))
    }

    /// Returns a container's variables. `env` overrides `envFrom`.
    pub(super) fn variables(&self, container: Field<'a>) -> BTreeMap<String, String> {
        let (mut env, mut secrets) = (BTreeMap::new(), SortedMap::new());
        for source in container.get("envFrom").items() {
            let prefix = source.get("prefix").string();
            for (key, kind) in [("configMapRef", "ConfigMap"), ("secretRef", "Secret")] {
                let reference = source.get(key);
                let data = reference
                    .exists()
                    .then(|| self.data(kind, reference, "name"));
                for (name, value) in data.flatten().iter().flat_map(|data| data.iter()) {
                    // The name is also that of a secret and of its place.
                    if !reference.take(8 * VALUE + 3 * (prefix.len() + name.len())) {
                        break;
                    }
                    let value = utf8(reference, name, value);
                    env.insert(format!("{prefix}{name}"), value);
                    let secret = (kind == "Secret").then(|| secret_name(reference, name));
                    secrets.insert(format!("{prefix}{name}"), secret);
                }
            }
        }
        env.extend(
            self.completion_index
                .map(|index| ("JOB_COMPLETION_INDEX".to_owned(), index.to_string())),
        );
        for variable in container.get("env").items() {
            let name = variable.get("name").required().string();
            let source = variable.get("valueFrom");
            let value = match source.is_empty() {
                true => Some(variable.expand(variable.get("value").string(), &env)),
                false => self.value(source, container),
            };
            let Some(value) = value.filter(|_| variable.take(4 * VALUE + 2 * name.len())) else {
                continue;
            };
            let reference = source.get("secretKeyRef");
            let secret = match source.is_empty() {
                true => uses_secret(variable.get("value").string(), &secrets)
                    .then(|| format!("{}.{name}", self.name)),
                false => (reference.exists())
                    .then(|| secret_name(reference, reference.get("key").string())),
            };
            env.insert(name.to_owned(), value);
            secrets.insert(name.to_owned(), secret);
        }
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"];
        let probes = probes.map(|key| container.get(key).get("exec").get("command"));
        for words in probes
            .into_iter()
            .chain(["command", "args"].map(|key| container.get(key)))
        {
            if words.texts().iter().any(|word| uses_secret(word, &secrets)) {
                words.warn(
                    "`$(NAME)` puts the value of a Secret into the job, unencrypted; let a shell expand `$NAME` instead",
                );
            }
        }
        for (variable, secret) in secrets {
            if let Some(name) = secret {
                self.mark_secret(container, &name, SecretPlace::Variable(variable));
            }
        }
        env
    }

    /// Resolves `valueFrom`, or an item of a `downwardAPI` volume.
    fn value(&self, source: Field<'a>, container: Field<'a>) -> Option<String> {
        for (key, kind) in [("configMapKeyRef", "ConfigMap"), ("secretKeyRef", "Secret")] {
            let reference = source.get(key);
            if reference.exists() {
                let key = reference.get("key").required().string();
                let data = self.data(kind, reference, "name")?;
                let value = entry(&data, kind, reference, reference.get("key"))?;
                return Some(utf8(reference, key, value));
            }
        }
        if source.get("resourceFieldRef").exists() {
            return self.resource(source.get("resourceFieldRef"), container);
        }
        self.field(
            source.get("fieldRef").get("fieldPath").required(),
            !container.exists(),
        )
    }

    /// Returns the files of a `configMap`, `secret`, `downwardAPI` or `projected` volume.
    pub(super) fn files(&self, source: Field<'a>, default_mode: u32) -> Files {
        let default_mode = mode(source.get("defaultMode")).unwrap_or(default_mode);
        let mut files = Files::new();
        let mut add = |path: &str, bytes: &[u8], mode: Option<u32>, key: &str| {
            if !source.take(FILE + path.len() + key.len() + bytes.len()) {
                return;
            }
            let mut file = InlineFile::default();
            match std::str::from_utf8(bytes) {
                Ok(text) => file.text = Some(text.to_owned()),
                Err(_) => file.base64 = Some(BASE64.encode(bytes)),
            }
            file.mode = Some(format!("{:o}", mode.unwrap_or(default_mode)));
            let secret = (source.key == "secret").then(|| secret_name(source, key));
            files.insert(path.trim_start_matches("./").to_owned(), (file, secret));
        };
        let items = source.get("items");
        match source.key {
            "projected" => {
                let parts = source.get("sources").items().flat_map(Field::entries);
                return parts
                    .flat_map(|part| self.files(part, default_mode))
                    .collect();
            }
            "configMap" | "secret" => {
                let kind = if source.key == "secret" {
                    "Secret"
                } else {
                    "ConfigMap"
                };
                let data = self.data(kind, source, name_key(source));
                for item in items.items() {
                    let (key, path) = (
                        item.get("key").required(),
                        item.get("path").required().string(),
                    );
                    key.accept();
                    let mode = mode(item.get("mode"));
                    if let Some(bytes) = data
                        .as_ref()
                        .and_then(|data| entry(data, kind, source, key))
                    {
                        add(path, bytes, mode, key.string());
                    }
                }
                let all = data
                    .iter()
                    .filter(|_| items.is_empty())
                    .flat_map(|data| data.iter());
                for (key, bytes) in all.take_while(|_| source.take(0)) {
                    add(key, bytes, None, key);
                }
            }
            "downwardAPI" => {
                for item in items.items() {
                    let value = self.value(item, item.absent()).unwrap_or_default();
                    add(
                        item.get("path").required().string(),
                        value.as_bytes(),
                        mode(item.get("mode")),
                        "",
                    );
                }
            }
            _ => source.unsupported(format!(
                "`{}` is not supported: Starling has no Kubernetes API; remove it",
                source.key
            )),
        }
        files
    }
}

/// Returns the name of an entry of the Secret that `reference` names.
fn secret_name(reference: Field<'_>, key: &str) -> String {
    format!("{}.{key}", reference.get(name_key(reference)).string())
}

/// Whether `text` refers to a variable that has the name of a secret value in `secrets`.
fn uses_secret(text: &str, secrets: &SortedMap<String, Option<String>>) -> bool {
    let mut names = text.split("$(").skip(1).filter_map(|it| it.split_once(')'));
    names.any(|(name, _)| secrets.get(name).is_some_and(Option::is_some))
}

/// Returns the key with which a reference names its object.
fn name_key(reference: Field<'_>) -> &'static str {
    if reference.get("secretName").exists() {
        "secretName"
    } else {
        "name"
    }
}

/// Returns the entry `key` of the object that `reference` names.
fn entry<'d>(data: &'d Data, kind: &str, reference: Field<'_>, key: Field<'_>) -> Option<&'d [u8]> {
    let value = data.get(key.string());
    if value.is_none() && !reference.get("optional").is_true() {
        let name = reference.get(name_key(reference)).string();
        key.refuse(match key.stored_secrets() {
            Some(_) if kind == "Secret" => secrets::absent(name, Some(key.string()), key),
            _ => format!(
                "the {kind} `{name}` has no key `{}`; add it, or set `optional: true`",
                key.string()
            ),
        });
    }
    value.map(Vec::as_slice)
}

fn utf8(at: Field<'_>, key: &str, bytes: &[u8]) -> String {
    let bytes = if at.take(bytes.len()) { bytes } else { &[] };
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| {
        at.error(format!(
            "`{key}` is binary and cannot be a variable; mount it as a file"
        ));
        String::new()
    })
}

/// Parses file permissions, which are octal with a leading zero and otherwise decimal.
fn mode(field: Field<'_>) -> Option<u32> {
    let text = field.text()?;
    let mode = match text.strip_prefix('0') {
        Some(_) => u32::from_str_radix(&text.replacen('o', "", 1), 8),
        None => text.parse(),
    };
    let mode = mode.ok().filter(|mode| *mode <= 0o777);
    mode.or_else(|| {
        field.refused(format!(
            "`{text}` is not a file mode; write, for example, 0644"
        ))
    })
}

impl Field<'_> {
    /// Like [`expand`], but within the budget.
    pub(super) fn expand(self, text: &str, env: &BTreeMap<String, String>) -> String {
        let mut filled = expand(if self.take(0) { text } else { "" }, env);
        filled.shrink_to_fit();
        self.take(filled.len());
        filled
    }
}

/// Substitutes `$(NAME)`. Unknown references are left unchanged, and `$$` is a dollar sign.
fn expand(text: &str, env: &BTreeMap<String, String>) -> String {
    let mut filled = String::new();
    let mut rest = text;
    // A longer result is refused with its job, so variables that refer to each other cannot grow without bound.
    while let Some((before, after)) = rest
        .split_once('$')
        .filter(|_| filled.len() <= MAX_SPEC_BYTES)
    {
        filled.push_str(before);
        let inside = after
            .strip_prefix('(')
            .map(|after| after.split_at(after.find([')', '$']).unwrap_or_default()))
            .and_then(|(name, after)| Some((name, after.strip_prefix(')')?)));
        rest = if let Some(after) = after.strip_prefix('$') {
            filled.push('$');
            after
        } else if let Some((value, after)) =
            inside.and_then(|(name, after)| Some((env.get(name)?, after)))
        {
            filled
                .push_str(&value[..value.ceil_char_boundary(value.len().min(MAX_SPEC_BYTES + 1))]);
            after
        } else {
            filled.push('$');
            after
        };
    }
    filled + rest
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_defined_variables_are_substituted() {
        let env = BTreeMap::from([("A".to_owned(), "x".to_owned())]);
        for (text, filled) in [
            ("$(A)/$(B)", "x/$(B)"),
            ("$$(A) $A $", "$(A) $A $"),
            ("$(A", "$(A"),
            ("", ""),
        ] {
            assert_eq!(expand(text, &env), filled, "{text}");
        }
    }

    #[test]
    fn repeated_doubling_is_bounded() {
        let mut env = BTreeMap::from([("A".to_owned(), "x".to_owned())]);
        for _ in 0..64 {
            env.insert("A".to_owned(), expand("$(A)$(A)", &env));
        }
        assert!((MAX_SPEC_BYTES..3 * MAX_SPEC_BYTES).contains(&env["A"].len()));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[$()A ]{0,16}") {
            expand(&text, &BTreeMap::from([("A".to_owned(), String::new())]));
        }
    }
}
