//! Signed jobs: workers own and host jobs on an admin's signature, and running tasks outlive their signer.

mod eligibility;
mod forgeries;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use starling_engine::trust::TrustCommand;
use starling_engine::{ClaimProof, Command, ProofError, Target};
use starling_placement::{Constraint, Operator};
use starling_sim::sim::{Options, World};
use starling_wire::job::Partition;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::JobProof;
use starling_wire::trust::{Action, GrantedLabels, NodeRole};
use starling_wire::{JobId, JobSpec, Message, NodeId};

use crate::common::{all_succeeded, ask, plain_service, running, starts};
use crate::schedules::every;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A locked cluster whose first nodes are admins. Each node has its position as the label `at`.
fn locked(admins: usize, workers: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(admins + workers);
    for (at, machine) in options.machines.iter_mut().enumerate() {
        machine.labels.push(("at".to_owned(), at.to_string()));
        (machine.labels).push(("frameworks".to_owned(), "supported".to_owned()));
        (machine.labels).push(("containers".to_owned(), "docker".to_owned()));
    }
    let mut world = World::new(7, options);
    let mut nodes = world.nodes();
    nodes.sort_by_key(|node| {
        world.machines[node].fixed.labels["at"]
            .parse::<usize>()
            .ok()
    });
    world.lock(&nodes[..admins], &nodes[admins..]);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    (world, nodes)
}

/// Restricts a job to the nodes at these positions.
fn only_on(mut spec: JobSpec, positions: impl IntoIterator<Item = usize>) -> JobSpec {
    spec.constraints.push(Constraint {
        key: "at".to_owned(),
        operator: Operator::In,
        values: positions.into_iter().map(|at| at.to_string()).collect(),
    });
    spec
}

fn start(world: &mut World, admin: NodeId, spec: JobSpec) -> JobId {
    let count = spec.count as usize;
    let job = world.submit(admin, spec).unwrap();
    world.run_for(2 * SECOND);
    assert_eq!(running(world, job).len(), count);
    job
}

fn owners(world: &World, job: JobId) -> Vec<NodeId> {
    let actor = world.actor(job).unwrap();
    world.job(actor, job).unwrap().owners.clone()
}

/// Collects the proofs that are sent from now on, with their receivers.
fn record_proofs(world: &mut World) -> Rc<RefCell<Vec<(NodeId, JobProof)>>> {
    let all = Rc::<RefCell<Vec<_>>>::default();
    let shared = Rc::clone(&all);
    world.loses = Some(Box::new(move |_, to, message| {
        if let Message::Proven(proven) = message {
            let proofs = proven.proofs.iter().map(|proof| (to, proof.clone()));
            shared.borrow_mut().extend(proofs);
        }
        false
    }));
    all
}

pub(crate) fn grant(world: &mut World, admin: NodeId, node: NodeId, role: NodeRole) {
    let labels = GrantedLabels::new();
    let action = Action::Grant { node, role, labels };
    world.trust(admin, TrustCommand::Append(action)).unwrap();
}

fn expel(world: &mut World, admin: NodeId, node: NodeId) {
    let name = String::new();
    let action = Action::Expel { node, name };
    world.trust(admin, TrustCommand::Append(action)).unwrap();
}

/// Asks the acting owner for `count` replicas. Returns whether they start.
fn scales_up_to(world: &mut World, job: JobId, count: u32) -> bool {
    let actor = world.actor(job).unwrap();
    ask(world, actor, Command::Scale { job, count }).unwrap();
    world.run_until(MINUTE, |world| {
        (world.job(actor, job)).is_some_and(|job| job.counts.running == count)
    })
}

#[test]
fn a_worker_refuses_to_submit_and_to_change_the_cluster() {
    let (mut world, nodes) = locked(1, 2);
    let commands = [
        Command::Submit(Box::new(plain_service(1))),
        Command::ForgetVolume("data".to_owned()),
        Command::RemoveNode {
            node: NodeId([9; 32]),
            force: true,
        },
    ];
    for command in commands {
        let error = ask(&mut world, nodes[1], command.clone()).unwrap_err();
        assert!(error.to_string().contains("is a worker"), "{error}");
        ask(&mut world, nodes[0], command).unwrap();
    }
}

#[test]
fn admins_own_jobs_and_exchange_no_proofs() {
    let (mut world, nodes) = locked(3, 5);
    let proofs = record_proofs(&mut world);
    let job = start(&mut world, nodes[0], only_on(plain_service(3), 0..3));
    world.run_for(MINUTE);
    assert!(owners(&world, job).iter().all(|it| nodes[..3].contains(it)));
    assert_eq!(proofs.borrow().len(), 0);
}

#[test]
fn a_returning_admin_replaces_a_worker_as_an_owner() {
    let (mut world, nodes) = locked(3, 2);
    let job = start(&mut world, nodes[0], plain_service(1));
    world.kill(nodes[2], false);
    world.run_for(MINUTE);
    assert!(owners(&world, job).iter().any(|it| nodes[3..].contains(it)));
    world.boot(nodes[2]);
    world.run_for(MINUTE);
    assert!(owners(&world, job).iter().all(|it| nodes[..3].contains(it)));
}

#[test]
fn workers_pass_a_job_on_without_an_admin_and_return_it() {
    let (mut world, nodes) = locked(1, 9);
    let job = start(&mut world, nodes[0], only_on(plain_service(2), 1..10));
    let (first, hosts) = (owners(&world, job), running(&world, job));
    for round in 0..4 {
        // The tasks on other nodes keep running, and are reported to owners that the admin never named.
        let owner = first.get(round).copied().or_else(|| world.actor(job));
        world.kill(owner.unwrap(), false);
        world.run_for(MINUTE);
    }
    assert!(owners(&world, job).iter().all(|it| !first.contains(it)));
    let survivors = hosts.iter().filter(|it| world.engine(**it).is_some());
    let survivors = survivors.count();
    let single = starts(&world, job).into_iter().filter(|count| *count == 1);
    assert_eq!(single.count(), survivors);
    assert!(scales_up_to(&mut world, job, 4));

    world.boot(nodes[0]);
    world.run_for(MINUTE);
    assert_eq!(world.actor(job), Some(nodes[0]));
    let mut update = only_on(plain_service(4), 1..10);
    update.replaces = Some(job);
    world.submit(nodes[0], update).unwrap();
    assert_eq!(world.violations(), [] as [String; 0]);
}

#[test]
fn an_admin_that_has_left_gets_its_jobs_back_within_seconds() {
    let (mut world, nodes) = locked(1, 3);
    let job = start(&mut world, nodes[0], only_on(plain_service(2), 1..4));
    world.command(nodes[0], Command::Leave);
    world.run_for(20 * SECOND);
    assert!(world.engine(nodes[0]).is_none());
    world.boot(nodes[0]);
    assert!(world.run_until(5 * SECOND, |world| {
        (world.job(nodes[0], job)).is_some_and(|job| job.actor == nodes[0])
    }));
    world.run_for(MINUTE);
    assert_eq!(starts(&world, job), [1, 1]);
}

#[test]
fn the_only_admin_keeps_its_jobs_while_it_is_drained() {
    let (mut world, nodes) = locked(1, 3);
    let (on, deadline) = (true, None);
    ask(&mut world, nodes[0], Command::Drain { on, deadline }).unwrap();
    let job = start(&mut world, nodes[0], plain_service(2));
    world.run_for(MINUTE);
    assert_eq!(world.job(nodes[0], job).unwrap().term, 1 << 8);
    world.kill(nodes[0], false);
    world.run_for(2 * MINUTE);
    world.boot(nodes[0]);
    world.run_for(MINUTE);
    assert_eq!(world.actor(job), Some(nodes[0]));
}

#[test]
fn workers_start_scheduled_runs_without_an_admin() {
    for each_node in [false, true] {
        let (mut world, nodes) = locked(1, 4);
        let mut spec = only_on(every("* * * * *", 100), 1..5);
        spec.schedule.as_mut().unwrap().each_node = each_node;
        let schedule = world.submit(nodes[0], spec).unwrap();
        world.run_for(SECOND);
        world.lose(nodes[0]);
        world.run_for(5 * MINUTE);
        let actor = world.engine(world.actor(schedule).unwrap()).unwrap();
        let runs: Vec<_> = actor.jobs().filter(|job| all_succeeded(job)).collect();
        assert!(
            runs.len() >= if each_node { 16 } else { 4 },
            "{}",
            runs.len()
        );
        let mut peers = runs[0].owners.iter();
        assert!(peers.any(|it| *it != runs[0].actor && world.job(*it, runs[0].id).is_some()));
    }
}

#[test]
fn tasks_outlive_the_expulsion_or_demotion_of_their_signer() {
    for (is_expelled, partition) in [
        (true, Partition::Keep),
        (false, Partition::Keep),
        (true, Partition::Stop),
        (false, Partition::Stop),
    ] {
        let (mut world, nodes) = locked(2, 4);
        let mut spec = only_on(plain_service(4), 2..6);
        spec.partition = partition;
        let job = start(&mut world, nodes[0], spec);
        if is_expelled {
            expel(&mut world, nodes[1], nodes[0]);
            world.lose(nodes[0]);
        } else {
            grant(&mut world, nodes[1], nodes[0], NodeRole::Worker);
        }
        world.run_for(2 * MINUTE);
        assert_eq!(world.actor(job), Some(nodes[1]));
        assert_eq!(starts(&world, job), [1; 4]);
        if partition == Partition::Keep {
            // The workers now depend on the second admin's signature.
            world.lose(nodes[1]);
            world.run_for(MINUTE);
            assert_eq!(starts(&world, job), [1; 4]);
        }
        assert!(scales_up_to(&mut world, job, 5));
    }
}

#[test]
fn the_signature_of_an_expelled_admin_starts_nothing_new() {
    let (mut world, nodes) = locked(1, 4);
    let job = start(&mut world, nodes[0], only_on(plain_service(2), 1..5));
    let first = owners(&world, job);
    let outsider = *nodes.iter().find(|it| !first.contains(it)).unwrap();
    grant(&mut world, nodes[0], outsider, NodeRole::Admin);
    world.run_for(SECOND / 10);
    world.lose(nodes[0]);
    // The new admin must not become an owner while the first one's signature is valid.
    world.loses = Some(Box::new(move |_, to, message| {
        to == outsider && matches!(message, Message::Proven(_))
    }));
    world.run_for(2 * SECOND);
    expel(&mut world, outsider, nodes[0]);
    world.loses = None;
    world.run_for(MINUTE);
    assert_eq!(starts(&world, job), [1, 1]);
    assert!(world.job(outsider, job).is_none());
    assert!(!scales_up_to(&mut world, job, 3));
    let actor = world.actor(job).unwrap();
    let (_, reason) = world.job(actor, job).unwrap().waits.clone().unwrap();
    assert!(reason.contains("expelled"), "{reason}");
    ask(&mut world, actor, Command::Stop(Target::Job(job))).unwrap();
    assert!(world.run_until(MINUTE, |world| running(world, job).is_empty()));
}

#[test]
fn a_host_that_learns_of_a_new_admin_late_runs_its_job_then() {
    let (mut world, nodes) = locked(1, 3);
    let late = nodes[3];
    world.loses = Some(Box::new(move |_, to, message| {
        to == late && matches!(message, Message::Jobs(JobMessage::Trust(_)))
    }));
    grant(&mut world, nodes[0], nodes[1], NodeRole::Admin);
    world.run_for(SECOND);
    let spec = only_on(plain_service(1), [3]);
    let job = world.submit(nodes[1], spec).unwrap();
    world.run_for(20 * SECOND);
    assert_eq!(running(&world, job), []);
    world.loses = None;
    assert!(world.run_until(MINUTE, |world| running(world, job) == [late]));
}

#[test]
fn only_a_host_can_prove_a_claim_and_it_can_after_a_restart() {
    let (mut world, nodes) = locked(3, 2);
    let job = start(&mut world, nodes[0], only_on(plain_service(1), [3]));
    world.run_for(5 * SECOND);
    world.kill(nodes[3], false);
    world.boot(nodes[3]);
    world.run_for(SECOND / 10);
    let proof = world.engine(nodes[3]).unwrap().claim_proof(job).unwrap();
    let check = |world: &World, host, proof: &ClaimProof| {
        let holder = world.engine(nodes[1]).unwrap();
        holder
            .check_claim(host, proof)
            .map(|spec| spec.name.clone())
    };
    assert_eq!(check(&world, nodes[3], &proof), Ok("web".to_owned()));
    let invalid = Err(ProofError::Invalid(job));
    assert_eq!(check(&world, nodes[4], &proof), invalid);

    expel(&mut world, nodes[1], nodes[0]);
    world.lose(nodes[0]);
    let unsigned = Err(ProofError::Unsigned(job));
    assert_eq!(check(&world, nodes[3], &proof), unsigned);
    world.run_for(MINUTE);
    let renewed = world.engine(nodes[3]).unwrap().claim_proof(job).unwrap();
    assert_eq!(check(&world, nodes[3], &renewed), Ok("web".to_owned()));
}

#[test]
fn proofs_are_deleted_with_their_jobs() {
    let (mut world, nodes) = locked(3, 1);
    let job = start(&mut world, nodes[0], only_on(plain_service(1), [3]));
    let stored = |world: &World| {
        let rows = world.machines.get(&nodes[3]).unwrap().disk.rows.keys();
        rows.filter(|key| key.starts_with(b"a/")).count()
    };
    world.run_for(10 * SECOND);
    assert_eq!(stored(&world), 1);
    ask(&mut world, nodes[0], Command::Stop(Target::Job(job))).unwrap();
    world.run_for(MINUTE);
    assert_eq!(stored(&world), 0);
}
