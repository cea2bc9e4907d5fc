//! Manages the certificates of published names. One node orders each certificate and the others fetch it from that
//! node. Events warn of certificates that are about to expire.

mod orders;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use starling_api::{Event, EventKind};
use starling_engine::Engine;
use starling_gossip::MemberState;
use starling_peer::{ask, call};
use starling_secrets::INGRESS_GRANT;
use starling_sorted::{SortedMap, SortedSet};
use starling_views::views;
use starling_wire::NodeId;
use tokio::time::{Instant, sleep};

use crate::acme::Authority;
use crate::certificate::Certificate;
use crate::certificates::{CertificateDir, Certificates, OwnCertificates};
use crate::local::LocalNode;
use crate::schedule::{acting_orderer, expires_soon, is_obsolete, orderer};
use crate::{CERTIFIED, Ingress, LABEL};
use orders::Orders;

/// Interval of the maintenance loop.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the user's certificate files are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between expiry warnings for a certificate, in seconds.
const WARNING_INTERVAL: u64 = 86_400;

/// The user's certificate directory.
struct OwnDirectory {
    path: PathBuf,
    contents: Arc<OwnCertificates>,
    read_at: Instant,
    /// The problems that an event has reported.
    reported: Option<String>,
}

pub(crate) struct CertificateManager {
    ingress: Ingress,
    local: LocalNode,
    dir: CertificateDir,
    own: Option<OwnDirectory>,
    /// `None` if this node orders no certificates.
    orders: Option<Orders>,
    /// The expiry of the last certificate that was fetched from each node for each host.
    fetched: SortedMap<(String, NodeId), u64>,
    /// The time of the last expiry warning for each certificate.
    warned_at: SortedMap<String, u64>,
}

impl CertificateManager {
    /// Reads the stored and the user's certificates, so that they are there for the first client.
    pub(crate) fn new(
        ingress: Ingress,
        local: LocalNode,
        dir: CertificateDir,
        own: Option<PathBuf>,
        authority: Option<Authority>,
    ) -> Self {
        let certificates = ingress.certificates();
        for (host, certificate) in dir.load() {
            certificates.add_ordered(host, certificate);
        }
        let own = own.map(|path| {
            let contents = OwnCertificates::read(&path, &OwnCertificates::default());
            certificates.set_own(contents.certificates());
            OwnDirectory {
                path,
                contents: Arc::new(contents),
                read_at: Instant::now(),
                reported: None,
            }
        });
        Self {
            orders: authority.map(|authority| Orders::new(authority, certificates.clone())),
            ingress,
            local,
            dir,
            own,
            fetched: SortedMap::new(),
            warned_at: SortedMap::new(),
        }
    }

    fn now(&self) -> u64 {
        let clock = self.local.clock;
        clock.dates().millis(clock.now()) / 1_000
    }

    /// Runs until the daemon exits.
    pub(crate) async fn run(mut self) {
        if let Some(orders) = &mut self.orders {
            orders.update_contact();
        }
        loop {
            sleep(POLL_INTERVAL).await;
            self.read_own().await;
            if !self.local.secrets.may_serve_tls() {
                self.forget_where(|_, _| true);
                self.fetched.clear();
                self.warn_of_expiry(&SortedSet::new()).await;
                continue;
            }
            let read_nodes = |engine: &Engine| {
                let name = views::node_ref(engine, &engine.gossip().me()).name;
                (name, ingress_nodes(engine), orderers(engine))
            };
            let Ok((name, (me, others), orderers)) = self.local.handle.read(read_nodes).await
            else {
                continue;
            };
            let (restored, all) = (
                std::mem::take(&mut *self.ingress.restored()),
                self.ingress.certificates(),
            );
            for (host, certificate) in restored {
                if Some(certificate.validity) > all.ordered_for(&host).map(|it| it.validity) {
                    store(&self.dir, all, host, certificate);
                }
            }
            let hosts = self.hosts();
            self.fetch_from(&others, &hosts).await;
            self.order(&name, me, &orderers, &hosts).await;
            let nodes: Vec<NodeId> = others.into_iter().chain([me]).collect();
            self.warn_of_expiry(&hosts_of(me, &nodes, &hosts)).await;
            self.forget(&hosts, &nodes);
        }
    }

    /// The names that need a certificate, including those that were published recently.
    fn hosts(&self) -> BTreeSet<String> {
        self.ingress
            .certificates()
            .needed(self.ingress.hosts().all(), self.now())
    }

    /// Reloads the user's certificate directory when that is due, and reports its problems when they change.
    async fn read_own(&mut self) {
        let Some(own) = &mut self.own else {
            return;
        };
        if own.read_at.elapsed() >= RELOAD_INTERVAL {
            own.read_at = Instant::now();
            let (path, previous) = (own.path.clone(), Arc::clone(&own.contents));
            let read = move || OwnCertificates::read(&path, &previous);
            if let Ok(contents) = starling_spawn::spawn_blocking(read).await {
                self.ingress.certificates().set_own(contents.certificates());
                own.contents = Arc::new(contents);
            }
        }
        let report = own.contents.report(&own.path);
        self.local.handle.notes().certificates_error = report
            .clone()
            .filter(|_| own.contents.certificates().is_empty());
        let previous = std::mem::replace(&mut own.reported, report.clone());
        if let Some(report) = report.filter(|report| Some(report) != previous.as_ref()) {
            let text = format!("certificates: {report}");
            self.emit_event(EventKind::Certificate, text).await;
        }
    }

    /// Adopts the certificates of other nodes that were issued later than the local ones. The expiry does not decide,
    /// because the successor of a revoked certificate may have a shorter lifetime.
    async fn fetch_from(&mut self, others: &[NodeId], hosts: &BTreeSet<String>) {
        let (certificates, net) = (self.ingress.certificates(), &*self.local.net);
        for node in others {
            let request = call::Certificates;
            let theirs = ask(net, *node, &request).await;
            for (host, expiry) in theirs.unwrap_or_default() {
                let current = certificates.ordered_for(&host).map(|it| it.validity);
                let source = (host.clone(), *node);
                if !hosts.contains(&host)
                    || current.is_some_and(|(_, until)| until == expiry)
                    || self.fetched.get(&source) == Some(&expiry)
                {
                    continue;
                }
                let request = call::Certificate(host.clone());
                let Ok(Some(pem)) = ask(net, *node, &request).await else {
                    continue;
                };
                self.fetched.insert(source, expiry);
                if let Ok(certificate) = Certificate::read(pem)
                    && certificate.is_for(&host)
                    && Some(certificate.validity) > current
                {
                    tracing::info!(host, node = %node.short(), "fetched a certificate from another node");
                    store(&self.dir, certificates, host, certificate);
                }
            }
        }
    }

    /// Handles a finished exchange with the CA, and starts the next one.
    async fn order(&mut self, name: &str, me: NodeId, nodes: &[NodeId], hosts: &BTreeSet<String>) {
        let now = self.now();
        let Some(orders) = &mut self.orders else {
            return;
        };
        let mine = hosts_of(me, nodes, hosts);
        let mut reports = orders.unsupported(&mine, now);
        reports.extend(orders.finish(name, now).await);
        if orders.is_idle(now) {
            let due = Vec::from_iter(hosts.iter().filter(|host| orders.is_due(host, now)));
            let mut next = due.iter().find(|host| mine.contains(**host));
            if next.is_none() && !due.is_empty() {
                let nodes = abilities(&self.local, me, nodes).await;
                let is_mine = |host: &&&String| acting_orderer(host, &nodes) == Some(me);
                next = due.iter().find(is_mine);
            }
            match next {
                Some(host) => orders.order((*host).clone(), &self.local.secrets),
                None => orders.check_renewals(hosts, now),
            }
        }
        for (kind, text) in reports {
            self.emit_event(kind, text).await;
        }
    }

    /// Warns once a day about each expiring certificate. For an ordered certificate, only the host's elected node
    /// warns.
    async fn warn_of_expiry(&mut self, mine: &SortedSet<&String>) {
        let now = self.now();
        let certificates = self.ingress.certificates();
        let ordered = certificates.ordered().into_iter();
        let ordered = ordered.filter(|(host, _)| mine.contains(host));
        let own = certificates.own().into_iter().map(|own| (own.names(), own));
        let expiring = ordered.chain(own);
        let expiring = expiring.filter(|(_, one)| expires_soon(one.validity, now));
        let due: Vec<(String, u64)> = expiring
            .filter(|(_, one)| certificates.is_served(one))
            .map(|(name, one)| (name, one.validity.1))
            .collect();
        self.warned_at.retain(|name, warned_at| {
            now < *warned_at + WARNING_INTERVAL && due.iter().any(|(due, _)| due == name)
        });
        for (name, until) in due {
            if self.warned_at.contains_key(&name) {
                continue;
            }
            let text = match until.saturating_sub(now) / 86_400 {
                _ if until <= now => format!("the certificate for {name} has expired"),
                0 => format!("the certificate for {name} expires today"),
                days => format!("the certificate for {name} expires in {days} days"),
            };
            self.warned_at.insert(name, now);
            self.emit_event(EventKind::CertificateEnds, text).await;
        }
    }

    /// Deletes long-expired certificates of names that are no longer published.
    fn forget(&mut self, hosts: &BTreeSet<String>, nodes: &[NodeId]) {
        let now = self.now();
        self.fetched
            .retain(|(host, node), _| hosts.contains(host) && nodes.contains(node));
        self.forget_where(|host, it| !hosts.contains(host) && is_obsolete(it.validity, now));
    }

    /// Stops serving ordered certificates, and deletes their keys.
    fn forget_where(&mut self, is_unwanted: impl Fn(&String, &Certificate) -> bool) {
        for (host, certificate) in self.ingress.certificates().ordered() {
            if is_unwanted(&host, &certificate) {
                self.ingress.certificates().forget_ordered(&host);
                self.dir.remove(&host);
                if let Some(orders) = &mut self.orders {
                    orders.forget(&host);
                }
            }
        }
    }

    async fn emit_event(&self, kind: EventKind, message: String) {
        tracing::info!("{message}");
        let me = |engine: &Engine| views::node_ref(engine, &engine.gossip().me());
        let Ok(node) = self.local.handle.read(me).await else {
            return;
        };
        let clock = self.local.clock;
        let event = Event {
            seq: 0,
            at_ms: clock.now().as_millis(),
            node,
            kind,
            job: None,
            task: None,
            subject: None,
            message,
        };
        let events = &self.local.handle.events;
        events.push(event, clock.dates(), (None, None));
    }
}

fn store(dir: &CertificateDir, all: &Certificates, host: String, certificate: Certificate) {
    if let Err(error) = dir.store(&host, &certificate.pem) {
        tracing::warn!(host, error, "cannot store a certificate on disk");
    }
    all.add_ordered(host, certificate);
}

/// The hosts for which `me` is elected among `nodes`.
fn hosts_of<'a>(
    me: NodeId,
    nodes: &[NodeId],
    hosts: &'a BTreeSet<String>,
) -> SortedSet<&'a String> {
    let is_mine = |host: &&String| orderer(host, nodes) == Some(me);
    hosts.iter().filter(is_mine).collect()
}

/// Each node with its report of whether it can order certificates, given that this node can.
async fn abilities(local: &LocalNode, me: NodeId, nodes: &[NodeId]) -> Vec<(NodeId, Option<bool>)> {
    let request = &call::CanOrder;
    let queries = nodes.iter().copied().map(|node| async move {
        if node == me {
            return (node, Some(true));
        }
        (node, ask(&*local.net, node, request).await.ok())
    });
    join_all(queries).await
}

/// The live nodes that order certificates.
pub fn orderers(engine: &Engine) -> Vec<NodeId> {
    let members = engine.gossip().members().filter(|member| {
        let role = member.fixed.and_then(|fixed| fixed.labels.get(LABEL));
        member.state == MemberState::Alive
            && role.is_some_and(|role| role == CERTIFIED)
            && engine.roster().granted(&member.node, INGRESS_GRANT)
    });
    members.map(|member| member.node).collect()
}

/// This node, and the other live ingress nodes. A worker counts only if it was granted the label.
pub(crate) fn ingress_nodes(engine: &Engine) -> (NodeId, Vec<NodeId>) {
    let me = engine.gossip().me();
    let others = engine.gossip().members().filter(|member| {
        let has_role = |fixed: &starling_wire::NodeStatic| fixed.labels.contains_key(LABEL);
        member.node != me
            && member.state == MemberState::Alive
            && member.fixed.is_some_and(has_role)
            && engine.roster().granted(&member.node, INGRESS_GRANT)
    });
    (me, others.map(|member| member.node).collect())
}
