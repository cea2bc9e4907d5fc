//! Resolution of service names for a container, from the known tasks.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use hickory_proto::rr::RecordType;
use starling_proxy::View;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::Transport;
use starling_wire::runtime::{Alias, CLUSTER_DOMAIN, PORT_MARK, UNREADY_MARK};

use crate::LocatedEndpoint;
use crate::dns::Lookup;
use crate::endpoint::{Endpoint, Service, ServiceQuery};

/// An optional suffix of service names that no other resolver knows.
pub(crate) const ZONE: &str = ".internal";
/// The prefix of Swarm's name for all tasks of a service.
const TASKS: &str = "tasks.";
/// Maximum number of replicas in a response. Each takes one of the network's service addresses.
const MAX_REPLICAS: usize = 64;

/// The container that asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    /// The Kubernetes Services that its project declares, whether or not they have a task.
    pub(crate) services: BTreeSet<String>,
}

/// A possible meaning of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// One address that leads to these tasks.
    Service(ServiceQuery),
    /// One address for each task.
    Replicas(Vec<Replica>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) query: ServiceQuery,
    /// The name that resolves to it alone.
    pub(crate) name: String,
    pub(crate) endpoint: Endpoint,
}

/// Whether a name is in the domain of Kubernetes.
pub(crate) fn is_in_cluster(name: &str) -> bool {
    name.strip_suffix(CLUSTER_DOMAIN)
        .is_some_and(|host| host.ends_with('.'))
}

/// The names of one network, as one client sees them.
pub(crate) struct Scope<'a> {
    pub(crate) view: &'a View,
    pub(crate) network: &'a str,
    pub(crate) client: Option<&'a Client>,
}

impl Scope<'_> {
    /// The meanings of a name, in the order in which they are tried.
    pub(crate) fn meanings(&self, name: &str) -> Vec<Meaning> {
        let (_, name) = strip_port(name);
        if is_in_cluster(name) {
            return self.in_cluster(name);
        }
        let mut all: Vec<Meaning> = queries_for(name, self.network)
            .into_iter()
            .map(Meaning::Service)
            .collect();
        let unqualified = name
            .strip_suffix(&self.network.to_ascii_lowercase())
            .and_then(|it| it.strip_suffix('.'));
        all.extend(unqualified.map(|name| Meaning::Service(plain(self.network, name))));
        if let Some(service) = name.strip_prefix(TASKS) {
            all.push(Meaning::Replicas(
                self.replicas(&plain(self.network, service), false),
            ));
        }
        let is_named = |it: &&Endpoint| {
            it.networks.contains_key(self.network)
                && container_name(it).eq_ignore_ascii_case(unqualified.unwrap_or(name))
        };
        let container = name.ends_with(|c: char| c.is_ascii_digit()) || unqualified.is_some();
        let container = container.then(|| self.tasks().find(is_named)).flatten();
        all.extend(container.map(|it| {
            Meaning::Service(only(
                &plain(self.network, &it.name.to_ascii_lowercase()),
                it,
            ))
        }));
        all
    }

    fn tasks(&self) -> impl Iterator<Item = &Endpoint> {
        self.view
            .ready()
            .iter()
            .chain(self.view.unready())
            .map(|it| &it.endpoint)
    }

    fn in_cluster(&self, name: &str) -> Vec<Meaning> {
        let query = self.of_own_project(name);
        let mut matching = self.tasks().filter(|it| query.matches(it)).peekable();
        if matching.peek().is_none() {
            // A task without a name of its own, as an SRV record lists it.
            let of_service = name
                .split_once('.')
                .map(|it| self.replicas(&self.of_own_project(it.1), true));
            let replica = of_service.into_iter().flatten().find(|it| it.name == name);
            return vec![Meaning::Service(replica.map_or(query, |it| it.query))];
        }
        let is_headless = matching.all(|it| !query.has_port_map(it));
        let service = name.split_once('.').map(|it| plain(self.network, it.1));
        let is_pod = service.is_some_and(|service| {
            self.tasks()
                .any(|it| query.matches(it) && service.matches(it))
        });
        if !is_headless || is_pod {
            return vec![Meaning::Service(query)];
        }
        let marked = plain(self.network, &format!("{name}{UNREADY_MARK}"));
        vec![Meaning::Replicas(
            self.replicas(&query, self.tasks().any(|it| marked.matches(it))),
        )]
    }

    /// The query for a Service. Projects may share a namespace, and the client's own Service hides those of the others.
    fn of_own_project(&self, name: &str) -> ServiceQuery {
        let any = plain(self.network, name);
        let Some(client) = self.client else {
            return any;
        };
        let own = ServiceQuery {
            project: Some(client.endpoint.project.clone()),
            ..any.clone()
        };
        // A worker has no declarations, but gets the names of all jobs.
        let mut jobs = self.view.reports().values().flat_map(|it| &it.jobs);
        let is_own = client.services.contains(name)
            || self.view.ports(&own).is_some()
            || jobs.any(|it| own.matches(&it.names))
            || self.is_of_twin(&any, name, &client.endpoint);
        if is_own { own } else { any }
    }

    /// Whether a name that does not specify its project leads to another copy of the client's application. The client's
    /// own Service may never have run, or be unknown on a worker.
    fn is_of_twin(&self, query: &ServiceQuery, name: &str, client: &Endpoint) -> bool {
        let namespace = name.rsplit('.').nth(3).unwrap_or_default();
        let is_named = |project: &str| {
            let label = project.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            label.trim_matches('-').eq_ignore_ascii_case(namespace)
        };
        let twins = self
            .tasks()
            .filter(|it| it.name == client.name && !is_named(&it.project));
        let projects: SortedSet<_> = twins.map(|it| &it.project).collect();
        self.tasks()
            .any(|it| projects.contains(&it.project) && query.matches(it))
    }

    /// The ready tasks of a service, or all if none is ready.
    fn replicas(&self, query: &ServiceQuery, with_unready: bool) -> Vec<Replica> {
        let ready = self.view.ready().iter().map(|it| &it.endpoint);
        let mut tasks: Vec<&Endpoint> = ready.filter(|it| query.matches(it)).collect();
        if with_unready || tasks.is_empty() {
            tasks = self.tasks().filter(|it| query.matches(it)).collect();
        }
        // During an update, both versions of a task have one address. The ready one describes it.
        let tasks: SortedMap<_, _> = tasks
            .into_iter()
            .rev()
            .map(|it| (only(query, it), it))
            .collect();
        let replica = |(query, endpoint): (ServiceQuery, &Endpoint)| Replica {
            name: self.name_of(&query, endpoint),
            endpoint: endpoint.clone(),
            query,
        };
        tasks.into_iter().take(MAX_REPLICAS).map(replica).collect()
    }

    fn name_of(&self, query: &ServiceQuery, task: &Endpoint) -> String {
        let Service::Alias { name: service, .. } = &query.service else {
            return String::new();
        };
        if !is_in_cluster(service) {
            return format!("{}.{service}{ZONE}", task.task.index);
        }
        let is_own = |alias: &Alias<'_>| {
            alias.map.is_none() && alias.name.split_once('.').is_some_and(|it| it.1 == service)
        };
        let own = self.aliases(task).find(is_own).map(|it| it.name.to_owned());
        own.unwrap_or_else(|| {
            format!(
                "{}-{}.{service}",
                task.name.replace('.', "-"),
                task.task.index
            )
        })
        .to_ascii_lowercase()
    }

    fn aliases<'e>(&self, task: &'e Endpoint) -> impl Iterator<Item = Alias<'e>> + use<'e> {
        task.networks
            .get(self.network)
            .into_iter()
            .flatten()
            .filter_map(|text| Alias::parse(text))
    }

    /// The SRV records of replicas. A headless Service may have named the port.
    pub(crate) fn ports_of(&self, replicas: &[Replica], name: &str) -> Vec<(u16, String)> {
        let (transport, service) = strip_port(name);
        let port_name = name.strip_prefix('_').and_then(|it| it.split('.').next());
        let marked = port_name.map(|port| format!("{port}{PORT_MARK}{service}"));
        let records = replicas.iter().flat_map(|replica| {
            let named = self
                .aliases(&replica.endpoint)
                .filter(|it| Some(it.name) == marked.as_deref());
            let mut ports: Vec<u16> = named.filter_map(|it| Some(it.map?.task_port)).collect();
            if ports.is_empty() {
                ports = replica.endpoint.ports(transport).to_vec();
            }
            ports.into_iter().map(|port| (port, replica.name.clone()))
        });
        records.collect()
    }

    /// The SRV records of a name with one address.
    pub(crate) fn ports_at(&self, query: &ServiceQuery, name: &str) -> Vec<(u16, String)> {
        let ready = self
            .view
            .ready()
            .iter()
            .filter(|it| query.matches(&it.endpoint));
        let ready = with_client_ports(ready.map(|it| LocatedEndpoint::clone(it)).collect(), query);
        let (transport, service) = strip_port(name);
        if !is_in_cluster(service) {
            return tasks(&ready, name);
        }
        let ports: SortedSet<u16> = ready
            .iter()
            .flat_map(|it| it.endpoint.ports(transport))
            .copied()
            .collect();
        ports
            .into_iter()
            .map(|port| (port, service.to_owned()))
            .collect()
    }

    /// The name for a reverse lookup of a service address.
    pub(crate) fn name_at(&self, query: &ServiceQuery) -> Option<String> {
        match (&query.service, query.index) {
            (Service::Alias { name, .. }, None) => Some(name.clone()),
            _ => Some(self.name_of(query, self.tasks().find(|it| query.matches(it))?)),
        }
    }
}

/// The name that Compose gives a task's container.
fn container_name(task: &Endpoint) -> String {
    format!(
        "{}-{}-{}",
        task.project,
        task.name,
        u64::from(task.task.index) + 1
    )
}

/// The query for one task of a service.
fn only(query: &ServiceQuery, task: &Endpoint) -> ServiceQuery {
    ServiceQuery {
        index: Some(task.task.index),
        project: Some(task.project.clone()),
        job: Some(task.name.clone()),
        ..query.clone()
    }
}

/// The address in the name of a reverse lookup.
pub(crate) fn reversed_address(name: &str) -> Option<Ipv4Addr> {
    let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(reversed.to_bits().swap_bytes().into())
}

/// Whether no other resolver can know a name: it selects a task of a service, or is in the domain of Kubernetes. A pod
/// tries its search domains first for most names, and musl stops at the first one that times out.
pub(crate) fn is_local(name: &str, is_service: impl Fn(&str) -> bool) -> bool {
    let (_, name) = strip_port(name);
    let task = name.strip_suffix(ZONE).and_then(of_task);
    is_in_cluster(name) || task.is_some_and(|(_, name)| is_service(name))
}

/// Replaces the ports of tasks with those that clients of the name use.
fn with_client_ports(
    mut tasks: Vec<LocatedEndpoint>,
    query: &ServiceQuery,
) -> Vec<LocatedEndpoint> {
    for task in &mut tasks {
        let ports = query.ports(&task.endpoint);
        let ports: SortedSet<_> = ports
            .map(|(transport, port, _)| (transport, port))
            .collect();
        task.endpoint.set_ports(ports.into_iter());
    }
    tasks
}

/// A query for the containers with an alias in a network, or for one of them.
fn alias(network: &str, name: &str, index: Option<u32>) -> ServiceQuery {
    let service = Service::Alias {
        network: network.to_owned(),
        name: name.to_owned(),
    };
    ServiceQuery {
        index,
        ..service.into()
    }
}

/// The query for a name without [`ZONE`].
pub(crate) fn plain(network: &str, name: &str) -> ServiceQuery {
    ServiceQuery {
        is_plain: true,
        ..alias(network, name, None)
    }
}

/// The possible queries for a name in a network: a service, or one of its tasks.
fn queries_for(name: &str, network: &str) -> Vec<ServiceQuery> {
    let query = |name: &str, index| alias(network, name, index);
    let (_, name) = strip_port(name);
    let mut queries = vec![plain(network, name)];
    if let Some(bare) = name.strip_suffix(ZONE) {
        queries.push(query(bare, None));
        queries.extend(of_task(bare).map(|(index, service)| query(service, Some(index))));
    }
    queries
}

/// The records of a service for a query type.
pub(crate) fn records(
    kind: RecordType,
    address: Ipv4Addr,
    name: &str,
    ready: impl FnOnce() -> Vec<LocatedEndpoint>,
) -> Lookup {
    match kind {
        RecordType::A => Lookup::Addresses(vec![address]),
        RecordType::SRV => Lookup::Tasks(tasks(&ready(), name)),
        _ => Lookup::Nothing,
    }
}

/// Splits an SRV name such as `_http._tcp.web` into its transport protocol and service name.
pub(crate) fn strip_port(name: &str) -> (Transport, &str) {
    let mut parts = name.splitn(3, '.');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(port), Some("_tcp"), Some(rest)) if port.starts_with('_') => (Transport::Tcp, rest),
        (Some(port), Some("_udp"), Some(rest)) if port.starts_with('_') => (Transport::Udp, rest),
        _ => (Transport::Tcp, name),
    }
}

/// Splits a name such as `1.web` into the task index and the service name.
pub(crate) fn of_task(name: &str) -> Option<(u32, &str)> {
    let (index, service) = name.split_once('.')?;
    Some((index.parse().ok()?, service))
}

/// The ports of tasks, each with the name of its task.
fn tasks(ready: &[LocatedEndpoint], name: &str) -> Vec<(u16, String)> {
    let (transport, name) = strip_port(name);
    let service = name.strip_suffix(ZONE).unwrap_or(name);
    let service = of_task(service).map_or(service, |(_, service)| service);
    let tasks = ready.iter().flat_map(|located| {
        let name = format!("{}.{service}{ZONE}", located.endpoint.task.index);
        let ports = located.endpoint.ports(transport).iter();
        ports.map(move |port| (*port, name.clone()))
    });
    tasks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::tests::endpoint;

    #[test]
    fn a_name_selects_a_service_or_one_of_its_tasks() {
        let queries_for = |name: &str| -> Vec<String> {
            let queries = queries_for(name, "shop").into_iter();
            queries.map(|query| query.to_string()).collect()
        };
        assert_eq!(queries_for("db"), ["db in network shop"]);
        assert_eq!(
            queries_for("db.internal"),
            ["db.internal in network shop", "db in network shop"]
        );
        assert_eq!(
            queries_for("1.db.internal")[1..],
            ["1.db in network shop", "task 1 of db in network shop"]
        );
        for name in ["_pg._tcp.db", "_dns._udp.db"] {
            assert_eq!(queries_for(name), ["db in network shop"]);
        }
    }

    #[test]
    fn missing_tasks_and_kubernetes_services_are_not_looked_up_elsewhere() {
        for (name, expected) in [
            ("7.db.internal", true),
            ("_pg._tcp.7.db.internal", true),
            ("example.com.shop.svc.cluster.local", true),
            ("7.nas.internal", false),
            ("admin.db.internal", false),
            ("7.db", false),
            ("nas.mycluster.local", false),
        ] {
            assert_eq!(is_local(name, |name| name == "db"), expected, "{name}");
        }
    }

    #[test]
    fn srv_records_list_each_task_and_port() {
        let located = |index| LocatedEndpoint {
            node: starling_wire::NodeId([1; 32]),
            endpoint: endpoint(index),
        };
        let expected = |index: u32| (5432, format!("{index}.db.internal"));
        for name in ["db", "db.internal", "_pg._tcp.db.internal"] {
            assert_eq!(
                tasks(&[located(0), located(1)], name),
                [expected(0), expected(1)]
            );
        }
        let datagrams = tasks(&[located(0)], "_dns._udp.db");
        assert_eq!(datagrams, [(53, "0.db.internal".to_owned())]);
    }

    const DB: &str = "db.default.svc.cluster.local";

    fn task(project: &str, name: &str, index: u32, aliases: &[&str]) -> Endpoint {
        let aliases = aliases.iter().map(|it| it.replace("DB", DB));
        Endpoint {
            project: project.into(),
            name: name.into(),
            networks: [("net".to_owned(), aliases.collect())].into(),
            ports: vec![5432, 9187],
            ..endpoint(index)
        }
    }

    fn view(endpoints: Vec<Endpoint>, unready: Vec<Endpoint>) -> View {
        let report = crate::endpoint::EndpointSet {
            endpoints,
            unready,
            ..Default::default()
        };
        View::new([(starling_wire::NodeId([1; 32]), report.into())].into())
    }

    /// The tasks behind each address of the first meaning that has any.
    fn reached(view: &View, client: Option<&Client>, name: &str) -> Vec<String> {
        let scope = Scope {
            view,
            network: "net",
            client,
        };
        let behind = |query: &ServiceQuery| {
            Vec::from_iter(
                scope
                    .tasks()
                    .filter(|it| query.matches(it))
                    .map(Endpoint::label),
            )
            .join(" ")
        };
        let mut all = scope
            .meanings(&name.replace("DB", DB))
            .into_iter()
            .map(|meaning| match meaning {
                Meaning::Service(query) => vec![behind(&query)],
                Meaning::Replicas(all) => all.iter().map(|it| behind(&it.query)).collect(),
            });
        all.find(|it| it.iter().any(|it| !it.is_empty()))
            .unwrap_or_default()
    }

    #[test]
    fn a_projects_own_service_hides_that_of_another_also_while_it_is_down() {
        let of = |project| task(project, "db", 0, &["DB:5432=5432"]);
        let client = |project, declared: &[&str]| Client {
            endpoint: task(project, "web", 0, &[]),
            services: declared.iter().map(|it| (*it).to_owned()).collect(),
        };
        let (both, test) = (
            view(vec![of("prod"), of("test")], vec![]),
            view(vec![of("test")], vec![]),
        );
        assert_eq!(
            reached(&both, Some(&client("prod", &[])), "DB"),
            ["prod/db.0"]
        );
        assert_eq!(reached(&test, Some(&client("prod", &[DB])), "DB"), [""; 0]);
        assert_eq!(
            reached(&test, Some(&client("other", &[])), "DB"),
            ["test/db.0"]
        );
        let named = "db.test.svc.cluster.local";
        let db = task(
            "test",
            "db",
            0,
            &["DB:5432=5432", &format!("{named}:5432=5432")],
        );
        let (twin, prod) = (
            view(vec![db, task("test", "web", 0, &[])], vec![]),
            client("prod", &[]),
        );
        assert_eq!(reached(&twin, Some(&prod), "DB"), [""; 0]);
        assert_eq!(reached(&twin, Some(&prod), named), ["test/db.0"]);
    }

    #[test]
    fn a_headless_name_has_an_address_and_a_record_for_each_replica() {
        let member = |name: &str, mark: &str| {
            task(
                "p",
                name,
                0,
                &["DB", &format!("{name}.DB"), "sql.port.DB:5432=5432", mark],
            )
        };
        for (mark, count) in [("other", 2), ("DB.unready", 3)] {
            let view = view(
                vec![member("db-0", mark), task("p", "extra", 4, &["DB"])],
                vec![member("db-1", mark)],
            );
            assert_eq!(reached(&view, None, "DB").len(), count);
            assert_eq!(reached(&view, None, "db-1.DB"), ["p/db-1.0"]);
            assert_eq!(reached(&view, None, "extra-4.DB"), ["p/extra.4"]);
            let scope = Scope {
                view: &view,
                network: "net",
                client: None,
            };
            let records = scope.ports_of(
                &scope.replicas(&plain("net", DB), false),
                &format!("_sql._tcp.{DB}"),
            );
            assert_eq!(
                records[..2],
                [
                    (5432, format!("db-0.{DB}")),
                    (5432, format!("extra-4.{DB}"))
                ]
            );
        }
    }

    #[test]
    fn the_names_of_compose_and_swarm_resolve() {
        let view = view(
            [0, 1].map(|index| task("p", "srv", index, &["srv"])).into(),
            vec![],
        );
        for name in ["srv", "srv.net"] {
            assert_eq!(reached(&view, None, name), ["p/srv.0 p/srv.1"]);
        }
        assert_eq!(reached(&view, None, "tasks.srv"), ["p/srv.0", "p/srv.1"]);
        assert_eq!(reached(&view, None, "p-srv-2"), ["p/srv.1"]);
        assert_eq!(reached(&view, None, "p-srv-3"), [""; 0]);
        assert_eq!(
            reversed_address("4.3.2.10.in-addr.arpa"),
            Some([10, 2, 3, 4].into())
        );
    }

    #[test]
    fn a_cluster_address_serves_only_while_a_task_is_ready() {
        let (db, query) = (|alias| vec![task("p", "db", 0, &[alias])], plain("net", DB));
        assert!(view(db("DB:80=5432"), vec![]).serves(&query, 80));
        assert!(!view(vec![], db("DB:80=5432")).serves(&query, 80));
        assert!(view(vec![], db("DB")).serves(&query, 5432));
    }
}
