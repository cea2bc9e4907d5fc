//! Carries out the engine's operations on floating addresses, and reports the machine's interfaces to it.

mod netlink;
mod packets;
mod socket;

use std::io;
use std::net::IpAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rustix::thread::CapabilitySet;
use starling_engine::addresses::{AddressInput, Interfaces, Link, Mac, Operation};
use starling_sorted::{SortedMap, SortedSet};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use netlink::Netlink;
use socket::PacketSocket;

/// Capacity of the queues from and to the engine.
const QUEUE: usize = 1_024;
/// Delay before the interfaces are read, because changes come in bursts.
const SETTLE_DELAY: Duration = Duration::from_millis(100);
/// Delay after a failure to read the interfaces or a socket.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A socket is closed after this time without an operation.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for the last operations, and for `conntrack`.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why this daemon can hold no floating address.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the daemon may not change addresses; run it as root, or with CAP_NET_ADMIN and CAP_NET_RAW"
    )]
    Permission,
    #[error("cannot read the network interfaces: {0}")]
    Netlink(#[from] io::Error),
}

/// Checks that this process may hold addresses.
pub fn check_permission() -> Result<(), Unsupported> {
    let granted = rustix::thread::capabilities(None)
        .map_err(io::Error::from)?
        .effective;
    if !granted.contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW) {
        return Err(Unsupported::Permission);
    }
    Ok(())
}

/// The driver's end. The default has no inputs, so the engine holds no address.
#[derive(Default)]
pub struct Addresses(Option<Running>);

struct Running {
    inputs: mpsc::Receiver<AddressInput>,
    operations: mpsc::Sender<(IpAddr, Link, Operation)>,
    worker: JoinHandle<()>,
    _watcher: AbortOnDropHandle<()>,
}

impl Addresses {
    /// Also returns the node's label with its subnets.
    pub async fn open(cluster: String) -> Result<(Self, Option<String>), Unsupported> {
        check_permission()?;
        let (netlink, changes) = Netlink::open()?;
        let (interfaces, macs) = netlink.read().await?;
        let label = interfaces.label();
        let ((engine, inputs), (operations, queue)) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
        let (publish, own_macs) = watch::channel(macs);
        // The new queue has space.
        let _ = engine.try_send(AddressInput::Start(cluster, interfaces.clone()));
        let watcher = starling_spawn::spawn(watch_interfaces(
            netlink.clone(),
            changes,
            interfaces,
            publish,
            engine.clone(),
        ));
        let worker = Worker {
            netlink,
            engine,
            own_macs,
            sockets: SortedMap::new(),
        };
        let running = Running {
            inputs,
            operations,
            worker: starling_spawn::spawn(worker.run(queue)),
            _watcher: AbortOnDropHandle::new(watcher),
        };
        Ok((Self(Some(running)), label))
    }

    pub(crate) async fn next(&mut self) -> Option<AddressInput> {
        self.0.as_mut()?.inputs.recv().await
    }

    pub(crate) fn try_next(&mut self) -> Option<AddressInput> {
        self.0.as_mut()?.inputs.try_recv().ok()
    }

    /// A full queue drops the operation. The engine repeats probes and renewals, and an address expires by itself.
    pub(crate) fn run(&self, address: IpAddr, link: Link, operation: Operation) {
        if let Some(running) = &self.0 {
            let _ = running.operations.try_send((address, link, operation));
        }
    }

    /// Waits for the queued operations.
    pub(crate) async fn finish(&mut self) {
        if let Some(worker) = self.0.take().map(|it| it.worker) {
            let _ = timeout(FINISH_TIMEOUT, worker).await;
        }
    }
}

async fn watch_interfaces(
    netlink: Netlink,
    mut changes: BoxStream<'static, ()>,
    mut known: Interfaces,
    own_macs: watch::Sender<SortedSet<Mac>>,
    engine: mpsc::Sender<AddressInput>,
) {
    let mut has_failed = false;
    while has_failed || changes.next().await.is_some() {
        sleep(if has_failed {
            RETRY_DELAY
        } else {
            SETTLE_DELAY
        })
        .await;
        while changes.next().now_or_never().flatten().is_some() {}
        let read = netlink.read().await;
        let is_repeated = std::mem::replace(&mut has_failed, read.is_err());
        match read {
            Ok((interfaces, macs)) => {
                own_macs.send_replace(macs);
                if interfaces != known {
                    known = interfaces;
                    let _ = engine.send(AddressInput::Changed(known.clone())).await;
                }
            }
            Err(_) if is_repeated => {}
            Err(error) => tracing::warn!(%error, "cannot read the network interfaces; retrying"),
        }
    }
}

struct Listener {
    index: u32,
    socket: Arc<PacketSocket>,
    used: Instant,
    _reader: AbortOnDropHandle<()>,
}

struct Worker {
    netlink: Netlink,
    engine: mpsc::Sender<AddressInput>,
    own_macs: watch::Receiver<SortedSet<Mac>>,
    sockets: SortedMap<IpAddr, Listener>,
}

impl Worker {
    async fn run(mut self, mut queue: mpsc::Receiver<(IpAddr, Link, Operation)>) {
        loop {
            self.sockets
                .retain(|_, it| it.used.elapsed() < IDLE_TIMEOUT);
            let next = tokio::select! {
                next = queue.recv() => next,
                () = sleep(IDLE_TIMEOUT), if !self.sockets.is_empty() => continue,
            };
            let Some((address, link, operation)) = next else {
                return;
            };
            if let Err(error) = self.execute(address, &link, operation).await {
                self.sockets.remove(&address);
                let _ = self
                    .engine
                    .try_send(AddressInput::Failed(address, error.to_string()));
            }
        }
    }

    async fn execute(
        &mut self,
        address: IpAddr,
        link: &Link,
        operation: Operation,
    ) -> io::Result<()> {
        match operation {
            Operation::Probe(to) => {
                if self
                    .socket(link.index, address)?
                    .send(&packets::probe(link, address, to))?
                {
                    let _ = self.engine.try_send(AddressInput::Probed(address));
                }
            }
            Operation::Hold(lifetime, mark) => {
                self.netlink.hold(link.index, address, lifetime).await?;
                self.socket(link.index, address)?
                    .send(&packets::announcement(link, address, mark))?;
            }
            Operation::Release => {
                if let Err(error) = self.netlink.release(link.index, address).await {
                    tracing::debug!(%address, %error, "cannot remove an address, which has expired or soon will");
                }
            }
            Operation::ForgetFlows => drop(starling_spawn::spawn(forget_flows(address))),
        }
        Ok(())
    }

    fn socket(&mut self, index: u32, address: IpAddr) -> io::Result<&PacketSocket> {
        let used = Instant::now();
        let listener = match self.sockets.remove(&address).filter(|it| it.index == index) {
            Some(listener) => Listener { used, ..listener },
            None => {
                let socket = Arc::new(PacketSocket::open(index, address)?);
                let reader = starling_spawn::spawn(listen(
                    Arc::clone(&socket),
                    self.own_macs.clone(),
                    self.engine.clone(),
                ));
                Listener {
                    index,
                    socket,
                    used,
                    _reader: AbortOnDropHandle::new(reader),
                }
            }
        };
        Ok(&self.sockets.entry(address).or_insert(listener).socket)
    }
}

async fn listen(
    socket: Arc<PacketSocket>,
    own_macs: watch::Receiver<SortedSet<Mac>>,
    engine: mpsc::Sender<AddressInput>,
) {
    loop {
        match socket.receive().await {
            // A second interface on the same LAN answers the holder's own probes.
            Ok(claim) => {
                if let Some(claim) = claim.filter(|it| !own_macs.borrow().contains(&it.from)) {
                    let _ = engine.send(AddressInput::Heard(claim)).await;
                }
            }
            // The interface was down.
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// A UDP flow that began while no container had the port would keep bypassing the container's forwarding rule.
async fn forget_flows(address: IpAddr) {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    let mut command = tokio::process::Command::new("conntrack");
    command.args(["-D", "-f", family, "-p", "udp", "-d", &address.to_string()]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    // It also exits with 1 if there is no flow.
    if let Ok(Err(error)) = timeout(FINISH_TIMEOUT, command.status()).await {
        tracing::debug!(%address, %error, "cannot run conntrack");
    }
}
