//! The network namespaces and listeners of this node. The proxy holds a copy of each, and returns it to the next daemon.
//! In the meantime it serves the listeners, or the kernel queues whatever arrives at them.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::net::sockopt::socket_acceptconn;
use rustix::net::{Shutdown, shutdown};
use starling_proxy::protocol::{Label, Role};
use starling_sorted::SortedMap;
use starling_wire::Transport;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Descriptors(Arc<Shared>);

#[derive(Default)]
struct Shared {
    open: Mutex<SortedMap<Label, Weak<Descriptor>>>,
    /// Keeps inherited descriptors open until their users have claimed them.
    inherited: Mutex<Vec<(Label, Registered)>>,
    signals: Arc<Signals>,
}

#[derive(Debug, Default)]
struct Signals {
    changed: watch::Sender<()>,
    created: AtomicU64,
    /// False while the daemon starts or stops. Listeners that it drops then remain in use.
    is_in_charge: AtomicBool,
}

/// An open descriptor that the proxy holds for as long as this value lives.
pub type Registered = Arc<Descriptor>;

#[derive(Debug)]
pub struct Descriptor {
    file: OwnedFd,
    pub(crate) number: u64,
    /// `None` leaves the role that an earlier daemon has given it.
    role: Mutex<Option<Role>>,
    signals: Arc<Signals>,
}

impl Descriptor {
    /// Has the proxy serve this listener.
    pub fn serve(&self, role: Role) {
        *self.role.lock() = Some(role);
        self.signals.changed.send_replace(());
    }

    pub(crate) fn role(&self) -> Option<Role> {
        self.role.lock().clone()
    }

    pub(crate) fn tcp(&self) -> io::Result<TcpListener> {
        TcpListener::from_std(self.file.try_clone()?.into())
    }

    pub(crate) fn udp(&self) -> io::Result<UdpSocket> {
        UdpSocket::from_std(self.file.try_clone()?.into())
    }

    /// Frees the port of a TCP listener before the proxy has closed its copy. A UDP socket must not be shut down: it
    /// would stay readable without a datagram, and the thread that reads it would spin.
    fn stop_listening(&self) {
        if socket_acceptconn(&self.file) == Ok(true) {
            let _ = shutdown(&self.file, Shutdown::Read);
        }
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if self.signals.is_in_charge.load(Ordering::Relaxed) {
            self.stop_listening();
            self.signals.changed.send_replace(());
        }
    }
}

impl Descriptors {
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.signals.changed.subscribe()
    }

    pub(crate) fn set_in_charge(&self, is_in_charge: bool) {
        self.0
            .signals
            .is_in_charge
            .store(is_in_charge, Ordering::Relaxed);
    }

    pub(crate) fn all(&self) -> SortedMap<Label, Registered> {
        let open = self.0.open.lock();
        open.iter()
            .filter_map(|(label, it)| Some((*label, it.upgrade()?)))
            .collect()
    }

    /// The open descriptor with this label, inherited or not.
    pub(crate) fn get(&self, label: Label) -> Option<Registered> {
        self.0.open.lock().get(&label)?.upgrade()
    }

    pub(crate) fn register(&self, label: Label, file: OwnedFd) -> Registered {
        let signals = &self.0.signals;
        let descriptor = Arc::new(Descriptor {
            file,
            number: signals.created.fetch_add(1, Ordering::Relaxed),
            role: Mutex::default(),
            signals: Arc::clone(signals),
        });
        let mut open = self.0.open.lock();
        open.retain(|_, open| open.strong_count() > 0);
        open.insert(label, Arc::downgrade(&descriptor));
        signals.changed.send_replace(());
        descriptor
    }

    /// Takes a descriptor of an earlier daemon. Several proxies may hold the same one.
    pub(crate) fn inherit(&self, label: Label, file: OwnedFd) -> Registered {
        let descriptor = self
            .get(label)
            .unwrap_or_else(|| self.register(label, file));
        self.0
            .inherited
            .lock()
            .push((label, Arc::clone(&descriptor)));
        descriptor
    }

    /// Closes the inherited descriptors that have no user.
    pub(crate) fn release_inherited(&self) {
        self.0.inherited.lock().clear();
    }

    /// Frees the ports of the inherited ingress listeners other than these, for HTTP and HTTPS.
    pub fn release_ingress(&self, wanted: Option<[SocketAddr; 2]>) {
        self.0
            .inherited
            .lock()
            .retain(|(label, descriptor)| match *label {
                Label::Ingress(is_secure, at)
                    if wanted.is_none_or(|it| it[usize::from(is_secure)] != at) =>
                {
                    descriptor.stop_listening();
                    false
                }
                _ => true,
            });
    }

    /// The listener with this label; `bind` creates it unless it is already open.
    pub fn listener(
        &self,
        label: Label,
        bind: impl FnOnce() -> io::Result<OwnedFd>,
    ) -> io::Result<Registered> {
        let is_tcp = !matches!(label, Label::Listener(_, Transport::Udp, _));
        // A daemon that failed to start may have stopped it.
        let listens = |it: &Registered| !is_tcp || socket_acceptconn(it) == Ok(true);
        match self.get(label).filter(listens) {
            Some(open) => Ok(open),
            None => Ok(self.register(label, bind()?)),
        }
    }
}

/// Binds a socket in the network namespace of the calling thread.
pub(crate) fn bind(transport: Transport, at: SocketAddrV4) -> io::Result<OwnedFd> {
    let socket: OwnedFd = match transport {
        Transport::Tcp => std::net::TcpListener::bind(at)?.into(),
        Transport::Udp => std::net::UdpSocket::bind(at)?.into(),
    };
    rustix::io::ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_dropped_udp_socket_does_not_wake_the_reader_of_its_copy() {
        let (descriptors, any) = (
            Descriptors::default(),
            SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
        );
        descriptors.set_in_charge(true);
        let label = Label::Listener(0, Transport::Udp, any);
        let socket = descriptors
            .listener(label, || bind(Transport::Udp, any))
            .unwrap();
        let copy = socket.udp().unwrap();
        drop(socket);
        copy.send_to(b"?", copy.local_addr().unwrap())
            .await
            .unwrap();
        let ready = copy.ready(tokio::io::Interest::READABLE).await.unwrap();
        assert!(!ready.is_read_closed());
    }

    #[test]
    fn a_dropped_listener_stays_in_use_only_while_the_daemon_starts_or_stops() {
        for is_in_charge in [false, true] {
            let (descriptors, any) = (
                Descriptors::default(),
                SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
            );
            descriptors.set_in_charge(is_in_charge);
            let label = Label::Listener(0, Transport::Tcp, any);
            let listener = descriptors
                .listener(label, || bind(Transport::Tcp, any))
                .unwrap();
            let copy = std::net::TcpListener::from(listener.file.try_clone().unwrap());
            let at = copy.local_addr().unwrap();
            drop(listener);
            assert_eq!(TcpStream::connect(at).is_ok(), !is_in_charge);

            let next = Descriptors::default();
            let inherited = next.inherit(label, copy.into());
            let claimed = next.listener(label, || bind(Transport::Tcp, any)).unwrap();
            assert_eq!(claimed.number == inherited.number, !is_in_charge);
        }
    }
}
