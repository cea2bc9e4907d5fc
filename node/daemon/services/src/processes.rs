//! Service access for process tasks. Each service that a job names gets a loopback address, the same on all nodes, with
//! one fixed port. Using the service's own port would conflict with its tasks, which may be placed on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use starling_engine::Engine;
use starling_wire::{JobSpec, Transport};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::addresses::number_of;
use crate::endpoint::{Service, ServiceQuery};
use crate::handover::Listener;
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
}

impl Named {
    /// Parses `db`, `db:5432`, or `shop/db` for a service in another project.
    fn new(job: &JobSpec, text: &str) -> Self {
        let (project, name) = text.split_once('/').unwrap_or((&job.project, text));
        let with_port = name.rsplit_once(':');
        let with_port = with_port.and_then(|(name, port)| Some((name, port.parse().ok()?)));
        let (name, port) = with_port.unwrap_or((name, 0));
        Self {
            project: project.to_owned(),
            name: name.to_owned(),
            port,
        }
    }

    fn all(job: &JobSpec) -> impl Iterator<Item = Self> {
        job.services.iter().map(|text| Self::new(job, text))
    }

    fn address(&self) -> SocketAddrV4 {
        let text = format!("{}/{}:{}", self.project, self.name, self.port);
        let address = FIRST + 1 + number_of(&text) % COUNT;
        SocketAddrV4::new(address.into(), PORT)
    }

    fn variable(&self) -> String {
        let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let name: String = self.name.chars().map(letter).collect();
        format!("{VARIABLE}{}", name.to_ascii_uppercase())
    }
}

/// The environment variables with the addresses of the services that a job names.
pub fn variables(job: &JobSpec) -> impl Iterator<Item = (String, String)> {
    Named::all(job).map(|named| (named.variable(), named.address().to_string()))
}

/// The loopback proxies for process tasks. Clones share their state.
#[derive(Clone)]
pub struct ForProcesses {
    proxies: Proxies,
    /// `None` where binding failed, which is logged once.
    open: Arc<Mutex<BTreeMap<Named, Option<AbortOnDropHandle<()>>>>>,
}

impl ForProcesses {
    pub(crate) fn new(proxies: Proxies) -> Self {
        Self {
            proxies,
            open: Arc::default(),
        }
    }

    /// Starts the proxies for the services that a job names. Call this before its processes start.
    pub fn give(&self, job: &JobSpec) {
        for named in Named::all(job) {
            self.proxies.directory().follow();
            let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
            open.entry(named).or_insert_with_key(|named| {
                let log = |error: &io::Error| {
                    let (name, address) = (&named.name, named.address());
                    tracing::warn!(%error, %address, "cannot listen for service {name}; local processes cannot reach it");
                };
                self.listen(named).inspect_err(log).ok()
            });
        }
    }

    fn listen(&self, named: &Named) -> io::Result<AbortOnDropHandle<()>> {
        let (transport, at) = (Transport::Tcp, named.address());
        let bind = || Listener::bind(transport, at);
        let listener = self.proxies.handover().listener(0, transport, at, bind)?;
        let service = Service::Job {
            project: named.project.clone(),
            name: named.name.clone(),
        };
        let proxy = self
            .proxies
            .to(ServiceQuery::from(service), named.port, MACHINE);
        Ok(AbortOnDropHandle::new(tokio::spawn(proxy.serve(listener)?)))
    }

    /// Starts the proxies for tasks from an earlier daemon, and stops those that no local job names any more.
    pub(crate) async fn keep(self) {
        let named = |engine: &Engine| {
            let jobs = engine.hosted().filter_map(|hosted| hosted.spec);
            let jobs = jobs.filter(|job| !job.services.is_empty());
            jobs.cloned().collect::<Vec<JobSpec>>()
        };
        let mut idle = BTreeSet::new();
        loop {
            if let Ok(jobs) = self.proxies.directory().engine().read(named).await {
                jobs.iter().for_each(|job| self.give(job));
                let named: BTreeSet<Named> = jobs.iter().flat_map(Named::all).collect();
                let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
                // Stop a proxy only after two idle checks, because a job that just started may be missing from this
                // read.
                open.retain(|service, _| named.contains(service) || !idle.contains(service));
                idle = open.keys().cloned().collect();
                idle.retain(|service| !named.contains(service));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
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
        let variables = |services: &[&str]| variables(&job(services)).collect::<Vec<_>>();
        let [db, other, port] = &variables(&["db", "zoo/web-front", "db:5432"])[..] else {
            panic!("three were named");
        };
        assert_eq!(db.0, "STARLING_SERVICE_DB");
        assert_eq!(other.0, "STARLING_SERVICE_WEB_FRONT");
        assert_eq!(port.0, db.0);
        assert_ne!(port.1, db.1);
        assert_eq!(variables(&["shop/db"])[0], *db);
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
            } = Named::new(&job(&[]), text);
            format!("{project} {name} {port}")
        };
        assert_eq!(named("db"), "shop db 0");
        assert_eq!(named("zoo/db:80"), "zoo db 80");
        assert_eq!(named("db:x"), "shop db:x 0");
    }
}
