//! The proxy's main loop: it serves one daemon after another, and applies their orders.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::{Ed25519, NodeId, Signer as _, Transport};
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::channel::{self, Reader};
use crate::daemon::Daemon;
use crate::endpoint::EndpointSet;
use crate::http::{Ingress, Table};
use crate::protocol::{
    Cluster, Credential, Hello, Label, Notice, Order, Program, REJOIN_TIME, Role, Routes, Usage,
};
use crate::router::{Router, State};
use crate::service::Proxy;
use crate::{View, datagrams, wait};

/// Time without a daemon after which the proxy accepts no new connections, because its state is out of date.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether the proxy is still needed, while it drains or has no daemon.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time that ingress requests get to finish when the node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for a daemon to read a message.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the proxy. Its standard input is the listener of `socket`, at which daemons connect.
pub fn main(socket: &Path) -> io::Result<()> {
    // The terminal's signals are for the daemon. Both calls are optional.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"starling-proxy");
    starling_exec::raise_open_files();
    let listener =
        std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let served = runtime.block_on(async {
        let _ignored = [
            signal(SignalKind::hangup())?,
            signal(SignalKind::user_defined2())?,
        ];
        let process = Process::default();
        crate::log::start(Arc::clone(&process.daemon));
        process.run(UnixListener::from_std(listener)?, socket).await
    });
    // The next daemon removes a socket that remains.
    let _ = std::fs::remove_file(socket);
    runtime.shutdown_background();
    served
}

/// What one daemon has sent.
#[derive(Default)]
struct Knowledge {
    reports: SortedMap<NodeId, Arc<EndpointSet>>,
    routes: Option<Arc<Routes>>,
    certificates: Arc<Vec<Credential>>,
}

impl Knowledge {
    /// Adds the older knowledge that this does not replace.
    fn or(&self, older: &Self) -> Self {
        let mut reports = older.reports.clone();
        reports.extend(
            self.reports
                .iter()
                .map(|(node, it)| (*node, Arc::clone(it))),
        );
        let routes = match (&self.routes, &older.routes) {
            (Some(new), Some(old)) => {
                let mut all = Routes::clone(new);
                let missing = old
                    .jobs
                    .iter()
                    .filter(|it| new.jobs.iter().all(|new| new.job != it.job));
                all.jobs.extend(missing.cloned());
                Some(Arc::new(all))
            }
            (new, old) => new.as_ref().or(old.as_ref()).cloned(),
        };
        let missing = older
            .certificates
            .iter()
            .filter(|it| !self.certificates.contains(it));
        let certificates = match older.certificates.is_empty() {
            true => Arc::clone(&self.certificates),
            false => Arc::new(missing.chain(&*self.certificates).cloned().collect()),
        };
        Self {
            reports,
            routes,
            certificates,
        }
    }
}

/// An open descriptor.
struct Entry {
    descriptor: OwnedFd,
    role: Role,
    /// Stops serving it.
    _serving: DropGuard,
}

/// The parts that need the node's key.
struct Parts {
    router: Arc<Router>,
    ingress: Ingress,
}

#[derive(Default)]
struct Process {
    daemon: Arc<Daemon>,
    parts: Option<Parts>,
    kept: SortedMap<Label, Entry>,
    cluster: Arc<Cluster>,
    present: Knowledge,
    /// That of the previous daemon, and the time until which it applies.
    previous: (Knowledge, Option<Instant>),
    /// The last result of [`Process::publish`].
    published: Knowledge,
    is_modified: bool,
    is_draining: bool,
}

/// Why the proxy stops serving a daemon.
enum End {
    Disconnected,
    Replaced(UnixStream),
    Done,
}

/// The next daemon. Other users are refused.
async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((socket, _))
                if socket
                    .peer_cred()
                    .is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw()) =>
            {
                return socket;
            }
            _ => sleep(CHECK_INTERVAL / 10).await,
        }
    }
}

impl Process {
    async fn run(mut self, listener: UnixListener, socket: &Path) -> io::Result<()> {
        let mut next = self.await_daemon(&listener, socket).await;
        while let Some(daemon) = next {
            let end = self.serve(daemon, &listener).await?;
            self.daemon.detach();
            next = match end {
                End::Disconnected => self.await_daemon(&listener, socket).await,
                End::Replaced(daemon) => Some(daemon),
                End::Done => None,
            };
        }
        Ok(())
    }

    /// `None` if the proxy should exit instead.
    async fn await_daemon(&mut self, listener: &UnixListener, socket: &Path) -> Option<UnixStream> {
        // An injected fault ends with its daemon.
        Arc::make_mut(&mut self.cluster).impairment = None;
        self.publish();
        let mut deadline = Some(Instant::now() + ORPHAN_TIMEOUT);
        loop {
            if let Ok(daemon) = timeout(CHECK_INTERVAL, accept(listener)).await {
                return Some(daemon);
            }
            if deadline.take_if(|at| *at <= Instant::now()).is_some() {
                // The namespaces carry the open connections.
                self.kept
                    .retain(|label, _| matches!(label, Label::Namespace(_)));
                (self.present, self.previous) = Default::default();
                self.publish();
            }
            let is_deleted = socket.try_exists().is_ok_and(|exists| !exists);
            let is_useless = deadline.is_none() || self.is_draining || self.parts.is_none();
            if is_deleted || is_useless && self.is_idle() {
                return None;
            }
        }
    }

    fn is_idle(&self) -> bool {
        let open = |it: &Parts| {
            it.router.inbound.open() + it.router.outbound.open() + it.ingress.connections()
        };
        self.parts.as_ref().is_none_or(|it| open(it) == 0)
    }

    async fn serve(&mut self, daemon: UnixStream, listener: &UnixListener) -> io::Result<End> {
        let (mut reader, mut writer) = channel::split(daemon);
        let kept = self
            .kept
            .iter()
            .filter_map(|(label, it)| Some((*label, it.descriptor.try_clone().ok()?)));
        let kept = Vec::from_iter(kept);
        let hello = Hello {
            pid: std::process::id(),
            program: Program::own(),
            is_draining: self.is_draining,
        };
        let mut notices = self.daemon.attach();
        let write = async {
            for (label, descriptor) in kept {
                writer
                    .send(&Notice::Descriptor(label), &[descriptor])
                    .await?;
            }
            writer.tell(&Notice::Hello(hello)).await?;
            while let Some(notice) = notices.recv().await {
                timeout(WRITE_TIMEOUT, writer.tell(&notice)).await??;
            }
            io::Result::Ok(())
        };
        tokio::pin!(write);
        let end = tokio::select! {
            biased;
            end = self.obey(&mut reader) => end?,
            _ = &mut write => End::Disconnected,
            daemon = accept(listener) => End::Replaced(daemon),
        };
        if matches!(end, End::Done) {
            self.report_usage(u64::MAX);
            self.daemon.detach();
            let _ = timeout(CHECK_INTERVAL, write).await;
        }
        Ok(end)
    }

    async fn obey(&mut self, reader: &mut Reader) -> io::Result<End> {
        let mut check = Instant::now();
        loop {
            let rejoined_at = self.previous.1;
            tokio::select! {
                order = reader.next() => match order {
                    Ok((Order::Exit, _)) => break,
                    Ok((order, descriptors)) => self.apply(order, descriptors)?,
                    Err(_) => return Ok(End::Disconnected),
                },
                () = sleep_until(rejoined_at.unwrap_or(check)), if rejoined_at.is_some() => {
                    (self.previous, self.is_modified) = (Default::default(), true);
                }
                () = sleep_until(check), if self.is_draining => {
                    if self.is_idle() {
                        return Ok(End::Done);
                    }
                    check = Instant::now() + CHECK_INTERVAL;
                }
            }
            if self.is_modified && !reader.has_more() {
                self.publish();
            }
        }
        self.kept.clear();
        if let Some(parts) = &self.parts {
            let _ = timeout(SHUTDOWN_TIMEOUT, parts.ingress.close()).await;
        }
        Ok(End::Done)
    }

    fn apply(&mut self, order: Order, mut descriptors: Vec<OwnedFd>) -> io::Result<()> {
        self.is_modified |= matches!(
            order,
            Order::Report(..) | Order::Cluster(_) | Order::Routes(_) | Order::Certificates(_)
        );
        if self.is_modified && !descriptors.is_empty() {
            // The descriptor's first connection needs the state that came before it.
            self.publish();
        }
        match order {
            Order::Begin(seed) => self.begin(&seed)?,
            Order::Keep(label, role) => {
                let descriptor = descriptors
                    .pop()
                    .ok_or_else(|| io::Error::other("too many files are open"));
                if let Err(error) = descriptor.and_then(|it| self.keep(label, role, it)) {
                    tracing::error!(?label, %error, "cannot serve a listener");
                }
            }
            Order::Close(label) => drop(self.kept.remove(&label)),
            Order::Report(node, report) => {
                self.previous.0.reports.remove(&node);
                self.present.reports.remove(&node);
                self.present.reports.extend(report.map(|it| (node, it)));
            }
            Order::Cluster(cluster) => self.cluster = cluster,
            Order::Routes(routes) => self.present.routes = Some(routes),
            Order::Certificates(certificates) => self.present.certificates = certificates,
            Order::Link => self.take_link(descriptors),
            Order::Answer(number, answer) => self
                .daemon
                .answer(number, answer.map(|it| (it, descriptors.pop()))),
            Order::Measure(request) => self.report_usage(request),
            Order::Drain | Order::Exit => {
                self.is_draining = true;
                self.kept.clear();
                self.parts
                    .iter()
                    .for_each(|it| it.router.links.draining.cancel());
            }
        }
        Ok(())
    }

    fn begin(&mut self, seed: &[u8; 32]) -> io::Result<()> {
        let known = std::mem::take(&mut self.present).or(&self.previous.0);
        self.previous = (known, Some(Instant::now() + REJOIN_TIME));
        if let Some(parts) = &self.parts {
            if parts.router.me != Ed25519::from_seed(seed).node() {
                return Err(io::Error::other("the node has a new key"));
            }
        } else {
            let router = Arc::new(Router::new(seed, Arc::clone(&self.daemon))?);
            starling_spawn::spawn(wait::keep_awake(Arc::clone(&router)));
            let ingress = Ingress::new(Arc::clone(&router));
            self.parts = Some(Parts { router, ingress });
        }
        Ok(())
    }

    /// Compiles the state for the connections.
    fn publish(&mut self) {
        self.is_modified = false;
        let Some(Parts { router, ingress }) = &self.parts else {
            return;
        };
        let (known, mut state) = (
            self.present.or(&self.previous.0),
            State::clone(&router.state()),
        );
        state.cluster = Arc::clone(&self.cluster);
        state.view = Arc::new(View::new(known.reports.clone()));
        if known.routes != self.published.routes {
            state.routes = known.routes.as_deref().map(|it| Arc::new(Table::new(it)));
        }
        if known.certificates != self.published.certificates {
            ingress.set_certificates(&known.certificates);
        }
        router.update(state);
        self.published = known;
    }

    fn keep(&mut self, label: Label, role: Role, descriptor: OwnedFd) -> io::Result<()> {
        let inode = |descriptor: &OwnedFd| rustix::fs::fstat(descriptor).map(|it| it.st_ino);
        let is_same = |it: &Entry| it.role == role && inode(&it.descriptor) == inode(&descriptor);
        let Some(parts) = self
            .parts
            .as_ref()
            .filter(|_| !self.kept.get(&label).is_some_and(is_same))
        else {
            return Ok(());
        };
        let (stop, router) = (CancellationToken::new(), Arc::clone(&parts.router));
        let listener = || TcpListener::from_std(descriptor.try_clone()?.into());
        let until = stop.clone();
        match role.clone() {
            Role::Unused => {}
            Role::Service(Transport::Tcp, to) => {
                starling_spawn::spawn(
                    until.run_until_cancelled_owned(Proxy { router, to }.serve(listener()?)),
                );
            }
            Role::Service(Transport::Udp, to) => {
                let socket = UdpSocket::from_std(descriptor.try_clone()?.into())?;
                starling_spawn::spawn(
                    until.run_until_cancelled_owned(datagrams::serve(Proxy { router, to }, socket)),
                );
            }
            Role::Ingress(port) => parts.ingress.serve(listener()?, port, until)?,
        }
        let _serving = stop.drop_guard();
        self.kept.insert(
            label,
            Entry {
                descriptor,
                role,
                _serving,
            },
        );
        Ok(())
    }

    fn take_link(&self, descriptors: Vec<OwnedFd>) {
        let Some(Parts { router, .. }) = &self.parts else {
            return;
        };
        let mut streams = descriptors
            .into_iter()
            .map(|it| TcpStream::from_std(it.into()));
        match streams.next() {
            Some(Ok(stream)) => router.accept_link(stream),
            _ => tracing::warn!("a connection was dropped, because too many files are open"),
        }
    }

    fn report_usage(&self, request: u64) {
        let usage = self.parts.as_ref().map(|Parts { router, ingress }| Usage {
            placements: router.meters.take(Instant::now()),
            inbound: router.inbound.take_load(),
            outbound: router.outbound.take_load(),
            ingress: ingress.take_load(),
            answers: ingress.take_answers(),
        });
        self.daemon
            .tell(Notice::Usage(request, usage.unwrap_or_default()));
    }
}
