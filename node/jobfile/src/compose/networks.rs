//! Compose networks. Each becomes a Starling network on every node that runs its containers. An external network
//! belongs to the container runtime.

use std::net::IpAddr;

use starling_api::NetworkRequest;
use starling_sorted::{SortedMap, SortedSet};

use super::load::{Definition, Section};
use super::merge::one_or_more;
use super::names::are_together;
use super::prefixed;
use super::problems::Problems;
use super::read::{boolean, external, items, map, pairs, scalar, texts};
use super::service::Service;
use super::yaml::{Fault, Key, Node, Value};

/// The network of services that name none.
const DEFAULT: &str = "default";
/// The size of a network's options in a job, in addition to their entries.
const NETWORK: usize = 2 << 10;

/// A declared network.
#[derive(Default)]
struct Network<'a> {
    /// The name used in job requests.
    name: String,
    /// Whether the network is managed outside Starling.
    external: bool,
    /// Whether outbound traffic is blocked.
    internal: bool,
    options: NetworkRequest,
    ipam: Option<&'a (Key, Node)>,
}

/// Attaches each service to the networks that it lists, or else to the default network.
pub(super) fn connect(
    all: &mut [Service<'_>],
    definitions: &Section,
    project: Option<&str>,
    problems: &mut Problems,
) {
    let name = prefixed(project, DEFAULT);
    let mut networks = SortedMap::from([(
        DEFAULT,
        Network {
            name,
            ..Network::default()
        },
    )]);
    for definition in definitions.iter() {
        networks.insert(
            &definition.key.text,
            declared(definition, project, problems),
        );
    }
    for service in all.iter_mut() {
        let joined = join(service, &mut networks, problems);
        problems.check(joined);
    }
    let mut members: SortedMap<String, Vec<usize>> = SortedMap::new();
    for (at, service) in all.iter().enumerate() {
        for name in service.job.networks.keys() {
            members.entry(name.clone()).or_default().push(at);
        }
    }
    for (key, mut network) in networks {
        let path = format!("networks.{key}.ipam");
        let has_addresses = !network.options.addresses.is_empty();
        match network.ipam {
            Some((_, node)) if has_addresses => ipam(node, &path, &mut network.options, problems),
            Some((key, node)) => problems.unimplemented(key, node, &path),
            None => {}
        }
        if network.external || network.options == NetworkRequest::default() {
            continue;
        }
        let members = members.get(&network.name).map_or(&[][..], Vec::as_slice);
        for at in members {
            if !(problems.budget.take(NETWORK + network.name.len())
                && problems.budget.take_copy(&network.options))
            {
                return;
            }
            let options = &mut all[*at].job.engine.get_or_insert_default().network_options;
            options.insert(network.name.clone(), network.options.clone());
        }
        if has_addresses
            && members.len() > 1
            && !are_together(members.iter().map(|at| &all[*at].job))
        {
            let text = format!(
                "the static addresses in network `{key}` are reachable on the same node only: use service names, \
                 or pin the services to one node with `--on NODE`"
            );
            problems.warn(all[members[0]].line("networks"), text);
        }
    }
}

/// Parses a top-level network.
fn declared<'a>(
    definition: &'a Definition,
    project: Option<&str>,
    problems: &mut Problems,
) -> Network<'a> {
    let (mut name, mut network) = (None, Network::default());
    let (key, path) = (
        &definition.key.text,
        format!("networks.{}", definition.key.text),
    );
    problems.section(&definition.node, &path, |key, node, problems| {
        match key {
            "name" => name = Some(scalar(node)?),
            "external" => {
                let (is_external, called) = external(node)?;
                (network.external, name) = (is_external, name.take().or(called));
            }
            "driver" => match scalar(node)?.as_str() {
                "bridge" | "default" => {}
                "overlay" => problems.warn(
                    node.line,
                    format!("`{path}.driver: overlay` has no effect: each node has its own bridge network"),
                ),
                _ => return Ok(false),
            },
            "driver_opts" => {
                let options = pairs(node, |_, _| Some(String::new()))?;
                network.options.driver_options = options.into_iter().collect();
            }
            "internal" => network.internal = boolean(node)?,
            "enable_ipv6" => network.options.ipv6 = boolean(node)?.then_some(true),
            "enable_ipv4" if boolean(node)? => {}
            "ipam" => {
                network.ipam = map(&definition.node, "")?.iter().find(|(it, _)| it.text == key);
            }
            _ => return Ok(false),
        }
        Ok(true)
    });
    // Traffic between nodes is always encrypted.
    network.options.driver_options.remove("encrypted");
    network.name = match name {
        Some(name) => name,
        None if network.external => key.clone(),
        None => prefixed(project, key),
    };
    network
}

/// Parses the subnets of a network with static addresses.
fn ipam(node: &Node, path: &str, options: &mut NetworkRequest, problems: &mut Problems) {
    problems.section(node, path, |key, node, problems| {
        if key != "config" {
            return Ok(key == "driver" && scalar(node)? == "default");
        }
        for entry in items(node, "`config`")? {
            let subnet = entry.get("subnet").map(scalar).transpose()?;
            problems.section(entry, &format!("{path}.config"), |key, node, _| match key {
                "gateway"
                    if scalar(node)?.parse().ok() != subnet.as_deref().and_then(first_address) =>
                {
                    let text =
                        "the gateway is always the first address of the subnet; remove `gateway`";
                    Err(Fault::new(node.line, text))
                }
                _ => Ok(["subnet", "gateway"].contains(&key)),
            });
            options.subnets.extend(subnet);
        }
        Ok(true)
    });
    // As in Docker, an IPv6 subnet has no effect without `enable_ipv6`.
    let has_ipv6 = options.ipv6 == Some(true);
    options
        .subnets
        .retain(|subnet| has_ipv6 || !subnet.contains(':'));
}

fn first_address(subnet: &str) -> Option<IpAddr> {
    Some(match subnet.split('/').next()?.parse().ok()? {
        IpAddr::V4(base) => IpAddr::V4(base.to_bits().checked_add(1)?.into()),
        IpAddr::V6(base) => IpAddr::V6(base.to_bits().checked_add(1)?.into()),
    })
}

/// Attaches a service under its aliases, and adds its static addresses to `networks`.
fn join(
    service: &mut Service<'_>,
    networks: &mut SortedMap<&str, Network<'_>>,
    problems: &mut Problems,
) -> Result<(), Fault> {
    let job = &mut service.job;
    let is_alone = job
        .engine
        .as_ref()
        .is_some_and(|it| it.no_network == Some(true));
    let has_none = is_alone || job.host_network == Some(true) || service.shared_network.is_some();
    let mut listed = Vec::new();
    match service.node.get("networks") {
        Some(Node {
            value: Value::Map(map),
            ..
        }) => {
            listed.extend(
                map.iter()
                    .map(|(key, node)| (key.line, key.text.clone(), Some(node))),
            );
        }
        Some(list) => {
            for node in one_or_more(list) {
                listed.push((node.line, scalar(node)?, None));
            }
        }
        None => {}
    }
    if listed.is_empty() && !has_none {
        listed.push((service.key.line, DEFAULT.to_owned(), None));
    }
    for (line, key, node) in listed {
        let Some(network) = networks.get_mut(key.as_str()) else {
            problems.refuse(
                line,
                format!("network `{key}` is not declared under the top-level `networks`"),
            );
            continue;
        };
        // Several keys can name one network, so the job may have aliases in it already.
        problems
            .budget
            .take_copy(&(&service.aliases, job.networks.get(&network.name)));
        problems
            .budget
            .take_at(line, 3 * network.name.len() + service.key.text.len())?;
        let mut aliases = service.aliases.clone();
        let read = |key: &str, node: &Node, _: &mut Problems| {
            match key {
                "aliases" => aliases.extend(texts(node)?),
                "ipv4_address" | "ipv6_address" if network.external => {
                    let text =
                        format!("`{key}` is not supported on an external network; remove it");
                    return Err(Fault::new(node.line, text));
                }
                "ipv4_address" | "ipv6_address" => {
                    let (address, name) = (scalar(node)?, service.key.text.clone());
                    if let Some(other) = network.options.addresses.insert(address.clone(), name) {
                        let text =
                            format!("service `{other}` also has the address {address}; change one");
                        return Err(Fault::new(node.line, text));
                    }
                }
                _ => return Ok(false),
            }
            Ok(true)
        };
        if let Some(node) = node {
            problems.section(node, "networks", read);
        }
        let names = job.networks.entry(network.name.clone()).or_default();
        let mut known = SortedSet::from_iter(names.iter().cloned());
        names.extend(
            aliases
                .into_iter()
                .filter(|alias| known.insert(alias.clone())),
        );
        let options = job.engine.get_or_insert_default();
        if network.external {
            options.external_networks.push(network.name.clone());
        } else if network.internal {
            options.internal_networks.push(network.name.clone());
        }
    }
    Ok(())
}
