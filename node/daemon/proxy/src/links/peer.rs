//! The links between this node and one other, and whether that node responds.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use starling_sorted::SortedMap;
use starling_units::Backoff;
use starling_wire::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Request;
use super::link::{Heard, Link, Socket};
use super::tls::Tls;
use crate::endpoint::Key;
use crate::protocol::{Member, Open};
use crate::router::State;
use crate::threads;

/// Time without a sign of life after which another task is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a node at another site. A response may wait in a slow link's queue.
const OTHER_SITE_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting and the handshake, and for the response to a ping.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that one address of a node gets before the next one is dialed too.
const ADDRESS_DELAY: Duration = Duration::from_millis(300);
/// The delay before a node that could not be dialed is tried again.
const DIAL_DELAY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
/// Time for which a node that did not respond is tried last, unless it responds before.
const SILENT_TIME: Duration = Duration::from_secs(10);
/// Time after which an idle link is closed.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of idle links to a node, per thread.
const MAX_IDLE: usize = 256;
/// Maximum number of concurrent handshakes with a node. Further connections wait for their turn or for an idle link.
const MAX_HANDSHAKES: usize = 8;
/// Maximum number of calls that are being opened to a node. It accepts 64, and the daemon needs some for itself.
const MAX_CALLS: usize = 16;

const PING: u8 = 1;
const PONG: u8 = 2;

/// Whether links to the node work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Unknown,
    Direct(SocketAddr),
    ThroughDaemon,
}

pub(crate) struct Peer {
    pub(super) node: NodeId,
    tls: Arc<Tls>,
    pub(super) heard: Heard,
    reach: watch::Sender<Reach>,
    /// Asks the control links for a ping.
    pings: watch::Sender<()>,
    /// Signals that a failed dial may succeed now.
    changed: Notify,
    handshakes: Semaphore,
    pub(super) calls: Semaphore,
    state: Mutex<PeerState>,
}

#[derive(Default)]
struct PeerState {
    /// `None` unless links with the node are permitted.
    member: Option<Member>,
    /// Whether its report has arrived.
    has_report: bool,
    /// The links in both directions.
    sockets: Vec<Weak<Socket>>,
    /// The idle links of each thread, with their expiry times, earliest first.
    idle: SortedMap<usize, Vec<(Instant, Box<Link>)>>,
    /// Number of connections on this node's links.
    sessions: usize,
    /// When the last connection began. `None` unless [`Peer::keep`] runs.
    used_at: Option<Instant>,
    /// When the node last failed to respond, and the count of its signs of life then.
    silent_at: Option<(Instant, u64)>,
    /// Runs while the node [`is_doubtful`].
    judge: Option<AbortOnDropHandle<()>>,
}

/// Whether the daemons have no direct link, so that those of the proxies may have failed too.
const fn is_doubtful(member: &Member) -> bool {
    member.is_lost || member.is_indirect
}

impl PeerState {
    /// `None` unless links to the node are worth trying.
    fn addresses(&self) -> Option<&[SocketAddr]> {
        let member = self
            .member
            .as_ref()
            .filter(|it| self.has_report && !it.is_indirect);
        member.map(|it| &it.addresses[..])
    }

    fn abort(&mut self, is_wanted: impl Fn(Option<Key>) -> bool) {
        let sockets = self.sockets.iter().filter_map(Weak::upgrade);
        sockets
            .filter(|it| is_wanted(*it.target.lock()))
            .for_each(|it| it.abort());
    }

    fn close_all(&mut self) {
        self.abort(|_| true);
        self.sockets.clear();
        self.idle.clear();
    }
}

impl Peer {
    pub(super) fn new(node: NodeId, tls: Arc<Tls>) -> Self {
        Self {
            node,
            tls,
            heard: Heard::default(),
            reach: watch::Sender::new(Reach::Unknown),
            pings: watch::Sender::new(()),
            changed: Notify::new(),
            handshakes: Semaphore::new(MAX_HANDSHAKES),
            calls: Semaphore::new(MAX_CALLS),
            state: Mutex::default(),
        }
    }

    pub(super) fn update(self: &Arc<Self>, State { view, cluster, .. }: &State) {
        let mut state = self.state.lock();
        let before = state.addresses().unwrap_or_default().to_vec();
        match cluster.members.get(&self.node) {
            None if cluster.is_open => {}
            member => state.member = member.filter(|it| !it.is_blocked).cloned(),
        }
        state.has_report = view.reports().contains_key(&self.node);
        if state
            .addresses()
            .unwrap_or_default()
            .iter()
            .any(|it| !before.contains(it))
            && *self.reach.borrow() == Reach::ThroughDaemon
        {
            self.reach.send_replace(Reach::Unknown);
            self.changed.notify_one();
        }
        match state.member.as_ref().map(is_doubtful) {
            None => state.close_all(),
            Some(false) => state.judge = None,
            Some(true) => {
                // A task that runs elsewhere now must not keep its clients.
                state.abort(|target| {
                    target.is_some_and(|(task, epoch)| {
                        let mut tasks = view.job(task.job).into_iter().flat_map(|it| &it.ready);
                        tasks.any(|it| it.endpoint.task == task && it.endpoint.epoch > epoch)
                    })
                });
                self.start_judge(&mut state);
            }
        }
    }

    /// Closes the links of a doubtful node, once its proxy stops responding.
    fn start_judge(self: &Arc<Self>, state: &mut PeerState) {
        if state.sockets.is_empty() || state.judge.is_some() {
            return;
        }
        let peer = Arc::clone(self);
        state.judge = Some(AbortOnDropHandle::new(starling_spawn::spawn(async move {
            peer.silence(2 * peer.connect_timeout()).await;
            tracing::debug!(node = %peer.node.short(), "closing the links of a lost node");
            let mut state = peer.state.lock();
            state.close_all();
            state.judge = None;
        })));
    }

    /// Registers a new link. Fails unless the node is a member.
    pub(super) fn admit(self: &Arc<Self>, link: &mut Link) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_doubtful = state.member.as_ref().map(is_doubtful);
        let is_doubtful =
            is_doubtful.ok_or_else(|| io::Error::other("the node is not a member"))?;
        if state.sockets.len() == state.sockets.capacity() {
            state.sockets.retain(|it| it.strong_count() > 0);
        }
        state.sockets.push(Arc::downgrade(&link.socket));
        link.heard = self.heard.clone();
        self.heard.note();
        if is_doubtful {
            self.start_judge(&mut state);
        }
        Ok(())
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        match self
            .state
            .lock()
            .member
            .as_ref()
            .is_some_and(|it| it.is_at_other_site)
        {
            true => OTHER_SITE_CONNECT_TIMEOUT,
            false => CONNECT_TIMEOUT,
        }
    }

    /// Completes when the node has given no sign of life for this time, despite a ping.
    pub(crate) async fn silence(&self, time: Duration) {
        loop {
            let before = self.heard.count();
            sleep(time / 4).await;
            if self.heard.count() == before {
                self.pings.send_replace(());
                sleep(time - time / 4).await;
                if self.heard.count() == before {
                    self.state.lock().silent_at = Some((Instant::now(), before));
                    return;
                }
            }
        }
    }

    /// Whether the node recently failed to respond, and has given no sign of life since.
    pub(super) fn is_silent(&self) -> bool {
        let silent_at = self.state.lock().silent_at;
        silent_at
            .is_some_and(|(at, count)| self.heard.count() == count && at.elapsed() < SILENT_TIME)
    }

    /// Whether a connection should use a link. At the first contact, waits for the result of a dial.
    pub(super) async fn is_direct(self: &Arc<Self>) -> bool {
        {
            let mut state = self.state.lock();
            if state.addresses().is_none() {
                return false;
            }
            if state.used_at.replace(Instant::now()).is_none() {
                starling_spawn::spawn(Arc::clone(self).keep());
            }
        }
        if *self.reach.borrow() == Reach::Unknown {
            let mut reach = self.reach.subscribe();
            let known = async { drop(reach.wait_for(|it| *it != Reach::Unknown).await) };
            if timeout(CONNECT_TIMEOUT, known).await.is_err() {
                self.replace_reach(|it| it == Reach::Unknown, Reach::ThroughDaemon);
            }
        }
        matches!(*self.reach.borrow(), Reach::Direct(_))
    }

    fn replace_reach(&self, is_old: impl FnOnce(Reach) -> bool, new: Reach) {
        self.reach
            .send_if_modified(|it| is_old(*it) && std::mem::replace(it, new) != new);
    }

    /// Keeps a control link open and closes expired links, for as long as this node uses the other.
    async fn keep(self: Arc<Self>) {
        let control = async {
            let mut delay = DIAL_DELAY.first;
            loop {
                match self.dial_control().await {
                    Ok((link, address)) => {
                        self.reach.send_replace(Reach::Direct(address));
                        let _ = self.control(link).await;
                        self.reach.send_replace(Reach::Unknown);
                        self.state.lock().idle.clear();
                        delay = DIAL_DELAY.first;
                    }
                    Err(error) => {
                        tracing::debug!(node = %self.node.short(), %error, "cannot dial the node's proxy");
                        self.reach.send_replace(Reach::ThroughDaemon);
                    }
                }
                let _ = timeout(delay, self.changed.notified()).await;
                delay = DIAL_DELAY.after(delay);
            }
        };
        let unused = async {
            while !self.expire() {
                sleep(IDLE_TIMEOUT / 2).await;
            }
        };
        tokio::select! {
            () = control => {}
            () = unused => {}
        }
    }

    /// Closes the expired links. Returns whether the node is no longer used.
    fn expire(&self) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.idle.retain(|_, links| {
            links.retain(|(until, _)| *until > now);
            !links.is_empty()
        });
        let is_recent = state.used_at.is_some_and(|at| now < at + IDLE_TIMEOUT);
        let is_unused = !is_recent && state.sessions == 0 && state.idle.is_empty();
        if is_unused {
            state.used_at = None;
            self.replace_reach(|it| matches!(it, Reach::Direct(_)), Reach::Unknown);
        }
        is_unused
    }

    async fn dial(self: &Arc<Self>, address: SocketAddr) -> io::Result<Box<Link>> {
        let dial = async {
            let tls = self.tls.client().map_err(io::Error::other)?;
            Link::new(TcpStream::connect(address).await?, tls).await
        };
        let (mut link, node) = timeout(HANDSHAKE_TIMEOUT, dial).await??;
        if node != self.node {
            return Err(io::Error::other(format!(
                "{address} belongs to another node"
            )));
        }
        self.admit(&mut link)?;
        Ok(link)
    }

    async fn dial_control(self: &Arc<Self>) -> io::Result<(Box<Link>, SocketAddr)> {
        // The node's report is absent while its daemon is, but its proxy must still answer pings.
        let addresses = self
            .state
            .lock()
            .member
            .as_ref()
            .map(|it| it.addresses.clone());
        let addresses = addresses
            .filter(|it| !it.is_empty())
            .ok_or(io::ErrorKind::NotFound)?;
        let dial = |address| async move {
            let mut link = self.dial(address).await?;
            link.send(&Request::Control).await?;
            // The first response shows that the other side has accepted this node.
            link.write_u8(PING).await?;
            link.flush().await?;
            timeout(HANDSHAKE_TIMEOUT, link.read_u8()).await??;
            Ok((link, address))
        };
        let (mut waiting, mut dials) = (addresses.into_iter(), FuturesUnordered::new());
        loop {
            dials.extend(waiting.next().map(dial));
            match timeout(ADDRESS_DELAY, dials.next()).await {
                Ok(Some(Err(_))) if !dials.is_empty() || waiting.len() > 0 => {}
                Ok(last) => return last.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into())),
                Err(_) => {}
            }
        }
    }

    /// Sends and answers pings, until the link fails.
    pub(super) async fn control(&self, mut link: Box<Link>) -> io::Result<()> {
        let (mut pings, mut due) = (self.pings.subscribe(), None);
        loop {
            let byte = tokio::select! {
                biased;
                byte = link.read_u8() => {
                    due = None;
                    if byte? != PING {
                        continue;
                    }
                    PONG
                }
                _ = pings.changed(), if due.is_none() => {
                    due = Some(Instant::now() + 3 * HANDSHAKE_TIMEOUT);
                    PING
                }
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            };
            link.write_u8(byte).await?;
            timeout(HANDSHAKE_TIMEOUT, link.flush()).await??;
        }
    }

    fn take_idle(&self) -> Option<Box<Link>> {
        let mut state = self.state.lock();
        let (_, link) = state.idle.get_mut(&threads::current())?.pop()?;
        Some(link)
    }

    fn put_idle(&self, link: Box<Link>) {
        *link.socket.target.lock() = None;
        let mut state = self.state.lock();
        if state.used_at.is_some() {
            let idle = state.idle.entry(threads::current()).or_default();
            if idle.len() < MAX_IDLE {
                idle.push((Instant::now() + IDLE_TIMEOUT, link));
            }
        }
    }

    /// An idle link or else a new one, and whether it is new.
    async fn link(self: &Arc<Self>) -> io::Result<(Box<Link>, bool)> {
        if let Some(link) = self.take_idle() {
            return Ok((link, false));
        }
        let _turn = self.handshakes.acquire().await;
        if let Some(link) = self.take_idle() {
            return Ok((link, false));
        }
        let Reach::Direct(address) = *self.reach.borrow() else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        Ok((Box::pin(self.dial(address)).await?, true))
    }

    /// Opens a connection on a link. The inner error is the node's reason for a refusal.
    pub(super) async fn open(self: &Arc<Self>, open: Open) -> io::Result<Result<Session, String>> {
        loop {
            let (mut link, is_new) = self.link().await?;
            let exchange = async {
                link.send(&Request::Open(open)).await?;
                link.receive::<Result<(), String>>().await
            };
            match exchange.await {
                Ok(Ok(())) => {
                    *link.socket.target.lock() = Some(open.key);
                    self.state.lock().sessions += 1;
                    return Ok(Ok(Session(Some(link), Arc::clone(self))));
                }
                Ok(Err(reason)) => {
                    self.put_idle(link);
                    return Ok(Err(reason));
                }
                Err(error) if is_new => return Err(error),
                // The other side may close an idle link at any time.
                Err(_) => {}
            }
        }
    }
}

/// A connection on a link of this node. Dropping it returns the link to the pool.
pub(crate) struct Session(Option<Box<Link>>, Arc<Peer>);

impl Session {
    fn with_link<T>(
        &mut self,
        poll: impl FnOnce(Pin<&mut Link>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut self.0 {
            Some(link) => poll(Pin::new(link)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.1.state.lock().sessions -= 1;
        let Some(mut link) = self.0.take() else {
            return;
        };
        if link.try_finish() {
            return self.1.put_idle(link);
        }
        let peer = Arc::clone(&self.1);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if link.finish().await {
                    peer.put_idle(link);
                }
            });
        }
    }
}

impl AsyncRead for Session {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with_link(|link| link.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Session {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with_link(|link| link.poll_write(cx, data))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_link(|link| link.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_link(|link| link.poll_shutdown(cx))
    }
}
