//! Manages the certificates of published names. One node orders each certificate and the others fetch it from that
//! node. Events warn of certificates that are about to expire.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use starling_api::{Event, EventKind};
use starling_core::convert::presence::span;
use starling_core::convert::views;
use starling_core::peer::{PeerRequest, ask};
use starling_engine::Engine;
use starling_gossip::MemberState;
use starling_wire::NodeId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::acme::Authority;
use crate::certificate::Certificate;
use crate::certificates::{CertificateDir, read_own};
use crate::local::LocalNode;
use crate::schedule::{FailedOrders, expires_soon, is_due, is_obsolete, orderer};
use crate::{CERTIFIED, Ingress, LABEL};
use starling_core::peer::IngressRequest;

/// Interval of the maintenance loop.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the user's certificate files are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The file that records failed orders.
const FAILED_ORDERS_FILE: &str = "tries.json";
/// Interval between expiry warnings for a certificate, in seconds.
const WARNING_INTERVAL: u64 = 86_400;

/// An order in progress.
struct PendingOrder {
    host: String,
    ends: AbortOnDropHandle<Result<Certificate, String>>,
}

pub(crate) struct CertificateManager {
    ingress: Ingress,
    local: LocalNode,
    dir: CertificateDir,
    /// The user's certificate directory.
    own: Option<PathBuf>,
    read_at: Instant,
    /// The CA. `None` if this node orders no certificates.
    authority: Option<Authority>,
    tries: BTreeMap<String, FailedOrders>,
    ordering: Option<PendingOrder>,
    /// The time of the last expiry warning for each certificate.
    warned_at: BTreeMap<String, u64>,
}

impl CertificateManager {
    pub(crate) fn new(
        ingress: Ingress,
        local: LocalNode,
        dir: CertificateDir,
        own: Option<PathBuf>,
        authority: Option<Authority>,
    ) -> Self {
        let tries = dir.read(FAILED_ORDERS_FILE);
        let tries = tries.and_then(|text| serde_json::from_str(&text).ok());
        Self {
            ingress,
            local,
            dir,
            own,
            read_at: Instant::now(),
            authority,
            tries: tries.unwrap_or_default(),
            ordering: None,
            warned_at: BTreeMap::new(),
        }
    }

    fn now(&self) -> u64 {
        let clock = self.local.clock;
        clock.dates().millis(clock.now()) / 1_000
    }

    /// Runs until the daemon exits.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(POLL_INTERVAL).await;
            self.read_own().await;
            let read_nodes = |engine: &Engine| (ingress_nodes(engine), orderers(engine));
            let Ok(((me, others), orderers)) = self.local.handle.read(read_nodes).await else {
                continue;
            };
            let hosts = self.hosts();
            self.fetch_from(&others, &hosts).await;
            self.finish_order().await;
            let nodes: Vec<NodeId> = others.into_iter().chain([me]).collect();
            let of_me = |nodes: &[NodeId]| -> BTreeSet<&String> {
                let is_mine = |host: &&String| orderer(host, nodes) == Some(me);
                hosts.iter().filter(is_mine).collect()
            };
            self.order(&of_me(&orderers));
            self.warn_of_expiry(&of_me(&nodes)).await;
            self.forget(&hosts);
        }
    }

    /// The hosts that were published recently.
    fn hosts(&self) -> BTreeSet<String> {
        let services = &self.local.services;
        let ready = services.endpoints(|task| !task.publish.is_empty());
        let ready = ready.into_iter().map(|located| located.endpoint);
        let sleepers = services.sleepers(|_| true).into_iter();
        let all = ready.chain(sleepers.map(|sleeper| sleeper.endpoint));
        let names = all.flat_map(|endpoint| endpoint.publish);
        self.ingress.names().see(Instant::now(), names)
    }

    /// Reloads the user's certificate directory when that is due.
    async fn read_own(&mut self) {
        let Some(dir) = self
            .own
            .clone()
            .filter(|_| self.read_at.elapsed() >= RELOAD_INTERVAL)
        else {
            return;
        };
        self.read_at = Instant::now();
        let read = tokio::task::spawn_blocking(move || read_own(&dir)).await;
        match read {
            Ok(Ok(own)) => self.ingress.certificates().set_own(own),
            Ok(Err(error)) => {
                tracing::warn!(
                    error,
                    "--certificates: reload failed; still serving the previous certificates"
                );
            }
            Err(_) => {}
        }
    }

    /// Fetches the certificates of other nodes that expire later than the local ones.
    async fn fetch_from(&self, others: &[NodeId], hosts: &BTreeSet<String>) {
        let ordered = self.ingress.certificates().ordered().into_iter();
        let mut known: BTreeMap<String, u64> =
            ordered.map(|(host, one)| (host, one.validity.1)).collect();
        for node in others {
            let ask_for = |request| PeerRequest::Ingress(request);
            let request = ask_for(IngressRequest::Certificates);
            let nodes = ask::<Vec<(String, u64)>>(&self.local.net, *node, &request).await;
            for (host, theirs) in nodes.unwrap_or_default() {
                if !hosts.contains(&host) || Some(&theirs) <= known.get(&host) {
                    continue;
                }
                let request = ask_for(IngressRequest::Certificate(host.clone()));
                let pem = ask::<Option<String>>(&self.local.net, *node, &request).await;
                let read = pem.ok().flatten().map(Certificate::read);
                if let Some(Ok(certificate)) = read.filter(|read| {
                    let is_for = |read: &Certificate| read.is_for(&host);
                    read.as_ref().is_ok_and(is_for)
                }) {
                    tracing::info!(host, node = %node.short(), "fetched a certificate from another node");
                    known.insert(host.clone(), certificate.validity.1);
                    self.store(host, certificate);
                }
            }
        }
    }

    fn store(&self, host: String, certificate: Certificate) {
        if let Err(error) = self.dir.store(&host, &certificate.pem) {
            tracing::warn!(host, error, "cannot store a certificate on disk");
        }
        self.ingress.certificates().add_ordered(host, certificate);
    }

    /// Starts an order for the first certificate that is due, unless one is in progress.
    fn order(&mut self, mine: &BTreeSet<&String>) {
        let (Some(authority), None) = (&self.authority, &self.ordering) else {
            return;
        };
        let now = self.now();
        let own = self.ingress.certificates().own();
        let ordered: BTreeMap<_, _> = self.ingress.certificates().ordered().into_iter().collect();
        let needs_order = |host: &&&String| {
            // A host with an unexpired certificate from the user needs no order.
            let is_owned = own
                .iter()
                .any(|own| own.is_for(host) && own.validity.1 > now);
            let known = ordered.get(**host).map(|one| one.validity);
            let tries = self.tries.get(**host).copied().unwrap_or_default();
            authority.signs(host) && !is_owned && is_due(known, tries, now)
        };
        if let Some(host) = mine.iter().find(needs_order) {
            let order: JoinHandle<_> = tokio::spawn(authority.clone().order((*host).clone()));
            self.ordering = Some(PendingOrder {
                host: (*host).clone(),
                ends: AbortOnDropHandle::new(order),
            });
        }
    }

    /// Handles the result of a finished order.
    async fn finish_order(&mut self) {
        let ended = self
            .ordering
            .take_if(|ordering| ordering.ends.is_finished());
        let Some(PendingOrder { host, ends }) = ended else {
            return;
        };
        let ended = ends.await.unwrap_or_else(|error| Err(error.to_string()));
        let now = self.now();
        let text = match ended {
            Ok(certificate) => {
                let days = certificate.validity.1.saturating_sub(now) / 86_400;
                self.tries.remove(&host);
                self.warned_at.remove(&host);
                self.store(host.clone(), certificate);
                format!("certificate for {host} issued, valid for {days} days")
            }
            Err(error) => {
                let tries = self.tries.entry(host.clone()).or_default();
                tries.fail(now);
                let delay = span(Duration::from_secs(tries.next() - now));
                format!("cannot get a certificate for {host}, retrying in {delay}: {error}")
            }
        };
        self.save_failed_orders();
        self.emit_event(EventKind::Certificate, text).await;
    }

    fn save_failed_orders(&self) {
        let text = serde_json::to_string(&self.tries).unwrap_or_default();
        if let Err(error) = self.dir.write(FAILED_ORDERS_FILE, &text) {
            tracing::warn!(
                error,
                "cannot save the retry state; a restart will retry certificate orders immediately"
            );
        }
    }

    /// Warns once a day about each expiring certificate. For an ordered certificate, only the host's elected node
    /// warns.
    async fn warn_of_expiry(&mut self, mine: &BTreeSet<&String>) {
        let now = self.now();
        let certificates = self.ingress.certificates();
        let ordered = certificates.ordered().into_iter();
        let ordered = ordered.filter(|(host, _)| mine.contains(host));
        let own = certificates.own().into_iter().map(|own| (own.names(), own));
        let due: Vec<(String, u64)> = ordered
            .chain(own)
            .filter(|(name, one)| {
                let warned_at = self.warned_at.get(name).copied();
                expires_soon(one.validity, now)
                    && warned_at.is_none_or(|warned_at| warned_at + WARNING_INTERVAL <= now)
            })
            .map(|(name, one)| (name, one.validity.1))
            .collect();
        for (name, until) in due {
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
    fn forget(&mut self, hosts: &BTreeSet<String>) {
        let now = self.now();
        for (host, certificate) in self.ingress.certificates().ordered() {
            if !hosts.contains(&host) && is_obsolete(certificate.validity, now) {
                self.ingress.certificates().forget_ordered(&host);
                self.dir.remove(&host);
                self.tries.remove(&host);
                self.warned_at.remove(&host);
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

/// The live nodes that order certificates.
fn orderers(engine: &Engine) -> Vec<NodeId> {
    let members = engine.gossip().members().filter(|member| {
        let role = member.fixed.and_then(|fixed| fixed.labels.get(LABEL));
        member.state == MemberState::Alive && role.is_some_and(|role| role == CERTIFIED)
    });
    members.map(|member| member.node).collect()
}

/// This node, and the other live ingress nodes.
pub(crate) fn ingress_nodes(engine: &Engine) -> (NodeId, Vec<NodeId>) {
    let me = engine.gossip().me();
    let others = engine.gossip().members().filter(|member| {
        let has_role = |fixed: &starling_wire::NodeStatic| fixed.labels.contains_key(LABEL);
        member.node != me
            && member.state == MemberState::Alive
            && member.fixed.is_some_and(has_role)
    });
    (me, others.map(|member| member.node).collect())
}
