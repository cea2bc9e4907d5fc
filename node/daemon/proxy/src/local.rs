//! Connections to the tasks of this node.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use starling_exec::{PROJECT_USERS, listeners};
use starling_peer::caller::{Caller, header};
use starling_sorted::SortedMap;
use starling_wire::Transport;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::endpoint::{EndpointSet, Key};
use crate::protocol::{Answer, Listener, Open, Question, TaskAddress};
use crate::router::Router;

/// Timeout for connecting to a task. The next task is tried afterwards.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The ports of this node's report, each with its address while connections to it succeed.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<SortedMap<PortId, Option<TaskAddress>>>);

type PortId = (Key, Transport, u16);

impl Addresses {
    pub(crate) fn update(&self, report: Option<&EndpointSet>) {
        let tasks = report
            .iter()
            .flat_map(|it| it.endpoints.iter().chain(&it.unready));
        let ports = tasks.flat_map(|it| it.all_ports().map(|(by, port)| (it.key(), by, port)));
        let mut known = self.0.lock();
        *known = ports
            .map(|id| (id, known.get(&id).copied().flatten()))
            .collect();
    }
}

impl Listener {
    /// Whether the right user listens at an address. A job can name any port of the node, and the firewall lets root pass.
    pub async fn is_at(self, at: SocketAddr) -> bool {
        let users = starling_spawn::spawn_blocking(move || listeners(at)).await;
        users.is_ok_and(|users| match self {
            Self::Project(user) => users == [user].into(),
            Self::Unisolated => users.range(PROJECT_USERS).next().is_none(),
        })
    }
}

/// Connects to a TCP port of a task, on behalf of a client or of the node itself.
pub async fn connect_task(
    at: SocketAddr,
    proxy_protocol: bool,
    caller: Option<Caller>,
) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(at).await?;
    // Do not delay small writes.
    let _ = stream.set_nodelay(true);
    if proxy_protocol {
        stream.write_all(&header(caller)).await?;
    }
    Ok(stream)
}

/// Opens a socket that is connected to a UDP port of a task.
pub async fn open_datagrams(at: SocketAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = match at {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(at).await?;
    Ok(socket)
}

impl Router {
    /// The error is a message for users.
    pub(crate) async fn connect_local(&self, open: Open) -> Result<TcpStream, String> {
        let connect = |it: TaskAddress| connect_task(it.at, it.proxy_protocol, open.caller);
        self.with_address(open, connect).await
    }

    /// The error is a message for users.
    pub(crate) async fn exchange_local(&self, open: Open) -> Result<UdpSocket, String> {
        self.with_address(open, |it| open_datagrams(it.at)).await
    }

    async fn with_address<T, F: Future<Output = io::Result<T>>>(
        &self,
        open: Open,
        connect: impl FnOnce(TaskAddress) -> F,
    ) -> Result<T, String> {
        let id = (open.key, open.transport, open.port);
        let attempt = async {
            let address = self.address(id).await?;
            let at = address.at;
            if let Some(listener) = address.listener
                && !self.state().cluster.isolated_projects.is_empty()
                && !listener.is_at(at).await
            {
                return Err(format!("no process of the task's project listens at {at}"));
            }
            let channel = connect(address).await;
            Ok((channel.map_err(|error| format!("{at}: {error}"))?, address))
        };
        let attempt = timeout(CONNECT_TIMEOUT, attempt).await;
        let attempt = attempt.unwrap_or_else(|_| Err("the connection timed out".to_owned()));
        if let Some(known) = self.addresses.0.lock().get_mut(&id) {
            *known = attempt.as_ref().ok().map(|(_, address)| *address);
        }
        attempt.map(|(channel, _)| channel)
    }

    async fn address(&self, id: PortId) -> Result<TaskAddress, String> {
        if let Some(Some(known)) = self.addresses.0.lock().get(&id) {
            return Ok(*known);
        }
        let question = Question::Address(id.0, id.1, id.2);
        match Box::pin(self.daemon.ask(question)).await? {
            (Answer::Address(address), _) => Ok(address),
            _ => Err("the daemon did not return an address".to_owned()),
        }
    }
}
