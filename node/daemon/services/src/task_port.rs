//! Resolves a task's internal port to an address that its node can reach.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use starling_exec::TaskNetwork;
use starling_peer::caller::Caller;
use starling_proxy::protocol::{Listener, TaskAddress};
use starling_wire::{Epoch, JobSpec, TaskId, Transport};
use tokio::net::TcpStream;

/// The reason why a port of a task has no address on its node.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// The task has no reachable address, and the port is not published.
    #[error("port {0} of the task is not published on its node; add it to `ports`")]
    NotPublished(u16),
    /// The task has a dynamic port, but is not running.
    #[error("the task has no dynamic port, because it has not started or has exited")]
    NotAssigned,
    /// The port is to come from the container's image.
    #[error("the task's image exposes no TCP port; name the port of its route")]
    NotExposed,
    /// The task is isolated and its user does not listen at the port, or another isolated project does.
    #[error("no process of the task's project listens at {0}")]
    NotOwned(SocketAddr),
}

/// How a port of a task is reached from its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    at: At,
    /// The port at the container's own address, if `at` is forwarded to it.
    forwarded: Option<u16>,
    /// The port of a floating address. A task that 0.4.0 started has it on its node, and no dynamic one. Remove in 0.6.0.
    floating: Option<u16>,
    transport: Transport,
    /// Whether connections start with a PROXY protocol header.
    proxy_protocol: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum At {
    /// An address of the node.
    Node(SocketAddr),
    /// A port at the task's own address, which the node may be unable to reach.
    Inside(u16),
    /// An address of the node, and the task's port for which the node chooses one of its own.
    Dynamic(Ipv4Addr, u16, Transport),
}

impl Port {
    /// The route to a port as the task sees it. Port 0 is the dynamic port of a process, or the port of a container's image.
    pub fn of(spec: &JobSpec, port: u16, transport: Transport) -> Self {
        let mut mapping = spec.ports().iter();
        let mapping =
            mapping.find(|mapping| mapping.inside == port && mapping.transport == transport);
        let container = spec.container.as_deref();
        let is_isolated = container.is_some_and(|container| !container.runtime.host_network);
        let is_isolated = is_isolated || spec.vm.is_some();
        let floating = mapping.filter(|port| !spec.addresses_of_port(port).is_empty());
        let at = match mapping.map(|port| spec.on_node(*port)) {
            Some(mapping) => {
                let address = mapping.address.filter(|address| !address.is_unspecified());
                let address = address.unwrap_or(Ipv4Addr::LOCALHOST);
                match mapping.host {
                    0 => At::Dynamic(address, port, transport),
                    host => At::Node((address, host).into()),
                }
            }
            None if is_isolated => At::Inside(port),
            None if port == 0 => At::Dynamic(Ipv4Addr::LOCALHOST, port, transport),
            None => At::Node((Ipv4Addr::LOCALHOST, port).into()),
        };
        let proxy_protocol = transport == Transport::Tcp && spec.proxy_protocol.contains(&port);
        let has_address = container.is_some_and(|container| !container.runtime.host_network);
        let forwarded = mapping.filter(|_| has_address).map(|it| it.inside);
        Self {
            at,
            forwarded,
            floating: floating.map(|port| port.host),
            transport,
            proxy_protocol,
        }
    }

    /// The route to the metrics of `progress`. A published port may also be named by its number on the node.
    pub fn of_metrics(spec: &JobSpec, port: u16) -> Self {
        let mut mappings = spec
            .ports()
            .iter()
            .filter(|it| it.transport == Transport::Tcp);
        let published = mappings.find(|it| it.host == port && port != 0);
        Self {
            proxy_protocol: false,
            ..Self::of(spec, published.map_or(port, |it| it.inside), Transport::Tcp)
        }
    }

    /// A port at the task's own address.
    pub const fn inside(port: u16, proxy_protocol: bool) -> Self {
        Self {
            at: At::Inside(port),
            forwarded: None,
            floating: None,
            transport: Transport::Tcp,
            proxy_protocol,
        }
    }

    /// The address at which this node reaches the port.
    pub async fn address(
        self,
        network: &TaskNetwork,
        key: (TaskId, Epoch),
    ) -> Result<SocketAddr, PortError> {
        let TaskAddress { at, listener, .. } = self.locate(network, key).await?;
        match listener.filter(|_| self.is_contested(network)) {
            Some(listener) if !listener.is_at(at).await => Err(PortError::NotOwned(at)),
            _ => Ok(at),
        }
    }

    /// Like [`Port::address`], but leaves the check of the listener to the caller.
    pub(crate) async fn locate(
        self,
        network: &TaskNetwork,
        key: (TaskId, Epoch),
    ) -> Result<TaskAddress, PortError> {
        let isolated = network.containers.isolated();
        let port = match self
            .forwarded
            .filter(|_| isolated.project_user(key).is_some())
        {
            // Until the container runs, the node's port may belong to another program.
            Some(port) => Self::inside(port, false),
            None => self,
        };
        let listener = isolated
            .process_user(key)
            .map_or(Listener::Unisolated, Listener::Project);
        Ok(TaskAddress {
            at: port.resolve(network, key).await?,
            proxy_protocol: self.proxy_protocol,
            listener: self.is_on_node().then_some(listener),
        })
    }

    fn is_on_node(self) -> bool {
        self.forwarded.is_none()
            && !matches!(self.at, At::Inside(_))
            && self.transport == Transport::Tcp
    }

    /// Whether the port's listener must be checked for each connection.
    pub(crate) fn is_contested(self, network: &TaskNetwork) -> bool {
        self.is_on_node() && network.containers.isolated().has_processes()
    }

    async fn resolve(
        self,
        network: &TaskNetwork,
        key: (TaskId, Epoch),
    ) -> Result<SocketAddr, PortError> {
        match self.at {
            At::Node(at) => Ok(at),
            At::Dynamic(address, inside, transport) => {
                let port = network
                    .dynamic_port(key, inside, transport)
                    .or(self.floating);
                Ok((address, port.ok_or(PortError::NotAssigned)?).into())
            }
            At::Inside(port) => {
                let port = match port {
                    0 => network
                        .containers
                        .first_exposed_port(key)
                        .await
                        .ok_or(PortError::NotExposed)?,
                    port => port,
                };
                let address = network.containers.address_of(key).await;
                let address = address.ok_or(PortError::NotPublished(port))?;
                Ok(SocketAddr::new(address, port))
            }
        }
    }

    /// Connects to the port at `at`, on behalf of a client or of the daemon itself.
    pub async fn connect(self, at: SocketAddr, caller: Option<Caller>) -> io::Result<TcpStream> {
        starling_proxy::connect_task(at, self.proxy_protocol, caller).await
    }
}

/// The address at which other machines reach a task's port, if any. An unspecified IP address means all of the node's
/// addresses. Port 0 means the task's [`TaskNetwork::dynamic_port`].
pub fn from_outside(spec: &JobSpec, port: u16) -> Option<SocketAddr> {
    let mut mapping = spec.ports().iter();
    let mapping =
        mapping.find(|mapping| mapping.inside == port && mapping.transport == Transport::Tcp);
    let mapping = mapping.map(|port| spec.on_node(*port));
    let at = match (mapping, Port::of(spec, port, Transport::Tcp).at) {
        (Some(mapping), _) => (
            mapping.address.unwrap_or(Ipv4Addr::UNSPECIFIED),
            mapping.host,
        ),
        (None, At::Node(_) | At::Dynamic(..)) => (Ipv4Addr::UNSPECIFIED, port),
        (None, At::Inside(_)) => return None,
    };
    (!at.0.is_loopback()).then(|| at.into())
}

#[cfg(test)]
mod tests {
    use starling_wire::Container;

    use super::*;

    #[test]
    fn the_metrics_of_a_container_are_never_at_a_foreign_port_of_the_node() {
        let container = Container {
            ports: vec!["8000:80".parse().unwrap()],
            ..Container::default()
        };
        let spec = JobSpec {
            container: Some(Box::new(container)),
            ..JobSpec::default()
        };
        let published = At::Node((Ipv4Addr::LOCALHOST, 8000).into());
        let found = [8000, 80, 9100].map(|port| Port::of_metrics(&spec, port).at);
        assert_eq!(found, [published, published, At::Inside(9100)]);
    }

    #[test]
    fn a_port_is_found_where_it_is_published_or_at_the_container() {
        let local = |port| At::Node((Ipv4Addr::LOCALHOST, port).into());
        let process = JobSpec::default();
        assert_eq!(Port::of(&process, 8080, Transport::Tcp).at, local(8080));
        let dynamic = |port| At::Dynamic(Ipv4Addr::LOCALHOST, port, Transport::Tcp);
        assert_eq!(Port::of(&process, 0, Transport::Tcp).at, dynamic(0));
        let mut container = Container {
            ports: vec!["8000:80".parse().unwrap(), "53:53/udp".parse().unwrap()],
            ..Container::default()
        };
        let of = |container: &Container, port| {
            let spec = JobSpec {
                container: Some(Box::new(container.clone())),
                ..JobSpec::default()
            };
            Port::of(&spec, port, Transport::Tcp).at
        };
        assert_eq!(of(&container, 80), local(8000));
        assert_eq!(of(&container, 53), At::Inside(53));
        let outside = |container: &Container, port| {
            let spec = JobSpec {
                container: Some(Box::new(container.clone())),
                ..JobSpec::default()
            };
            from_outside(&spec, port).map(|at| at.to_string())
        };
        assert_eq!(outside(&container, 80).as_deref(), Some("0.0.0.0:8000"));
        assert_eq!(outside(&container, 53), None);
        let mine = vec!["127.0.0.1:8000:80".parse().unwrap()];
        let mine = Container {
            ports: mine,
            ..Container::default()
        };
        assert_eq!(outside(&mine, 80), None);
        container.ports.push("0:81".parse().unwrap());
        assert_eq!(of(&container, 81), dynamic(81));
        container.runtime.host_network = true;
        assert_eq!(of(&container, 53), local(53));
    }
}
