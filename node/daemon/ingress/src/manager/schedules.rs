//! Certificates are ordered, shared and renewed during crashes and partitions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use starling_net::CallReply;
use starling_peer::PeerRequest;
use starling_peer::reply::respond_with_stream;
use starling_schedules::{Access, Cluster, Node, Protocol, service};
use starling_secrets::{INGRESS_GRANT, Parts, SealingKey, Secrets};
use starling_services::{Directory, Endpoints};
use starling_sorted::SortedSet;
use starling_wire::trust::{Action, NodeRole};
use starling_wire::{NodeId, Time};

use super::CertificateManager;
use crate::acme::Authority;
use crate::certificate::Certificate;
use crate::certificates::CertificateDir;
use crate::published::publish;
use crate::{CERTIFIED, Ingress, LABEL, LocalNode};

starling_schedules::tests!(schedule);

const HOSTS: [&str; 2] = ["a.example.com", "b.example.com"];
const LIFETIME: Duration = Duration::from_secs(24);

/// The host of each order that the CA has received.
type Orders = Arc<Mutex<Vec<String>>>;

#[derive(Clone)]
struct Daemon(Ingress, LocalNode);

impl Protocol for Daemon {
    async fn serve(self, (from, access): (NodeId, Access), request: PeerRequest, reply: CallReply) {
        match request {
            PeerRequest::Ingress(request) => {
                self.0.answer_peer(&self.1, from, request, reply).await
            }
            PeerRequest::Endpoints => {
                let reports = self.1.services.local_endpoints(access == Access::Full);
                respond_with_stream::<Endpoints, _>(reply, reports).await;
            }
            _ => {}
        }
    }
}

fn issue(host: String, now: Time) -> Certificate {
    let mut params = CertificateParams::new([host]).unwrap();
    params.not_before = date_time_ymd(1970, 1, 1) + now.since(Time::ZERO);
    params.not_after = params.not_before + LIFETIME;
    let key = KeyPair::generate().unwrap();
    Certificate::read(key.serialize_pem() + &params.self_signed(&key).unwrap().pem()).unwrap()
}

fn start(node: Node, orders: Orders) -> Daemon {
    let (key, clock) = (SealingKey::from_seed(&node.id.0), node.clock);
    let dir = CertificateDir::open(node.dir.join("ingress"), key.clone()).unwrap();
    let (audit, handle, net) = (node.audit(), node.handle, node.peers);
    let parts = Parts {
        me: node.id,
        key,
        handle: handle.clone(),
        net: net.clone(),
        clock,
        audit,
    };
    let secrets = Secrets::open(&node.dir, parts, &SortedSet::new()).unwrap();
    let (services, watch) = Directory::new(net.clone(), handle.clone(), node.tasks);
    services.follow_as_ingress();
    let (ingress, local) = (
        Ingress::new(),
        LocalNode {
            handle,
            net,
            clock,
            services,
            secrets,
        },
    );
    let authority = Authority {
        directory: String::new(),
        contact: None,
        eab_file: None,
        dir: dir.clone(),
        challenges: ingress.challenges().clone(),
    };
    let published = (ingress.clone(), local.services.clone(), dir.clone());
    let mut manager =
        CertificateManager::new(ingress.clone(), local.clone(), dir, None, Some(authority));
    manager.orders.as_mut().unwrap().issue = Box::new(move |host, _| {
        orders.lock().push(host.clone());
        Box::pin(async move { Ok(issue(host, clock.now())) })
    });
    starling_spawn::spawn(watch);
    starling_spawn::spawn(manager.run());
    starling_spawn::spawn(
        async move { publish(published.0.hosts(), &published.1, &published.2).await },
    );
    Daemon(ingress, local)
}

/// The expiry of a host's certificate on each admin.
fn expiries(cluster: &Cluster<Daemon>, host: &str) -> SortedSet<u64> {
    let admins = cluster
        .daemons()
        .filter(|(node, _)| *node != cluster.worker);
    let held = admins.map(|(_, it)| it.0.certificates().ordered_for(host));
    held.map(|it| it.map_or(0, |it| it.validity.1)).collect()
}

fn schedule(seed: u64) {
    let mut spec = service("web", 2);
    spec.publish = HOSTS
        .map(|host| format!("{host}=80").parse().unwrap())
        .into();
    spec.constraints = spec.implied_constraints();
    let labels = spec.constraints.iter().map(|it| (&*it.key, &*it.values[0]));
    let labels = Vec::from_iter(labels.chain([(LABEL, CERTIFIED)]));
    let orders = Orders::default();
    let received = Arc::clone(&orders);
    let mut cluster = Cluster::new(seed, &labels, move |node| {
        start(node, Arc::clone(&received))
    });
    cluster.world.submit(cluster.admins[0], spec).unwrap();
    (0..10).for_each(|_| cluster.fault());
    cluster.end_faults();
    cluster.within(60, |it| (!it.world.is_formed()).then(|| it.world.views()));
    cluster.within(40, |cluster| {
        let fresh = (cluster.date() + LIFETIME / 2).as_secs();
        let all = HOSTS.map(|host| expiries(cluster, host));
        let has_failed = all
            .iter()
            .any(|it| it.len() > 1 || it.first() < Some(&fresh));
        has_failed.then(|| format!("the nodes have no common, recent certificate: {all:?}"))
    });

    // Renewal is due after two thirds of the lifetime, so this period has exactly one.
    orders.lock().clear();
    for _ in 0..18 {
        cluster.run_for(Duration::from_secs(1));
        let first = HOSTS.iter().flat_map(|host| expiries(&cluster, host)).min();
        assert!(
            first > Some(cluster.date().as_secs()),
            "a certificate expired"
        );
    }
    let mut orders = orders.lock().clone();
    orders.sort();
    assert_eq!(orders, HOSTS);

    let _open = cluster.run(cluster.admins[0], async |it| {
        it.0.challenges().open("token", "answer")
    });
    let challenge = async |it: Daemon| it.0.challenge(&it.1, "token").await;
    assert_eq!(cluster.run(cluster.admins[1], challenge).unwrap(), "answer");
    // The worker has the label without a grant.
    assert_eq!(cluster.run(cluster.worker, challenge), None);
    assert_eq!(
        cluster.run(cluster.worker, async |it| it.0.ordered_certificates()),
        []
    );

    for has_grant in [true, false] {
        let (admin, node) = (cluster.admins[0], cluster.worker);
        let labels = has_grant.then(|| (INGRESS_GRANT.to_owned(), "yes".to_owned()));
        let (role, labels) = (NodeRole::Worker, labels.into_iter().collect());
        cluster.change_log(admin, admin, Action::Grant { node, role, labels });
        cluster.within(if has_grant { 10 } else { 2 }, |cluster| {
            let (_, worker) = cluster.daemons().find(|it| it.0 == node)?;
            let host = worker.0.uncertified_host();
            let count = worker.0.ordered_certificates().len();
            let is_right = host.is_none() == has_grant && (has_grant || count == 0);
            (!is_right).then(|| format!("the worker has {count} keys, and none for {host:?}"))
        });
    }
    cluster.crash(cluster.worker, true);
    cluster.boot(cluster.worker);
    assert!(
        cluster
            .daemons()
            .all(|(node, it)| node != cluster.worker || it.0.ordered_certificates().is_empty())
    );

    let before = expiries(&cluster, HOSTS[0]);
    for node in cluster.world.nodes() {
        cluster.crash(node, true);
    }
    cluster.end_faults();
    assert_eq!(expiries(&cluster, HOSTS[0]), before);
}
