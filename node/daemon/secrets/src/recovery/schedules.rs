//! All admins are lost, and the recovery key promotes a worker.

use std::time::Duration;

use starling_peer::secrets::Entry;
use starling_schedules::Cluster;
use starling_sorted::{SortedMap, SortedSet};
use starling_types::sign::{Ed25519, Signer};
use starling_types::trust::{Action, NodeRole};

use super::*;
use crate::schedules::{
    CAPABILITY, grant, latest, remove, set, settle, start, stored, using, warnings,
};

starling_schedules::tests!(schedule);

/// The public part of the recovery key whose seed repeats a byte.
fn public(key: u8) -> NodeId {
    Ed25519::from_seed(&[key; 32]).node()
}

/// Sets the recovery key 1, or replaces a key by the next one.
fn set_key(cluster: &mut Cluster<Secrets>, node: NodeId, key: u8) {
    let signer = if key == 1 { node } else { public(key - 1) };
    cluster.change_log(
        node,
        signer,
        Action::RecoveryKey {
            key: public(key).into(),
        },
    );
    if key > 1 {
        cluster.run(node, async move |it| {
            it.note_replaced_key(&[key - 1; 32]).await.unwrap()
        });
    }
}

/// Promotes a node with a command on `at`.
fn promote(cluster: &mut Cluster<Secrets>, (at, node): (NodeId, NodeId), key: u8) -> Restored {
    if !cluster.world.engine(at).unwrap().roster().is_admin(&node) {
        cluster.change_log(at, public(key), grant(node, NodeRole::Admin, &[]));
    }
    cluster.run(at, async move |it| {
        it.restore(&[key; 32], node).await.unwrap()
    })
}

/// The values that a node holds.
fn values(cluster: &Cluster<Secrets>, node: NodeId) -> SortedMap<SecretId, u8> {
    let catalog = &cluster
        .daemons()
        .find(|it| it.0 == node)
        .unwrap()
        .1
        .0
        .catalog;
    let ids = catalog.entries(|_| true).into_iter().map(|it| it.id);
    ids.filter_map(|id| Some((id.clone(), catalog.value(&id).ok()?[0])))
        .collect()
}

fn await_backups(cluster: &mut Cluster<Secrets>) {
    cluster.within(90, |cluster| {
        let live = SortedSet::from_iter(stored(cluster).keys().map(alias));
        let mut nodes = cluster.daemons().filter(|(_, it)| !it.is_admin());
        let wrong = nodes.find(|(_, it)| it.backed_up() != live);
        wrong.map(|(node, _)| format!("the backups on {node:?} differ"))
    });
}

fn schedule(seed: u64) {
    let mut cluster = Cluster::of(seed, (1..=4, 2), &[CAPABILITY], start);
    let (first, mut key) = (cluster.admins[0], 1);
    for name in ["early", "gone"] {
        cluster.run(first, |it| set(it, name, 100)).unwrap();
    }
    set_key(&mut cluster, first, key);
    for value in 0..6 {
        cluster.fault();
        let node = cluster.any_admin();
        match cluster.draw(4) {
            0 => drop(cluster.spawn(node, |it| remove(it, "brief"))),
            1 => drop(cluster.spawn(node, |it| set(it, "brief", value))),
            _ => drop(cluster.spawn(node, |it| set(it, "lasting", value))),
        }
    }
    settle(&mut cluster);
    cluster.run_for(Duration::from_secs(25));
    if seed.is_multiple_of(2) {
        key += 1;
        set_key(&mut cluster, first, key);
    }
    await_backups(&mut cluster);
    let names = ["early", "brief", "lasting"];
    let before = names.map(|name| latest(&mut cluster, first, name));
    let mut expected =
        SortedMap::from_iter(cluster.admins.iter().flat_map(|it| values(&cluster, *it)));
    // An acknowledged change is in the backups.
    expected.extend(cluster.run(first, |it| set(it, "last", 101)));
    for id in cluster.run(first, |it| remove(it, "gone")) {
        expected.remove(&id);
    }
    cluster
        .admins
        .clone()
        .into_iter()
        .for_each(|it| cluster.lose(it));

    let at = cluster.draw(2) as usize;
    let (at, node) = (cluster.workers[at], cluster.workers[0]);
    if seed.is_multiple_of(3) {
        key += 1;
        set_key(&mut cluster, at, key);
    }
    let restored = promote(&mut cluster, (at, node), key);
    assert_eq!(restored.warnings, [""; 0]);
    assert_eq!(values(&cluster, node), expected);
    assert_eq!(values(&cluster, cluster.workers[1]), SortedMap::new());
    assert_eq!(restored.secrets.count, before.iter().flatten().count() + 1);
    assert_eq!(names.map(|name| latest(&mut cluster, node, name)), before);
    await_backups(&mut cluster);
    let lines = cluster
        .run(node, async move |it| it.exposed_to(first).await.unwrap())
        .join("\n");
    assert!(
        lines.contains("secret last (") && lines.contains("possibly all"),
        "{lines}"
    );
}

#[test]
fn a_removal_on_an_admin_that_is_no_holder_stays_in_the_backups() {
    [1225, 1270, 1347].into_iter().for_each(schedule);
}

#[test]
fn a_worker_cannot_forge_or_omit_a_value_unnoticed() {
    let mut cluster = Cluster::of(1, (1..=1, 3), &[CAPABILITY], start);
    let (admin, [node, faulty, honest]) =
        (cluster.admins[0], cluster.workers[..].try_into().unwrap());
    set_key(&mut cluster, admin, 1);
    cluster.run_for(Duration::from_secs(1));
    cluster.crash(node, false);
    let [old, new, gone] = [("db", 1), ("db", 2), ("gone", 3)].map(|(name, value)| {
        cluster
            .run(admin, move |it| set(it, name, value))
            .unwrap()
            .0
    });
    await_backups(&mut cluster);
    let mut invented = new.clone();
    invented.version.number += 1;
    for id in [new.clone(), invented] {
        cluster.run(faulty, async move |it| {
            let (key, entries) = (
                it.recovery_recipient().unwrap(),
                codec::encode(&vec![Entry::new(id.clone())]),
            );
            let backup = Backup {
                alias: alias(&id),
                entries: Sealed::new(key, ENTRIES_LABEL, &entries).unwrap(),
                value: Sealed::new(key, &label(&id), &[66]).unwrap(),
            };
            let mut signed = it.sign(&backup).await.unwrap();
            // One value names the worker as its signer, and the other the admin.
            signed.signer = if id.version.number == 2 {
                admin
            } else {
                faulty
            };
            it.0.backups.put_value(&signed, &backup).unwrap();
        });
    }
    cluster.crash(faulty, false);
    cluster.run(admin, |it| remove(it, "gone"));
    cluster.lose(admin);
    cluster.crash(honest, false);
    [node, faulty].into_iter().for_each(|it| cluster.boot(it));
    cluster.run_for(Duration::from_secs(20));

    let text = promote(&mut cluster, (node, node), 1).warnings.join("\n");
    let lost = format!("no reachable node has a valid backup of db@{}", new.version);
    for part in ["no admin has signed it", &lost, "may have newer backups"] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(
        values(&cluster, node),
        [(old.clone(), 1), (gone.clone(), 3)].into()
    );

    // The third worker brings the removal at once, and the value when the command is repeated.
    cluster.boot(honest);
    cluster.within(60, |it| {
        stored(it)
            .contains_key(&gone)
            .then(|| "a removed value remains".into())
    });
    assert!(warnings(&mut cluster, node).contains("--recovery-key FILE"));
    assert_eq!(promote(&mut cluster, (node, node), 1).secrets.count, 1);
    assert_eq!(values(&cluster, node), [(old, 1), (new, 2)].into());
}

#[test]
fn status_names_a_lone_secret_and_a_promoted_node_adopts_its_copies() {
    let mut cluster = Cluster::of(1, (1..=1, 1), &[CAPABILITY], start);
    let (admin, worker) = (cluster.admins[0], cluster.worker);
    let (id, _) = cluster.run(admin, |it| set(it, "db", 7)).unwrap();
    let text = warnings(&mut cluster, admin);
    assert!(
        text.contains("restore them: db;") && text.contains("recovery-key"),
        "{text}"
    );
    set_key(&mut cluster, admin, 1);
    await_backups(&mut cluster);
    assert_eq!(warnings(&mut cluster, admin), "");

    // The worker gets only its copy as a standby.
    let job = cluster.world.submit(admin, using(&id, 1)).unwrap();
    let has_copy = |it: &Cluster<Secrets>| {
        it.daemons()
            .any(|(_, it)| it.0.copies.read(job, &id).is_some())
    };
    cluster.within(60, |it| {
        (!has_copy(it)).then(|| "the worker has no copy".into())
    });
    cluster.lose(admin);
    cluster.run(worker, async |it| it.0.backups.clear());
    assert_eq!(promote(&mut cluster, (worker, worker), 1).secrets.count, 1);
    assert_eq!(values(&cluster, worker), [(id, 7)].into());
}
