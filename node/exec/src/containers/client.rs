//! The client of a container runtime: connection, capabilities and error classification.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{SystemInfo, SystemInfoCgroupDriverEnum, SystemVersion};
use starling_runner::protocol::clip;
use starling_wire::ContainerRuntime;
use tokio::time::timeout;

use super::{disk, slices};
use crate::error::format_duration;

/// Maximum time until the runtime starts its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The first API version in which Docker reports where an image has come from.
const ORIGINS_SINCE: (u32, u32) = (1, 53);

const PODMAN: &str = "podman";

/// A connection to a container runtime.
#[derive(Clone, Debug)]
pub(super) struct RuntimeClient {
    pub(super) docker: Docker,
    pub(super) facts: ContainerRuntime,
    pub(super) can: Capabilities,
    pub(super) path: PathBuf,
    /// Whether containers stop when the runtime stops.
    pub(super) stops_containers: bool,
    /// Whether user IDs in its containers may differ from those on the host.
    pub(super) maps_users: bool,
    pub(super) store: ImageStore,
    /// The registries that the runtime may reach without TLS, by host.
    pub(super) insecure_registries: Vec<String>,
    /// The runtime's data directory.
    root: Option<PathBuf>,
    /// The data directory of containerd, if the images are there.
    containerd_root: Option<PathBuf>,
    /// Whether the runtime has the daemon's network and control group namespaces.
    is_beside: bool,
}

/// The way in which a runtime stores images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ImageStore {
    /// Docker's default before version 29.
    Classic,
    Containerd,
    /// From Docker 29.2, it records whether an image was built or pulled.
    ContainerdWithOrigins,
    Podman,
}

/// Why a runtime is unusable although its socket exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("no response to a ping within {}", format_duration(PING_TIMEOUT))]
    Silent,
    #[error("it responds to a ping, but has not reported its version within {}", format_duration(*.0))]
    Slow(Duration),
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for ConnectError {
    fn from(error: Error) -> Self {
        match error {
            Error::RequestTimeoutError => Self::Slow(RESPONSE_TIMEOUT),
            error if is_response(&error) => Self::Failed(describe_error(&error)),
            error => {
                // The outer errors only name the layers of the HTTP client.
                let causes =
                    std::iter::successors(Some::<&dyn std::error::Error>(&error), |error| {
                        error.source()
                    });
                Self::Failed(causes.last().map(ToString::to_string).unwrap_or_default())
            }
        }
    }
}

/// The limits and the confinement that the runtime and its kernel support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Capabilities {
    pub(super) limit_cpu: bool,
    pub(super) limit_memory: bool,
    pub(super) limit_pids: bool,
    /// The runtime's cgroup driver, if this daemon may change the groups that it creates.
    pub(super) cgroups: Option<CgroupDriver>,
    /// Whether its containers can run below the slice of the systemd service.
    pub(super) use_own_slice: bool,
    /// Whether it confines containers with SELinux.
    pub(super) relabel: bool,
    /// Number of CPUs, which is the maximum CPU limit.
    pub(super) processors: u32,
}

/// The way in which a runtime creates control groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CgroupDriver {
    Cgroupfs,
    Systemd,
}

impl RuntimeClient {
    /// Connects to the runtime at `path` and queries its version and capabilities. That takes Podman several seconds,
    /// because it asks the package manager about each of its programs.
    pub(super) async fn connect(path: &Path) -> Result<Self, ConnectError> {
        let docker = open(path)?;
        timeout(PING_TIMEOUT, docker.ping())
            .await
            .map_err(|_| ConnectError::Silent)??;
        let handshake = async { futures::try_join!(docker.version(), docker.info()) };
        let handshake = timeout(RESPONSE_TIMEOUT, handshake).await;
        let (version, info) = handshake.map_err(|_| ConnectError::Slow(RESPONSE_TIMEOUT))??;
        let store = image_store(&version, &info);
        Ok(Self {
            docker,
            facts: facts(version),
            can: capabilities(&info),
            path: path.to_owned(),
            stops_containers: store != ImageStore::Podman
                && info.live_restore_enabled != Some(true),
            maps_users: has_security_option(&info, "rootless")
                || has_security_option(&info, "userns"),
            store,
            insecure_registries: insecure_registries(&info),
            containerd_root: disk::containerd_root(store, &info).await,
            root: info.docker_root_dir.map(PathBuf::from),
            is_beside: super::isolated::is_beside(path).await,
        })
    }

    /// Opens a new connection to the same runtime.
    pub(super) fn reconnect(&self) -> Result<Self, Error> {
        Ok(Self {
            docker: open(&self.path)?,
            ..self.clone()
        })
    }

    /// Whether the disk with the images is nearly full.
    pub(super) fn is_short_of_space(&self) -> bool {
        let images = self.containerd_root.as_deref().or(self.root.as_deref());
        images.is_some_and(disk::is_nearly_full)
    }

    /// Free bytes on the fuller of the runtime's disks, or `None` if they cannot be determined from this process.
    pub(super) fn free_space(&self) -> Option<u64> {
        let directories = self.root.iter().chain(&self.containerd_root);
        directories
            .filter_map(|directory| disk::free_space(directory))
            .min()
    }

    pub(super) fn is_podman(&self) -> bool {
        self.facts.engine == PODMAN
    }

    /// Whether the runtime creates a network's bridge on this machine, but only when a container starts.
    pub(super) fn has_lazy_bridges(&self) -> bool {
        let is_local = || self.root.as_deref().is_some_and(Path::exists);
        self.is_podman() && !self.maps_users && is_local()
    }

    /// Whether the daemon's firewall and control groups apply to its containers. Podman does not report the name of a
    /// network's bridge.
    pub(super) fn can_isolate(&self) -> bool {
        let has_limits = self.can.cgroups.is_some() && self.can.limit_memory && self.can.limit_pids;
        has_limits && self.is_beside && !self.is_podman()
    }

    /// Whether the runtime responds to a ping.
    pub(super) async fn responds(&self) -> bool {
        matches!(timeout(PING_TIMEOUT, self.docker.ping()).await, Ok(Ok(_)))
    }
}

/// Its requests name no API version, so the runtime uses its newest one.
pub(super) fn open(path: &Path) -> Result<Docker, Error> {
    let docker = Docker::connect_with_host(&format!("unix://{}", path.display()))?;
    Ok(docker.with_timeout(RESPONSE_TIMEOUT))
}

fn is_podman(version: &SystemVersion) -> bool {
    let mut parts = version.components.iter().flatten();
    parts.any(|part| part.name.contains("Podman"))
}

fn facts(version: SystemVersion) -> ContainerRuntime {
    ContainerRuntime {
        engine: if is_podman(&version) {
            PODMAN
        } else {
            "docker"
        }
        .to_owned(),
        version: version.version.unwrap_or_default(),
        arch: version.arch.unwrap_or_default(),
    }
}

fn image_store(version: &SystemVersion, info: &SystemInfo) -> ImageStore {
    let mut status = info.driver_status.iter().flatten().flatten();
    let api = version.api_version.as_deref().and_then(|text| {
        let (major, minor) = text.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    });
    if is_podman(version) {
        ImageStore::Podman
    } else if !status.any(|text| text.starts_with("io.containerd.snapshotter")) {
        ImageStore::Classic
    } else if api >= Some(ORIGINS_SINCE) {
        ImageStore::ContainerdWithOrigins
    } else {
        ImageStore::Containerd
    }
}

fn insecure_registries(info: &SystemInfo) -> Vec<String> {
    let registries = info
        .registry_config
        .iter()
        .flat_map(|config| &config.index_configs)
        .flatten();
    let insecure = registries.filter(|(_, registry)| registry.secure == Some(false));
    insecure.map(|(host, _)| host.clone()).collect()
}

fn has_security_option(info: &SystemInfo, name: &str) -> bool {
    let mut options = info.security_options.iter().flatten();
    options.any(|option| option.contains(name))
}

fn capabilities(info: &SystemInfo) -> Capabilities {
    let is_rootless = has_security_option(info, "rootless");
    let cgroups = match info.cgroup_driver {
        _ if is_rootless || !rustix::process::geteuid().is_root() => None,
        Some(SystemInfoCgroupDriverEnum::CGROUPFS) => Some(CgroupDriver::Cgroupfs),
        Some(SystemInfoCgroupDriverEnum::SYSTEMD) => Some(CgroupDriver::Systemd),
        _ => None,
    };
    // Assume support unless the runtime reports otherwise.
    Capabilities {
        limit_cpu: info.cpu_cfs_quota.unwrap_or(true),
        limit_memory: info.memory_limit.unwrap_or(true),
        limit_pids: info.pids_limit.unwrap_or(true),
        cgroups,
        use_own_slice: !is_rootless
            && info.cgroup_driver == Some(SystemInfoCgroupDriverEnum::SYSTEMD)
            && slices::are_installed(),
        relabel: has_security_option(info, "selinux"),
        processors: info
            .ncpu
            .and_then(|n| u32::try_from(n).ok())
            .unwrap_or(0)
            .max(1),
    }
}

/// Whether the runtime responded with "not found".
pub(super) const fn is_missing(error: &Error) -> bool {
    matches!(
        error,
        Error::DockerResponseServerError {
            status_code: 404,
            ..
        }
    )
}

/// Whether the response could not be parsed. Podman uses non-standard names for some states.
pub(super) const fn is_unparsable(error: &Error) -> bool {
    matches!(
        error,
        Error::JsonDataError { .. } | Error::JsonSerdeError { .. }
    )
}

/// Whether creating a container failed because its name is in use.
pub(super) fn is_name_conflict(error: &Error) -> bool {
    match error {
        Error::DockerResponseServerError {
            status_code: 409, ..
        } => true,
        // Podman up to 5.8 reports the conflict this way.
        Error::DockerResponseServerError {
            status_code: 500,
            message,
        } => message.contains("already in use"),
        _ => false,
    }
}

/// Whether the error is a response from the runtime, as opposed to a connection failure.
pub(super) const fn is_response(error: &Error) -> bool {
    matches!(
        error,
        Error::DockerResponseServerError { .. } | Error::DockerStreamError { .. }
    ) || is_unparsable(error)
}

/// Why a container was not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StartError {
    /// A retry would not help.
    Refused(String),
    /// The runtime does not respond.
    Unreachable(String),
}

impl StartError {
    /// Classifies a runtime error during a start. `what` is prepended to its message.
    pub(super) fn of(what: &str, error: &Error) -> Self {
        let words = format!("{what}{}", describe_error(error));
        if is_response(error) {
            Self::Refused(words)
        } else {
            Self::Unreachable(words)
        }
    }
}

/// Wraps an error of the runtime's client.
pub(super) fn request_failed(error: Error) -> crate::RuntimeError {
    crate::RuntimeError::Request {
        message: describe_error(&error),
        source: Box::new(error),
    }
}

/// Formats an error on one line, without the prefixes added by intermediate programs.
pub(super) fn describe_error(error: &Error) -> String {
    let text = match error {
        Error::DockerResponseServerError { message, .. } => message.clone(),
        Error::DockerStreamError { error } => error.clone(),
        other => {
            let mut text = other.to_string();
            let mut source = std::error::Error::source(other);
            while let Some(cause) = source {
                let cause_text = cause.to_string();
                if !text.contains(&cause_text) {
                    text = format!("{text}: {cause_text}");
                }
                source = cause.source();
            }
            text
        }
    };
    let words: Vec<&str> = text.split_whitespace().collect();
    let text = words.join(" ");
    let cause = root_cause(&text);
    clip(&mount_failure(cause).unwrap_or_else(|| cause.to_owned()))
}

/// The target and the cause of a failed mount. The paths on the node would fill the message before its cause.
fn mount_failure(text: &str) -> Option<String> {
    let (_, rest) = text
        .split_once("error mounting ")?
        .1
        .split_once(" to rootfs at ")?;
    let (target, rest) = rest.split_once(": ")?;
    let rest = rest.split_once(": unknown").map_or(rest, |it| it.0);
    Some(format!(
        "cannot mount {target}: {}",
        rest.rsplit(": ").next()?
    ))
}

/// Extracts the root cause from a container runtime's error message.
fn root_cause(text: &str) -> &str {
    let prefixes = [
        "OCI runtime create failed: ",
        "runc create failed: ",
        "unable to start container process: ",
    ];
    let ends = prefixes
        .iter()
        .filter_map(|prefix| text.rfind(prefix).map(|at| at + prefix.len()));
    let text = &text[ends.max().unwrap_or(0)..];
    // For a port conflict, the endpoint's name and ID are of no use to the reader.
    let text = match text.split_once("on endpoint ") {
        Some((_, rest)) => rest.split_once("): ").map_or(text, |(_, why)| why),
        None => text,
    };
    text.strip_suffix(": unknown").unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use bollard::models::SystemVersionComponents;

    use super::*;

    #[test]
    fn podman_is_distinguished_from_docker() {
        let version = |name: &str| SystemVersion {
            components: Some(vec![SystemVersionComponents {
                name: name.into(),
                version: "5".into(),
                details: None,
            }]),
            version: Some("5.1".into()),
            arch: Some("arm64".into()),
            ..SystemVersion::default()
        };
        assert_eq!(facts(version("Podman Engine")).engine, "podman");
        let docker = facts(version("Engine"));
        assert_eq!(
            (docker.engine.as_str(), docker.arch.as_str()),
            ("docker", "arm64")
        );
        assert_eq!(facts(SystemVersion::default()).version, "");
    }

    #[test]
    fn the_image_store_follows_from_the_driver_and_the_version() {
        let store = |api: &str, driver: &str| {
            let version = SystemVersion {
                api_version: Some(api.into()),
                ..SystemVersion::default()
            };
            let info = SystemInfo {
                driver_status: Some(vec![vec!["driver-type".into(), driver.into()]]),
                ..SystemInfo::default()
            };
            image_store(&version, &info)
        };
        let containerd = "io.containerd.snapshotter.v1";
        assert_eq!(store("1.57", "extfs"), ImageStore::Classic);
        assert_eq!(store("1.52", containerd), ImageStore::Containerd);
        assert_eq!(
            store("1.100", containerd),
            ImageStore::ContainerdWithOrigins
        );
    }

    #[test]
    fn errors_are_reduced_to_one_line_with_the_root_cause() {
        let error = Error::DockerResponseServerError {
            status_code: 404,
            message: "No such image:\n  x:1\t".into(),
        };
        assert_eq!(describe_error(&error), "No such image: x:1");
        assert!(is_missing(&error));
        let refused = StartError::of("x: ", &error);
        assert_eq!(refused, StartError::Refused("x: No such image: x:1".into()));
        let deep = Error::DockerResponseServerError {
            status_code: 400,
            message: "failed to create shim task: OCI runtime create failed: runc create failed: \
                      unable to start container process: exec: \"x\": no such file: unknown"
                .into(),
        };
        assert_eq!(describe_error(&deep), "exec: \"x\": no such file");
        let port = Error::DockerResponseServerError {
            status_code: 500,
            message: "driver failed programming external connectivity on endpoint x (7): \
                      Error starting userland proxy: address already in use"
                .into(),
        };
        assert_eq!(
            describe_error(&port),
            "Error starting userland proxy: address already in use"
        );
        let gone = Error::IOError {
            err: std::io::ErrorKind::ConnectionRefused.into(),
        };
        assert!(!is_missing(&gone));
        assert!(matches!(
            StartError::of("", &gone),
            StartError::Unreachable(_)
        ));
    }

    #[test]
    fn a_failed_mount_keeps_its_cause() {
        let long = "/directory".repeat(40);
        let message = format!(
            "unable to start container process: error during container init: error mounting \"{long}\" to rootfs at \
             \"/etc/app/tls\": mkdir {long}: read-only file system: unknown"
        );
        let error = Error::DockerResponseServerError {
            status_code: 400,
            message,
        };
        assert_eq!(
            describe_error(&error),
            "cannot mount \"/etc/app/tls\": read-only file system"
        );
    }
}
