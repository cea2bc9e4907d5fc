//! References to secrets. A job contains only their names and versions; its hosts request the values.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use starling_sorted::SortedSet;

use crate::content::{CONTAINER_TASK_DIR, problem_of_path};
use crate::error::SpecError;
use crate::job::JobSpec;

/// Maximum number of secret references of a job.
pub const MAX_SECRETS: usize = 256;
/// Maximum length of a secret's name, in bytes.
pub const MAX_NAME: usize = 253;
/// Maximum size of a secret's value, in bytes.
pub const MAX_VALUE: usize = 128 << 10;
/// The directory of a container's secret files that have a relative path.
pub const CONTAINER_SECRETS_DIR: &str = "/run/secrets";
/// The prefix of the name of a secret that holds a TLS key and its certificates. Only ingress nodes can use it.
pub const TLS_PREFIX: &str = "tls:";
/// The start of the name of a secret with the credentials of a registry. Only container runtimes get it.
pub const REGISTRY_PREFIX: &str = "registry:";
/// The prefix of a secret variable that a container does not get. Its value replaces each word of the command, the entry
/// point and the health check, each value of a label, and the mount options of a share, that equal the variable's name.
pub const SEALED_WORD: &str = "SEALED_WORD_";
/// The secret with the settings of backups. No job can refer to it, and `secret set` refuses the colon.
pub const BACKUP_SETTINGS: &str = "backup:settings";

/// The name of the secret with the credentials for an image.
pub fn registry_secret(image: &str) -> String {
    format!(
        "{REGISTRY_PREFIX}{}",
        crate::registry_host(image).unwrap_or("docker.io")
    )
}

/// Whether `text` can name a secret that jobs use: letters, digits, `_`, `.` and `-`, starting with a letter or digit.
pub fn is_name(text: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric();
    text.len() <= MAX_NAME
        && text.starts_with(word)
        && text.chars().all(|c| word(c) || "_.-".contains(c))
}

/// One value of a secret, written as `3-5f0c21ab`. It is independent of the value, so it reveals nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretVersion {
    /// Counts the values of the secret, from 1.
    #[serde(rename = "n")]
    pub number: u32,
    /// A random number that distinguishes the values that two sides of a partition stored under one `number`.
    #[serde(rename = "t")]
    pub tag: u32,
}

impl SecretVersion {
    /// Creates the value from its fields.
    pub const fn new(number: u32, tag: u32) -> Self {
        Self { number, tag }
    }
}

impl fmt::Display for SecretVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.tag)
    }
}

impl FromStr for SecretVersion {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let parts = text.split_once('-').filter(|(_, tag)| tag.len() == 8);
        let version = parts.and_then(|(number, tag)| {
            let tag = u32::from_str_radix(tag, 16).ok()?;
            Some(Self::new(number.parse().ok()?, tag))
        });
        version.ok_or_else(|| {
            SpecError::new(
                "secrets",
                format!("`{}` is not a version of a secret", shown(text)),
                "use a version that `starling secret ls --all` lists, for example 3-5f0c21ab",
            )
        })
    }
}

/// A secret of the job's project that each task gets as a file or as a variable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretRef {
    /// The secret's name.
    #[serde(rename = "n")]
    pub name: String,
    /// The version. The node that receives the job replaces `None` by the latest one.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    pub version: Option<SecretVersion>,
    /// The variable that gets the value. Empty for a file.
    #[serde(rename = "e", skip_serializing_if = "String::is_empty")]
    pub variable: String,
    /// The file that gets the value: a path in the task's secrets directory, or an absolute path in a container.
    /// Empty for a variable.
    #[serde(rename = "f", skip_serializing_if = "String::is_empty")]
    pub file: String,
    /// The file's permissions. `None` lets only the task's user read it, if the host knows that user.
    #[serde(rename = "m", skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    /// The step that gets the secret. Empty for the main program.
    #[serde(rename = "t", skip_serializing_if = "String::is_empty")]
    pub step: String,
}

impl SecretRef {
    /// The absolute path of the file in a container.
    pub fn container_path(&self) -> String {
        match self.file.starts_with('/') {
            true => self.file.clone(),
            false => format!("{CONTAINER_SECRETS_DIR}/{}", self.file),
        }
    }

    /// Returns the reason why the reference is invalid in any job.
    fn problem(&self) -> Option<&'static str> {
        let is_variable = !self.variable.is_empty();
        if !is_name(&self.name) {
            Some("the name must consist of letters, digits, `_`, `.` and `-`")
        } else if is_variable != self.file.is_empty() {
            Some("a secret is either a variable or a file")
        } else if self.variable.contains(['=', '\0'])
            || self.variable.starts_with("STARLING_SECRETS")
        {
            Some("the variable's name is invalid")
        } else if self.mode.is_some_and(|mode| is_variable || mode > 0o777) {
            Some("`mode` applies to files, and is at most 777")
        } else if is_variable {
            None
        } else {
            problem_of_path(self.file.strip_prefix('/').unwrap_or(&self.file))
        }
    }
}

fn shown(text: &str) -> String {
    text.escape_debug().take(80).collect()
}

fn invalid(reference: &str, problem: &str) -> SpecError {
    SpecError::new(
        "secrets",
        format!("`{}`: {problem}", shown(reference)),
        "write NAME[@VERSION] with `,env=VARIABLE`, or with `,file=PATH` and `,mode=OCTAL` if needed; store the value \
         with `starling secret set NAME`",
    )
}

/// Parses `NAME[@VERSION][,env=VARIABLE][,file=PATH][,mode=OCTAL]`. The default is a file with the secret's name.
impl FromStr for SecretRef {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let mut parts = text.split(',');
        let first = parts.next().unwrap_or_default();
        // `NAME=VALUE` is a likely mistake, and the error must not repeat the value.
        if let Some((name, _)) = first.split_once('=') {
            return Err(invalid(name, "a job cannot contain the value of a secret"));
        }
        let (name, version) = match first.split_once('@') {
            Some((name, version)) => (name, Some(version.parse()?)),
            None => (first, None),
        };
        let mut secret = Self {
            name: name.to_owned(),
            version,
            ..Self::default()
        };
        for option in parts {
            match option.split_once('=').filter(|(_, it)| !it.is_empty()) {
                Some(("env", variable)) => variable.clone_into(&mut secret.variable),
                Some(("file", file)) => file.clone_into(&mut secret.file),
                Some(("mode", mode)) => {
                    let mode = u32::from_str_radix(mode, 8);
                    secret.mode = Some(mode.map_err(|_| invalid(name, "`mode` is not octal"))?);
                }
                _ => return Err(invalid(name, "an option is unknown or empty")),
            }
        }
        if secret.variable.is_empty() && secret.file.is_empty() {
            name.clone_into(&mut secret.file);
        }
        secret
            .problem()
            .map_or(Ok(secret), |problem| Err(invalid(name, problem)))
    }
}

impl fmt::Display for SecretRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if let Some(version) = self.version {
            write!(f, "@{version}")?;
        }
        if !self.variable.is_empty() {
            write!(f, ",env={}", self.variable)?;
        } else if self.file != self.name {
            write!(f, ",file={}", self.file)?;
        }
        self.mode.map_or(Ok(()), |mode| write!(f, ",mode={mode:o}"))
    }
}

/// Checks the secrets of a job.
pub(crate) fn check(spec: &JobSpec) -> Result<(), SpecError> {
    let wrong = |problem: String, remedy| Err(SpecError::new("secrets", problem, remedy));
    if spec.vm.is_some() && !spec.secrets.is_empty() {
        let problem = "a virtual machine cannot use secrets".to_owned();
        return wrong(problem, "omit `secrets` or `vm`");
    }
    if spec.secrets.len() > MAX_SECRETS {
        let count = spec.secrets.len();
        let problem = format!("too many secrets ({count}, maximum {MAX_SECRETS})");
        return wrong(problem, "combine some values in one file");
    }
    let (is_container, mut places) = (spec.container.is_some(), SortedSet::new());
    for secret in &spec.secrets {
        let name = shown(&secret.name);
        if let Some(problem) = secret.problem() {
            return Err(invalid(&secret.name, problem));
        }
        let mut steps = spec.group.steps.iter();
        let env = match steps.find(|step| step.name == secret.step) {
            Some(step) => &step.env,
            None if secret.step.is_empty() => &spec.env,
            None => return Err(invalid(&secret.name, "the job has no such step")),
        };
        if secret.file.starts_with('/') && !is_container {
            return wrong(
                format!("`{name}`: the path is absolute, but the task is not a container"),
                "specify a relative path; the variable STARLING_SECRETS names the directory",
            );
        }
        let (is_file, path) = (secret.variable.is_empty(), secret.container_path());
        let is_taken = match is_file {
            true => {
                let mut files = spec.files.iter();
                files.any(|file| file.step == secret.step && file.dest == path)
                    || path.split('/').nth(1) == CONTAINER_TASK_DIR.strip_prefix('/')
            }
            false => env.contains_key(&secret.variable),
        };
        // The processes of a group share one directory.
        let step = (is_container || !is_file).then_some(&secret.step);
        if is_taken || !places.insert((step, &secret.variable, path)) {
            let place = shown(if is_file {
                &secret.file
            } else {
                &secret.variable
            });
            return wrong(
                format!("`{name}`: `{place}` is already in use"),
                "give each secret its own variable or path, which `env` and `files` do not use",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn references_are_parsed_and_printed() {
        for text in [
            "db",
            "db@3-5f0c21ab,env=PGPASSWORD",
            "db.key,file=/etc/db/key.pem,mode=440",
        ] {
            assert_eq!(text.parse::<SecretRef>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "tls:web",
            "db@3",
            "db,env=",
            "db,env=A,file=b",
            "db,env=A,mode=400",
            "db,file=../x",
            "db,mode=4755",
            "db=hunter2",
            "db,value=hunter2",
        ] {
            let error = text.parse::<SecretRef>().unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn each_secret_needs_its_own_place() {
        for (secrets, is_container, is_valid) in [
            (&["a", "b", "a,env=A"][..], false, true),
            (&["a,file=/etc/a"], true, true),
            (&["a,file=/etc/a"], false, false),
            (&["a", "b,file=a"], false, false),
            (&["a", "b,file=/run/secrets/a"], true, false),
            (&["a,file=/starling/a"], true, false),
            (&["a,env=PLAIN"], false, false),
        ] {
            let spec = JobSpec {
                env: [("PLAIN".to_owned(), String::new())].into(),
                container: is_container.then(Box::default),
                secrets: secrets.iter().map(|it| it.parse().unwrap()).collect(),
                ..JobSpec::default()
            };
            assert_eq!(check(&spec).is_ok(), is_valid, "{secrets:?}");
        }
        let machine = JobSpec {
            vm: Some(Box::default()),
            secrets: vec!["a".parse().unwrap()],
            ..JobSpec::default()
        };
        assert!(check(&machine).unwrap_err().problem.contains("virtual"));
    }
}
