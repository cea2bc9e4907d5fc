//! The identity of a task's containers: Compose's labels and name, and the values of placeholders.

use std::time::Duration;

use bollard::query_parameters::RenameContainerOptions;
use starling_runner::launch::Launch;
use starling_runner::runner::Key;
use starling_sorted::SortedMap;
use starling_wire::options::Placeholder;
use starling_wire::{Container, JobSpec};
use tokio::time::sleep;

use super::client::{RuntimeClient, is_name_conflict};
use super::{Shared, labels};

/// The labels by which tools group containers. Without `config-hash`, Compose itself leaves the containers alone.
pub(super) const PROJECT: &str = "com.docker.compose.project";
pub(super) const SERVICE: &str = "com.docker.compose.service";
const NUMBER: &str = "com.docker.compose.container-number";
/// Carries the values of the placeholders from the daemon to the container's creation, as JSON.
const VALUES: &str = "starling.values";
/// The range of delays between attempts to take a name that another container has.
const RENAME_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
/// Maximum length of a host name.
const MAX_HOST: usize = 63;

type Values = SortedMap<Placeholder, String>;

/// The node that runs a task.
#[derive(Clone, Copy, Debug)]
pub struct HostIdentity<'a> {
    pub name: &'a str,
    pub id: &'a str,
    pub address: &'a str,
}

/// Labels the containers of a launch, and gives them the values that they ask for.
pub fn identify(launch: &mut Launch, spec: &JobSpec, host: HostIdentity<'_>) {
    let (task, slot) = (launch.task, u64::from(launch.task.index) + 1);
    let service = match spec.project.is_empty() {
        true => spec.name.clone(),
        false => format!("{}_{}", spec.project, spec.name),
    };
    let suffix = format!("-{}-{}", task.job, task.index);
    let stem: String = spec
        .name
        .chars()
        .take(MAX_HOST.saturating_sub(suffix.len()))
        .collect();
    let value = |placeholder| match placeholder {
        Placeholder::NodeName => host.name.to_owned(),
        Placeholder::NodeId => host.id.to_owned(),
        // A container with its own network gets its address when it is created.
        Placeholder::NodeAddress | Placeholder::PodAddress => host.address.to_owned(),
        Placeholder::ServiceName => service.clone(),
        Placeholder::ServiceId => task.job.to_string(),
        Placeholder::TaskId => task.to_string(),
        Placeholder::TaskName => format!("{service}.{slot}.{task}"),
        Placeholder::TaskSlot => slot.to_string(),
        Placeholder::PodName => word(&format!("{stem}{suffix}")),
    };
    let steps = launch
        .steps
        .iter_mut()
        .map(|step| (Some(&step.name), &mut step.container));
    for (step, container) in steps.chain([(None, &mut launch.container)]) {
        let Some(container) = container else { continue };
        let options = container.options();
        let values: Values = options
            .placeholders
            .iter()
            .map(|it| (*it, value(*it)))
            .collect();
        let words: Values = values
            .iter()
            .map(|(key, value)| (*key, word(value)))
            .collect();
        for volume in &mut container.volumes {
            volume.subpath = replace(&volume.subpath, &words);
        }
        if !options.hostname.is_empty() {
            container.runtime.hostname = Some(word(&replace(&options.hostname, &words)));
        }
        let labels = &mut container.runtime.labels;
        if let Some(json) = serde_json::to_string(&values)
            .ok()
            .filter(|_| !values.is_empty())
        {
            labels.insert(VALUES.to_owned(), json);
        }
        if spec.project.is_empty() {
            continue;
        }
        let name = step.unwrap_or(&spec.name);
        let compose = [
            (PROJECT, spec.project.clone()),
            (SERVICE, name.clone()),
            (NUMBER, slot.to_string()),
        ];
        labels.extend(compose.map(|(key, value)| (key.to_owned(), value)));
        // `container_name` is only an alias: the runtime would resolve it to an address that changes with each update.
        let shown = format!("{}-{name}-{slot}", spec.project);
        // No container may take the name of a placement.
        if step.is_none() && !labels::is_placement(&shown) {
            labels.insert(labels::NAME.to_owned(), shown);
        }
    }
}

/// A value as a host name or as one component of a path.
fn word(value: &str) -> String {
    let safe = |c: char| {
        if c.is_ascii_alphanumeric() || "_.".contains(c) {
            c
        } else {
            '-'
        }
    };
    let word: String = value.chars().map(safe).take(MAX_HOST).collect();
    match word.trim_matches(['.', '-']) {
        "" => "x".to_owned(),
        word => word.to_owned(),
    }
}

fn replace(text: &str, values: &Values) -> String {
    values.iter().fold(text.to_owned(), |text, (key, value)| {
        text.replace(key.text(), value)
    })
}

/// Whether a container must know its address before it is created.
pub(super) fn needs_address(container: &Container) -> bool {
    container
        .options()
        .placeholders
        .contains(&Placeholder::PodAddress)
}

/// Replaces the placeholders in the variables and the command. `address` is that of the task's own network.
pub(super) fn fill_in(launch: &mut Launch, container: &mut Container, address: Option<String>) {
    if let Some(own) = &mut launch.container {
        own.runtime.labels.remove(VALUES);
    }
    let json = container.runtime.labels.remove(VALUES);
    let Some(mut values) = json.and_then(|json| serde_json::from_str::<Values>(&json).ok()) else {
        return;
    };
    values.extend(address.map(|address| (Placeholder::PodAddress, address)));
    let entrypoint = container.entrypoint.iter_mut().flatten();
    for text in launch
        .env
        .values_mut()
        .chain(&mut launch.command)
        .chain(entrypoint)
    {
        *text = replace(text, &values);
    }
}

/// Renames a container. Returns false if another container has the name.
pub(super) async fn rename(client: &RuntimeClient, id: &str, name: &str) -> bool {
    let options = RenameContainerOptions {
        name: name.to_owned(),
    };
    let renamed = client.docker.rename_container(id, options).await;
    !renamed.is_err_and(|error| is_name_conflict(&error))
}

/// Takes a name as soon as the container that is being replaced has released it.
pub(super) async fn claim_name(client: &RuntimeClient, id: &str, name: Option<String>) -> ! {
    let mut delay = RENAME_DELAYS.0;
    while let Some(name) = &name {
        sleep(delay).await;
        delay = RENAME_DELAYS.1.min(delay + delay / 4);
        if rename(client, id, name).await {
            break;
        }
    }
    std::future::pending().await
}

impl Shared {
    /// The ID of a task's main container, if it may have been renamed.
    pub(super) fn main_id(&self, key: Key) -> Option<String> {
        self.notes.read(key).main_id
    }

    /// Identifies the container that has the task's network.
    pub(super) fn leader_name(&self, key: Key) -> String {
        let id = self.main_id(key).filter(|_| !self.notes.is_group(key));
        id.unwrap_or_else(|| labels::name(key, &self.node))
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::Volume;
    use starling_wire::options::ContainerOptions;

    use super::*;
    use crate::containers::tests::launch;

    fn identified(node: &str, options: &ContainerOptions) -> (Launch, Container) {
        let mut launch = launch();
        let container = launch.container.as_mut().unwrap();
        options.write(&mut container.runtime.labels);
        container.volumes.push(Volume {
            subpath: "logs/{{.Node.Hostname}}".into(),
            ..Volume::default()
        });
        launch.command = vec!["{{.Task.Slot}} {{.Pod.Address}} {{.Node.ID}}".into()];
        let spec = JobSpec {
            project: "shop".into(),
            name: "web".into(),
            ..JobSpec::default()
        };
        identify(
            &mut launch,
            &spec,
            HostIdentity {
                name: node,
                id: "id",
                address: "192.0.2.1",
            },
        );
        let mut container = *launch.container.clone().unwrap();
        fill_in(&mut launch, &mut container, Some("172.20.0.2".into()));
        (launch, container)
    }

    #[test]
    fn only_declared_placeholders_are_replaced_and_paths_stay_in_their_volume() {
        let options = ContainerOptions {
            placeholders: [
                Placeholder::TaskSlot,
                Placeholder::PodAddress,
                Placeholder::NodeName,
            ]
            .into(),
            hostname: "{{.Node.Hostname}}-{{.Task.Slot}}".into(),
            ..ContainerOptions::default()
        };
        let (launch, container) = identified("../a b", &options);
        assert_eq!(launch.command, ["4 172.20.0.2 {{.Node.ID}}"]);
        assert_eq!(container.runtime.hostname.as_deref(), Some("a-b-4"));
        assert_eq!(container.volumes[0].subpath, "logs/a-b");
        assert_eq!(identified("..", &options).1.volumes[0].subpath, "logs/x");
        assert!(!container.runtime.labels.contains_key(VALUES));
    }

    #[test]
    fn a_container_has_the_name_and_labels_of_compose() {
        let usual = identified("a", &ContainerOptions::default())
            .1
            .runtime
            .labels;
        assert_eq!(
            [PROJECT, SERVICE, NUMBER, labels::NAME].map(|key| &usual[key]),
            ["shop", "web", "4", "shop-web-4"]
        );
        assert!(labels::is_placement(&labels::name(
            (launch().task, 1),
            "node"
        )));
        assert!(!labels::is_placement("starling-db-1"));
    }
}
