//! Service endpoints, as nodes report them to each other.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::readiness::split_host;
use starling_wire::route::Route;
use starling_wire::runtime::{Alias, PortMap};
use starling_wire::{
    Epoch, JobId, JobSpec, NodeId, PerformanceTarget, Publish, TaskId, Transport, codec,
};

/// Maximum number of endpoints in a node's report, and its maximum size in bytes.
const MAX_ENDPOINTS: usize = 4_096;
const MAX_BYTES: usize = 512 * 1024;

/// Identifies a placement.
pub type Key = (TaskId, Epoch);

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
    /// Its container networks, with its aliases in each, in the syntax of [`Alias`].
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    pub networks: SortedMap<String, Vec<String>>,
    /// Its published names, for a worker that gets no [`JobRoutes`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<Publish>,
    /// The address at which other machines reach each published port, if any. An unspecified IP address means the
    /// node's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub led: Vec<(u16, SocketAddr)>,
    /// Set if its job has a target or `sleep_after`, whose traffic is reported also while it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metering: Option<Metering>,
    /// Whether one connection may carry the requests of several clients. The PROXY protocol names a single one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shareable: bool,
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
    /// Whether requests by service name are timed, and the routes of the timed requests through the ingress.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    by_name: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<String>,
}

impl Metering {
    /// The settings for a task that reserves `cpu`; `None` if its job needs no reports.
    pub fn of(spec: &JobSpec, cpu: u32) -> Option<Self> {
        let (sizing, sleeps) = (&spec.sizing, spec.sizing.sleep_after_ms.is_some());
        let (p95_us, has_target) = match sizing.target {
            Some(PerformanceTarget::P95(micros)) => (Some(micros), true),
            Some(PerformanceTarget::Rate(_)) => (None, true),
            _ => (None, false),
        };
        // Visitors request the front page too, and must wake the service.
        let health = spec.health.as_deref().filter(|health| {
            let path = split_host(&health.path).1.trim_end_matches('/');
            let mut names = spec.published();
            sleeps
                && !names.clone().any(|name| name.path == path)
                && names.any(|name| name.port == health.port && name.covers(path))
        });
        // Right-sizing follows a task's use, so traffic that followed its size would starve the smaller tasks.
        let is_sized = has_target && sizing.cpu.is_some();
        (has_target || sleeps).then(|| Self {
            p95_us,
            cpu: if is_sized { cpu } else { 0 },
            health_path: health.map(|health| split_host(&health.path).1.to_owned()),
            by_name: sizing.source.iter().any(|it| it.by_name),
            routes: sizing
                .source
                .iter()
                .flat_map(|it| it.routes.clone())
                .collect(),
        })
    }
}

/// A service with `sleep_after`, as one of its owners reports it. Owners also report it while it is awake, so that its
/// names have no gap when it falls asleep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sleeper {
    /// The names and the known ports of its tasks.
    pub endpoint: Endpoint,
    /// Number of task indices.
    pub count: u32,
    pub is_asleep: bool,
    /// Whether a task has a node and has not crashed, so that a longer wait may succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
}

impl Sleeper {
    pub const fn job(&self) -> JobId {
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
    pub fn latency_target(&self) -> Option<Duration> {
        self.metering.as_ref()?.p95_us.map(Duration::from_micros)
    }

    /// The job's `p95` target, if it covers requests by service name.
    pub fn turn_target(&self) -> Option<Duration> {
        self.metering
            .as_ref()?
            .by_name
            .then(|| self.latency_target())?
    }

    /// Whether the latency of a request through the ingress counts.
    pub fn times(&self, host: &str, path: &str) -> bool {
        self.metering
            .iter()
            .all(|it| starling_wire::sizing::selects(&it.routes, host, path))
    }

    /// The task's CPU in millicores; 0 if its job does not balance by size.
    pub fn size(&self) -> u32 {
        self.metering.as_ref().map_or(0, |metering| metering.cpu)
    }

    /// The task's name for messages, such as `home/web.1`.
    pub fn label(&self) -> String {
        let job = starling_views::names::qualified(&self.project, &self.name);
        job.map_or_else(
            || self.task.to_string(),
            |job| format!("{job}.{}", self.task.index),
        )
    }

    pub fn all_ports(&self) -> impl Iterator<Item = (Transport, u16)> {
        let tcp = self.ports.iter().map(|port| (Transport::Tcp, *port));
        tcp.chain(self.udp.iter().map(|port| (Transport::Udp, *port)))
    }

    pub fn set_ports(&mut self, ports: impl Iterator<Item = (Transport, u16)>) {
        (self.ports, self.udp) = (Vec::new(), Vec::new());
        for (transport, port) in ports {
            match transport {
                Transport::Tcp => self.ports.push(port),
                Transport::Udp => self.udp.push(port),
            }
        }
    }

    /// The task's ports for a transport protocol.
    pub fn ports(&self, transport: Transport) -> &[u16] {
        match transport {
            Transport::Tcp => &self.ports,
            Transport::Udp => &self.udp,
        }
    }
}

/// The published names of a job, from `publish` and `routes`. Their ports are numbered as in its endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRoutes {
    pub job: JobId,
    pub routes: Vec<Route>,
    /// The project and the container networks in which the name of an authentication server is resolved.
    pub project: String,
    pub networks: Vec<String>,
}

impl JobRoutes {
    /// The routes of a job that is outside any project and network.
    pub fn new(job: JobId, routes: Vec<Route>) -> Self {
        Self {
            job,
            routes,
            project: String::new(),
            networks: Vec::new(),
        }
    }

    /// The services that a host name may stand for, in the order in which they are tried.
    pub(crate) fn services_named(&self, host: &str) -> impl Iterator<Item = Service> {
        let (name, project) = match host.strip_suffix(".internal") {
            Some(name) => name.split_once('.').unwrap_or((name, "")),
            None => (host, &*self.project),
        };
        let job = Service::Job {
            project: project.to_owned(),
            name: name.to_owned(),
        };
        let aliases = self.networks.iter().map(|network| Service::Alias {
            network: network.clone(),
            name: host.to_owned(),
        });
        std::iter::once(job).chain(aliases)
    }
}

/// A job's names and nodes, as one of those nodes reports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobNodes {
    /// The names of its tasks.
    pub names: Endpoint,
    pub owners: Vec<NodeId>,
    /// The nodes that run its tasks. Only the acting owner knows them.
    pub hosts: SortedSet<NodeId>,
}

/// A node's report of its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSet {
    /// The node's ready tasks.
    pub endpoints: Vec<Endpoint>,
    /// The node's containers that are not ready or have no port. Those that are stopping have no ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unready: Vec<Endpoint>,
    /// Tasks of the node's jobs, on any node, that are about to stop and must get no new connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<(TaskId, Epoch)>,
    /// The services with `sleep_after` that the node owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sleepers: Vec<Sleeper>,
    /// The routes of the jobs that the node owns or runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<JobRoutes>,
    /// The names and nodes of the jobs that the node owns or runs, if the cluster has workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobNodes>,
    /// Always set. A proxy of 0.4.0 opens no link to a node without it. Remove it in 0.6.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_links: bool,
}

impl EndpointSet {
    /// Truncates the report to its limits. Also returns whether it is still complete.
    pub fn bounded(mut self) -> (Self, bool) {
        let entries = |set: &Self| {
            set.endpoints.len() + set.leaving.len() + set.sleepers.len() + set.routes.len()
        };
        let all = entries(&self);
        self.sleepers.truncate(MAX_ENDPOINTS);
        self.routes.truncate(MAX_ENDPOINTS);
        self.jobs.truncate(MAX_ENDPOINTS);
        self.leaving.truncate(MAX_ENDPOINTS);
        self.endpoints.truncate(MAX_ENDPOINTS);
        self.unready.truncate(MAX_ENDPOINTS);
        while codec::encode(&self).len() > MAX_BYTES {
            // Containers that are not ready must not displace ready tasks.
            if !self.unready.is_empty() {
                self.unready.truncate(self.unready.len() / 2);
                continue;
            }
            self.endpoints.truncate(self.endpoints.len() / 2);
            self.leaving.truncate(self.leaving.len() / 2);
            self.sleepers.truncate(self.sleepers.len() / 2);
            self.routes.truncate(self.routes.len() / 2);
            self.jobs.truncate(self.jobs.len() / 2);
        }
        let is_all = all == entries(&self);
        (self, is_all)
    }
}

/// A group of interchangeable tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Service {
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
pub struct ServiceQuery {
    pub service: Service,
    /// Selects only the task with this index.
    pub index: Option<u32>,
    /// Whether the name stands for container addresses: connections are spread over all nodes, and reach unready
    /// tasks if there are no others.
    #[serde(rename = "local_first")]
    pub is_plain: bool,
    /// Selects only the tasks of this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Selects only the tasks of the job with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
}

impl From<Service> for ServiceQuery {
    fn from(service: Service) -> Self {
        Self {
            service,
            index: None,
            is_plain: false,
            project: None,
            job: None,
        }
    }
}

impl ServiceQuery {
    /// Whether a task matches.
    pub fn matches(&self, endpoint: &Endpoint) -> bool {
        self.is_for(endpoint) && self.index.is_none_or(|index| index == endpoint.task.index)
    }

    /// Whether a task of a service would match once the service is awake.
    pub fn wakes(&self, sleeper: &Sleeper) -> bool {
        self.is_for(&sleeper.endpoint) && self.index.is_none_or(|index| index < sleeper.count)
    }

    /// Whether a connection may go to this task before it is ready, if no other task is. Peers may have to reach each
    /// other in order to become ready.
    pub fn accepts_unready(&self, endpoint: &Endpoint) -> bool {
        let is_direct = self.is_plain || self.index.is_some();
        is_direct && self.maps(endpoint).any(|map| map.is_none())
    }

    /// Whether the name has a port map for this task, so that the task's own address cannot stand in for it.
    pub fn has_port_map(&self, endpoint: &Endpoint) -> bool {
        self.maps(endpoint).any(|map| map.is_some())
    }

    /// The ports at which clients reach a matching task, each with the port of the task. A port map comes before the
    /// task's port of the same number.
    pub fn ports<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> impl Iterator<Item = (Transport, u16, u16)> + 'a {
        let has_all = !self.has_port_map(endpoint) || self.maps(endpoint).any(|map| map.is_none());
        let mapped = self.maps(endpoint).flatten();
        let mapped = mapped.map(|map| (map.transport, map.port, map.task_port));
        let own = endpoint.all_ports().filter(move |_| has_all);
        mapped.chain(own.map(|(transport, port)| (transport, port, port)))
    }

    /// The port of a matching task for a client's port, if the task has it. Port 0 selects the first port.
    pub fn task_port(&self, endpoint: &Endpoint, transport: Transport, port: u16) -> Option<u16> {
        let mut ports = self.ports(endpoint);
        let (.., own) = ports.find(|it| it.0 == transport && (port == 0 || it.1 == port))?;
        endpoint.ports(transport).contains(&own).then_some(own)
    }

    fn is_for(&self, endpoint: &Endpoint) -> bool {
        let differs =
            |wanted: &Option<String>, own: &str| wanted.as_ref().is_some_and(|it| it != own);
        if differs(&self.project, &endpoint.project) || differs(&self.job, &endpoint.name) {
            return false;
        }
        match &self.service {
            Service::Job { project, name } => {
                endpoint.project == *project && endpoint.name == *name
            }
            Service::Alias { .. } => self.maps(endpoint).next().is_some(),
        }
    }

    /// The port map of each alias of a task that has the queried name.
    fn maps<'a>(&'a self, endpoint: &'a Endpoint) -> impl Iterator<Item = Option<PortMap>> + 'a {
        let (aliases, name) = match &self.service {
            Service::Job { .. } => (None, ""),
            Service::Alias { network, name } => (endpoint.networks.get(network), name.as_str()),
        };
        let is_named = move |text: &&String| {
            let own = text.split(':').next();
            own.is_some_and(|own| own.eq_ignore_ascii_case(name))
        };
        let aliases = aliases.into_iter().flatten().filter(is_named);
        aliases.filter_map(|text| Some(Alias::parse(text)?.map))
    }
}

impl fmt::Display for ServiceQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(index) = self.index {
            write!(f, "task {index} of ")?;
        }
        if let Some(job) = &self.job {
            write!(f, "{job} of ")?;
        }
        self.service.fmt(f)?;
        self.project
            .iter()
            .try_for_each(|project| write!(f, " of project {project}"))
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
            is_shareable: true,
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

    /// A task that listens on TCP ports 80 and 8080 and UDP port 53, and a query for the name `web`.
    fn aliased(aliases: &[&str]) -> (ServiceQuery, Endpoint) {
        let aliases = aliases.iter().map(|alias| (*alias).to_owned());
        let task = Endpoint {
            ports: vec![80, 8080],
            networks: [("shop".to_owned(), aliases.collect())].into(),
            ..endpoint(0)
        };
        let (network, name) = ("shop".into(), "web".into());
        let query = ServiceQuery {
            is_plain: true,
            ..Service::Alias { network, name }.into()
        };
        (query, task)
    }

    #[test]
    fn a_port_map_selects_the_port_of_the_task() {
        use Transport::{Tcp, Udp};
        for (aliases, transport, port, expected) in [
            (&["web"][..], Tcp, 80, Some(80)),
            (&["web", "api:80=8080"], Tcp, 80, Some(80)),
            (&["WEB:80=8080"], Tcp, 80, Some(8080)),
            (&["web:80=8080"], Tcp, 8080, None),
            (&["web:80=8080"], Udp, 80, None),
            (&["web:5=53/udp"], Udp, 5, Some(53)),
            (&["web", "web:80=8080"], Tcp, 80, Some(8080)),
            (&["web", "web:80=8080"], Udp, 53, Some(53)),
            (&["web", "web:80=9"], Tcp, 80, None),
        ] {
            let (query, task) = aliased(aliases);
            assert!(query.matches(&task));
            let found = query.task_port(&task, transport, port);
            assert_eq!(found, expected, "{aliases:?} at {port}/{transport}");
        }
    }

    #[test]
    fn only_a_plain_name_or_an_index_leads_to_an_unready_task() {
        let (mut query, task) = aliased(&["web"]);
        assert!(query.accepts_unready(&task));
        assert!(!query.accepts_unready(&aliased(&["web:80=80"]).1));
        query.is_plain = false;
        assert!(!query.accepts_unready(&task));
        query.index = Some(0);
        assert!(query.accepts_unready(&task));
    }

    #[test]
    fn unready_containers_are_dropped_first_from_a_large_report() {
        let long = Endpoint {
            name: "x".repeat(MAX_BYTES / 4),
            ..endpoint(0)
        };
        let report = EndpointSet {
            endpoints: vec![endpoint(0), endpoint(1)],
            unready: vec![long; 9],
            ..EndpointSet::default()
        };
        let (report, _) = report.bounded();
        assert_eq!((report.endpoints.len(), report.unready.len()), (2, 2));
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
