//! The UDP proxy. Each client stays with one task until its session is idle or the task is replaced.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use hyper::body::Bytes;
use starling_wire::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::connection::{Channel, Connection};
use crate::endpoint::{Key, ServiceQuery};
use crate::links::Remote;
use crate::protocol::Open;
use crate::router::Router;
use crate::service::Proxy;
use crate::tunnel::Tunnel;
use crate::view::{LocatedEndpoint, View};

/// Maximum size of a datagram in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Number of datagrams queued per client. Further ones are dropped, which UDP permits.
const QUEUE: usize = 64;
/// Idle timeout of a session with a single request, and of other sessions.
const IDLE_TIMEOUT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));
/// Time without a response after which a session leaves a task that is not ready. A removed container causes no error.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a receive error.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A datagram channel to a task.
#[derive(Debug)]
pub enum Datagrams<S> {
    /// A socket connected to a local task.
    Local(UdpSocket),
    /// A tunnel to another node, with a length prefix for each datagram.
    Remote(Box<Framed<Tunnel<S>, LengthDelimitedCodec>>),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Datagrams<S> {
    pub fn remote(bytes: Tunnel<S>) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .length_field_type::<u16>()
            .max_frame_length(MAX_DATAGRAM)
            .new_codec();
        Self::Remote(Box::new(Framed::new(bytes.for_datagrams(), codec)))
    }

    async fn send(&mut self, datagram: Bytes) -> io::Result<()> {
        match self {
            Self::Local(socket) => socket.send(&datagram).await.map(drop),
            Self::Remote(frames) if frames.get_ref().loses() => Ok(()),
            Self::Remote(frames) => frames.send(datagram).await,
        }
    }

    /// Receives the next datagram. Cancel safe.
    async fn receive(&mut self) -> io::Result<Bytes> {
        match self {
            Self::Local(socket) => {
                socket.readable().await?;
                let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
                socket.recv_buf(&mut datagram).await?;
                Ok(Bytes::copy_from_slice(&datagram))
            }
            Self::Remote(frames) => {
                let frame = frames.next().await;
                let ended = || Err(io::ErrorKind::ConnectionReset.into());
                frame.map_or_else(ended, |frame| frame.map(Into::into))
            }
        }
    }

    /// Relays datagrams in both directions until either side fails.
    pub async fn join(mut self, mut other: Self) -> io::Result<()> {
        loop {
            tokio::select! {
                datagram = self.receive() => other.send(datagram?).await?,
                datagram = other.receive() => self.send(datagram?).await?,
            }
        }
    }
}

impl Channel for Datagrams<Remote> {
    const TRANSPORT: Transport = Transport::Udp;

    async fn open(router: &Router, located: &LocatedEndpoint, open: Open) -> Result<Self, String> {
        match located.node == router.me {
            true => router.exchange_local(open).await.map(Self::Local),
            false => router
                .connect_remote(located.node, open)
                .await
                .map(Self::remote),
        }
    }
}

/// Forwards the datagrams that arrive at a socket, and the responses, until the future is dropped.
pub(crate) async fn serve(proxy: Proxy, socket: UdpSocket) {
    let (proxy, socket) = (Arc::new(proxy), Arc::new(socket));
    let mut clients: HashMap<SocketAddr, mpsc::Sender<Bytes>> = HashMap::new();
    let mut served = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let (size, from) = tokio::select! {
            received = socket.recv_from(&mut buffer) => match received {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%error, "cannot receive a datagram");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            },
            Some(Ok(from)) = served.join_next() => {
                // The client may have started a new session meanwhile.
                if clients.get(&from).is_some_and(mpsc::Sender::is_closed) {
                    clients.remove(&from);
                }
                continue;
            }
        };
        if !proxy.to.subnet.contains(from.ip()) {
            continue;
        }
        let datagram = Bytes::copy_from_slice(&buffer[..size]);
        let datagram = match clients
            .get(&from)
            .map(|client| client.try_send(datagram.clone()))
        {
            None | Some(Err(mpsc::error::TrySendError::Closed(_))) => datagram,
            Some(Ok(()) | Err(mpsc::error::TrySendError::Full(_))) => continue,
        };
        if !proxy.admits(Transport::Udp, from).await {
            continue;
        }
        let Some(permit) = proxy.router.outbound.try_acquire() else {
            continue;
        };
        let (client, asked) = mpsc::channel(QUEUE);
        // Cannot fail, because the queue is empty.
        let _ = client.try_send(datagram);
        clients.insert(from, client);
        let (proxy, socket) = (Arc::clone(&proxy), Arc::clone(&socket));
        served.spawn(async move {
            let _permit = permit;
            if let Err(error) = answer(&proxy, &socket, from, asked).await {
                tracing::debug!(wanted = %proxy.to.query, port = proxy.to.port, %error, "a UDP session failed");
            }
            from
        });
    }
}

/// For how long a task may leave datagrams unanswered before its sessions move to another. `None` if they stay.
fn move_after(view: &View, task: Key, query: &ServiceQuery) -> Option<Duration> {
    let mut ready = view.ready().iter().map(|it| &it.endpoint);
    if ready.clone().any(|it| it.key() == task) || !ready.any(|it| query.matches(it)) {
        return None;
    }
    // A task that keeps running is not ready either while its daemon reloads.
    let is_leaving = view.reports().values().any(|it| it.leaving.contains(&task));
    Some(if is_leaving {
        Duration::ZERO
    } else {
        RESPONSE_TIMEOUT
    })
}

/// Relays one client's session to a task until it is idle.
async fn answer(
    proxy: &Proxy,
    socket: &UdpSocket,
    client: SocketAddr,
    mut asked: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut states = proxy.router.states.subscribe();
    let mut task: Connection<Datagrams<Remote>> = proxy.connect(None).await?;
    let (mut limit, mut unanswered_since) = (None, None);
    let mut count = 0_usize;
    let mut until = Instant::now() + IDLE_TIMEOUT.0;
    loop {
        tokio::select! {
            Some(datagram) = asked.recv() => {
                if states.has_changed().unwrap_or(false) {
                    let view = Arc::clone(&states.borrow_and_update().view);
                    limit = move_after(&view, task.counted.key, &proxy.to.query);
                }
                let waited = unanswered_since.get_or_insert_with(Instant::now).elapsed();
                if limit.take_if(|limit| waited >= *limit).is_some() {
                    (task, unanswered_since) = (proxy.connect(None).await?, None);
                }
                task.channel.send(datagram).await?;
                count += 1;
            }
            datagram = task.channel.receive() => {
                socket.send_to(&datagram?, client).await?;
                unanswered_since = None;
            }
            () = sleep_until(until) => return Ok(()),
        }
        until = Instant::now()
            + if count > 1 {
                IDLE_TIMEOUT.1
            } else {
                IDLE_TIMEOUT.0
            };
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::daemon::Daemon;
    use crate::endpoint::tests::endpoint;
    use crate::endpoint::{EndpointSet, Service};
    use crate::protocol::{Answer, Notice, Question, ServicePort, TaskAddress};
    use crate::router::State;
    use crate::service::Subnet;

    async fn bind() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").await.unwrap()
    }

    /// A router whose daemon knows the addresses of these tasks, and a client of their service.
    async fn proxy_of(tasks: [SocketAddr; 2]) -> (Arc<Router>, UdpSocket) {
        let daemon = Arc::<Daemon>::default();
        let router = Arc::new(Router::new(&[1; 32], Arc::clone(&daemon)).unwrap());
        let mut notices = daemon.attach();
        tokio::spawn(async move {
            while let Some(Notice::Ask(number, Question::Address(key, ..))) = notices.recv().await {
                let at = tasks[key.0.index as usize];
                let address = TaskAddress {
                    at,
                    proxy_protocol: false,
                    listener: None,
                };
                daemon.answer(number, Ok((Answer::Address(address), None)));
            }
        });
        let to = ServicePort {
            query: Service::Job {
                project: "shop".into(),
                name: "db".into(),
            }
            .into(),
            port: 53,
            subnet: Subnet {
                address: Ipv4Addr::LOCALHOST,
                prefix: 8,
            },
            is_for_machine: false,
            task_user: None,
        };
        let (listener, client) = (bind().await, bind().await);
        client
            .connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        tokio::spawn(serve(
            Proxy {
                router: Arc::clone(&router),
                to,
            },
            listener,
        ));
        (router, client)
    }

    fn report(router: &Router, ready: &[u32], leaving: &[u32]) {
        let report = EndpointSet {
            endpoints: ready.iter().copied().map(endpoint).collect(),
            leaving: leaving.iter().map(|it| endpoint(*it).key()).collect(),
            ..EndpointSet::default()
        };
        let view = Arc::new(View::new([(router.me, Arc::new(report))].into()));
        router.update(State {
            view,
            ..State::default()
        });
    }

    /// Sends a datagram, and returns the task that receives it.
    async fn receiver(client: &UdpSocket, tasks: &[UdpSocket; 2], is_answered: bool) -> usize {
        client.send(b"?").await.unwrap();
        let (at, from) = tokio::select! {
            from = tasks[0].peek_sender() => (0, from.unwrap()),
            from = tasks[1].peek_sender() => (1, from.unwrap()),
        };
        tasks[at].recv(&mut [0]).await.unwrap();
        if is_answered {
            tasks[at].send_to(b"!", from).await.unwrap();
            client.recv(&mut [0]).await.unwrap();
        }
        at
    }

    async fn pass(time: Duration) {
        tokio::time::pause();
        tokio::time::advance(time).await;
        tokio::time::resume();
    }

    #[tokio::test]
    async fn a_session_moves_only_from_a_task_that_is_leaving_or_is_gone_and_silent() {
        let tasks = [bind().await, bind().await];
        let (router, client) = proxy_of(tasks.each_ref().map(|it| it.local_addr().unwrap())).await;
        report(&router, &[0], &[]);
        assert_eq!(receiver(&client, &tasks, false).await, 0);
        for (ready, leaving, is_answered, expected) in [
            (&[0, 1][..], &[][..], false, 0),
            (&[], &[], true, 0),
            (&[1], &[], true, 0),
            (&[1], &[], false, 0),
            (&[1], &[], true, 1),
            (&[0, 1], &[1], true, 0),
        ] {
            pass(RESPONSE_TIMEOUT).await;
            report(&router, ready, leaving);
            assert_eq!(
                receiver(&client, &tasks, is_answered).await,
                expected,
                "{ready:?}"
            );
        }
    }
}
