//! Runtime settings of a container: privileges, host names, in-memory mounts and networks.

mod networks;

// Only the address type is used; `core` has no sockets.
use std::collections::BTreeMap;

use core::net::IpAddr;
use serde::{Deserialize, Serialize};

pub use self::networks::POD_NETWORK;
pub use self::networks::{
    Alias, CLUSTER_DOMAIN, NetworkOptions, PORT_MARK, PortMap, UNREADY_MARK, subnet,
};
use crate::container::MAX_LISTED;
use crate::error::SpecError;
use crate::runtime_options::RuntimeOptions;

/// Maximum length of a host or network name, in bytes.
pub const MAX_HOST: usize = 63;
/// Maximum number of networks of a container.
pub const MAX_NETWORKS: usize = 8;
/// Prefix of the labels that are reserved for Starling.
pub const OWN_LABELS: &str = "starling.";
/// The placeholder that container runtimes replace with the host's address.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Runtime settings of a container. Omitted settings use the container runtime's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runtime {
    /// Container labels in addition to Starling's own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Linux capabilities to add to the default set, for example `NET_ADMIN` or `ALL`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Linux capabilities to drop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
    /// Whether processes are prevented from gaining privileges, for example through setuid programs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_new_privileges: bool,
    /// In-memory file systems: `PATH`, or `PATH:OPTIONS` with the options of mount(8).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs: Vec<String>,
    /// The size of `/dev/shm`, in bytes. `None` uses the container runtime's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<u64>,
    /// The container's host name. `None` uses the container ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Additional hosts file entries, as `NAME:ADDRESS`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_hosts: Vec<String>,
    /// Whether an init process forwards signals and reaps zombie processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// The signal that stops the container. `None` uses the image's stop signal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// Whether the container has all capabilities and all devices of its node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    /// Devices of the node to pass through, as `PATH[:CONTAINER_PATH[:rwm]]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Whether the container uses the node's network. It then listens there directly, and no ports are forwarded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// Whether the container shares the node's PID namespace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_pid: bool,
    /// Supplementary groups of the container's user, by name or number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Namespaced kernel parameters, for example `net.ipv4.ip_forward`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// The networks that the container joins, each with the aliases under which other members resolve it.
    /// [`Runtime::aliases`] also returns those that are not host names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Vec<String>>,
    /// Further options that are passed to the container runtime.
    #[serde(skip_serializing_if = "RuntimeOptions::is_default")]
    pub options: RuntimeOptions,
}

impl Runtime {
    /// Whether all settings have their default values.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks every range that does not depend on a node.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        let lists = [
            ("labels", self.labels.len()),
            ("cap_add", self.cap_add.len()),
            ("cap_drop", self.cap_drop.len()),
            ("tmpfs", self.tmpfs.len()),
            ("extra_hosts", self.extra_hosts.len()),
            ("devices", self.devices.len()),
            ("groups", self.groups.len()),
            ("sysctls", self.sysctls.len()),
            ("networks", self.networks.values().map(Vec::len).sum()),
        ];
        if let Some((field, length)) = lists.into_iter().find(|(_, length)| *length > MAX_LISTED) {
            return Err(SpecError::new(
                field,
                format!("too many entries ({length})"),
                format!("specify at most {MAX_LISTED}"),
            ));
        }
        self.check_labels()?;
        self.options.check(&self.networks)?;
        self.check_aliases()?;
        self.check_network_options()?;
        for (field, list) in [("cap_add", &self.cap_add), ("cap_drop", &self.cap_drop)] {
            each(
                field,
                list,
                is_capability,
                "is not a valid capability",
                "write names such as NET_ADMIN, or ALL",
            )?;
        }
        each(
            "tmpfs",
            &self.tmpfs,
            is_tmpfs,
            "is not a valid path in the container",
            "write an absolute path, optionally followed by a colon and options: `/run:size=64m`",
        )?;
        each(
            "extra_hosts",
            &self.extra_hosts,
            is_extra_host,
            "is not a valid host entry",
            "write NAME:ADDRESS, for example `db:192.168.1.7`, or NAME:host-gateway",
        )?;
        each(
            "devices",
            &self.devices,
            is_device,
            "is not a valid device",
            "write an absolute path such as `/dev/dri`, optionally followed by a colon and the path in the container",
        )?;
        each(
            "groups",
            &self.groups,
            is_word,
            "is not a valid group",
            "write a group name or number",
        )?;
        each(
            "sysctls",
            self.sysctls.keys(),
            is_word,
            "is not a valid kernel parameter",
            "write a name such as net.ipv4.ip_forward",
        )?;
        if self.host_network && !self.networks.is_empty() {
            return Err(SpecError::new(
                "networks",
                "a container that uses the host network cannot join other networks",
                "omit `networks` or `host_network`",
            ));
        }
        let name = "use at most 63 letters, digits, `-`, `_` and `.`";
        let aliases = self.networks.values().flatten();
        each(
            "networks",
            aliases,
            is_host,
            "is not a valid host name",
            name,
        )?;
        each(
            "networks",
            self.networks.keys(),
            is_host,
            "is not a valid network name",
            name,
        )?;
        each(
            "hostname",
            &self.hostname,
            is_host,
            "is not a valid host name",
            name,
        )?;
        each(
            "stop_signal",
            &self.stop_signal,
            is_signal,
            "is not a valid signal",
            "write a signal name such as SIGINT, or a signal number",
        )?;
        if self.shm_size == Some(0)
            || self
                .shm_size
                .is_some_and(|size| i64::try_from(size).is_err())
        {
            return Err(SpecError::new(
                "shm_size",
                "the size is zero or too large",
                "specify a size such as 128MiB, or omit it",
            ));
        }
        if self.networks.len() > MAX_NETWORKS {
            return Err(SpecError::new(
                "networks",
                format!("too many networks ({})", self.networks.len()),
                format!("specify at most {MAX_NETWORKS}"),
            ));
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), SpecError> {
        let control = |text: &str| text.contains(char::is_control);
        let bad = |(key, value): &(&String, &String)| {
            key.is_empty() || control(key) || value.contains('\0') || key.starts_with(OWN_LABELS)
        };
        match self.labels.iter().find(bad) {
            None => Ok(()),
            Some((key, _)) => Err(SpecError::new(
                "labels",
                format!(
                    "label `{}` is empty, contains control characters or has the reserved prefix `{OWN_LABELS}`",
                    shown(key)
                ),
                "use a different name",
            )),
        }
    }
}

/// Returns an error for the first entry of `list` that is invalid.
pub(crate) fn each<'a>(
    field: &str,
    list: impl IntoIterator<Item = &'a String>,
    is_good: fn(&str) -> bool,
    problem: &str,
    remedy: &str,
) -> Result<(), SpecError> {
    match list.into_iter().find(|text| !is_good(text)) {
        None => Ok(()),
        Some(text) => Err(SpecError::new(
            field,
            format!("`{}` {problem}", shown(text)),
            remedy,
        )),
    }
}

fn shown(text: &str) -> String {
    text.escape_debug().take(80).collect()
}

fn is_capability(text: &str) -> bool {
    let letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    !text.is_empty() && text.len() <= MAX_HOST && text.chars().all(letter)
}

fn is_tmpfs(text: &str) -> bool {
    let path = text.split_once(':').map_or(text, |(path, _)| path);
    path.starts_with('/') && path != "/" && text.len() <= 4096 && !text.contains(char::is_control)
}

fn is_device(text: &str) -> bool {
    let mut parts = text.split(':');
    let path = |part: &str| part.starts_with('/') && !part.contains(char::is_control);
    let permissions = |part: &str| !part.is_empty() && part.chars().all(|c| "rwm".contains(c));
    parts.next().is_some_and(path)
        && parts.next().is_none_or(path)
        && parts.next().is_none_or(permissions)
        && parts.next().is_none()
}

pub(crate) fn is_word(text: &str) -> bool {
    let letter = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    !text.is_empty() && text.len() <= 256 && text.chars().all(letter)
}

/// Whether `text` is a valid host name in a container network.
pub fn is_host(text: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric();
    let edges = text.starts_with(word) && text.ends_with(word);
    edges && text.len() <= MAX_HOST && text.chars().all(|c| word(c) || "-_.".contains(c))
}

fn is_extra_host(text: &str) -> bool {
    text.split_once(':').is_some_and(|(name, address)| {
        is_host(name) && (address == HOST_GATEWAY || address.parse::<IpAddr>().is_ok())
    })
}

fn is_signal(text: &str) -> bool {
    let letter = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || "+-".contains(c);
    !text.is_empty() && text.len() <= 16 && text.chars().all(letter)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn networks(names: &[&str], alias: &str) -> BTreeMap<String, Vec<String>> {
        let named = names.iter().map(|name| (*name).to_owned());
        named.map(|name| (name, vec![alias.to_owned()])).collect()
    }

    #[test]
    fn valid_settings_are_accepted_and_round_trip() {
        let runtime = Runtime {
            labels: BTreeMap::from([("traefik.http.routers.web.rule".into(), "Host(`a`)".into())]),
            cap_add: texts(&["NET_ADMIN", "CAP_SYS_TIME", "ALL"]),
            cap_drop: texts(&["ALL"]),
            no_new_privileges: true,
            tmpfs: texts(&["/run", "/tmp:size=64m,mode=1777"]),
            shm_size: Some(128 << 20),
            hostname: Some("web-1".into()),
            extra_hosts: texts(&["db:192.168.1.7", "v6:fd00::1", "host.lan:host-gateway"]),
            init: true,
            stop_signal: Some("SIGRTMIN+3".into()),
            privileged: true,
            devices: texts(&["/dev/dri", "/dev/ttyUSB0:/dev/zigbee", "/dev/a:/dev/b:rw"]),
            host_network: false,
            host_pid: true,
            groups: texts(&["video", "44"]),
            sysctls: BTreeMap::from([("net.ipv4.ip_forward".into(), "1".into())]),
            networks: BTreeMap::from([("app".into(), texts(&["db", "db.internal"]))]),
            options: RuntimeOptions::default(),
        };
        assert_eq!(runtime.check(), Ok(()));
        let read: Runtime =
            starling_types::decode(&starling_types::encode(&runtime), 1 << 16).unwrap();
        assert_eq!(read, runtime);
        assert!(Runtime::default().is_default() && !runtime.is_default());
    }

    #[test]
    fn errors_name_the_invalid_field() {
        type Mutation = fn(&mut Runtime);
        let cases: [(&str, Mutation); 22] = [
            ("devices", |r| r.devices = texts(&["dri"])),
            ("devices", |r| r.devices = texts(&["/dev/a:/dev/b:x"])),
            ("groups", |r| r.groups = texts(&["a b"])),
            ("sysctls", |r| {
                drop(r.sysctls.insert("a b".into(), "1".into()))
            }),
            ("networks", |r| {
                (r.host_network, r.networks) = (true, networks(&["x"], "db"));
            }),
            ("labels", |r| {
                drop(r.labels.insert("starling.node".into(), "x".into()))
            }),
            ("labels", |r| {
                drop(r.labels.insert(String::new(), "x".into()))
            }),
            ("labels", |r| {
                drop(r.labels.insert("a\nb".into(), "x".into()))
            }),
            ("labels", |r| {
                r.labels = (0..=MAX_LISTED)
                    .map(|n| (n.to_string(), String::new()))
                    .collect();
            }),
            ("cap_add", |r| r.cap_add = texts(&["NET ADMIN"])),
            ("cap_drop", |r| r.cap_drop = texts(&[""])),
            ("tmpfs", |r| r.tmpfs = texts(&["run"])),
            ("tmpfs", |r| r.tmpfs = texts(&["/:size=1m"])),
            ("shm_size", |r| r.shm_size = Some(0)),
            ("shm_size", |r| r.shm_size = Some(u64::MAX)),
            ("hostname", |r| r.hostname = Some("a b".into())),
            ("extra_hosts", |r| r.extra_hosts = texts(&["db:here"])),
            ("extra_hosts", |r| r.extra_hosts = texts(&["db"])),
            ("stop_signal", |r| r.stop_signal = Some("sigint".into())),
            ("networks", |r| r.networks = networks(&["../x"], "db")),
            ("networks", |r| r.networks = networks(&["x"], "-db")),
            ("networks", |r| {
                r.networks = networks(&["a", "b", "c", "d", "e", "f", "g", "h", "i"], "db");
            }),
        ];
        for (field, mutate) in cases {
            let mut runtime = Runtime::default();
            mutate(&mut runtime);
            let error = runtime.check().unwrap_err();
            assert!(error.field == field && !error.remedy.is_empty(), "{error}");
            assert!(!error.to_string().contains('\n'), "{error}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "\\PC{0,80}") {
            let runtime = Runtime {
                cap_add: vec![text.clone()],
                tmpfs: vec![text.clone()],
                hostname: Some(text.clone()),
                extra_hosts: vec![text.clone()],
                stop_signal: Some(text),
                ..Runtime::default()
            };
            let _ = runtime.check();
        }
    }
}
