//! The TCP proxy of a service address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use serde::{Deserialize, Serialize};
use starling_exec::senders;
use starling_peer::caller::Caller;
use starling_wire::Transport;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::connection::{Channel, Connection, Stream};
use crate::endpoint::Service;
use crate::exchanges::TurnCounter;
use crate::protocol::ServicePort;
use crate::router::Router;
use crate::{relay, splice};

/// Maximum time that a connection waits for a ready task.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example when file descriptors are exhausted.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Idle time before TCP keepalive probes start.
const KEEPALIVE_DELAY: Duration = Duration::from_mins(1);

/// The IPv4 subnet from which clients may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub address: Ipv4Addr,
    pub prefix: u8,
}

impl Subnet {
    pub fn contains(self, address: IpAddr) -> bool {
        let IpAddr::V4(address) = address else {
            return false;
        };
        let differs = u32::from(address) ^ u32::from(self.address);
        differs.leading_zeros() >= self.prefix.min(32).into()
    }
}

/// The next connection. `None` once the daemon has shut the listener down.
pub(crate) async fn accept(listener: &TcpListener) -> Option<(TcpStream, SocketAddr)> {
    loop {
        match listener.accept().await {
            Ok(accepted) => return Some(accepted),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return None,
            Err(error) => tracing::debug!(%error, "cannot accept a connection"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Sends small writes at once, and detects a peer that has vanished. A failure only makes the connection slower.
pub(crate) fn tune(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_DELAY);
}

/// A proxy for one port of a service.
pub(crate) struct Proxy {
    pub(crate) router: Arc<Router>,
    pub(crate) to: ServicePort,
}

impl Proxy {
    /// Accepts connections until the future is dropped. Open connections are not affected by that.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let proxy = Arc::new(self);
        while let Some((client, from)) = accept(&listener).await {
            if !proxy.to.subnet.contains(from.ip()) {
                continue;
            }
            let own = Arc::clone(&proxy);
            proxy.router.threads.serve(client, move |client, share| async move {
                if let Some(_permit) = own.router.outbound.acquire().await
                    && own.admits(Transport::Tcp, from).await
                    && let Err(error) = own.forward(client, from).await
                {
                    tracing::debug!(wanted = %own.to.query, port = own.to.port, %error, "a connection to a service failed");
                }
                drop(share);
            });
        }
    }

    /// Whether a client in the subnet may use the service. By its name on the host, an isolated project is reached only
    /// by the machine's own programs: not by tasks, and not by containers, whose packets the machine forwards.
    pub(crate) async fn admits(&self, transport: Transport, from: SocketAddr) -> bool {
        let Service::Job { project, .. } = &self.to.query.service else {
            return true;
        };
        if !self.to.is_for_machine
            || !self
                .router
                .state()
                .cluster
                .isolated_projects
                .contains(project)
        {
            return true;
        }
        let users = starling_spawn::spawn_blocking(move || senders(transport, from)).await;
        users.is_ok_and(|users| {
            !users.is_empty() && self.to.task_user.is_none_or(|it| !users.contains(&it))
        })
    }

    pub(crate) async fn connect<W: Channel>(
        &self,
        caller: Option<Caller>,
    ) -> io::Result<Connection<W>> {
        let wanted = (&self.to.query, self.to.port);
        self.router.connect(wanted, caller, READY_TIMEOUT).await
    }

    /// Forwards a connection to a task until both sides have closed it.
    async fn forward(&self, mut client: TcpStream, from: SocketAddr) -> io::Result<()> {
        // A container that is killed does not close its connections.
        tune(&client);
        let caller = client.local_addr().map(|to| Caller { from, to });
        let connection = self.connect(caller.ok()).await?;
        let turns = TurnCounter::new(connection.counted);
        let observe = |sender| turns.observe(sender);
        match connection.channel {
            Stream::Left(mut task) => splice::both_ways(&mut client, &mut task, observe).await,
            Stream::Right(task) => relay::observed(client, task, observe).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_contains_only_its_own_addresses() {
        let subnet = Subnet {
            address: Ipv4Addr::new(172, 18, 0, 1),
            prefix: 16,
        };
        assert!(subnet.contains([172, 18, 255, 3].into()));
        assert!(!subnet.contains([172, 19, 0, 1].into()));
        assert!(!subnet.contains([0; 16].into()));
    }
}
