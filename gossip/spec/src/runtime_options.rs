//! Options that are passed unchanged to the container runtime.

// Only the address type is used; `core` has no sockets.
use std::collections::{BTreeMap, BTreeSet};

use core::net::IpAddr;
use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

use crate::container::MAX_LISTED;
use crate::error::SpecError;
use crate::runtime::{NetworkOptions, each, is_host, is_word};

/// Options of the container runtime. Omitted options use the runtime's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeOptions {
    /// Whether to allocate a terminal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tty: bool,
    /// Whether standard input stays open. Nothing is written to it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stdin_open: bool,
    /// Whether networking is disabled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_network: bool,
    /// The container's networks that Starling does not manage. They must exist in the runtime under the same name.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub external_networks: BTreeSet<String>,
    /// The container's networks that have no route to the outside.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub internal_networks: BTreeSet<String>,
    /// The options with which the container's networks are created, by network.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub network_options: SortedMap<String, NetworkOptions>,
    /// The aliases with a port map or a long name, by network. They are stored here because an owner that runs 0.2.0
    /// or earlier rejects a job that has them in `networks`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extended_aliases: BTreeMap<String, Vec<String>>,
    /// Addresses of DNS servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<String>,
    /// DNS search domains for names without a dot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// Resolver options, as in resolv.conf(5).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_options: Vec<String>,
    /// Resource limits by lower-case name: `N` or `SOFT:HARD`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, String>,
    /// Relative CPU weight under contention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_shares: Option<u32>,
    /// Limit on memory plus swap, in bytes, if memory is limited. -1 is unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_swap: Option<i64>,
    /// The IPC namespace mode: `host`, `private`, `shareable` or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipc: Option<String>,
    /// The OCI runtime, by its configured name, for example `nvidia`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// Security options: `seccomp=unconfined`, `label=disable`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub security: Vec<String>,
    /// Container paths that get an anonymous volume, which is removed with the container.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub own_volumes: Vec<String>,
    /// Requests for devices such as GPUs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_requests: Vec<DeviceRequest>,
}

/// A request for devices from a driver of the container runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceRequest {
    /// The driver. If empty, any driver with the requested capabilities is used.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub driver: String,
    /// Number of devices. -1 selects all, and 0 selects those in `ids`.
    pub count: i32,
    /// Device IDs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<String>,
    /// Required capabilities, for example `gpu`.
    pub capabilities: Vec<String>,
}

/// Parses `N` or `SOFT:HARD` into a soft and a hard limit. -1 is unlimited.
pub fn ulimit(text: &str) -> Option<(i64, i64)> {
    let (soft, hard) = text.split_once(':').unwrap_or((text, text));
    let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= -1);
    let (soft, hard) = (number(soft)?, number(hard)?);
    (hard == -1 || (0..=hard).contains(&soft)).then_some((soft, hard))
}

impl RuntimeOptions {
    /// Whether all options have their default values.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks every range that does not depend on a node; `networks` are those of the container.
    pub(crate) fn check(&self, networks: &BTreeMap<String, Vec<String>>) -> Result<(), SpecError> {
        let lists = [
            ("engine.dns", self.dns.len()),
            ("engine.dns_search", self.dns_search.len()),
            ("engine.dns_options", self.dns_options.len()),
            ("engine.ulimits", self.ulimits.len()),
            ("engine.security", self.security.len()),
            ("engine.own_volumes", self.own_volumes.len()),
            ("engine.device_requests", self.device_requests.len()),
        ];
        if let Some((field, length)) = lists.into_iter().find(|(_, length)| *length > MAX_LISTED) {
            return Err(SpecError::new(
                field,
                format!("too many entries ({length})"),
                format!("specify at most {MAX_LISTED}"),
            ));
        }
        each(
            "engine.dns",
            &self.dns,
            |text| text.parse::<IpAddr>().is_ok(),
            "is not an IP address",
            "write the address of a DNS server, for example 192.168.1.1",
        )?;
        let domain = |text: &str| text == "." || is_host(text);
        each(
            "engine.dns_search",
            &self.dns_search,
            domain,
            "is not a valid domain",
            "use letters, digits, `-` and `.`",
        )?;
        let is_option = |text: &str| text.split(':').all(is_word);
        each(
            "engine.dns_options",
            &self.dns_options,
            is_option,
            "is not a valid resolver option",
            "write a resolv.conf option, for example ndots:1",
        )?;
        each(
            "engine.ulimits",
            self.ulimits.keys(),
            |text| is_word(text) && text.chars().all(|c| c.is_ascii_lowercase()),
            "is not a valid limit name",
            "write a name such as nofile",
        )?;
        each(
            "engine.ulimits",
            self.ulimits.values(),
            |text| ulimit(text).is_some(),
            "is not a valid limit",
            "write a number, or SOFT:HARD with SOFT not greater than HARD",
        )?;
        each(
            "engine.ipc",
            &self.ipc,
            |text| ["host", "private", "shareable", "none"].contains(&text),
            "is not supported",
            "write host, private, shareable or none",
        )?;
        each(
            "engine.runtime",
            &self.runtime,
            is_word,
            "is not a valid runtime name",
            "write the name that is configured in the container runtime, for example nvidia",
        )?;
        each(
            "engine.security",
            &self.security,
            |text| !text.is_empty() && !text.contains(char::is_control),
            "is not a valid security option",
            "write an option such as seccomp=unconfined",
        )?;
        each(
            "engine.own_volumes",
            &self.own_volumes,
            |text| text.starts_with('/') && text != "/" && !text.contains([':', '\0', '\n']),
            "is not a valid path in the container",
            "write an absolute path, for example /app/cache",
        )?;
        for request in &self.device_requests {
            if request.capabilities.is_empty() || (request.count == 0) == request.ids.is_empty() {
                return Err(SpecError::new(
                    "engine.device_requests",
                    "each request needs `capabilities` and exactly one of `count` and `ids`",
                    "write for example { capabilities = [\"gpu\"], count = -1 } for all GPUs",
                ));
            }
        }
        if self
            .cpu_shares
            .is_some_and(|shares| !(2..=262_144).contains(&shares))
        {
            return Err(SpecError::new(
                "engine.cpu_shares",
                "the value is out of range",
                "specify 2 to 262144; the usual value is 1024",
            ));
        }
        if self
            .memory_swap
            .is_some_and(|bytes| bytes < -1 || bytes == 0)
        {
            return Err(SpecError::new(
                "engine.memory_swap",
                "the size must be positive or -1",
                "specify a number of bytes, or -1 for no limit",
            ));
        }
        let mut kinds = self.external_networks.iter().chain(&self.internal_networks);
        let both = self
            .external_networks
            .intersection(&self.internal_networks)
            .next();
        if let Some(name) = both.or_else(|| kinds.find(|name| !networks.contains_key(*name))) {
            return Err(SpecError::new(
                "engine.external_networks",
                format!("`{name}` is not listed in `networks`, or is both external and internal"),
                "list it in `networks`, and make it either external or internal",
            ));
        }
        if self.no_network && !networks.is_empty() {
            return Err(SpecError::new(
                "networks",
                "a container with networking disabled cannot join networks",
                "omit `networks` or `engine.no_network`",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use super::*;

    fn whole() -> RuntimeOptions {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        RuntimeOptions {
            tty: true,
            stdin_open: true,
            no_network: false,
            external_networks: BTreeSet::from(["proxy".to_owned()]),
            internal_networks: BTreeSet::from(["db".to_owned()]),
            network_options: SortedMap::from([("app".into(), NetworkOptions::default())]),
            extended_aliases: BTreeMap::from([("app".into(), texts(&["web:80=8080"]))]),
            dns: texts(&["192.168.1.1", "fd00::1"]),
            dns_search: texts(&["lan", "."]),
            dns_options: texts(&["ndots:1", "use-vc"]),
            ulimits: BTreeMap::from([
                ("nofile".into(), "1024:4096".into()),
                ("core".into(), "0".into()),
            ]),
            cpu_shares: Some(512),
            memory_swap: Some(-1),
            ipc: Some("host".into()),
            runtime: Some("nvidia".into()),
            security: texts(&["seccomp=unconfined"]),
            own_volumes: texts(&["/app/cache"]),
            device_requests: vec![DeviceRequest {
                driver: "nvidia".into(),
                count: -1,
                ids: vec![],
                capabilities: texts(&["gpu"]),
            }],
        }
    }

    fn networks() -> BTreeMap<String, Vec<String>> {
        ["proxy", "db", "app"]
            .map(|name| (name.to_owned(), vec![]))
            .into()
    }

    #[test]
    fn valid_settings_are_accepted_and_round_trip() {
        assert_eq!(whole().check(&networks()), Ok(()));
        let read: RuntimeOptions =
            starling_types::decode(&starling_types::encode(&whole()), 1 << 16).unwrap();
        assert_eq!(read, whole());
        for (text, limits) in [
            ("5", Some((5, 5))),
            ("5:6", Some((5, 6))),
            ("5:-1", Some((5, -1))),
            ("-1", Some((-1, -1))),
            ("6:5", None),
            ("-1:5", None),
            ("a", None),
            ("", None),
        ] {
            assert_eq!(ulimit(text), limits, "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        type Mutation = fn(&mut RuntimeOptions);
        let cases: [(&str, Mutation); 15] = [
            ("engine.dns", |o| o.dns = vec!["router".into()]),
            ("engine.dns", |o| {
                o.dns = vec!["1.1.1.1".into(); MAX_LISTED + 1]
            }),
            ("engine.dns_search", |o| o.dns_search = vec!["a b".into()]),
            ("engine.dns_options", |o| o.dns_options = vec!["a b".into()]),
            ("engine.ulimits", |o| {
                drop(o.ulimits.insert("no file".into(), "1".into()))
            }),
            ("engine.ulimits", |o| {
                drop(o.ulimits.insert("nofile".into(), "2:1".into()))
            }),
            ("engine.cpu_shares", |o| o.cpu_shares = Some(1)),
            ("engine.memory_swap", |o| o.memory_swap = Some(-2)),
            ("engine.ipc", |o| o.ipc = Some("container:x".into())),
            ("engine.runtime", |o| o.runtime = Some(String::new())),
            ("engine.security", |o| o.security = vec!["a\nb".into()]),
            ("engine.own_volumes", |o| {
                o.own_volumes = vec!["cache".into()]
            }),
            ("engine.device_requests", |o| o.device_requests[0].count = 0),
            ("engine.external_networks", |o| {
                o.internal_networks.insert("proxy".into());
            }),
            ("networks", |o| o.no_network = true),
        ];
        for (field, mutate) in cases {
            let mut options = whole();
            mutate(&mut options);
            let error = options.check(&networks()).unwrap_err();
            assert!(error.field == field && !error.remedy.is_empty(), "{error}");
        }
        assert!(whole().check(&BTreeMap::new()).is_err());
    }
}
