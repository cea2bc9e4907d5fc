//! The aliases of a container in its networks, and the options of those networks.

use std::collections::BTreeMap;

use core::net::IpAddr;
use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};

use super::{Runtime, each, is_host, is_word, shown};
use crate::container::{MAX_LISTED, Transport};
use crate::error::SpecError;

/// The DNS domain of Kubernetes Services.
pub const CLUSTER_DOMAIN: &str = "cluster.local";
/// The suffix of an alias which states that a headless Service also lists the tasks that are not ready.
pub const UNREADY_MARK: &str = ".unready";
/// Stands between the name of a port and that of its headless Service, in an alias that has the port's number.
pub const PORT_MARK: &str = ".port.";
/// The network that the pods of all projects share, unless their project is isolated.
pub const POD_NETWORK: &str = "kubernetes";
/// Maximum length of a dotted name, in bytes.
const MAX_DOMAIN: usize = 253;
/// Maximum number of a container's aliases that have a port map or are longer than a host name.
const MAX_EXTENDED_ALIASES: usize = 256;

/// A name of a container in a network: `NAME`, or `NAME:PORT=TASK_PORT` with an optional `/udp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alias<'a> {
    /// The name that other containers resolve.
    pub name: &'a str,
    /// The only port that the alias provides. `None` provides all ports of the task under their own numbers.
    pub map: Option<PortMap>,
}

/// A port of an alias, and the port of the task to which it is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMap {
    /// The protocol of both ports.
    pub transport: Transport,
    /// The port to which clients connect.
    pub port: u16,
    /// The port on which the task listens.
    pub task_port: u16,
}

impl<'a> Alias<'a> {
    /// Parses an alias. Returns `None` if the name or the port map is invalid.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, map) = match text.split_once(':') {
            Some((name, map)) => (name, Some(PortMap::parse(map)?)),
            None => (text, None),
        };
        let is_domain = || name.len() <= MAX_DOMAIN && name.split('.').all(is_host);
        (is_host(name) || is_domain()).then_some(Self { name, map })
    }
}

impl PortMap {
    fn parse(text: &str) -> Option<Self> {
        let (ports, transport) = match text.split_once('/') {
            None => (text, Transport::Tcp),
            Some((ports, "tcp")) => (ports, Transport::Tcp),
            Some((ports, "udp")) => (ports, Transport::Udp),
            Some(_) => return None,
        };
        let (port, task_port) = ports.split_once('=')?;
        let number = |text: &str| text.parse().ok().filter(|port| *port != 0);
        Some(Self {
            transport,
            port: number(port)?,
            task_port: number(task_port)?,
        })
    }
}

/// The options with which a node creates a network. Omitted options use the container runtime's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkOptions {
    /// Options of the bridge driver, for example `com.docker.network.driver.mtu`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub driver_options: BTreeMap<String, String>,
    /// Whether containers also get IPv6 addresses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
    /// The address ranges in CIDR notation: at most one for IPv4 and one for IPv6.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<String>,
    /// The static addresses of all containers in the network, each with the alias of its container.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, String>,
}

/// Parses `ADDRESS/PREFIX`. Returns `None` if the subnet has fewer than 8 addresses.
pub fn subnet(text: &str) -> Option<(IpAddr, u8)> {
    let (address, prefix) = text.split_once('/')?;
    let (address, prefix): (IpAddr, u8) = (address.parse().ok()?, prefix.parse().ok()?);
    let bits = if address.is_ipv4() { 32 } else { 128 };
    (1..=bits - 3)
        .contains(&prefix)
        .then_some((address, prefix))
}

impl NetworkOptions {
    fn check(&self) -> Result<(), SpecError> {
        let field = "engine.network_options";
        let longest = self.driver_options.len().max(self.addresses.len());
        if longest > MAX_LISTED {
            return Err(SpecError::new(
                field,
                format!("too many driver options or addresses ({longest})"),
                format!("specify at most {MAX_LISTED}"),
            ));
        }
        each(
            field,
            self.driver_options.keys(),
            is_word,
            "is not a valid driver option",
            "write a name such as com.docker.network.driver.mtu",
        )?;
        each(
            field,
            self.driver_options.values(),
            |text| text.len() <= MAX_DOMAIN && !text.contains(char::is_control),
            "is not a valid value of a driver option",
            "write at most 253 printable characters",
        )?;
        each(
            field,
            &self.subnets,
            |text| subnet(text).is_some(),
            "is not a valid subnet",
            "write a range of at least 8 addresses, such as 172.30.0.0/24 or fd00:30::/64",
        )?;
        let subnets = self.subnets.iter().filter_map(|text| subnet(text));
        let ipv6 = subnets.filter(|(address, _)| address.is_ipv6()).count();
        if ipv6 > usize::from(self.ipv6) || self.subnets.len() - ipv6 > 1 {
            return Err(SpecError::new(
                field,
                "a network has two subnets of one IP version, or an IPv6 subnet without `ipv6`",
                "list at most one IPv4 subnet and, with `ipv6 = true`, one IPv6 subnet",
            ));
        }
        let mut assigned = SortedSet::new();
        for (text, alias) in &self.addresses {
            let address = text.parse().ok().filter(|address| self.contains(*address));
            if !address.is_some_and(|it: IpAddr| assigned.insert((alias, it.is_ipv4()))) {
                return Err(SpecError::new(
                    field,
                    format!(
                        "`{}` is not an address in `subnets`, or its container has another one",
                        shown(text)
                    ),
                    "list the subnet, and give each alias at most one IPv4 and one IPv6 address",
                ));
            }
        }
        each(
            field,
            self.addresses.values(),
            is_host,
            "is not a valid alias",
            "write the name that the container has in `networks`",
        )
    }

    fn contains(&self, address: IpAddr) -> bool {
        let mut subnets = self.subnets.iter().filter_map(|text| subnet(text));
        subnets.any(|(first, prefix)| match (first, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                (a.to_bits() ^ b.to_bits()).leading_zeros() >= prefix.into()
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                (a.to_bits() ^ b.to_bits()).leading_zeros() >= prefix.into()
            }
            _ => false,
        })
    }
}

impl Runtime {
    /// Whether the host must support port maps, long aliases or network options. A client of Kubernetes Services needs
    /// port maps on its own node too.
    pub fn needs_network_features(&self) -> bool {
        let options = &self.options;
        let is_pod = options.dns_search.iter().any(|it| it == CLUSTER_DOMAIN);
        is_pod || !options.extended_aliases.is_empty() || !options.network_options.is_empty()
    }

    /// Moves the aliases that are not host names from `networks` to `options.extended_aliases`.
    #[must_use]
    pub fn with_split_aliases(mut self) -> Self {
        for (network, aliases) in &mut self.networks {
            for alias in aliases.extract_if(.., |alias| !is_host(alias)) {
                let extended = self.options.extended_aliases.entry(network.clone());
                extended.or_default().push(alias);
            }
        }
        self
    }

    /// The container's networks, each with all its aliases in the syntax of [`Alias`].
    pub fn aliases(&self) -> BTreeMap<String, Vec<String>> {
        let mut networks = self.networks.clone();
        for (network, aliases) in &mut networks {
            let extended = self.options.extended_aliases.get(network);
            aliases.extend(extended.into_iter().flatten().cloned());
        }
        networks
    }

    /// The port maps of all aliases.
    pub fn port_maps(&self) -> impl Iterator<Item = PortMap> {
        let aliases = self.options.extended_aliases.values().flatten();
        aliases.filter_map(|text| Alias::parse(text)?.map)
    }

    /// The container's static addresses in one of its networks.
    pub fn addresses(&self, network: &str) -> impl Iterator<Item = IpAddr> {
        let aliases = self.networks.get(network);
        let options = self.options.network_options.get(network);
        let all = options.into_iter().flat_map(|options| &options.addresses);
        all.filter(move |(_, alias)| aliases.is_some_and(|own| own.contains(alias)))
            .filter_map(|(address, _)| address.parse().ok())
    }

    pub(super) fn check_aliases(&self) -> Result<(), SpecError> {
        let options = &self.options;
        let count = options.extended_aliases.values().flatten().count();
        if count > MAX_EXTENDED_ALIASES {
            return Err(SpecError::new(
                "networks",
                format!("too many aliases with port maps or long names ({count})"),
                format!("specify at most {MAX_EXTENDED_ALIASES}"),
            ));
        }
        for (network, texts) in &options.extended_aliases {
            each(
                "networks",
                texts,
                |text| Alias::parse(text).is_some(),
                "is not a valid alias",
                "write a host name, or NAME:PORT=TASK_PORT with an optional /udp, for example `web:80=8080`",
            )?;
            let aliases = texts.iter().filter_map(|text| Alias::parse(text));
            let mut ports = SortedMap::new();
            for (name, map) in aliases.filter_map(|alias| Some((alias.name, alias.map?))) {
                let key = (name.to_ascii_lowercase(), map.transport, map.port);
                if *ports.entry(key).or_insert(map.task_port) != map.task_port {
                    return Err(SpecError::new(
                        "networks",
                        format!("port {} of `{name}` is mapped twice", map.port),
                        "map each port of a name to one port of the task",
                    ));
                }
            }
            let is_direct = options.external_networks.contains(network)
                || options.internal_networks.contains(network);
            if is_direct && !ports.is_empty() {
                return Err(SpecError::new(
                    "networks",
                    format!("`{network}` is external or internal, so it cannot map ports"),
                    "remove the port maps, or use a regular network",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_network_options(&self) -> Result<(), SpecError> {
        for (network, options) in &self.options.network_options {
            if !self.networks.contains_key(network)
                || self.options.external_networks.contains(network)
            {
                return Err(SpecError::new(
                    "engine.network_options",
                    format!(
                        "`{}` is not listed in `networks`, or is external",
                        shown(network)
                    ),
                    "list it in `networks`; configure an external network in the container runtime",
                ));
            }
            options.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn runtime(aliases: &[&str]) -> Runtime {
        let aliases = aliases.iter().map(|alias| (*alias).to_owned());
        let runtime = Runtime {
            networks: [("shop".to_owned(), aliases.collect())].into(),
            ..Runtime::default()
        };
        runtime.with_split_aliases()
    }

    #[test]
    fn older_owners_see_only_the_aliases_that_they_accept() {
        let long = format!("{0}.{0}.svc.cluster.local", "a".repeat(40));
        let aliases = ["db", "db.shop", "web:80=8080", "dns:53=5353/udp", &long];
        let split = runtime(&aliases);
        assert_eq!(split.check(), Ok(()));
        assert_eq!(split.networks["shop"], ["db", "db.shop"]);
        assert_eq!(split.aliases()["shop"], aliases);
        let maps = split.port_maps();
        let maps = maps.map(|map| (map.transport, map.port, map.task_port));
        assert!(maps.eq([(Transport::Tcp, 80, 8080), (Transport::Udp, 53, 5353)]));
        assert!(split.needs_network_features() && !runtime(&["db"]).needs_network_features());
    }

    #[test]
    fn invalid_and_conflicting_aliases_are_refused() {
        let long = "a".repeat(64);
        for aliases in [
            &["web:80"][..],
            &["web:0=80"],
            &["web:80=65536"],
            &["web:80=81/sctp"],
            &[":80=81"],
            &[&long],
            &["web:80=81", "WEB:80=82/tcp"],
        ] {
            let error = runtime(aliases).check().unwrap_err();
            assert_eq!(error.field, "networks", "{aliases:?}");
        }
        let mut mapped = runtime(&["web:80=81", "web:80=82/udp"]);
        assert_eq!(mapped.check(), Ok(()));
        mapped.options.internal_networks.insert("shop".into());
        assert!(mapped.check().is_err());
    }

    #[test]
    fn a_container_has_the_static_addresses_of_its_aliases() {
        let with = |addresses: [(&str, &str); 2]| {
            let mut runtime = runtime(&["db"]);
            let options = NetworkOptions {
                subnets: vec!["10.1.0.0/24".into()],
                addresses: addresses.map(|(a, b)| (a.to_owned(), b.to_owned())).into(),
                ..NetworkOptions::default()
            };
            runtime.options.network_options = [("shop".to_owned(), options)].into();
            runtime
        };
        let valid = with([("10.1.0.5", "db"), ("10.1.0.6", "web")]);
        assert_eq!(valid.check(), Ok(()));
        assert!(valid.addresses("shop").eq([IpAddr::from([10, 1, 0, 5])]));
        for other in [("10.1.1.6", "web"), ("10.1.0.6", "db"), ("here", "web")] {
            assert!(with([("10.1.0.5", "db"), other]).check().is_err());
        }
    }

    #[test]
    fn network_options_need_a_managed_network_and_valid_subnets() {
        let is_valid = |network: &str, ipv6, subnets: &[&str]| {
            let mut runtime = runtime(&[]);
            let options = NetworkOptions {
                ipv6,
                subnets: subnets.iter().map(|text| (*text).to_owned()).collect(),
                ..NetworkOptions::default()
            };
            runtime.options.network_options = [(network.to_owned(), options)].into();
            runtime.check().is_ok()
        };
        assert!(is_valid("shop", true, &["10.1.0.0/24", "fd00::/64"]));
        assert!(!is_valid("zoo", true, &[]));
        assert!(!is_valid("shop", false, &["fd00::/64"]));
        assert!(!is_valid("shop", true, &["10.1.0.0/24", "10.2.0.0/24"]));
        assert!(!is_valid("shop", false, &["10.1.0.0/30"]));
        assert!(!is_valid("shop", false, &["10.1.0.0"]));
    }
}
