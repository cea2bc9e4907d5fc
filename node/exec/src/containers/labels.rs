//! Container labels and names. Labels let a daemon find its own containers and no others. The name is unique per
//! placement, which prevents a second container.

use std::collections::HashMap;
use std::time::Duration;

use data_encoding::BASE64;
use starling_runner::launch::Launch;
use starling_runner::runner::Key;
use starling_wire::options::{self, ContainerOptions};
use starling_wire::{Container, Epoch, Step, TaskId};

use super::networks;

/// ID of the node that owns the container.
const NODE: &str = "starling.node";
const TASK: &str = "starling.task";
const EPOCH: &str = "starling.epoch";
const GRACE: &str = "starling.grace-ms";
/// Directory of the node that started the container. A different node in that directory has replaced it.
const HOME: &str = "starling.home";
/// Boot ID of the machine when the container was started.
const BOOT: &str = "starling.boot";
/// Opaque data that is returned to the daemon after a restart.
const NOTE: &str = "starling.note";
/// Comma-separated networks shared with other containers of the node.
const NETWORKS: &str = "starling.networks";
/// Marks the containers of a group other than its sandbox. The value is the name of the step, or empty.
const STEP: &str = "starling.step";

/// The name that the container has once no other has it, or empty.
pub(super) const NAME: &str = "starling.name";
/// The container's options as JSON. Their own labels could also come from the image.
const OPTIONS: &str = "starling.options";
/// The network through which Traefik's Docker provider reaches the container.
const TRAEFIK_NETWORK: &str = "traefik.docker.network";

/// The parsed labels of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Labels {
    pub(super) key: Key,
    pub(super) grace: Duration,
    pub(super) boot: String,
    pub(super) note: Vec<u8>,
    pub(super) networks: Vec<String>,
    /// Whether the container belongs to a group whose sandbox stands for the task.
    pub(super) is_member: bool,
    pub(super) name: Option<String>,
    pub(super) options: ContainerOptions,
}

/// The label filter for the containers of a node.
pub(super) fn of_node(node: &str) -> String {
    format!("{NODE}={node}")
}

/// Identifies the node that creates a container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin<'a> {
    /// The node's ID.
    pub(super) node: &'a str,
    /// The executors' directory.
    pub(super) home: &'a str,
    /// The machine's boot ID.
    pub(super) boot: &'a str,
}

/// The label filter for all containers and networks created from a directory.
pub(super) fn of_home(home: &str) -> String {
    format!("{HOME}={home}")
}

/// The node that the labels name.
pub(super) fn node_of(labels: &HashMap<String, String>) -> Option<&str> {
    labels.get(NODE).map(String::as_str)
}

/// The labels for a new container.
pub(super) fn of(launch: &Launch, origin: Origin<'_>) -> HashMap<String, String> {
    let runtime = launch
        .container
        .as_deref()
        .map(|container| &container.runtime);
    let asked = runtime.into_iter().flat_map(|runtime| &runtime.labels);
    let mut labels: HashMap<String, String> = asked
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    let networks = runtime.map(networks::own).unwrap_or_default();
    name_traefik_network(&mut labels, &networks, origin.node);
    let own_options: options::Labels = labels
        .extract_if(|key, _| key.starts_with(options::PREFIX))
        .collect();
    labels.insert(
        OPTIONS.to_owned(),
        serde_json::to_string(&own_options).unwrap_or_default(),
    );
    labels.extend(
        own_options
            .into_iter()
            .filter(|(key, _)| !ContainerOptions::has_label(key)),
    );
    labels.entry(NAME.to_owned()).or_default();
    if !networks.is_empty() {
        labels.insert(NETWORKS.to_owned(), networks.join(","));
    }
    // Added last, so that the job's labels cannot override them.
    labels.extend(own(launch, origin));
    labels
}

/// Traefik looks for a network by its name in the runtime. Without the label, it takes that name from its own settings,
/// so a container that is in one network of another project is given that one.
fn name_traefik_network(labels: &mut HashMap<String, String>, networks: &[String], node: &str) {
    let project = labels
        .get(super::identity::PROJECT)
        .map_or_else(String::new, |it| format!("{it}_"));
    let mut all = networks.iter();
    let chosen = match labels.get(TRAEFIK_NETWORK) {
        Some(name) => all.find(|it| {
            [name, &format!("{project}{name}")]
                .iter()
                .any(|name| *name == networks::shown(it))
        }),
        None if networks.len() > 1 && labels.keys().any(|key| key.starts_with("traefik.")) => {
            let mut shared = all.filter(|it| !it.starts_with(&project));
            shared.next().filter(|_| shared.next().is_none())
        }
        None => None,
    };
    labels.extend(chosen.map(|it| (TRAEFIK_NETWORK.to_owned(), networks::full_name(it, node))));
}

/// The labels of a network of a node.
pub(super) fn of_network(origin: Origin<'_>) -> HashMap<String, String> {
    let labels = [(NODE, origin.node), (HOME, origin.home)];
    HashMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())))
}

fn own(launch: &Launch, origin: Origin<'_>) -> [(String, String); 7] {
    [
        (NODE, origin.node.to_owned()),
        (HOME, origin.home.to_owned()),
        (TASK, launch.task.to_string()),
        (EPOCH, launch.epoch.to_string()),
        (GRACE, launch.grace_ms.to_string()),
        (BOOT, origin.boot.to_owned()),
        (NOTE, BASE64.encode(&launch.note)),
    ]
    .map(|(key, value)| (key.to_owned(), value))
}

impl Labels {
    /// Parses the labels. Returns `None` if they are incomplete or belong to another node.
    pub(super) fn read(labels: &HashMap<String, String>, node: &str) -> Option<Self> {
        if labels.get(NODE)? != node {
            return None;
        }
        let task: TaskId = labels.get(TASK)?.parse().ok()?;
        let epoch: Epoch = labels.get(EPOCH)?.parse().ok()?;
        let grace: u32 = labels.get(GRACE)?.parse().ok()?;
        Some(Self {
            key: (task, epoch),
            grace: Duration::from_millis(grace.into()),
            boot: labels.get(BOOT)?.clone(),
            note: BASE64.decode(labels.get(NOTE)?.as_bytes()).ok()?,
            networks: labels.get(NETWORKS).map_or_else(Vec::new, |networks| {
                networks.split(',').map(str::to_owned).collect()
            }),
            is_member: labels.contains_key(STEP),
            name: labels.get(NAME).filter(|name| !name.is_empty()).cloned(),
            options: ContainerOptions::of(
                &labels
                    .get(OPTIONS)
                    .and_then(|json| serde_json::from_str(json).ok())
                    .unwrap_or_default(),
            ),
        })
    }
}

/// The name of a placement's container. The runtime rejects duplicate names.
pub(super) fn name((task, epoch): Key, node: &str) -> String {
    let node = node.get(..8).unwrap_or(node);
    format!("starling-{task}-{epoch}-{node}")
}

/// Whether a name has the form of [`name`] or [`member_name`].
pub(super) fn is_placement(name: &str) -> bool {
    let rest = name.strip_prefix("starling-").unwrap_or_default();
    rest.match_indices('-')
        .any(|(at, _)| rest[..at].parse::<TaskId>().is_ok())
}

/// The name of the container of a step, or of the main program, in a group. The sandbox has the placement's name.
pub(super) fn member_name(key: Key, node: &str, step: Option<&Step>) -> String {
    let task = name(key, node);
    step.map_or_else(
        || format!("{task}-main"),
        |step| format!("{task}-step-{}", step.name),
    )
}

/// Labels a container as that of a step, or of the main program, in a group.
pub(super) fn mark_member(container: &mut Container, step: Option<&Step>) {
    let name = step.map(|step| step.name.clone()).unwrap_or_default();
    container.runtime.labels.insert(STEP.to_owned(), name);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::containers::tests::launch;

    #[test]
    fn labels_round_trip_only_for_their_own_node() {
        let launch = Launch {
            note: vec![0, 255, 7],
            grace_ms: 1_500,
            ..launch()
        };
        let origin = Origin {
            node: "node-a",
            home: "/var/lib/starling",
            boot: "boot-1",
        };
        let labels = of(&launch, origin);
        let read = Labels::read(&labels, "node-a").unwrap();
        assert_eq!(read.key, (launch.task, launch.epoch));
        assert_eq!(read.grace, Duration::from_millis(1_500));
        assert_eq!((read.boot.as_str(), read.note), ("boot-1", launch.note));
        assert_eq!(Labels::read(&labels, "node-b"), None);
        // Containers of earlier versions lack these labels.
        for key in labels
            .keys()
            .filter(|key| ![HOME, NAME, OPTIONS].contains(&key.as_str()))
        {
            let mut less = labels.clone();
            less.remove(key);
            assert_eq!(Labels::read(&less, "node-a"), None, "{key}");
            if key != NODE && key != BOOT {
                less.insert(key.clone(), "\u{e4}!".into());
                assert_eq!(Labels::read(&less, "node-a"), None, "{key}");
            }
        }
        assert_eq!(Labels::read(&HashMap::new(), ""), None);
    }

    #[test]
    fn names_are_valid_container_names() {
        let launch = launch();
        let name = name((launch.task, launch.epoch), "NODEID234567890");
        assert!(name.ends_with("-NODEID23"));
        let good = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        assert!(name.chars().all(good), "{name}");
    }

    #[test]
    fn traefik_is_told_the_runtimes_name_of_the_shared_network() {
        let chosen = |key: &str, value: &str, networks: &[&str]| {
            let labels = [(super::super::identity::PROJECT, "app"), (key, value)];
            let mut labels =
                HashMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
            let networks: Vec<String> = networks.iter().map(|it| (*it).to_owned()).collect();
            name_traefik_network(&mut labels, &networks, "n");
            labels.remove(TRAEFIK_NETWORK).unwrap_or_default()
        };
        let both = ["app_default", "proxy"];
        assert_eq!(chosen(TRAEFIK_NETWORK, "proxy", &both), "starling-proxy-n");
        assert_eq!(
            chosen(TRAEFIK_NETWORK, "default", &both),
            "starling-app_default-n"
        );
        assert_eq!(chosen(TRAEFIK_NETWORK, "external", &both), "external");
        assert_eq!(chosen("traefik.enable", "true", &both), "starling-proxy-n");
        assert_eq!(chosen("traefik.enable", "true", &["db", "proxy"]), "");
        assert_eq!(chosen("other", "true", &both), "");
    }
}
