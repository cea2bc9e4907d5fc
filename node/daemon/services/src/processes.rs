//! Service access for process tasks. Each service that a job names gets a loopback address, the same on all nodes, with
//! one fixed port. Using the service's own port would conflict with its tasks, which may be placed on this node.
//!
//! If another daemon on the machine has that address, this node uses one of its own. A file records the choice, because
//! running processes keep their address when the daemon restarts.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use starling_engine::Engine;
use starling_exec::IsolatedTasks;
use starling_proxy::protocol::Label;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobSpec, NodeId, Transport};

use crate::addresses::number_of;
use crate::descriptors::{Registered, bind};
use crate::endpoint::{Service, ServiceQuery};
use crate::proxies::{Proxies, Subnet};

/// The prefix of the environment variables with service addresses.
const VARIABLE: &str = "STARLING_SERVICE_";
/// The port of all these addresses.
const PORT: u16 = 4311;
/// The base of the address range 127.128.0.0/9, and its size without the first and last address.
const FIRST: u32 = 0x7f80_0000;
const COUNT: u32 = (1 << 23) - 2;
/// Only local programs may connect.
const MACHINE: Subnet = Subnet {
    address: Ipv4Addr::LOCALHOST,
    prefix: 8,
};
/// Interval between checks of the services that local processes use.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A service and port that a job names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Named {
    project: String,
    name: String,
    /// 0 selects the tasks' first port.
    port: u16,
    /// The user of the client's project, if it is isolated. The firewall reserves the address for that user.
    client: Option<u32>,
}

impl Named {
    /// Parses `db`, `db:5432`, or `shop/db` for a service in another project.
    fn new(job: &JobSpec, text: &str, client: Option<u32>) -> Self {
        let (project, name) = text.split_once('/').unwrap_or((&job.project, text));
        let with_port = name.rsplit_once(':');
        let with_port = with_port.and_then(|(name, port)| Some((name, port.parse().ok()?)));
        let (name, port) = with_port.unwrap_or((name, 0));
        Self {
            project: project.to_owned(),
            name: name.to_owned(),
            port,
            client,
        }
    }

    fn all(job: &JobSpec, client: Option<u32>) -> impl Iterator<Item = Self> {
        job.services
            .iter()
            .map(move |text| Self::new(job, text, client))
    }

    /// The address on one node, or the usual one.
    fn address(&self, node: Option<NodeId>) -> SocketAddrV4 {
        let node = node.map(|it| format!("@{it}")).unwrap_or_default();
        let client = self.client.map(|it| format!("+{it}")).unwrap_or_default();
        let text = format!("{}/{}:{}{node}{client}", self.project, self.name, self.port);
        let address = FIRST + 1 + number_of(&text) % COUNT;
        SocketAddrV4::new(address.into(), PORT)
    }

    fn variable(&self) -> String {
        let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let name: String = self.name.chars().map(letter).collect();
        format!("{VARIABLE}{}", name.to_ascii_uppercase())
    }
}

/// The proxy for a service cannot be started.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen at {address} for service {name}: {cause}; check that no program uses port {PORT} on all addresses"
)]
pub struct ListenError {
    name: String,
    address: SocketAddrV4,
    cause: io::Error,
}

/// A running proxy and its address.
type Open = (SocketAddrV4, Registered);

/// The loopback proxies for process tasks. Clones share their state.
#[derive(Clone)]
pub struct ForProcesses {
    proxies: Proxies,
    open: Arc<Mutex<SortedMap<Named, Open>>>,
    /// The proxies that running tasks need, and that could not be started at the last check.
    blocked: Arc<Mutex<SortedSet<Named>>>,
}

impl ForProcesses {
    pub(crate) fn new(proxies: Proxies) -> Self {
        Self {
            proxies,
            open: Arc::default(),
            blocked: Arc::default(),
        }
    }

    /// Starts the proxies for the services that a job names, and returns the environment variables with their addresses.
    /// `client` is the user of the job's project, if it is isolated.
    pub fn give(
        &self,
        job: &JobSpec,
        client: Option<u32>,
    ) -> Result<Vec<(String, SocketAddrV4)>, ListenError> {
        let variable = |named: Named| {
            let address = match self.start(&named) {
                // Running tasks cannot follow a change of the address.
                Err(error)
                    if error.cause.kind() == io::ErrorKind::AddrInUse
                        && !self.blocked().contains(&named) =>
                {
                    let file = self.conflict_file(&named);
                    let saved = file
                        .parent()
                        .map_or(Ok(()), fs::create_dir_all)
                        .and_then(|()| fs::write(&file, ""));
                    saved.map_err(|cause| ListenError { cause, ..error })?;
                    self.start(&named)
                }
                other => other,
            };
            Ok((named.variable(), address?))
        };
        Named::all(job, client).map(variable).collect()
    }

    /// The port of the proxies, if one that a running task needs cannot listen.
    pub fn blocked_port(&self) -> Option<u16> {
        (!self.blocked().is_empty()).then_some(PORT)
    }

    fn blocked(&self) -> MutexGuard<'_, SortedSet<Named>> {
        self.blocked.lock()
    }

    fn conflict_file(&self, named: &Named) -> PathBuf {
        self.proxies.conflict_file(*named.address(None).ip())
    }

    /// Starts a proxy unless it runs, and returns its address.
    fn start(&self, named: &Named) -> Result<SocketAddrV4, ListenError> {
        let directory = self.proxies.directory();
        directory.follow();
        let mut open = self.open.lock();
        if let Some((address, _)) = open.get(named) {
            return Ok(*address);
        }
        let address = named.address(self.conflict_file(named).exists().then(|| directory.me()));
        let proxy = self.listen(named, address).map_err(|cause| ListenError {
            name: named.name.clone(),
            address,
            cause,
        })?;
        open.insert(named.clone(), (address, proxy));
        Ok(address)
    }

    fn listen(&self, named: &Named, at: SocketAddrV4) -> io::Result<Registered> {
        let transport = Transport::Tcp;
        let label = Label::Listener(0, transport, at);
        let listener = self
            .proxies
            .descriptors()
            .listener(label, || bind(transport, at))?;
        let service = Service::Job {
            project: named.project.clone(),
            name: named.name.clone(),
        };
        listener.serve(self.proxies.to(
            ServiceQuery::from(service),
            (transport, named.port),
            MACHINE,
        ));
        Ok(listener)
    }

    /// Starts the proxies for tasks from an earlier daemon, and stops those that no local job names any more.
    pub(crate) async fn keep(self) {
        let isolated = Arc::clone(self.proxies.directory().local().isolated());
        let (mut idle, mut pace) = (SortedSet::new(), self.proxies.directory().engine().pace());
        loop {
            let isolated = Arc::clone(&isolated);
            let read = move |engine: &Engine| in_use(engine, &isolated);
            if let Ok(named) = self.proxies.directory().engine().read(read).await {
                let mut failing = SortedSet::new();
                for (service, is_running) in &named {
                    if let Err(error) = self.start(service)
                        && *is_running
                    {
                        if !self.blocked().contains(service) {
                            tracing::warn!("{error}");
                        }
                        failing.insert(service.clone());
                    }
                }
                *self.blocked() = failing;
                let mut open = self.open.lock();
                // Stop a proxy only after two idle checks, because a job that just started may be missing from this
                // read.
                open.retain(|service, _| named.contains_key(service) || !idle.contains(service));
                idle = open.keys().cloned().collect();
                idle.retain(|service| !named.contains_key(service));
            }
            let has_work = !idle.is_empty() || self.blocked_port().is_some();
            pace.next(POLL_INTERVAL, has_work).await;
        }
    }
}

/// The services that the processes on this node name, each with whether one of those processes runs.
fn in_use(engine: &Engine, isolated: &IsolatedTasks) -> SortedMap<Named, bool> {
    let mut named = SortedMap::new();
    for hosted in engine.hosted() {
        let Some(job) = hosted.spec.filter(|job| !job.services.is_empty()) else {
            continue;
        };
        let user = engine.roster().project_user(&job.project);
        for service in Named::all(job, user) {
            named.entry(service).or_insert(false);
        }
        // Tasks from before the project's isolation have the usual addresses.
        let tasks = engine.held();
        let tasks = tasks.filter(|it| it.task.job == hosted.job && it.runs);
        let users = tasks.map(|it| user.and_then(|_| isolated.project_user((it.task, it.epoch))));
        for user in users.collect::<SortedSet<_>>() {
            named.extend(Named::all(job, user).map(|service| (service, true)));
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(services: &[&str]) -> JobSpec {
        JobSpec {
            project: "shop".into(),
            services: services.iter().map(ToString::to_string).collect(),
            ..JobSpec::default()
        }
    }

    #[test]
    fn variables_contain_deterministic_loopback_addresses() {
        let variable = |it: Named| (it.variable(), it.address(None).to_string());
        let variables = |services: &[&str]| {
            Named::all(&job(services), None)
                .map(variable)
                .collect::<Vec<_>>()
        };
        let [db, other, port] = &variables(&["db", "zoo/web-front", "db:5432"])[..] else {
            panic!("three were named");
        };
        assert_eq!(db.0, "STARLING_SERVICE_DB");
        assert_eq!(other.0, "STARLING_SERVICE_WEB_FRONT");
        assert_eq!(port.0, db.0);
        assert_ne!(port.1, db.1);
        assert_eq!(variables(&["shop/db"])[0], *db);
        let isolated = Named::new(&job(&[]), "db", Some(7));
        assert_ne!(variable(isolated).1, db.1);
        let address: SocketAddrV4 = db.1.parse().unwrap();
        assert!(address.ip().is_loopback() && address.ip().octets()[1] >= 128);
    }

    #[test]
    fn a_name_may_have_a_project_and_a_port() {
        let named = |text| {
            let Named {
                project,
                name,
                port,
                ..
            } = Named::new(&job(&[]), text, None);
            format!("{project} {name} {port}")
        };
        assert_eq!(named("db"), "shop db 0");
        assert_eq!(named("zoo/db:80"), "zoo db 80");
        assert_eq!(named("db:x"), "shop db:x 0");
    }
}
