//! Secrets are set and removed during crashes and partitions.

mod rotation;
mod standby;

use data_encoding::BASE64;
use starling_api::{RemoveSecret, SetSecret};
use starling_engine::Engine;
use starling_net::CallReply;
use starling_peer::secrets::SecretId;
use starling_peer::{PeerRequest, reply};
use starling_placement::Capability;
use starling_schedules::{Access, Cluster, Node, Protocol, service};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::{JobSpec, SecretRef};
use starling_types::NodeId;
use starling_types::trust::{Action, NodeRole};

use crate::seal::label;
use crate::{Parts, SealingKey, Secrets};

starling_schedules::tests!(schedule);

impl Protocol for Secrets {
    async fn serve(self, (from, _): (NodeId, Access), request: PeerRequest, to: CallReply) {
        if let PeerRequest::Secret(call) = request {
            reply::send(to, &self.answer(from, call).await).await;
        }
    }
}

pub(crate) const CAPABILITY: (&str, &str) = (Capability::SECRETS.label, Capability::SECRETS.value);

pub(crate) fn start(node: Node) -> Secrets {
    let parts = Parts {
        me: node.id,
        key: SealingKey::from_seed(&node.id.0),
        audit: node.audit(),
        handle: node.handle,
        net: node.peers,
        clock: node.clock,
    };
    let secrets = Secrets::open(&node.dir, parts, &SortedSet::new()).unwrap();
    starling_spawn::spawn(secrets.clone().maintain());
    secrets
}

fn id(name: &str, version: &str) -> SecretId {
    SecretId {
        project: String::new(),
        name: name.to_owned(),
        version: version.parse().unwrap(),
    }
}

pub(crate) async fn set(secrets: Secrets, name: &str, value: u8) -> Option<(SecretId, u8)> {
    let request = SetSecret {
        name: name.to_owned(),
        base64: BASE64.encode(&[value]),
        project: String::new(),
        from_file: false,
        dry_run: false,
    };
    Some((id(name, &secrets.set(request).await.ok()?.version?), value))
}

pub(crate) async fn remove(secrets: Secrets, name: &str) -> Vec<SecretId> {
    let request = RemoveSecret {
        name: name.to_owned(),
        project: String::new(),
        force: false,
        from_file: false,
    };
    let removed = secrets
        .remove(request)
        .await
        .into_iter()
        .flat_map(|it| it.items);
    removed.map(|it| id(name, &it.version)).collect()
}

/// The running nodes that store each value.
pub(crate) fn stored(cluster: &Cluster<Secrets>) -> SortedMap<SecretId, SortedSet<NodeId>> {
    let mut stored = SortedMap::<_, SortedSet<_>>::new();
    for (node, secrets) in cluster.daemons() {
        for entry in secrets.0.catalog.entries(|_| true) {
            if !entry.is_removed {
                stored.entry(entry.id).or_default().insert(node);
            }
        }
    }
    stored
}

pub(crate) fn grant(node: NodeId, role: NodeRole, labels: &[(&str, &str)]) -> Action {
    let labels = labels
        .iter()
        .map(|&(key, value)| (key.into(), value.into()));
    let labels = labels.collect();
    Action::Grant { node, role, labels }
}

/// Ends the faults, and waits until the nodes see each other.
pub(crate) fn settle(cluster: &mut Cluster<Secrets>) {
    cluster.end_faults();
    cluster.within(60, |it| (!it.world.is_formed()).then(|| it.world.views()));
}

/// The warnings of `status` on a node, as one text.
pub(crate) fn warnings(cluster: &mut Cluster<Secrets>, node: NodeId) -> String {
    cluster.run(node, async |it| {
        it.status().await.unwrap().warnings.join("\n")
    })
}

/// The version that a job gets which is submitted to a node.
pub(crate) fn latest(cluster: &mut Cluster<Secrets>, node: NodeId, name: &str) -> Option<SecretId> {
    let mut spec = using(&id(name, "1-00000000"), 1);
    spec.secrets[0].version = None;
    cluster.run(node, async move |it| {
        it.pin(&mut spec).await.ok()?;
        crate::host::id_of(&spec, &spec.secrets[0])
    })
}

/// A service that uses a version.
pub(crate) fn using(id: &SecretId, count: u32) -> JobSpec {
    let (mut spec, mut secret) = (service("app", count), SecretRef::default());
    (secret.name, secret.version, secret.variable) =
        (id.name.clone(), Some(id.version), "KEY".to_owned());
    spec.secrets.push(secret);
    spec.constraints = spec.implied_constraints();
    spec
}

fn schedule(seed: u64) {
    let mut cluster = Cluster::new(seed, &[CAPABILITY], start);
    let node = cluster.any_admin();
    let (first, _) = cluster.run(node, |it| set(it, "first", 100)).unwrap();
    if seed.is_multiple_of(4) {
        cluster.lose_files(node);
    }
    let (mut sets, mut removals, mut seen) = (Vec::new(), Vec::new(), Vec::new());
    for value in 0..10 {
        cluster.fault();
        seen.extend(stored(&cluster));
        let node = cluster.any_admin();
        match cluster.draw(5) {
            0 => removals.push(cluster.spawn(node, |it| remove(it, "brief"))),
            1 | 2 => sets.push(cluster.spawn(node, |it| set(it, "brief", value))),
            _ => sets.push(cluster.spawn(node, |it| set(it, "lasting", value))),
        }
    }
    cluster.end_faults();
    let sets = sets.into_iter().filter_map(|it| cluster.finish(it)?);
    let mut values: SortedMap<_, _> = sets.chain([(first.clone(), 100)]).collect();
    let removals = Vec::from_iter(removals.into_iter().map(|it| cluster.finish(it)));
    let removed: Vec<&SecretId> = removals.iter().flatten().flatten().collect();
    // A removal that a crash interrupted may have taken effect.
    values.retain(|id, _| {
        !removed.contains(&id) && (id.name != "brief" || !removals.contains(&None))
    });
    let holders = cluster.admins.len().min(3);
    cluster.within(90, |cluster| {
        let stored = stored(cluster);
        let lost = values.keys().find(|id| !stored.contains_key(id));
        assert_eq!(lost, None, "an acknowledged value is lost");
        let wrong = stored
            .iter()
            .find(|(id, nodes)| nodes.len() != holders || removed.contains(id));
        wrong.map(|wrong| format!("{wrong:?} is stored; removed are {removed:?}"))
    });
    let catalogs = || cluster.daemons().map(|(_, it)| &it.0.catalog);
    for (id, value) in &values {
        let read = catalogs().filter_map(|it| it.value(id).ok());
        assert_eq!(read.filter(|it| **it == [*value]).count(), holders);
    }
    for (id, nodes) in seen {
        let exposed: SortedSet<_> = catalogs()
            .filter_map(|it| it.entry(&id))
            .flat_map(|it| it.exposed)
            .collect();
        assert!(nodes.is_subset(&exposed), "{id:?} was on {nodes:?}");
        assert!(!exposed.contains(&cluster.worker));
    }
    hosts_get_the_value(&mut cluster, &first);
}

fn hosts_get_the_value(cluster: &mut Cluster<Secrets>, id: &SecretId) {
    settle(cluster);
    cluster
        .world
        .submit(cluster.admins[0], using(id, 3))
        .unwrap();
    cluster.within(30, |it| {
        (it.world.starts.len() < 3).then(|| "the tasks do not start".to_owned())
    });
    for (task, starts) in cluster.world.starts.clone() {
        let id = id.clone();
        let value = cluster.run(starts[0].1, async move |it| {
            let sealed = it
                .request(task.job, &id, Engine::claim_proof)
                .await
                .unwrap();
            it.0.node.key.open(&label(&id), &sealed).unwrap()
        });
        assert_eq!(*value, [100]);
    }
}
