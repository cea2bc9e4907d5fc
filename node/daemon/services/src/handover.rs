//! Keeps network namespaces, listeners and local connections open across a reload of the daemon.
//!
//! A reload replaces the program with `exec`. The old program sends its descriptors into a Unix socket, which becomes the
//! standard input of the new one. In the meantime the kernel queues whatever arrives at them.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddrV4;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    sockopt,
};
use serde::{Deserialize, Serialize};
use starling_wire::{Transport, codec};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::Key;

/// Descriptors per message. The kernel allows 253; an even number keeps the two sockets of a connection together.
const BATCH: usize = 250;
/// Maximum size of the labels of one message, in bytes.
const MAX_LABELS: usize = 64 * 1024;
/// Maximum time for connections to deliver the bytes that the daemon has already read.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a descriptor to the next daemon, which may be a later version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Label {
    /// A network namespace, by the index of the host interface that connects to it.
    Namespace(u32),
    /// A listener, by the inode of its namespace (0 for the machine's), its transport and its address.
    Listener(u64, Transport, SocketAddrV4),
    /// One of two consecutive sockets between which the daemon relays bytes.
    Relayed,
    /// The same, for a placement whose connections are reported.
    RelayedTo(Key),
}

/// An open descriptor that the next daemon inherits for as long as this value lives.
pub(crate) type Registered = Arc<OwnedFd>;

/// The descriptors that survive a reload. Clones share their state.
#[derive(Clone, Default)]
pub struct Handover {
    state: Arc<Mutex<State>>,
    reloading: CancellationToken,
    connections: TaskTracker,
}

#[derive(Default)]
struct State {
    open: BTreeMap<Label, Weak<OwnedFd>>,
    /// Keeps inherited descriptors open until their users have claimed them.
    inherited: Vec<Registered>,
    /// Pairs of sockets, either inherited or paused for the next daemon.
    relayed: Vec<(Label, OwnedFd)>,
}

impl Handover {
    /// Receives the descriptors that the previous daemon left in `socket`. Any other kind of file yields none.
    pub(crate) fn inherit(socket: impl AsFd) -> Self {
        let handover = Self::default();
        if sockopt::socket_type(&socket) != Ok(SocketType::SEQPACKET) {
            return handover;
        }
        while let Some(batch) = receive(&socket) {
            let mut state = handover.lock();
            for (label, descriptor) in batch {
                if matches!(label, Label::Relayed | Label::RelayedTo(_)) {
                    state.relayed.push((label, descriptor));
                } else {
                    let descriptor = Arc::new(descriptor);
                    state.open.insert(label, Arc::downgrade(&descriptor));
                    state.inherited.push(descriptor);
                }
            }
        }
        handover
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The open descriptor with this label, inherited or not.
    pub(crate) fn get(&self, label: Label) -> Option<Registered> {
        self.lock().open.get(&label)?.upgrade()
    }

    pub(crate) fn register(&self, label: Label, descriptor: &Registered) {
        let mut state = self.lock();
        state.open.retain(|_, open| open.strong_count() > 0);
        state.open.insert(label, Arc::downgrade(descriptor));
    }

    /// Closes the inherited descriptors that have no user.
    pub(crate) fn release_inherited(&self) {
        self.lock().inherited.clear();
    }

    /// The listener at an address of a namespace; `bind` creates it unless it is already open.
    pub(crate) fn listener(
        &self,
        namespace: u64,
        transport: Transport,
        at: SocketAddrV4,
        bind: impl FnOnce() -> io::Result<OwnedFd>,
    ) -> io::Result<Listener> {
        let label = Label::Listener(namespace, transport, at);
        let socket = self.get(label).map_or_else(|| bind().map(Arc::new), Ok)?;
        self.register(label, &socket);
        Ok(Listener(socket))
    }

    /// Completes when the daemon begins to reload.
    pub(crate) const fn reloading(&self) -> &CancellationToken {
        &self.reloading
    }

    /// Runs a connection. A reload waits for it, up to [`FLUSH_TIMEOUT`].
    pub(crate) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.connections.spawn(connection);
    }

    /// Passes a paused connection to the next daemon.
    pub(crate) fn keep_relayed(
        &self,
        one: TcpStream,
        other: TcpStream,
        key: Option<Key>,
    ) -> io::Result<()> {
        let label = key.map_or(Label::Relayed, Label::RelayedTo);
        let pair = [one.into_std()?, other.into_std()?];
        let pair = pair.map(|socket| (label, socket.into()));
        self.lock().relayed.extend(pair);
        Ok(())
    }

    /// The connections that the previous daemon paused.
    pub(crate) fn take_relayed(&self) -> Vec<(TcpStream, TcpStream, Option<Key>)> {
        let mut sockets = std::mem::take(&mut self.lock().relayed).into_iter();
        let pairs = std::iter::from_fn(|| sockets.next().zip(sockets.next()));
        let stream = |socket: OwnedFd| TcpStream::from_std(socket.into()).ok();
        let connections = pairs.filter_map(|((label, one), (_, other))| {
            let key = match label {
                Label::RelayedTo(key) => Some(key),
                _ => None,
            };
            Some((stream(one)?, stream(other)?, key))
        });
        connections.collect()
    }

    /// Stops accepting and relaying, and returns the socket from which the next daemon [inherits](Self::inherit).
    pub async fn pack(&self) -> io::Result<OwnedFd> {
        let open: Vec<(Label, Registered)> = {
            let state = self.lock();
            let open = state.open.iter();
            open.filter_map(|(label, open)| Some((*label, open.upgrade()?)))
                .collect()
        };
        self.reloading.cancel();
        self.connections.close();
        // A connection whose receiver has stopped reading cannot be paused, and is closed.
        let _ = timeout(FLUSH_TIMEOUT, self.connections.wait()).await;
        let relayed = std::mem::take(&mut self.lock().relayed).into_iter();
        let relayed: Vec<_> = relayed.map(|(label, one)| (label, Arc::new(one))).collect();
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (sender, receiver) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        for batch in open.chunks(BATCH).chain(relayed.chunks(BATCH)) {
            send(&sender, batch)?;
        }
        Ok(receiver)
    }
}

/// A bound socket that survives a reload for as long as this value lives.
#[derive(Debug)]
pub(crate) struct Listener(Registered);

impl Listener {
    /// Binds a socket in the network namespace of the calling thread.
    pub(crate) fn bind(transport: Transport, at: SocketAddrV4) -> io::Result<OwnedFd> {
        let socket: OwnedFd = match transport {
            Transport::Tcp => std::net::TcpListener::bind(at)?.into(),
            Transport::Udp => std::net::UdpSocket::bind(at)?.into(),
        };
        rustix::io::ioctl_fionbio(&socket, true)?;
        Ok(socket)
    }

    pub(crate) fn tcp(&self) -> io::Result<TcpListener> {
        TcpListener::from_std(self.0.try_clone()?.into())
    }

    pub(crate) fn udp(&self) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.0.try_clone()?.into())
    }
}

fn send(socket: &OwnedFd, batch: &[(Label, Registered)]) -> io::Result<()> {
    let (labels, descriptors): (Vec<Label>, Vec<_>) = batch
        .iter()
        .map(|(label, descriptor)| (*label, descriptor.as_fd()))
        .unzip();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let labels = codec::encode(&labels);
    let data = [IoSlice::new(&labels)];
    sendmsg(socket, &data, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// The next batch; `None` at the end. A batch that cannot be decoded is closed and comes back empty.
fn receive(socket: impl AsFd) -> Option<Vec<(Label, OwnedFd)>> {
    let mut labels = vec![0; MAX_LABELS];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(BATCH))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let data = &mut [IoSliceMut::new(&mut labels)];
    let size = recvmsg(socket, data, &mut control, flags).ok()?.bytes;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    let labels: Vec<Label> = codec::decode_shared(&labels[..size], MAX_LABELS).unwrap_or_default();
    (size > 0).then(|| labels.into_iter().zip(descriptors).collect())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::super::endpoint::tests::endpoint;
    use super::super::splice::tests::pair;
    use super::*;

    const ANY_PORT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0);

    fn listen(handover: &Handover, namespace: u64) -> (Listener, SocketAddr) {
        let bind = || Listener::bind(Transport::Tcp, ANY_PORT);
        let listener = handover.listener(namespace, Transport::Tcp, ANY_PORT, bind);
        let listener = listener.unwrap();
        let at = listener.tcp().unwrap().local_addr().unwrap();
        (listener, at)
    }

    #[tokio::test]
    async fn a_client_that_connects_during_a_reload_is_accepted_after_it() {
        let old = Handover::default();
        let (listener, at) = listen(&old, 1);
        let socket = old.pack().await.unwrap();
        drop((listener, old));
        let client = TcpStream::connect(at).await.unwrap();
        let new = Handover::inherit(socket);
        let (listener, again) = listen(&new, 1);
        assert_eq!(again, at);
        assert_ne!(listen(&new, 2).1, at, "another namespace");
        new.release_inherited();
        let (_, from) = listener.tcp().unwrap().accept().await.unwrap();
        assert_eq!(from, client.local_addr().unwrap());
    }

    #[tokio::test]
    async fn connections_stay_paired_across_batches() {
        let old = Handover::default();
        let _odd_one = listen(&old, 1);
        let mut ends = Vec::new();
        for index in (0..).take(BATCH / 2 + 1) {
            let key = (index % 2 == 0).then(|| endpoint(index).key());
            let ((client, one), (other, server)) = (pair().await, pair().await);
            old.keep_relayed(one, other, key).unwrap();
            ends.push((server, key));
            drop(client);
        }
        let relayed = Handover::inherit(old.pack().await.unwrap()).take_relayed();
        assert_eq!(relayed.len(), ends.len());
        for ((_, mut other, key), (mut server, expected)) in relayed.into_iter().zip(ends) {
            assert_eq!(key, expected);
            other.write_u8(7).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
        }
    }

    #[tokio::test]
    async fn an_ordinary_standard_input_is_left_unread() {
        let (mut sender, mut receiver) = pair().await;
        sender.write_u8(7).await.unwrap();
        receiver.readable().await.unwrap();
        assert!(Handover::inherit(&receiver).take_relayed().is_empty());
        assert_eq!(receiver.read_u8().await.unwrap(), 7);
    }
}
