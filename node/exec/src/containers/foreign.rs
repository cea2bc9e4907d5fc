//! The containers that Starling did not create, such as those of Docker Compose.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{
    ContainerSummary, ContainerSummaryStateEnum as State, ContainerUpdateBody, MountPoint,
    RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters::{
    InspectContainerOptions, ListContainersOptions, StopContainerOptions,
};
use serde::{Deserialize, Serialize};
use starling_wire::Container;

use super::client::{RuntimeClient, StartError, is_missing, request_failed};
use super::{Containers, identity, labels};
use crate::RuntimeError;

/// The length of the random name that a runtime gives to an anonymous volume.
const RANDOM_NAME: usize = 64;

/// Maximum wait for a container's grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);

/// A container of another tool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignContainer {
    /// Its ID in the runtime.
    pub id: String,
    /// Its name in the runtime.
    pub name: String,
    /// Its Compose project, or empty.
    pub project: String,
    /// Its Compose service, or empty.
    pub service: String,
    /// Whether it has a process, or is about to get one.
    pub is_active: bool,
    /// Whether it is stopped, but starts again with the runtime. It is determined only for a container with mounts.
    pub is_dormant: bool,
    /// Its writable mounts.
    pub mounts: Vec<ForeignMount>,
}

/// A volume or host path that a container can write to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignMount {
    /// The name of the volume, or the host path.
    pub source: String,
    /// The path in the container.
    pub target: String,
}

impl ForeignMount {
    /// Whether the runtime has chosen the volume's name.
    pub fn is_anonymous(&self) -> bool {
        self.source.len() == RANDOM_NAME && self.source.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    fn of(mount: MountPoint) -> Option<Self> {
        let source = match mount.typ.as_deref()? {
            "volume" => mount.name,
            "bind" => mount.source,
            _ => None,
        };
        Some(Self {
            source: source.filter(|_| mount.rw == Some(true))?,
            target: mount.destination?,
        })
    }
}

impl ForeignContainer {
    fn of(container: ContainerSummary) -> Option<Self> {
        let mut labels = container.labels.unwrap_or_default();
        if labels::node_of(&labels).is_some() {
            return None;
        }
        let name = container.names.into_iter().flatten().next()?;
        let mounts = container.mounts.into_iter().flatten();
        Some(Self {
            id: container.id?,
            name: name.trim_start_matches('/').to_owned(),
            project: labels.remove(identity::PROJECT).unwrap_or_default(),
            service: labels.remove(identity::SERVICE).unwrap_or_default(),
            is_active: matches!(
                container.state,
                Some(State::RUNNING | State::PAUSED | State::RESTARTING)
            ),
            is_dormant: false,
            mounts: mounts.filter_map(ForeignMount::of).collect(),
        })
    }
}

async fn list(
    client: &RuntimeClient,
    options: ListContainersOptions,
) -> Result<Vec<ForeignContainer>, Error> {
    let all = client.docker.list_containers(Some(options)).await?;
    Ok(all.into_iter().filter_map(ForeignContainer::of).collect())
}

async fn restarts_always(client: &RuntimeClient, id: &str) -> Result<bool, RuntimeError> {
    let options = None::<InspectContainerOptions>;
    let host = match client.docker.inspect_container(id, options).await {
        Ok(found) => found.host_config,
        Err(error) if is_missing(&error) => None,
        Err(error) => return Err(request_failed(error)),
    };
    Ok(host.and_then(|host| host.restart_policy?.name) == Some(RestartPolicyNameEnum::ALWAYS))
}

/// Refuses a start while Docker Compose runs the same service on the same data.
pub(super) async fn check_start(
    client: &RuntimeClient,
    container: &Container,
) -> Result<(), StartError> {
    let written = || container.volumes.iter().filter(|mount| !mount.read_only);
    let label = |key| Some(format!("{key}={}", container.runtime.labels.get(key)?));
    let (Some(project), Some(service), Some(_)) = (
        label(identity::PROJECT),
        label(identity::SERVICE),
        written().next(),
    ) else {
        return Ok(());
    };
    let options = ListContainersOptions {
        filters: Some(HashMap::from([(
            "label".to_owned(),
            vec![project, service],
        )])),
        ..ListContainersOptions::default()
    };
    let rivals = list(client, options).await;
    for rival in rivals.map_err(|error| StartError::of("cannot list containers: ", &error))? {
        let mut mounts = rival.mounts.iter();
        if let Some(mount) = mounts
            .find(|mount| written().any(|own| Path::new(&own.source) == Path::new(&mount.source)))
        {
            return Err(StartError::Refused(format!(
                "Compose's container {} writes to {}; stop it, or run `starling apply --take-over`",
                rival.name, mount.source
            )));
        }
    }
    Ok(())
}

impl Containers {
    /// A text that is equal for two nodes only if they use the same runtime.
    pub fn runtime_identity(&self) -> Option<String> {
        let socket = self.shared.client.borrow().as_ref()?.path.metadata().ok()?;
        Some(format!(
            "{} {} {}",
            self.shared.boot,
            socket.dev(),
            socket.ino()
        ))
    }

    /// The containers of other tools, the newest first.
    pub async fn foreign_containers(&self) -> Result<Vec<ForeignContainer>, RuntimeError> {
        let Some(client) = self.volume_client()? else {
            return Ok(Vec::new());
        };
        let options = ListContainersOptions {
            all: true,
            ..ListContainersOptions::default()
        };
        let mut all = list(&client, options).await.map_err(request_failed)?;
        for container in &mut all {
            if !container.is_active && !container.mounts.is_empty() {
                container.is_dormant = restarts_always(&client, &container.id).await?;
            }
        }
        Ok(all)
    }

    /// The containers of other tools that are running.
    pub async fn running_foreign_containers(&self) -> Result<Vec<ForeignContainer>, RuntimeError> {
        let Some(client) = self.volume_client()? else {
            return Ok(Vec::new());
        };
        let running = list(&client, ListContainersOptions::default()).await;
        running.map_err(request_failed)
    }

    /// Stops a container with its own signal and grace period, so that it does not return with the runtime.
    pub async fn stop_foreign(&self, id: &str) -> Result<(), RuntimeError> {
        let client = self.volume_client()?;
        let client = client.ok_or_else(|| self.shared.unavailable())?;
        let docker = &client.docker;
        if restarts_always(&client, id).await? {
            let body = ContainerUpdateBody {
                restart_policy: Some(RestartPolicy {
                    name: Some(RestartPolicyNameEnum::UNLESS_STOPPED),
                    maximum_retry_count: None,
                }),
                ..ContainerUpdateBody::default()
            };
            docker
                .update_container(id, body)
                .await
                .map_err(request_failed)?;
        }
        let docker = docker.clone().with_timeout(STOP_TIMEOUT);
        let stopped = docker
            .stop_container(id, None::<StopContainerOptions>)
            .await;
        stopped.map(drop).map_err(request_failed)
    }
}
