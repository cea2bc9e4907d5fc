//! Name resolution for containers: the node's resolver where there is one, otherwise the runtime's aliases.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bollard::models::NetworkInspect;
use futures::future::BoxFuture;
use starling_runner::runner::Key;
use starling_sorted::SortedSet;
use starling_wire::runtime::Alias;
use starling_wire::{Container, Runtime, RuntimeOptions};

use super::client::{ImageStore, RuntimeClient, StartError};
use super::{Containers, Shared, networks, resolv_conf};

/// The driver option that allows traffic between the containers of a network.
const ICC: &str = "com.docker.network.bridge.enable_icc";

/// A network that Starling created in this node's container runtime.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedNetwork {
    /// Its name, as returned by [`shared_networks`](crate::shared_networks).
    pub name: String,
    /// The node's own address in it.
    pub gateway: Ipv4Addr,
    /// The prefix length of its subnet.
    pub prefix: u8,
    /// The static addresses of its containers.
    pub reserved: Vec<Ipv4Addr>,
    /// Whether its bridge is on this machine, but exists only once a container has started.
    pub has_lazy_bridge: bool,
}

impl SharedNetwork {
    /// A network without static addresses, whose bridge exists.
    pub fn new(name: &str, gateway: Ipv4Addr, prefix: u8) -> Self {
        Self {
            name: name.to_owned(),
            gateway,
            prefix,
            reserved: Vec::new(),
            has_lazy_bridge: false,
        }
    }

    /// Converts the runtime's description. Returns `None` if the node has no address in the network, or if the
    /// network isolates its containers from each other and so from the node's resolver.
    pub(super) fn of(name: &str, found: NetworkInspect, has_lazy_bridge: bool) -> Option<Self> {
        let options = networks::options_of(&found);
        let icc = options.driver_options.get(ICC).map(|it| it.to_lowercase());
        if matches!(icc.as_deref(), Some("false" | "f" | "0")) {
            return None;
        }
        let reserved = options.addresses.keys().filter_map(|it| it.parse().ok());
        let configs = found.ipam?.config?.into_iter();
        let mut configs = configs.filter_map(|config| {
            let (_, prefix) = config.subnet.as_deref()?.split_once('/')?;
            Some(Self {
                name: name.to_owned(),
                gateway: config.gateway?.parse().ok()?,
                prefix: prefix.parse().ok().filter(|prefix| *prefix <= 32)?,
                reserved: reserved.clone().collect(),
                has_lazy_bridge,
            })
        });
        configs.next()
    }
}

/// Provides DNS servers that resolve the names of containers on other nodes.
pub trait Resolvers: Send + Sync + Debug {
    /// The DNS servers for a container in these networks, in order. If empty, the container runtime's default applies.
    fn of(&self, networks: Vec<SharedNetwork>) -> BoxFuture<'_, Vec<IpAddr>>;

    /// A resolver for a container in these networks that has DNS servers of its own. It forwards other names to `servers`.
    fn forwarding_to(
        &self,
        _networks: Vec<SharedNetwork>,
        _servers: Vec<IpAddr>,
    ) -> BoxFuture<'_, Option<IpAddr>> {
        Box::pin(std::future::ready(None))
    }

    /// Whether these resolvers answer for all containers of a network, including those on this node.
    fn serves<'a>(&'a self, _network: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Called after a network with a lazy bridge was removed. Podman leaves a bridge to which a resolver is attached,
    /// and then refuses to use its subnet again.
    fn remove_bridge(&self, _network: SharedNetwork) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Containers {
    /// Sets the resolvers for containers that are created from now on.
    pub fn resolve_by(&self, resolvers: Arc<dyn Resolvers>) {
        // Only the first call has an effect.
        let _ = self.shared.resolvers.set(resolvers);
    }

    /// The networks that containers of this node are in.
    pub async fn networks(&self) -> Vec<SharedNetwork> {
        let client = self.shared.client.borrow().clone();
        match client {
            Some(client) => networks::in_use(&self.shared, &client).await,
            None => Vec::new(),
        }
    }

    /// Those of `others` that the container with an address in a network is attached to, if the runtime knows it.
    pub async fn also_attached(
        &self,
        at: (&str, IpAddr),
        others: &BTreeSet<String>,
    ) -> Option<BTreeSet<String>> {
        let client = self.shared.client.borrow().clone()?;
        networks::also_attached((&client, &self.shared.node), at, others).await
    }

    /// The network names of each container of this node, in the order passed to [`Resolvers::of`].
    pub fn network_lists(&self) -> SortedSet<Vec<String>> {
        networks::lists_in_use(&self.shared)
    }
}

/// Creates a container's networks. Returns the container as the runtime is to create it, with the node's resolver.
pub(super) async fn ensure(
    shared: &Shared,
    client: &RuntimeClient,
    key: Key,
    container: &Container,
) -> Result<Container, StartError> {
    let mut found = Vec::new();
    let runtime = &container.runtime;
    for (network, options) in networks::with_options(runtime) {
        found.extend(networks::ensure(shared, client, &network, options).await?);
    }
    let mut container = container.clone();
    networks::flatten(&mut container.runtime);
    if let Some(resolvers) = shared.resolvers.get().filter(|_| !found.is_empty()) {
        let needs_runtime = !use_resolvers(&**resolvers, &mut container.runtime, found).await;
        if container.runtime.options.dns != runtime.options.dns {
            let machine = tokio::fs::read_to_string("/etc/resolv.conf")
                .await
                .unwrap_or_default();
            let options = &mut container.runtime.options;
            allow_plain_names(options, &machine);
            if client.store == ImageStore::Podman && needs_runtime {
                // Older versions of Podman's DNS server forward only names with a dot.
                search_internal_first(options, &machine);
            } else if client.store == ImageStore::Podman {
                resolv_conf::write(shared.home.as_ref(), key, options, &machine).map_err(
                    |error| {
                        StartError::Refused(format!(
                            "cannot write the container's resolv.conf: {error}"
                        ))
                    },
                )?;
            }
        }
    }
    resolv_conf::mount(shared.home.as_ref(), key, &mut container);
    for (network, aliases) in &runtime.options.extended_aliases {
        let is_served = container
            .runtime
            .networks
            .get(network)
            .is_some_and(Vec::is_empty);
        let mut maps = aliases.iter().filter_map(|text| Alias::parse(text)?.map);
        if !is_served && maps.any(|map| map.port != map.task_port) {
            let text = format!(
                "ports of names in network {network} are not mapped on this node; this requires a daemon and a \
                 container runtime that run as root"
            );
            shared.warn_once(text).await;
        }
    }
    Ok(container)
}

/// Points a container at the node's resolver, and removes the aliases that the resolver answers for.
///
/// The runtime would resolve an alias to the container's own address, ready or not, and that address changes with each
/// update. The resolver gives a stable one. Returns whether it answers for all networks of the container.
async fn use_resolvers(
    resolvers: &dyn Resolvers,
    runtime: &mut Runtime,
    found: Vec<SharedNetwork>,
) -> bool {
    let options = &mut runtime.options;
    let first = if options.dns.is_empty() {
        resolvers.of(found).await
    } else {
        // Only the container can reach its own loopback. The runtime falls back to that server if the node's resolver
        // fails.
        let servers = options.dns.iter().map_while(|server| server.parse().ok());
        let servers = servers.take_while(|server: &IpAddr| !server.is_loopback());
        Vec::from_iter(resolvers.forwarding_to(found, servers.collect()).await)
    };
    options
        .dns
        .splice(..0, first.iter().map(ToString::to_string));
    let mut serves_all = true;
    for (network, aliases) in &mut runtime.networks {
        let is_external = options.external_networks.contains(network);
        let is_internal = options.internal_networks.contains(network);
        let name = if is_internal {
            networks::internal(network)
        } else {
            network.clone()
        };
        let is_served = !is_external && resolvers.serves(&name).await;
        // Clients in an internal network may have only the runtime's resolver.
        if is_served && !is_internal {
            aliases.clear();
        }
        serves_all &= is_served;
    }
    serves_all
}

/// With the option `ndots`, Docker does not forward a name without a dot to the node's resolver. A container therefore
/// does not inherit it from the `machine`'s resolv.conf. One that sets it finds services through a search domain.
fn allow_plain_names(options: &mut RuntimeOptions, machine: &str) {
    let inherited = |key: &str| resolv_conf::values(machine, key);
    let is_ndots = |option: &String| option.starts_with("ndots:");
    if options.dns_options.is_empty() && inherited("options").iter().any(is_ndots) {
        // Without any option, the runtime would copy those of the machine. This one is the default.
        options.dns_options.push("attempts:2".to_owned());
        options
            .dns_options
            .extend(inherited("options").into_iter().filter(|it| !is_ndots(it)));
    }
    let is_pod = options
        .dns_search
        .iter()
        .any(|it| it.ends_with("cluster.local"));
    if options.dns_options.iter().any(is_ndots) && !is_pod {
        search_internal_first(options, machine);
    }
}

fn search_internal_first(options: &mut RuntimeOptions, machine: &str) {
    if options.dns_search.is_empty() {
        options.dns_search = resolv_conf::values(machine, "search");
    }
    options
        .dns_search
        .retain(|domain| domain != "." && domain != "internal");
    options.dns_search.insert(0, "internal".to_owned());
}

#[cfg(test)]
mod tests {
    use bollard::models::{Ipam, IpamConfig};

    use super::*;

    /// Serves every network but `rootless`. The address of a forwarder ends in the number of its servers.
    #[derive(Debug)]
    struct Node;

    impl Resolvers for Node {
        fn of(&self, _: Vec<SharedNetwork>) -> BoxFuture<'_, Vec<IpAddr>> {
            Box::pin(std::future::ready(vec![[10, 0, 0, 254].into()]))
        }

        fn forwarding_to(
            &self,
            _: Vec<SharedNetwork>,
            servers: Vec<IpAddr>,
        ) -> BoxFuture<'_, Option<IpAddr>> {
            let address = [10, 0, 0, u8::try_from(servers.len()).unwrap()];
            Box::pin(std::future::ready(Some(address.into())))
        }

        fn serves<'a>(&'a self, network: &'a str) -> BoxFuture<'a, bool> {
            Box::pin(std::future::ready(network != "rootless"))
        }
    }

    #[tokio::test]
    async fn the_runtime_gets_aliases_only_where_clients_may_lack_the_resolver() {
        let mut runtime = Runtime::default();
        for network in ["shop", "closed", "proxy", "rootless"] {
            runtime.networks.insert(network.into(), vec!["web".into()]);
        }
        runtime.options.internal_networks.insert("closed".into());
        runtime.options.external_networks.insert("proxy".into());
        let mut expected = runtime.clone();
        expected.networks.insert("shop".into(), Vec::new());
        expected.options.dns = vec!["10.0.0.254".into()];
        use_resolvers(&Node, &mut runtime, Vec::new()).await;
        assert_eq!(runtime, expected);
    }

    #[tokio::test]
    async fn a_container_s_own_servers_follow_a_resolver_that_forwards_to_them() {
        for (own, forwarder) in [
            (["192.0.2.1", "192.0.2.2"], "10.0.0.2"),
            (["127.0.0.1", "192.0.2.2"], "10.0.0.0"),
        ] {
            let mut runtime = Runtime::default();
            runtime.options.dns = own.map(str::to_owned).into();
            use_resolvers(&Node, &mut runtime, Vec::new()).await;
            assert_eq!(runtime.options.dns, [forwarder, own[0], own[1]]);
        }
    }

    #[test]
    fn ndots_is_not_inherited_and_else_gets_a_search_domain() {
        let machine = "search lan\noptions ndots:0 edns0\n";
        for (own, machine, expected) in [
            (["", ""], "options edns0", ["", ""]),
            (["", ""], machine, ["attempts:2 edns0", ""]),
            (["use-vc", ""], machine, ["use-vc", ""]),
            (["ndots:2", ""], machine, ["ndots:2", "internal lan"]),
            (
                ["ndots:5", "cluster.local"],
                machine,
                ["ndots:5", "cluster.local"],
            ),
        ] {
            let mut options = RuntimeOptions::default();
            [options.dns_options, options.dns_search] =
                own.map(|it| it.split_whitespace().map(str::to_owned).collect());
            allow_plain_names(&mut options, machine);
            assert_eq!(
                [options.dns_options.join(" "), options.dns_search.join(" ")],
                expected
            );
        }
    }

    #[test]
    fn a_network_needs_a_valid_ipv4_gateway_and_prefix() {
        let found = |configs: &[(&str, Option<&str>)]| NetworkInspect {
            ipam: Some(Ipam {
                config: Some(
                    configs
                        .iter()
                        .map(|(subnet, gateway)| IpamConfig {
                            subnet: Some((*subnet).to_owned()),
                            gateway: gateway.map(str::to_owned),
                            ..IpamConfig::default()
                        })
                        .collect(),
                ),
                ..Ipam::default()
            }),
            ..NetworkInspect::default()
        };
        let both = found(&[
            ("fd00::/64", Some("fd00::1")),
            ("172.18.0.0/16", Some("172.18.0.1")),
        ]);
        let network = SharedNetwork::of("shop", both, false);
        let expected = SharedNetwork::new("shop", Ipv4Addr::new(172, 18, 0, 1), 16);
        assert_eq!(network, Some(expected));
        for odd in [
            ("172.18.0.0/16", None),
            ("172.18.0.0", Some("172.18.0.1")),
            ("1/99", Some("1.1.1.1")),
        ] {
            assert_eq!(SharedNetwork::of("shop", found(&[odd]), false), None);
        }
    }
}
