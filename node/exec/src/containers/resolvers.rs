//! By whom containers are told where others are: the engine knows those of its own node, and asks for the rest.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bollard::models::NetworkInspect;
use futures::future::BoxFuture;
use starling_wire::Container;

use super::engine::{Engine, Trouble};
use super::{Containers, Shared, networks};

/// A network that Starling has made in this node's engine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedNetwork {
    /// Its name, as [`shared_networks`](crate::shared_networks) has it.
    pub name: String,
    /// The node's own address in it.
    pub gateway: Ipv4Addr,
    /// How many bits its addresses have in common.
    pub prefix: u8,
}

impl SharedNetwork {
    /// What the engine says of it; none if the node has no address in it.
    pub(super) fn new(name: &str, found: NetworkInspect) -> Option<Self> {
        let configs = found.ipam?.config?.into_iter();
        let mut configs = configs.filter_map(|config| {
            let (_, prefix) = config.subnet.as_deref()?.split_once('/')?;
            Some(Self {
                name: name.to_owned(),
                gateway: config.gateway?.parse().ok()?,
                prefix: prefix.parse().ok().filter(|prefix| *prefix <= 32)?,
            })
        });
        configs.next()
    }
}

/// Who knows where the containers of other nodes are.
pub trait Resolvers: Send + Sync + Debug {
    /// Whom a container in these networks is to ask, in order; none leaves that to the engine.
    fn of(&self, networks: Vec<SharedNetwork>) -> BoxFuture<'_, Vec<IpAddr>>;

    /// Whether these resolvers lead `name` to another node, where a replica other than the one with `index` is ready.
    fn has_remote_replica<'a>(
        &'a self,
        _network: &'a str,
        _name: &'a str,
        _index: u32,
    ) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

impl Containers {
    /// Has containers that are made from now on ask `resolvers` for names.
    pub fn resolve_by(&self, resolvers: Arc<dyn Resolvers>) {
        // Only the first counts; there is no second.
        let _ = self.shared.resolvers.set(resolvers);
    }

    /// The networks that containers of this node are in.
    pub async fn networks(&self) -> Vec<SharedNetwork> {
        let engine = self.shared.engine.borrow().clone();
        match engine {
            Some(engine) => networks::in_use(&self.shared, &engine).await,
            None => Vec::new(),
        }
    }

    /// The names of the networks of each container of this node, in the order that [`Resolvers::of`] had them in.
    pub fn network_lists(&self) -> BTreeSet<Vec<String>> {
        networks::lists_in_use(&self.shared)
    }
}

/// Sees to it that a container's networks are there. Returns whom it is to ask for names, unless its job says.
pub(super) async fn ensure(
    shared: &Shared,
    engine: &Engine,
    container: &Container,
) -> Result<Vec<IpAddr>, Trouble> {
    let mut found = Vec::new();
    for network in networks::own(&container.runtime) {
        found.extend(networks::ensure(shared, engine, &network).await?);
    }
    match shared.resolvers.get() {
        Some(resolvers) if container.runtime.options.dns.is_empty() && !found.is_empty() => {
            Ok(resolvers.of(found).await)
        }
        _ => Ok(Vec::new()),
    }
}

/// A container as the engine is to know it: without the aliases that lead to its ready replicas on other nodes.
///
/// An engine answers for an alias from the moment that it begins to start a container, and asks no resolver then. Clients
/// on this node would turn from ready replicas to one that has no network yet, or does not listen.
pub(super) async fn without_served_aliases(
    resolvers: Option<&dyn Resolvers>,
    container: &Container,
    index: u32,
) -> Container {
    let mut container = container.clone();
    let Some(resolvers) = resolvers else {
        return container;
    };
    let options = &container.runtime.options;
    for (network, aliases) in &mut container.runtime.networks {
        // Clients in these may have no resolver but the engine.
        if options.external_networks.contains(network)
            || options.internal_networks.contains(network)
        {
            continue;
        }
        for alias in std::mem::take(aliases) {
            if !resolvers.has_remote_replica(network, &alias, index).await {
                aliases.push(alias);
            }
        }
    }
    container
}

#[cfg(test)]
mod tests {
    use bollard::models::{Ipam, IpamConfig};

    use super::*;

    /// Replica 0 of `web` is ready on another node, in any network.
    #[derive(Debug)]
    struct RemoteWeb;

    impl Resolvers for RemoteWeb {
        fn of(&self, _: Vec<SharedNetwork>) -> BoxFuture<'_, Vec<IpAddr>> {
            Box::pin(std::future::ready(Vec::new()))
        }

        fn has_remote_replica<'a>(
            &'a self,
            _: &'a str,
            name: &'a str,
            index: u32,
        ) -> BoxFuture<'a, bool> {
            Box::pin(std::future::ready(name == "web" && index != 0))
        }
    }

    #[tokio::test]
    async fn the_engine_gets_no_alias_that_leads_to_a_ready_replica_on_another_node() {
        let mut container = Container::default();
        let runtime = &mut container.runtime;
        for network in ["shop", "closed", "proxy"] {
            let aliases = vec!["web".to_owned(), "www".to_owned()];
            runtime.networks.insert(network.into(), aliases);
        }
        runtime.options.internal_networks.insert("closed".into());
        runtime.options.external_networks.insert("proxy".into());
        let mut expected = container.clone();
        let networks = &mut expected.runtime.networks;
        networks.insert("shop".into(), vec!["www".to_owned()]);
        let known = async |index| without_served_aliases(Some(&RemoteWeb), &container, index).await;
        assert_eq!(known(1).await, expected);
        assert_eq!(known(0).await, container);
    }

    #[test]
    fn a_network_is_known_by_the_address_that_its_node_has_there() {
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
        let network = SharedNetwork::new("shop", both);
        let expected = SharedNetwork {
            name: "shop".into(),
            gateway: Ipv4Addr::new(172, 18, 0, 1),
            prefix: 16,
        };
        assert_eq!(network, Some(expected));
        for odd in [
            ("172.18.0.0/16", None),
            ("172.18.0.0", Some("172.18.0.1")),
            ("1/99", Some("1.1.1.1")),
        ] {
            assert_eq!(SharedNetwork::new("shop", found(&[odd])), None);
        }
    }
}
