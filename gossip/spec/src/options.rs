//! The container settings that Compose files and manifests need beyond the job keys.
//!
//! Each is a label `starling/NAME` with a JSON value. Released clients and nodes therefore forward it unchanged, and a
//! daemon finds it on a container that it adopts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use starling_sorted::{SortedMap, SortedSet};

use crate::container::{Container, MAX_LISTED};
use crate::error::SpecError;
use crate::health::{HealthCheck, MAX_RETRIES, MAX_SPAN_MS};
use crate::readiness::is_http_target;
use crate::runtime::is_host;

/// The prefix of the labels.
pub const PREFIX: &str = "starling/";

/// The longest delay of a check or hook, in milliseconds.
pub const MAX_DELAY_MS: u32 = MAX_SPAN_MS;

pub type Labels = BTreeMap<String, String>;

/// Declares the options, and the names of their labels.
macro_rules! options {
    ($($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        /// The settings of one container. Those of the whole task are on the main container.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct ContainerOptions {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl ContainerOptions {
            /// Parses the labels. Others with the same prefix are ordinary labels.
            pub fn parse(labels: &Labels) -> Result<Self, SpecError> {
                Ok(Self { $($name: read(labels, stringify!($name))?,)* })
            }

            /// Whether a label is one of the options.
            pub fn has_label(key: &str) -> bool {
                key.strip_prefix(PREFIX).is_some_and(|name| [$(stringify!($name)),*].contains(&name))
            }

            /// Replaces the labels.
            pub fn write(&self, labels: &mut Labels) {
                $(write(labels, stringify!($name), &self.$name);)*
            }
        }
    };
}

options! {
    /// When the health and readiness checks run. The daemon then runs a health check's `test` too.
    checks: Option<Checks>,
    /// Actions after the start. The container is stopped if one fails.
    post_start: Vec<Hook>,
    /// Actions before the stop signal. Their time counts towards the grace period.
    pre_stop: Vec<Hook>,
    /// The placeholders that the host replaces in variables, the command, the host name and subpaths.
    placeholders: SortedSet<Placeholder>,
    /// A host name with placeholders.
    hostname: String,
    /// The domain that completes the host name.
    domain: String,
    /// The targets of the volumes that are not filled from the image.
    no_copy: BTreeSet<String>,
    /// The targets of the host paths that a runtime with SELinux labels for the container.
    relabel: SortedMap<String, Relabel>,
    /// The targets of the volumes that start empty and writable by all users.
    claims: BTreeSet<String>,
    /// The storage of volumes with `scope=task` that are no directories of the node, by name.
    storage: SortedMap<String, Storage>,
    /// Whether the directories with `scope=task` outlive a crash, so that the init steps need not run again.
    keeps_scratch: bool,
    /// Whether the containers of the task share `/dev/shm` and System V IPC.
    shares_ipc: bool,
    /// Whether they see each other's processes.
    shares_pids: bool,
    /// Ports that the container declares: `PORT/tcp` or `PORT/udp`.
    expose: BTreeSet<String>,
    /// Whether a published name without a port leads to the lowest TCP port that the image exposes.
    image_port: bool,
    /// The Traefik middlewares in the container's labels that other projects may use.
    shared_middlewares: BTreeSet<String>,
    /// The ID of the job whose images this one-off container runs. Its command waits for an exec session.
    one_off: String,
    /// Only in a request; see [`Sharing::set`](crate::Sharing).
    set: Option<crate::sharing::SetMember>,
}

fn read<T: Default + for<'a> Deserialize<'a>>(labels: &Labels, name: &str) -> Result<T, SpecError> {
    let mut own = labels.iter();
    let Some((key, text)) = own.find(|(key, _)| key.strip_prefix(PREFIX) == Some(name)) else {
        return Ok(T::default());
    };
    // The parser's message could quote a confidential value.
    serde_json::from_str(text).map_err(|_| invalid(&format!("the value of `{key}` is invalid")))
}

fn write<T: Default + PartialEq + Serialize>(labels: &mut Labels, name: &str, value: &T) {
    let key = format!("{PREFIX}{name}");
    match serde_json::to_value(value).as_ref().map(Value::to_string) {
        Ok(text) if *value != T::default() => labels.insert(key, text),
        _ => labels.remove(&key),
    };
}

fn invalid(problem: &str) -> SpecError {
    SpecError::new("labels", problem, "see `starling docs services/containers`")
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The timing of a container's checks, as in Kubernetes. Delays count from the container's start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checks {
    /// Must pass once before the other checks run. Its start period is its delay.
    #[serde(skip_serializing_if = "is_default")]
    pub startup: Option<HealthCheck>,
    /// The container counts as healthy until then.
    #[serde(skip_serializing_if = "is_default")]
    pub health_delay_ms: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub ready_delay_ms: u32,
    /// The numbers of consecutive results that change the readiness. 0 selects the default.
    #[serde(skip_serializing_if = "is_default")]
    pub ready_failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub ready_successes: u32,
}

/// An action in the life of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hook {
    Run(HookCommand),
    Get { port: u16, path: String },
    SleepMs(u32),
}

/// A command in a container. Omitted settings are the container's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookCommand {
    pub command: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub dir: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
}

impl From<Vec<String>> for HookCommand {
    fn from(command: Vec<String>) -> Self {
        Self {
            command,
            ..Self::default()
        }
    }
}

/// A value that only the host knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Placeholder {
    NodeName,
    NodeId,
    NodeAddress,
    ServiceName,
    ServiceId,
    TaskId,
    TaskName,
    /// The index, counted from 1.
    TaskSlot,
    /// A host name that no other task has.
    PodName,
    /// The container's own address.
    PodAddress,
}

impl Placeholder {
    /// The text that stands for the value. Most are the templates of Swarm.
    pub const fn text(self) -> &'static str {
        match self {
            Self::NodeName => "{{.Node.Hostname}}",
            Self::NodeId => "{{.Node.ID}}",
            Self::NodeAddress => "{{.Node.Address}}",
            Self::ServiceName => "{{.Service.Name}}",
            Self::ServiceId => "{{.Service.ID}}",
            Self::TaskId => "{{.Task.ID}}",
            Self::TaskName => "{{.Task.Name}}",
            Self::TaskSlot => "{{.Task.Slot}}",
            Self::PodName => "{{.Pod.Name}}",
            Self::PodAddress => "{{.Pod.Address}}",
        }
    }
}

/// The scope of the SELinux label that a bind mount gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relabel {
    /// All containers that mount it, as with the mount option `z`.
    Shared,
    /// Only this container, as with `Z`.
    Private,
}

/// A file system that the container runtime mounts for one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    /// A tmpfs, with its size in bytes.
    Memory(Option<u64>),
    /// The arguments of mount(2) for NFS or SMB.
    Remote {
        kind: String,
        device: String,
        options: String,
    },
}

/// The types of [`Storage::Remote`].
pub const REMOTE_KINDS: [&str; 3] = ["nfs", "nfs4", "cifs"];

impl ContainerOptions {
    /// The options of validated labels.
    pub fn of(labels: &Labels) -> Self {
        Self::parse(labels).unwrap_or_default()
    }

    /// Changes the options in `labels`.
    pub fn edit<T>(labels: &mut Labels, change: impl FnOnce(&mut Self) -> T) -> T {
        let mut options = Self::of(labels);
        let result = change(&mut options);
        options.write(labels);
        result
    }

    /// Whether a host that ignores the options would run the container wrongly. The others only refine names and labels.
    pub fn need_support(&self) -> bool {
        let optional = Self {
            domain: self.domain.clone(),
            expose: self.expose.clone(),
            relabel: self.relabel.clone(),
            shared_middlewares: self.shared_middlewares.clone(),
            ..Self::default()
        };
        *self != optional
    }

    /// Whether the checks wait for a hook, a startup check or a delay.
    pub const fn delays_checks(&self) -> bool {
        self.checks.is_some() || !self.post_start.is_empty()
    }

    /// The ports of `expose`.
    pub fn exposed(&self) -> impl Iterator<Item = crate::Port> {
        let ports = self.expose.iter();
        ports.filter_map(|text| format!("0:{text}").parse().ok())
    }

    pub(crate) fn check(&self) -> Result<(), SpecError> {
        let checks = self.checks.clone().unwrap_or_default();
        let is_long = |millis: u32| millis > MAX_SPAN_MS;
        if let Some(startup) = &checks.startup {
            // Charts allow hours in short intervals.
            let retries = startup.retries.min(MAX_RETRIES);
            HealthCheck {
                retries,
                ..startup.clone()
            }
            .check()?;
        }
        let has_bad_startup = checks.startup.as_ref().is_some_and(|it| {
            (it.port == 0 && it.command().is_empty())
                || !(it.path.is_empty() || is_http_target(&it.path))
        });
        let is_bad_hook = |hook: &Hook| match hook {
            Hook::Run(it) => it.command.first().is_none_or(String::is_empty),
            Hook::Get { port, path } => *port == 0 || !is_http_target(path),
            Hook::SleepMs(millis) => is_long(*millis),
        };
        let is_bad_storage = |storage: &Storage| match storage {
            Storage::Memory(_) => false,
            Storage::Remote { kind, device, .. } => {
                !REMOTE_KINDS.contains(&&**kind) || device.is_empty()
            }
        };
        let hooks = || self.post_start.iter().chain(&self.pre_stop);
        #[rustfmt::skip]
        let rules = [
            (has_bad_startup, "the startup check has neither a port nor a command, or an invalid path"),
            (is_long(checks.health_delay_ms) || is_long(checks.ready_delay_ms), "the delay of a check is longer than a day"),
            (hooks().count() > MAX_LISTED || hooks().any(is_bad_hook), "a hook has no command, port or path, or lasts longer than a day"),
            (self.storage.len() > MAX_LISTED || self.storage.values().any(is_bad_storage), "a volume has no device, or is not of type nfs, nfs4 or cifs"),
            (self.exposed().count() < self.expose.len(), "an exposed port is invalid"),
            (!self.domain.is_empty() && !self.domain.split('.').all(is_host), "the domain is invalid"),
        ];
        rules
            .iter()
            .find(|it| it.0)
            .map_or(Ok(()), |it| Err(invalid(it.1)))
    }
}

impl Container {
    /// Has a runtime with SELinux label the mounts from `path` and below it, which the node has made for the task.
    pub fn relabel_below(&mut self, path: &Path) {
        let own = self
            .volumes
            .iter()
            .filter(|volume| Path::new(&volume.source).starts_with(path));
        ContainerOptions::edit(&mut self.runtime.labels, |options| {
            options
                .relabel
                .extend(own.map(|volume| (volume.target.clone(), Relabel::Shared)));
        });
    }

    /// Whether it has [`ContainerOptions::one_off`]. Cheaper than [`Self::options`].
    pub fn is_one_off(&self) -> bool {
        self.runtime.labels.contains_key("starling/one_off")
    }

    /// The settings in the container's labels.
    pub fn options(&self) -> ContainerOptions {
        ContainerOptions::of(&self.runtime.labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_survive_as_labels_and_leave_others_alone() {
        let mut labels = Labels::from([("starling/note".to_owned(), "text".to_owned())]);
        let before = labels.clone();
        assert_eq!(
            ContainerOptions::parse(&labels),
            Ok(ContainerOptions::default())
        );
        ContainerOptions::edit(&mut labels, |it| it.expose.insert("53/udp".into()));
        assert_eq!(labels["starling/expose"], r#"["53/udp"]"#);
        assert!(!ContainerOptions::of(&labels).need_support());
        ContainerOptions::edit(&mut labels, |it| it.pre_stop.push(Hook::SleepMs(5)));
        assert!(ContainerOptions::of(&labels).need_support());
        ContainerOptions::default().write(&mut labels);
        assert_eq!(labels, before);
    }

    #[test]
    fn invalid_options_are_refused_without_their_values() {
        for (name, value) in [
            ("checks", "secret"),
            ("checks", r#"{"startup": {}}"#),
            ("pre_stop", r#"[{"run": {}}]"#),
            (
                "post_start",
                r#"[{"get": {"port": 80, "path": "/secret\r\n"}}]"#,
            ),
            (
                "storage",
                r#"{"a": {"remote": {"kind": "none", "device": "/", "options": "bind"}}}"#,
            ),
            ("expose", r#"["http"]"#),
        ] {
            let labels = Labels::from([(format!("{PREFIX}{name}"), value.to_owned())]);
            let checked = ContainerOptions::parse(&labels).and_then(|it| it.check());
            assert!(
                checked.is_err_and(|it| !it.to_string().contains("secret")),
                "{value}"
            );
        }
    }
}
