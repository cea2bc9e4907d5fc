//! Networks of the engine that containers of this node share, so that they find one another by name.
//! Each is made when the first one that names it starts, carries the node's label, and goes with the
//! last one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bollard::errors::Error;
use bollard::models::{
    EndpointSettings, NetworkConnectRequest, NetworkCreateRequest, NetworkingConfig,
};
use bollard::query_parameters::{InspectNetworkOptions, ListNetworksOptions};
use starling_wire::Runtime;

use super::engine::{Engine, Trouble, in_words, is_missing};
use super::resolvers::SharedNetwork;
use super::{Shared, labels, lock};

/// The network that each engine has.
const BRIDGE: &str = "bridge";
/// What the name of a network without a way out ends in; no job can name one so.
const INTERNAL: &str = "-internal-";

/// What the engine calls the network of this name on a node: several nodes may share an engine.
pub(super) fn full_name(network: &str, node: &str) -> String {
    let node = node.get(..8).unwrap_or(node);
    format!("starling-{network}-{node}")
}

/// The networks that Starling makes for a container, by the names in the job. One without a way out is
/// another than one of the same name that has it.
pub(super) fn own(runtime: &Runtime) -> Vec<String> {
    shared_networks(runtime).into_keys().collect()
}

/// The same with the names that the container has in each.
pub fn shared_networks(runtime: &Runtime) -> BTreeMap<String, Vec<String>> {
    let names = runtime.networks.iter();
    let names = names.filter(|(name, _)| !runtime.options.external_networks.contains(*name));
    names
        .map(|(name, aliases)| (called(runtime, name), aliases.clone()))
        .collect()
}

/// What one of a container's networks is called among Starling's.
fn called(runtime: &Runtime, name: &str) -> String {
    if runtime.options.internal_networks.contains(name) {
        format!("{name}{INTERNAL}")
    } else {
        name.to_owned()
    }
}

/// How a container is attached to its first network, if it names one: when it is made it can be
/// attached to one only.
pub(super) fn attached(runtime: &Runtime, node: &str) -> Option<(String, NetworkingConfig)> {
    let (name, endpoint) = endpoints(runtime, node).next()?;
    let config = NetworkingConfig {
        endpoints_config: Some(HashMap::from([(name.clone(), endpoint)])),
    };
    Some((name, config))
}

/// Attaches a container that has just been made to the others of its networks. May be tried again.
pub(super) async fn join_rest(
    engine: &Engine,
    container: &str,
    runtime: &Runtime,
    node: &str,
) -> Result<(), Trouble> {
    for (name, endpoint) in endpoints(runtime, node).skip(1) {
        let request = NetworkConnectRequest {
            container: container.to_owned(),
            endpoint_config: Some(endpoint),
        };
        match engine.docker.connect_network(&name, request).await {
            Ok(()) => {}
            // An earlier try got so far.
            Err(Error::DockerResponseServerError {
                status_code: 403,
                message,
            }) if message.contains("already") => {}
            Err(error) => return Err(Trouble::of("a network cannot be joined: ", &error)),
        }
    }
    Ok(())
}

fn endpoints<'a>(
    runtime: &'a Runtime,
    node: &'a str,
) -> impl Iterator<Item = (String, EndpointSettings)> + 'a {
    runtime.networks.iter().map(move |(network, aliases)| {
        let is_external = runtime.options.external_networks.contains(network);
        let endpoint = EndpointSettings {
            // The engine's first network knows no names.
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

/// Makes the network if it is not there. Whoever asks for it is in the book with its name already. Returns what the engine
/// says of its addresses.
pub(super) async fn ensure(
    shared: &Shared,
    engine: &Engine,
    network: &str,
) -> Result<Option<SharedNetwork>, Trouble> {
    let _turn = shared.networks.lock().await;
    let name = full_name(network, &shared.node);
    match inspect(engine, network, &name).await {
        Ok(found) => return Ok(found),
        Err(error) if is_missing(&error) => {}
        Err(error) => return Err(Trouble::of("", &error)),
    }
    let request = NetworkCreateRequest {
        name: name.clone(),
        labels: Some(labels::of_network(shared.whose())),
        internal: network.ends_with(INTERNAL).then_some(true),
        ..NetworkCreateRequest::default()
    };
    match engine.docker.create_network(request).await {
        Ok(_) => {}
        // Somebody was quicker.
        Err(Error::DockerResponseServerError {
            status_code: 409, ..
        }) => {}
        Err(error) => return Err(Trouble::of("no network can be made: ", &error)),
    }
    let made = inspect(engine, network, &name).await;
    made.map_err(|error| Trouble::of("", &error))
}

async fn inspect(
    engine: &Engine,
    network: &str,
    name: &str,
) -> Result<Option<SharedNetwork>, Error> {
    let found = engine
        .docker
        .inspect_network(name, None::<InspectNetworkOptions>)
        .await?;
    Ok(SharedNetwork::new(network, found))
}

/// The networks of each container of this node that has not ended.
pub(super) fn lists_in_use(shared: &Shared) -> BTreeSet<Vec<String>> {
    let book = lock(&shared.book);
    let lines = book.values().filter(|line| line.ended.is_none());
    lines.map(|line| line.networks.clone()).collect()
}

/// The networks that containers of this node are in.
pub(super) async fn in_use(shared: &Shared, engine: &Engine) -> Vec<SharedNetwork> {
    let names: BTreeSet<String> = lists_in_use(shared).into_iter().flatten().collect();
    let mut found = Vec::new();
    for name in names {
        let full = full_name(&name, &shared.node);
        // One that cannot be told now is asked for again.
        found.extend(inspect(engine, &name, &full).await.ok().flatten());
    }
    found
}

/// Removes this node's networks that no container in the book names.
pub(super) async fn sweep(shared: &Shared, engine: &Engine) {
    let _turn = shared.networks.lock().await;
    let options = ListNetworksOptions {
        filters: Some(HashMap::from([(
            "label".to_owned(),
            vec![labels::of_node(&shared.node)],
        )])),
    };
    let Ok(found) = engine.docker.list_networks(Some(options)).await else {
        return;
    };
    let used: BTreeSet<String> = lock(&shared.book)
        .values()
        .flat_map(|line| &line.networks)
        .map(|network| full_name(network, &shared.node))
        .collect();
    for name in found.into_iter().filter_map(|network| network.name) {
        if !used.contains(&name)
            && let Err(error) = engine.docker.remove_network(&name).await
            && !is_missing(&error)
        {
            tracing::debug!(%name, problem = %in_words(&error), "a network cannot be removed yet");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_container_joins_the_network_of_its_node_by_its_names() {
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

    #[test]
    fn external_networks_keep_their_names_and_internal_ones_are_others() {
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
        // Only its own are made and removed.
        assert_eq!(own(&runtime), ["app", "db-internal-"]);
    }
}
