//! The TCP proxy, which forwards connections to ready tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use starling_exec::senders;
use starling_peer::caller::Caller;
use starling_wire::Transport;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::io::InspectReader;

use crate::connection::{Channel, Connection, Stream};
use crate::directory::{BUFFER_SIZE, Directory};
use crate::endpoint::{Service, ServiceQuery};
use crate::exchanges::{Sender, TurnCounter};
use crate::handover::{Handover, Listener};
use crate::machine;
use crate::meters::{Counted, Purpose};
use crate::proxies::Subnet;
use crate::splice::{self, Relayed};
use crate::wait::Wait;

/// Maximum time that a connection waits for a ready task.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two attempts to accept.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Idle time before TCP keepalive probes start.
const KEEPALIVE_DELAY: Duration = Duration::from_mins(1);

/// A proxy for one port of a service.
pub(crate) struct Proxy {
    pub(crate) directory: Directory,
    pub(crate) handover: Handover,
    pub(crate) query: ServiceQuery,
    /// The subnet from which clients may connect.
    pub(crate) subnet: Subnet,
    /// The user of the processes whose projects are not isolated, unless it is root.
    pub(crate) task_user: Option<u32>,
    /// The task's port. 0 selects its first port.
    pub(crate) port: u16,
}

impl Proxy {
    /// Accepts connections until the future is dropped or the daemon reloads. Open connections are not affected by a drop.
    pub(crate) fn serve(self, listener: Listener) -> io::Result<impl Future<Output = ()>> {
        let (proxy, socket) = (Arc::new(self), listener.tcp()?);
        Ok(async move {
            let _registered = listener;
            let reloading = proxy.handover.reloading();
            while let Some(accepted) = reloading.run_until_cancelled(socket.accept()).await {
                let Ok((caller, from)) = accepted else {
                    // File descriptors are exhausted, or the client has disconnected.
                    sleep(RETRY_DELAY).await;
                    continue;
                };
                if !proxy.subnet.contains(from.ip()) {
                    continue;
                }
                let Some(permit) = proxy.directory.outbound().acquire() else {
                    continue;
                };
                let connection = Arc::clone(&proxy);
                proxy.handover.spawn(async move {
                    let _permit = permit;
                    if connection.admits(Transport::Tcp, from).await {
                        connection.forward(caller, from).await;
                    }
                });
            }
        })
    }

    /// Whether a client in the subnet may use the service. By its name on the host, an isolated project is reached only
    /// by the machine's own programs: not by tasks, and not by containers, whose packets the machine forwards.
    pub(crate) async fn admits(&self, transport: Transport, from: SocketAddr) -> bool {
        let Service::Job { project, .. } = &self.query.service else {
            return true;
        };
        let is_isolated = || {
            self.directory
                .engine()
                .roster()
                .borrow()
                .project_user(project)
                .is_some()
        };
        if self.subnet != machine::SUBNET || !is_isolated() {
            return true;
        }
        let users = tokio::task::spawn_blocking(move || senders(transport, from)).await;
        users.is_ok_and(|users| {
            !users.is_empty() && self.task_user.is_none_or(|it| !users.contains(&it))
        })
    }

    /// Forwards a connection to a task until both sides have closed it.
    async fn forward(&self, caller: TcpStream, from: SocketAddr) {
        let _ = caller.set_nodelay(true);
        // A container that is killed does not close its connections.
        let _ = sockopt::set_socket_keepalive(&caller, true);
        let _ = sockopt::set_tcp_keepidle(&caller, KEEPALIVE_DELAY);
        let ends = caller.local_addr().map(|to| Caller { from, to });
        let (query, port) = (&self.query, self.port);
        match connect::<Stream>(&self.directory, query, port, ends.ok()).await {
            Ok(Connection { channel, counted }) => match channel {
                Stream::Left(task) => relay(&self.handover, caller, task, Some(counted)).await,
                Stream::Right(task) => {
                    let turns = &TurnCounter::new(counted);
                    let observer = |sender| {
                        move |bytes: &[u8]| {
                            if !bytes.is_empty() {
                                turns.observe(sender);
                            }
                        }
                    };
                    let mut caller = InspectReader::new(caller, observer(Sender::Client));
                    let mut task = InspectReader::new(task, observer(Sender::Server));
                    // The link to the other node does not survive a reload. After an error, both sides see the stream close.
                    let copy = copy_bidirectional_with_sizes(
                        &mut caller,
                        &mut task,
                        BUFFER_SIZE,
                        BUFFER_SIZE,
                    );
                    let _ = self.handover.reloading().run_until_cancelled(copy).await;
                }
            },
            Err(error) => {
                tracing::debug!(wanted = %query, port, %error, "cannot connect to a service")
            }
        }
    }
}

/// Relays between a client and a task of this node. At a reload, the next daemon continues, and counts the connection
/// for the same placement.
async fn relay(
    handover: &Handover,
    mut one: TcpStream,
    mut other: TcpStream,
    counted: Option<Counted>,
) {
    let (key, turns) = (
        counted.as_ref().map(Counted::key),
        counted.map(TurnCounter::new),
    );
    let observe = |sender| turns.iter().for_each(|it| it.observe(sender));
    let relayed = splice::both_ways(&mut one, &mut other, handover.reloading(), observe).await;
    if matches!(relayed, Ok(Relayed::Paused))
        && let Err(error) = handover.keep_relayed(one, other, key)
    {
        tracing::debug!(%error, "cannot keep a connection across the reload");
    }
}

/// Continues the connections that the previous daemon paused.
pub(crate) fn resume(handover: &Handover, directory: &Directory) {
    for (one, other, key) in handover.take_relayed() {
        let (permit, for_next) = (directory.outbound().acquire(), handover.clone());
        let count = |key| {
            directory
                .meters()
                .open(key, (directory.me(), true), Purpose::Proxy)
        };
        let counted = key.map(count);
        handover.spawn(async move {
            let _permit = permit;
            relay(&for_next, one, other, counted).await;
        });
    }
}

/// Connects to a task. Retries for a while, because the tasks of a lost node are soon rescheduled, and wakes a
/// sleeping service.
pub(crate) async fn connect<W: Channel>(
    directory: &Directory,
    query: &ServiceQuery,
    port: u16,
    caller: Option<Caller>,
) -> io::Result<Connection<W>> {
    let mut wait = Wait::new(directory, READY_TIMEOUT);
    loop {
        let error = match directory.connect(query, port, caller).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let sleepers = directory.sleepers(|sleeper| query.wakes(sleeper));
        let had_tasks = error.kind() != io::ErrorKind::NotFound;
        if wait.next(&sleepers, had_tasks).await.is_err() {
            return Err(error);
        }
    }
}
