//! Service endpoints, as nodes report them to each other.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_wire::{Epoch, JobId, JobSpec, PerformanceTarget, Publish, TaskId, Transport, codec};

/// Maximum number of endpoints in a node's report, and its maximum size in bytes.
const MAX_ENDPOINTS: usize = 4_096;
const MAX_BYTES: usize = 512 * 1024;

/// A ready task and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The project of its job.
    pub project: String,
    pub name: String,
    /// Its TCP ports, as seen from inside the task.
    pub ports: Vec<u16>,
    /// Its UDP ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub udp: Vec<u16>,
    /// Its container networks, with its aliases in each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Vec<String>>,
    /// Its published names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<Publish>,
    /// The address at which other machines reach each published port, if any. An unspecified IP address means the
    /// node's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub led: Vec<(u16, SocketAddr)>,
    /// Set if its job has a target or `sleep_after`, whose traffic is reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metering: Option<Metering>,
}

/// How the traffic to a task is measured and balanced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metering {
    /// The job's `p95` target in microseconds.
    p95_us: Option<u64>,
    /// The CPU that the target has given the task, in millicores; 0 if the target does not size tasks.
    cpu: u32,
    /// The path whose requests do not keep the service awake.
    health_path: Option<String>,
}

impl Metering {
    /// The settings for a task that reserves `cpu`; `None` if its job needs no reports.
    pub(crate) fn of(spec: &JobSpec, cpu: u32) -> Option<Self> {
        let (sizing, sleeps) = (&spec.sizing, spec.sizing.sleep_after_ms.is_some());
        let (p95_us, has_target) = match sizing.target {
            Some(PerformanceTarget::P95(micros)) => (Some(micros), true),
            Some(PerformanceTarget::Rate(_)) => (None, true),
            _ => (None, false),
        };
        // Visitors request the front page too, and must wake the service.
        let health = spec.health.as_deref().filter(|health| {
            let path = health.path.trim_end_matches('/');
            let mut names = spec.publish.iter();
            sleeps
                && !names.clone().any(|name| name.path == path)
                && names.any(|name| name.port == health.port && name.covers(path))
        });
        // Right-sizing follows a task's use, so traffic that followed its size would starve the smaller tasks.
        let is_sized = has_target && sizing.cpu.is_some();
        (has_target || sleeps).then(|| Self {
            p95_us,
            cpu: if is_sized { cpu } else { 0 },
            health_path: health.map(|health| health.path.clone()),
        })
    }
}

/// A service with `sleep_after`, as one of its owners reports it. Owners also report it while it is awake, so that its
/// names have no gap when it falls asleep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sleeper {
    /// The names and the known ports of its tasks.
    pub endpoint: Endpoint,
    /// Number of task indices.
    pub(crate) count: u32,
    pub is_asleep: bool,
}

impl Sleeper {
    pub(crate) const fn job(&self) -> JobId {
        self.endpoint.task.job
    }
}

impl Endpoint {
    /// Identifies the task's allocation.
    pub const fn key(&self) -> (TaskId, Epoch) {
        (self.task, self.epoch)
    }

    /// Whether a request for this path and query only checks the health of a service with `sleep_after`.
    pub fn is_health_path(&self, path: &str) -> bool {
        let metering = self.metering.as_ref();
        metering.is_some_and(|it| it.health_path.as_deref() == Some(path))
    }

    /// The job's `p95` target.
    pub(crate) fn latency_target(&self) -> Option<Duration> {
        self.metering.as_ref()?.p95_us.map(Duration::from_micros)
    }

    /// The task's CPU in millicores; 0 if its job does not balance by size.
    pub(crate) fn size(&self) -> u32 {
        self.metering.as_ref().map_or(0, |metering| metering.cpu)
    }

    /// The task's name for messages, such as `home/web.1`.
    pub(crate) fn label(&self) -> String {
        let job = starling_core::convert::names::qualified(&self.project, &self.name);
        job.map_or_else(
            || self.task.to_string(),
            |job| format!("{job}.{}", self.task.index),
        )
    }

    pub(crate) fn all_ports(&self) -> impl Iterator<Item = (Transport, u16)> {
        let tcp = self.ports.iter().map(|port| (Transport::Tcp, *port));
        tcp.chain(self.udp.iter().map(|port| (Transport::Udp, *port)))
    }

    pub(crate) fn set_ports(&mut self, ports: impl Iterator<Item = (Transport, u16)>) {
        (self.ports, self.udp) = (Vec::new(), Vec::new());
        for (transport, port) in ports {
            match transport {
                Transport::Tcp => self.ports.push(port),
                Transport::Udp => self.udp.push(port),
            }
        }
    }

    /// The task's ports for a transport protocol.
    pub(crate) fn ports(&self, transport: Transport) -> &[u16] {
        match transport {
            Transport::Tcp => &self.ports,
            Transport::Udp => &self.udp,
        }
    }
}

/// A node's report of its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSet {
    /// The node's ready tasks.
    pub(crate) endpoints: Vec<Endpoint>,
    /// Tasks of the node's jobs, on any node, that are about to stop and must get no new connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) leaving: Vec<(TaskId, Epoch)>,
    /// The services with `sleep_after` that the node owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sleepers: Vec<Sleeper>,
}

impl EndpointSet {
    /// Truncates the report to its limits. Also returns whether it is still complete.
    pub(crate) fn bounded(mut self) -> (Self, bool) {
        let entries = |set: &Self| set.endpoints.len() + set.leaving.len() + set.sleepers.len();
        let all = entries(&self);
        self.sleepers.truncate(MAX_ENDPOINTS);
        self.leaving.truncate(MAX_ENDPOINTS);
        self.endpoints.truncate(MAX_ENDPOINTS);
        while codec::encode(&self).len() > MAX_BYTES {
            self.endpoints.truncate(self.endpoints.len() / 2);
            self.leaving.truncate(self.leaving.len() / 2);
            self.sleepers.truncate(self.sleepers.len() / 2);
        }
        let is_all = all == entries(&self);
        (self, is_all)
    }
}

/// A group of interchangeable tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Service {
    /// The jobs with this name in a project. The project is empty for jobs outside any.
    Job { project: String, name: String },
    /// The containers that have this name in a network.
    Alias { network: String, name: String },
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job { project, name } if project.is_empty() => f.write_str(name),
            Self::Job { project, name } => write!(f, "{project}/{name}"),
            Self::Alias { network, name } => write!(f, "{name} in network {network}"),
        }
    }
}

/// Selects the tasks that a client wants to reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ServiceQuery {
    pub(crate) service: Service,
    /// Selects only the task with this index.
    pub(crate) index: Option<u32>,
    /// Prefers tasks on this node to less busy ones elsewhere, and accepts an unready one if no task is ready.
    pub(crate) local_first: bool,
}

impl From<Service> for ServiceQuery {
    fn from(service: Service) -> Self {
        Self {
            service,
            index: None,
            local_first: false,
        }
    }
}

impl ServiceQuery {
    /// Whether a task matches.
    pub(crate) fn matches(&self, endpoint: &Endpoint) -> bool {
        self.is_for(endpoint) && self.index.is_none_or(|index| index == endpoint.task.index)
    }

    /// Whether a task of a service would match once the service is awake.
    pub(crate) fn wakes(&self, sleeper: &Sleeper) -> bool {
        self.is_for(&sleeper.endpoint) && self.index.is_none_or(|index| index < sleeper.count)
    }

    fn is_for(&self, endpoint: &Endpoint) -> bool {
        match &self.service {
            Service::Job { project, name } => {
                endpoint.project == *project && endpoint.name == *name
            }
            Service::Alias { network, name } => {
                let names = endpoint.networks.get(network);
                names.is_some_and(|names| names.iter().any(|own| own.eq_ignore_ascii_case(name)))
            }
        }
    }
}

impl fmt::Display for ServiceQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "task {index} of {}", self.service),
            None => self.service.fmt(f),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use starling_wire::HealthCheck;

    use super::*;

    /// A task of `shop/db` with that name in the network `shop`.
    pub(crate) fn endpoint(index: u32) -> Endpoint {
        Endpoint {
            task: TaskId {
                job: JobId(7),
                index,
            },
            epoch: 1,
            project: "shop".into(),
            name: "db".into(),
            ports: vec![5432],
            udp: vec![53],
            networks: [("shop".to_owned(), vec!["db".to_owned()])].into(),
            publish: Vec::new(),
            led: Vec::new(),
            metering: None,
        }
    }

    #[test]
    fn a_query_matches_by_job_or_by_network_alias() {
        let job = |project: &str, name: &str| Service::Job {
            project: project.into(),
            name: name.into(),
        };
        let alias = |network: &str, name: &str| Service::Alias {
            network: network.into(),
            name: name.into(),
        };
        for (service, index, met) in [
            (job("shop", "db"), None, true),
            (job("shop", "db"), Some(1), true),
            (job("shop", "db"), Some(0), false),
            (job("", "db"), None, false),
            (alias("shop", "DB"), None, true),
            (alias("zoo", "db"), None, false),
            (alias("shop", "web"), None, false),
        ] {
            let query = ServiceQuery {
                index,
                ..service.into()
            };
            assert_eq!(query.matches(&endpoint(1)), met, "{query}");
        }
    }

    #[test]
    fn only_a_health_path_that_is_no_front_page_is_exempt() {
        let health_path = |path: &str, port| {
            let mut spec = JobSpec {
                publish: vec!["a.b/app=80".parse().unwrap(), "c.d=81".parse().unwrap()],
                health: Some(Box::new(HealthCheck {
                    port,
                    path: path.into(),
                    ..HealthCheck::default()
                })),
                ..JobSpec::default()
            };
            assert_eq!(Metering::of(&spec, 100), None);
            spec.sizing.sleep_after_ms = Some(1);
            Metering::of(&spec, 100).unwrap().health_path
        };
        assert_eq!(health_path("/app/up", 80).as_deref(), Some("/app/up"));
        for (path, port) in [("/app/", 80), ("/", 81), ("", 81), ("/up", 80), ("/up", 9)] {
            assert_eq!(health_path(path, port), None, "{path} at {port}");
        }
    }

    #[test]
    fn an_endpoint_report_is_bounded() {
        let report = |endpoints: Vec<Endpoint>| EndpointSet {
            endpoints,
            ..EndpointSet::default()
        };
        let few = report(vec![endpoint(0)]);
        assert_eq!(few.clone().bounded(), (few, true));
        let (many, is_all) = report((0..5_000).map(endpoint).collect()).bounded();
        assert!(!is_all && many.endpoints.len() <= MAX_ENDPOINTS);
        let long = Endpoint {
            name: "x".repeat(MAX_BYTES / 4),
            ..endpoint(0)
        };
        let (long, is_all) = report(vec![long; 9]).bounded();
        assert!(!is_all && codec::encode(&long).len() <= MAX_BYTES);
    }
}
