//! The only admin is lost while a service or a schedule uses a secret.

use std::time::Duration;

use starling_api::{ApiError, RemoveSecret, codes};
use starling_engine::{ClaimProof, Command, Target};
use starling_peer::secrets::SecretId;
use starling_schedules::Cluster;
use starling_sorted::{Order as _, SortedSet};
use starling_spec::schedule::{Overlap, Schedule};
use starling_spec::{JobSpec, Restart};
use starling_types::NodeId;
use starling_types::ids::JobId;
use starling_types::trust::NodeRole;

use super::{CAPABILITY, grant, set, settle, start, using};
use crate::{Secrets, call};

starling_schedules::tests!(schedule);

const HOME: (&str, &str) = ("site", "home");

/// One admin and four workers, which all declare the label. The last worker lacks the grant.
fn home(seed: u64) -> (Cluster<Secrets>, SecretId, JobSpec) {
    let mut cluster = Cluster::of(seed, (1..=1, 4), &[CAPABILITY, HOME], start);
    let admin = cluster.admins[0];
    for worker in cluster.workers.clone().into_iter().take(3) {
        cluster.change_log(admin, admin, grant(worker, NodeRole::Worker, &[HOME]));
    }
    let (id, _) = cluster.run(admin, |it| set(it, "db", 7)).unwrap();
    let mut spec = using(&id, 3);
    spec.constraints.push("site=home".parse().unwrap());
    (cluster, id, spec)
}

/// The running workers that have a copy.
fn copies(cluster: &Cluster<Secrets>, job: JobId, id: &SecretId) -> SortedSet<NodeId> {
    let stored = cluster
        .daemons()
        .filter(|(_, it)| it.0.copies.read(job, id).is_some());
    stored.map(|(node, _)| node).collect()
}

/// Waits until `count` workers own a job and have its value.
fn await_standbys(cluster: &mut Cluster<Secrets>, job: JobId, id: &SecretId, count: usize) {
    cluster.within(600, |cluster| {
        let stored = copies(cluster, job, id);
        assert!(
            !stored.contains(&cluster.worker),
            "a worker without the grant has the value"
        );
        let Some(actor) = cluster.world.actor(job) else {
            return Some("no node acts for the job".to_owned());
        };
        let owners = &cluster.world.job(actor, job).unwrap().owners;
        let ready = owners.iter().filter(|it| stored.contains(it)).count();
        (ready < count).then(|| format!("{owners:?} own the job, and {stored:?} have the value"))
    });
}

/// Sends a host's request to one node.
fn release(
    cluster: &mut Cluster<Secrets>,
    (host, holder): (NodeId, NodeId),
    (id, proof): (&SecretId, &ClaimProof),
) -> Result<(), ApiError> {
    let (id, proof) = (id.clone(), Box::new(proof.clone()));
    cluster.run(host, async move |it| {
        let call = call::Release(id, it.0.node.key.public(), proof);
        it.ask(holder, &call).await.map(drop)
    })
}

fn schedule(seed: u64) {
    let (mut cluster, id, mut spec) = home(seed);
    if seed % 2 == 1 {
        (spec.restart, spec.attempts) = (Restart::Never, 1);
        spec.schedule = Some(Box::new(Schedule {
            pattern: "0 0 29 2 *".to_owned(),
            time_zone: "UTC".to_owned(),
            overlap: Overlap::default(),
            late_ms: 1_000,
            each_node: false,
        }));
        spec.imply_constraints();
    }
    let admin = cluster.admins[0];
    let job = cluster.world.submit(admin, spec.clone()).unwrap();
    (0..4).for_each(|_| cluster.fault());
    settle(&mut cluster);
    await_standbys(&mut cluster, job, &id, 2);
    cluster.lose(admin);
    cluster.run_for(Duration::from_secs(20));
    if spec.schedule.is_some() {
        let actor = cluster.world.actor(job).unwrap();
        cluster.world.command(actor, Command::Trigger(job));
    }
    let running = |cluster: &Cluster<Secrets>| {
        let engines = cluster
            .workers
            .iter()
            .map(|it| (*it, cluster.world.engine(*it).unwrap()));
        Vec::from_iter(engines.flat_map(|(node, it)| it.held().map(move |held| (node, held.task))))
    };
    cluster.within(120, |it| {
        (running(it).len() != 3).then(|| format!("{:?} run", running(it)))
    });
    for (host, task) in running(&cluster) {
        let spec = spec.clone();
        cluster.run(host, async move |it| {
            it.prefetch(task, &spec).await.unwrap()
        });
        let daemon = cluster.daemons().find(|it| it.0 == host).unwrap().1;
        assert_eq!(*daemon.0.copies.read(task.job, &id).unwrap(), [7]);
    }
}

#[test]
fn expel_names_a_value_that_a_standby_has_passed_on() {
    let (mut cluster, id, spec) = home(1);
    let admin = cluster.admins[0];
    let job = cluster.world.submit(admin, spec).unwrap();
    await_standbys(&mut cluster, job, &id, 2);
    let first = copies(&cluster, job, &id);
    cluster.crash(admin, true);
    await_standbys(&mut cluster, job, &id, 3);
    let all = copies(&cluster, job, &id);
    settle(&mut cluster);
    for worker in cluster.workers.clone() {
        let lines = cluster.run(admin, async move |it| it.exposed_to(worker).await.unwrap());
        let expected = all
            .contains(&worker)
            .then(|| format!("secret db ({})", id.version));
        assert_eq!(lines, Vec::from_iter(expected));
    }
    let last = *all.difference(&first).next().unwrap();
    first.iter().for_each(|it| cluster.crash(*it, false));
    let lines = cluster.run(admin, async move |it| it.exposed_to(last).await.unwrap());
    assert!(lines[0].contains("secret db"), "{lines:?}");
}

#[test]
fn an_old_proof_is_refused_without_the_grant_and_after_the_job_has_ended() {
    let (mut cluster, id, mut spec) = home(2);
    spec.count = 1;
    let admin = cluster.admins[0];
    let job = cluster.world.submit(admin, spec).unwrap();
    await_standbys(&mut cluster, job, &id, 2);
    let mut standbys = Vec::from_iter(copies(&cluster, job, &id));
    // A running task keeps its copy.
    standbys.order_by_key(|it| cluster.world.engine(*it).unwrap().held().count());
    let (host, standby) = (standbys[0], standbys[1]);
    let proof = cluster
        .world
        .engine(host)
        .unwrap()
        .owner_proof(job)
        .unwrap();
    let ask = |cluster: &mut Cluster<Secrets>| {
        [admin, standby]
            .map(|holder| release(cluster, (host, holder), (&id, &proof)).map_err(|it| it.code))
    };
    assert_eq!(ask(&mut cluster), [Ok(()), Ok(())]);

    cluster.change_log(admin, admin, grant(host, NodeRole::Worker, &[]));
    cluster.within(60, |it| {
        copies(it, job, &id)
            .contains(&host)
            .then(|| "the copy remains".into())
    });
    assert_eq!(
        ask(&mut cluster),
        [codes::FORBIDDEN; 2].map(|it| Err(it.to_owned()))
    );
    cluster.change_log(admin, admin, grant(host, NodeRole::Worker, &[HOME]));
    assert_eq!(ask(&mut cluster)[0], Ok(()));

    cluster
        .world
        .command(admin, Command::Stop(Target::Job(job)));
    cluster.within(60, |it| {
        copies(it, job, &id)
            .first()
            .map(|it| format!("{it:?} has a copy"))
    });
    let [by_admin, by_standby] = ask(&mut cluster);
    assert!(by_admin == Err(codes::UNAUTHORIZED.to_owned()) && by_standby.is_err());
}

#[test]
fn a_standby_stops_releasing_a_removed_value() {
    let (mut cluster, id, spec) = home(3);
    let admin = cluster.admins[0];
    let job = cluster.world.submit(admin, spec).unwrap();
    await_standbys(&mut cluster, job, &id, 2);
    let offered = async |it: Secrets| {
        it.standbys()
            .await
            .unwrap()
            .iter()
            .filter(|it| !it.1.is_empty())
            .count()
    };
    assert_eq!(cluster.run(admin, offered), 2);
    let standbys = Vec::from_iter(copies(&cluster, job, &id));
    let request = RemoveSecret {
        name: "db".to_owned(),
        force: true,
        project: String::new(),
        from_file: false,
    };
    cluster.run(admin, async |it| it.remove(request).await.unwrap());
    cluster.run_for(Duration::from_secs(12));
    assert_eq!(cluster.run(admin, offered), 0);
    let proof = cluster
        .world
        .engine(standbys[0])
        .unwrap()
        .owner_proof(job)
        .unwrap();
    let refusal = release(&mut cluster, (standbys[0], standbys[1]), (&id, &proof));
    assert_eq!(refusal.unwrap_err().code, codes::GONE);
}
