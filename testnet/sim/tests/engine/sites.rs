//! The preference for the local site, and the handover of jobs whose owner lacks a route.

use std::time::Duration;

use starling_engine::{Command, Target};
use starling_gossip::{LINK_LABEL, METERED, SITE_LABEL};
use starling_placement::{Capability, Priority};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedSet;
use starling_wire::Message;
use starling_wire::jobs::JobMessage;
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use crate::common::starts;
use crate::networks::{batch, labelled, pinned, remote};

const SECOND: Duration = Duration::from_secs(1);

fn lasting(mut spec: JobSpec) -> JobSpec {
    (spec.command[1], spec.restart) = ("36000000".into(), Restart::Always);
    spec
}

/// Submits a job, and returns the hosts of its tasks two seconds later.
fn place(world: &mut World, owner: NodeId, spec: JobSpec) -> SortedSet<NodeId> {
    let job = world.submit(owner, spec).unwrap();
    world.run_for(2 * SECOND);
    let tasks = world.job(owner, job).unwrap().tasks.iter();
    tasks.map(|task| task.node.unwrap()).collect()
}

fn owners(world: &mut World, owner: NodeId) -> Vec<NodeId> {
    let job = world.submit(owner, batch(1)).unwrap();
    world.job(owner, job).unwrap().owners.clone()
}

#[test]
fn tasks_and_owners_stay_at_the_site_until_it_is_full() {
    let mut named = Options::new(4);
    for (machine, site) in named.machines.iter_mut().zip(["b", "a", "a", "a"]) {
        machine.labels.push((SITE_LABEL.into(), site.into()));
    }
    for seed in 0..5 {
        for (options, millis) in [(Options::new(4), 160), (named.clone(), 1)] {
            let (mut world, nodes) = remote(seed, options, millis);
            assert!(!owners(&mut world, nodes[1]).contains(&nodes[0]));
            for _ in 0..8 {
                assert!(!place(&mut world, nodes[1], lasting(batch(1))).contains(&nodes[0]));
            }
            // The site has room for 16 more.
            assert!(place(&mut world, nodes[1], batch(20)).contains(&nodes[0]));
        }
    }
}

#[test]
fn replicas_are_still_spread_over_all_sites() {
    let (mut world, nodes) = remote(1, Options::new(4), 160);
    assert_eq!(place(&mut world, nodes[1], lasting(batch(4))).len(), 4);
}

#[test]
fn a_job_runs_at_the_site_of_the_service_that_it_waits_for() {
    let (mut world, nodes) = remote(1, Options::new(4), 40);
    let (mut db, mut report) = (lasting(pinned("n0")), batch(2));
    db.name = "db".into();
    report.after = vec!["db".parse().unwrap()];
    place(&mut world, nodes[1], db);
    assert_eq!(place(&mut world, nodes[1], report), [nodes[0]].into());
}

#[test]
fn a_public_node_is_the_second_owner_and_a_metered_node_is_none() {
    for seed in 0..5 {
        let mut options = Options::new(4);
        options.acquaintances = 64;
        for machine in &mut options.machines[1..] {
            machine.nat = true;
        }
        let (mut world, nodes) = remote(seed, options, 40);
        assert_eq!(owners(&mut world, nodes[1])[1], nodes[0]);
        let (mut world, nodes) = remote(seed, labelled(4, LINK_LABEL, METERED), 1);
        assert!(!owners(&mut world, nodes[1]).contains(&nodes[0]));
    }
}

/// Starts a service on a node from `n2` on that does not own it. Returns its owners and that host.
fn start_beside_owners(world: &mut World, nodes: &[NodeId]) -> (JobId, Vec<NodeId>, NodeId) {
    let owners = owners(world, nodes[0]);
    let host = *nodes[2..].iter().find(|it| !owners.contains(it)).unwrap();
    let spec = lasting(pinned(&world.machines[&host].fixed.name));
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(2 * SECOND);
    (job, owners, host)
}

/// Checks that the task has started once, and that its acting owner can stop it.
fn assert_stoppable(world: &mut World, job: JobId, standby: NodeId, host: NodeId) {
    assert_eq!(starts(world, job), [1]);
    let actor = world.job(standby, job).unwrap().actor;
    world.command(actor, Command::Stop(Target::Job(job)));
    world.run_for(10 * SECOND);
    let mut tasks = world.machines[&host].tasks.values();
    assert!(tasks.all(|task| task.ended.is_some()));
}

#[test]
fn an_owner_that_loses_the_route_to_a_host_hands_the_job_over() {
    for seed in 0..5 {
        let (mut world, nodes) = remote(seed, Options::new(5), 1);
        let (job, owners, host) = start_beside_owners(&mut world, &nodes);
        world.cut(&owners[..1], &[host]);
        world.run_for(90 * SECOND);
        assert_stoppable(&mut world, job, owners[0], host);
    }
}

#[test]
fn a_successor_without_a_route_to_a_host_starts_no_second_instance() {
    let mut unrouted = 0;
    for seed in 0..8 {
        let mut options = Options::new(5);
        options.acquaintances = 64;
        for machine in &mut options.machines[2..] {
            machine.nat = true;
        }
        let (mut world, nodes) = remote(seed, options, 1);
        let (job, owners, host) = start_beside_owners(&mut world, &nodes);
        unrouted += u32::from(owners[1] != nodes[1]);
        world.kill(owners[0], true);
        world.run_for(60 * SECOND);
        assert_eq!(world.job(owners[1], job).unwrap().actor, nodes[1]);
        assert_stoppable(&mut world, job, owners[1], host);
    }
    assert!(unrouted > 0);
}

/// Five nodes that support sharing. The first is at another site.
fn two_sites(seed: u64) -> (World, Vec<NodeId>) {
    let mut options = Options::new(5);
    for machine in &mut options.machines {
        machine.labels.push((
            Capability::SHARING.label.into(),
            Capability::SHARING.value.into(),
        ));
    }
    remote(seed, options, 60)
}

#[test]
fn gangs_and_jobs_that_only_hosts_can_judge_stay_at_the_site() {
    let kinds: [fn(&mut JobSpec); 3] = [
        |spec| spec.sharing.gang = true,
        |spec| spec.sharing.priority = Some(Priority::BestEffort),
        |spec| spec.sharing.apart = vec!["other".into()],
    ];
    for (kind, change) in kinds.into_iter().enumerate() {
        for seed in 0..4 {
            let ((mut world, nodes), mut spec) = (two_sites(seed), batch(6));
            change(&mut spec);
            assert!(
                !place(&mut world, nodes[1], spec).contains(&nodes[0]),
                "kind {kind}, seed {seed}"
            );
        }
    }
}

#[test]
fn a_job_that_all_local_hosts_refuse_uses_another_site_at_once() {
    let (mut world, nodes) = two_sites(1);
    let (mut db, mut report) = (lasting(pinned("n0")), batch(1));
    (db.name, report.sharing.near) = ("db".into(), vec!["db".into()]);
    place(&mut world, nodes[1], db);
    assert_eq!(place(&mut world, nodes[1], report), [nodes[0]].into());
}

#[test]
fn a_gang_that_is_too_large_for_its_site_uses_another() {
    let ((mut world, nodes), mut spec) = (two_sites(1), batch(5));
    (spec.sharing.gang, spec.need.cpu) = (true, 3_000);
    assert_eq!(place(&mut world, nodes[1], spec).len(), 5);
}

#[test]
fn a_remote_member_does_not_disable_scouts() {
    let (mut world, nodes) = two_sites(1);
    // Only a placement through a scout can succeed.
    world.loses = Some(Box::new(|_, _, message| {
        matches!(
            message,
            Message::Jobs(JobMessage::Probe { .. } | JobMessage::Room { .. })
        )
    }));
    assert_eq!(place(&mut world, nodes[1], pinned("n2")), [nodes[2]].into());
}
