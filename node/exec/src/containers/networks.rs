//! Runtime networks in which this node's containers find each other by name. A network is created when its first
//! container starts, carries the node's label, and is removed with its last container.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bollard::errors::Error;
use bollard::models::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkConnectRequest,
    NetworkCreateRequest, NetworkInspect, NetworkingConfig,
};
use bollard::query_parameters::{InspectNetworkOptions, ListNetworksOptions};
use futures::future::join_all;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::Runtime;
use starling_wire::runtime::{Alias, NetworkOptions, is_host, subnet};

use super::client::{RuntimeClient, StartError, describe_error, is_missing, is_response};
use super::resolvers::SharedNetwork;
use super::{Shared, labels};

/// The runtime's default network.
const BRIDGE: &str = "bridge";
/// The driver option that names a network's interface.
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
/// Name suffix of internal networks, which have no external access. Jobs cannot use such a name.
const INTERNAL: &str = "-internal-";
/// The label that holds a network's [`NetworkOptions`] as JSON. Runtimes add their defaults to the options that they report.
const OPTIONS: &str = "starling.options";

/// The runtime's name for a node's network. It includes the node ID because several nodes may share a runtime.
pub(super) fn full_name(network: &str, node: &str) -> String {
    let node = node.get(..8).unwrap_or(node);
    format!("starling-{network}-{node}")
}

/// The networks that Starling creates for a container. An internal network is distinct from a regular one of the same
/// name.
pub(super) fn own(runtime: &Runtime) -> Vec<String> {
    shared_networks(runtime).into_keys().collect()
}

/// The networks that Starling creates for a container, with the container's aliases in each.
pub fn shared_networks(runtime: &Runtime) -> SortedMap<String, Vec<String>> {
    let names = runtime.aliases().into_iter();
    let names = names.filter(|(name, _)| !runtime.options.external_networks.contains(name));
    names
        .map(|(name, aliases)| (called(runtime, &name), aliases))
        .collect()
}

/// The networks that Starling creates for a container, with the options that the container requires.
pub(super) fn with_options(runtime: &Runtime) -> Vec<(String, Option<&NetworkOptions>)> {
    let (names, options) = (runtime.networks.keys(), &runtime.options);
    let names = names.filter(|name| !options.external_networks.contains(*name));
    names
        .map(|name| (called(runtime, name), options.network_options.get(name)))
        .collect()
}

/// Reduces the settings to those that [`attached`] and [`join_rest`] pass on: aliases without port maps, and only the
/// container's own static addresses.
pub(super) fn flatten(runtime: &mut Runtime) {
    for (network, aliases) in runtime.aliases() {
        let own: Vec<IpAddr> = runtime.addresses(&network).collect();
        if let Some(options) = runtime.options.network_options.get_mut(&network) {
            let is_own = |text: &String| text.parse().is_ok_and(|it| own.contains(&it));
            options.addresses.retain(|text, _| is_own(text));
        }
        let names = aliases.iter().filter_map(|text| Alias::parse(text));
        let names: BTreeSet<String> = names.map(|alias| alias.name.to_owned()).collect();
        runtime.networks.insert(network, Vec::from_iter(names));
    }
    runtime.options.extended_aliases.clear();
}

/// The name of a container's network, with the suffix for internal networks.
fn called(runtime: &Runtime, name: &str) -> String {
    if runtime.options.internal_networks.contains(name) {
        internal(name)
    } else {
        name.to_owned()
    }
}

/// The name of an internal network, which a regular network of the same job name cannot have.
pub(super) fn internal(name: &str) -> String {
    format!("{name}{INTERNAL}")
}

/// The attachment to a container's first network, if any. Only one network can be attached at creation.
pub(super) fn attached(runtime: &Runtime, node: &str) -> Option<(String, NetworkingConfig)> {
    let (name, endpoint) = endpoints(runtime, node).next()?;
    let config = NetworkingConfig {
        endpoints_config: Some(HashMap::from([(name.clone(), endpoint)])),
    };
    Some((name, config))
}

/// Attaches a new container to its remaining networks. Safe to retry.
pub(super) async fn join_rest(
    client: &RuntimeClient,
    container: &str,
    runtime: &Runtime,
    node: &str,
) -> Result<(), StartError> {
    for (name, endpoint) in endpoints(runtime, node).skip(1) {
        let request = NetworkConnectRequest {
            container: container.to_owned(),
            endpoint_config: Some(endpoint),
        };
        match client.docker.connect_network(&name, request).await {
            Ok(()) => {}
            // An earlier attempt attached it.
            Err(Error::DockerResponseServerError {
                status_code: 403,
                message,
            }) if message.contains("already") => {}
            Err(error) => return Err(explain(&error, runtime)),
        }
    }
    Ok(())
}

/// The error of a request that involves the container's networks, with a remedy if an external one is missing.
pub(super) fn explain(error: &Error, runtime: &Runtime) -> StartError {
    let text = describe_error(error);
    let mut external = runtime.options.external_networks.iter();
    match external
        .find(|name| is_missing(error) && text.contains(&format!("network {name} not found")))
    {
        Some(name) => StartError::Refused(format!(
            "external network {name} is not on this node; apply the project that defines it and then this one again, \
             or run `docker network create {name}` on the node"
        )),
        // A task's reason has 160 characters.
        None if text.contains("address already in use") => StartError::Refused(format!(
            "{}; stop the program with that port, or give the service a floating `address`",
            text.trim_start_matches("Error starting userland proxy: ")
        )),
        None => StartError::of("", error),
    }
}

fn endpoints<'a>(
    runtime: &'a Runtime,
    node: &'a str,
) -> impl Iterator<Item = (String, EndpointSettings)> + 'a {
    runtime.networks.iter().map(move |(network, aliases)| {
        let is_external = runtime.options.external_networks.contains(network);
        let options = runtime.options.network_options.get(network);
        let addresses = options.filter(|options| !options.addresses.is_empty());
        let mut all = addresses.into_iter().flat_map(|it| it.addresses.keys());
        let ipv4 = all.find_map(|text| text.parse::<Ipv4Addr>().ok());
        let endpoint = EndpointSettings {
            // Clients cache the MAC address, so the next container with this IP address must have the same one.
            mac_address: (ipv4.map(|address| address.octets()))
                .map(|[a, b, c, d]| format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")),
            ipam_config: addresses.map(|it| EndpointIpamConfig {
                ipv4_address: ipv4.map(|address| address.to_string()),
                ipv6_address: it.addresses.keys().find(|text| text.contains(':')).cloned(),
                link_local_ips: None,
            }),
            // The default network does not support aliases.
            aliases: (!is_external || network != BRIDGE).then(|| aliases.clone()),
            ..EndpointSettings::default()
        };
        let name = if is_external {
            network.clone()
        } else {
            full_name(&called(runtime, network), node)
        };
        (name, endpoint)
    })
}

/// Creates the network if it is missing, and returns its addresses. Without `options`, any existing network of that name
/// is accepted. The caller's container must already be tracked with this network, so that a sweep does not remove it.
pub(super) async fn ensure(
    shared: &Shared,
    client: &RuntimeClient,
    network: &str,
    options: Option<&NetworkOptions>,
) -> Result<Option<SharedNetwork>, StartError> {
    let _guard = shared.networks.lock().await;
    let name = full_name(network, &shared.node);
    let convert = |found| SharedNetwork::of(network, found, client.has_lazy_bridges());
    match inspect(client, &name).await {
        Ok(found) if options.is_none_or(|wanted| *wanted == options_of(&found)) => {
            return Ok(convert(found));
        }
        // The runtime refuses to remove a network that has containers.
        Ok(_) => match remove(shared, client, &name).await {
            Err(error) if is_response(&error) => return Err(conflict(network)),
            removed => removed.map_err(|error| StartError::of("", &error))?,
        },
        Err(error) if is_missing(&error) => {}
        Err(error) => return Err(StartError::of("", &error)),
    }
    let options = options.cloned().unwrap_or_default();
    let mut request = create_request(&name, &options, labels::of_network(shared.origin()));
    request.internal = network.ends_with(INTERNAL).then_some(true);
    let mut created = client.docker.create_network(request.clone()).await;
    let has_ipv6_subnet = options.subnets.iter().any(|text| text.contains(':'));
    if created.as_ref().is_err_and(is_response) && options.ipv6 && !has_ipv6_subnet {
        // Docker before version 27 has no default address pool for IPv6.
        let configs = request
            .ipam
            .get_or_insert_default()
            .config
            .get_or_insert_default();
        configs.extend(ipam_config(&unique_local_subnet(&name)));
        created = client.docker.create_network(request).await;
    }
    match created {
        Ok(_) => {}
        // Created concurrently.
        Err(Error::DockerResponseServerError {
            status_code: 409, ..
        }) if inspect(client, &name).await.is_ok() => {}
        Err(error) => {
            let what = format!("cannot create network {}: ", shown(network));
            return Err(StartError::of(&what, &error));
        }
    }
    let made = inspect(client, &name).await;
    made.map(convert)
        .map_err(|error| StartError::of("", &error))
}

/// The interface of a network in Docker.
pub(super) async fn bridge(
    shared: &Shared,
    client: &RuntimeClient,
    network: &str,
) -> Result<String, StartError> {
    let found = inspect(client, &full_name(network, &shared.node)).await;
    let found = found.map_err(|error| StartError::of("", &error))?;
    let named = found.options.and_then(|mut it| it.remove(BRIDGE_NAME));
    let name = named.or_else(|| Some(format!("br-{}", found.id?.get(..12)?)));
    // The name becomes part of firewall rules.
    name.filter(|name| is_host(name)).ok_or_else(|| {
        StartError::Refused(format!(
            "the bridge of network {} has an unsupported name; omit the option `{BRIDGE_NAME}`",
            shown(network)
        ))
    })
}

/// The name of a network as its job has it.
pub(super) fn shown(network: &str) -> &str {
    network.strip_suffix(INTERNAL).unwrap_or(network)
}

fn conflict(network: &str) -> StartError {
    StartError::Refused(format!(
        "network {} is in use on this node with other options; give all its jobs the same options, stop them \
         (`starling down`) and apply them again",
        shown(network)
    ))
}

fn create_request(
    name: &str,
    options: &NetworkOptions,
    mut labels: HashMap<String, String>,
) -> NetworkCreateRequest {
    let json = serde_json::to_string(options).ok();
    labels.extend(json.map(|json| (OPTIONS.to_owned(), json)));
    let subnets = options.subnets.iter().filter_map(|text| ipam_config(text));
    NetworkCreateRequest {
        name: name.to_owned(),
        labels: Some(labels),
        options: Some(options.driver_options.clone().into_iter().collect()),
        enable_ipv6: options.ipv6.then_some(true),
        ipam: (!options.subnets.is_empty()).then(|| Ipam {
            config: Some(subnets.collect()),
            ..Ipam::default()
        }),
        ..NetworkCreateRequest::default()
    }
}

/// A subnet with its first address as the gateway. Docker reports the gateway of a given subnet only if it was given too.
fn ipam_config(text: &str) -> Option<IpamConfig> {
    let (address, prefix) = subnet(text)?;
    let (first, gateway): (IpAddr, IpAddr) = match address {
        IpAddr::V4(address) => {
            let first = address.to_bits() & !(u32::MAX >> prefix);
            let [first, gateway] = [first, first + 1].map(Ipv4Addr::from_bits);
            (first.into(), gateway.into())
        }
        IpAddr::V6(address) => {
            let first = address.to_bits() & !(u128::MAX >> prefix);
            let [first, gateway] = [first, first + 1].map(Ipv6Addr::from_bits);
            (first.into(), gateway.into())
        }
    };
    Some(IpamConfig {
        subnet: Some(format!("{first}/{prefix}")),
        gateway: Some(gateway.to_string()),
        ..IpamConfig::default()
    })
}

/// A random IPv6 subnet for private use (RFC 4193).
fn unique_local_subnet(name: &str) -> String {
    let random = RandomState::new().hash_one(name) >> 8;
    let first = Ipv6Addr::from_bits(u128::from(0xfd << 56 | random) << 64);
    format!("{first}/64")
}

/// The options with which a network was created.
pub(super) fn options_of(found: &NetworkInspect) -> NetworkOptions {
    let label = found.labels.as_ref().and_then(|it| it.get(OPTIONS));
    let options = label.and_then(|json| serde_json::from_str(json).ok());
    options.unwrap_or_default()
}

async fn remove(shared: &Shared, client: &RuntimeClient, name: &str) -> Result<(), Error> {
    let network = match client.has_lazy_bridges() {
        true => SharedNetwork::of(name, inspect(client, name).await?, true),
        false => None,
    };
    client.docker.remove_network(name).await?;
    if let Some((network, resolvers)) = network.zip(shared.resolvers.get()) {
        resolvers.remove_bridge(network).await;
    }
    Ok(())
}

async fn inspect(client: &RuntimeClient, name: &str) -> Result<NetworkInspect, Error> {
    let options = None::<InspectNetworkOptions>;
    client.docker.inspect_network(name, options).await
}

/// Those of `others` that the container with an address in `network` is attached to. The runtime responds to this also
/// while it starts the container. `None` if it does not know the address. A network that cannot be inspected is left
/// out, because a client repeats a failed lookup, but keeps a wrong address.
pub(super) async fn also_attached(
    (client, node): (&RuntimeClient, &str),
    (network, address): (&str, IpAddr),
    others: &BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    let members = async |name: &str| {
        inspect(client, &full_name(name, node))
            .await
            .ok()?
            .containers
    };
    let prefix = format!("{address}/");
    let mut all = members(network).await?.into_iter();
    let (id, _) = all.find(|(_, it)| {
        it.ipv4_address
            .as_ref()
            .is_some_and(|it| it.starts_with(&prefix))
    })?;
    let lists = join_all(others.iter().map(|other| members(other))).await;
    let found = others
        .iter()
        .zip(lists)
        .filter(|(_, list)| list.as_ref().is_some_and(|it| it.contains_key(&id)));
    Some(found.map(|(other, _)| other.clone()).collect())
}

/// The networks of each container of this node that has not ended.
pub(super) fn lists_in_use(shared: &Shared) -> SortedSet<Vec<String>> {
    let tracked = shared.tracked.lock();
    let entries = tracked.values().filter(|entry| entry.ended.is_none());
    entries.map(|entry| entry.networks.clone()).collect()
}

/// The networks that containers of this node are in.
pub(super) async fn in_use(shared: &Shared, client: &RuntimeClient) -> Vec<SharedNetwork> {
    let names: BTreeSet<String> = lists_in_use(shared).into_iter().flatten().collect();
    let mut found = Vec::new();
    for name in names {
        let full = full_name(&name, &shared.node);
        // A network that cannot be inspected now is retried on the next call.
        let network = inspect(client, &full).await.ok();
        found
            .extend(network.and_then(|it| SharedNetwork::of(&name, it, client.has_lazy_bridges())));
    }
    found
}

/// Removes this node's networks that no tracked container uses.
pub(super) async fn sweep(shared: &Shared, client: &RuntimeClient) {
    let _guard = shared.networks.lock().await;
    let options = ListNetworksOptions {
        filters: Some(HashMap::from([(
            "label".to_owned(),
            vec![labels::of_node(&shared.node)],
        )])),
    };
    let Ok(found) = client.docker.list_networks(Some(options)).await else {
        return;
    };
    let used: BTreeSet<String> = shared
        .tracked
        .lock()
        .values()
        .flat_map(|entry| &entry.networks)
        .map(|network| full_name(network, &shared.node))
        .collect();
    for name in found.into_iter().filter_map(|network| network.name) {
        if !used.contains(&name)
            && let Err(error) = remove(shared, client, &name).await
            && !is_missing(&error)
        {
            tracing::debug!(%name, problem = %describe_error(&error), "cannot remove network yet");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_container_joins_its_node_s_network_with_its_aliases() {
        assert!(attached(&Runtime::default(), "NODEID234567890").is_none());
        let runtime = Runtime {
            networks: BTreeMap::from([("shop".into(), vec!["db".into()]), ("zoo".into(), vec![])]),
            ..Runtime::default()
        };
        let (name, config) = attached(&runtime, "NODEID234567890").unwrap();
        assert_eq!(name, "starling-shop-NODEID23");
        let endpoints = config.endpoints_config.unwrap();
        assert_eq!(endpoints[&name].aliases, Some(vec!["db".to_owned()]));
    }

    fn options() -> NetworkOptions {
        let mut options = NetworkOptions::default();
        options.driver_options.insert("mtu".into(), "1400".into());
        options.ipv6 = true;
        options.subnets = vec!["10.1.0.9/24".into(), "fd00:1::/64".into()];
        let addresses = [("10.1.0.5", "db"), ("fd00:1::5", "db"), ("10.1.0.4", "web")];
        options.addresses = addresses.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
        options
    }

    #[test]
    fn a_network_is_created_with_its_options_and_remembers_them() {
        let inspected = |options: &NetworkOptions| {
            let request = create_request("shop", options, HashMap::new());
            assert_eq!(request.enable_ipv6, Some(true));
            assert_eq!(request.options.unwrap()["mtu"], "1400");
            NetworkInspect {
                labels: request.labels,
                ipam: request.ipam,
                ..NetworkInspect::default()
            }
        };
        let mut options = options();
        assert_eq!(options_of(&inspected(&options)), options);
        let network = SharedNetwork::of("shop", inspected(&options), false).unwrap();
        assert_eq!(network.gateway, Ipv4Addr::new(10, 1, 0, 1));
        assert_eq!(network.reserved.len(), 2);
        let icc = "com.docker.network.bridge.enable_icc";
        options.driver_options.insert(icc.into(), "false".into());
        assert_eq!(SharedNetwork::of("shop", inspected(&options), false), None);
        assert!(unique_local_subnet("shop").starts_with("fd"));
    }

    #[test]
    fn the_runtime_gets_names_without_port_maps_and_only_the_own_addresses() {
        let mut runtime = Runtime::default();
        let aliases = ["db", "pg:1=2", "pg:3=4"].map(str::to_owned);
        runtime.networks.insert("shop".into(), aliases.into());
        runtime.options.network_options = [("shop".to_owned(), options())].into();
        let mut runtime = runtime.with_split_aliases();
        flatten(&mut runtime);
        let (_, endpoint) = endpoints(&runtime, "NODE").next().unwrap();
        assert_eq!(endpoint.aliases.unwrap(), ["db", "pg"]);
        assert_eq!(endpoint.mac_address.as_deref(), Some("02:42:0a:01:00:05"));
        let addresses = endpoint.ipam_config.unwrap();
        assert_eq!(addresses.ipv4_address.as_deref(), Some("10.1.0.5"));
        assert_eq!(addresses.ipv6_address.as_deref(), Some("fd00:1::5"));
    }

    #[test]
    fn external_networks_keep_their_names_and_internal_ones_get_a_suffix() {
        let mut runtime = Runtime::default();
        for name in ["app", "db", "proxy"] {
            runtime.networks.insert(name.into(), vec![]);
        }
        runtime.options.external_networks.insert("proxy".into());
        runtime.options.internal_networks.insert("db".into());
        let names: Vec<String> = endpoints(&runtime, "NODEID234567890")
            .map(|(name, _)| name)
            .collect();
        assert_eq!(
            names,
            [
                "starling-app-NODEID23",
                "starling-db-internal--NODEID23",
                "proxy"
            ]
        );
        // External networks are neither created nor removed.
        assert_eq!(own(&runtime), ["app", "db-internal-"]);
    }
}
